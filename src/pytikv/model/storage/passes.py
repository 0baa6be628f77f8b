"""The passes of a walk, and the work functions that take their steps. `jobs` runs them.

If the executor uses other processes, the steps are pickled. So they must be methods of objects that hold no client.
"""

import contextlib
import dataclasses
import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, cast

from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.jobs.checkpoints import Checkpoint
from pytikv.jobs.fence import FenceLease
from pytikv.jobs.parts import JobPart
from pytikv.jobs.slices import TimeSlice
from pytikv.jobs.splitting import Within
from pytikv.model.storage.walk import Found, Pace, ReadStep, Spans, Steps, WalkStep, read_batch, repeatable
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

_LOOP_TURNS: Final = 4
"""Enough iterations of the event loop for a request to reach its socket."""
_SLOW_STEP_S: Final = 0.5
"""A step that has worked this long checks its fence again, because a restore may have begun meanwhile."""

Look = Callable[[AsyncTransactionClient, AsyncSnapshot, list[Found]], Awaitable[Any]]
"""Examines a batch of pairs, given the snapshot that they were read from, and returns a result."""

Repair = Callable[[AsyncTransactionClient, FenceLease, Any], Awaitable[None]]
"""Repairs what a `Look` has found, and may change that result. The lease must cover each of its transactions."""

Keep = Callable[[AsyncTransaction, Checkpoint, Any], Awaitable[Mapping[str, int]]]
"""Stores the result of a `Look` in the transaction that writes the checkpoint, and returns counts to add to it."""


class Pass(NamedTuple):
    """One scan of a walk over some key ranges, whose steps may write.

    A stored job part refers to its pass by number (`JobPart.stage`). So a job must always list every pass that any
    client or release may have stored for it, in the same order. `is_planned` says which of them this call may add.

    Attributes:
        spans: The key ranges.
        step: Processes the pairs in these ranges.
        is_counted: Whether the pairs count as `Progress.rows`.
        is_reported: Whether the steps are reported, and their changes count.
        repeats: The number of an earlier pass. This pass then exists only in a resumed walk, and covers the keys
            that the earlier pass had done before the interruption. With None, it covers all its spans.
        calls_program: Whether the step calls a function of the application, which may be slow.
        is_planned: Whether this call may add parts for the pass. If False, it only finishes those that are stored.
    """

    spans: Spans
    step: WalkStep
    is_counted: bool = True
    is_reported: bool = True
    repeats: int | None = None
    calls_program: bool = False
    is_planned: bool = True


class Inspection(NamedTuple):
    """A pass that reads `spans` from snapshots and calls `look` on each batch. For `calls_program`, see `Pass`."""

    spans: Spans
    look: Look
    repair: Repair | None = None
    calls_program: bool = False


def _gated(
    time_slice: TimeSlice, own: Pass | Inspection, *, takes_locks: bool
) -> contextlib.AbstractAsyncContextManager[None]:
    return time_slice.calling_program(takes_locks=takes_locks) if own.calls_program else contextlib.nullcontext()


class _Stagger:
    """Lets each concurrent step send its request before the next step processes its rows.

    The steps get their responses at about the same time. Without this, all would compute first, and then all would
    wait.
    """

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._last: SharedFuture[None] | None = None

    async def take(self) -> None:
        """Wait until the steps that arrived earlier have had time to send their requests."""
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
    """Base class of the work functions of walks, `WritingWork` and `ReadingWork`."""

    def __init__(self, db: AsyncTransactionClient, pace: Pace) -> None:
        self._pace = dataclasses.replace(pace, executor=None)
        takes_turns = pace.jobs > 1 and pace.executor is None
        self._stagger = _Stagger(backend_of(db).rt) if takes_turns else None

    def _size(self, time_slice: TimeSlice) -> int:
        """Return the batch size for the current rate of `time_slice`, which another process may have changed."""
        return dataclasses.replace(self._pace, rate=time_slice.rate).step_rows

    async def _wait_for_others(self) -> None:
        if self._stagger is not None:
            await self._stagger.take()


def _advanced(part: JobPart, found: Sequence[Found], position: bytes | None, **counts: int) -> JobPart:
    """Return the job part after a step has processed `found`. `position` is None if no pairs remain."""
    is_done = position is None or position + b"\0" >= part.end
    return part.moved(found[-1][0] if found else part.position, is_done=is_done, rows=len(found), **counts)


class _Batch(NamedTuple):
    """The input of a step: its job part, and the pairs and next position that `ReadStep` has returned."""

    part: JobPart
    found: list[Found]
    position: bytes | None


async def read_during[T](rt: Runtime, check: Awaitable[object], read: Awaitable[T]) -> T:
    """Await `check` and `read` concurrently, and return the result of `read`.

    If both fail, raise the error of `check`, because it explains the other.
    """

    async def outcome(work: Awaitable[object]) -> object:
        try:
            return await work
        except TikvError as error:
            return error

    outcomes = await gather_parts(rt, outcome(check), outcome(read))
    try:
        if any(isinstance(one, TikvError) for one in outcomes):
            raise next(one for one in outcomes if isinstance(one, TikvError))
        return cast("T", outcomes[1])
    finally:
        # An error refers to this frame, so the list would form a reference cycle.
        outcomes.clear()


