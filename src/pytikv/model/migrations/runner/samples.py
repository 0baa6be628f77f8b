"""Test the declared classes on the first rows of their tables, to find problems that no migration shows."""

import logging
from collections.abc import Collection, Sequence
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.errors import TikvError
from pytikv.model.binding.rows import BoundRows
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.runner.dependence import schemas_after
from pytikv.model.migrations.runner.planning import pending_tasks
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.tables import CreateTable, DropTable
from pytikv.model.references.relations import program_tables
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import time_of
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import read_batch
from pytikv.observe.redaction import free_of_values, redacted_error
from pytikv.settings.strictness import Hazard, report

logger: Final = logging.getLogger("pytikv")

_SAMPLE_ROWS: Final = 1000
_SAMPLE_BYTES: Final = 256 << 10
_PAGE_ROWS: Final = 100


async def refuse_changing_validators(
    db: AsyncTransactionClient, folder: Folder, state: State, tasks: Sequence[Task]
) -> None:
    """Raise SchemaError if the new release's validators would change the key or index entries of a sampled row.

    Replicas run `apply` when they start. So this refuses only if `apply` has steps to do, and none of them may repair
    the rows.
    """
    classes = [table.rows for table in program_tables() if table.rows.records.runs_code]
    if not classes:
        return
    pending = [task for task in pending_tasks(folder, state, len(folder.names)) if task.kind is not Kind.SKIP]
    if not _brings_steps(folder, state, tasks, pending):
        return
    # A class with a new field does not fit the present schema. The later one reads the same rows.
    schemas = {schema.place: schema for schema in schemas_after(state, pending).values()}
    unrepaired = (schemas.keys() & set(folder.places)) - _repaired_tables(folder, state, pending)
    for declared in classes:
        if declared.schema.place not in unrepaired or declared.bind is None:
            continue
        try:
            rows = declared.bind(schemas[declared.schema.place])
        except SchemaError:
            continue  # the class is of another release
        if (change := await _first_change(await db.snapshot(), rows)) is not None:
            problem = f"the migrations were not applied, because {change}"
            error = Principle.BOTH_RELEASES.refusal(problem, "To list all such rows, call table.check(db)")
            strict = backend_of(db).config.strict
            report(Hazard.CHANGED_BY_VALIDATOR, free_of_values(error), strict=strict, text=str(change))


def _brings_steps(folder: Folder, state: State, tasks: Sequence[Task], pending: Sequence[Task]) -> bool:
    """Return True if `apply` would run a step, or announce one of a new migration. `tasks` are its plan."""
    if any(task.kind in (Kind.STEP, Kind.ADOPT) for task in tasks):
        return True
    return any(not state.is_applied(folder, task.file) for task in pending)


def _repaired_tables(folder: Folder, state: State, pending: Sequence[Task]) -> set[TableLocation]:
    """Return the tables whose rows the deployment may change or drop.

    A completed backfill counts until its migration is applied, because the old release may have written since.
    """
    unapplied = [task for task in folder.tasks if not state.is_applied(folder, task.file)]
    repairs = [task for task in (*pending, *unapplied) if _may_repair(task)]
    return {place for task in repairs for place in task.places}


def _may_repair(task: Task) -> bool:
    if isinstance(task.step, CreateTable):
        # The adoption converts the rows of older versions.
        return bool(task.step.upgrade)
    return task.is_data or isinstance(task.step, DropTable)


async def _first_change(snapshot: Reader, rows: Rows[Any]) -> RowError | None:
    """Return an error for the first sampled row whose key or index entries the validators change, or None."""
    for row in await _first_rows(snapshot, rows):
        try:
            record = rows.stored.record_of(row)
        except Exception:  # a validator may raise anything, which `warn_of_classes` reports
            pass_interrupt()
            continue
        change = rows.validator_error(row, record)
        if change is not None and not await _is_expired(snapshot, rows, row):
            return change
    return None


async def warn_of_classes(
    db: AsyncTransactionClient, migrated: Collection[TableLocation], narrowed: Collection[TableLocation]
) -> None:
    """Warn of each class that rejects one of the first rows of its table, or changes the row's key or indexed values.

    Only two kinds of class can do so: those with validators in the `migrated` tables, and any in the `narrowed` tables,
    where a narrower type waits for `finish`.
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
            logger.warning(
                "the class of table %r could not be tested against the stored rows: %s", rows.schema.name, error
            )


async def _compare_first_rows(db: AsyncTransactionClient, declared: Rows[Any]) -> None:
    snapshot = await db.snapshot()
    rows = await declared.on(snapshot)
    if not isinstance(rows, BoundRows):
        return
    for row in await _first_rows(snapshot, rows):
        text = _misreading(rows, row)
        if text and not await _is_expired(snapshot, rows, row):
            logger.warning("%s. table.check(db) tests all rows", text)
            return


def _misreading(rows: Rows[Any], row: StoredRow) -> str:
    """Describe how the table's class rejects `row`, or changes its key or an indexed value, or return ""."""
    try:
        change = rows.validator_error(row, rows.stored.record_of(row))
    except Exception as error:  # a validator may raise anything
        pass_interrupt()
        cls = rows.records.cls.__name__
        return f"{cls} does not fit a stored row of table {rows.schema.name!r}: {redacted_error(error)}"
    return "" if change is None else str(change)


async def _is_expired(snapshot: Reader, rows: Rows[Any], row: StoredRow) -> bool:
    # No read returns an expired row, and no Backfill corrects it.
    return bool(await rows.expired(snapshot.batch_get, [row], await time_of(snapshot)))


async def _first_rows(snapshot: Reader, rows: Rows[Any]) -> list[StoredRow]:
    """Return the first rows of the table. The sample is small, because each replica may read it when it starts."""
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
