"""Run a workload: load its records, start the workers, collect their samples, and delete the keys at the end.

The workers run beside the calling thread, which collects samples after every interval and calls the listener. On Ctrl-C
the workers finish their current operation and the report is marked as interrupted. The keys are always deleted, unless
Ctrl-C is pressed again.

A worker is a generator, like the operations (see `tools.bench.stores`), so it works for threads and tasks. It takes a
ticket, waits for the intended time, runs the operation and appends a sample to a deque, which threads share without a
lock. Errors of the store are counted in the sample. Any other error ends the run and is raised.
"""

import asyncio
import contextlib
import dataclasses
import datetime
import os
import platform
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, Protocol

import pytikv
from pytikv.errors import ConfigError, TikvError
from pytikv.rt import interruptible
from pytikv.settings.url import parse_target
from pytikv.tools.bench.pacing import Pace, Pacer
from pytikv.tools.bench.report import Interval, Recorder, Report, Sample
from pytikv.tools.bench.stores import NOT_FOUND, Codes, Missing, RawStore, Steps, Store, TxnStore, drive, drive_async
from pytikv.tools.bench.workloads import Check, Worker, Workload

APIS: Final = ("raw", "txn")
_CHUNK: Final = 200
_FAIR_TURN: Final = 64
_BASE: Final = b"pytikv-bench/"

Listener = Callable[[Interval], None]
Row = tuple[str, float, float, float, bool, str | None, Codes]  # the fields of a Sample


@dataclasses.dataclass(frozen=True, slots=True)
class Load:
    """How to run a workload: `workers` threads or asyncio tasks, with an API and a pace."""

    pace: Pace
    workers: int = 1
    use_asyncio: bool = False
    api: str = "raw"
    pessimistic: bool = False
    interval_s: float = 1.0

    def __post_init__(self) -> None:
        if self.api not in APIS:
            raise ConfigError(f"unknown api {self.api!r}: use one of {', '.join(APIS)}")
        if self.workers < 1 or self.interval_s <= 0:
            raise ConfigError("workers must be at least 1, and the interval must be positive")

    def described(self) -> dict[str, Any]:
        how = {"runtime": "asyncio" if self.use_asyncio else "threads", "workers": self.workers}
        return {**how, "pessimistic": self.pessimistic, "interval_s": self.interval_s, **dataclasses.asdict(self.pace)}


class Sink(Protocol):
    """Collects the samples of a run, like `report.Recorder`."""

    def take(self, samples: list[Sample]) -> None:
        """Count samples."""

    def close_interval(self, now_s: float, at_least_s: float) -> Interval | None:
        """End the current interval, unless it is shorter than `at_least_s`."""


def new_prefix() -> bytes:
    """Return a random prefix for the keys of one run."""
    return b"%s%s/" % (_BASE, os.urandom(4).hex().encode())


def run(url: str, workload: Workload, prefix: bytes, load: Load, on_interval: Listener | None = None) -> Report:
    """Load the workload's records below `prefix`, run the workload, and delete the records.

    `on_interval` is called for each interval.
    Raises ConfigError and the errors of connecting and loading. Ctrl-C ends the run early (`interrupted`).
    """
    recorder = Recorder(workload.operations, measured_from_s=load.pace.warmup_s, has_rate=load.pace.rate is not None)
    began = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    done = collect(url, workload, prefix, load, recorder, on_interval)
    return Report(
        workload=workload.name,
        api=load.api,
        target=str(parse_target(url)),
        load=load.described(),
        options=dict(workload.options),
        machine=_machine(),
        began=began,
        seconds=round(done.seconds, 3),
        operations=recorder.operations(done.seconds),
        intervals=recorder.intervals,
        missed=done.pacer.missed(recorder.measured) if not done.interrupted else 0,
        interrupted=done.interrupted,
        check=None if done.check is None else dataclasses.asdict(done.check),
    )


@dataclasses.dataclass(slots=True)
class Done:
    """The end of a run. `seconds` is the duration of the measured part."""

    pacer: Pacer
    seconds: float = 0.0
    interrupted: bool = False
    check: Check | None = None


