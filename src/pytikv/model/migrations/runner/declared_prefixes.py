"""Compare the prefixes of the tables that this process declares with those in the migrations.

The process need not run the deployed release, and may have unrelated tables. So a difference is only a warning.
"""

import logging
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from pytikv.model.references.relations import program_tables
from pytikv.model.storage.location import TableLocation

logger: Final = logging.getLogger("pytikv")

PREFIX_ADVICE: Final = "let CreateTable take its prefix from the same setting as the table"


def other_prefixes(migrated: Iterable[TableLocation], declared: Collection[TableLocation]) -> Iterator[str]:
    """Yield a message for each table whose prefix in the migrations, `migrated`, is in none of its declarations."""
    for name, prefix in {place.name: place.prefix for place in migrated}.items():
        prefixes = {place.prefix for place in declared if place.name == name}
        if prefixes and prefix not in prefixes:
            yield f"table {name!r} has the prefix {min(prefixes)!r} here, but {prefix!r} in the migrations"


def warn_of_prefixes(migrated: Iterable[TableLocation]) -> None:
    """Warn if a table is declared only with another prefix than in the migrations, which then would not reach it."""
    for text in other_prefixes(migrated, [table.schema.place for table in program_tables()]):
        # A prefix is a setting. As an argument of the message, it would be redacted like a key.
        message = f"{text}, so they do not reach it: {PREFIX_ADVICE}"
        logger.warning(message)
