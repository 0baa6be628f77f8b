"""Worker pools, which run the time slices of a job in the caller, in threads or in an executor's processes.

The threads of a `ThreadPoolExecutor` share the work function and the clients with the caller. Any other executor is
assumed to use other processes. Those get the work function as a pickle, and open their own connections with the options
of the caller's clients; see `worker`.
"""

import concurrent.futures
import contextlib
import functools
import inspect
import logging
import threading
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import BrokenExecutor, Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from typing import Any, Final, Protocol

from pytikv.calls.current import copy_for_worker, current_context, current_deadline
from pytikv.calls.outcome import count_writes
from pytikv.client.handover import blocking_client
from pytikv.errors import DeadlineExceeded, InvalidArgument, TikvError
from pytikv.jobs import detached, fence, worker
from pytikv.jobs.errors import WorkerFailed
from pytikv.jobs.gate import Gate
from pytikv.jobs.parts import JobPart
from pytikv.jobs.slices import SliceRequest, SliceResult, TimeSlice, Work
from pytikv.rt import subinterpreters
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

Report = Callable[[JobPart, Sequence[Any]], bool]

logger: Final = logging.getLogger("pytikv")

SILENCE_S: Final = 900.0
"""How long to wait for any task to finish, beyond the length of a slice. An executor may have to start machines."""
_STOP_S: Final = 30.0
_DELIVERY_S: Final = 0.1
_MAX_CONCURRENCY: Final = 1024
_INITIAL_CONCURRENCY: Final = 32
_INITIAL_CONCURRENCY_WITHOUT_CANCEL: Final = 4


class WorkerPool(Protocol):
    """Runs the time slices of a job, either in the caller or on an executor."""

    gate: Gate

    @property
    def max_concurrency(self) -> int:
        """The upper limit of `concurrency`."""
        ...

    @property
    def concurrency(self) -> int:
        """How many slices may be running or queued at present."""
        ...

    async def run(self, request: SliceRequest, report: Report) -> int:
        """Run a slice and return the units of work done, or raise its error. Progress is reported in both cases."""
        ...

    def stop(self) -> None:
        """Cancel the slices that have not begun."""
        ...


class _InlinePool:
    """Runs slices in the caller: several coroutines at once, or one blocking function."""

    def __init__(self, rt: Runtime, clients: Sequence[Any], work: Work, jobs: int, reports: bool) -> None:
        self.gate = Gate(rt)
        self._reports = reports
        self._rt = rt
        self._clients = clients
        self._work = work
        self.max_concurrency = self.concurrency = jobs

    async def run(self, request: SliceRequest, report: Report) -> int:
        # The gate is for threads that share a blocking client. With asyncio, user code blocks the whole loop anyway.
        if self.max_concurrency == 1 or not self._rt.exclusive_connections:
            return (await self._run_slice(TimeSlice(request, self._clients, self._rt.now, report))).units
        async with self.gate.shared():
            if not self._reports:
                return (await self._run_slice(TimeSlice(request, self._clients, self._rt.now, report, self.gate))).units
            # The progress callback is user code, so it must wait for the gate. `TimeSlice.advance` cannot wait, so the
            # slice gets a single step and is reported afterwards.
            ended = await self._run_slice(
                TimeSlice(request._replace(seconds=0), self._clients, self._rt.now, gate=self.gate)
            )
            async with self.gate.alone():
                report(ended.part, ended.results)
            return ended.units

    async def _run_slice(self, time_slice: TimeSlice) -> SliceResult:
        if (running := self._work(time_slice)) is not None:
            await running
        return time_slice.ended()

    def stop(self) -> None:
        pass


def _is_from_executor(error: BaseException | None) -> bool:
    """Return True if the executor itself raised a future's error, as with Dask's KilledWorker.

    A slice returns the errors of its work function as a value, so few other errors reach the future.
    """
    return isinstance(error, Exception) and not isinstance(error, (TikvError, OSError))