def collect(
    url: str, workload: Workload, prefix: bytes, load: Load, sink: Sink, on_interval: Listener | None = None
) -> Done:
    """Like `run`, with a custom sink and without a report."""
    done = Done(Pacer(load.pace))
    with open_workers(url, load.api, use_asyncio=load.use_asyncio, pessimistic=load.pessimistic) as workers:
        try:
            workers.do(workers.store.load(workload.pairs()))
            _measure(workers, workload, load, sink, done, on_interval)
            done.check = workers.do(workload.check(workers.store))
        finally:
            workers.do(workers.store.clear(prefix))
    return done


def _measure(
    workers: Workers, workload: Workload, load: Load, sink: Sink, done: Done, on_interval: Listener | None
) -> None:
    samples: deque[Row] = deque()
    clock = Clock()
    works = [
        _work(workload.worker(number, workers.store), done.pacer, clock, workers.sleep, samples)
        for number in range(load.workers)
    ]
    try:
        workers.start(works, clock)
        while not workers.wait(load.interval_s):
            _tell(sink, samples, clock.elapsed_s(), load.interval_s, on_interval)
    except KeyboardInterrupt:
        done.interrupted = True
    finally:
        clock.stop()
        workers.join()
    ended_s = clock.ended_s
    _tell(sink, samples, ended_s, load.interval_s, on_interval)
    done.seconds = max(0.0, ended_s - load.pace.warmup_s)


def _tell(sink: Sink, samples: deque[Row], now_s: float, interval_s: float, on_interval: Listener | None) -> None:
    """Count new samples in small chunks, so that the workers can run in between."""
    left = len(samples)
    while left:
        chunk = [Sample(*samples.popleft()) for _ in range(min(left, _CHUNK))]
        sink.take(chunk)
        left -= len(chunk)
        time.sleep(0)
    interval = sink.close_interval(now_s, interval_s / 2)
    if interval is not None and on_interval is not None:
        on_interval(interval)


def _work(
    worker: Worker, pacer: Pacer, clock: Clock, sleep: Callable[[Clock, float], Any], samples: deque[Row]
) -> Steps[None]:
    """Run operations until the run is over.

    Samples are plain tuples, because the garbage collector stops tracking those. The collector would otherwise scan all
    samples again and again, and delay the workers.
    """
    stopped, elapsed_s, take = clock.is_stopped, clock.elapsed_s, pacer.take
    done = 0
    while not stopped() and (ticket := take(elapsed_s())) is not None:
        # With an embedded store a task never waits, so it must let the other tasks run.
        if done % _FAIR_TURN == 0:
            yield sleep(clock, 0.0)
        done += 1
        name, steps = worker()
        intended_s = ticket.intended_s
        if intended_s is not None and (early_s := intended_s - elapsed_s()) > 0:
            yield sleep(clock, early_s)
            if stopped():
                steps.close()
                break
        code: str | None = None
        retries: Codes = ()
        began_s = elapsed_s()
        try:
            retries = yield from steps
        except Missing:
            code = NOT_FOUND
        except TikvError as error:
            code = error.code
        ended_s = elapsed_s()
        due_s = began_s if intended_s is None else intended_s
        samples.append((name, began_s, due_s, ended_s, ticket.is_measured, code, retries))
    clock.end()


def _machine() -> dict[str, Any]:
    return {
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "cpus": os.cpu_count(),
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "pytikv": pytikv.__version__,
    }


# --- workers ----------------------------------------------------------------------------------------------------------
# The workers of a benchmark: threads with a blocking client, or tasks of an event loop with an asyncio client.
#
# They run beside the calling thread. If a worker raises an error, the others stop, and `join` raises that error.


_POLL_S: Final = 0.1


class Clock:
    """The time since the start of a run, and its end. Thread-safe."""

    def __init__(self) -> None:
        self.ended_s = 0.0
        """When the last worker finished."""
        self._stopped = threading.Event()
        self.stop = self._stopped.set
        self.is_stopped = self._stopped.is_set
        self.wait = self._stopped.wait
        read, began = time.perf_counter, time.perf_counter()
        self.elapsed_s: Callable[[], float] = lambda: read() - began
        """Return the seconds since the start. A closure, because it is called often."""

    def end(self) -> None:
        self.ended_s = max(self.ended_s, self.elapsed_s())


