"""Process all rows of a table in batches, each in its own transaction. Can be interrupted and resumed.

A step reads the next rows, processes them and stores its position, all in one transaction. If a commit is undetermined,
the step is repeated, so repeating it must do no harm. A step that only looks at rows calls `lock_keys`, so that it
conflicts with concurrent changes of these rows.

`Steps` decides how many rows a step takes. With several jobs (`jobs`), steps would conflict if each stored its
position. So a step without rows stores that of all jobs, once a second and after a failure.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar, TypeVarTuple

from pytikv._pickles import ClassOrBase
from pytikv.client.arguments import check_count
from pytikv.client.txn.batches.step_size import STEP_BYTES, StepTooLarge, check_step
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, TikvError, TransactionAborted, TransactionTooLarge, WriteConflict
from pytikv.model.storage.jobs import BATCH as BATCH
from pytikv.model.storage.jobs import Jobs, Spans, Stepped, StepSpans, Turns, behind, up_to
from pytikv.model.storage.jobs import Pace as Pace

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_SAVE_EVERY_S: Final = 1.0
_ATTEMPTS: Final = 20
_LOST_COMMITS: Final = 20
_AIM_BYTES: Final = STEP_BYTES * 3 // 4  # leaves room for rows that are larger than those before

Found = tuple[bytes, bytes]
"""A stored key and its value."""


@dataclasses.dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a walk."""

    rows: int
    """Rows seen. A resumed walk counts from where it was resumed."""
    changed: int
    """Rows or entries written. If a step was repeated after an undetermined commit, only its last run counts."""
    position: bytes | None
    """The stored key up to which all rows are processed, or None at the end."""

    def __reduce__(self) -> tuple[object, ...]:
        values = dataclasses.astuple(self)
        if type(self) is Progress:
            return Progress, values
        # `update_where` returns a subclass that 0.2.0 does not have.
        return ClassOrBase(type(self)), values


OnProgress = Callable[[Progress], None]

Step = Callable[[AsyncTransaction, Sequence[Found], bytes | None], Awaitable[int]]
"""Processes some rows in a transaction and stores the position in it, unless that is None. Returns the number of
changes."""

ReadStep = Callable[[AsyncTransaction, StepSpans, int], Awaitable[tuple[list[Found], bytes | None]]]
"""Returns so many first pairs of some ranges, and the position after them. None: the ranges have no more."""


