"""The work of tasks on rows, indexes and references. All of it can be interrupted and repeated.

It accesses each table through a class generated from the stored schema. Its catalog changes fail if that schema has
been replaced, which stops a runner that another runner has overtaken.
"""

import functools
from collections.abc import Iterable
from typing import Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, for_deleting
from pytikv.codec.tuples import prefix_range
from pytikv.files.escape import escape
from pytikv.jobs.stored import forget_job, forget_jobs
from pytikv.model.binding.binding import shared_rows
from pytikv.model.binding.constraints import Constraints
from pytikv.model.errors import SchemaError
from pytikv.model.migrations.runner.adoption import EarlierRows, read_past
from pytikv.model.migrations.runner.backfills import BackfillJob
from pytikv.model.migrations.runner.catalog_rows import link_of, parent_of
from pytikv.model.migrations.runner.checksums import Checksums
from pytikv.model.migrations.runner.effects import schema_before, step_for
from pytikv.model.migrations.runner.parents import refuse_unfit_parent
from pytikv.model.migrations.runner.scans import Purge, RowTest, Scan, scan_label
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.tasks import Kind, Task
from pytikv.model.migrations.steps.base import RowWork
from pytikv.model.migrations.steps.data import Backfill
from pytikv.model.migrations.steps.references import AddReference
from pytikv.model.migrations.steps.rules import AddIndex
from pytikv.model.schema.catalog.linking import LinkTransitions
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.definition.schema import Reference, StoredSchema
from pytikv.model.storage.job_ledgers import table_label
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.walk import OnProgress, Pace, Progress
from pytikv.model.upkeep.builds import Build
from pytikv.model.upkeep.checks import NamedCheck
from pytikv.model.upkeep.maintenance import Maintenance
from pytikv.model.upkeep.orphans import LinkCheck, link_label
from pytikv.model.upkeep.sweep import Sweep

NO_ROWS: Final = Progress(0, 0, None)


def _constraints_of(schema: StoredSchema) -> RowTest:
    check = Constraints(schema).check_stored
    return lambda row: check(row.values)


