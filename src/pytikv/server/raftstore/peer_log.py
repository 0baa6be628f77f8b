"""The Raft state of a replica: stored in the engine's column family `raft`, with a copy of the log in memory.

Keys begin with the region's id (8 bytes, big-endian). Then follows:

| | |
|---|---|
| `e` and the index (8 bytes, big-endian) | an entry: term, kind, data |
| `s` | term, vote, commit, and index and term of the last removed entry |
| `a` | index of the last applied entry, size and number of the keys; written together with the entry's changes |
| `i` | while a snapshot is installed: where its data is |
| `p`, the snapshot's number and that of the part (8 bytes each) | received data of a snapshot |
| `r` | 1 and the region as this replica knows it (`metapb.Region`); 0 and the region where the replica was removed |

Writes go into a batch of the store, which syncs all regions at once. The log is short, because entries that all members
have applied are removed soon.
"""

import dataclasses
import itertools
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CF_RAFT, Engine, Reader, WriteBatch
from pytikv.server.raft.log import MemoryLog
from pytikv.server.raft.messages import NO_ID, ConfState, Entry, EntryKind, HardState, Snapshot
from pytikv.server.raftstore.sizes import DataSize

FIRST_INDEX: Final = 5
FIRST_TERM: Final = 5
"""The first index of a new region's log, as in TiKV.

An empty replica is below this index and knows that it needs data.
"""

_ENTRY: Final = struct.Struct(">QB")
_STATE: Final = struct.Struct(">QQQQQ")
_NUMBER: Final = struct.Struct(">Q")
_APPLIED: Final = struct.Struct(">QQQ")


def conf_state(region: metapb.Region) -> ConfState:
    """Convert a region's peers to Raft's configuration."""
    learners = [peer.id for peer in region.peers if peer.role == metapb.Learner]
    voters = [peer.id for peer in region.peers if peer.role != metapb.Learner]
    return ConfState(tuple(sorted(voters)), tuple(sorted(learners)))


@dataclasses.dataclass(frozen=True, slots=True)
class LogLimits:
    """When a replica drops entries that it has applied."""

    kept: int = 256
    """Number of applied entries that stay, but at most half of the log."""
    entries: int = 2048
    size_bytes: int = 2 << 20
    """The log is shortened at this many entries or bytes. A leader waits for slow members up to four times as many."""


