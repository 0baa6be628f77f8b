"""Values, loads and batches that several threads and event loops share.

Any number of waiters on any loop can wait for a `SharedFuture` with `Runtime.wait`. Each registers a *waker*, a
thread-safe function that wakes its own loop.

In `SingleFlight` and `Combiner`, one of the callers becomes the *leader* and does the work in its own call, because
there may be no other thread. If the leader is lost (deadline, cancellation, Ctrl-C), another caller takes over:

* `SingleFlight`: all followers wake, and one becomes leader with its own factory.
* `Combiner`: the leader's batch returns to the head of the queue, and another waiter becomes leader.

A leader also hands over when its own item is served, so no caller works for others longer than necessary. The next
leader is the waiter with the most time, because a flush ends at the leader's deadline.

Locks are never held while calling other code. `max_batch` limits the batches of a combiner; its queue is as long as the
number of callers.

The callers of a combiner are threads if its runtime has exclusive connections, otherwise tasks of one event loop. Tasks
wait for simpler futures, and one timer watches all of their deadlines. Tasks that shared a batch wake in the same turn
of the loop, and often submit again at once. So after such a batch, the next leader is chosen only at the end of the
turn. Otherwise the first task would flush alone, and all others would wait for two flushes.
"""

from collections.abc import Awaitable, Callable, Coroutine, Hashable
from contextvars import ContextVar
from functools import partial
from operator import itemgetter
from typing import Any, Final, cast

from pytikv._support.interrupts import pass_interrupt
from pytikv.errors import ClientClosed
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.timers import LazyTimer
from pytikv.rt.tracebacks import to_keep


class SharedFuture[T]:
    """A value or error, set once by any thread. Wait for it with `Runtime.wait`.

    It needs no lock, because each change is a single operation on a list or a dict.
    """

    __slots__ = ("_outcomes", "_wakers")

    def __init__(self) -> None:
        self._outcomes: list[tuple[Any, BaseException | None]] = []
        """The value and the error. If several threads set the future at once, the first entry counts."""
        self._wakers: dict[Callable[[], None], None] = {}

    def done(self) -> bool:
        """Return whether the future has a value or an error."""
        return bool(self._outcomes)

    def result(self) -> T:
        """Return the value or raise the error. Raises RuntimeError if not done."""
        if not self._outcomes:
            raise RuntimeError("the shared future is not done")
        if self._outcomes[0][1] is not None:
            raise self._outcomes[0][1]
        return cast("T", self._outcomes[0][0])

    def set_result(self, result: T) -> bool:
        """Set the value and wake all waiters. Return False, without effect, if already done."""
        return self._set((result, None))

    def set_exception(self, error: BaseException) -> bool:
        """Set an error, which every waiter raises. Return False, without effect, if already done."""
        return self._set((None, error))

    def add_waker(self, waker: Callable[[], None]) -> bool:
        """Call `waker` when done, from the thread that sets the value. Return False if already done.

        It is called once, or twice if Ctrl-C interrupts the first call. If the value is being set right now, it may be
        called although the result is False.
        """
        # In this order, either the setter finds the waker or the test finds the value.
        self._wakers[waker] = None
        if self._outcomes:
            self.remove_waker(waker)
            return False
        return True

    def remove_waker(self, waker: Callable[[], None]) -> None:
        """Remove `waker`. It may still be called if the value is being set right now."""
        self._wakers.pop(waker, None)

    def _set(self, outcome: tuple[Any, BaseException | None]) -> bool:
        if self._outcomes:
            return False
        try:
            self._outcomes.append(outcome)
            return self._wake_if_first(outcome)
        except BaseException:
            # Ctrl-C must not leave a waiter asleep.
            self._wake_if_first(outcome)
            raise

    def _wake_if_first(self, outcome: object) -> bool:
        if not self._outcomes or self._outcomes[0] is not outcome:
            return False
        for waker in self._wakers.copy():
            waker()
            self._wakers.pop(waker, None)
        return True


_ABANDONED: Final = object()
"""The result of a load whose leader was lost."""


async def settle_with[T](future: SharedFuture[T], work: Callable[[], Awaitable[T]]) -> None:
    """Give `future` the result or error of `work`. For a spawned task, which the close of its client cancels."""
    try:
        future.set_result(await work())
    except Exception as error:
        future.set_exception(error)
    finally:
        if not future.done():
            future.set_exception(ClientClosed("the client was closed"))


may_stall: Final = ContextVar("pytikv_may_stall", default=False)
"""Set while the program's code may block this thread during an await. A background task then leads in its place."""
_HANDOVER_S: Final = 1.0


