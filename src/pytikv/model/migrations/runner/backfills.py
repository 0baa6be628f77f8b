"""Run a `Backfill` as a job with `once`, whose positions are among the keys of its table.

The job is named after the function, and not after its code. So a corrected function continues with the rows that the
failed one has not reached.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NoReturn

import msgspec

from pytikv._interrupts import pass_interrupt
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs.parts import totals
from pytikv.jobs.slots import Slot
from pytikv.jobs.stored import cancel_job, free_name
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.description.stored_form import checksum
from pytikv.model.errors import SchemaError
from pytikv.model.migrations.runner.schema_table import table_of
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Kind, Task
from pytikv.model.migrations.steps.data import Backfill
from pytikv.model.migrations.steps.fields import AddField, DropField
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.schemas.schema import Schema
from pytikv.model.storage.job_ledgers import directory_of
from pytikv.model.storage.place import Place
from pytikv.model.storage.tuples import prefix_range
from pytikv.model.storage.walk import OnProgress, Pace, Progress, repeatable

Function = Callable[[dict[str, Any]], Any]

_PLAIN_NAME: Final = re.compile(r"[\w.-]{0,80}")
_TRIED_ROWS: Final = 100


def _copied(value: Any) -> Any:
    """A quick deep copy for the values of generated structs, in which only containers can change."""
    kind = type(value)
    if kind is dict:
        return {key: _copied(one) for key, one in value.items()}
    return kind(map(_copied, value)) if kind in (list, tuple, set) else value


class _OnDicts:
    """Gives the generated structs of a table to a function that takes dicts."""

    def __init__(self, function: Function, schema: Schema) -> None:
        self._function = function
        self._fixed = {*schema.key_fields, schema.revision, schema.updated}

    def __call__(self, record: msgspec.Struct) -> Any:
        stored = {name: value for name, value in msgspec.structs.asdict(record).items() if value is not msgspec.UNSET}
        row = _copied(stored)
        changes = self._function(row)
        # Once the step is recorded, it is too late to correct the function.
        if changes is None and row != stored:
            raise WrongType(f"{self._function.__name__} has changed its row, which is not stored: return the changes")
        if not isinstance(changes, Mapping):
            return changes
        for name in row.keys() - changes.keys():
            if row[name] is not stored.get(name) and row[name] != stored.get(name):
                raise WrongType(
                    f"{self._function.__name__} has changed {name!r} in its row, which is not stored: return it too, "
                    "or work on a copy"
                )
        # The function may return the whole row.
        return {name: value for name, value in changes.items() if name not in self._fixed or value != stored[name]}


class _NotingRow(dict[str, Any]):
    """A row that notes the absent fields which a function asks for."""

    def __init__(self, fields: Mapping[str, Any]) -> None:
        super().__init__(fields)
        self.absent: set[str] = set()

    def __missing__(self, name: str) -> NoReturn:
        self.absent.add(name)
        raise KeyError(name)

    def get(self, name: str, default: Any = None, /) -> Any:
        try:
            return self[name]
        except KeyError:
            return default


async def refuse_reads_of_dropped(db: AsyncTransactionClient, state: State, tasks: Sequence[Task]) -> None:
    """Raise SchemaError if a backfill reads a field that this call would drop before it. That could not be undone."""
    dropped: defaultdict[Place, set[str]] = defaultdict(set)
    for task in tasks:
        step = task.step
        if task.kind is not Kind.STEP or task.place not in state.existing.intersection(state.schemas):
            continue
        if isinstance(step, DropField):
            dropped[task.place].add(step.name)
        elif isinstance(step, AddField):
            dropped[task.place].discard(step.name)
        elif isinstance(step, RenameField):
            dropped[task.place].discard(step.new_name)
        elif isinstance(step, Backfill) and dropped[task.place]:
            await _try_without(db, state.schemas[task.place], step, dropped[task.place])


async def _try_without(db: AsyncTransactionClient, schema: Schema, step: Backfill, dropped: set[str]) -> None:
    for record in await table_of(schema).select().allow_scan().limit(_TRIED_ROWS).all(db):
        row = _NotingRow({name: value for name, value in msgspec.structs.asdict(record).items() if name not in dropped})
        try:
            step.function(row)
        except Exception:  # the steps before it may still make the row fit
            pass_interrupt()
        for name in sorted(row.absent & dropped):
            raise SchemaError(
                f"`{step}` of {step.migration} reads the field {name!r}, which an earlier file drops, so nothing was "
                "changed: move the drop behind it"
            )


class BackfillJob:
    """The job of one step."""

    def __init__(self, db: AsyncTransactionClient, task: Task) -> None:
        self._db = db
        self._directory = directory_of(task.place)
        self._name = task.job.replace("/", ".")
        if not _PLAIN_NAME.fullmatch(self._name):
            self._name = _PLAIN_NAME.findall(self._name)[0] + checksum(self._name.encode())

    async def run(self, schema: Schema, function: Function, pace: Pace, on_progress: OnProgress | None) -> Progress:
        """Start or continue the job. Raises what the function raises, the errors of writes, and JobCancelled."""
        snapshot = await self._db.snapshot()
        record = await self._directory.read_record(snapshot, self._name)
        if record is not None and record.is_finished:
            return Progress(0, 0, None)
        # A truncation cancels the job, and leaves no row that it could change twice.
        if record and record.is_cancelled and await is_empty(snapshot, [prefix_range(schema.place.rows_head)]):
            await free_name(self._db, self._name, self._directory)
        options: dict[str, Any] = {"batch": pace.batch, "jobs": pace.jobs, "rate": pace.rate, "executor": pace.executor}
        everything, changes = table_of(schema).select().allow_scan(), _OnDicts(function, schema)
        return await everything.backfill(
            self._db, changes, name=self._name, once=True, on_progress=on_progress, **options
        )

    async def cancel(self) -> None:
        """End the job, if it is unfinished."""
        with contextlib.suppress(InvalidArgument):
            await cancel_job(self._db, self._name, self._directory, "its migration no longer needs it")

    async def forget_if_unused(self) -> bool:
        """Remove a failed job that has changed no row, so that the corrected function sees all. Return whether."""

        async def forget(txn: AsyncTransaction) -> bool:
            record = await directory.read_record(txn, self._name)
            if record is None:
                return True
            parts = await directory.read_parts(txn, record.run)
            if record.state != "unfinished" or totals(parts)["changed"]:
                return False
            # This conflicts with a step that another program commits meanwhile.
            slots = [Slot(self._name, record.run, part.number, directory) for part in parts]
            await txn.batch_delete([directory.record_key(self._name), *(slot.key for slot in slots)])
            return True

        directory = self._directory
        return await repeatable(self._db, forget)
