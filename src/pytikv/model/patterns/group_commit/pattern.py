"""`GroupCommit`, with the caller's side of each call (`Call`) and the background task of a queue (`Committer`)."""

import collections
import contextlib
import contextvars
import logging
import math
from collections.abc import Callable, Hashable, Iterator
from typing import Any, Final, NamedTuple, Unpack, cast

from pytikv._support.interrupts import ignore_timeout, pass_interrupt
from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.calls.context import NOBODY
from pytikv.calls.current import context, current_context, current_deadline, deadline, end_of_call, seconds_of_call
from pytikv.calls.outcome import count_writes, may_retry, settle
from pytikv.client.arguments import check_count, check_seconds
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.blocking.client import Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    backend_of,
    check_keywords,
    core_of,
    own_store,
    read_ahead,
    runtime_of,
    snapshot_at,
    was_committed,
)
from pytikv.client.txn.for_tables.lending import Borrower, Lender, SharedTransaction, run_shared
from pytikv.client.txn.retries.arguments import awaitable_result, plain_result
from pytikv.errors import (
    ClientClosed,
    CommitUndetermined,
    DeadlineExceeded,
    InvalidArgument,
    KeyExists,
    Outcome,
    TikvError,
    TransactionTooLarge,
    WriteConflict,
    WrongType,
)
from pytikv.model.patterns.group_commit.queue import Group, Limits, Member, Queue, Signal
from pytikv.observe.redaction import containing, quote_error
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.forks import in_child, notice_fork
from pytikv.rt.locks import mutex, release_leaked


class _QueueKey(NamedTuple):
    """What all calls of a group must share: their key, and the request settings that apply to their commit."""

    key: Hashable
    user_token: Any = None
    resource_group: str | None = None
    priority: str | None = None