async def _in_background[T](rt: Runtime, work: Callable[[], Awaitable[T]], deadline: float) -> T:
    """Return the result of `work`, which ends at `deadline`."""

    async def run(result: SharedFuture[T]) -> None:
        may_stall.set(False)
        await settle_with(result, work)

    result = SharedFuture[T]()
    rt.spawn(run(result), name="shared request")
    return await rt.wait(result, deadline + _HANDOVER_S)


class SingleFlight:
    """Runs at most one load for each key at a time. Callers that arrive meanwhile share its result."""

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._lock = mutex()
        self._flights: dict[Hashable, SharedFuture[Any]] = {}

    async def run[T](self, key: Hashable, factory: Callable[[], Coroutine[Any, Any, T]], deadline: float) -> T:
        """Return the result of `factory()`, or of a load for `key` that is already running.

        If that load's leader runs out of time or is cancelled, a follower runs its own factory. All other errors are
        raised in all callers. Raises TimeoutError at `deadline` (a value of `rt.now()`).
        """
        if may_stall.get():
            return await _in_background(self._rt, partial(self.run, key, factory, deadline), deadline)
        while True:
            own: SharedFuture[Any] = SharedFuture()
            try:
                with self._lock:
                    flight = self._flights.setdefault(key, own)
                if flight is own:
                    return await self._lead(key, own, factory, deadline)
            except BaseException:
                # Ctrl-C may have come before `_lead` began, or while it ended.
                self._remove(key, own)
                own.set_result(_ABANDONED)
                # The future may keep the exception, which references this frame.
                own = flight = SharedFuture()
                raise
            try:
                value = await self._rt.wait(flight, deadline)
            except Exception as error:
                pass_interrupt()
                # The flight keeps the error, so the frames that reference the flight would form a reference cycle.
                del flight
                to_keep(error)
                raise
            if value is not _ABANDONED:
                return cast("T", value)

    async def _lead[T](
        self, key: Hashable, flight: SharedFuture[Any], factory: Callable[[], Coroutine[Any, Any, T]], deadline: float
    ) -> T:
        result: Any = _ABANDONED
        failure: Exception | None = None
        try:
            result = await self._rt.with_deadline(factory(), deadline)
            return cast("T", result)
        except Exception as error:
            pass_interrupt()
            # After our deadline, only we have failed. An earlier timeout, such as a connection's, is everybody's error.
            if not (isinstance(error, TimeoutError) and self._rt.now() >= deadline):
                failure = error
            raise
        finally:
            self._remove(key, flight)
            if failure is not None:
                flight.set_exception(failure)
            else:
                flight.set_result(result)
            # The exception references this frame.
            del flight, failure

    def _remove(self, key: Hashable, flight: SharedFuture[Any]) -> None:
        with self._lock:
            if self._flights.get(key) is flight:
                del self._flights[key]


_LEAD: Final = object()
"""Tells a waiter to become leader."""
_UNCHOSEN: Final = object()
"""A placeholder for the leader of a busy combiner, who is chosen at the end of the loop's turn."""

type _Entry[Item] = tuple[Item, float, Any]
"""An item that waits, its deadline, and its *turn*: the future that gets its result or `_LEAD`."""

_item_of: Final = itemgetter(0)
_deadline_of: Final = itemgetter(1)


