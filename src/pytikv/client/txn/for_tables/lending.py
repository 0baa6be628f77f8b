"""An optimistic transaction that the functions of several callers use one after another, for `GroupCommit`.

The *lender* is the real transaction of the group. Each function, a *borrower*, must see what it would see in `run`. So
it gets a transaction object of its own, a *loan*, which ends with the function. The loans share what the commit needs:
the buffer, the reads and the conditions.
"""

import contextlib
import functools
from collections.abc import Awaitable, Callable, Collection, Iterable
from types import TracebackType
from typing import Any, cast

from pytikv.calls.iterators import UsedIterators
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import core_of, note_presence, read_unchecked
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.state.buffer import MUST_NOT_EXIST
from pytikv.client.txn.state.lifecycle import FAILED, OPEN, Lifecycle, State
from pytikv.client.txn.state.nesting import runner_of
from pytikv.client.txn.state.task_order import wait_for_token
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import KeyExists, Outcome, TikvError, TransactionAborted
from pytikv.types import Timestamp


def _options_of(db: AsyncTransactionClient) -> TxnOptions:
    """Return the options of a group's transaction: serializable, with the client's other defaults."""
    return db._txn_options(False, {"isolation": "serializable"})


class Borrower:
    """One call of `fn(txn, *args)` in a group commit, with the state that it keeps between its attempts."""

    def __init__(
        self, db: TransactionClient | AsyncTransactionClient, fn: Callable[..., Any], args: tuple[Any, ...]
    ) -> None:
        self._db = db
        self._fn = fn
        self._args = args
        self.kind: type = core_of(db)._factories.retried
        self.attempts = core_of(db)._attempts(None)
        self.attempts.start_clock()
        self.attempts.note_arguments(fn, args)
        self._has_run = False

    def prepare_attempt(self) -> None:
        """Raise InvalidArgument if the function cannot run again, because it has used up an iterator."""
        if self._has_run:
            self.attempts.used_iterators().end_attempt()
        self._has_run = True

    def run_alone(self) -> Any:
        """Leave the group, and continue like `db.run` in transactions that this call does not share."""
        self.prepare_attempt()
        options = _options_of(core_of(self._db))
        return self._db._run(self._fn, self._args, self.attempts, lambda: options)