class GroupCommit:
    """Lets the calls that wait for one busy row share a transaction and its commit.

    Use one object for all threads or tasks of a client. The transactions are optimistic and serializable. A group takes
    no further call once it has reached one of its limits, and never waits for one.

    Args:
        db: The client.
        max_calls: Number of calls in a group.
        max_bytes: Size of the keys and values that a group has written.
        max_seconds: Time for which the functions of a group have run.
    """

    def __init__(
        self,
        db: TransactionClient | AsyncTransactionClient,
        *,
        max_calls: int = 128,
        max_bytes: int = 256 << 10,
        max_seconds: float = 0.1,
    ) -> None:
        if not isinstance(db, (TransactionClient, AsyncTransactionClient)):
            raise WrongType(f"GroupCommit needs a transaction client, not {type(db).__name__}")
        check_count("max_calls", max_calls, low=1)
        check_count("max_bytes", max_bytes, low=1)
        if not 0.001 <= check_seconds("max_seconds", max_seconds) <= 10:
            raise InvalidArgument(f"max_seconds must be from 0.001 to 10, not {max_seconds}")
        self._db = db
        self._limits = Limits(max_calls, max_bytes, max_seconds)
        self._mutex = mutex()
        self._queues: dict[_QueueKey, Queue] = {}
        in_child(self, GroupCommit._leave_to_parent)

    def _leave_to_parent(self) -> None:
        """In a forked child, forget the parent's queues, whose calls will never finish here."""
        self._queues = {}

    def run[*Ts, T](self, fn: Callable[[Any, Unpack[Ts]], T], *args: *Ts, key: Hashable = None) -> T:
        """Run `fn(txn, *args)` in this thread or task, and return its result or raise its error after the commit.

        Calls with equal keys may share a transaction, in which each function has a savepoint. The results are those of
        some serial order. As with `db.run`, `fn` may run several times, and no attempt starts after `timeout`.

        Raises:
            DeadlineExceeded: The time ran out, and the call has written nothing.
            CommitUndetermined: A response was lost, or a deadline passed during the commit.
            Overloaded: 100,000 calls with this key are waiting.
            InvalidArgument: The call was made inside the block of another transaction.
        """
        if not callable(fn):
            raise WrongType(f"run needs a function, fn(txn, *args), not {type(fn).__name__}")
        if key is not None:
            check_keywords(fn, args, {}, self._db.config.strict, key=key)
        if isinstance(self._db, AsyncTransactionClient):
            return cast("T", self._run_async(fn, args, key))
        notice_fork()
        call = Call(self._db, fn, args, self._limits)
        try:
            with self._queued(call, _queue_key(key)) as queue:
                return cast("T", call.run_alone() if queue is None else call.run_in_thread(queue, runtime_of(self._db)))
        except BaseException as error:
            release_leaked(error)
            raise

    async def _run_async(self, fn: Callable[..., Any], args: tuple[Any, ...], key: Hashable) -> Any:
        notice_fork()
        backend_of(core_of(self._db)).rt.check_loop()
        call = Call(self._db, fn, args, self._limits)
        with self._queued(call, _queue_key(key)) as queue:
            return await (call.run_alone() if queue is None else call.run_in_task(queue))

    @contextlib.contextmanager
    def _queued(self, call: Call, key: _QueueKey) -> Iterator[Queue | None]:
        """Keep `call` in the queue of `key` during the block. The first call creates the queue, and gets None.

        None tells the call to run alone, so an uncontended call needs no background task.
        """
        if current_block() and surrounding_transactions():
            raise InvalidArgument(
                "GroupCommit.run was called inside the block of another transaction, which the group might wait for. "
                "Nothing was written: pass that transaction to the function, or make the call outside the block. "
                "Start an independent task with create_task(..., context=contextvars.Context())"
            )
        queue, is_first = None, False
        try:
            with self._mutex:
                is_first = key not in self._queues
                queue = self._queues[key] = Queue(self._limits) if is_first else self._queues[key]
                if not is_first:
                    self._join(call, key, queue)
            yield None if is_first else queue
        finally:
            if queue is not None and is_first:
                self._end_first_call(key, queue)
            elif queue is not None:
                call.leave(queue)

    def _join(self, call: Call, key: _QueueKey, queue: Queue) -> None:
        queue.join(call.member)
        if not queue.has_committer:
            rt = backend_of(core_of(self._db)).rt
            # The task works for all calls, so it must not inherit this caller's deadline, block or trace.
            contextvars.Context().run(rt.spawn, self._serve(key, queue), name="group commit")
            queue.has_committer = True

    def _end_first_call(self, key: _QueueKey, queue: Queue) -> None:
        queue.first_call.set_result(None)
        with self._mutex:
            if not queue.has_committer:
                self._drop(key, queue)

    def _drop(self, key: _QueueKey, queue: Queue) -> None:
        if self._queues.get(key) is queue:
            del self._queues[key]

    # --- in the background --------------------------------------------------------------------------------------------

    async def _serve(self, key: _QueueKey, queue: Queue) -> None:
        """Commit groups until the queue is empty."""
        db = core_of(self._db)
        try:
            rt = backend_of(db).rt
            # A group would conflict with the first call, but must not be stuck behind it.
            with ignore_timeout():
                await rt.wait(queue.first_call, rt.now() + self._limits.seconds)
            with _context_of(key):
                while not self._drop_if_empty(key, queue):
                    await Committer(db, queue).run()
        except ClientClosed:
            # Each waiting call gets this error from its own attempt.
            pass
        finally:
            with self._mutex:
                self._drop(key, queue)
            queue.dismiss()

    def _drop_if_empty(self, key: _QueueKey, queue: Queue) -> bool:
        with self._mutex:
            is_empty = not queue.waiting
            if is_empty:
                self._drop(key, queue)
            return is_empty


def _queue_key(key: Hashable) -> _QueueKey:
    try:
        hash(key)
    except TypeError as error:
        raise WrongType(f"key must be hashable, such as a string or a tuple of ids: {error}") from None
    whose = current_context()
    if whose is None:
        return _QueueKey(key)
    return _QueueKey(key, whose.user_token, whose.resource_group, whose.priority)


def _context_of(key: _QueueKey) -> context:
    token = None if key.user_token is None else key.user_token.reveal()
    return context(user_token=token, resource_group=key.resource_group, priority=key.priority)


# --- call -------------------------------------------------------------------------------------------------------------

_POLL_S: Final = 0.05


