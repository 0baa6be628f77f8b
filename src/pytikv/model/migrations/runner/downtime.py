"""Refuse a plain `apply` of a migration that needs downtime, and compare declared tables with the migrations."""

import datetime
import functools
from collections.abc import Container, Iterable, Mapping, Sequence

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec.tuples import prefix_range
from pytikv.model.binding.binding import shared_rows
from pytikv.model.binding.constraints import Constraints
from pytikv.model.binding.divergent_rules import with_stored_constants
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.migrations.principles import APPLY_STOPPED, Principle
from pytikv.model.migrations.runner import effects
from pytikv.model.migrations.runner.dependence import schemas_after
from pytikv.model.migrations.runner.planning import pending_tasks
from pytikv.model.migrations.runner.scans import Scan
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Folder, Kind, Task
from pytikv.model.migrations.steps.fields import AlterField
from pytikv.model.references.declaration import AnyTable
from pytikv.model.rows.expiry import is_expired
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import fit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Pace


async def refuse_without_stop(db: AsyncTransactionClient, folder: Folder, state: State, pace: Pace) -> None:
    """Raise SchemaError if an unapplied migration has `stopped = True`, and the stored rows make that necessary."""
    for file in range(state.folder.initial, len(folder.names)):
        migration = folder.migrations[file]
        if not migration.is_stopped or _is_applied_to_all(folder, state, file):
            continue
        if any(step.narrowed_field for step in migration.steps):
            await _refuse_unreadable(db, folder, state, file, pace)
        else:
            await _refuse_any_row(db, folder, state, file)


def _is_applied_to_all(folder: Folder, state: State, file: int) -> bool:
    """Return True if the migration `file` is applied to the folder and to each table that it changes.

    A table is behind the folder after a restore, or if another tenant shares the folder's first table.
    """
    behind = {place for place, record in state.records.items() if record.position.applied <= file}
    own = (task for task in folder.tasks if task.file == file) if behind else ()
    return state.is_applied(folder, file) and all(behind.isdisjoint(task.places) for task in own)


async def _refuse_any_row(db: AsyncTransactionClient, folder: Folder, state: State, file: int) -> None:
    """Raise SchemaError if a table of the migration `file`, which is marked as needing downtime, has any row."""
    own = [place for task in folder.tasks if task.file == file for place in task.places]
    for place in dict.fromkeys(own or folder.places):
        if not await is_empty(await db.snapshot(), [prefix_range(place.rows_head)]):
            problem = f"{folder.names[file]} has stopped = True, and table {place.name!r} has rows"
            raise Principle.BOTH_RELEASES.refusal(problem, APPLY_STOPPED)


async def _refuse_unreadable(db: AsyncTransactionClient, folder: Folder, state: State, file: int, pace: Pace) -> None:
    due = [task for task in pending_tasks(folder, state, len(folder.names)) if task.kind is not Kind.SKIP]
    for task in due_narrowings(folder, state, [file]):
        if faults := await _unreadable_rows(db, state, due[: due.index(task) + 1], pace):
            raise Principle.BOTH_RELEASES.refusal(
                f"{folder.names[file]} cannot be applied, because its release could not read all rows of table "
                f"{task.place.name!r}: {faults.rstrip('.')}",
                "First correct these rows, for example with a Backfill in an earlier release",
                f"With all processes stopped and --stopped (stopped=True), a Backfill before `{task}` is enough.",
            )


def due_narrowings(folder: Folder, state: State, files: Container[int]) -> list[Task]:
    """Return the pending `AlterField` tasks that narrow a field's type in the migrations `files`.

    If a later `AlterField` cancels such a task, the later one is returned in its place.
    """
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
    """Describe the stored rows that do not fit the narrower field type that the last of `tasks` sets, or return ""."""
    task = tasks[-1]
    if not isinstance(task.step, AlterField) or task.place not in state.existing:
        return ""
    # The step's own scan uses this schema. The one after the step may give the rows another stored default.
    before = schemas_after(state, tasks[:-1])[task.place.name]
    schema = effects.step_for(before, task).enforce(before)
    now = (await db.current_timestamp()).datetime
    test = functools.partial(_ReadableRows, schema, schema.present_name(task.step.path[0]), now)
    return await Scan(db, schema, test, pace, None).faults_in([prefix_range(task.place.rows_head)])


class _ReadableRows:
    """A callable that raises RowError if a row's `field` does not have its type in `schema`. Expired rows pass."""

    def __init__(self, schema: StoredSchema, field: str, now: datetime.datetime) -> None:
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


# --- declarations -----------------------------------------------------------------------------------------------------
# Compare the tables that this process declares with the migrations.
#
# The process need not run the deployed release, and may have unrelated tables. So these are only warnings.


def misfit(table: AnyTable, schemas: Mapping[TableLocation, StoredSchema]) -> str:
    """Return why the declared `table` would not work with its schema in `schemas`, or an empty string."""
    if table.schema.place not in schemas:
        return f"table {table.schema.name!r}: it was dropped"
    stored = schemas[table.schema.place]
    try:
        fit(with_stored_constants(schema_of(table), stored), stored)
    except SchemaError as error:
        return str(error)
    return ""


def stopped_by_finish(folder: Folder, state: State, tasks: Iterable[Task], tables: Iterable[AnyTable]) -> list[str]:
    """Describe the declared `tables` that work now, but would stop working after `tasks`, the plan of `finish`."""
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
