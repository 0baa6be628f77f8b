"""Limits the number of concurrent requests to one address, with a bounded queue.

A request takes a free slot without a lock. If no slot is free, the request waits in order of arrival, until its
deadline or for `max_queue_s`, and is then refused; if the queue is full, at once. A released slot goes to the request
that has waited longest. A waiter that times out or is cancelled leaves the queue, and passes on a slot that it has just
got.

A slot belongs to its *holder*, any object that stands for one request. So `leave` can be called again, or for a holder
without a slot, and a request that a signal handler interrupts at any point loses no slot.

`resize` changes the number of slots. New slots go to waiters first, and surplus slots are removed when they are
released.

Works across threads and event loops: waiters use `rt.shared.SharedFuture`, and the holders are the keys of a dict. A
holder adds itself before it counts them, so two threads cannot both get the last slot. Two checks ensure that nobody
waits while a slot is free: a new waiter looks for a slot after joining the queue, and a release looks at the queue
after returning its slot.
"""

from collections import OrderedDict

from pytikv.introspection.frames import is_interrupt
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture


class QueueFull(Exception):
    """The queue is full. Internal."""


class QueueTimeout(Exception):
    """No slot became free in time. Internal."""


class Bulkhead:
    """The slots of one address."""

    __slots__ = ("_holders", "_lock", "_max_queue", "_max_queue_s", "_rt", "_waiters", "limit")

    def __init__(self, rt: Runtime, limit: int, *, max_queue: int, max_queue_s: float) -> None:
        self.limit = limit
        """Number of slots."""
        self._rt = rt
        self._max_queue = max_queue
        self._max_queue_s = max_queue_s
        self._holders: dict[object, None] = {}
        self._waiters: OrderedDict[object, SharedFuture[Exception | None]] = OrderedDict()
        self._lock = mutex()

    @property
    def in_flight(self) -> int:
        """Number of running requests."""
        return len(self._holders)

    @property
    def queued(self) -> int:
        """Number of waiting requests."""
        return len(self._waiters)

    def has_only(self, kind: type) -> bool:
        """Return whether all holders and waiters are of one class."""
        if not all(type(holder) is kind for holder in list(self._holders)):
            return False
        with self._lock:
            return all(type(waiter) is kind for waiter in self._waiters)

    def try_enter(self, holder: object) -> bool:
        """Take a slot if one is free and nobody waits."""
        if self._waiters:
            return False
        holders = self._holders
        holders[holder] = None
        if len(holders) <= self.limit:
            return True
        self.leave(holder)
        return False

    async def enter(self, holder: object, deadline: float, *, is_patient: bool = False) -> None:
        """Wait for a slot. Raises QueueFull, QueueTimeout, or the error given to `refuse_waiters`.

        With `is_patient`, only the deadline limits the wait, not the length of the queue or `max_queue_s`.
        """
        turn: SharedFuture[Exception | None] = SharedFuture()
        until = deadline if is_patient else min(deadline, self._rt.now() + self._max_queue_s)
        try:
            with self._lock:
                self._waiters[holder] = turn
                # A slot may be free by now, and those who get one do not count as waiting.
                self._hand_over()
                if len(self._waiters) > self._max_queue and not is_patient:
                    del self._waiters[holder]
                    raise QueueFull
            refusal = await self._rt.wait(turn, until)
        except BaseException as error:
            self.leave(holder)
            if isinstance(error, TimeoutError) and not is_interrupt(error):
                raise QueueTimeout from None
            raise
        if refusal is not None:
            raise refusal

    def leave(self, holder: object) -> None:
        """Release the slot of `holder`, or its place in the queue, if it has one."""
        if self._waiters:
            with self._lock:
                self._waiters.pop(holder, None)
        self._holders.pop(holder, None)
        # A request may have just joined the queue.
        if self._waiters:
            self._hand_over()

    def _hand_over(self) -> None:
        """Give the free slots to the requests that have waited longest."""
        holders = self._holders
        with self._lock:
            while self._waiters:
                holder, turn = next(iter(self._waiters.items()))
                # After Ctrl-C in this loop, the first waiter may have its slot already.
                holders[holder] = None
                if len(holders) > self.limit and not turn.done():
                    del holders[holder]
                    return
                turn.set_result(None)
                del self._waiters[holder]

    def refuse_waiters(self, error: Exception) -> None:
        """Raise `error` in all waiting requests."""
        with self._lock:
            waiters = list(self._waiters.values())
            self._waiters.clear()
        for turn in waiters:
            turn.set_result(error)

    def resize(self, limit: int) -> None:
        """Change the number of slots."""
        self.limit = limit
        self._hand_over()