class _ExecutorPool(ABC):
    """Submits each slice to an executor as one task."""

    def __init__(self, rt: Runtime, executor: Executor, writes: bool, max_concurrency: int = _MAX_CONCURRENCY) -> None:
        self.gate = Gate(rt)
        # Dask's futures never count as running, so `cancel` succeeds although the task goes on.
        self._can_cancel = isinstance(executor, (ThreadPoolExecutor, ProcessPoolExecutor))
        self._call = uuid.uuid4().hex
        self._fence = fence.NO_FENCE
        self._has_lost_task = False
        self.max_concurrency = max_concurrency
        self._rt = rt
        self._executor = executor
        self._writes = writes
        self._futures: set[Future[Any]] = set()
        self._workers: set[str] = set()
        self._warnings: set[str] = set()
        self._is_broken = False
        self._heard_at = rt.now()

    @property
    def concurrency(self) -> int:
        # An executor does not reveal its size. Allow one running and one queued slice for each worker seen so far, and
        # a few more to reach further workers. Keep those few if tasks cannot be cancelled, because a failed call must
        # wait for all of them.
        first = _INITIAL_CONCURRENCY if self._can_cancel else _INITIAL_CONCURRENCY_WITHOUT_CANCEL
        return first + 2 * len(self._workers)

    async def run(self, request: SliceRequest, report: Report) -> int:
        if self._writes:
            count_writes()
            self._fence = request.fence._replace(call=self._call)
            request = request._replace(fence=self._fence)
        request = request._replace(warned=frozenset(self._warnings))
        ended = await self._submit_slice(request)
        if ended is None:
            return 0
        if ended.warnings:
            self._warn_of(ended.warnings)
            return 0
        self._workers.add(ended.worker)
        async with self.gate.shared(), self.gate.alone():
            report(ended.part, ended.results)
        if ended.error is not None:
            raise ended.error
        return ended.units

    @abstractmethod
    async def _submit_slice(self, request: SliceRequest) -> SliceResult | None:
        """Run a slice in the executor. Return None if the worker could not begin it."""

    def _warn_of(self, warnings: Sequence[str]) -> None:
        for text in sorted(set(warnings) - self._warnings):
            self._warnings.add(text)
            logger.warning("%s", text)

    async def result[T](self, submit: Callable[[], Future[T]], seconds: float) -> T:
        """Submit a task that takes about `seconds`, and return its result. Raises WorkerFailed, DeadlineExceeded."""
        try:
            if not self._futures:
                self._heard_at = self._rt.now()
            future = submit()
            self._futures.add(future)
            await self._wait(future, seconds)
            self._futures.discard(future)
            return self._outcome(future)
        except BrokenExecutor as error:
            # The executor fails all futures first, and only then asks its other workers to stop. They may go on.
            self._is_broken = self._has_lost_task = True
            raise WorkerFailed(f"a worker has died ({error}), so the executor must be replaced") from error

    def _outcome[T](self, future: Future[T]) -> T:
        if future.cancelled():
            self._has_lost_task = not self._can_cancel
            raise WorkerFailed("the executor has cancelled a task of the job")
        error = future.exception()
        if _is_from_executor(error) and not isinstance(error, BrokenExecutor):
            self._has_lost_task = True
            raise WorkerFailed(
                f"the executor could not run a task of the job ({type(error).__name__}: {error})"
            ) from error
        return future.result()

    async def _wait(self, future: Future[Any], seconds: float) -> None:
        done = SharedFuture[None]()
        future.add_done_callback(lambda _: done.set_result(None))
        deadline = current_deadline()
        while not done.done():
            now, silent_at = self._rt.now(), self._heard_at + seconds + SILENCE_S
            if deadline is not None and now >= deadline:
                raise DeadlineExceeded("the deadline has passed while the job waited for its workers")
            if now >= silent_at:
                raise WorkerFailed(
                    f"no worker has finished a task for {now - self._heard_at:.0f} s, so the executor may have no "
                    "workers left"
                )
            with contextlib.suppress(TimeoutError):
                await self._rt.wait(done, min(silent_at, now + SILENCE_S, deadline or silent_at))
        self._heard_at = self._rt.now()

    def stop(self) -> None:
        # A broken executor fails its tasks itself.
        if self._is_broken or not self._can_cancel:
            return
        for future in list(self._futures):
            future.cancel()

    async def end(self, db: Any) -> None:
        """Stop the job's tasks, and return once none of them can commit any more. `db` is the job's first client."""
        self.stop()
        running = [future for future in self._futures if self._may_be_running(future)]
        if not running and not self._has_lost_task:
            return
        revoked = None
        if self._fence.scope is not None:
            revoked = threading.Event()
            detached.start_detached(self._rt, functools.partial(self._fence.revoke, db), revoked.set)
        # After Ctrl-C, a blocking call has only a second left for its awaits, so this must be the last await.
        await self._rt.run_blocking(self._wait_for_tasks, running, revoked)

    def _may_be_running(self, future: Future[Any]) -> bool:
        """Return False if the task has certainly ended or never begun."""
        if not future.done():
            return True
        if future.cancelled():
            return not self._can_cancel
        return _is_from_executor(future.exception())

    def _wait_for_tasks(self, running: list[Future[Any]], revoked: threading.Event | None) -> None:
        _, left = concurrent.futures.wait(running, _STOP_S)
        if revoked is not None:
            revoked.wait(2 * detached.TIMEOUT_S)
            if self._has_lost_task or any(map(self._may_be_running, running)):
                # A worker that has not stopped can commit until its last check of the fence expires.
                time.sleep(fence.LEASE_S)
        for future in () if self._is_broken else left:
            future.cancel()