class Combiner[Item, Result]:
    """Combines items that callers submit at the same time into one `flush`, run by one of them."""

    def __init__(
        self,
        rt: Runtime,
        flush: Callable[[list[Item]], Awaitable[list[Result]] | Coroutine[Any, Any, list[Result]]],
        *,
        max_batch: int = 1024,
        keeps_time: bool = False,
    ) -> None:
        """Create a combiner.

        Args:
            rt: the runtime of the callers.
            flush: processes items and returns their results in order. It may be cancelled at the leader's deadline and
                called again with the same items. Its other errors are raised for the whole batch.
            max_batch: the largest number of items in one flush.
            keeps_time: `flush` itself ends before the deadline of its first item, the leader's, so no timer is needed.
                It must return one result for each item.
        """
        self._rt = rt
        self._flush = flush
        self._max_batch = max_batch
        self._keeps_time = keeps_time
        self._lock = mutex()
        # The entries are kept by their turns, the oldest first. A caller that leaves removes its entry.
        self._waiting: dict[Any, _Entry[Item]] = {}
        self._batch: dict[Any, _Entry[Item]] = {}
        self._leader: Any = None
        """The turn of the caller that leads or is told to. Without a leader, nobody waits."""
        self._has_threads = rt.exclusive_connections
        self._is_busy = False
        """Whether the last batch came from several tasks."""
        self._is_closed = False
        self._timer = LazyTimer(rt, self._expire)

    @property
    def waiting(self) -> int:
        """The number of callers that are not in a flush yet."""
        return len(self._waiting)

    async def submit(self, item: Item, deadline: float) -> Result:
        """Return the result for `item`. Raises what `flush` raised, or TimeoutError at `deadline`."""
        if self._has_threads and may_stall.get():
            return await _in_background(self._rt, partial(self.submit, item, deadline), deadline)
        turn: Any = None
        try:
            try:
                if self._is_busy:
                    # The callers are tasks of one loop, which need no lock.
                    turn = self._queue(item, deadline)
                else:
                    with self._lock:
                        is_alone = self._leader is None
                        if is_alone:
                            # This caller never waits, so any object of its own serves as its turn.
                            self._leader = turn = object()
                        else:
                            turn = self._queue(item, deadline)
                    if is_alone:
                        results = await self._process([item], deadline)
                        self._leave(turn)
                        return results[0]
                value: Result = await (self._rt.wait(turn, deadline) if self._has_threads else turn)
                return await self._lead(turn, deadline) if value is _LEAD else value
            except BaseException:
                self._leave(turn)
                raise
        except BaseException as error:
            # Ctrl-C may have interrupted that `_leave`.
            self._leave(turn)
            if isinstance(error, RuntimeError):
                self._rt.check_loop()
            raise

    def close(self) -> None:
        """Cancel the deadline timer now, or when the last waiting caller has left, so that it does not stay armed."""
        self._is_closed = True
        if self._leader is None:
            self._timer.cancel()

    def _queue(self, item: Item, deadline: float) -> Any:
        """Let an item wait for a leader, and return its turn."""
        turn: Any
        if self._has_threads:
            turn = SharedFuture()
        else:
            turn = self._rt.create_future()
            if deadline < self._timer.when:
                self._timer.want(deadline)
            if self._leader is None:
                self._rt.call_soon(partial(self._leave, _UNCHOSEN))
                self._leader = _UNCHOSEN
        self._waiting[turn] = item, deadline, turn
        return turn

    def _expire(self, now: float) -> float | None:
        """End the waits of tasks whose deadline has passed. Return the next deadline."""
        entries = (self._batch | self._waiting).values()
        for _, deadline, turn in entries:
            if deadline <= now and not turn.done():
                turn.set_exception(TimeoutError())
        return min((deadline for _, deadline, _ in entries if deadline > now), default=None)

    def _process(self, items: list[Item], deadline: float) -> Awaitable[list[Result]]:
        if self._keeps_time:
            return self._flush(items)
        return self._rt.with_deadline(self._flush_checked(items), deadline)

    async def _flush_checked(self, items: list[Item]) -> list[Result]:
        results = await self._flush(items)
        if len(results) != len(items):
            raise RuntimeError(f"flush returned {len(results)} results for {len(items)} items")
        return results

    async def _lead(self, own: Any, deadline: float) -> Result:
        """Flush the waiting items. `own` is the leader's turn, which is done."""
        batch = self._take(own)
        try:
            results = await self._process(list(map(_item_of, batch)), deadline)
        except Exception as error:
            pass_interrupt()
            # After the leader's deadline, only the leader has failed.
            if not (isinstance(error, TimeoutError) and self._rt.now() >= deadline):
                for _, _, turn in batch:
                    if not turn.done():
                        turn.set_exception(error)
            raise
        for (_, _, turn), result in zip(batch, results, strict=True):
            if not turn.done():
                turn.set_result(result)
        self._batch = {}
        self._leave(own)
        return results[0]

    def _take(self, own: Any) -> list[_Entry[Item]]:
        """Return the leader's own entry, and after it the oldest of the others."""
        with self._lock:
            batch = {own: self._waiting[own]} | self._waiting
            left = {turn: batch.pop(turn) for turn in list(batch)[self._max_batch :]}
            self._batch, self._waiting = batch, left
            self._is_busy = len(batch) > 1 and not self._has_threads
            return list(batch.values())

    def _leave(self, turn: Any) -> None:
        """Remove a caller. If it leads, pass the lead to the waiter with the latest deadline. May be called again."""
        with self._lock:
            self._waiting.pop(turn, None)
            if turn is self._leader:
                if self._batch:
                    # Those of the batch that still wait return to the head of the queue.
                    unserved = {other: entry for other, entry in self._batch.items() if not other.done()}
                    self._waiting, self._batch = unserved | self._waiting, {}
                self._leader = max(self._waiting.values(), key=_deadline_of)[2] if self._waiting else None
            else:
                self._batch.pop(turn, None)
            leader = self._leader
            is_due = leader in self._waiting
        # A leader whose turn is done was told already, or is leaving and passes the lead on by itself.
        if is_due and not leader.done():
            leader.set_result(_LEAD)
        elif leader is None and self._is_closed:
            self._timer.cancel()