class Work:
    """Does the work of one task on its table. In `state`, the task must already have begun."""

    def __init__(
        self, db: AsyncTransactionClient, state: State, task: Task, pace: Pace, on_progress: OnProgress | None
    ) -> None:
        self._db = db
        self._task = task
        self._pace = pace
        self._on_progress = on_progress
        self._schema = state.schemas[task.place]
        self._before = schema_before(state, task.place)
        self._record = state.records[task.place]
        self._since = self._record.running.since if self._record.running else 0
        self.rows = shared_rows(self._schema)

    async def run(self, checksums: Checksums | None = None) -> Progress:
        """Do the work. Raises SchemaError, RowError or UniqueViolation if the rows do not allow it.

        A backfill records the rows that it has passed in `checksums`.
        """
        match self._task.kind:
            case Kind.END_ADOPTION:
                return await self._end_adoption()
            case Kind.END_CREATION:
                await self._end_creation()
            case Kind.REPAIR:
                return await self._repair()
            case Kind.PURGE:
                return await Purge(for_deleting(self._db), self._schema, self._pace, self._on_progress).run()
            case Kind.WITHDRAW:
                await self.withdraw()
            case Kind.CANCEL_JOB:
                await BackfillJob(self._db, self._task).cancel()
            case _:
                return await self._step(checksums)
        return NO_ROWS

    async def _step(self, checksums: Checksums | None) -> Progress:
        step = step_for(self._before, self._task)
        match step.work(self._before):
            case RowWork.BACKFILL:
                assert isinstance(step, Backfill)
                job = BackfillJob(self._db, self._task, checksums)
                return await job.run(self._schema, step, self._pace, self._on_progress)
            case RowWork.SWEEP:
                return await Sweep(self._db, self.rows, Pace(self._pace.batch), self._on_progress).run(full=True)
            case RowWork.SCAN:
                test = functools.partial(_constraints_of, self._schema)
                return await Scan(self._db, self._schema, test, self._pace, self._on_progress).run(self._since)
            case RowWork.BUILD:
                assert isinstance(step, AddIndex)
                return await self._build([step.index.name])
            case RowWork.LINK:
                assert isinstance(step, AddReference)
                # A reference stays in force until the one that replaces it is ready.
                linked = await self._link([step.reference])
                await self._keep_only(step.apply(self._schema))
                return linked
            case RowWork.REMOVE:
                return await self._keep_only(step.apply(self._schema))
            case _:
                return NO_ROWS

    async def withdraw(self) -> None:
        """Remove the indexes, links and jobs that the running step has added."""
        if self._before != self._schema:
            await self._keep_only(self._before)
        for label in (scan_label(self._schema.place), link_label(self._schema.place)):
            await forget_job(for_deleting(self._db), label.name)

    async def build_missing(self) -> bool:
        """Build the indexes of the schema that are not ready. Return whether there were any."""
        states = (await self._catalog_row(self._schema.place)).indexes
        missing = [name for name in self._schema.indexes if states.get(name) != READY]
        await self._build(missing)
        return bool(missing)

    async def _repair(self) -> Progress:
        progress = await self._build(self._schema.indexes)
        if self._schema.refs:
            progress = await self._link(self._schema.refs)
        if not self._record.adoption:
            await self._keep_only(self._schema)
        return progress

    async def _end_adoption(self) -> Progress:
        past = await read_past(await self._db.snapshot(), self._schema)
        test = functools.partial(EarlierRows, self._schema, past, "rules")
        await Scan(self._db, self._schema, test, self._pace, self._on_progress).run(self._since)
        # Earlier versions computed entries with their own defaults and code.
        progress = await self._correct_entries("adoption")
        await self._repair()
        # No call can continue a `migrate` any more.
        table = table_label(self._schema.place)
        await forget_jobs(self._db, lambda label: label.table == table and label.kind in ("migrate", "upgrade"))
        return progress

    async def _end_creation(self) -> None:
        rows = [prefix_range(self._schema.place.rows_head)]
        if await is_empty(await self._db.snapshot(), rows):
            return
        test = functools.partial(_constraints_of, self._schema)
        if faults := await Scan(self._db, self._schema, test, self._pace, None).faults_in(rows):
            raise SchemaError(faults)
        await self._correct_entries("creation")

    async def _correct_entries(self, job: str) -> Progress:
        """Repair all indexes in a job named `job`. Raises SchemaError if the user must act, as for a duplicate."""
        report = await NamedCheck(self._db, self.rows, self._pace, self._on_progress, repair=True).run_named(job)
        if not report.is_sound:
            left = (one for one in report.problems if one.kind not in ("missing", "wrong", "dangling"))
            first = next(left, report.problems[0])
            reason = first.reason or f"the entry {escape(first.key)} of index {first.index!r} is a {first.kind}"
            raise SchemaError(f"{reason}. table.check(db) lists all such rows")
        return Progress(report.rows, report.repaired, None)

    async def _catalog_row(self, place: TableLocation) -> CatalogRow:
        return CatalogRow.decode(await (await self._db.snapshot()).get(place.catalog_key))

    async def _build(self, names: Iterable[str]) -> Progress:
        progress = NO_ROWS
        for name in names:
            progress = await Build(self._db, self.rows, self._pace, self._on_progress, name).run() or progress
        return progress

    async def _link(self, refs: Iterable[Reference]) -> Progress:
        links = [await self._link_of(ref) for ref in refs]
        return await LinkCheck(self._db, self.rows, self._pace, self._on_progress).run(links)

    async def _link_of(self, ref: Reference) -> Link:
        parent = await self._catalog_row(parent_of(self._schema, ref))
        refuse_unfit_parent(self._schema, ref, parent)
        return link_of(self._schema, ref, parent)

    async def _keep_only(self, schema: StoredSchema) -> Progress:
        """Remove the links and indexes that `schema` does not have, and delete the index entries."""
        row, progress = await self._catalog_row(schema.place), NO_ROWS
        kept = [link_of(schema, ref) for ref in schema.refs]
        if not all(link.among(kept) for link in row.links_of(schema.place)):
            await LinkTransitions(self.rows.catalog.declaration, backend_of(for_deleting(self._db))).keep_only(kept)
        maintenance = Maintenance(for_deleting(self._db), self.rows, self._pace, self._on_progress)
        # After an interruption, an index may have entries although the catalog no longer lists it.
        for name in sorted({*row.index_states, *self._schema.indexes} - schema.indexes.keys()):
            progress = await maintenance.remove_index(name)
        return progress
