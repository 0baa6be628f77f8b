"""An optimistic transaction that the functions of several callers use one after another, as `GroupCommit` needs it.

Each function must see what it would see in `run`. So the state that belongs to a call, and not to its data, is
exchanged with each loan: the block, the ledgers of tasks and iterators, and the count of inner transactions.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextvars import ContextVar
from types import TracebackType
from typing import Any, Final, NoReturn, cast

from pytikv.calls.blocks import leave_blocks
from pytikv.calls.iterators import UsedIterators
from pytikv.client.txn.blocking.client import Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import core_of
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.state.buffer import MUST_NOT_EXIST
from pytikv.client.txn.state.lifecycle import Lifecycle
from pytikv.client.txn.state.nesting import runner_of
from pytikv.client.txn.state.sharing.tracker import Tracker
from pytikv.client.txn.state.task_order import wait_for_token
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, TikvError, TransactionAborted

_OPTIONS: Final = TxnOptions(isolation="serializable")
_LATE_USE: Final = "the function that got this transaction has ended or has rolled back, so the transaction is closed"

_loan: Final[ContextVar[object]] = ContextVar("pytikv_loan", default=None)
"""Identifies the last loan of a context. The tasks that a function starts inherit it."""


class _Loan:
    """Unlike a plain object, it can be the key of a weak dictionary."""


class _EndedRuntime:
    """The runtime of a blocking transaction whose loan is over."""

    is_closed = True

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> NoReturn:
        coroutine.close()
        raise InvalidArgument(_LATE_USE)


def revoke(txn: Transaction) -> None:
    """Refuse all further calls of a borrowed transaction. The threads of a pool have not inherited its loan."""
    txn._rt = cast("Any", _EndedRuntime())


def user_of(txn: AsyncTransaction) -> object:
    """Return the key for what a table remembers about the earlier calls of a function in a transaction."""
    return txn.loan if isinstance(txn, SharedTransaction) else txn


class Borrower:
    """One call of `fn(txn, *args)`, with what it remembers between its attempts."""

    def __init__(
        self, db: TransactionClient | AsyncTransactionClient, fn: Callable[..., Any], args: tuple[Any, ...]
    ) -> None:
        self._db = db
        self._fn = fn
        self._args = args
        self.attempts = core_of(db)._attempts(None)
        self.attempts.start_clock()
        self._has_run = False

    def prepare_attempt(self) -> None:
        """Raise InvalidArgument if the function cannot run again, because it has used up an iterator."""
        if self._has_run:
            self.attempts.used_iterators().end_attempt(self._fn, self._args)
        self._has_run = True

    def run_alone(self) -> Any:
        """Go on like `db.run`, in transactions of this call alone."""
        self.prepare_attempt()
        return self._db._run(self._fn, self._args, self.attempts, lambda: _OPTIONS)


class SharedTransaction(AsyncTransaction):
    """Whoever uses this transaction last must `commit` or `discard` it. The end of its block does neither."""

    _borrower: Attempts | None = None
    loan: object = None
    """Identifies the run of a function that has borrowed the transaction last."""
    _ended_loans: set[object]

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, shared>"

    async def __aenter__(self) -> SharedTransaction:
        if self._borrower is not None:
            raise self._refuse_commit()
        await super().__aenter__()
        self._ended_loans = set()
        self._life.on_operation = functools.partial(_check_operation, self._ended_loans, self._life.on_operation)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the transaction open, because a slow function may still be using it."""

    @property
    def written_bytes(self) -> int:
        """The size of all keys and values so far."""
        return self._buffer.byte_count

    def lend(self, borrower: Borrower) -> None:
        """Let the running thread or task use the transaction, in a savepoint that lasts until `take_back`."""
        self._buffer.stage()
        self._borrower = borrower.attempts
        self.loan = _Loan()
        _loan.set(self.loan)
        self._enter_block(runner_of(self._backend.rt))
        if self._writes.tracker is not None:
            self._writes.tracker = Tracker(self._backend.config.strict)
        borrower.attempts.recall_inner(self)

    async def finish_calls(self) -> None:
        """Wait for the calls that the function has left running, as `asyncio.gather` does after an error."""
        if not self._is_idle():
            with contextlib.suppress(TikvError):
                await self._wait_for_all()
                # This passes the token on.
                self._life.enter()
                self._life.leave()

    def check_loan(self) -> None:
        """Report what a commit would report about the function's own savepoints."""
        if self._writes.savepoints is not None:
            self._writes.savepoints.check_commit()

    def take_back(self, *, keeps_writes: bool) -> Collection[bytes] | None:
        """End a loan in its thread or task, and return the keys that it leaves in the buffer.

        Return None if the transaction is of no more use, because it has ended or an operation is still running.
        """
        borrower, self._borrower = self._borrower, None
        if borrower is None:
            return None if self._buffer.stages else ()
        was_rolled_back = self.loan in self._ended_loans
        self._ended_loans.add(self.loan)
        self._leave_block(borrower)
        if not self.is_open or not self._is_idle() or self._buffer.stages != 1:
            return None
        if was_rolled_back or not keeps_writes:
            self._buffer.undo(1)
            return ()
        keys = self._buffer._stages[0].keys()
        self._buffer.release(1)
        return keys

    def _leave_block(self, borrower: Attempts) -> None:
        if self._block is not None:
            self._block.clear()
        leave_blocks()
        if self._writes.nest is not None:
            borrower.count_inner(self._writes.nest)
        self._writes.nest = self._writes.savepoints = None

    def _is_idle(self) -> bool:
        return bool(self._life.token and (self._calls is None or self._calls.token))

    def has_inner_writes(self) -> bool:
        """Tell whether a transaction inside the running function has written something."""
        return self._writes.nest is not None and self._writes.nest.applied > 0

    def inserted_keys(self) -> list[bytes]:
        """Return the keys that the commit requires to be new."""
        return [key for key, flags in self._buffer.flagged() if flags & MUST_NOT_EXIST]

    async def rollback(self) -> None:
        """Discard the writes of the running function, which cannot use the transaction afterwards."""
        if self._borrower is not None and _loan.get() not in self._ended_loans:
            await self.finish_calls()
            self._ended_loans.add(self.loan)

    def discard(self) -> None:
        """End the transaction if it is open. It has no locks, so nothing is sent."""
        self._end_unsent()

    async def commit(self) -> None:
        """Commit the writes of all functions. A function that calls this must run again in its own transaction."""
        if self._borrower is not None:
            raise self._refuse_commit()
        await super().commit()

    def _refuse_commit(self) -> TransactionAborted:
        self.discard()
        return TransactionAborted("a function cannot commit a transaction that it shares; nothing was written")

    def _used_iterators(self) -> UsedIterators | None:
        return None if self._borrower is None else self._borrower.used_iterators()

    async def _wait(self, order: Lifecycle | None = None) -> None:
        # Calls may overlap inside the savepoint of a loan, because that one is around all tasks of the function.
        order = order or self._life
        if _loan.get() in self._ended_loans:
            raise InvalidArgument(_LATE_USE)
        if self._buffer.stages > 1:
            await super()._wait(order)
        elif not order.resume():
            await wait_for_token(order, self._backend.rt)


def _check_operation(ended_loans: set[object], note_progress: Callable[[], None] | None) -> None:
    if _loan.get() in ended_loans:
        raise InvalidArgument(_LATE_USE)
    if note_progress is not None:
        note_progress()


async def run_shared(
    db: AsyncTransactionClient,
    work: Callable[[SharedTransaction], Awaitable[None]],
    attempts: int,
    before_attempt: Callable[[], None],
) -> None:
    """Like `db.run`, with shared transactions. `before_attempt` is called before each one takes its timestamp."""

    def options() -> TxnOptions:
        before_attempt()
        return _OPTIONS

    kind: type = db._factories.retried
    await run_retried(_shared_class(kind), db._backend, work, (), db._attempts(attempts), options)


@functools.cache
def _shared_class(kind: type) -> type[SharedTransaction]:
    """Add lending to the class that the client uses, which may be one that records its calls."""
    return cast("type[SharedTransaction]", type("AsyncTransaction", (SharedTransaction, kind), {}))