class Lender(AsyncTransaction):
    """The transaction of a group. Its `with` block does not end it: the last user calls `commit` or `discard`."""

    may_assume_free = True
    """Whether inserts into tables may skip their reads; see `SharedTransaction.assume_free`."""

    @functools.cached_property
    def assumed_free(self) -> set[bytes]:
        """The keys that the functions have inserted without a read, even if they have undone the insert since."""
        return set()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the transaction open, because a slow function may still be using it."""

    @property
    def written_bytes(self) -> int:
        """The size of all keys and values so far."""
        return self._buffer.byte_count

    def lend(self, borrower: Borrower) -> SharedTransaction:
        """Return a loan for the running thread or task. It writes into a savepoint that lasts until `take_back`."""
        loan = _mixed_in(SharedTransaction, borrower.kind)(self._backend, self._options)
        self._buffer.stage()
        loan._begin_loan(self, borrower.attempts)
        return loan

    def take_back(self, loan: SharedTransaction | None, *, keeps_writes: bool) -> Collection[bytes] | None:
        """End `loan`, and return the keys of its writes that stay in the buffer. `loan` is None if `lend` failed.

        Return None if this transaction can no longer be used, because an operation is still running or was interrupted.
        """
        if loan is None:
            return None if self._buffer.stages else ()
        keeps_writes = keeps_writes and loan.is_open
        if not loan._end_loan() or self._buffer.stages != 1:
            return None
        if not keeps_writes:
            self._buffer.undo(1)
            return ()
        keys = self._buffer._stages[0].keys()
        self._buffer.release(1)
        loan._is_kept = True
        return keys

    def inserted_keys(self) -> list[bytes]:
        """Return the keys that the commit requires to be new."""
        return [key for key, flags in self._buffer.flagged() if flags & MUST_NOT_EXIST]

    async def check_undone_inserts(self) -> None:
        """Read the keys in `assumed_free` that the commit would not check. Raises KeyExists if one is stored.

        The result or error of a function depends on such a key, although its insert was undone.
        """
        undone = sorted(key for key in self.assumed_free if not self._buffer.flags(key) & MUST_NOT_EXIST)
        if undone and (taken := await read_unchecked(self, undone)):
            raise KeyExists("a function of a group commit has inserted a key that exists", key=min(taken))
        for key in undone:
            note_presence(self, key, exists=False)

    def discard(self) -> None:
        """End the transaction if it is open. The locks of a retry are released in the background."""
        self._end_unsent()


class SharedTransaction(AsyncTransaction):
    """A loan: the transaction that one function of a group gets. A rollback discards only the function's own writes."""

    _lender: Lender
    _borrower: Attempts
    _is_kept = False
    wants_own_commit = False
    """Whether the function has called `commit`. It must then run again in a transaction of its own."""

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, shared>"

    def _begin_loan(self, lender: Lender, borrower: Attempts) -> None:
        self._lender, self._borrower = lender, borrower
        self._start_ts, self._id, self._conditions = lender._start_ts, lender._id, lender._conditions
        self._begun_s = lender._begun_s
        self._buffer = self._writes.buffer = lender._buffer
        self._writes.log, self._writes.retry = lender._writes.log, lender._writes.retry
        self._made_reads = lender._reads().shared_with(self._writes)
        self._lifecycle.state = OPEN
        self._enter_block(runner_of(self._backend.rt))
        borrower.recall_inner(self)

    def _end_loan(self) -> bool:
        """Refuse all further calls. Return False if one is still running, or if the loan had ended before."""
        if self._lifecycle.state is State.RETURNED:
            return False
        self._end(State.RETURNED)
        if self._writes.nest is not None:
            self._borrower.count_inner(self._writes.nest)
        return self._is_idle()

    def _is_idle(self) -> bool:
        return bool(self._lifecycle.token and (self._calls is None or self._calls.token))

    @property
    def outcome(self) -> Outcome:
        """Whether the function's writes were applied."""
        return self._lender.outcome if self._is_kept else Outcome.NOT_APPLIED

    @property
    def id(self) -> Timestamp:
        """The id of the group's transaction."""
        return self._lender.id

    @property
    def commit_ts(self) -> Timestamp | None:
        """The group's commit timestamp, or None if the function's writes are not committed."""
        return self._lender.commit_ts if self._is_kept else None

    async def finish_calls(self) -> None:
        """Wait for the calls that the function has left running, as `asyncio.gather` does after an error."""
        if not self._is_idle():
            with contextlib.suppress(TikvError):
                await self._wait_for_all()
                # This passes the token on.
                self._lifecycle.enter()
                self._lifecycle.leave()

    def check_loan(self) -> None:
        """Raise InvalidArgument if a savepoint of the function has undone another task's writes, as a commit would."""
        if self._writes.savepoints is not None and self.is_open:
            self._writes.savepoints.check_commit()

    def has_inner_writes(self) -> bool:
        """Return True if a transaction inside the function has written something."""
        return self._writes.nest is not None and self._writes.nest.applied > 0

    @property
    def may_assume_free(self) -> bool:
        """Whether an insert into a table may skip its read."""
        return self._lender.may_assume_free

    def assume_free(self, keys: Iterable[bytes]) -> None:
        """Record that the function inserts `keys` without a read. If one exists, the whole group runs again."""
        self._lender.assumed_free.update(keys)

    async def commit(self) -> None:
        """Raise TransactionAborted, because the writes of the other functions are in the same transaction."""
        await self.finish_calls()
        with self._lifecycle:
            self.wants_own_commit = True
            self._end(FAILED)
        raise TransactionAborted(
            "a function in a group commit cannot commit the group's transaction; nothing was written"
        )

    def _used_iterators(self) -> UsedIterators | None:
        return self._borrower.used_iterators()

    async def _wait(self, order: Lifecycle | None = None) -> None:
        # Calls may overlap inside the savepoint of a loan, because that one is around all tasks of the function.
        order = order or self._lifecycle
        if self._buffer.stages > 1:
            await super()._wait(order)
        elif not order.resume():
            await wait_for_token(order, self._backend.rt)


async def run_shared(
    db: AsyncTransactionClient,
    work: Callable[[Lender], Awaitable[None]],
    attempts: int,
    before_attempt: Callable[[], None],
) -> None:
    """Like `db.run`, with lenders. `before_attempt` is called before each one takes its timestamp."""

    def options() -> TxnOptions:
        before_attempt()
        return _options_of(db)

    # This is not recorded as a run, because the calls of a group that gives up go on alone.
    tries = Attempts(db._backend, attempts)
    await run_retried(_mixed_in(Lender, db._factories.retried), db._backend, work, (), tries, options)


def _mixed_in[TxnT: AsyncTransaction](mixin: type[TxnT], kind: type) -> type[TxnT]:
    """Return a subclass of `mixin` and of the client's transaction class `kind`, which may be an observed class."""
    return cast("type[TxnT]", _subclass((mixin, kind)))


@functools.cache
def _subclass(bases: tuple[type, ...]) -> type:
    return type("AsyncTransaction", bases, {})
