"""Run a job: open its ledger, run all its parts, and finish it."""

import contextlib
import dataclasses
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Executor
from typing import Any, Final

from pytikv.client.arguments import check_count
from pytikv.client.handover import runtime_of_client
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.for_tables.barrier import AsyncHeldBarrier, new_owner
from pytikv.jobs.arguments import MAX_JOBS, check_executor, check_rate
from pytikv.jobs.dispatch import CallProgress, Dispatcher
from pytikv.jobs.errors import JobCancelled, JobFinished, WorkerFailed
from pytikv.jobs.ledgers import Ledger, MemoryLedger, State, new_record
from pytikv.jobs.parts import JobPart, Record
from pytikv.jobs.pools import WorkerPool, open_pool
from pytikv.jobs.slices import Work
from pytikv.jobs.stored_kinds import CallLedger
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.interface import Runtime

SLICE_S: Final = 1.0
_NOT_REPEATABLE: Final = (
    "The job has no name, so another call would start at the first row and change some rows twice, unless its "
    "conditions or its function skip the rows that it has already changed"
)


@dataclasses.dataclass
class Job:
    """One call that starts or resumes a job. Raises WrongType and InvalidArgument for `executor`, `jobs` and `rate`.

    Attributes:
        clients: The clients that `work` uses, of any class. If `work` is a coroutine function, the first must be a
            transaction client.
        ledger: Saves the progress. If it holds an unfinished job, this call resumes that job.
        work: The work function, which advances a part; see `TimeSlice`.
        plan: Returns the parts of a new job, numbered from 0; see `splitting.split_by_region`.
        extend: Gets the parts of a resumed job, and may append further ones.
        refine: Gets the parts of a new or resumed job, and may split them, as `splitting.refine` does. It is called
            only if there is an executor, or `jobs` is above 1.
        finish: The final action, which gets the parts when all are done. It must be idempotent: if the process dies
            before the ledger has deleted the job, the next call runs `finish` again.
        executor: Runs the slices. With None, they run in the caller.
        jobs: How many slices the caller runs at once, as coroutines, or as threads if `work` is blocking.
        rate: The limit for all parts together, in units per second.
        reads_from: The client through which all parts read one snapshot, at `TimeSlice.ts`. The caller holds a GC
            barrier for it. After an interruption the barrier stays for ten minutes, unless the ledger is in memory.
        ts: The timestamp of that snapshot. With None, a resumed job keeps its timestamp, and a new job gets a new one.
        notes: Values that a new job saves in its record.
        writes: Whether the work writes to the database. If so, the failure of a worker has an undetermined outcome.
        checks_at_end: Whether the fence is checked once more before `finish`.
        slice_s: The length of a slice. Choose longer slices if a part is expensive to resume, as in the middle of a
            compressed file. The workers then also take that long to stop.
        least_units: For such parts, the preferred minimum of units in a slice under a rate limit. The work function
            must then pace its own steps.
        on_progress: Is called in the caller with `tally`, after each of its own steps and each slice of a worker.
        on_result: Is called before `on_progress` with each result that the steps have passed to `TimeSlice.advance`.
        tally: The progress of this call.
        record: The record of the job, once it has begun. `plan` can already read `ts` and `notes` there.
        is_continued: Whether this call resumes an unfinished job.
    """

    clients: Sequence[Any]
    ledger: Ledger
    work: Work
    plan: Callable[[], Awaitable[list[JobPart]]]
    _: dataclasses.KW_ONLY
    extend: Callable[[list[JobPart]], list[JobPart]] | None = None
    refine: Callable[[list[JobPart]], Awaitable[list[JobPart]]] | None = None
    finish: Callable[[list[JobPart]], Awaitable[object]] | None = None
    executor: Executor | None = None
    jobs: int = 1
    rate: float | None = None
    reads_from: AsyncTransactionClient | None = None
    ts: int | None = None
    notes: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    writes: bool = True
    checks_at_end: bool = True
    slice_s: float = SLICE_S
    least_units: int = 0
    on_progress: Callable[[CallProgress], object] | None = None
    on_result: Callable[[Any], object] | None = None
    tally: CallProgress = dataclasses.field(default_factory=CallProgress, init=False)
    record: Record = dataclasses.field(init=False)
    is_continued: bool = dataclasses.field(default=False, init=False)

    def __post_init__(self) -> None:
        check_executor(self.executor)
        check_count("jobs", self.jobs, low=1, high=MAX_JOBS)
        check_rate(self.rate, self.ledger.label.unit)
        self.record = new_record(self.ledger)._replace(ts=self.ts, notes=self.notes, barrier=new_owner(self.ts))

    async def run(self) -> list[JobPart] | None:
        """Run the job on the runtime of its first client. Return its parts, or None if another caller has finished it.

        After an error or a cancellation, the finished steps stay committed, and no slice is still running. Raises the
        first error of a part, JobCancelled, RestoreUnfinished or WorkerFailed. If the workers cannot load the job,
        InvalidArgument is raised before anything is written.
        """
        return await self._run(runtime_of_client(self.clients[0]))

    def run_blocking(self) -> list[JobPart] | None:
        """Like `run`, for a blocking work function on blocking clients.

        The job gets a runtime of its own. So the work function, the ledger, `plan`, `finish` and the callbacks may all
        make blocking calls of the clients, and must not await the asyncio clients inside them (`core_of`). For the same
        reason, hold a `HeldBarrier` and pass `ts`, in place of `reads_from`, and keep the ledger outside the store.
        """
        with contextlib.closing(CallerRuntime()) as rt:
            return rt.run(self._run(rt))

    async def _run(self, rt: Runtime) -> list[JobPart] | None:
        try:
            return await self._run_and_close(rt)
        except JobFinished:
            # No other caller knows an unnamed job, so its record was deleted rather than finished.
            if isinstance(self.ledger, CallLedger):
                raise JobCancelled(
                    "the job has stopped, because its table was dropped, or because its checkpoints expired after it "
                    "paused for a day"
                ) from None
            return None
        except (Exception, KeyboardInterrupt, rt.Cancelled) as error:
            if isinstance(error, WorkerFailed):
                self._advise(error)
            await self.ledger.abandon()
            raise

    def _advise(self, error: WorkerFailed) -> None:
        if not self.ledger.is_repeatable:
            error.retryable = False
            error.args = (f"{error}. {_NOT_REPEATABLE}",)
        elif error.retryable:
            error.args = (f"{error}: call again to finish the job",)

    async def _run_and_close(self, rt: Runtime) -> list[JobPart]:
        found = await self.ledger.load()
        if found is not None:
            self.record = found.record._replace(generation=self.record.generation, options=self.record.options)
            self.is_continued = True
        async with contextlib.AsyncExitStack() as stack:
            barrier = await self._hold_barrier(stack)
            reports = self.on_progress is not None
            opened = open_pool(
                rt, self.clients, self.work, self.executor, self.jobs, writes=self.writes, reports=reports
            )
            async with opened as pool:
                parts = await self._do_parts(rt, pool, await self._begin(found))
            if barrier is not None:
                await barrier.check()
            if self.checks_at_end and self.ledger.fence.scope is not None:
                await self.ledger.fence.check(backend_of(self.clients[0]), self.record.ts)
            if self.finish is not None:
                await self.finish(parts)
            await self.ledger.close()
        return parts

    async def _hold_barrier(self, stack: contextlib.AsyncExitStack) -> AsyncHeldBarrier | None:
        if self.reads_from is None:
            return None
        record, is_kept = self.record, type(self.ledger) is not MemoryLedger
        barrier = AsyncHeldBarrier(
            self.reads_from, record.label.kind, record.ts, resumable=is_kept, owner=record.barrier
        )
        self.record = record._replace(ts=int(await stack.enter_async_context(barrier)))
        return barrier

    async def _begin(self, found: State | None) -> State:
        parts = await self.plan() if found is None else found.parts
        if found is not None and self.extend is not None:
            parts = self.extend(parts)
        if self.refine is not None and (self.executor is not None or self.jobs > 1):
            parts = await self.refine(parts)
        state = await self.ledger.begin(State(self.record._replace(rate=self.rate), parts), found)
        self.record = state.record
        return state

    async def _do_parts(self, rt: Runtime, pool: WorkerPool, state: State) -> list[JobPart]:
        while True:
            await Dispatcher(
                rt, pool, self.ledger, state, self.tally, self.slice_s, self._report, self.least_units
            ).run()
            parts = await self.ledger.confirm(self.tally.parts)
            if all(part.is_done for part in parts):
                return parts
            state = State(await self.ledger.poll(state.record), parts)

    def _report(self, results: Sequence[Any]) -> None:
        if self.on_result is not None:
            for result in results:
                self.on_result(result)
        if self.on_progress is not None:
            self.on_progress(self.tally)
