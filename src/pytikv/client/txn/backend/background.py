"""Work that continues after a call: commit of secondary keys, clean-up after a failed commit, removal of old locks.

All views of a client share one `Background` (`Background.of`). No job waits for another job to end. Only their requests
queue, for each region and store (`requests.background_limits`). If `MAX_JOBS` jobs are unfinished, `submit` runs the
job itself, which slows the caller down and loses no work.

In a blocking client another thread does the work, and waking that thread costs more than a job. So jobs are collected
for `GATHER_S` and started together, and the locks of a committed transaction stay that much longer. With asyncio
nothing is collected.

A job is a function that makes a coroutine. The job runs without the deadline of the call that submitted it and must
limit its own time. It must be safe to repeat: a circuit breaker or a retry budget ends a job at once, so a job that
fails within `_REPEAT_S` starts again. Other errors are only logged, because others finish the work if need be: readers
resolve the locks that they meet. Work without an end, such as heartbeats, does not belong here: `drain` would wait for
such work.

`drain` waits for all jobs when the client closes. Jobs that are not finished by then are dropped. A process that exits
waits for the jobs of its open blocking clients too, but only for `EXIT_S` in all, because the cluster may be gone.

Thread-safe: the blocking client submits from any thread.
"""

import contextlib
import logging
import math
from collections.abc import Callable, Coroutine
from typing import Any, Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.current import forget_ambient, on_behalf
from pytikv.client.lifetime import open_connections
from pytikv.client.requests.background_limits import BackgroundLimits, current_limits
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.errors import TikvError
from pytikv.observe.telemetry import behind, forget_record
from pytikv.rt.caller import CallerRuntime, before_exit
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

MAX_JOBS: Final = 4096
GATHER_S: Final = 0.0005
EXIT_S: Final = 3.0
_REPEAT_S: Final = 15.0  # less than any job's own time
_PAUSE_S: Final = 1.0
_PHASES: Final = {"commit of secondaries": "secondaries", "rollback": "rollback"}

logger: Final = logging.getLogger("pytikv")

Work = Callable[[], Coroutine[Any, Any, object]]
Job = tuple[Work, str]


