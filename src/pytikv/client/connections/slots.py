"""The limit on open connections (`max_connections`), and the queue of calls that wait at this limit.

Each open connection has a slot. A slot that becomes free, or whose connection becomes idle, is handed to a waiting
call, so new calls cannot overtake the queue. An idle connection goes to the first call that wants its address, which
saves a reconnect. The connection goes to the head of the queue instead if no call for the head's address was served for
`_PATIENCE_S`.

Dedicated connections, such as that of the timestamp stream, never become idle. If they have all slots, one more
connection is allowed, because otherwise no call could reach a store. A watch needs a slot only while it connects.

An interrupt, such as the exception of a signal handler, can stop a call before it gives its slot back. So every slot
has an `Owner`, and `adopt_lost` finds those whose owner is gone.

Thread-safe.
"""

import dataclasses
import weakref
from collections import deque
from collections.abc import Callable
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


class Owner:
    """A token that shows a slot is in use. Keep a reference to it, or the pool will close the slot's connection."""


class EmptySlot:
    """A slot whose connection is not open yet."""


Slot = ClientChannel | EmptySlot


@dataclasses.dataclass(slots=True, eq=False)
class Waiter:
    """A call that waits for a slot. `turn` completes when `slot` is set."""

    address: str
    since: float
    owner: weakref.ref[Owner]
    slot: Slot | None = None
    turn: SharedFuture[None] = dataclasses.field(default_factory=SharedFuture)


class Slots:
    """Counts the open connections of one pool, and queues the calls that wait at `max_connections`."""

    def __init__(self, rt: Runtime, limit: int) -> None:
        self._rt = rt
        self._limit = limit
        self._lock = mutex()
        self._owners: dict[Slot, weakref.ref[Owner]] = {}
        self._dedicated: set[Slot] = set()
        self._served_at: dict[str, float] = {}
        self.waiters: deque[Waiter] = deque()
        self.is_closed = False

    @property
    def taken(self) -> int:
        """Number of connections that are open or being opened."""
        return len(self._owners)

    def join(self, address: str, owner: Owner) -> Waiter:
        """Join the queue. The waiter has a slot at once if one is free. Raises ClientClosed."""
        waiter = Waiter(address, self._rt.now(), weakref.ref(owner))
        with self._lock:
            if self.is_closed:
                raise ClientClosed("the client was closed")
            self.waiters.append(waiter)
            self._admit()
        return waiter

    def leave(self, waiter: Waiter) -> None:
        """Leave the queue. If the waiter already has a slot, the caller must give it back."""
        with self._lock:
            if waiter.slot is None:
                self.waiters.remove(waiter)

    def occupy(self, slot: Slot, channel: ClientChannel) -> None:
        """Put a new connection in a slot. To free the slot later, pass `channel` to `give_back`."""
        with self._lock:
            self._owners[channel] = self._owners.pop(slot)

    def set_owner(self, slot: Slot, owner: Owner) -> None:
        """Change the owner of a slot. Keep a reference to the old owner until this returns."""
        with self._lock:
            self._owners[slot] = weakref.ref(owner)

    def adopt_lost(self, owner: Owner) -> list[Slot]:
        """Return the slots whose owner no longer exists. They now belong to `owner`."""
        with self._lock:
            # An interrupted call may have freed a slot without passing it to the next waiter.
            self._admit()
            lost = [slot for slot, former in self._owners.copy().items() if former() is None]
            self._owners.update(dict.fromkeys(lost, weakref.ref(owner)))
            return lost

    def give_back(self, slot: Slot) -> None:
        """Free the slot of a connection that was closed, could not be opened, or no longer counts. Idempotent."""
        with self._lock:
            self._dedicated.discard(slot)
            self._owners.pop(slot, None)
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
            self._grant(waiter, channel)
            return True

    def serve_waiters(self, pop_idle: Callable[[Owner], ClientChannel | None]) -> None:
        """Give the connections that `pop_idle` returns to waiting calls, as long as a call waits."""
        owner = Owner()
        # Without the lock, two threads could each take a connection for the same call.
        with self._lock:
            while self.waiters and (channel := pop_idle(owner)) is not None:
                self.hand_over(channel)

    def set_dedicated(self, channel: ClientChannel, is_dedicated: bool) -> None:
        """Mark a connection as dedicated, or remove the mark."""
        with self._lock:
            if is_dedicated and channel in self._owners:
                self._dedicated.add(channel)
            else:
                self._dedicated.discard(channel)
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
        return self.taken < self._limit or self.taken <= len(self._dedicated)

    def _admit(self) -> None:
        while self.waiters and (self.is_closed or self._has_room()):
            self._grant(self.waiters[0], EmptySlot())

    def _grant(self, waiter: Waiter, slot: Slot) -> None:
        # No interrupt can separate the first three steps, because Python handles a signal only after a call.
        self._owners[slot] = waiter.owner
        waiter.slot = slot
        self.waiters.remove(waiter)
        waiter.turn.set_result(None)
