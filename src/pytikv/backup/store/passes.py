"""Runs a *pass* over key ranges as a job of `pytikv.jobs`, in the caller's threads or on the run's executor.

A pass saves, writes, deletes or checks data. It is a picklable generator function, which gets the databases and a
`Piece`, and yields a `BlockOutcome` after each block. The results go to the calling process, which alone changes the
marker, the manifest and the report.
"""

import contextlib
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Final, Protocol, Self

from pytikv.backup.format.parts import PART_BYTES
from pytikv.backup.job import BlockOutcome, Fetched, Job, Piece
from pytikv.backup.spans import Span
from pytikv.backup.store.stores import Store
from pytikv.backup.waves import waves
from pytikv.jobs import engine
from pytikv.jobs.ledgers import Ledger, MemoryLedger, State
from pytikv.jobs.parts import JobPart, Label, Record
from pytikv.jobs.pools import check_workers_blocking, shares_memory
from pytikv.jobs.slices import TimeSlice
from pytikv.rt.clock import monotonic
from pytikv.rt.locks import OuterMutex

Steps = Generator[BlockOutcome]
Pass = Callable[[Sequence[Store], Piece], Steps]

_THREAD_SLICE_S: Final = 0.25
"""Under a rate limit, shorter time slices would start one after the other, and only one thread would work."""
_FILE_SLICE_FACTOR: Final = 5
"""A worker that restores from files gets a time slice this many times as long, so that it rarely hands a file over."""
_MAX_FILE_SLICE_FACTOR: Final = 60
"""The upper bound of that factor at a low rate. Progress reports and rate changes wait for the end of a slice."""


class Opened(Protocol):
    """A folder or a backup that a pass uses. Unpickling reopens it, so each worker must close its copy."""

    def close(self) -> None:
        """Release the connections of this copy."""


class _Work:
    """The job's work function, which runs one time slice of a pass. A worker process enters it as a context manager."""

    def __init__(
        self, steps: Pass, opened: Sequence[Opened], stores: Sequence[Store] = (), pauses: bool = False
    ) -> None:
        self._steps = steps
        self.opened = opened
        self._stores = stores
        self._pauses = pauses
        self._paused: dict[int, Steps] = {}
        self._lock = OuterMutex()
        self._stack = contextlib.ExitStack()

    def __reduce__(self) -> tuple[Any, ...]:
        return _Work, (self._steps, self.opened)

    def __enter__(self) -> Self:
        for each in self.opened:
            self._stack.callback(each.close)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def __call__(self, time_slice: TimeSlice) -> None:
        part = time_slice.part
        steps = self._paused.pop(part.number, None)
        fetched = None if self._pauses else dict(part.notes.get("fetched") or {})
        if steps is None:
            piece = Piece(part.number, part.notes["span"], part.notes["detail"], part.counts.get("steps", 0), fetched)
            steps = self._steps(self._connected(time_slice), piece)
        try:
            self._take_steps(time_slice, steps, fetched)
        finally:
            if part.number not in self._paused:
                steps.close()

    def _connected(self, time_slice: TimeSlice) -> Sequence[Store]:
        with self._lock:
            self._stores = self._stores or [Store(client, self._stack) for client in time_slice.clients]
        return self._stores

    def _take_steps(self, time_slice: TimeSlice, steps: Steps, fetched: Fetched | None) -> None:
        due_at = monotonic()
        for step in steps:
            part = time_slice.part
            if step.rest is not None:
                notes = {**part.notes, "span": step.rest, "fetched": fetched}
                part = part.moved(step.rest.start, steps=1)._replace(notes=notes)
            time_slice.advance(part, step.size, step)
            # Threads keep the generator, with its half-built file, between slices. So they can report every block at
            # once.
            if self._pauses and (time_slice.is_over or time_slice.allowance is None):
                self._paused[part.number] = steps
                return
            if time_slice.is_over and step.rest is not None:
                return
            # A slice with a file lasts for seconds, so spread its byte allowance over that time.
            if fetched and time_slice.rate and not time_slice.is_over:
                due_at += step.size / time_slice.rate
                time.sleep(max(due_at - monotonic(), 0))
        time_slice.advance(time_slice.part._replace(is_done=True, notes={}), 0)

    def drop_paused(self) -> None:
        """Close the generators that are still suspended between two time slices after an error."""
        while self._paused:
            self._paused.popitem()[1].close()


