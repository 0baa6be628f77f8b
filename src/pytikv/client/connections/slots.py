"""The limit on open connections (`max_connections`), and the queue of calls that wait at this limit.

Each open connection has a slot. A slot that becomes free, or whose connection becomes idle, is handed to a waiting
call, so new calls cannot overtake the queue. An idle connection goes to the first call that wants its address, which
saves a reconnect. The connection goes to the head of the queue instead if no call for the head's address was served for
`_PATIENCE_S`.

Dedicated connections, such as that of the timestamp stream, never become idle. If they have all slots, one more
connection is allowed, because otherwise no call could reach a store.

Thread-safe.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from typing import Final

from pytikv.client.resilience.admission import StillQueued
from pytikv.errors import ClientClosed, Overloaded
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.wire.channel import ClientChannel

_PATIENCE_S: Final = 0.05


class NoFreeConnection(StillQueued):
    """The deadline passed in the queue for a connection. Nothing was sent."""

    code = Overloaded.code


@dataclasses.dataclass(slots=True, eq=False)
class Waiter:
    """A call in the queue.

    `turn` gets its slot: with the idle connection that still occupies the slot, or with None.
    """

    address: str
    since: float
    turn: SharedFuture[ClientChannel | None] = dataclasses.field(default_factory=SharedFuture)


class Slots:
    """Counts the open connections of one pool, and queues the calls that wait at `max_connections`."""

    def __init__(self, rt: Runtime, limit: int) -> None:
        self._rt = rt
        self._limit = limit
        self._lock = mutex()
        self._dedicated = 0
        self._served_at: dict[str, float] = {}
        self.taken = 0
        self.waiters: deque[Waiter] = deque()
        self.is_closed = False

    def take(self, address: str) -> Waiter | None:
        """Take a slot and return None, or join the queue. Raises ClientClosed."""
        with self._lock:
            if self.is_closed:
                raise ClientClosed("the client was closed")
            if self._has_room():
                self.taken += 1
                return None
            waiter = Waiter(address, self._rt.now())
            self.waiters.append(waiter)
            return waiter

    def leave(self, waiter: Waiter) -> bool:
        """Leave the queue. Return False if that is too late: the waiter has a slot, and must give the slot back."""
        with self._lock:
            if waiter in self.waiters:
                self.waiters.remove(waiter)
            return not waiter.turn.done()

    def give_back(self) -> None:
        """Free the slot of a connection that was closed or could not be opened."""
        with self._lock:
            self.taken -= 1
            self._admit()

    def hand_over(self, channel: ClientChannel) -> bool:
        """Give an idle connection and its slot to a waiting call. Return False if no call waits."""
        with self._lock:
            if not self.waiters:
                return False
            waiter, now = self.waiters[0], self._rt.now()
            if now - max(waiter.since, self._served_at.get(waiter.address, waiter.since)) < _PATIENCE_S:
                waiter = next((one for one in self.waiters if one.address == channel.address), waiter)
            self._served_at[waiter.address] = now
            self.waiters.remove(waiter)
            waiter.turn.set_result(channel)
            return True

    def count_dedicated(self, change: int) -> None:
        """Note that a dedicated connection was opened (1) or is about to be closed (-1)."""
        with self._lock:
            self._dedicated += change
            self._admit()

    def is_overdue(self) -> bool:
        """Return whether a call has waited so long that others should make way."""
        with self._lock:
            return bool(self.waiters) and self._rt.now() - self.waiters[0].since >= _PATIENCE_S

    def close(self) -> None:
        """Refuse further calls, and wake the waiting calls, which then find the pool closed."""
        with self._lock:
            self.is_closed = True
            self._admit()

    def _has_room(self) -> bool:
        return self.taken < self._limit or self.taken <= self._dedicated

    def _admit(self) -> None:
        while self.waiters and (self.is_closed or self._has_room()):
            self.taken += 1
            self.waiters.popleft().turn.set_result(None)
