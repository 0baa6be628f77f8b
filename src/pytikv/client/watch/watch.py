"""The watch that users iterate, for asyncio. It reads what its `Feed` has put into the inbox."""

import warnings
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from types import TracebackType
from typing import Any, Final, Protocol, cast

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.current import current_deadline
from pytikv.client.arguments import check_seconds
from pytikv.client.lifetime import Connection
from pytikv.client.watch.changes import Change, ChangeSet, Committed, Lag
from pytikv.client.watch.feed import Feed
from pytikv.client.watch.inbox import Batch, changes_of
from pytikv.client.watch.options import WatchPlan
from pytikv.errors import ClientClosed, DeadlineExceeded, InvalidArgument, WatchBroken, WrongType
from pytikv.rt.forks import FORKED, notice_fork
from pytikv.types import Timestamp

_MAX_WAIT_S: Final = 3600.0


class Handled(Protocol):
    """A change, a transaction or a progress mark."""

    @property
    def resume_ts(self) -> int:
        """The position after it."""
        ...


class AsyncWatch[C: Committed]:
    """The changes of a range, returned by `watch`. It has one reader at a time; anybody may call `close`.

    The loop ends only with `close`, or with an error: SnapshotTooOld after a restore, or if garbage collection removed
    changes that were not delivered yet; WatchBroken, UnsupportedByServer, ClientClosed, or DeadlineExceeded inside
    `pytikv.deadline`. The watch recovers from all other failures by itself, and `lag` shows what it waits for.
    """

    def __init__(self, connection: Connection, plan: WatchPlan, start: Callable[[], Coroutine[Any, Any, Feed]]) -> None:
        """For internal use: call `watch` instead."""
        self._connection = connection
        self._rt = connection.rt
        self._plan = plan
        self._start = start
        self._started: Feed | None = None
        self._is_closed = False
        self._batch: Batch | None = None
        self._ready: deque[C] = deque()
        """The changes of `_batch` that were not returned yet."""
        self._position = 0

    def __del__(self) -> None:
        if self._started is not None and not self._is_closed and self._connection.is_open:
            self._started.abandon()
            warnings.warn("a pytikv watch was not closed", ResourceWarning, source=self, stacklevel=2)

    def __await__(self) -> Generator[Any, None, AsyncWatch[C]]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> AsyncWatch[C]:
        if self._started is None and not self._is_closed:
            self._check_client()
            feed = await self._start()
            if self._started is not None:
                # Another task has entered the watch in the meantime.
                feed.abandon()
                return self
            self._started, self._position = feed, feed.start_ts
            if self._is_closed or not self._connection.is_open:
                feed.abandon()
                self._check_client()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    def __aiter__(self) -> AsyncWatch[C]:
        return self

    async def __anext__(self) -> C:
        if self._has_ready() or await self._fill(None):
            return self._pop()
        raise StopAsyncIteration

    @property
    def start_ts(self) -> Timestamp:
        """The timestamp after which the changes begin."""
        return Timestamp(self._feed.start_ts)

    @property
    def resume_ts(self) -> Timestamp:
        """The position after all changes that were returned so far. It also advances while no changes arrive."""
        return Timestamp(self._position or self._feed.start_ts)

    @property
    def lag(self) -> Lag:
        """How far the watch is behind, and why. Reading this property sends no request."""
        feed = self._feed
        try:
            oldest: int | None = self._ready[0].commit_ts
        except IndexError:
            oldest = feed.inbox.oldest(self._batch)
        return feed.lag(oldest)

    async def poll(self, timeout: float = 0.0) -> C | None:
        """Return the next change, or None if none comes within `timeout` seconds or the watch is closed."""
        check_seconds("timeout", timeout)
        return self._pop() if self._has_ready() or await self._fill(timeout) else None

    def transactions(self) -> AsyncIterator[ChangeSet[C]]:
        """Return the changes grouped by transaction, in commit order.

        With the option `progress`, the watch yields an empty set whenever nothing has changed for that many seconds.
        Raises InvalidArgument for a watch with `ordered=False`.
        """
        self._check_ordered()
        return _Transactions(self)

    async def done(self, handled: Handled | None = None) -> None:
        """Confirm a change, a transaction or a progress mark, and all before it. None: all that were returned.

        Call this after you have stored its `resume_ts`. The GC barrier of `keep` then advances to that timestamp: at
        once, or after a second if the barrier has just moved. Without `keep`, nothing happens.
        """
        keeper, position = self._feed.keeper, self._position if handled is None else getattr(handled, "resume_ts", None)
        if not isinstance(position, int):
            raise WrongType(f"done() takes a Change or a ChangeSet from this watch, not {type(handled).__name__}")
        if position > self._position:
            raise InvalidArgument(f"the watch has not reached the position {int(position)}")
        self._check_client()
        if keeper is not None and (keeper.confirm(position) or self._is_closed):
            await keeper.store()

    async def close(self) -> None:
        """End the watch. A loop that waits for a change ends at once. The barrier of `keep` stays until it expires."""
        if (feed := self._stop()) is not None:
            await feed.close()

    def _stop(self) -> Feed | None:
        """End the loop without waiting. Return the feed, unless there is none or the client has closed it."""
        notice_fork()
        self._is_closed = True
        if self._started is None or not self._connection.is_open:
            return None
        self._started.stop()
        return self._started

    @property
    def _feed(self) -> Feed:
        if self._started is None:
            raise InvalidArgument("the watch has not begun: use it in an `async with` statement, or await it")
        return self._started

    def _needed_ts(self) -> int | None:
        """Return the position after which the reader still needs the changes, for an embedded store's collection."""
        if self._is_closed or not self._connection.is_open:
            return None
        return self._position or self._plan.start_ts

    def _check_client(self) -> None:
        notice_fork()
        if not self._connection.is_open:
            raise ClientClosed("the watch's client was closed" if self._connection.inheritance is None else FORKED)

    def _check_ordered(self) -> None:
        if not self._plan.ordered:
            raise InvalidArgument("transactions() needs an ordered watch: remove ordered=False")

    def _has_ready(self) -> bool:
        notice_fork()
        return bool(self._ready) and not self._is_closed and self._connection.is_open

    def _pop(self) -> C:
        change = self._ready.popleft()
        self._position = change.resume_ts
        return change

    def _pop_transaction(self) -> ChangeSet[C]:
        """Return the next transaction, or a progress mark if no change is ready."""
        ready = self._ready
        if not ready:
            position = Timestamp(self._position)
            return ChangeSet((), position, position, position)
        changes = [last := ready.popleft()]
        while ready and ready[0].start_ts == last.start_ts and ready[0].commit_ts == last.commit_ts:
            changes.append(last := ready.popleft())
        self._position = last.resume_ts
        return ChangeSet(tuple(changes), last.commit_ts, last.resume_ts, last.start_ts, last.source)

    async def _fill(self, timeout: float | None) -> bool:
        """Wait until a change is ready. Return False after `timeout` seconds, or if the watch is closed."""
        rt, ambient = self._rt, current_deadline()
        until = float("inf") if timeout is None else rt.now() + timeout
        if not rt.exclusive_connections:
            # A reader that never has to wait must not keep the feed and other tasks from running.
            await rt.sleep(0)
        while not self._is_closed:
            self._check_client()
            inbox = self._feed.inbox
            # The flag is read first, because batches may be added until it is set.
            is_ended = inbox.is_ended
            if self._take():
                return True
            if is_ended and not self._is_closed:
                raise self._explained(inbox.error)
            if rt.now() >= until:
                return False
            if ambient is not None and rt.now() >= ambient:
                raise DeadlineExceeded("no change arrived before the deadline; the watch is still open")
            if (arrival := inbox.arrival()) is not None:
                with ignore_timeout():
                    await rt.wait(arrival, min(until, rt.now() + _MAX_WAIT_S, ambient or until))
        return False

    def _block(self) -> bool:
        """Block the thread until changes arrive, and return whether they did. After False, the caller uses `_fill`."""
        if self._is_closed or not self._connection.is_open or current_deadline() is not None:
            return False
        if not self._take():
            self._feed.inbox.block(_MAX_WAIT_S)
            self._take()
        return self._has_ready()

    def _take(self) -> bool:
        """Take the next batch that has changes, if there is one."""
        plan, inbox = self._plan, self._feed.inbox
        while not self._ready:
            batch = inbox.after(self._batch)
            if not batch.versions:
                self._batch, self._position = None, max(self._position, batch.position)
                return False
            changes = changes_of(
                batch, plan.prefix_bytes, ordered=plan.ordered, skip_source=plan.skip_source, hidden=plan.hidden_prefix
            )
            self._batch, self._ready = batch, self._converted(changes)
        return True

    def _converted(self, changes: deque[Change]) -> deque[C]:
        """Return the changes of a batch as the reader gets them. The watch of a table overrides this."""
        return cast("deque[C]", changes)

    def _explained(self, error: Exception | None) -> Exception:
        if isinstance(error, WatchBroken):
            error.resume_ts = self.resume_ts
        return error or ClientClosed("the client was closed")


class _Transactions[C: Committed]:
    """The iterator of `AsyncWatch.transactions`. Unlike a generator, it survives a cancelled wait."""

    def __init__(self, watch: AsyncWatch[C]) -> None:
        self._watch = watch

    def __aiter__(self) -> _Transactions[C]:
        return self

    async def __anext__(self) -> ChangeSet[C]:
        watch = self._watch
        if not watch._has_ready():
            await watch._fill(watch._plan.progress)
        if watch._is_closed:
            raise StopAsyncIteration
        return watch._pop_transaction()