class Steps:
    """Runs the transactions of one job. Each takes up to `batch` rows, and fewer if they are large (`step_size`).

    A step that has conflicts is retried with half as many rows, so that one busy row does not hold up the others. A
    single row gets a pessimistic transaction, in which the step must lock it and use its newest value. Such a step
    succeeds however busy the row is. `causal` is the option of the transactions.
    """

    def __init__(self, db: AsyncTransactionClient, batch: int, *, causal: bool = False) -> None:
        self._causal = causal
        self._db = db
        self._batch = check_count("batch", batch, low=1, high=10_240)
        self._fitting = batch
        """How many rows like the last ones fit into a step."""

    async def run(self, work: Callable[[AsyncTransaction, int], Awaitable[T]], most: int | None = None) -> T:
        """Commit `work(txn, size)`, which processes up to `size` rows and may be repeated. `most`: the rows left."""
        size = min(self._fitting, self._batch, most or self._batch)
        while True:
            options = {"attempts": _ATTEMPTS, "pessimistic": True} if size == 1 else {"attempts": 2}
            try:
                return await repeatable(self._db, self._attempt, work, size, causal=self._causal, **options)
            except StepTooLarge as error:
                size = self._fitting = self._scaled(size, error.size_bytes)
            except TransactionTooLarge:
                if size == 1:
                    raise
                size = self._fitting = size // 2
            except (WriteConflict, TransactionAborted):
                if size == 1:
                    raise
                size //= 2

    async def _attempt(
        self, txn: AsyncTransaction, work: Callable[[AsyncTransaction, int], Awaitable[T]], size: int
    ) -> T:
        result = await work(txn, size)
        # A single row cannot be divided, whatever its size.
        self._fitting = self._scaled(size, await check_step(txn)) if size > 1 else max(self._fitting, 2)
        return result

    def _scaled(self, size: int, size_bytes: int) -> int:
        """Return how many rows fit into a step, if `size` rows take `size_bytes`."""
        return max(1, size * _AIM_BYTES // max(size_bytes, 1))


class Walk:
    """Passes over the pairs of some ranges at one pace. `rows` and `changed` count for all of them together.

    A pessimistic step gets locked pairs, unless they come from the caller's own function `read`.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        pace: Pace,
        on_progress: OnProgress | None = None,
        *,
        read: ReadStep | None = None,
    ) -> None:
        self._db = db
        self._read = read or _rows_of_step
        self._pace = pace
        self._on_progress = on_progress
        self._steps = Steps(db, pace.step_rows)
        self._turns = Turns(backend_of(db).rt, pace)
        self._rows = 0
        self._changed = 0

    async def run(self, spans: Spans, step: Step, after: bytes | None = None, again: Step | None = None) -> Progress:
        """Process all pairs, beginning after the key `after`. Return the last progress.

        `again` then gets the pairs up to `after`, which may have changed since an earlier walk stopped there. They do
        not count as rows.
        """
        await self._pass(spans, step, after, is_first=True)
        if again is not None and after is not None:
            await self._pass(up_to(spans, after), again, None, is_first=False)
        return self._report(None)

    async def look(
        self,
        spans: Spans,
        look: Callable[[AsyncSnapshot, list[Found]], Awaitable[None]],
        on_position: Callable[[bytes | None], None] | None = None,
    ) -> None:
        """Pass all pairs to `look` in batches, each with the snapshot that it was read from.

        `on_position` gets `Jobs.position` after each batch.
        """

        async def one(part: StepSpans) -> Stepped:
            snapshot, size = await self._db.snapshot(), self._pace.step_rows
            found = await read_batch(snapshot, part, None, size)
            await self._turns.take()
            await look(snapshot, found)
            return Stepped(len(found), found[-1][0] if len(found) == size else None)

        async def after_step() -> None:
            if on_position is not None:
                on_position(jobs.position)

        jobs = Jobs(self._db, spans, None, self._pace, one)
        await jobs.run(after_step)

    async def _pass(self, spans: Spans, step: Step, after: bytes | None, *, is_first: bool) -> None:
        is_alone, now = self._pace.jobs == 1, backend_of(self._db).rt.now
        save_at = now() + _SAVE_EVERY_S

        async def attempt(part: StepSpans, txn: AsyncTransaction, size: int) -> tuple[Stepped, int]:
            found, position = await self._read(txn, part, size)
            await self._turns.take()
            return Stepped(len(found), position), await step(txn, found, position if is_first and is_alone else None)

        async def one(part: StepSpans) -> Stepped:
            stepped, changed = await self._steps.run(functools.partial(attempt, part))
            self._rows += stepped.rows if is_first else 0
            self._changed += changed
            return stepped

        async def save() -> None:
            if is_first and not is_alone and jobs.position:
                await repeatable(self._db, step, (), jobs.position, attempts=_ATTEMPTS)

        async def after_step() -> None:
            nonlocal save_at
            if jobs.position is not None:
                self._report(jobs.position)
            if now() >= save_at:
                save_at = now() + _SAVE_EVERY_S
                await save()

        jobs = Jobs(self._db, spans, after, self._pace, one)
        try:
            await jobs.run(after_step)
        except (Exception, KeyboardInterrupt):
            # The first error is the one to report. Without the position, a later walk only repeats more.
            with contextlib.suppress(TikvError):
                await save()
            raise

    def _report(self, position: bytes | None) -> Progress:
        progress = Progress(self._rows, self._changed, position)
        if self._on_progress is not None:
            self._on_progress(progress)
        return progress


async def _rows_of_step(txn: AsyncTransaction, spans: StepSpans, size: int) -> tuple[list[Found], bytes | None]:
    found = await read_batch(txn, spans, None, size)
    position = found[-1][0] if len(found) == size else None
    if txn.is_pessimistic and found:  # the scan read the versions of the transaction's start
        newest = await txn.batch_get_for_update([key for key, _ in found])
        found = [(key, newest[key]) for key, _ in found if key in newest]
    return found, position


async def repeatable(
    db: AsyncTransactionClient, work: Callable[[AsyncTransaction, *Ts], Awaitable[T]], *args: *Ts, **options: Any
) -> T:
    """Like `db.run`, but also retry if the commit is undetermined. For work that can safely be repeated."""
    # A step locks what it relies on. A check of its scan would make it conflict with the traffic on its table.
    return await until_determined(lambda: db.run(work, *args, isolation="SI", **options))


async def until_determined(run: Callable[[], Awaitable[T]]) -> T:
    """Run a transaction again while the outcome of its commit is unknown, up to a limit."""
    for _ in range(_LOST_COMMITS):
        with contextlib.suppress(CommitUndetermined):
            return await run()
    return await run()


async def batches(
    db: AsyncTransactionClient, spans: Spans, batch: int
) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
    """Iterate over all pairs of some ranges in batches, each with the snapshot that it was read from."""
    after: bytes | None = None
    while True:
        snapshot = await db.snapshot()
        found = await read_batch(snapshot, spans, after, batch)
        yield snapshot, found
        if len(found) < batch:
            return
        after = found[-1][0]


async def read_batch(txn: Reader, spans: StepSpans, after: bytes | None, limit: int) -> list[Found]:
    """Return up to `limit` pairs of some ranges, beginning after the key `after`."""
    found: list[Found] = []
    for start, high in behind(spans, after):
        if start < high and len(found) < limit:
            found += [
                pair async for pair in txn.scan(start, high, limit=limit - len(found), batch_size=min(limit, 1024))
            ]
    return found