class WritingWork(_Work):
    """The work function of a job that writes. It runs each step in its own transaction."""

    def __init__(
        self,
        db: AsyncTransactionClient,
        pace: Pace,
        passes: Sequence[Pass],
        read: ReadStep,
        small: bytes | None,
        *,
        is_repeatable: bool = True,
    ) -> None:
        super().__init__(db, pace)
        self._is_repeatable = is_repeatable
        self._passes = passes
        self._read = read
        self._small = small
        self._steps: Steps | None = None

    async def work(self, time_slice: TimeSlice) -> None:
        # The steps remember how many rows fit into a transaction.
        steps = self._steps = self._steps or self._new_steps(time_slice)
        size = self._size(time_slice)
        while not time_slice.is_over:
            time_slice.advance(
                *await steps.run(functools.partial(self._attempt, time_slice), size, self._pace.isolation)
            )

    def _new_steps(self, time_slice: TimeSlice) -> Steps:
        # The checkpoint tells a repeated step that its rows are done.
        if self._is_repeatable or time_slice.checkpoint is not None:
            return Steps(time_slice.db, self._pace.batch, small=self._small)
        # The application sees one call, so its commits need no second timestamp.
        return Steps(time_slice.db, self._pace.batch, causal=True, small=self._small, may_repeat=False)

    async def _attempt(self, time_slice: TimeSlice, txn: AsyncTransaction, size: int) -> tuple[JobPart, int]:
        own, lease = self._passes[time_slice.part.stage], FenceLease(backend_of(txn), time_slice.fence)
        # On a half-restored table, the step itself could fail, or store a description.
        check, rt = lease.check(txn.start_ts), backend_of(txn).rt
        began_at = rt.now()
        if txn.is_pessimistic:
            await check
            # A step that holds locks must not wait for another step, so it passes the gate first.
            async with _gated(time_slice, own, takes_locks=True):
                done = await self._step(time_slice, txn, await self._next_batch(time_slice, txn, size))
        else:
            batch = await read_during(rt, check, self._next_batch(time_slice, txn, size))
            async with _gated(time_slice, own, takes_locks=False):
                done = await self._step(time_slice, txn, batch)
        if rt.now() - began_at >= _SLOW_STEP_S:
            await lease.check()
        await lease.cover(txn)
        return done

    async def _next_batch(self, time_slice: TimeSlice, txn: AsyncTransaction, size: int) -> _Batch:
        part = time_slice.part if time_slice.checkpoint is None else await time_slice.checkpoint.read(txn)
        if part.is_done:
            return _Batch(part, [], None)
        found, position = await self._read(txn, Within(self._passes[part.stage].spans, *part.rest), size)
        return _Batch(part, found, position)

    async def _step(self, time_slice: TimeSlice, txn: AsyncTransaction, batch: _Batch) -> tuple[JobPart, int]:
        part, found, position = batch
        if part.is_done:
            return part, 0
        own = self._passes[part.stage]
        await self._wait_for_others()
        changed = await own.step(txn, found, position)
        counted = len(found) if own.is_counted else 0
        part = _advanced(part, found, position, counted=counted, changed=changed if own.is_reported else 0)
        if time_slice.checkpoint is not None:
            await time_slice.checkpoint.write(txn, part)
        return part, len(found)


class ReadingWork(_Work):
    """The work function of a job that reads. Each batch comes from a new snapshot.

    The results go to `keep` if the job has checkpoints, and otherwise to the caller.
    """

    def __init__(
        self, db: AsyncTransactionClient, pace: Pace, passes: Sequence[Inspection], keep: Keep | None = None
    ) -> None:
        super().__init__(db, pace)
        self._passes = passes
        self._keep = keep

    async def work(self, time_slice: TimeSlice) -> None:
        own = self._passes[time_slice.part.stage]
        size = self._size(time_slice)
        while not time_slice.is_over:
            snapshot = await time_slice.db.snapshot()
            check = time_slice.fence.check(backend_of(time_slice.db), snapshot.ts)
            read = read_batch(snapshot, Within(own.spans, *time_slice.part.rest), None, size)
            found = await read_during(backend_of(time_slice.db).rt, check, read)
            await self._wait_for_others()
            async with _gated(time_slice, own, takes_locks=False):
                result = await own.look(time_slice.db, snapshot, found)
            if own.repair is not None:
                async with _gated(time_slice, own, takes_locks=True):
                    await own.repair(time_slice.db, FenceLease(backend_of(time_slice.db), time_slice.fence), result)
            position = found[-1][0] if len(found) == size else None
            part = _advanced(time_slice.part, found, position)
            if time_slice.checkpoint is None:
                time_slice.advance(part, len(found), result)
            else:
                time_slice.advance(
                    await repeatable(time_slice.db, self._store, time_slice.checkpoint, time_slice.part, part, result),
                    len(found),
                )

    async def _store(
        self, txn: AsyncTransaction, checkpoint: Checkpoint, before: JobPart, after: JobPart, result: Any
    ) -> JobPart:
        """Advance the checkpoint from `before` to `after`, and store `result`. Return the job part as stored."""
        assert self._keep is not None
        stored = await checkpoint.read(txn)
        # Another worker, or an attempt whose response was lost, may have counted these pairs already.
        if (stored.rest, stored.is_done) != (before.rest, before.is_done):
            return stored
        part = after.moved(after.position, is_done=after.is_done, **await self._keep(txn, checkpoint, result))
        await checkpoint.write(txn, part)
        return part
