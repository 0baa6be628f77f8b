"""`GroupCommit`, which finds the queue of a call, and starts and ends the background task of each queue."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Hashable, Iterator
from typing import Any, NamedTuple, TypeVar, TypeVarTuple, Unpack, cast

from pytikv._interrupts import ignore_timeout
from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.calls.current import context, current_context
from pytikv.client.arguments import check_count, check_seconds
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, check_keywords, core_of, runtime_of
from pytikv.errors import ClientClosed, InvalidArgument, WrongType
from pytikv.model.patterns.group_commit.call import Call
from pytikv.model.patterns.group_commit.committer import Committer
from pytikv.model.patterns.group_commit.queue import Limits, Queue
from pytikv.rt.forks import in_child, notice_fork
from pytikv.rt.locks import mutex

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class _QueueKey(NamedTuple):
    """What the calls of a group have in common: their key, and the settings by which a store treats their commit."""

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
        """Forget the calls of the parent, which never end in a forked child."""
        self._queues = {}

    def run(self, fn: Callable[[Any, Unpack[Ts]], T], *args: *Ts, key: Hashable = None) -> T:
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
            check_keywords(fn, args, (), key=key)
        if isinstance(self._db, AsyncTransactionClient):
            return cast("T", self._run_async(fn, args, key))
        notice_fork()
        call = Call(self._db, fn, args, self._limits)
        with self._queued(call, _queue_key(key)) as queue:
            return cast("T", call.run_alone() if queue is None else call.run_in_thread(queue, runtime_of(self._db)))

    async def _run_async(self, fn: Callable[..., Any], args: tuple[Any, ...], key: Hashable) -> Any:
        notice_fork()
        backend_of(core_of(self._db)).rt.check_loop()
        call = Call(self._db, fn, args, self._limits)
        with self._queued(call, _queue_key(key)) as queue:
            return await (call.run_alone() if queue is None else call.run_in_task(queue))

    @contextlib.contextmanager
    def _queued(self, call: Call, key: _QueueKey) -> Iterator[Queue | None]:
        """Keep a call in the queue of its key. The first call makes the queue, gets None, and runs alone."""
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
