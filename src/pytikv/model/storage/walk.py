"""Run the steps of a walk: choose their batch size, and retry their transactions. `jobs` drives them.

If a commit is undetermined, the step is repeated, unless it must run `exactly_once`. A step that only reads rows calls
`lock_keys`, so that it conflicts with concurrent changes of these rows.
"""

import contextlib
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Executor
from typing import Any, Final

from pytikv.client.arguments import check_count
from pytikv.client.txn.batches.step_size import STEP_BYTES, StepTooLarge, check_step
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, allow_free_moves, scan_all, was_committed
from pytikv.client.txn.options import OWN_DEFAULTS, TxnIsolation
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, TransactionAborted, TransactionTooLarge, WriteConflict
from pytikv.jobs.arguments import MAX_JOBS, check_executor, check_rate
from pytikv.settings.client_config import MAX_ENTRY_BYTES

BATCH: Final = 256
_ATTEMPTS: Final = 20
_LOST_COMMITS: Final = 20
_AIM_BYTES: Final = STEP_BYTES * 3 // 4  # leaves room for rows that are larger than those before

Found = tuple[bytes, bytes]
"""A stored key and its value."""
Spans = Sequence[tuple[bytes, bytes]]
"""Half-open ranges of stored keys, in ascending order."""
StepSpans = Iterable[tuple[bytes, bytes]]
"""Like `Spans`, for one step, which may iterate over them several times."""


