"""Limits, progress counting and the report of one backup, restore, verify or copy.

`store/passes.py` moves the data, as a job of `pytikv.jobs`. The threads of `Job.run` only compare and read files.
"""

import contextvars
import dataclasses
import logging
import math
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, Executor, ThreadPoolExecutor, wait
from typing import Any, Final, NamedTuple

from pytikv._support.signals import longest_block_s
from pytikv.backup.format.manifests import File
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.spans import Kind, Span
from pytikv.backup.waves import waves
from pytikv.client.arguments import check_count
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs.arguments import check_executor
from pytikv.rt import interruptible
from pytikv.rt.clock import monotonic
from pytikv.rt.locks import OuterMutex
from pytikv.types import Timestamp

STEP_EVERY_S: Final = 1.0

_ESTIMATE_FROM: Final = 0.01
"""The fraction of the work that must be done before the remaining time is estimated."""
_ESTIMATE_SPREAD: Final = 2.0

logger: Final = logging.getLogger("pytikv.backup")


def warn(*warnings: str) -> None:
    """Log each warning that is not an empty string."""
    for warning in filter(None, warnings):
        logger.warning("%s", warning)


@dataclasses.dataclass(slots=True)
class Report:
    """The progress and the result of `backup`, `verify`, `restore` and `copy`.

    The counts include what an interrupted run had done.

    Attributes:
        ts: Timestamp of the transactional data. None if only raw data was selected.
        txn_pairs: Number of transactional pairs.
        raw_pairs: Number of raw pairs.
        bytes: Size of the keys and values.
        expired: Number of raw pairs that were not written because their time was over. The other counts exclude them.
        parts: Number of parts in the backup. 0 for `copy`.
        stored_bytes: Size of these parts.
        continued: Whether this run continued an interrupted run.
        seconds: Duration of this run.
        rate: Bytes of keys and values per second in this run.
        seconds_left: Estimate of the remaining time, or None if there is no reliable one. Stores do not tell the size
            of a range, so `backup` and `copy` have none.
        hashes_only: Whether `verify` checked only the hashes of an encrypted backup, because it had no identity.
        step: What a restore or copy does instead of writing: "reading the backup", "reading the log", "deleting" or
            "checking the range". Such steps are reported once a second. Otherwise None.
        step_pairs: Number of pairs that this step has dealt with.
        position: The timestamp up to which a follower has stored all commits, or up to which `verify` has checked the
            log. None before the following begins, and without a log.
        changes: Number of changes that this run has followed, or has read from the log.
        lag: Seconds by which `position` is behind the source. None unless the run follows.
    """

    ts: Timestamp | None = None
    txn_pairs: int = 0
    raw_pairs: int = 0
    bytes: int = 0
    expired: int = 0
    parts: int = 0
    stored_bytes: int = 0
    continued: bool = False
    seconds: float = 0.0
    rate: float = 0.0
    seconds_left: float | None = None
    hashes_only: bool = False
    step: str | None = None
    step_pairs: int = 0
    position: Timestamp | None = None
    changes: int = 0
    lag: float | None = None

    @property
    def pairs(self) -> int:
        """The number of transactional and raw pairs together."""
        return self.txn_pairs + self.raw_pairs

    def add(self, kind: Kind, pairs: int, size: int) -> None:
        """Add `pairs` key-value pairs of one kind, with a total of `size` bytes, to the counts."""
        if kind == "txn":
            self.txn_pairs += pairs
        else:
            self.raw_pairs += pairs
        self.bytes += size


OnProgress = Callable[[Report], None]


class Amount(NamedTuple):
    """A number of key-value pairs, and their total size in bytes."""

    pairs: int = 0
    size: int = 0


def time_left(seconds: float, done: Amount, least: Amount, most: Amount) -> float | None:
    """Estimate the remaining seconds, given that `done` took `seconds` and the total is between `least` and `most`.

    The time for small pairs depends on their number, and for large pairs on their size, so both are extrapolated.
    Returns None if too little is done, or if the estimates disagree because the remaining data is unlike the data so
    far.
    """
    if not all(done) or any(part < whole * _ESTIMATE_FROM for part, whole in zip(done, most, strict=True)):
        return None
    guesses = [
        seconds * max(whole - part, 0) / part
        for total in (least, most)
        for part, whole in zip(done, total, strict=True)
    ]
    if max(guesses) <= _ESTIMATE_SPREAD * min(guesses):
        return sum(guesses) / len(guesses)
    return None


def _added(amount: Amount, parts: Sequence[BackupPart]) -> Amount:
    return Amount(amount.pairs + sum(part.pairs for part in parts), amount.size + sum(part.payload for part in parts))


Fetched = dict[str, bytes]
"""The contents of the backup files that were already read for a piece, by file name."""


class Piece(NamedTuple):
    """A key range that one worker processes in a pass.

    `span` is the unprocessed remainder of the range, and `detail` is any other input of the pass. `steps` counts the
    earlier steps after which the piece could be resumed. With an executor, `fetched` is sent along to the next worker,
    so that each time slice does not read the same files again.
    """

    number: int
    span: Span
    detail: Any = None
    steps: int = 0
    fetched: Fetched | None = None


class BlockOutcome(NamedTuple):
    """What a pass reports after it has processed one block.

    If `rest` is set, any worker can resume the piece with that span. `result` is sent to the calling process.
    """

    kind: Kind
    pairs: int
    size: int
    rest: Span | None = None
    result: Any = None


