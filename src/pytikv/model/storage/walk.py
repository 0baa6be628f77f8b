"""Process all rows of a table in batches, each in its own transaction. Can be interrupted and resumed.

A step reads the next rows, processes them and stores its position, all in one transaction. If a commit is undetermined,
the step is repeated, so repeating it must do no harm. A step that only looks at rows calls `lock_keys`, so that it
conflicts with concurrent changes of these rows.

After a conflict, a step is retried with half as many rows, so that one busy row does not hold up the others. A single
row is locked first (in a pessimistic transaction), so the step succeeds however busy the row is.
"""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar, TypeVarTuple

from pytikv.client.arguments import check_count
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, TransactionAborted, WriteConflict

__all__ = ["BATCH", "Found", "OnProgress", "Progress", "batches", "read_batch", "repeatable", "walk"]

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

BATCH: Final = 256
_ATTEMPTS: Final = 20
_LOST_COMMITS: Final = 20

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
    check_count("batch", batch, low=1, high=10_240)
    rows = changed = 0
    position = after
    while True:
        taken, wrote, position = await _one(db, spans, step, position, batch)
        rows, changed = rows + taken, changed + wrote
        progress = Progress(rows, changed, position)
        if on_progress is not None:
            on_progress(progress)
        if position is None:
            return progress


async def _one(
    db: AsyncTransactionClient, spans: Sequence[tuple[bytes, bytes]], step: Step, after: bytes | None, batch: int
) -> tuple[int, int, bytes | None]:
    """Run one step. Return the number of rows, the number of changes and the new position."""
    size = batch

    async def work(txn: AsyncTransaction) -> tuple[int, int, bytes | None]:
        found = await read_batch(txn, spans, after, size)
        position = found[-1][0] if len(found) == size else None
        if txn.is_pessimistic and found:  # the scan read the versions of the transaction's start
            newest = await txn.batch_get_for_update([key for key, _ in found])
            found = [(key, newest[key]) for key, _ in found if key in newest]
        return len(found), await step(txn, found, position), position

    while True:
        try:
            return await repeatable(db, work, attempts=_ATTEMPTS if size == 1 else 2, pessimistic=size == 1)
        except (WriteConflict, TransactionAborted):
            if size == 1:
                raise
            size = max(1, size // 2)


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
