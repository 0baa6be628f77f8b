"""Walks over the key-value pairs of a table, run as jobs of `pytikv.jobs`. The module `walk` has their steps.

A walk makes one or more *passes*, one after the other. A stored walk keeps its parts in the store: each step reads its
part, processes the next pairs, and writes the part, all in one transaction. Other walks start again after an error.

If the executor uses other processes, the steps are pickled. So they must be methods of objects that hold no client.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.reads.restores import last_restore
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.cutting import Within, cut, refine
from pytikv.jobs.dispatch import Tally
from pytikv.jobs.engine import Job
from pytikv.jobs.ledgers import Ledger, MemoryLedger
from pytikv.jobs.parts import Label, Part
from pytikv.jobs.stored import StoreLedger, forget_jobs
from pytikv.jobs.turns import Turn, Work
from pytikv.model.storage.place import Place
from pytikv.model.storage.tuples import prefix_range
from pytikv.model.storage.walk import (
    Found,
    OnProgress,
    Pace,
    Progress,
    ReadStep,
    Spans,
    Step,
    Steps,
    read_batch,
    rows_of_step,
)
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

_LOOP_TURNS: Final = 4
"""Enough turns of the event loop for a request to reach its socket."""
_UNSTORED: Final = Label("", "walk")

Look = Callable[[AsyncTransactionClient, AsyncSnapshot, list[Found]], Awaitable[Any]]
"""Gets some pairs with the snapshot that they were read from, and returns a result for the caller."""


class Pass(NamedTuple):
    """A pass over some spans.

    Attributes:
        spans: The key ranges.
        step: Processes the pairs in these ranges.
        is_counted: Whether the pairs count as `Progress.rows`.
        is_reported: Whether the steps are reported, and their changes count.
        repeats: The number of an earlier pass. This pass then exists only in a continued walk, and covers the keys
            that the earlier pass had done before the interruption. With None, it covers all its spans.
        is_for_continued: Whether the pass exists only in a continued walk.
    """

    spans: Spans
    step: Step
    is_counted: bool = True
    is_reported: bool = True
    repeats: int | None = None
    is_for_continued: bool = False


def label_of(place: Place, kind: str, detail: str, subject: str) -> Label:
    """Return the label of a table's job, such as `build:user.age`."""
    return Label(f"{kind}:{table_label(place)}{detail}", kind, subject, table=table_label(place))


def table_label(place: Place) -> str:
    """Return the `Label.table` of a table's jobs."""
    return f"{place.prefix.hex()}/{place.name}" if place.prefix else place.name


async def forget_changes(db: AsyncTransactionClient, place: Place) -> None:
    """Forget a table's unfinished loads, backfills and deletions, because its rows are about to be deleted."""
    kinds = ("load", "backfill", "delete")
    await forget_jobs(db, lambda label: label.kind in kinds and label.table == table_label(place))


async def stored_ledger(
    db: AsyncTransactionClient, place: Place, label: Label, identity: object, *, replaces: bool = True
) -> Ledger:
    """Return the ledger of a table's job.

    A restore changes the rows but not the job's positions, so the last restore is part of the job's identity.
    """
    restored = await last_restore(await db.snapshot(), [prefix_range(place.head)])
    return StoreLedger(db, label, repr((place.is_text, restored, identity)), replaces=replaces)


class _Stagger:
    """Lets each job send its request before the next one processes its rows.

    Jobs get their responses at about the same time. Without this, all would compute first, and then all would wait.
    """

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._last: SharedFuture[None] | None = None

    async def take(self) -> None:
        """Wait for the jobs that came earlier. They wait for no response meanwhile."""
        ahead = self._last
        self._last = own = SharedFuture[None]()
        try:
            if ahead is not None:
                await self._rt.wait(ahead, None)
            for _ in range(_LOOP_TURNS):
                await self._rt.sleep(0)
        finally:
            own.set_result(None)


