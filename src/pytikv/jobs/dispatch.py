"""Schedule the time slices of a job. The first unfinished part runs next, as soon as the pool and the rate allow.

Each *lane* is a coroutine that runs one slice at a time. After an error, the running slices finish their current steps,
so that no commit is interrupted.
"""

import contextlib
import heapq
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from pytikv.client.resilience.admission import gather_parts
from pytikv.jobs.ledgers import Ledger, State
from pytikv.jobs.parts import JobPart
from pytikv.jobs.pools import WorkerPool
from pytikv.jobs.slices import SliceRequest
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

POLL_EVERY_S: Final = 1.0
_SLICES_PER_SECOND: Final = 8
"""Under a rate limit, each second's units are spread over this many slices, so that the load is even."""


class TokenBucket:
    """Enforces the rate limit of a whole job.

    A slice is charged its allowance of units when it begins. When it ends, the charge is corrected to the units that it
    has used. The allowance is raised to `least_units`, but not beyond what the rate permits in `slice_s` seconds.
    """

    def __init__(self, rate: float | None, now: float, least_units: int = 0, slice_s: float = 0) -> None:
        self._least_units = least_units
        self._slice_s = slice_s
        self._rate = rate
        self.free_at = now
        """The time at which the next slice may begin."""

    def limit(self, rate: float | None, now: float) -> None:
        """Change the rate. The wait for units that are already charged is recomputed at the new rate."""
        owed = max(self.free_at - now, 0) * (self._rate or 0)
        self._rate = rate
        self.free_at = now + (owed / rate if rate else 0)

    def grant(self, now: float) -> int | None:
        """Charge a slice that begins now, and return its allowance of units. Return None if there is no rate limit."""
        if self._rate is None:
            return None
        allowance = max(
            1, int(self._rate / _SLICES_PER_SECOND), int(min(self._least_units, self._rate * self._slice_s))
        )
        self.free_at = max(self.free_at, now) + allowance / self._rate
        return allowance

    def settle(self, allowance: int | None, units: int) -> None:
        """Charge the units that a slice has used beyond its allowance, or refund the unused units."""
        if self._rate is not None and allowance is not None:
            self.free_at += (units - allowance) / self._rate


class CallProgress:
    """The progress of a job, as seen by the current call.

    Attributes:
        parts: All parts, with their latest progress.
        counts: What the steps of this call have counted, without those of earlier calls.
        latest: The part that was reported last.
    """

    def __init__(self) -> None:
        self.parts: list[JobPart] = []
        self.counts = Counter[str]()
        self.latest = JobPart(0)
        self._unfinished: list[tuple[bytes, int]] = []
        self._finished_up_to = b""

    def begin(self, parts: list[JobPart], stage: int) -> None:
        """Start a stage with the parts from the ledger."""
        self.parts = list(parts)
        self._unfinished = sorted(((part.start, part.number) for part in parts if part.stage == stage), reverse=True)
        self._finished_up_to = b""

    def update(self, part: JobPart) -> None:
        """Record the new state of a part."""
        self.counts.update(part.counts)
        self.counts.subtract(self.parts[part.number].counts)
        self.parts[part.number] = self.latest = part

    @property
    def position(self) -> bytes | None:
        """The key up to which the current stage is complete: empty at its start, and None at its end."""
        while self._unfinished:
            part = self.parts[self._unfinished[-1][1]]
            self._finished_up_to = part.position or self._finished_up_to
            if not part.is_done:
                return self._finished_up_to
            self._unfinished.pop()
        return None


