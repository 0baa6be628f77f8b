"""A member's log: stored entries, entries still to be stored, and how far it is committed and applied.

New entries start at index `offset` and stay in `unstable` until the application has stored them. They may replace
stored entries. A received snapshot waits in `waiting_snapshot` until it is stored; it covers everything before
`offset`.

Invariants: applied <= committed <= last_index; entries up to `committed` never change.

Source: etcd-io/raft log.go, log_unstable.go.
"""

from collections.abc import Sequence

from pytikv.server.raft.errors import Compacted, RaftError
from pytikv.server.raft.messages import ConfState, Entry, EntryKind, HardState, Snapshot, limit_entries


class RaftLog:
    """A member's stored and unstored entries, with its committed and applied indexes."""

    __slots__ = ("applied", "committed", "max_applied_size", "offset", "storage", "unstable", "waiting_snapshot")

    def __init__(self, storage: MemoryLog, max_applied_size: int) -> None:
        self.storage = storage
        self.max_applied_size = max_applied_size
        self.committed = self.applied = storage.first_index() - 1
        self.unstable: list[Entry] = []
        self.offset = storage.last_index() + 1
        self.waiting_snapshot: Snapshot | None = None

    # --- reading ------------------------------------------------------------------------------------------------------

    def first_index(self) -> int:
        """Return the index of the first entry."""
        if self.waiting_snapshot is not None:
            return self.waiting_snapshot.index + 1
        return self.storage.first_index()

    def last_index(self) -> int:
        """Return the index of the last entry."""
        return self.offset + len(self.unstable) - 1

    def term(self, index: int) -> int | None:
        """Return the term of an entry, or None if it is not in the log."""
        if index >= self.offset:
            place = index - self.offset
            return self.unstable[place].term if place < len(self.unstable) else None
        if self.waiting_snapshot is not None:
            return self.waiting_snapshot.term if self.waiting_snapshot.index == index else None
        try:
            return self.storage.term(index)
        except Compacted:
            return None

    def last_term(self) -> int:
        """Return the term of the last entry."""
        term = self.term(self.last_index())
        if term is None:
            raise RaftError(f"the storage does not know the term of its last entry, {self.last_index()}")
        return term

    def entries(self, low: int, high: int, max_size: int) -> list[Entry]:
        """Return the entries in `[low, high)` that fit in `max_size` bytes, but at least one. Raises Compacted."""
        if low < self.first_index():
            raise Compacted
        if low >= high:
            return []
        if low >= self.offset:
            return limit_entries(self.unstable[low - self.offset : high - self.offset], max_size)
        border = min(high, self.offset)
        stored = list(self.storage.entries(low, border, max_size))
        if high > border and len(stored) == border - low:
            return limit_entries([*stored, *self.unstable[: high - self.offset]], max_size)
        return stored

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Return whether a log that ends with (index, term) is at least as up to date as this log."""
        last_term = self.last_term()
        return term > last_term or (term == last_term and index >= self.last_index())

    def find_agreement(self, index: int, term: int) -> tuple[int, int]:
        """Return the index and term of the last entry up to `index` whose term is at most `term`.

        The logs cannot match after that entry. The term is 0 if the entry was compacted.
        """
        while index > 0:
            own = self.term(index)
            if own is None:
                return index, 0
            if own <= term:
                return index, own
            index -= 1
        return 0, 0

    # --- writing ------------------------------------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing those from the first new index on."""
        if not entries:
            return
        index = entries[0].index
        if index <= self.committed:
            raise RaftError(f"entry {index} would replace a committed one (committed: {self.committed})")
        if index <= self.offset:
            self.unstable = list(entries)
            self.offset = index
        else:
            del self.unstable[index - self.offset :]
            self.unstable += entries

    def accept(self, index: int, term: int, entries: Sequence[Entry], commit: int) -> int | None:
        """Append a leader's entries, which follow the entry at (index, term), and return the last new index.

        Returns None if the log does not have the entry at (index, term). Raises RaftError if committed entries would
        change.
        """
        if self.term(index) != term:
            return None
        for place, entry in enumerate(entries):
            if self.term(entry.index) != entry.term:
                self.append(entries[place:])
                break
        last = index + len(entries)
        self.commit_to(min(commit, last))
        return last

    def commit_to(self, index: int) -> None:
        """Mark entries up to `index` as committed. A lower index changes nothing."""
        if index > self.committed:
            if index > self.last_index():
                raise RaftError(f"entry {index} is committed, but the log ends at {self.last_index()}: was it damaged?")
            self.committed = index

    def restore(self, snapshot: Snapshot) -> None:
        """Replace all entries with a snapshot."""
        self.committed = snapshot.index
        self.unstable = []
        self.offset = snapshot.index + 1
        self.waiting_snapshot = snapshot

    # --- what the application did -------------------------------------------------------------------------------------

    def stable_to(self, index: int, term: int) -> None:
        """Mark entries up to (index, term) as stored, unless they have been replaced since."""
        if index >= self.offset and self.term(index) == term:
            del self.unstable[: index + 1 - self.offset]
            self.offset = index + 1

    def stable_snapshot(self, index: int) -> None:
        """Mark the snapshot at `index` as stored."""
        if self.waiting_snapshot is not None and self.waiting_snapshot.index == index:
            self.waiting_snapshot = None

    def applied_to(self, index: int) -> None:
        """Mark entries up to `index` as applied."""
        if not self.applied <= index <= self.committed:
            raise RaftError(f"entry {index} cannot be applied: {self.applied} is, and {self.committed} is committed")
        self.applied = index

    def has_entries_to_apply(self) -> bool:
        """Return whether there are committed entries to apply."""
        return self.committed > self.applied and self.waiting_snapshot is None

    def entries_to_apply(self) -> list[Entry]:
        """Return the next committed entries to apply."""
        if not self.has_entries_to_apply():
            return []
        try:
            return self.entries(self.applied + 1, self.committed + 1, self.max_applied_size)
        except Compacted:
            raise RaftError(f"entry {self.applied + 1} was removed from the log before it was applied") from None

    def has_unapplied_conf_change(self) -> bool:
        """Return whether a committed configuration change is not applied yet."""
        low = self.applied + 1
        while low <= self.committed:
            page = self.entries(low, self.committed + 1, self.max_applied_size)
            if any(entry.kind is EntryKind.CONF_CHANGE for entry in page):
                return True
            low += len(page)
        return False


# --- memory log -------------------------------------------------------------------------------------------------------
# The stored log of a member, in memory. A store adds the disk in a subclass, `raftstore.peer_log.PeerLog`.
#
# The member only reads the storage. The application writes to it while handling a `Ready`.
#
# Source: etcd-io/raft storage.go (MemoryStorage).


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
