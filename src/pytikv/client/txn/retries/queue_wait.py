"""Waits until a call holds the wait queues of all keys in its plan.

The call first waits in one queue and holds nothing else, so it delays nobody at its other keys. At the front, it takes
all its keys at once, or switches to the queue of a key that is busy. Keys with steady writers are seldom free at the
same moment, so after too many switches the call takes its keys one by one, in ascending order.
"""

import dataclasses
import math
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.client.txn.retries.wait_queues import Waiter, WaitQueues
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

MAX_SWITCHES: Final = 64
"""After this many queue switches, or `PATIENCE_S`, a call keeps the keys that it has while it waits for the rest."""
PATIENCE_S: Final = 1.0
"""A holder's turn is revoked after this time plus twice the duration of its last attempt."""


@dataclasses.dataclass(slots=True)
class QueueWait:
    """One wait for a turn."""

    rt: Runtime
    queues: WaitQueues
    waiter: Waiter
    until: float
    urgent_at: float
    """When the waiter may overtake those that have more time."""
    has_waited: bool = False
    """Whether another call was ahead in one of the queues."""

    async def get_turn(self, key: bytes) -> bool:
        """Begin in the queue of `key`. Return False if the call is released from a queue, or its time is over."""
        queues, waiter, now = self.queues, self.waiter, self.rt.now
        switches_until = math.inf
        for _ in range(MAX_SWITCHES):
            if not await self._wait_at(key):
                return False
            busy = queues.acquire(waiter, waiter.plan.needed, now(), partially=False)
            if busy is None:
                return True
            queues.leave(waiter, now())
            key = busy
            switches_until = min(switches_until, now() + min(PATIENCE_S, (self.until - now()) / 4))
            if now() >= switches_until:
                break
        await self._acquire_in_order()
        return True

    async def _acquire_in_order(self) -> None:
        """Wait for each key in ascending order. If a wait fails, hold only the keys that are free then."""
        queues, waiter = self.queues, self.waiter
        for key in waiter.plan.needed:
            if not await self._wait_at(key):
                queues.leave(waiter, self.rt.now())
                break
        queues.acquire(waiter, waiter.plan.needed, self.rt.now(), partially=True)

    async def _wait_at(self, key: bytes) -> bool:
        """Wait in one queue. Return True if the call has become its holder."""
        queues, waiter, rt = self.queues, self.waiter, self.rt
        began = rt.now()
        queues.join(waiter, key, began)
        self.has_waited |= waiter.waits_at is not None
        while (now := rt.now()) < self.until:
            waiter.wakeup = wakeup = SharedFuture[None]()
            with queues.mutex:
                if now >= self.urgent_at:
                    queues.promote(waiter, self.until, now)
                check_at = self._watch_holder(key, began)
                if waiter.waits_at is None or queues.holds(waiter, key):
                    break
            with ignore_timeout():
                await rt.wait(wakeup, check_at if now >= self.urgent_at else min(check_at, self.urgent_at))
        return queues.holds(waiter, key)

    def _watch_holder(self, key: bytes, began: float) -> float:
        """If this call may be the next holder, revoke the turn of a stuck one. Return when to check again."""
        queue, now = self.queues.by_key.get(key), self.rt.now()
        if queue is None or self.waiter not in (*queue.waiters[:1], *queue.urgent[:1]):
            return self.until
        # A quick call waits for a much slower one only for some seconds, and never for all of its time.
        attempt_s = min(queue.holder.attempt_s, self.waiter.attempt_s + 2 * PATIENCE_S)
        patience_s = min(PATIENCE_S + 2 * attempt_s, 0.9 * (self.until - began))
        revoke_at = max(queue.held_since, began) + patience_s
        if now >= revoke_at:
            self.queues.leave(queue.holder, now)
        return min(revoke_at, self.until)
