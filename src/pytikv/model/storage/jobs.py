"""Run walks over the key-value pairs of a table as jobs of `pytikv.jobs`. The module `passes` has the steps.

A walk makes one or more passes, one after the other. Each pass is divided into *job parts*, which are key ranges. With
a stored ledger, each step reads its part's checkpoint, processes the next pairs, and writes the checkpoint, all in one
transaction. Other walks start again after an error.
"""

import functools
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.jobs.dispatch import CallProgress
from pytikv.jobs.engine import Job
from pytikv.jobs.ledgers import Ledger, MemoryLedger
from pytikv.jobs.parts import JobPart, Label
from pytikv.jobs.slices import Work
from pytikv.jobs.splitting import refine, split_by_region
from pytikv.jobs.stored_kinds import OnceLedger
from pytikv.model.storage.job_ledgers import call_ledger, fence_of, scope_of
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.passes import Inspection, Keep, Look, Pass, ReadingWork, Repair, WritingWork
from pytikv.model.storage.walk import (
    FinishedBefore,
    OnProgress,
    Pace,
    Progress,
    ReadStep,
    Spans,
    WalkStep,
    rows_of_step,
)

_UNSTORED: Final = Label("", "walk")

logger: Final = logging.getLogger("pytikv")


def _begun_at(part: JobPart, after: bytes) -> JobPart:
    """Return the new job part `part` with all keys up to and including `after` marked as done."""
    if after < part.start:
        return part
    return part._replace(position=after, is_done=after + b"\0" >= part.end)


def _with_later_passes(passes: Sequence[Pass], parts: list[JobPart]) -> list[JobPart]:
    """Return `parts` plus the job parts that a resumed walk needs to scan finished ranges again (`Pass.repeats`).

    Parts added after earlier interruptions keep their progress. So a walk ends even if each of its calls is too short
    for a whole pass.
    """
    parts = list(parts)
    for stage, one in enumerate(passes):
        if not one.is_planned or one.repeats is None:
            continue
        earlier = [part for part in parts if part.stage == stage]
        ranges = _done_ranges([part for part in parts if part.stage == one.repeats], earlier)
        for start, end in ranges:
            parts.append(JobPart(len(parts), start, end, stage=stage))
    return parts


def _done_ranges(parts: Sequence[JobPart], repeated: Sequence[JobPart]) -> list[tuple[bytes, bytes]]:
    """Return the key ranges that `parts` have finished, except those that the `repeated` parts already cover."""
    if any(part.position is not None or part.is_done for part in repeated):
        # The repeating pass has begun. Any range that it lacks was done in the same call, and needs no repetition.
        return []
    ends = {part.start: part.end for part in repeated}
    ranges = []
    for part in parts:
        start, end = part.start, part.end if part.is_done else part.rest[0]
        while start in ends and start < end:
            start = ends[start]
        if start < end:
            ranges.append((start, end))
    return ranges


def _progress(tally: CallProgress, position: bytes | None) -> Progress:
    return Progress(tally.counts["counted"], tally.counts["changed"], position)