class Background:
    """Runs the jobs of one client that continue after their call has returned."""

    def __init__(self, rt: Runtime, requests_per_region: int, regions_per_store: int | None = None) -> None:
        self._rt = rt
        self._limits = BackgroundLimits(rt, requests_per_region, regions_per_store)
        self._lock = mutex()
        self._running = 0
        self._queue: list[Job] = []
        """The jobs that have not begun."""
        self._gather_s = GATHER_S if rt.exclusive_connections else 0.0
        self._is_gathering = False
        self._idle: SharedFuture[None] | None = None
        self.is_closed = False
        self.unanswered: dict[object, Job] = {}
        """Jobs whose requests were sent without waiting for the responses (`writes.cleanup`)."""

    @classmethod
    def of(cls, backend: TxnBackend) -> Background:
        """Return the instance that all views of this connection share."""
        return shared_service(backend, cls, cls._for_backend)

    @classmethod
    def _for_backend(cls, backend: TxnBackend) -> Background:
        rt, config = backend.rt, backend.config
        has_leases = rt.exclusive_connections
        return cls(rt, config.background_worker_size, max(1, config.max_connections // 4) if has_leases else None)

    async def submit(self, work: Work, name: str) -> None:
        """Run `work()` in the background, or right here if there are too many jobs. `name` is for the log.

        After `close`, the job is dropped. Raises ClientClosed if the runtime of a blocking client is closed first.
        """
        job = self.job(work, name)
        if not self.start(job):
            await _run(job)

    def job(self, work: Work, name: str) -> Job:
        """Wrap `work` as a job for `start`. Its requests are attributed to the current call."""
        return behind(self._rt.now, _PHASES.get(name, "cleanup"), on_behalf(work)), name

    def start(self, job: Job) -> bool:
        """Run a job in the background, or return False if there are too many jobs. Raises ClientClosed."""
        # A call can end after its client's close, and nothing would then stop its job.
        if self.is_closed:
            logger.info("background work was dropped, because the client is closed (%s)", job[1])
            return True
        begins = False
        try:
            with self._lock:
                is_full = self._running + len(self._queue) >= MAX_JOBS
                if not is_full:
                    self._queue.append(job)
                    begins = not self._is_gathering
                    self._is_gathering |= begins
            if begins:
                self._rt.spawn(self._serve(), name="background")
        except BaseException:
            if begins:
                # The job has left the queue if it began before Ctrl-C came.
                with self._lock, contextlib.suppress(ValueError):
                    self._is_gathering = False
                    self._queue.remove(job)
            raise
        return not is_full

    async def _serve(self) -> None:
        """Collect jobs for `GATHER_S` and run them together. Repeat until the queue stays empty."""
        forget_ambient()
        forget_record()
        current_limits.set(self._limits)
        try:
            while True:
                if self._gather_s:
                    await self._rt.sleep(self._gather_s)
                jobs = self._take()
                if len(jobs) > 1:
                    await self._rt.gather(*map(self._work, jobs))
                elif jobs:
                    await self._work(jobs[0])
                with self._lock:
                    if not jobs or self._is_gathering:
                        return
                    self._is_gathering = True
        except BaseException:
            # The job is cancelled because the client is closing.
            with self._lock:
                self._is_gathering = False
            raise

    def _take(self) -> list[Job]:
        """Take all jobs that have not begun."""
        with self._lock:
            self._is_gathering = False
            jobs, self._queue = self._queue, []
            self._running += len(jobs)
        return jobs

    async def _work(self, job: Job) -> None:
        until = self._rt.now() + _REPEAT_S
        try:
            while await _run(job) and self._rt.now() < until:
                await self._rt.sleep(_PAUSE_S)
        finally:
            self._leave()

    def _leave(self) -> None:
        with self._lock:
            self._running -= 1
            if self._running or self._queue:
                return
            idle, self._idle = self._idle, None
        if idle is not None:
            idle.set_result(None)

    def close(self) -> None:
        """Discard every job that is submitted from now on.

        Call this only after the connections have closed. Until then, a call that fails must be able to roll back.
        """
        self.is_closed = True

    async def drain(self, deadline: float) -> bool:
        """Like `wait_until_idle`, for a client that closes. Logs a warning if jobs are left."""
        if await self.wait_until_idle(deadline):
            return True
        with self._lock:
            left = self._running + len(self._queue)
        logger.warning("%d background jobs were dropped when the client closed: readers will resolve their locks", left)
        return False

    async def wait_until_idle(self, deadline: float) -> bool:
        """Wait until all jobs are done, at most until `deadline` (a value of `rt.now()`); return whether they are."""
        while self.unanswered:
            job = self.unanswered.popitem()[1]
            if not self.start(job):
                await _run(job)
        with self._lock:
            if not self._running and not self._queue:
                return True
            if self._idle is None:
                self._idle = SharedFuture()
            idle = self._idle
        with ignore_timeout():
            await self._rt.wait(idle, deadline)
            return True
        return False


async def _run(job: Job) -> bool:
    """Run a job once. Return whether it has failed and may succeed later."""
    work, name = job
    try:
        await work()
    except TikvError as error:
        logger.info("background work failed (%s): %s", name, error)
        return error.retryable
    except Exception:
        logger.exception("background work failed (%s)", name)
    return False


def _drain_at_exit() -> None:
    deadline = math.inf
    for connection in open_connections():
        rt, place = connection.rt, connection.place
        background = getattr(connection.backend, "shared", {}).get(Background)
        # Other threads may not use an embedded store any more (`rt.exit_guard`).
        if background is None or place.scheme == "embedded" or not isinstance(rt, CallerRuntime):
            continue
        # A worker may get here a second time, after the exit handler has closed the runtimes.
        if rt.is_closed:
            continue
        deadline = min(deadline, rt.now() + EXIT_S)
        # The outer limit is for the jobs that `drain` runs itself. Another thread may have closed the client.
        with contextlib.suppress(TikvError), ignore_timeout():
            rt.run(rt.with_deadline(background.drain(deadline), deadline))


before_exit.append(_drain_at_exit)
