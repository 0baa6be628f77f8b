"""Compare the tables that this program declares with the files and the rows, for what no file can show.

The program need not be the release that is deployed, and may have unrelated tables. So these are only warnings.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv._interrupts import pass_interrupt
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader
from pytikv.errors import TikvError
from pytikv.model.errors import SchemaError
from pytikv.model.managed.ending_references import program_tables
from pytikv.model.managed.rows import BoundRows
from pytikv.model.migrations.runner import effects
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Task
from pytikv.model.references.declaration import AnyTable
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import time_of
from pytikv.model.schemas.declared import schema_of
from pytikv.model.schemas.fit import fit
from pytikv.model.schemas.schema import Schema
from pytikv.model.storage.place import Place
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import read_batch
from pytikv.model.upkeep.checks import record_with_stored_key
from pytikv.observe.redaction import redacted_error

logger: Final = logging.getLogger("pytikv")

PREFIX_ADVICE: Final = "let CreateTable take its prefix from the same setting as the table"
_SAMPLE_ROWS: Final = 1000
_SAMPLE_BYTES: Final = 256 << 10
_PAGE_ROWS: Final = 100


def misfit(table: AnyTable, schemas: Mapping[Place, Schema]) -> str:
    """Return why a table would not work with its schema, or an empty text."""
    if table.schema.place not in schemas:
        return f"table {table.schema.name!r}: it was dropped"
    try:
        fit(schema_of(table), schemas[table.schema.place])
    except SchemaError as error:
        return str(error)
    return ""


def stopped_by_finish(folder: Folder, state: State, tasks: Iterable[Task], tables: Iterable[AnyTable]) -> list[str]:
    """Describe the tables that fit their schemas now, and would not after the tasks of `finish`."""
    later = state
    try:
        for task in tasks:
            # The plan may have upkeep for a table that an earlier task drops.
            if task.step is not None or all(place in later.records for place in task.places):
                later = effects.announced(folder, effects.completed(folder, later, task))
    except SchemaError:
        # The runner reports this when it reaches the step.
        return []
    changed = {place for place, schema in state.schemas.items() if later.schemas.get(place) != schema}
    texts: set[str] = set()
    for table in tables:
        reason = misfit(table, later.schemas) if table.schema.place in changed else ""
        if reason and not misfit(table, state.schemas):
            texts.add(f"after finish, {table.rows.records.cls.__name__} no longer fits {reason}")
    return sorted(texts)


def other_prefixes(migrated: Iterable[Place], declared: Collection[Place]) -> Iterator[str]:
    """Describe the tables of a folder that are declared only under other prefixes."""
    for name, prefix in {place.name: place.prefix for place in migrated}.items():
        prefixes = {place.prefix for place in declared if place.name == name}
        if prefixes and prefix not in prefixes:
            yield f"table {name!r} has the prefix {min(prefixes)!r} here, but {prefix!r} in the migrations"


def warn_of_prefixes(migrated: Iterable[Place]) -> None:
    """A prefix may come from the environment. The files would then migrate tables that this program does not use."""
    for text in other_prefixes(migrated, [table.schema.place for table in program_tables()]):
        logger.warning("%s, so they do not reach it: %s", text, PREFIX_ADVICE)


async def warn_of_classes(db: AsyncTransactionClient, migrated: Collection[Place], narrowed: Collection[Place]) -> None:
    """Warn of each class that rejects one of the first rows of its table, or changes how that is found.

    That takes code of its own, or a narrower type that waits for `finish`, as in the `narrowed` tables.
    """
    for rows in [table.rows for table in program_tables()]:
        if rows.schema.place not in (migrated if rows.records.runs_code else narrowed):
            continue
        try:
            await _compare_first_rows(db, rows)
        except SchemaError:
            # The class is of another release, and its own calls say so.
            continue
        except TikvError as error:
            logger.warning("the class of table %r was not tried on its rows: %s", rows.schema.name, error)


async def _compare_first_rows(db: AsyncTransactionClient, declared: Rows[Any]) -> None:
    snapshot = await db.snapshot()
    rows = await declared.on(snapshot)
    if not isinstance(rows, BoundRows):
        return
    for row in await _first_rows(snapshot, rows):
        text = _misreading(rows, row)
        # No read returns an expired row, and no Backfill corrects it.
        if text and not await rows.expired(snapshot.batch_get, [row], await time_of(snapshot)):
            logger.warning("%s. table.check(db) tests all rows", text)
            return


async def _first_rows(snapshot: Reader, rows: Rows[Any]) -> list[StoredRow]:
    """Return a small sample, because each replica may read it at its start."""
    sample: list[StoredRow] = []
    count, size_bytes = 1, 0
    while count > 0:
        found = await read_batch(snapshot, rows.layout.ranges(None), sample[-1].row_key if sample else None, count)
        page = await rows.stored.whole(snapshot.batch_get, [rows.stored.at(*pair) for pair in found])
        sample += page
        if len(page) < count:
            break
        size_bytes += sum(len(row.row_key) + sum(map(len, row.values)) for row in page)
        wanted = min(_SAMPLE_ROWS, len(sample) * _SAMPLE_BYTES // size_bytes)
        count = min(_PAGE_ROWS, wanted - len(sample))
    return sample


def _misreading(rows: Rows[Any], row: StoredRow) -> str:
    """Describe how a class rejects a row, or changes its key or an indexed value. Otherwise return an empty text."""
    encoder = rows.writer.encoder
    try:
        wanted = rows.layout.entries(record_with_stored_key(rows, row), row.encoded_key, row.key)
        if not wanted:
            return ""
        plain = encoder.entry_rows.as_stored(encoder.for_entries(row))
        stored = {entry.key for entry in encoder.entry_layout.entries(plain, row.encoded_key, row.key)}
    except Exception as error:  # a validator may raise anything
        pass_interrupt()
        cls = rows.records.cls.__name__
        return f"{cls} does not fit a stored row of table {rows.schema.name!r}: {redacted_error(error)}"
    return next((_missed(rows, entry.index_name) for entry in wanted if entry.key not in stored), "")


def _missed(rows: Rows[Any], index: str) -> str:
    return (
        f"queries by the index {index!r} of table {rows.schema.name!r} miss a row, "
        f"because {rows.records.cls.__name__} changes the stored value when it reads it. Store that change with a "
        "Backfill. The old release would then miss the row, so stop it and use apply --stopped. If it already finds "
        "both values, as by an index on lower(), list the Backfill in both `before` and `after` instead"
    )