class PeerLog(MemoryLog):
    """The log of one replica. Its methods add changes to a batch; batches must be written in order."""

    def __init__(self, region_id: int) -> None:
        super().__init__()
        self.region_id = region_id
        self.region = metapb.Region(id=region_id)
        """The region. It has no peers while the replica is empty."""
        self.is_removed = False
        self.applied = 0
        self.size = DataSize()
        self.snapshot_source = b""
        """While a snapshot is being installed: where its data is."""
        self.has_parts = False
        """Whether data of snapshots was found at the start."""
        self.size_bytes = 0
        self.make_snapshot: Callable[[], Snapshot | None] = lambda: None
        self._prefix = _NUMBER.pack(region_id)

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the last stored state."""
        return self.hard_state, conf_state(self.region)

    def snapshot(self) -> Snapshot | None:
        """Return a snapshot of the region as it is now."""
        return self.make_snapshot()

    # --- writing ------------------------------------------------------------------------------------------------------

    def start(self, region: metapb.Region, batch: WriteBatch) -> None:
        """Start the log of a new region. Every replica does this by itself."""
        self.base = FIRST_INDEX, FIRST_TERM
        # The empty replica may already have voted.
        term, vote = self.hard_state.term, self.hard_state.vote
        self.hard_state = HardState(max(term, FIRST_TERM), vote if term >= FIRST_TERM else NO_ID, FIRST_INDEX)
        self._save_state(batch)
        self.set_region(region, batch)
        self.set_applied(FIRST_INDEX, batch)

    def save(self, entries: Sequence[Entry], state: HardState | None, batch: WriteBatch) -> None:
        """Store the hard state and entries, replacing those from the first new index on."""
        if entries:
            for index in range(entries[-1].index + 1, self.last_index() + 1):
                batch.delete(CF_RAFT, self._entry_key(index))
            for entry in entries:
                batch.put(CF_RAFT, self._entry_key(entry.index), _ENTRY.pack(entry.term, entry.kind) + entry.data)
                self.size_bytes += len(entry.data)
            self.append(entries)
        if state is not None:
            self.hard_state = state
            self._save_state(batch)

    def set_region(self, region: metapb.Region, batch: WriteBatch) -> None:
        """Store new metadata of the region. Do not change the message afterwards."""
        self.region = region
        batch.put(CF_RAFT, self._prefix + b"r", b"\x01" + region.SerializeToString())

    def set_applied(self, index: int, batch: WriteBatch) -> None:
        """Mark entries up to `index` as applied, in the same batch as their changes."""
        self.applied = index
        size = self.size
        batch.put(CF_RAFT, self._prefix + b"a", _APPLIED.pack(index, size.size_bytes, size.keys))

    def install(self, region: metapb.Region, snapshot: Snapshot, source: bytes, batch: WriteBatch) -> None:
        """Replace the log with a snapshot. `snapshots.install` must follow, which takes the data from `source`."""
        batch.delete_range(CF_RAFT, self._entry_key(0), self._prefix + b"f")
        self.restore(snapshot)
        self.size_bytes = 0
        self._save_state(batch)
        self.set_region(region, batch)
        self.snapshot_source = source
        batch.put(CF_RAFT, self._prefix + b"i", source)

    def installed(self, batch: WriteBatch) -> None:
        """Record that the snapshot's data is complete."""
        self.snapshot_source = b""
        batch.delete(CF_RAFT, self._prefix + b"i")
        self.set_applied(self.base[0], batch)

    def drop(self, index: int, batch: WriteBatch) -> None:
        """Remove entries up to `index`, which must be applied."""
        first = self.first_index()
        self.size_bytes -= sum([len(entry.data) for entry in self.log[: index + 1 - first]])
        self.compact(index)
        batch.delete_range(CF_RAFT, self._entry_key(first), self._entry_key(index + 1))
        self._save_state(batch)

    def destroy(self, batch: WriteBatch) -> None:
        """Delete everything except the record that the replica was removed."""
        self.is_removed = True
        batch.delete_range(CF_RAFT, self._prefix, self._prefix + b"s\x00")
        batch.put(CF_RAFT, self._prefix + b"r", b"\x00" + self.region.SerializeToString())

    def drop_parts(self, batch: WriteBatch) -> None:
        """Delete all received data of snapshots."""
        self.has_parts = False
        batch.delete_range(CF_RAFT, self._prefix + b"p", self._prefix + b"q")

    def _save_state(self, batch: WriteBatch) -> None:
        state = self.hard_state
        batch.put(CF_RAFT, self._prefix + b"s", _STATE.pack(state.term, state.vote, state.commit, *self.base))

    def _entry_key(self, index: int) -> bytes:
        return self._prefix + b"e" + _NUMBER.pack(index)

    # --- reading ------------------------------------------------------------------------------------------------------

    def _load(self, kind: bytes, key: bytes, value: bytes) -> None:
        if kind == b"e":
            term, entry_kind = _ENTRY.unpack_from(value)
            data = value[_ENTRY.size :]
            self.log.append(Entry(term, _NUMBER.unpack(key)[0], data, EntryKind(entry_kind)))
            self.size_bytes += len(data)
        elif kind == b"a":
            (self.applied,) = _NUMBER.unpack_from(value)
            # Earlier versions stored only the index.
            if len(value) == _APPLIED.size:
                _, self.size.size_bytes, self.size.keys = _APPLIED.unpack(value)
        elif kind == b"p":
            self.has_parts = True
        elif kind == b"i":
            self.snapshot_source = value
        elif kind == b"r":
            self.is_removed = value[:1] == b"\x00"
            self.region = metapb.Region.FromString(value[1:])
        else:
            term, vote, commit, *base = _STATE.unpack(value)
            self.hard_state, self.base = HardState(term, vote, commit), (base[0], base[1])


def part_key(region_id: int, snapshot: int, part: int) -> bytes:
    """Return the key of a part of a received snapshot."""
    return _NUMBER.pack(region_id) + b"p" + _NUMBER.pack(snapshot) + _NUMBER.pack(part)


def drop_parts(region_id: int, snapshot: int, batch: WriteBatch) -> None:
    """Delete the parts of a received snapshot."""
    batch.delete_range(CF_RAFT, part_key(region_id, snapshot, 0), part_key(region_id, snapshot, (1 << 64) - 1))


def load_logs(engine: Engine) -> Iterator[PeerLog]:
    """Iterate over the logs of all replicas in the store."""
    for prefix, records in itertools.groupby(engine.scan(CF_RAFT), lambda pair: pair[0][:8]):
        log = PeerLog(_NUMBER.unpack(prefix)[0])
        for key, value in records:
            log._load(key[8:9], key[9:], value)
        # The commit index is stored without a sync, so it may be behind the applied index.
        state = log.hard_state
        log.hard_state = HardState(state.term, state.vote, max(state.commit, log.applied))
        yield log


def has_entry(engine: Reader, region_id: int, index: int, term: int) -> bool:
    """Return whether a store has the entry with this index and term, or has applied an entry at this index."""
    prefix = _NUMBER.pack(region_id)
    entry = engine.get(CF_RAFT, prefix + b"e" + _NUMBER.pack(index))
    if entry is not None and _ENTRY.unpack_from(entry)[0] == term:
        return True
    applied = engine.get(CF_RAFT, prefix + b"a")
    return applied is not None and _NUMBER.unpack_from(applied)[0] >= index
