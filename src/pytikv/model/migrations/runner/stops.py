"""Refuse to apply a file with `stopped = True` beside the old release, if the new one could not read the rows."""

from __future__ import annotations

import datetime
import functools
from collections.abc import Container, Sequence

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.managed.constraints import Constraints
from pytikv.model.migrations.runner.dependence import schemas_after
from pytikv.model.migrations.runner.planning import pending_tasks
from pytikv.model.migrations.runner.scans import Scan
from pytikv.model.migrations.runner.schema_rows import shared_rows
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.fields import AlterField
from pytikv.model.rows.expiry import is_expired
from pytikv.model.schemas.schema import Schema
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.tuples import prefix_range
from pytikv.model.storage.walk import Pace

_STOP = "stop all programs that use the tables, and run apply with --stopped (stopped=True)"


async def refuse_without_stop(db: AsyncTransactionClient, folder: Folder, state: State, pace: Pace) -> None:
    """Raise SchemaError if a file that is not applied yet needs a stop in this store. Writes nothing."""
    for file in range(state.folder.initial, len(folder.names)):
        migration = folder.migrations[file]
        if _is_applied_to_all(folder, state, file):
            continue
        if not any(step.narrowed_field for step in migration.steps):
            if migration.is_stopped:
                await _refuse_any_row(db, folder, state, file)
        elif migration.is_stopped or _follows_function(folder, state, file):
            await _refuse_unreadable(db, folder, state, file, pace)


def _is_applied_to_all(folder: Folder, state: State, file: int) -> bool:
    """A table is behind the folder after a restore, or if another tenant shares the folder's first table."""
    behind = {place for place, record in state.records.items() if record.position.applied <= file}
    own = (task for task in folder.tasks if task.file == file) if behind else ()
    return state.is_applied(folder, file) and all(behind.isdisjoint(task.places) for task in own)


def _follows_function(folder: Folder, state: State, file: int) -> bool:
    """The files of pytikv 0.5 have no `stopped`, but that version let none pass a function that prepares its rows."""
    narrowed = {task.place for task in due_narrowings(folder, state, [file])}
    return any(
        task.is_data and task.is_after and narrowed & set(task.places) for task in pending_tasks(folder, state, file)
    )


async def _refuse_any_row(db: AsyncTransactionClient, folder: Folder, state: State, file: int) -> None:
    """Only its author knows why a file without a narrower type needs a stop, so each row counts."""
    own = [place for task in folder.tasks if task.file == file for place in task.places]
    for place in dict.fromkeys(own or folder.places):
        if not await is_empty(await db.snapshot(), [prefix_range(place.rows_head)]):
            raise SchemaError(f"{folder.names[file]} has stopped = True, and table {place.name!r} has rows: {_STOP}")


async def _refuse_unreadable(db: AsyncTransactionClient, folder: Folder, state: State, file: int, pace: Pace) -> None:
    due = [task for task in pending_tasks(folder, state, len(folder.names)) if task.kind is not Kind.SKIP]
    for task in due_narrowings(folder, state, [file]):
        if faults := await _unreadable_rows(db, state, due[: due.index(task) + 1], pace):
            raise SchemaError(
                f"{folder.names[file]} cannot be applied, because its release could not read all rows of table "
                f"{task.place.name!r}: {faults.rstrip('.')}. First correct these rows, as by a Backfill in an earlier "
                f"release. Or let a Backfill stand before the step `{task}`, {_STOP}"
            )


def due_narrowings(folder: Folder, state: State, files: Container[int]) -> list[Task]:
    """Return the pending steps of some files that exclude values. A skipped one leaves that to the type after it."""
    pending = {task.key: task for task in pending_tasks(folder, state, len(folder.names))}
    narrowings = [task for task in folder.tasks if task.file in files and task.step and task.step.narrowed_field]
    found = []
    for narrowing in narrowings:
        task: Task | None = narrowing
        while task is not None and pending.get(task.key) != task:
            task = folder.canceller_of(task)
        if task is not None and isinstance(task.step, AlterField):
            found.append(task)
    return found


async def _unreadable_rows(db: AsyncTransactionClient, state: State, tasks: Sequence[Task], pace: Pace) -> str:
    """Describe the stored rows that the last of some tasks excludes, or return an empty text."""
    task = tasks[-1]
    if not isinstance(task.step, AlterField) or task.place not in state.existing:
        return ""
    schema, now = schemas_after(state, tasks)[task.place.name], (await db.current_timestamp()).datetime
    test = functools.partial(_ReadableRows, schema, schema.present_name(task.step.path[0]), now)
    return await Scan(db, schema, test, pace, None).faults_in([prefix_range(task.place.rows_head)])


class _ReadableRows:
    """A `RowTest`: one field has its type, unless the row has expired. No read returns such a row."""

    def __init__(self, schema: Schema, field: str, now: datetime.datetime) -> None:
        self._constraints = Constraints(schema.replace(checks={}), [field])
        self._stored = shared_rows(schema).stored
        self._expires = schema.expires
        self._field = field
        self._now = now

    def __call__(self, row: StoredRow) -> None:
        try:
            self._constraints.check_stored(row.values)
        except RowError as error:
            if self._expires is None or not is_expired(self._stored.field(row, self._expires), self._now):
                raise RowError(f"it has no value of the new type in {self._field!r}") from error
