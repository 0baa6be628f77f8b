"""Compare the tables that this program declares with the files and the rows, for what no file can show.

The program need not be the release that is deployed, and may have unrelated tables. So these are only warnings.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from pytikv._interrupts import pass_interrupt
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import TikvError
from pytikv.model.errors import SchemaError, shown
from pytikv.model.managed.rows import BoundRows
from pytikv.model.references.relations import declared_rows
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.place import Place
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import read_batch

logger: Final = logging.getLogger("pytikv")

PREFIX_ADVICE: Final = "let CreateTable take its prefix from the same setting as the table"
_COMPARED_PAGES: Final = 10
_PAGE_ROWS: Final = 100


def other_prefixes(migrated: Iterable[Place], declared: Collection[Place]) -> Iterator[str]:
    """Describe the tables of a folder that are declared only under other prefixes."""
    for name, prefix in {place.name: place.prefix for place in migrated}.items():
        prefixes = {place.prefix for place in declared if place.name == name}
        if prefixes and prefix not in prefixes:
            yield f"table {name!r} has the prefix {min(prefixes)!r} here, but {prefix!r} in the migrations"


def warn_of_prefixes(migrated: Iterable[Place]) -> None:
    """A prefix may come from the environment. The files would then migrate tables that this program does not use."""
    for text in other_prefixes(migrated, [rows.schema.place for rows in declared_rows()]):
        logger.warning("%s, so they do not reach it: %s", text, PREFIX_ADVICE)


async def warn_of_validators(db: AsyncTransactionClient, migrated: Collection[Place]) -> None:
    """Warn of each class whose code changes an indexed value in one of the first rows of its table."""
    for rows in declared_rows():
        if rows.schema.place not in migrated or not rows.schema.indexes or not rows.records.runs_code:
            continue
        try:
            await _compare_first_rows(db, rows)
        except SchemaError:
            # The class is of another release, and its own calls say so.
            continue
        except TikvError as error:
            logger.warning("the validators of table %r were not tried on its rows: %s", rows.schema.name, error)


async def _compare_first_rows(db: AsyncTransactionClient, declared: Rows[Any]) -> None:
    snapshot, after = await db.snapshot(), None
    rows = await declared.on(snapshot)
    for _ in range(_COMPARED_PAGES if isinstance(rows, BoundRows) else 0):
        found = await read_batch(snapshot, rows.layout.ranges(None), after, _PAGE_ROWS)
        for row in await rows.stored.whole(snapshot.batch_get, [rows.stored.at(*pair) for pair in found]):
            if index := _changed_index(rows, row):
                logger.warning("%s", _missed(rows, row, index))
                return
        if len(found) < _PAGE_ROWS:
            return
        after = found[-1][0]


def _changed_index(rows: Rows[Any], row: StoredRow) -> str:
    """Return an index in which a query would look for a row's record in vain, or an empty text."""
    encoder = rows.writer.encoder
    try:
        plain = encoder.entry_rows.codec.decode_one(row.values[0])
        stored = {entry.key for entry in encoder.entry_layout.entries(plain, row.encoded_key, row.key)}
        wanted = rows.layout.entries(rows.stored.record_of(row), row.encoded_key, row.key)
    except Exception:  # a validator may raise anything, and reads report that themselves
        pass_interrupt()
        return ""
    return next((entry.index_name for entry in wanted if entry.key not in stored), "")


def _missed(rows: Rows[Any], row: StoredRow, index: str) -> str:
    return (
        f"queries by the index {index!r} of table {rows.schema.name!r} miss the row {shown(given_key(row.key))}, "
        f"because {rows.records.cls.__name__} changes the stored value when it reads it. Store that change with a "
        "Backfill, and list it in both `before` and `after`. table.check(db) lists such rows"
    )
