"""Limits the number of concurrent requests to one address, with a bounded queue.

A request takes a free slot without a lock. If no slot is free, the request waits in order of arrival, until its
deadline or for `max_queue_s`, and is then refused; if the queue is full, at once. A released slot goes to the request
that has waited longest. A waiter that times out or is cancelled leaves the queue, and passes on a slot that it has just
got.

`resize` changes the number of slots. New slots go to waiters first, and surplus slots are removed when they are
released.

Works across threads and event loops: waiters use `rt.shared.SharedFuture`, and the free slots are the items of a list,
whose `append` and `pop` are atomic. Two checks ensure that nobody waits while a slot is free: a new waiter looks for a
slot after joining the queue, and a release looks at the queue after returning its slot.
"""

from __future__ import annotations

from collections import OrderedDict

from pytikv._interrupts import is_interrupt
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

__all__ = ["Bulkhead", "QueueFull", "QueueTimeout"]


class QueueFull(Exception):
    """The queue is full. Internal."""


class QueueTimeout(Exception):
    """No slot became free in time. Internal."""


class Bulkhead:
    """The slots of one address."""

    __slots__ = ("_lock", "_max_queue", "_max_queue_s", "_rt", "_surplus", "_waiters", "free", "limit", "take")

    def __init__(self, rt: Runtime, limit: int, *, max_queue: int, max_queue_s: float) -> None:
        self.limit = limit
        """Number of slots."""
        self._rt = rt
        self._max_queue = max_queue
        self._max_queue_s = max_queue_s
        self.free = [None] * limit
        """One item for each free slot."""
        self.take = self.free.pop
        """Takes a slot, or raises IndexError. A faster `try_enter`."""
        self._surplus = 0  # slots that are removed when they are released
        self._waiters: OrderedDict[SharedFuture[Exception | None], None] = OrderedDict()
        self._lock = mutex()

    @property
    def in_flight(self) -> int:
        """Number of running requests."""
        return self.limit + self._surplus - len(self.free)

    @property
    def queued(self) -> int:
        """Number of waiting requests."""
        return len(self._waiters)

    def try_enter(self) -> bool:
        """Take a slot if one is free."""
        try:
            self.take()
        except IndexError:
            return False
        return True

    async def enter(self, deadline: float, *, is_patient: bool = False) -> None:
        """Wait for a slot. Raises QueueFull, QueueTimeout, or the error given to `refuse_waiters`.

        With `is_patient`, only the deadline limits the wait, not the length of the queue or `max_queue_s`.
        """
        turn: SharedFuture[Exception | None] = SharedFuture()
        with self._lock:
            if len(self._waiters) >= self._max_queue and not is_patient:
                raise QueueFull
            self._waiters[turn] = None
            if self.try_enter():
                del self._waiters[turn]
                return
        until = deadline if is_patient else min(deadline, self._rt.now() + self._max_queue_s)
        try:
            refusal = await self._rt.wait(turn, until)
        except BaseException as error:
            self._withdraw(turn)
            if isinstance(error, TimeoutError) and not is_interrupt(error):
                raise QueueTimeout from None
            raise
        if refusal is not None:
            raise refusal

    def _withdraw(self, turn: SharedFuture[Exception | None]) -> None:
        with self._lock:
            if self._waiters.pop(turn, self) is not self:
                return
        # A waiter that has just got a slot must pass the slot on.
        if turn.result() is None:
            self.leave()

    def leave(self) -> None:
        """Release a slot."""
        if self._waiters or self._surplus:
            self._hand_over()
            return
        self.free.append(None)
        # A request may have just joined the queue.
        if self._waiters and self.try_enter():
            self._hand_over()

    def _hand_over(self) -> None:
        """Give a released slot to the request that has waited longest."""
        with self._lock:
            if self._surplus:
                self._surplus -= 1
                return
            if not self._waiters:
                self.free.append(None)
                return
            turn, _ = self._waiters.popitem(last=False)
        turn.set_result(None)

    def refuse_waiters(self, error: Exception) -> None:
        """Raise `error` in all waiting requests."""
        with self._lock:
            waiters = list(self._waiters)
            self._waiters.clear()
        for turn in waiters:
            turn.set_result(error)

    def resize(self, limit: int) -> None:
        """Change the number of slots."""
        with self._lock:
            more = limit - self.limit
            self.limit = limit
            spared = max(0, min(more, self._surplus))
            self._surplus -= spared
            more -= spared
            while more < 0 and self.try_enter():
                more += 1
            self._surplus += max(0, -more)
        for _ in range(more):
            self.leave()