class _Work:
    """Base of the two work functions of walks: `_Stepping`, which writes, and `_Looking`, which reads."""

    def __init__(self, db: AsyncTransactionClient, pace: Pace) -> None:
        self._pace = dataclasses.replace(pace, executor=None)
        takes_turns = pace.jobs > 1 and pace.executor is None
        self._stagger = _Stagger(backend_of(db).rt) if takes_turns else None

    def _size(self, turn: Turn) -> int:
        """Return the number of rows for a step, at the turn's rate, which another program may have changed."""
        return dataclasses.replace(self._pace, rate=turn.rate).step_rows

    async def _wait_for_others(self) -> None:
        if self._stagger is not None:
            await self._stagger.take()


def _advanced(part: Part, found: Sequence[Found], position: bytes | None, **counts: int) -> Part:
    """Return a part after a step. `position` is None if the step has found no further pairs."""
    is_done = position is None or position + b"\0" >= part.end
    return part.moved(found[-1][0] if found else part.position, is_done=is_done, rows=len(found), **counts)


class _Stepping(_Work):
    """Commits the steps of some passes."""

    def __init__(
        self, db: AsyncTransactionClient, pace: Pace, passes: Sequence[Pass], read: ReadStep, small: bytes | None
    ) -> None:
        super().__init__(db, pace)
        self._passes = passes
        self._read = read
        self._small = small
        self._steps: Steps | None = None

    async def work(self, turn: Turn) -> None:
        # The steps remember how many rows fit into a transaction.
        steps = self._steps = self._steps or Steps(turn.db, self._pace.batch, small=self._small)
        size = self._size(turn)
        while not turn.is_over:
            turn.advance(*await steps.run(functools.partial(self._attempt, turn), size))

    async def _attempt(self, turn: Turn, txn: AsyncTransaction, size: int) -> tuple[Part, int]:
        part = turn.part if turn.slot is None else await turn.slot.read(txn)
        if part.is_done:
            return part, 0
        own = self._passes[part.stage]
        found, position = await self._read(txn, Within(own.spans, *part.rest), size)
        await self._wait_for_others()
        changed = await own.step(txn, found, position)
        counted = len(found) if own.is_counted else 0
        part = _advanced(part, found, position, counted=counted, changed=changed if own.is_reported else 0)
        if turn.slot is not None:
            await turn.slot.write(txn, part)
        return part, len(found)


class _Looking(_Work):
    """Reads each batch from a new snapshot."""

    def __init__(self, db: AsyncTransactionClient, pace: Pace, spans: Spans, look: Look) -> None:
        super().__init__(db, pace)
        self._spans = spans
        self._look = look

    async def work(self, turn: Turn) -> None:
        size = self._size(turn)
        while not turn.is_over:
            snapshot = await turn.db.snapshot()
            found = await read_batch(snapshot, Within(self._spans, *turn.part.rest), None, size)
            await self._wait_for_others()
            result = await self._look(turn.db, snapshot, found)
            position = found[-1][0] if len(found) == size else None
            turn.advance(_advanced(turn.part, found, position), len(found), result)


def _begun_at(part: Part, after: bytes) -> Part:
    """Return a new part whose keys up to `after` are done."""
    if after < part.start:
        return part
    return part._replace(position=after, is_done=after + b"\0" >= part.end)


def _with_later_passes(passes: Sequence[Pass], parts: list[Part]) -> list[Part]:
    """Return `parts` and the further parts that only a continued walk needs; see `Pass.repeats`.

    Parts added after earlier interruptions keep their progress. So a walk ends even if each of its calls is too short
    for a whole pass.
    """
    parts = list(parts)
    for stage, one in enumerate(passes):
        earlier = [part for part in parts if part.stage == stage]
        if one.repeats is not None:
            ranges = _done_ranges([part for part in parts if part.stage == one.repeats], earlier)
        elif one.is_for_continued and not earlier:
            ranges = [(one.spans[0][0], one.spans[-1][1])]
        else:
            ranges = []
        for start, end in ranges:
            parts.append(Part(len(parts), start, end, stage=stage))
    return parts


