"""Writes that are not durable yet, and the reads that must wait for them.

With `sync`, the response to a write waits for the disk, but readers see the write earlier. So a read that may have seen
the write must wait too. Otherwise the read could return data that a power failure removes. The written keys are stored
with their tickets. A read of one key waits for that key's ticket, a read of several keys for all writes. The key None
represents unknown keys. Durable writes are removed.

A write in another thread is visible before its ticket is known. While that write runs (`off_loop`), reads of its keys
wait for the engine's last ticket. Without `sync`, nothing waits.

Thread-safe. Holds at most the keys of all running requests.
"""

import contextlib
from collections.abc import Iterable, Iterator

from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import CommandEngine
from pytikv.server.services.errors import Durable


class PendingWrites:
    """The pending writes of one store. If `is_any` is False, no read needs to wait."""

    def __init__(self, engine: CommandEngine, *, sync: bool) -> None:
        self.sync = sync
        self.is_any = False
        self._engine = engine
        self._mutex = mutex()
        self._tickets: dict[bytes | None, int] = {}
        self._running: list[frozenset[bytes | None]] = []
        """The keys of each write that runs in another thread."""

    def note(self, keys: Iterable[bytes | None], ticket: int) -> None:
        """Record that `keys` were written with `ticket`."""
        with self._mutex:
            for key in keys:
                self._tickets[key] = ticket
            self.is_any = True

    def note_one(self, key: bytes, ticket: int) -> None:
        """Like `note`, for one key."""
        with self._mutex:
            self._tickets[key] = ticket
            self.is_any = True

    def durable(self, ticket: int) -> None:
        """Remove all writes up to `ticket`, which are durable now."""
        if not self.is_any:
            return
        with self._mutex:
            self._tickets = {key: at for key, at in self._tickets.items() if at > ticket}
            self.is_any = bool(self._tickets or self._running)

    @contextlib.contextmanager
    def off_loop(self, keys: Iterable[bytes | None]) -> Iterator[None]:
        """Surround a write of `keys` that runs in another thread."""
        written = frozenset(keys)
        with self._mutex:
            self._running = [*self._running, written]
            self.is_any = self.sync
        before = self._engine.ticket
        try:
            yield
        finally:
            with self._mutex:
                if self.sync and self._engine.ticket > before:
                    self._tickets.update(dict.fromkeys(written, self._engine.ticket))
                self._running = [others for others in self._running if others is not written]
                self.is_any = self.sync and bool(self._tickets or self._running)

    def gate(self, key: bytes, body: bytes) -> bytes | Durable:
        """Return the response to a read of one key: at once, or when a write that it may have seen is durable."""
        if not self.sync or not self.is_any:
            return body
        for written in self._running:
            if key in written or None in written:
                return Durable(body, self._engine.ticket)
        tickets = self._tickets
        ticket = max(tickets.get(key, 0), tickets.get(None, 0))
        return Durable(body, ticket) if ticket else body

    def gate_all(self, body: bytes) -> bytes | Durable:
        """Return the response to a read of several keys. See `gate`."""
        return Durable(body, self._engine.ticket) if self.sync and self.is_any else body


class NothingPending(PendingWrites):
    """For an engine whose readers only see durable writes."""

    def note(self, keys: Iterable[bytes | None], ticket: int) -> None:
        """Do nothing."""

    def note_one(self, key: bytes, ticket: int) -> None:
        """Do nothing."""

    @contextlib.contextmanager
    def off_loop(self, keys: Iterable[bytes | None]) -> Iterator[None]:
        """Do nothing."""
        yield
