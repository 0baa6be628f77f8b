"""The passes of a walk, and the work functions that take their steps. `jobs` runs them.

If the executor uses other processes, the steps are pickled. So they must be methods of objects that hold no client.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.cutting import Within
from pytikv.jobs.fence import FenceLease
from pytikv.jobs.parts import Part
from pytikv.jobs.slots import Slot
from pytikv.jobs.turns import Turn
from pytikv.model.storage.walk import Found, Pace, ReadStep, Spans, Step, Steps, read_batch, repeatable
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

_LOOP_TURNS: Final = 4
"""Enough turns of the event loop for a request to reach its socket."""

Look = Callable[[AsyncTransactionClient, AsyncSnapshot, list[Found]], Awaitable[Any]]
"""Gets some pairs with the snapshot that they were read from, and returns a result for the caller."""

Keep = Callable[[AsyncTransaction, Slot, Any], Awaitable[Mapping[str, int]]]
"""Stores the result of a `Look` in the transaction that moves its part, and returns counts to add to that part."""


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
        calls_program: Whether the step calls a function that the program has given to the job, which may be slow.
    """

    spans: Spans
    step: Step
    is_counted: bool = True
    is_reported: bool = True
    repeats: int | None = None
    is_for_continued: bool = False
    calls_program: bool = False


class Inspection(NamedTuple):
    """A pass that reads the pairs of some spans from snapshots."""

    spans: Spans
    look: Look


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
    """Base of the two work functions of walks: `Stepping`, which writes, and `Looking`, which reads."""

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


class Stepping(_Work):
    """The work function of a job that writes. It runs each step in its own transaction."""

    def __init__(
        self, db: AsyncTransactionClient, pace: Pace, passes: Sequence[Pass], read: ReadStep, small: bytes | None
    ) -> None:
        super().__init__(db, pace)
        self._passes = passes
        self._read = read
        self._small = small
        self._steps: Steps | None = None

    async def work(self, turn: Turn) -> None:
        """See `Work`."""
        # The steps remember how many rows fit into a transaction.
        steps = self._steps = self._steps or Steps(turn.db, self._pace.batch, small=self._small)
        size = self._size(turn)
        while not turn.is_over:
            turn.advance(*await steps.run(functools.partial(self._attempt, turn), size, self._pace.isolation))

    async def _attempt(self, turn: Turn, txn: AsyncTransaction, size: int) -> tuple[Part, int]:
        # On a half-restored table, the step itself could fail, or store a description.
        await turn.fence.check(backend_of(txn), txn.start_ts)
        if txn.is_pessimistic and self._passes[turn.part.stage].calls_program:
            # A lane that has locks must not wait for another.
            async with turn.alone(takes_locks=True):
                done = await self._step(turn, txn, size)
        else:
            done = await self._step(turn, txn, size)
        await FenceLease(backend_of(txn), turn.fence).cover(txn)
        return done

    async def _step(self, turn: Turn, txn: AsyncTransaction, size: int) -> tuple[Part, int]:
        part = turn.part if turn.slot is None else await turn.slot.newest(txn, turn.part)
        if part.is_done:
            return part, 0
        own = self._passes[part.stage]
        found, position = await self._read(txn, Within(own.spans, *part.rest), size)
        await self._wait_for_others()
        async with turn.alone() if own.calls_program and not txn.is_pessimistic else contextlib.nullcontext():
            changed = await own.step(txn, found, position)
        counted = len(found) if own.is_counted else 0
        part = _advanced(part, found, position, counted=counted, changed=changed if own.is_reported else 0)
        if turn.slot is not None and (changed or not turn.slot.is_receipt):
            await turn.slot.write(txn, part)
        return part, len(found)


class Looking(_Work):
    """Reads each batch from a new snapshot. The results go to `keep` in a stored walk, and otherwise to the caller."""

    def __init__(
        self, db: AsyncTransactionClient, pace: Pace, passes: Sequence[Inspection], keep: Keep | None = None
    ) -> None:
        super().__init__(db, pace)
        self._passes = passes
        self._keep = keep

    async def work(self, turn: Turn) -> None:
        """See `Work`."""
        spans, look = self._passes[turn.part.stage]
        size = self._size(turn)
        while not turn.is_over:
            snapshot = await turn.db.snapshot()
            await turn.fence.check(backend_of(turn.db), snapshot.ts)
            found = await read_batch(snapshot, Within(spans, *turn.part.rest), None, size)
            await self._wait_for_others()
            result = await look(turn.db, snapshot, found)
            position = found[-1][0] if len(found) == size else None
            part = _advanced(turn.part, found, position)
            if turn.slot is None:
                turn.advance(part, len(found), result)
            else:
                turn.advance(await repeatable(turn.db, self._store, turn.slot, turn.part, part, result), len(found))

    async def _store(self, txn: AsyncTransaction, slot: Slot, before: Part, after: Part, result: Any) -> Part:
        """Move a stored part from `before` to `after`, and keep the result. Return the part as it is stored then."""
        assert self._keep is not None
        stored = await slot.read(txn)
        # Another worker, or an attempt whose response was lost, may have counted these pairs already.
        if (stored.rest, stored.is_done) != (before.rest, before.is_done):
            return stored
        part = after.moved(after.position, is_done=after.is_done, **await self._keep(txn, slot, result))
        await slot.write(txn, part)
        return part