def _done_ranges(parts: Sequence[Part], repeated: Sequence[Part]) -> list[tuple[bytes, bytes]]:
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


def _progress(tally: Tally, position: bytes | None) -> Progress:
    return Progress(tally.counts["counted"], tally.counts["changed"], position)


class Walk:
    """Walks over the pairs of some key ranges at one pace.

    `read` replaces the scan with which a step gets its pairs. `small` is passed to `Steps`.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        pace: Pace,
        on_progress: OnProgress | None = None,
        *,
        read: ReadStep = rows_of_step,
        small: bytes | None = None,
    ) -> None:
        self._db = db
        self._pace = pace
        self._on_progress = on_progress
        self._small = small
        self._read = read

    async def run(self, spans: Spans, step: Step, after: bytes | None = None) -> Progress:
        """Process all pairs after the key `after`, and store no position. Return the last progress."""
        return await self.run_passes(MemoryLedger(_UNSTORED), [Pass(spans, step)], after=after)

    async def run_passes(
        self,
        ledger: Ledger,
        passes: Sequence[Pass],
        *,
        after: bytes | None = None,
        finish: Callable[[Job, list[Part]], Awaitable[object]] | None = None,
    ) -> Progress:
        """Start or continue some passes. Then await `finish`, unless another caller has finished the job.

        The pass with `is_counted` begins after the key `after`, such as a position stored by pytikv 0.3.0.
        """

        def report(tally: Tally) -> None:
            if passes[tally.latest.stage].is_reported and tally.position is not None:
                self._report(tally, tally.position)

        async def end(parts: list[Part]) -> None:
            if finish is not None:
                await finish(job, parts)
            # After an error here, the next call must still find that all rows are done.
            self._report(job.tally, None)

        work = _Stepping(self._db, self._pace, passes, self._read, self._small).work
        job = self._job(ledger, work, functools.partial(self._plan, passes, after), [one.spans for one in passes])
        job.extend, job.finish, job.on_progress = functools.partial(_with_later_passes, passes), end, report
        try:
            parts = await job.run()
        finally:
            # The job and this function would form a reference cycle.
            job.finish = None
        return self._report(job.tally, None) if parts is None else _progress(job.tally, None)

    async def look(
        self,
        spans: Spans,
        look: Look,
        on_result: Callable[[Any], None] | None = None,
        on_position: Callable[[bytes | None], None] | None = None,
    ) -> None:
        """Pass all pairs to `look` in batches, and its results to `on_result`. `on_position` gets `Tally.position`."""
        work = _Looking(self._db, self._pace, spans, look).work
        job = self._job(MemoryLedger(_UNSTORED), work, functools.partial(cut, self._db, spans), [spans])
        job.writes, job.on_result = False, on_result
        if on_position is not None:
            job.on_progress = lambda tally: on_position(tally.position)
        await job.run()

    def _job(
        self, ledger: Ledger, work: Work, plan: Callable[[], Awaitable[list[Part]]], stages: Sequence[Spans]
    ) -> Job:
        db, pace = self._db, self._pace

        async def finer(parts: list[Part]) -> list[Part]:
            for stage, spans in enumerate(stages):
                parts = await refine(db, spans, parts, pace.step_rows, stage=stage)
            return parts

        return Job([db], ledger, work, plan, refine=finer, executor=pace.executor, jobs=pace.jobs, rate=pace.rate)

    async def _plan(self, passes: Sequence[Pass], after: bytes | None) -> list[Part]:
        parts: list[Part] = []
        for stage, one in enumerate(passes):
            if one.repeats is not None or one.is_for_continued:
                continue
            for part in await cut(self._db, one.spans):
                own = part._replace(number=len(parts), stage=stage)
                parts.append(_begun_at(own, after) if one.is_counted and after is not None else own)
        return parts if after is None else _with_later_passes(passes, parts)

    def _report(self, tally: Tally, position: bytes | None) -> Progress:
        progress = _progress(tally, position)
        if self._on_progress is not None:
            self._on_progress(progress)
        return progress