class Call:
    """One call of `GroupCommit.run`. Belongs to its thread or task."""

    def __init__(
        self,
        db: TransactionClient | AsyncTransactionClient,
        fn: Callable[..., Any],
        args: tuple[Any, ...],
        limits: Limits,
    ) -> None:
        self._backend = backend = backend_of(core_of(db))
        self._fn = fn
        self._args = args
        self._borrower = Borrower(db, fn, args)
        now, deadline, context = backend.rt.now(), current_deadline(), current_context() or NOBODY
        self._until = end_of_call(now, backend.config)
        self.member = Member(now, math.inf if deadline is None else deadline, limits.calls, context)
        self._result: Any = None
        self._error: Exception | None = None

    def run_alone(self) -> Any:
        """Run the function in its own transaction, as `db.run` does."""
        return self._borrower.run_alone()

    async def run_in_task(self, queue: Queue) -> Any:
        """Run the function whenever `queue` signals its turn, and return its result after the commit."""
        while (signal := await self._next_signal(queue)) is Signal.RUN:
            txn = self._borrow()
            try:
                self._result = await awaitable_result(self._fn(txn, *self._args))
                txn.check_loan()
            except Exception as error:
                pass_interrupt()
                self._error = error
            await txn.finish_calls()
            self._give_back(queue, txn)
        return await self.run_alone() if signal is Signal.RUN_ALONE else self._committed_result()

    def run_in_thread(self, queue: Queue, rt: CallerRuntime) -> Any:
        """Like `run_in_task`, for a blocking client."""
        while (signal := self._block_for_signal(queue, rt)) is Signal.RUN:
            txn = self._borrow()
            try:
                self._result = plain_result(self._fn(Transaction(txn, rt), *self._args))
            except Exception as error:
                pass_interrupt()
                self._error = error
            self._give_back(queue, txn)
        return self.run_alone() if signal is Signal.RUN_ALONE else self._committed_result()

    def leave(self, queue: Queue) -> bool:
        """Remove the call from `queue` and from its group. Return True if its writes may have been committed."""
        # The traceback of the error refers to this object.
        self._error = None
        may_be_applied = queue.leave(self.member, self._backend.rt.now()) is not Outcome.NOT_APPLIED
        count_writes(may_be_applied)
        return may_be_applied

    # --- the function's turn ------------------------------------------------------------------------------------------

    def _borrow(self) -> SharedTransaction:
        assert self.member.group is not None
        self._borrower.prepare_attempt()
        self._error = None
        self.member.loan = self.member.group.txn.lend(self._borrower)
        return self.member.loan

    def _give_back(self, queue: Queue, txn: SharedTransaction) -> None:
        error = self._error
        self.member.has_failed = error is not None
        needs_retry = error is not None and (may_retry(error, None) or isinstance(error, TransactionTooLarge))
        must_leave = needs_retry or txn.wants_own_commit
        queue.finish(self.member, self._backend.rt.now(), stays=not must_leave)

    def _committed_result(self) -> Any:
        if self._error is not None:
            raise self._error
        return self._result

    # --- waiting ------------------------------------------------------------------------------------------------------

    def _block_for_signal(self, queue: Queue, rt: CallerRuntime) -> Signal:
        try:
            return rt.run(self._next_signal(queue))
        except TikvError as error:
            # Another thread may have closed the client during the commit.
            settle(error, self.leave(queue))
            raise

    async def _next_signal(self, queue: Queue) -> Signal:
        """Wait for RUN, RUN_ALONE or COMMITTED, and return it. Raises DeadlineExceeded and CommitUndetermined."""
        member = self.member
        await self._wait()
        signal = member.signal.result() if member.signal.done() else None
        if signal is Signal.UNDETERMINED:
            assert member.group is not None
            cause = member.group.lost_commit or quote_error(ClientClosed("the client was closed"))
            raise containing(CommitUndetermined(f"the commit of this call's group may have happened: {cause}"), cause)
        if signal is Signal.COMMITTED or (signal is not None and self._backend.rt.now() < self._until):
            return signal
        raise self._timed_out(queue)

    async def _wait(self) -> None:
        rt, member = self._backend.rt, self.member
        with ignore_timeout():
            await rt.wait(member.signal, self._until)
            return
        # As in `run`, only a deadline cuts a running attempt short. Its commit has the time of a further call.
        last = min(member.deadline, rt.now() + seconds_of_call(self._backend.config))
        while member.group is not None and not member.signal.done() and rt.now() < last:
            with ignore_timeout():
                await rt.wait(member.signal, min(last, rt.now() + _POLL_S))

    def _timed_out(self, queue: Queue) -> TikvError:
        text = f"the time ran out after {self._backend.rt.now() - self.member.began:.3g} s"
        if self.leave(queue):
            return CommitUndetermined(f"{text}, during the commit of this call's group, which may have happened")
        text += " of waiting for a group commit, and the call has written nothing"
        if not isinstance(self._error, TikvError):
            return DeadlineExceeded(text)
        last_error = quote_error(self._error)
        return containing(DeadlineExceeded(f"{text}. Its last attempt raised: {last_error}"), last_error)


