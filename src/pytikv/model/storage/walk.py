"""Process all rows of a table in batches, each in its own transaction. Can be interrupted and resumed.

A step reads the next rows, processes them and stores its position, all in one transaction. If a commit is undetermined,
the step is repeated, so repeating it must do no harm. A step that only looks at rows calls `lock_keys`, so that it
conflicts with concurrent changes of these rows.

`Steps` decides how many rows a step takes.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar, TypeVarTuple

from pytikv.client.arguments import check_count
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.step_size import STEP_BYTES, StepTooLarge, check_step
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, TransactionAborted, TransactionTooLarge, WriteConflict

__all__ = ["BATCH", "Found", "OnProgress", "Progress", "Steps", "batches", "read_batch", "repeatable", "walk"]

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

BATCH: Final = 256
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
    """The stored key of the last processed row, or None at the end."""


OnProgress = Callable[[Progress], None]

Step = Callable[[AsyncTransaction, Sequence[Found], bytes | None], Awaitable[int]]
"""Processes some rows in a transaction and stores the position in it (None: the walk is over). Returns the number of
changes."""


class Steps:
    """Runs the transactions of one job. Each takes up to `batch` rows, and fewer if they are large (`step_size`).

    With `locks`, a step that has conflicts is retried with half as many rows, so that one busy row does not hold up the
    others. A single row gets a pessimistic transaction, in which the step must lock it and use its newest value. Such a
    step succeeds however busy the row is. Without `locks`, conflicts are retried as in `db.run`.
    """

    def __init__(self, db: AsyncTransactionClient, batch: int, *, locks: bool = True) -> None:
        self._db = db
        self._batch = check_count("batch", batch, low=1, high=10_240)
        self._locks = locks
        self._fitting = batch
        """How many rows like the last ones fit into a step."""

    async def run(self, work: Callable[[AsyncTransaction, int], Awaitable[T]], most: int | None = None) -> T:
        """Commit `work(txn, size)`, which processes up to `size` rows and may be repeated. `most`: the rows left."""
        size = min(self._fitting, self._batch, most or self._batch)
        while True:
            try:
                return await repeatable(self._db, self._attempt, work, size, **self._options(size))
            except StepTooLarge as error:
                size = self._fitting = self._scaled(size, error.size_bytes)
            except TransactionTooLarge:
                if size == 1:
                    raise
                size = self._fitting = size // 2
            except (WriteConflict, TransactionAborted):
                if size == 1 or not self._locks:
                    raise
                size //= 2

    def _options(self, size: int) -> dict[str, Any]:
        if not self._locks:
            return {}
        return {"attempts": _ATTEMPTS, "pessimistic": True} if size == 1 else {"attempts": 2}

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


async def walk(
    db: AsyncTransactionClient,
    spans: Sequence[tuple[bytes, bytes]],
    step: Step,
    *,
    after: bytes | None = None,
    batch: int = BATCH,
    on_progress: OnProgress | None = None,
) -> Progress:
    """Process all pairs of some ranges in order, beginning after the key `after`. Return the last progress."""
    steps = Steps(db, batch)
    rows = changed = 0
    position = after
    while True:
        taken, wrote, position = await steps.run(functools.partial(_one, spans, step, position))
        rows, changed = rows + taken, changed + wrote
        progress = Progress(rows, changed, position)
        if on_progress is not None:
            on_progress(progress)
        if position is None:
            return progress


async def _one(
    spans: Sequence[tuple[bytes, bytes]], step: Step, after: bytes | None, txn: AsyncTransaction, size: int
) -> tuple[int, int, bytes | None]:
    """Run one step. Return the number of rows, the number of changes and the new position."""
    found = await read_batch(txn, spans, after, size)
    position = found[-1][0] if len(found) == size else None
    if txn.is_pessimistic and found:  # the scan read the versions of the transaction's start
        newest = await txn.batch_get_for_update([key for key, _ in found])
        found = [(key, newest[key]) for key, _ in found if key in newest]
    return len(found), await step(txn, found, position), position


async def repeatable(
    db: AsyncTransactionClient, work: Callable[[AsyncTransaction, *Ts], Awaitable[T]], *args: *Ts, **options: Any
) -> T:
    """Like `db.run`, but also retry if the commit is undetermined. For work that can safely be repeated."""
    for _ in range(_LOST_COMMITS):
        try:
            return await db.run(work, *args, **options)
        except CommitUndetermined:
            continue
    return await db.run(work, *args, **options)


async def batches(
    db: AsyncTransactionClient, spans: Sequence[tuple[bytes, bytes]], batch: int
) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
    """Iterate over all pairs of some ranges in batches, each with the snapshot that it was read from."""
    check_count("batch", batch, low=1, high=10_240)
    after: bytes | None = None
    while True:
        snapshot = await db.snapshot()
        found = await read_batch(snapshot, spans, after, batch)
        yield snapshot, found
        if len(found) < batch:
            return
        after = found[-1][0]


async def read_batch(
    txn: AsyncTransaction | AsyncSnapshot, spans: Sequence[tuple[bytes, bytes]], after: bytes | None, limit: int
) -> list[Found]:
    """Return up to `limit` pairs of some ranges, beginning after the key `after`."""
    found: list[Found] = []
    for low, high in spans:
        start = low if after is None else max(low, after + b"\0")
        if start < high and len(found) < limit:
            found += [
                pair async for pair in txn.scan(start, high, limit=limit - len(found), batch_size=min(limit, 1024))
            ]
    return found