class _LaterWave(MemoryLedger):
    """The ledger for later waves. It polls that of the first, so a new rate or a cancellation still applies."""

    def __init__(self, begun: Ledger) -> None:
        super().__init__(begun.label, begun.identity)
        self._begun = begun

    async def begin(self, state: State, found: State | None) -> State:
        return State(await self.poll(state.record), state.parts)

    async def poll(self, record: Record) -> Record:
        return await self._begun.poll(record)


def run_pass(
    job: Job,
    stores: Sequence[Store],
    steps: Pass,
    pieces: Iterable[tuple[Span, Any]],
    on_result: Callable[[Any], None] | None = None,
    *,
    opened: Sequence[Opened] = (),
    ledger: Ledger | None = None,
    writes: bool = False,
) -> None:
    """Run the pass `steps` over `pieces`, which are `(span, detail)` tuples. The first error stops it and is raised.

    After each block, its result goes to `on_result` and `job` counts it. `opened` lists the folders and backups that
    `steps` uses, so that workers close their copies.
    """
    first = ledger or MemoryLedger(Label("backup", "backup", unit="bytes"))
    slice_s = _slice_s(job, writes_files=writes and bool(opened))
    for number, wave in enumerate(waves(pieces)):
        work = _Work(steps, opened, stores, pauses=job.executor is None)
        _run_wave(job, stores, work, wave, on_result, _LaterWave(first) if number else first, writes, slice_s)


def _slice_s(job: Job, *, writes_files: bool) -> float:
    if job.executor is None:
        return _THREAD_SLICE_S
    if not writes_files:
        return engine.SLICE_S
    usual_s = engine.SLICE_S * _FILE_SLICE_FACTOR
    if not job.rate or shares_memory(job.executor):
        return usual_s
    return max(usual_s, min(2 * PART_BYTES / job.rate, engine.SLICE_S * _MAX_FILE_SLICE_FACTOR))


def _run_wave(
    job: Job,
    stores: Sequence[Store],
    work: _Work,
    pieces: Sequence[tuple[Span, Any]],
    on_result: Callable[[Any], None] | None,
    ledger: Ledger,
    writes: bool,
    slice_s: float,
) -> None:
    async def plan() -> list[JobPart]:
        return parts

    def take(step: BlockOutcome) -> None:
        if on_result is not None and step.result is not None:
            on_result(step.result)
        job.count(step.kind, step.pairs, step.size)

    parts = [JobPart(number, notes={"span": span, "detail": detail}) for number, (span, detail) in enumerate(pieces)]
    try:
        engine.Job(
            [store.first for store in stores],
            ledger,
            work,
            plan,
            executor=job.executor,
            jobs=min(job.jobs, len(parts)),
            rate=job.rate,
            writes=writes,
            slice_s=slice_s,
            # A file that is unfinished at the end of a slice is sent back through the caller, so allow for whole files.
            least_units=2 * PART_BYTES if writes and work.opened and not shares_memory(job.executor) else 0,
            on_result=take,
        ).run_blocking()
    finally:
        work.drop_paused()


def _no_steps(stores: Sequence[Store], piece: Piece) -> Steps:
    yield from ()


def try_workers(job: Job, stores: Sequence[Store], opened: Sequence[Opened] = ()) -> None:
    """Raise an error unless the executor's workers can connect to `stores` and open the files in `opened`."""
    check_workers_blocking([store.first for store in stores], job.executor, _Work(_no_steps, opened))