# --- committer --------------------------------------------------------------------------------------------------------
# Begins and commits the transactions of one queue. It runs in the background, and calls no application code.

logger: Final = logging.getLogger("pytikv")

ATTEMPTS: Final = 8
"""The attempts of a group. If it still conflicts, one of its calls may be unable to commit, so all run alone."""
MAX_DELAY_S: Final = 1.0
"""The longest time for which one function or one commit may delay the other calls."""
_SLOW_COMMIT: Final = 4
"""On a slow link, a commit may instead take this many times as long as the previous one."""


class Committer:
    """Commits the calls at the head of a queue, with retries. Each attempt forms a new group."""

    def __init__(self, db: AsyncTransactionClient, queue: Queue) -> None:
        self._db = db
        self._rt = backend_of(db).rt
        self._queue = queue
        self._longest_s = backend_of(db).config.timeout / 4
        self._max_delay_s = min(MAX_DELAY_S, self._longest_s)
        self._is_embedded = own_store(backend_of(db)) is not None
        self._last_number = 0
        self._conflicted: list[Member] | None = None
        self._keys_to_read, queue.keys_to_read = queue.keys_to_read, ()

    async def run(self) -> None:
        """Commit one group. If all attempts fail, tell the affected calls to run alone."""
        try:
            await run_shared(self._db, self._attempt, ATTEMPTS, self._note_arrivals)
        except TikvError as error:
            logger.debug("the calls of a group commit go on alone: %s", error)
            self._queue.dismiss(self._conflicted)

    def _note_arrivals(self) -> None:
        self._last_number = self._queue.last_number

    async def _attempt(self, txn: Lender) -> None:
        queue = self._queue
        if self._keys_to_read:
            # No insert may assume anything now, or a steady share of duplicates could fail every group.
            txn.may_assume_free = False
            with contextlib.suppress(TikvError), deadline(self._max_delay_s):
                await read_ahead(txn, self._keys_to_read)
        group = queue.open(txn, self._last_number, self._rt.now())
        try:
            await self._wait_for_functions(group)
            if queue.begin_commit(group):
                await self._commit(group)
        finally:
            if txn.outcome is Outcome.NOT_APPLIED:
                queue.dissolve(group, queue.limits.calls)
            else:
                queue.announce(group, Signal.COMMITTED if txn.outcome is Outcome.APPLIED else Signal.UNDETERMINED)

    async def _wait_for_functions(self, group: Group) -> None:
        """Wait until the group is closed, or until a slow function has delayed the other calls for too long."""
        began, seconds = self._rt.now(), self._queue.limits.seconds
        with ignore_timeout():
            await self._rt.wait(group.closed, began + seconds)
            return
        # The other calls need the rest of their time for a second attempt.
        halfway = [(began + member.deadline) / 2 for member in tuple(group.members)]
        with ignore_timeout():
            await self._rt.wait(group.closed, min([began + seconds + self._max_delay_s, *halfway]))
        while group.running is not None and not (group.closed.done() or group.members or self._queue.waiting):
            with ignore_timeout():
                await self._rt.wait(group.closed, self._rt.now() + seconds)

    async def _commit(self, group: Group) -> None:
        queue, began = self._queue, self._rt.now()
        max_delay_s = max(self._max_delay_s, _SLOW_COMMIT * queue.commit_s)
        # An embedded store cannot tell afterwards what became of a commit that was cut short.
        if self._is_embedded:
            max_delay_s = max(max_delay_s, self._longest_s)
        try:
            with deadline(max_delay_s), _common_context(list(group.members)):
                await group.txn.check_undone_inserts()
                await group.txn.commit()
        except WriteConflict as error:
            self._conflicted = list(group.members)
            if queue.is_new_conflict(error.key) and _is_about_one_call(error, self._conflicted):
                await self._shrink_unless_shared_key_changed(group.txn, self._conflicted, error)
            raise
        except KeyExists as error:
            queue.keys_to_read = group.txn.assumed_free
            if error.key in group.txn.assumed_free:
                queue.dissolve(group, queue.limits.calls)
            else:
                await self._separate_duplicates(group)
        except TikvError as error:
            # Halving would wait again at each step, for example for the lock on one call's row.
            was_slow = self._rt.now() - began >= max_delay_s / 2
            await self._recover(group, error, largest_group=0 if was_slow else len(group.members) // 2)
        queue.commit_s = min(self._rt.now() - began, max_delay_s)

    async def _shrink_unless_shared_key_changed(self, txn: Lender, members: list[Member], error: WriteConflict) -> None:
        """After a conflict on the key of one call, halve the next group if a smaller one might have committed.

        A store names only one conflicting key. If two processes number their entries with a shared counter, that may be
        the key of an entry, although a group of any size conflicts on the counter.
        """
        writers = collections.Counter(key for member in members for key in member.keys)
        shared = [key for key, count in writers.items() if count > 1]
        changed: list[bytes] = []
        if shared:
            # Later commits are no cause. They follow every failed attempt on a busy row.
            moments = txn.start_ts, error.conflict_commit_ts or None
            with contextlib.suppress(TikvError), deadline(self._max_delay_s):
                reads = [snapshot_at(backend_of(txn), ts).batch_get(shared) for ts in moments]
                before, after = await gather_parts(self._rt, *reads)
                changed = [key for key in shared if before.get(key) != after.get(key)]
        if changed:
            # The retry waits for this key and locks it.
            error.key = max(changed, key=writers.__getitem__)
        else:
            self._queue.group_size = len(members) // 2

    async def _separate_duplicates(self, group: Group) -> None:
        """After KeyExists, find all calls that inserted an existing key, and make them run alone."""
        members, taken = list(group.members), set[bytes]()
        with contextlib.suppress(TikvError), deadline(self._max_delay_s):
            taken.update(await self._db.snapshot().batch_get(group.txn.inserted_keys()))
        duplicates = [member for member in members if not taken.isdisjoint(member.keys)]
        self._queue.dissolve(group, len(members) if duplicates else len(members) // 2)
        self._queue.dismiss(duplicates)

    async def _recover(self, group: Group, error: TikvError, largest_group: int) -> None:
        """Find out whether a commit that raised `error` took effect, and dissolve the group if it did not."""
        group.lost_commit = quote_error(error)
        if isinstance(error, CommitUndetermined):
            await was_committed(group.txn, error)
        if group.txn.outcome is Outcome.NOT_APPLIED:
            self._queue.dissolve(group, largest_group)


def _common_context(members: list[Member]) -> context:
    """Return the request context for a commit: the tenant and source of `members`, where they all agree."""
    tenant_id = _common({member.context.tenant_id for member in members})
    request_source = _common({member.context.request_source for member in members})
    return context(tenant_id=tenant_id, request_source=request_source)


def _common(values: set[str | None]) -> str | None:
    return values.pop() if len(values) == 1 else None


def _is_about_one_call(error: WriteConflict, members: list[Member]) -> bool:
    """Return True if at most one call wrote the conflicting key, so that a smaller group may conflict less."""
    if len(members) < 2 or getattr(error, "key_range", None) is not None:
        return False
    return sum(error.key in member.keys for member in members) <= 1