class _ThreadPool(_ExecutorPool):
    """Runs slices in threads, which share the clients and the work function with the caller."""

    def __init__(
        self, rt: Runtime, executor: Executor, clients: Sequence[Any], work: Work, writes: bool, max_concurrency: int
    ) -> None:
        super().__init__(rt, executor, writes, max_concurrency)
        self._run_slice = functools.partial(worker.run_slice, clients, work)

    async def _submit_slice(self, request: SliceRequest) -> SliceResult:
        # The copied context carries the caller's deadline into the threads.
        variables = copy_for_worker()
        return await self.result(
            lambda: self._executor.submit(variables.run, self._run_slice, request), request.seconds
        )


class _ProcessPool(_ExecutorPool):
    """Runs slices in other processes, and sends the parcel only when a process reports that it lacks it.

    The executor chooses the worker for a task, so the parcel may reach the wrong process. If a process still lacks it
    `_DELIVERY_S` after it was sent, it is sent again.
    """

    def __init__(self, rt: Runtime, executor: Executor, parcel: worker.Parcel, writes: bool) -> None:
        super().__init__(rt, executor, writes)
        self._parcel = parcel
        self._context = current_context()
        self._lacking: set[str] = set()
        self._due_at: dict[str, float] = {}

    async def try_parcel(self) -> None:
        """Raise InvalidArgument if a worker cannot load the work function, or cannot connect."""
        await self.result(lambda: self._executor.submit(worker.try_parcel, self._parcel), 0)

    async def _submit_slice(self, request: SliceRequest) -> SliceResult | None:
        if self._lacking:
            self._due_at[self._lacking.pop()] = self._rt.now() + _DELIVERY_S
            return await self._send(self._parcel, request)
        return await self._send(worker.emptied(self._parcel), request)

    async def _send(self, parcel: worker.Parcel, request: SliceRequest) -> SliceResult | None:
        sealed, sent_at = worker.Sealed(request, self._context), self._rt.now()
        ended = await self.result(lambda: self._executor.submit(worker.pytikv_slice, parcel, sealed), request.seconds)
        if not isinstance(ended, worker.Missing):
            return ended
        if sent_at < self._due_at.get(ended.process, sent_at):
            # Back off, or that process would reject slices in a tight loop until its parcel arrives.
            await self._rt.sleep(_DELIVERY_S)
        else:
            self._lacking.add(ended.process)
        return None


def shares_memory(executor: Executor | None) -> bool:
    """Return True if the executor runs its tasks in this interpreter, so that nothing is pickled."""
    return executor is None or (isinstance(executor, ThreadPoolExecutor) and not _uses_subinterpreters(executor))


def _uses_subinterpreters(executor: Executor | None) -> bool:
    # InterpreterPoolExecutor is a subclass of ThreadPoolExecutor. A Python without subinterpreters lacks it.
    interpreters: Any = getattr(concurrent.futures, "InterpreterPoolExecutor", ())
    return isinstance(executor, interpreters)


@contextlib.asynccontextmanager
async def open_pool(
    rt: Runtime,
    clients: Sequence[Any],
    work: Work,
    executor: Executor | None,
    jobs: int,
    *,
    writes: bool,
    reports: bool = False,
) -> AsyncIterator[WorkerPool]:
    """Provide the `WorkerPool` for a job. After the block, none of its slices can write any more.

    Pass `reports` if progress reports call user code. Raises InvalidArgument if the workers cannot load the work
    function or cannot connect.
    """
    if executor is None and (jobs == 1 or inspect.iscoroutinefunction(work)):
        yield _InlinePool(rt, clients, work, jobs, reports)
        return
    if _uses_subinterpreters(executor):
        raise InvalidArgument(subinterpreters.UNSUPPORTED)
    async with contextlib.AsyncExitStack() as stack:
        max_concurrency = _MAX_CONCURRENCY
        if executor is None:
            max_concurrency = jobs
            executor = stack.enter_context(ThreadPoolExecutor(jobs, "pytikv-job"))
        if shares_memory(executor):
            shared = [await rt.run_blocking(stack.enter_context, blocking_client(one)) for one in clients]
            threads = _ThreadPool(rt, executor, shared, work, writes, max_concurrency)
            stack.push_async_callback(threads.end, clients[0])
            yield threads
        else:
            parcel = worker.pack(executor, clients, work)
            stack.callback(worker.release, parcel)
            processes = _ProcessPool(rt, executor, parcel, writes)
            stack.push_async_callback(processes.end, clients[0])
            await processes.try_parcel()
            yield processes


async def check_workers(rt: Runtime, clients: Sequence[Any], executor: Executor | None, needed: Any) -> None:
    """Raise InvalidArgument unless the workers can connect, and the object `needed` can be sent to them.

    Each job makes this check when it begins. Call this function only if you must write something before that.
    """
    if executor is not None:
        async with open_pool(rt, clients, needed, executor, 1, writes=False):
            pass


def check_workers_blocking(clients: Sequence[Any], executor: Executor | None, needed: Any) -> None:
    """Like `check_workers`, for blocking clients."""
    if executor is not None:
        with contextlib.closing(CallerRuntime()) as rt:
            rt.run(check_workers(rt, clients, executor, needed))
