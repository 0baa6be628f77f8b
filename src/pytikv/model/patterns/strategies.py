# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Run transactions that change the same rows as others: optimistic, pessimistic, or whichever is faster.

    db.run(fn, *args, pessimistic=False)       read, write, commit; retried if another transaction committed first
    db.run(fn, *args, pessimistic=True)        lock rows when they are read; other transactions wait
    Adaptive(db).run(fn, *args, keys=[...])    optimistic, one after another for the same keys, or pessimistic

`fn(txn, *args)` runs in a transaction, perhaps several times, and its result is returned. With an asynchronous client
it is a coroutine function. It must read the rows that it changes with `get_for_update` (of the table or the
transaction) or change them with `Table.update`. In a pessimistic transaction a plain `get` returns the row as of the
transaction's start, and writing that back would undo the changes of others.

Both strategies then guarantee snapshot isolation without lost updates. An optimistic transaction costs nothing extra
unless there is a conflict, but then it repeats all of its work after a wait. A pessimistic transaction always sends one
more request, for its locks, and waits if there is a conflict.

`Adaptive` avoids both costs within a program: its transactions *take turns*. One that names the same key as a running
one begins after that has ended, so it neither conflicts nor locks. Two cases need locks, and `Adaptive` notices them
(see `estimate`): other programs write the same keys, or transactions work for long before they read the contended row.
"""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, Self, TypeVar, cast, overload

from pytikv._support.typing import deprecated
from pytikv.calls.blocks import surrounding_transactions
from pytikv.calls.current import end_of_call
from pytikv.client.arguments import check_count
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    NOT_GIVEN,
    backend_of,
    check_keywords,
    core_of,
    run_with_options,
    runtime_of,
)
from pytikv.client.txn.options import TxnOptions
from pytikv.errors import WrongType
from pytikv.model.patterns.estimate import Range
from pytikv.rt.forks import in_child, notice_fork
from pytikv.rt.locks import mutex
from pytikv.rt.turns import Turns

T = TypeVar("T")

OPTIMISTIC: Final = 10
"""Optimistic attempts of `Adaptive` before it locks, if `attempts` is not given."""
_RANGES_KEPT: Final = 4096
_OPTIONS: Final = (TxnOptions(), TxnOptions(pessimistic=True))


@overload  # generated
def optimistic(db: TransactionClient, fn: Callable[..., T], *args: Any, attempts: int | None = None) -> T: ...
@overload
def optimistic(
    db: AsyncTransactionClient, fn: Callable[..., Awaitable[T]], *args: Any, attempts: int | None = None
) -> Coroutine[Any, Any, T]: ...
@deprecated("Use db.run(fn, *args, pessimistic=False).")
def optimistic(db: Any, fn: Callable[..., Any], *args: Any, attempts: int | None = None) -> Any:
    """Run `fn(txn, *args)` in an optimistic transaction and return its result. Conflicts are retried."""
    return db.run(fn, *args, attempts=NOT_GIVEN if attempts is None else attempts, pessimistic=False)


@overload  # generated
def pessimistic(db: TransactionClient, fn: Callable[..., T], *args: Any, attempts: int | None = None) -> T: ...
@overload
def pessimistic(
    db: AsyncTransactionClient, fn: Callable[..., Awaitable[T]], *args: Any, attempts: int | None = None
) -> Coroutine[Any, Any, T]: ...
@deprecated("Use db.run(fn, *args, pessimistic=True).")
def pessimistic(db: Any, fn: Callable[..., Any], *args: Any, attempts: int | None = None) -> Any:
    """Run `fn(txn, *args)` in a pessimistic transaction and return its result. Deadlocks are retried.

    `fn` must read what it changes with `get_for_update`.
    """
    return db.run(fn, *args, attempts=NOT_GIVEN if attempts is None else attempts, pessimistic=True)


@deprecated("Use GroupCommit.")
class Adaptive:
    """Runs transactions that name the same keys one after another, or with locks where that is faster.

    Use one object for all threads and tasks of a program: it only knows its own transactions. One waits for its turn
    while the queue moves. It begins anyway if no transaction before it has ended for a second, or if the time for a
    call is over. Without `keys` there are no turns, only optimistic transactions, and pessimistic ones after many
    conflicts.

    It switches to locks if conflicts with other programs cause two retries for each transaction, or if at least four
    transactions wait for one row and a short trial shows that locks are faster.

    Args:
        db: The client.
        attempts: Limit for each transaction, 1 to 1000. None: as many as one call has time for.
        near: Number of bytes at the end of a key to ignore when `Adaptive` decides about locks, so that similar keys
            are judged together. 0: each key on its own. Only transactions with exactly the same keys take turns.
    """

    def __init__(
        self, db: TransactionClient | AsyncTransactionClient, *, attempts: int | None = None, near: int = 0
    ) -> None:
        if not isinstance(db, (TransactionClient, AsyncTransactionClient)):
            raise WrongType(f"Adaptive needs a transaction client, not {type(db).__name__}")
        self._db = db
        self._attempts = None if attempts is None else check_count("attempts", attempts, low=1, high=1000)
        self._near = check_count("near", near, low=0)
        self._ranges = _Ranges(backend_of(core_of(db)).rt.now)
        self._turns = Turns()
        in_child(self, Adaptive._leave_to_parent)  # type: ignore[deprecated]  # the class names itself

    def _leave_to_parent(self) -> None:
        """Forget the transactions of the parent, which never end in a forked child."""
        self._ranges = _Ranges(self._ranges.now)
        self._turns = Turns()

    def run(self, fn: Callable[..., T], *args: Any, keys: Sequence[bytes] = ()) -> T:
        """Run `fn(txn, *args)` and return its result.

        `fn` must read what it changes with `get_for_update`. After a plain `get`, it would undo the changes of others
        whenever the transaction is pessimistic.

        `keys`: the keys that it will write and that others may write at the same time. Leave out those that it only
        reads. Any bytes will do if all transactions use the same for a row.
        """
        check_keywords(fn, args, (), keys=keys or NOT_GIVEN)
        if isinstance(self._db, AsyncTransactionClient):
            return cast("T", self._run_async(fn, args, keys))
        with self._work(keys) as work:
            if work.waits:
                runtime_of(self._db).run(work.wait(backend_of(core_of(self._db))))
            return cast("T", run_with_options(self._db, fn, args, self._attempts, work.options))

    async def _run_async(self, fn: Callable[..., Any], args: tuple[Any, ...], keys: Sequence[bytes]) -> Any:
        with self._work(keys) as work:
            if work.waits:
                await work.wait(backend_of(core_of(self._db)))
            return await run_with_options(self._db, fn, args, self._attempts, work.options)

    def _work(self, keys: Sequence[bytes]) -> _Work:
        notice_fork()
        return _Work(self._ranges, self._range_of(keys), self._turns, keys, self._attempts)

    def is_pessimistic(self, keys: Sequence[bytes] = ()) -> bool | None:
        """Return whether transactions with these keys are currently pessimistic, or None if nothing is known."""
        key_range = self._ranges.get(self._range_of(keys))
        return None if key_range is None else key_range.is_pessimistic

    def _range_of(self, keys: Sequence[bytes]) -> int:
        if not keys:
            return -1
        for key in keys:
            if not isinstance(key, bytes):
                raise WrongType(f"keys must be bytes, not {type(key).__name__}")
        key = min(keys)
        return zlib.crc32(key[: max(0, len(key) - self._near)] if self._near else key) % _RANGES_KEPT


class _Ranges(dict[int, Range]):
    """The ranges where transactions met, by their numbers. There are at most `_RANGES_KEPT` + 1."""

    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__()
        self.now = now
        self._lock = mutex()

    def begin(self, number: int) -> tuple[Range | None, bool]:
        """Return the range, if transactions met there, and whether this one is pessimistic."""
        key_range = self.get(number)
        if key_range is None:
            return None, False
        with self._lock:
            return key_range, key_range.begin(self.now())

    def end(self, key_range: Range, is_pessimistic: bool, retries: int, waiting: int) -> None:
        with self._lock:
            key_range.end(self.now(), is_pessimistic, retries, waiting)


class _Work:
    """One transaction with all its attempts."""

    __slots__ = ("_is_pessimistic", "_made", "_number", "_optimistic", "_range", "_ranges", "_turn", "_turns", "waits")

    def __init__(self, ranges: _Ranges, number: int, turns: Turns, keys: Sequence[bytes], limit: int | None) -> None:
        self._ranges = ranges
        self._number = number
        self._turns = turns
        self._optimistic = OPTIMISTIC if limit is None else max(1, limit // 2)
        self._made = 0
        self._range, self._is_pessimistic = ranges.begin(number)
        self._turn = turns.join(() if self._is_pessimistic else keys)
        # The transaction around this one may have the turn, and cannot end before it.
        self.waits = self._turn.come is not None and not surrounding_transactions()

    async def wait(self, backend: TxnBackend) -> None:
        """Wait for the transaction's turn as long as the queue moves, up to the time for a call."""
        await self._turns.wait(self._turn, backend.rt, end_of_call(backend.rt.now(), backend.config))

    def options(self) -> TxnOptions:
        """Return the options of the next attempt."""
        self._made += 1
        must_lock = self._made > self._optimistic or (self._range is not None and self._range.must_lock)
        return _OPTIONS[must_lock]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        waiting = self._turns.leave(self._turn)
        if self._range is not None:
            self._ranges.end(self._range, self._is_pessimistic, max(0, self._made - 1), waiting)
        elif waiting or self._made > 1:
            self._ranges.setdefault(self._number, Range())
