"""Keep a resumed `apply --stopped` from trusting rows that were written after their conversion."""

import dataclasses
from collections.abc import AsyncIterator, Collection, Sequence

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import prefix_range
from pytikv.model.binding.binding import shared_rows
from pytikv.model.errors import shown
from pytikv.model.migrations.runner import stopped_runs
from pytikv.model.migrations.runner.backfills import BackfillJob
from pytikv.model.migrations.runner.checksums import Checksums, checksum_of, delete_checksums
from pytikv.model.migrations.runner.records import StoppedRun
from pytikv.model.migrations.runner.state import State
from pytikv.model.migrations.runner.store import StateChanged, read_state
from pytikv.model.migrations.runner.tasks import Folder, Task, skip_name
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, Pace, Spans, batches


def checksums_for(state: State, task: Task, place: TableLocation) -> Checksums | None:
    """Return where `task` stores its checksums for `place`, or None unless it is a data migration of a stopped run."""
    run = state.stopped_runs.get(place)
    since = run.steps.get(stopped_runs.name_of(task)) if run and task.is_data else None
    return None if since is None else Checksums(place, since)


async def record_rows(db: AsyncTransactionClient, folder: Folder, state: State, task: Task, pace: Pace) -> None:
    """In a stopped run, store checksums of all rows in the tables of the `Run` step `task`, after its function ends.

    Raises StateChanged if `state` is outdated.
    """
    for place in task.places:
        if checksums := checksums_for(state, task, place):
            await _record_table(db, folder, state, checksums, pace)


async def _record_table(
    db: AsyncTransactionClient, folder: Folder, state: State, checksums: Checksums, pace: Pace
) -> None:
    place, snapshot = checksums.place, await db.snapshot()
    stored = shared_rows(state.schemas[place]).stored
    if await read_state(snapshot, folder) != state:
        raise StateChanged
    record = await snapshot.get(place.migrations_key)

    async def step(txn: AsyncTransaction, pairs: Sequence[Found], position: bytes | None) -> int:
        # Another runner may have completed the step, and the application may be writing again.
        if await txn.get(place.migrations_key) != record:
            raise StateChanged
        await checksums.write(txn, await stored.whole(txn.batch_get, [stored.at(*pair) for pair in pairs]))
        return 0

    # An earlier call of the function may have stored some.
    await delete_checksums(db, checksums.head)
    walk = Walk(db, dataclasses.replace(pace, executor=None), place=place)
    await walk.run([prefix_range(place.rows_head)], step)


async def refuse_stale_conversions(
    db: AsyncTransactionClient, folder: Folder, state: State, batch: int, skip: Collection[str]
) -> None:
    """Raise SchemaError if rows were written after an interrupted stopped run had converted them.

    The user can waive this check for a data migration in `skip`.
    """
    # A table that is being dropped is closed to writers.
    closed = {task.place for task in folder.tasks if task.is_drop and state.is_running(task)}
    for place in state.records:
        run = stopped_runs.unfinished_run(folder, state, place)
        if run is None or place in closed:
            continue
        final = [task for task in stopped_runs.conversions(folder, state, place) if not _is_waived(state, task, skip)]
        if final and (evidence := await _Comparison(db, folder, state, place, run, batch).first_difference(final)):
            stale = stopped_runs.with_dependents(folder, state, final)
            raise stopped_runs.stale_conversion(folder, state, stale, evidence)


def _is_waived(state: State, task: Task, skip: Collection[str]) -> bool:
    is_left_out = skip_name(task) in skip and state.is_pending(task)
    return is_left_out or stopped_runs.waiver_of(task) in skip


class _Comparison:
    """Compares the rows of one table with the checksums that a stopped run's data migrations have stored."""

    def __init__(
        self,
        db: AsyncTransactionClient,
        folder: Folder,
        state: State,
        place: TableLocation,
        run: StoppedRun,
        batch: int,
    ) -> None:
        self._db = db
        self._place = place
        self._run = run
        self._batch = batch
        self._schema = state.schemas[place]
        self._record = state.records[place]
        passed = [task for task in folder.tasks if task.is_data and not self._is_partial(task)]
        whole = set(map(stopped_runs.name_of, passed))
        self._last_whole = max((since for name, since in run.steps.items() if name in whole), default=0)

    def _is_partial(self, task: Task) -> bool:
        """Return True for an unfinished backfill. Any other step may have converted all rows, if it has begun."""
        return bool(task.job) and task.key not in self._record.done

    async def first_difference(self, final: Sequence[Task]) -> str:
        """Describe why the results of the data migrations `final` may be out of date, or return an empty string."""
        partial = list(filter(self._is_partial, final))
        for task in partial:
            spans = await BackfillJob(self._db, task).passed_ranges()
            if evidence := await self._compare(spans, self._run.steps[task.job]):
                return evidence
        if len(partial) == len(final):
            return ""
        # A `Run` may have copied a row elsewhere, so its deletion counts too. An expired row may vanish at any time.
        counts_rows = any(not task.job for task in final) and self._schema.expires is None
        evidence = await self._compare([prefix_range(self._place.rows_head)], self._last_whole, counts_rows=counts_rows)
        is_in_function = not final[-1].job and final[-1].key not in self._record.done
        if evidence and is_in_function and not await Checksums(self._place, self._last_whole).count_rows(self._db):
            return "it was killed before it could store checksums, so processes may have written the rows since"
        return evidence

    async def _compare(self, spans: Spans, first: int, *, counts_rows: bool = False) -> str:
        """Describe a row in `spans` that matches no checksum stored since the timestamp `first`, or return ""."""
        steps = [Checksums(self._place, since) for since in self._run.steps.values() if since >= first]
        count = 0
        async for snapshot, rows in _whole_rows(self._db, self._schema, spans, self._batch):
            known: set[bytes] = set()
            for checksums in steps:
                known |= await checksums.read(snapshot, rows)
            for row in rows:
                if checksum_of(row) not in known:
                    return self._describe(row, first)
            count += len(rows)
        if counts_rows and count < await Checksums(self._place, first).count_rows(self._db):
            return "rows were deleted since"
        return ""

    def _describe(self, row: StoredRow, since: int) -> str:
        if not since:
            return "the pytikv version that ran it stored no checksums, so processes may have written the rows since"
        key = shown(shared_rows(self._schema).stored.key_to_show(row.row_key))
        return f"the row with the key {key} is not as that run left it"


async def _whole_rows(
    db: AsyncTransactionClient, schema: StoredSchema, spans: Spans, batch: int
) -> AsyncIterator[tuple[Reader, Sequence[StoredRow]]]:
    stored = shared_rows(schema).stored
    async for snapshot, found in batches(db, spans, batch):
        if found:
            yield snapshot, await stored.whole(snapshot.batch_get, [stored.at(*pair) for pair in found])