class Walk:
    """Runs batched scans over key ranges, with the batch size, concurrency and rate of `pace`.

    `read` replaces the scan with which a step gets its pairs. `small` is passed to `Steps`. A walk without a ledger
    stops if the table at `place` is restored. Any walk stops while one of the `related` tables is half restored.
    `calls_program` sets `Pass.calls_program` for all passes.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        pace: Pace,
        on_progress: OnProgress | None = None,
        *,
        place: TableLocation | None = None,
        related: Collection[TableLocation] = (),
        calls_program: bool = False,
        read: ReadStep = rows_of_step,
        small: bytes | None = None,
    ) -> None:
        self._db = db
        self._pace = pace
        self._on_progress = on_progress
        self._small = small
        self._read = read
        self._place = place
        self._related = related
        self._calls_program = calls_program

    async def _unstored(self) -> Ledger:
        if self._place is None:
            return MemoryLedger(_UNSTORED)
        return MemoryLedger(_UNSTORED, fence=await fence_of(self._db, self._place))

    async def run(self, spans: Spans, step: WalkStep, after: bytes | None = None) -> Progress:
        """Run `step` on all pairs in `spans` after the key `after`, and return the totals. It cannot be resumed."""
        ledger = await self._unstored()
        if self._place is not None:
            executor = self._pace.executor
            ledger = await call_ledger(self._db, self._place, "delete", ledger.fence, executor, is_repeatable=True)
        return await self.run_passes(ledger, [Pass(spans, step)], after=after)

    async def run_passes(
        self,
        ledger: Ledger,
        passes: Sequence[Pass],
        *,
        after: bytes | None = None,
        finish: Callable[[Job, list[JobPart]], Awaitable[object]] | None = None,
    ) -> Progress:
        """Start or resume `passes`. Then await `finish`, unless another caller has finished the job.

        The pass with `is_counted` begins after the key `after`, such as a position stored by pytikv 0.3.0.
        """

        def report(tally: CallProgress) -> None:
            if passes[tally.latest.stage].is_reported and tally.position is not None:
                self._report(tally, tally.position)

        async def end(parts: list[JobPart]) -> None:
            if finish is not None:
                await finish(job, parts)
            # After an error here, the next call must still find that all rows are done.
            self._report(job.tally, None)

        if self._calls_program:
            passes = [one._replace(calls_program=True) for one in passes]
        work = WritingWork(
            self._db, self._pace, passes, self._read, self._small, is_repeatable=ledger.is_repeatable
        ).work
        job = self._job(ledger, work, functools.partial(self._plan, passes, after), [one.spans for one in passes])
        job.extend, job.finish = functools.partial(_with_later_passes, passes), end
        # Each step checks the fence, so only `finish` or a stored end needs another check.
        job.checks_at_end = finish is not None or ledger.is_repeatable
        if self._on_progress is not None:
            job.on_progress = report
        try:
            parts = await job.run()
        finally:
            # The job and this function would form a reference cycle.
            job.finish = None
        if parts is None and not job.tally.parts and isinstance(ledger, OnceLedger):
            logger.warning("job %r has already finished, so this call has changed nothing", ledger.label.name)
            return FinishedBefore(0, 0, None)
        return self._report(job.tally, None) if parts is None else _progress(job.tally, None)

    async def look(
        self,
        spans: Spans,
        look: Look,
        on_result: Callable[[Any], None] | None = None,
        on_position: Callable[[bytes | None], None] | None = None,
        repair: Repair | None = None,
    ) -> None:
        """Scan `spans` from snapshots, call `look` on each batch, and pass its result to `repair` and `on_result`.

        `on_position` gets the key up to which the scan is done.
        """
        work = ReadingWork(self._db, self._pace, [Inspection(spans, look, repair, self._calls_program)]).work
        job = self._job(await self._unstored(), work, functools.partial(split_by_region, self._db, spans), [spans])
        job.writes, job.on_result = repair is not None, on_result
        if on_position is not None:
            job.on_progress = lambda tally: on_position(tally.position)
        await job.run()

    async def inspect(
        self,
        ledger: Ledger,
        passes: Sequence[Inspection],
        keep: Keep,
        on_tally: Callable[[CallProgress], None],
        finish: Callable[[Job, list[JobPart]], Awaitable[object]],
    ) -> None:
        """Like `look`, for several `passes` that can be resumed. `keep` stores the result of each batch.

        Then await `finish`, unless another caller has finished the job.
        """

        async def plan() -> list[JobPart]:
            return await self._cut({stage: one.spans for stage, one in enumerate(passes)})

        passes = [one._replace(calls_program=self._calls_program) for one in passes]
        job = self._job(
            ledger, ReadingWork(self._db, self._pace, passes, keep).work, plan, [one.spans for one in passes]
        )
        job.finish, job.on_progress = functools.partial(finish, job), on_tally
        try:
            await job.run()
        finally:
            # The job and this function would form a reference cycle.
            job.finish = None

    def _job(
        self, ledger: Ledger, work: Work, plan: Callable[[], Awaitable[list[JobPart]]], stages: Sequence[Spans]
    ) -> Job:
        db, pace = self._db, self._pace
        ledger.fence = ledger.fence.relying_on(map(scope_of, self._related))

        async def finer(parts: list[JobPart]) -> list[JobPart]:
            for stage, spans in enumerate(stages):
                parts = await refine(db, spans, parts, pace.step_rows, stage=stage)
            return parts

        return Job([db], ledger, work, plan, refine=finer, executor=pace.executor, jobs=pace.jobs, rate=pace.rate)

    async def _plan(self, passes: Sequence[Pass], after: bytes | None) -> list[JobPart]:
        planned = {at: one for at, one in enumerate(passes) if one.is_planned}
        first = {at: one.spans for at, one in planned.items() if one.repeats is None}
        parts = await self._cut(first)
        if after is None:
            return parts
        begun = [_begun_at(part, after) if passes[part.stage].is_counted else part for part in parts]
        return _with_later_passes(passes, begun)

    async def _cut(self, stages: Mapping[int, Spans]) -> list[JobPart]:
        parts: list[JobPart] = []
        for stage, spans in stages.items():
            for part in await split_by_region(self._db, spans):
                parts.append(part._replace(number=len(parts), stage=stage))
        return parts

    def _report(self, tally: CallProgress, position: bytes | None) -> Progress:
        progress = _progress(tally, position)
        if self._on_progress is not None:
            self._on_progress(progress)
        return progress
