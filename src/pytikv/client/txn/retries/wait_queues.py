"""The wait queues of one client: for each contended key, its holder and its waiters. No I/O and no clock.

    b"counter": holder A, waiters [B, C]
    b"stock":   holder A, waiters []

A call waits in one queue at a time, and holds only smaller keys meanwhile, so the queues cannot deadlock. Only the
first waiter and the most urgent one watch the holder while the others sleep, so a long queue does not make a step
slower.

Waiters get their turns in the order of arrival. Urgent ones may overtake, but only for as long as the preceding turn in
that order has lasted. So quick calls can all pass a slow one, and yet no wait becomes more than about twice as long.

Any number of threads and tasks may share the queues.
"""

import itertools
import math
import operator
from bisect import bisect_left, insort
from collections.abc import Callable, Collection
from typing import Any, Final

from pytikv.client.txn.retries.plan import Plan
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

_by_arrival: Final = operator.attrgetter("arrival")
_by_deadline: Final = operator.attrgetter("deadline", "arrival")


class Waiter:
    """The entry of one call in the wait queues. Class attributes hold the defaults, because most commits never wait."""

    arrival = 0
    """Its number in the order of arrival, which it keeps when it queues again."""
    deadline = math.inf
    """When its wait ends, if the call is urgent."""
    plan = Plan()
    attempt_s = 0.0
    """The duration of the call's last attempt."""
    may_be_released = True
    """Whether the call may leave a queue without a turn when the contention seems to be over."""
    may_be_displaced = False
    """Whether the call pauses or waits for a lock window, so that an urgent waiter may take its turn."""
    is_committing = False
    has_met_others = False
    """Whether another call has wanted one of its keys at the same time."""
    held: Collection[bytes] = ()
    """The keys that it may be holding. They are ordered, so that a simulation can be replayed."""
    waits_at: bytes | None = None
    wakeup: SharedFuture[None] | None = None
    """Set when it has become the first or the most urgent waiter of its queue, or its wait is over."""

    def wake(self) -> None:
        """Let the call check its queue again."""
        if self.wakeup is not None:
            self.wakeup.set_result(None)


class WaitQueue:
    """The calls that want one key."""

    has_overtaken = False
    """Whether the holder has got its turn ahead of an earlier waiter."""
    spare_s = 0.0
    """How much longer urgent waiters may overtake. It is negative if they have taken too long."""
    unused_turns = 0

    def __init__(self, holder: Waiter, now: float) -> None:
        self.holder = holder
        self.granted_at = now
        self.held_since = now
        """Like `granted_at`, but renewed for each attempt of the holder."""
        self.waiters: list[Waiter] = []
        """In the order of arrival."""
        self.urgent: list[Waiter] = []
        """Those of `waiters` that are urgent, in the order of their deadlines."""

    def choose_next(self, now: float) -> Waiter:
        """Account for the holder's time, and return the waiter that follows it."""
        held_s = now - self.granted_at
        self.spare_s = self.spare_s - held_s if self.has_overtaken else min(self.spare_s, 0.0) + held_s
        chosen = self.urgent[0] if self.urgent and self.spare_s > 0 else self.waiters[0]
        self.has_overtaken, self.granted_at = chosen is not self.waiters[0], now
        return chosen