@dataclasses.dataclass(frozen=True, slots=True)
class Pace:
    """How fast a walk goes, and where its steps run. Raises WrongType, InvalidArgument.

    `batch` is the number of rows in a step, `jobs` the number of steps at once, and `rate` the limit in rows per second
    for all steps together.
    """

    batch: int = BATCH
    jobs: int = 1
    rate: float | None = None
    executor: Executor | None = None
    isolation: TxnIsolation = "SI"
    """The isolation level of the steps. It is `serializable` if they rely on rows that they cannot lock."""

    def __post_init__(self) -> None:
        check_count("batch", self.batch, low=1, high=10_240)
        check_count("jobs", self.jobs, low=1, high=MAX_JOBS)
        check_rate(self.rate, "rows")
        check_executor(self.executor)

    @property
    def step_rows(self) -> int:
        """The number of rows in a step. With a low rate it is less than `batch`, so that the load is even."""
        return self.batch if self.rate is None else max(1, min(self.batch, int(self.rate // self.jobs)))


def behind(spans: StepSpans, after: bytes | None) -> Spans:
    """Return `spans` without the keys up to and including `after`. With None, return all of them."""
    start = b"" if after is None else after + b"\0"
    return [(max(low, start), high) for low, high in spans if start < high]


@dataclasses.dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a job that works through a table in batches, such as a backfill or an index build."""

    rows: int
    """The number of rows seen. A resumed job counts from where it was resumed."""
    changed: int
    """Rows or entries written. If a step was repeated after an undetermined commit, only its last run counts."""
    position: bytes | None
    """The stored key up to which all rows are processed, or None at the end."""

    @property
    def was_finished(self) -> bool:
        """Whether the call has done nothing, because its job has `once` and had already finished."""
        return isinstance(self, FinishedBefore)


class ChangeResult(Progress):
    """The result of `backfill` and `delete_in_steps`. It equals a `Progress` with the same values.

    It is false if no row was changed, like the count that `update` and `delete` return. Any other `Progress` is always
    true, so that `if progress:` tells it from None.
    """

    __slots__ = ()

    def __bool__(self) -> bool:
        return self.changed > 0

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Progress):
            return NotImplemented
        return dataclasses.astuple(self) == dataclasses.astuple(other)

    def __repr__(self) -> str:
        return repr(Progress(self.rows, self.changed, self.position))

    def __hash__(self) -> int:
        return hash(Progress(self.rows, self.changed, self.position))


class FinishedBefore(ChangeResult):
    """The result of calling a job with `once` after it has finished. It equals `Progress(0, 0, None)`."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "FinishedBefore(rows=0, changed=0, position=None)"


OnProgress = Callable[[Progress], None]

WalkStep = Callable[[AsyncTransaction, Sequence[Found], bytes | None], Awaitable[int]]
"""Processes some rows in a transaction, and returns the number of changes. The last argument is the position after
them, or None at the end of a part."""

ReadStep = Callable[[AsyncTransaction, StepSpans, int], Awaitable[tuple[list[Found], bytes | None]]]
"""Reads up to a given number of pairs from some ranges. Returns them with the last key, or None at the end."""


class Steps:
    """Runs the transactions of one job. Each takes up to `batch` rows, and fewer if they are large (`step_size`).

    A step that has conflicts is retried with half as many rows, so that one hot row does not hold up the others. A
    single row gets a pessimistic transaction, in which the step must lock it and use its newest value. Such a step
    succeeds however hot the row is. `causal` is passed to the transactions, and `small` to `check_step`. Without
    `may_repeat`, each step commits `exactly_once`.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        batch: int,
        *,
        causal: bool = False,
        small: bytes | None = None,
        may_repeat: bool = True,
    ) -> None:
        self._commit = repeatable if may_repeat else exactly_once
        self._causal = causal
        self._small = small
        self._db = db
        self._batch = check_count("batch", batch, low=1, high=10_240)
        self._fitting = batch
        """The number of rows that fit into a step, estimated from the size of the last step."""

    async def run[T](
        self,
        work: Callable[[AsyncTransaction, int], Awaitable[T]],
        most: int | None = None,
        isolation: TxnIsolation = "SI",
    ) -> T:
        """Commit `work(txn, size)`, which processes up to `size` rows and may be retried. `most` caps the size."""
        size = min(self._fitting, self._batch, most or self._batch)
        # A step may rewrite any row that the client can write. A lower limit must not stop it at an existing row.
        max_entry_bytes = max(self._db.config.max_entry_bytes, MAX_ENTRY_BYTES)
        common = {"causal": self._causal, "isolation": isolation, "max_entry_bytes": max_entry_bytes}
        while True:
            options = {"attempts": _ATTEMPTS, "pessimistic": True} if size == 1 else {"attempts": 2}
            try:
                return await self._commit(self._db, self._attempt, work, size, **common, **options)
            except StepTooLarge as error:
                size = self._fitting = self._scaled(size, error.size_bytes)
            except TransactionTooLarge:
                if size == 1:
                    raise
                size = self._fitting = size // 2
            except WriteConflict, TransactionAborted:
                if size == 1:
                    raise
                size //= 2

    async def _attempt[T](
        self, txn: AsyncTransaction, work: Callable[[AsyncTransaction, int], Awaitable[T]], size: int
    ) -> T:
        # The few attempts of a step are meant for conflicts, which a smaller step can avoid.
        allow_free_moves(txn)
        result = await work(txn, size)
        # A single row cannot be divided, whatever its size.
        self._fitting = self._scaled(size, await check_step(txn, self._small)) if size > 1 else max(self._fitting, 2)
        return result

    def _scaled(self, size: int, size_bytes: int) -> int:
        """Return how many rows fit into a step, if `size` rows take `size_bytes`."""
        return max(1, size * _AIM_BYTES // max(size_bytes, 1))


async def rows_of_step(txn: AsyncTransaction, spans: StepSpans, size: int) -> tuple[list[Found], bytes | None]:
    """The default `ReadStep`: scan the next `size` pairs. A pessimistic transaction locks and rereads them."""
    found = await read_batch(txn, spans, None, size)
    position = found[-1][0] if len(found) == size else None
    if txn.is_pessimistic and found:  # the scan read the versions of the transaction's start
        newest = await txn.batch_get_for_update([key for key, _ in found])
        found = [(key, newest[key]) for key, _ in found if key in newest]
    return found, position


async def repeatable[*Ts, T](
    db: AsyncTransactionClient, work: Callable[[AsyncTransaction, *Ts], Awaitable[T]], *args: *Ts, **options: Any
) -> T:
    """Like `db.run`, but also retry if the commit is undetermined. For work that can safely be repeated."""
    # A step locks what it relies on. A check of its scan would make it conflict with the traffic on its table.
    options = {**OWN_DEFAULTS, "isolation": "SI", **options}
    return await until_determined(lambda: db.run(work, *args, **options))


async def exactly_once[*Ts, T](
    db: AsyncTransactionClient, work: Callable[[AsyncTransaction, *Ts], Awaitable[T]], *args: *Ts, **options: Any
) -> T:
    """Like `db.run`, but look up the outcome of an undetermined commit, and retry only if it was not applied."""
    options = {**OWN_DEFAULTS, **options}
    committing: list[tuple[AsyncTransaction, T]] = []

    async def attempt(txn: AsyncTransaction) -> T:
        committing.clear()
        result = await work(txn, *args)
        committing.append((txn, result))
        return result

    for _ in range(_LOST_COMMITS):
        try:
            return await db.run(attempt, **options)
        except CommitUndetermined as lost:
            if not committing:
                # The error is that of another transaction within `work`.
                continue
            txn, result = committing.pop()
            is_applied = await was_committed(txn, lost)
            if is_applied is None:
                raise
            if is_applied:
                return result
    return await db.run(attempt, **options)


async def until_determined[T](run: Callable[[], Awaitable[T]]) -> T:
    """Await `run()`, and repeat it a limited number of times while it raises CommitUndetermined."""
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
            found += await scan_all(txn, start, high, limit - len(found), min(limit, 1024))
    return found
