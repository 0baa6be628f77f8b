"""The stored log of a member, in memory. A store adds the disk in a subclass, `raftstore.peer_log.PeerLog`.

The member only reads the storage. The application writes to it while handling a `Ready`.

Source: etcd-io/raft storage.go (MemoryStorage).
"""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.server.raft.errors import Compacted, RaftError
from pytikv.server.raft.messages import ConfState, Entry, HardState, Snapshot, limit_entries


class MemoryLog:
    """A member's storage. `base` is the index and term of the entry just before the first stored entry."""

    def __init__(self, snapshot: Snapshot | None = None) -> None:
        self.hard_state = HardState()
        self.saved_snapshot = snapshot or Snapshot()
        self.base = self.saved_snapshot.index, self.saved_snapshot.term
        self.log: list[Entry] = []

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the hard state and the snapshot's members."""
        return self.hard_state, self.saved_snapshot.conf

    def first_index(self) -> int:
        """Return the index of the first entry."""
        return self.base[0] + 1

    def last_index(self) -> int:
        """Return the index of the last entry, or `first_index() - 1` if the log is empty."""
        return self.base[0] + len(self.log)

    def term(self, index: int) -> int:
        """Return the term of an entry from `first_index() - 1` to `last_index()`. Raises Compacted before."""
        place = index - self.base[0]
        if place <= 0:
            if place < 0:
                raise Compacted
            return self.base[1]
        return self.log[place - 1].term

    def entries(self, low: int, high: int, max_size: int) -> Sequence[Entry]:
        """Return the entries in `[low, high)` that fit in `max_size` bytes, but at least one. Raises Compacted."""
        first = self.first_index()
        if low < first:
            raise Compacted
        return limit_entries(self.log[low - first : high - first], max_size)

    def snapshot(self) -> Snapshot | None:
        """Return a snapshot to send, or None if it is not ready; the member asks again later."""
        return self.saved_snapshot if self.saved_snapshot.index else None

    def append(self, entries: Sequence[Entry]) -> None:
        """Store entries, replacing those from the first new index on."""
        if not entries:
            return
        place = entries[0].index - self.first_index()
        if not 0 <= place <= len(self.log):
            raise RaftError(f"entry {entries[0].index} does not follow {self.last_index()}")
        self.log[place:] = entries

    def restore(self, snapshot: Snapshot) -> None:
        """Replace all entries with a snapshot."""
        self.saved_snapshot = snapshot
        self.base = snapshot.index, snapshot.term
        self.log = []

    def compact(self, index: int) -> None:
        """Remove entries up to `index`. Raises Compacted if they are already removed."""
        if index <= self.base[0]:
            raise Compacted
        if index > self.last_index():
            raise RaftError(f"cannot compact up to {index}: the log ends at {self.last_index()}")
        term = self.term(index)
        del self.log[: index - self.base[0]]
        self.base = index, term
