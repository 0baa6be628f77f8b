"""The engine of a region's leader. It reads the store's data, and proposes writes to the Raft group.

`write` returns a ticket. When the group has committed a write and the store has applied it, readers see the write, and
the owner calls `applied`. What a command does after that (`when_visible`) happens in the order of the tickets. The
latches of a command stay until then, so the next command on its keys sees the write.

After `stop`, writes are refused. Commands whose writes are pending finish at once, because nobody decides anything with
this engine any more.

Thread-safe. `on_write` runs with the lock held, so that writes are proposed in the order of their tickets.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial

from pytikv.errors import Outcome, StorageError
from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import DELETE, PUT, Engine, Modify, WriteBatch


class RegionEngine:
    """A `CommandEngine` whose writes become visible when the Raft group has applied them."""

    def __init__(self, base: Engine, on_write: Callable[[int, Sequence[Modify]], None]) -> None:
        """`on_write(ticket, changes)` must propose the changes, later and in this order."""
        # Reads go straight to the store's engine, without a call in between.
        self.get, self.multi_get, self.first, self.cursor = base.get, base.multi_get, base.first, base.cursor
        self.getter, self.seeker, self.steady_seeker = base.getter, base.seeker, base.steady_seeker
        self.scan, self.scan_uncached, self.snapshot = base.scan, base.scan_uncached, base.snapshot
        self.error, self.drop_deleted = base.error, base.drop_deleted
        self._on_write = on_write
        self._lock = mutex()
        self._follow_ups: list[tuple[int, Callable[[], object]]] = []
        self.is_stopped = False
        self.ticket = 0
        self.durable_ticket = 0
        """The ticket of the last write that was applied."""

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        """Set one key."""
        return self._write([(PUT, cf, key, value)])

    def delete(self, cf: str, key: bytes) -> int:
        """Remove one key."""
        return self._write([(DELETE, cf, key, b"")])

    def write(self, batch: WriteBatch) -> int:
        """Propose a batch."""
        return self._write(batch.modifies)

    def _write(self, modifies: Sequence[Modify]) -> int:
        with self._lock:
            if self.is_stopped:
                raise StorageError("the region's leadership has ended", outcome=Outcome.NOT_APPLIED)
            if modifies:
                self._on_write(self.ticket + 1, modifies)
                self.ticket += 1
            return self.ticket

    def exclusive(self) -> AbstractContextManager[object]:
        """Block all other writers of the region. Pending writes may still be applied."""
        return self._lock

    def when_visible(self, ticket: int, callback: Callable[..., object], *args: object) -> None:
        """Call `callback(*args)` when the write is applied, or after `stop`."""
        with self._lock:
            if ticket > self.durable_ticket and not self.is_stopped:
                self._follow_ups.append((ticket, partial(callback, *args)))
                return
        callback(*args)

    def applied(self, ticket: int) -> None:
        """Finish the commands whose writes have a ticket up to the given ticket. These writes are applied."""
        with self._lock:
            self.durable_ticket = ticket
            follow_ups, self._follow_ups = self._follow_ups, []
            self._follow_ups += [later for later in follow_ups if later[0] > ticket]
        for number, follow_up in follow_ups:
            if number <= ticket:
                follow_up()

    def stop(self) -> None:
        """Refuse all later writes."""
        with self._lock:
            self.is_stopped = True
            follow_ups, self._follow_ups = self._follow_ups, []
        for _, follow_up in follow_ups:
            follow_up()