class _Stopped(Exception):
    """Ends a task because another task failed."""


class Job:
    """The concurrency, rate limit and progress of one run. Bad limits raise InvalidArgument or WrongType."""

    def __init__(
        self, jobs: int, rate: float | None, on_progress: OnProgress | None, executor: Executor | None = None
    ) -> None:
        self.executor = check_executor(executor)
        self.jobs = check_count("jobs", jobs, low=1, high=64)
        if rate is not None and (isinstance(rate, bool) or not isinstance(rate, (int, float))):
            raise WrongType(f"rate must be a number of bytes per second, not {type(rate).__name__}")
        if rate is not None and not 1 <= rate < math.inf:
            raise InvalidArgument(f"rate must be at least 1 byte per second, not {rate}")
        if on_progress is not None and not callable(on_progress):
            raise WrongType(f"on_progress must be a function, not {type(on_progress).__name__}")
        self.rate = rate
        self.report = Report()
        self.check: Callable[[], None] = lambda: None
        """Called after each unit of work. It may raise an error to abort the run."""
        self._on_progress = on_progress
        self._expected: tuple[Amount, Amount] | None = None
        self._lock = OuterMutex()
        self._stop = threading.Event()
        self._began = self._expected_at = self._free_at = monotonic()
        self._moved = Amount()

    def __reduce__(self) -> tuple[Any, ...]:
        # A worker needs only the limits.
        return Job, (self.jobs, self.rate, None)

    def describe(self, ts: int | None, files: Sequence[BackupPart | File]) -> None:
        """Record the backup's timestamp, and the number and size of its part files, in the report."""
        self.report.ts = None if ts is None else Timestamp(ts)
        self.report.parts, self.report.stored_bytes = len(files), sum(file.size for file in files)

    def expect(self, tasks: Iterable[tuple[BackupPart, Span]]) -> None:
        """Set the expected work from `(part, span)` tasks, so that reports can estimate the remaining time."""
        least = most = Amount()
        for wave in waves(tasks):
            parts = {part: span == part.span and not part.expiring for part, span in wave}
            least = _added(least, [part for part, is_whole in parts.items() if is_whole])
            most = _added(most, list(parts))
        self._expected = least, most
        self._expected_at = monotonic()

    def run[T](self, work: Callable[[T], None], tasks: Iterable[T]) -> None:
        """Call `work` with each task, in up to `jobs` threads. The first error stops the rest and is raised."""
        for wave in waves(tasks):
            self._run_wave(work, wave)

    def _run_wave[T](self, work: Callable[[T], None], tasks: Sequence[T]) -> None:
        waiting = iter(tasks)

        def work_on() -> None:
            for task in waiting:
                work(task)

        threads = min(self.jobs, len(tasks))
        if threads <= 1:
            return work_on()
        with ThreadPoolExecutor(threads, "pytikv-backup") as pool:
            try:
                # The copied context carries the caller's deadline into the threads.
                running = [pool.submit(contextvars.copy_context().run, work_on) for _ in range(threads)]
                while running:
                    done, others = wait(running, longest_block_s(), FIRST_EXCEPTION)
                    running = list(others)
                    for future in done:
                        future.result()
            except BaseException:
                self._stop.set()
                raise

    def step(self, name: str) -> Job:
        """Return a job for an auxiliary phase, such as deleting, whose progress appears as `Report.step`.

        This job must have no running tasks meanwhile.
        """
        due = monotonic() + STEP_EVERY_S

        def show(done: Report) -> None:
            nonlocal due
            if self._on_progress is not None and (now := self._measure()) >= due:
                due = now + STEP_EVERY_S
                self._on_progress(dataclasses.replace(self.report, step=name, step_pairs=done.pairs, seconds_left=None))

        step = Job(self.jobs, None, show, self.executor)
        step.check = self.check
        return step

    def count(self, kind: Kind, pairs: int, size: int) -> None:
        """Add finished pairs to the report, and call `on_progress`."""
        self.check()
        with self._lock:
            self.report.add(kind, pairs, size)
            self._moved = Amount(self._moved.pairs + pairs, self._moved.size + size)
            self._measure()
            if self._on_progress is not None and not self._stop.is_set():
                self._on_progress(self.report)

    def advance(self, kind: Kind, pairs: int, size: int) -> None:
        """Call `count` for a task of `run`, then sleep as long as the rate limit requires."""
        self.count(kind, pairs, size)
        with self._lock:
            now = monotonic()
            if self.rate is not None:
                # After an idle period, allow a burst of at most one second's worth of bytes.
                self._free_at = max(self._free_at, now - 1) + size / self.rate
            pause = self._free_at - now
        if interruptible.wait(self._stop.wait, pause):
            raise _Stopped

    def follow(self, position: Timestamp, lag: float) -> None:
        """Report a follower's position and its lag in seconds."""
        self.check()
        self.report.position, self.report.lag = position, lag
        self._measure()
        if self._on_progress is not None:
            self._on_progress(self.report)

    def _measure(self) -> float:
        report, now = self.report, monotonic()
        report.seconds = now - self._began
        report.rate = self._moved.size / max(report.seconds, 1e-6)
        if self._expected is not None:
            report.seconds_left = time_left(now - self._expected_at, self._moved, *self._expected)
        return now

    def finish(self) -> Report:
        """Update the duration and rate one last time, and return the report."""
        self._measure()
        self.report.seconds_left = 0.0
        return self.report