class WaitQueues:
    """All wait queues of one client. A queue exists while it has a holder."""

    def __init__(self) -> None:
        self.mutex = mutex()
        self.by_key: dict[bytes, WaitQueue] = {}
        self._arrivals = itertools.count(1)

    def acquire(self, waiter: Waiter, keys: Collection[bytes], now: float, *, partially: bool) -> bytes | None:
        """Hold all keys without waiting, or return the first key that another call holds.

        If a key is busy, the call gets none of the keys, or with `partially` those that are free.
        """
        by_key, busy = self.by_key, None
        with self.mutex:
            for key in keys:
                queue = by_key.get(key)
                if queue is not None and queue.holder is not waiter:
                    waiter.has_met_others = queue.holder.has_met_others = True
                    busy = key
                    break
            if busy is None or partially:
                # The waiter records its keys first, so that it releases all of them after Ctrl-C.
                waiter.held = dict.fromkeys([*waiter.held, *keys]) if waiter.held else keys
                for key in keys:
                    if key not in by_key:
                        by_key[key] = WaitQueue(waiter, now)
        return busy

    def join(self, waiter: Waiter, key: bytes, now: float) -> None:
        """Hold a key if it is free. Otherwise enter its queue, and stay there until `waits_at` is None again."""
        with self.mutex:
            waiter.arrival = waiter.arrival or next(self._arrivals)
            waiter.held = dict.fromkeys([*waiter.held, key])
            queue = self.by_key.setdefault(key, WaitQueue(waiter, now))
            if queue.holder is waiter:
                queue.held_since = now
            else:
                self._enqueue(waiter, key)

    def promote(self, waiter: Waiter, deadline: float, now: float) -> None:
        """Let an urgent waiter overtake others, and displace a holder that only waits."""
        with self.mutex:
            if waiter.waits_at is None:
                return
            queue = self.by_key[waiter.waits_at]
            if waiter.deadline == math.inf:
                waiter.deadline = deadline
                insort(queue.urgent, waiter, key=_by_deadline)
            if queue.holder.may_be_displaced:
                self.leave(queue.holder, now)

    def behind(self, holder: Waiter) -> tuple[int, bool]:
        """Return the length of the longest queue that a call holds, and whether any of its waiters is urgent."""
        with self.mutex:
            queues = [self.by_key[key] for key in holder.held if self.holds(holder, key)]
            return max((len(queue.waiters) for queue in queues), default=0), any(queue.urgent for queue in queues)

    def release_readers(self, holder: Waiter, key: bytes) -> None:
        """Let the waiters that only read a key retry at once, while the holder's lock keeps its writers out."""
        with self.mutex:
            if self.holds(holder, key):
                _release_waiters(self.by_key[key], lambda plan: plan.only_reads and plan.queue_key == key)

    def holds(self, waiter: Waiter, key: bytes) -> bool:
        """Return True if a call is the holder of a key."""
        queue = self.by_key.get(key)
        return queue is not None and queue.holder is waiter

    def is_being_committed(self, key: bytes) -> bool:
        """Return True if the holder of a key has begun its commit."""
        queue = self.by_key.get(key)
        return queue is not None and queue.holder.is_committing

    def leave(
        self, waiter: Waiter, now: float, *, keeps: bytes | None = None, used: Collection[bytes] | None = None
    ) -> None:
        """Stop waiting, and pass all keys except `keeps` to their next waiters.

        If the call has ended in its turn, `used` has the keys that it has really written.
        """
        with self.mutex:
            if waiter.waits_at is not None:
                self._dequeue(waiter, waiter.waits_at)
            for key in waiter.held:
                queue = self.by_key.get(key)
                if queue is None or queue.holder is not waiter or key == keeps:
                    continue
                if used is not None and queue.waiters:
                    _release_waiters_if_unused(queue, used)
                self._pass_on(key, now)
            waiter.held = (keeps,) if keeps is not None and keeps in waiter.held else ()

    def _enqueue(self, waiter: Waiter, key: bytes) -> None:
        waiter.waits_at = key
        insort(self.by_key[key].waiters, waiter, key=_by_arrival)
        if waiter.deadline < math.inf:
            insort(self.by_key[key].urgent, waiter, key=_by_deadline)

    def _dequeue(self, waiter: Waiter, key: bytes) -> None:
        if (queue := self.by_key.get(key)) is not None:
            _remove(waiter, queue.urgent, _by_deadline)
            _remove(waiter, queue.waiters, _by_arrival)
        waiter.waits_at = None

    def _pass_on(self, key: bytes, now: float) -> None:
        queue = self.by_key[key]
        if not queue.waiters:
            del self.by_key[key]
            return
        # The next holder is woken early, because nobody else would notice if Ctrl-C came in between.
        chosen = queue.choose_next(now)
        chosen.wake()
        queue.holder, queue.held_since = chosen, now
        self._dequeue(chosen, key)


def _remove(waiter: Waiter, waiters: list[Waiter], order: Callable[[Waiter], Any]) -> None:
    at = bisect_left(waiters, order(waiter), key=order)
    # The waiter may not be urgent, or Ctrl-C may have come before it was in the queue.
    if waiters[at : at + 1] == [waiter]:
        del waiters[at]
    if waiters and not at:
        waiters[0].wake()


def _release_waiters_if_unused(queue: WaitQueue, used: Collection[bytes]) -> None:
    """Let the waiters retry at once if the holder wrote none of the keys that the first waiter needs.

    For example, after a race to create a row, every retry finds that row and writes nothing.
    """
    first = queue.waiters[0]
    if not first.may_be_released or any(key in used for key in first.plan.needed):
        return
    queue.unused_turns += 1
    if queue.unused_turns <= first.plan.unused_turns:
        return
    queue.unused_turns = 0
    _release_waiters(queue, lambda _: True)


def _release_waiters(queue: WaitQueue, is_chosen: Callable[[Plan], bool]) -> None:
    for waiter in queue.waiters:
        if waiter.may_be_released and is_chosen(waiter.plan):
            waiter.wake()
            waiter.waits_at = None
    queue.urgent = [waiter for waiter in queue.urgent if waiter.waits_at is not None]
    queue.waiters = [waiter for waiter in queue.waiters if waiter.waits_at is not None]
    for waiter in *queue.waiters[:1], *queue.urgent[:1]:
        waiter.wake()