class Workers(ABC):
    """The workers that share one client."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._running: list[Future[None]] = []

    @abstractmethod
    def do[T](self, steps: Steps[T]) -> T:
        """Run an operation in the foreground."""

    @abstractmethod
    def sleep(self, clock: Clock, seconds: float) -> Any:
        """Return what a worker yields to wait this long, or until the clock is stopped."""

    @abstractmethod
    def start(self, works: Sequence[Steps[None]], clock: Clock) -> None: ...

    def wait(self, seconds: float) -> bool:
        """Wait for the workers to finish, at most this long. Return whether they did."""
        return interruptible.wait_for_all(self._running, seconds)

    def join(self) -> None:
        """Wait for the workers to finish. Raises the first error of a worker."""
        interruptible.wait_for_all(self._running)
        for work in self._running:
            work.result()


class ThreadWorkers(Workers):
    """Threads that share a blocking client."""

    def do[T](self, steps: Steps[T]) -> T:
        return drive(steps)

    def sleep(self, clock: Clock, seconds: float) -> Any:
        return clock.wait(seconds)

    def start(self, works: Sequence[Steps[None]], clock: Clock) -> None:
        def run(work: Steps[None]) -> None:
            try:
                drive(work)
            except BaseException:
                clock.stop()
                raise

        pool = ThreadPoolExecutor(len(works), "bench worker")
        self._running = [pool.submit(run, work) for work in works]
        # The threads end when their work is done.
        pool.shutdown(wait=False)


class TaskWorkers(Workers):
    """Tasks that share an asyncio client. Their event loop runs in its own thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, store: Store) -> None:
        super().__init__(store)
        self._loop = loop

    def do[T](self, steps: Steps[T]) -> T:
        return _in_loop(self._loop, drive_async(steps))

    async def sleep(self, clock: Clock, seconds: float) -> None:
        until_s = clock.elapsed_s() + seconds
        # The loop polls, because another thread stops the clock.
        for _ in range(int(seconds / _POLL_S)):
            if clock.is_stopped():
                return
            await asyncio.sleep(_POLL_S)
        await asyncio.sleep(max(0.0, until_s - clock.elapsed_s()))

    def start(self, works: Sequence[Steps[None]], clock: Clock) -> None:
        async def run_all() -> None:
            try:
                async with asyncio.TaskGroup() as group:
                    for work in works:
                        group.create_task(drive_async(work))
            except BaseExceptionGroup as errors:
                raise errors.exceptions[0] from None

        self._running = [asyncio.run_coroutine_threadsafe(run_all(), self._loop)]


def _in_loop[T](loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T]) -> T:
    future = asyncio.run_coroutine_threadsafe(coroutine, loop)
    try:
        interruptible.wait_for_all([future])
        return future.result()
    except KeyboardInterrupt:
        future.cancel()
        raise


@contextlib.contextmanager
def open_workers(url: str, api: str, *, use_asyncio: bool, pessimistic: bool) -> Iterator[Workers]:
    """Connect within the block. Raises the errors of `connect`."""
    if not use_asyncio:
        blocking: Any = pytikv.RawClient if api == "raw" else pytikv.TransactionClient
        with blocking.connect(url) as client:
            yield ThreadWorkers(_store(api, client, list, pessimistic))
        return
    asynchronous: Any = pytikv.AsyncRawClient if api == "raw" else pytikv.AsyncTransactionClient
    with _loop() as loop:
        client = _in_loop(loop, asynchronous.connect(url))
        try:
            yield TaskWorkers(loop, _store(api, client, _listed, pessimistic))
        finally:
            _in_loop(loop, client.close())


def _store(api: str, client: Any, collect: Any, pessimistic: bool) -> Store:
    return RawStore(client, collect) if api == "raw" else TxnStore(client, collect, pessimistic=pessimistic)


async def _listed(pairs: Any) -> list[Any]:
    return [pair async for pair in pairs]


@contextlib.contextmanager
def _loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="bench loop")
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