class Dispatcher:
    """Runs the parts in the lowest unfinished stage of a job.

    After each progress report it updates `tally`, and then calls `on_step` with the results of the reported steps.
    """

    def __init__(
        self,
        rt: Runtime,
        pool: WorkerPool,
        ledger: Ledger,
        state: State,
        tally: CallProgress,
        slice_s: float,
        on_step: Callable[[Sequence[Any]], None],
        least_units: int = 0,
    ) -> None:
        self._rt = rt
        self._pool = pool
        self._ledger = ledger
        self._record = state.record
        self._tally = tally
        self._slice_s = slice_s
        self._on_step = on_step
        unfinished = [part for part in state.parts if not part.is_done]
        stage = min((part.stage for part in unfinished), default=0)
        self._waiting = sorted((part.start, part.number) for part in unfinished if part.stage == stage)
        self._running = 0
        self._bucket = TokenBucket(state.record.rate, rt.now(), least_units, slice_s)
        self._poll_at = rt.now() + POLL_EVERY_S
        self._failure: BaseException | None = None
        self._queue_tail: SharedFuture[None] | None = None
        self._changed = SharedFuture[None]()
        tally.begin(state.parts, stage)

    async def run(self) -> None:
        """Return when all parts are done, or raise the first error."""
        lanes = min(self._pool.max_concurrency, len(self._waiting))
        if lanes <= 1:
            await self._work()
            return
        await gather_parts(self._rt, *(self._work_or_fail() for _ in range(lanes)))
        failure, self._failure = self._failure, None
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # the error references this frame, so the name would form a reference cycle

    async def _work_or_fail(self) -> None:
        try:
            await self._work()
        except (Exception, KeyboardInterrupt, SystemExit) as error:
            self._failure = self._failure or error
            self._pool.stop()
            self._wake()

    async def _work(self) -> None:
        while (request := await self._next_request()) is not None:
            units = await self._pool.run(request, self._report)
            self._running -= 1
            self._bucket.settle(request.allowance, units)
            part = self._tally.parts[request.part.number]
            if not part.is_done:
                heapq.heappush(self._waiting, (part.start, part.number))
            self._wake()

    def _report(self, part: JobPart, results: Sequence[Any]) -> bool:
        """Record the progress of a slice. Return False if the slice must stop, because another has failed."""
        self._tally.update(part)
        self._ledger.note(part)
        # No ledger stores results, so the caller must get them even from steps that end after an error.
        if self._failure is None or results:
            self._on_step(results)
        return self._failure is None

    def _wake(self) -> None:
        changed, self._changed = self._changed, SharedFuture[None]()
        changed.set_result(None)

    async def _next_request(self) -> SliceRequest | None:
        """Return the next slice for a lane. Lanes wait in a queue, so that an event wakes only the first."""
        ahead = self._queue_tail
        self._queue_tail = own = SharedFuture[None]()
        try:
            if ahead is not None:
                await self._rt.wait(ahead, None)  # the first lane has a deadline
            return await self._admit()
        finally:
            own.set_result(None)

    async def _admit(self) -> SliceRequest | None:
        """Wait until the next slice may begin, and return its request.

        None ends the lane: the job has failed, or every unfinished part is running in another lane.
        """
        while self._failure is None and self._waiting:
            now = self._rt.now()
            has_room = self._running < self._pool.concurrency
            if now >= self._poll_at:
                await self._poll()
            elif has_room and now >= self._bucket.free_at:
                _, number = heapq.heappop(self._waiting)
                self._running += 1
                part, checkpoint = self._tally.parts[number], self._ledger.checkpoint(number)
                record, allowance = self._record, self._bucket.grant(now)
                return SliceRequest(
                    part, checkpoint, record.ts, allowance, self._slice_s, record.rate, self._ledger.fence
                )
            else:
                wake_at = min(self._bucket.free_at, self._poll_at) if has_room else self._poll_at
                with contextlib.suppress(TimeoutError):
                    await self._rt.wait(self._changed, wake_at)
        return None

    async def _poll(self) -> None:
        async with self._pool.gate.shared():
            record = await self._ledger.poll(self._record)
        if record.rate != self._record.rate:
            self._bucket.limit(record.rate, self._rt.now())
        self._record = record
        self._poll_at = self._rt.now() + POLL_EVERY_S
