"""Turns the rows of one subscription into committed versions. No I/O.

A store sends the history above the checkpoint (the *scan*), then INITIALIZED. Live rows come at any time, also among
those of the scan. A two-phase commit is a PREWRITE row with the values and a COMMIT row with the timestamp; a COMMITTED
row has both. During the scan a COMMIT or ROLLBACK can overtake its PREWRITE, so these rows wait for INITIALIZED.

Whenever the rows leave a value in doubt, the matcher raises `Rescan`. The scan of a new subscription then reads the
committed value from the store.

Sources: TiKV components/cdc/src/delegate.rs and initializer.rs; TiCDC cdc/kv/matcher.go.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import Final

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.types import MAX_TIMESTAMP

Version = tuple[int, int, bytes, bytes | None, bytes, int, int]
"""commit_ts, start_ts, wire key, value (None: deleted), old value, txn_source, and the bytes that it takes in memory.
Plain tuples sort into commit order."""

_Prewrite = tuple[bytes | None, bytes, bool, int, int]
"""Value, old value, whether the value is in doubt, bytes in memory, and start_ts."""

ROW_BYTES: Final = 300
"""What Python needs for a row beside its key and values."""
_SHORT_VALUE_BYTES: Final = 255
"""Longer values are not stored in the lock, so the row of a rewritten lock lacks them."""
_MAX_SUSPECTS: Final = 4096

_PREWRITE: Final = cdcpb.Event.PREWRITE
_COMMIT: Final = cdcpb.Event.COMMIT
_ROLLBACK: Final = cdcpb.Event.ROLLBACK
_COMMITTED: Final = cdcpb.Event.COMMITTED
_INITIALIZED: Final = cdcpb.Event.INITIALIZED
_PUT: Final = cdcpb.Event.Row.PUT
_DELETE: Final = cdcpb.Event.Row.DELETE
_size: Final = itemgetter(6)


def size_of(versions: Iterable[Version]) -> int:
    """Return the bytes that versions take in memory."""
    return sum(map(_size, versions))


class Rescan(Exception):
    """The rows do not tell what was committed. The range must be subscribed again."""


class LateRow(Exception):
    """The store sent a change at or below a timestamp that it had reported as resolved."""


class Matcher:
    """The state of one subscription to the wire keys `[start_key, end_key)`, for commits above `checkpoint`."""

    def __init__(self, start_key: bytes, end_key: bytes, checkpoint: int, clear_ts: int = 0, lost_ts: int = 0) -> None:
        """`clear_ts`: all commits up to there were made before the subscription. `lost_ts`: see `suspects`."""
        self._start_key = start_key
        self._end_key = end_key
        self.checkpoint = checkpoint
        self.clear_ts = clear_ts
        self._known_ts = checkpoint
        """Commits up to this timestamp are not needed, or came with the scan."""
        self.lost_ts = lost_ts
        self.suspects: list[bytes] = []
        """Keys with a commit at `lost_ts`. The store may count a lock on one of them that is gone (`feed`)."""
        self.is_initialized = False
        self.reported = 0
        """The highest resolved timestamp that the store has sent."""
        self.ceiling = MAX_TIMESTAMP
        """Commits above this timestamp are dropped; see `lower_ceiling`."""
        self.size = 0
        """The bytes of the rows that wait here."""
        self._prewrites: dict[bytes, _Prewrite] = {}
        """A key has one lock at a time, so a live prewrite replaces the one before, whose rollback may have no row."""
        self._displaced: dict[tuple[int, bytes], _Prewrite] = {}
        """Prewrites that were replaced during the scan, when the later row may be the older one."""
        self._early: list[Version] = []
        """COMMIT rows from before INITIALIZED, and ROLLBACK rows with commit_ts 0."""

    @property
    def scan_ts(self) -> int:
        """The timestamp above which the store must send the history."""
        return min(self.checkpoint, self.lost_ts - 1) if self.lost_ts else self.checkpoint

    def take(self, rows: Iterable[cdcpb.Event.Row]) -> list[Version]:
        """Return the versions that these rows complete. The scan may repeat a live row. Raises Rescan, LateRow."""
        found: list[Version] = []
        start_key, end_key, lost_ts = self._start_key, self._end_key, self.lost_ts
        for row in rows:
            kind, key = row.type, row.key
            if kind == _INITIALIZED:
                self._initialize(found)
            elif key < start_key or (end_key and key >= end_key):
                # Before TiKV 7.0, the rows of the whole region come.
                continue
            elif kind == _ROLLBACK:
                self._end((0, row.start_ts, key, None, b"", 0, ROW_BYTES + len(key)), found)
            elif (op := row.op_type) == _PUT or op == _DELETE:
                value, old = row.value, row.old_value
                size = ROW_BYTES + len(key) + len(value) + len(old)
                new = value if op == _PUT else None
                if kind == _PREWRITE:
                    self._prewrite(row.start_ts, key, new, old, size)
                elif kind == _COMMIT:
                    self._end((row.commit_ts, row.start_ts, key, new, old, row.txn_source, size), found)
                elif kind == _COMMITTED:
                    if self._is_wanted(commit_ts := row.commit_ts):
                        found.append((commit_ts, row.start_ts, key, new, old, row.txn_source, size))
                    if commit_ts == lost_ts and len(self.suspects) < _MAX_SUSPECTS:
                        self.suspects.append(key)
        return found

    def _is_wanted(self, commit_ts: int) -> bool:
        if self._known_ts < commit_ts <= self.reported:
            raise LateRow(f"a change at {commit_ts} came after the resolved timestamp {self.reported}")
        return self._known_ts < commit_ts <= self.ceiling

    def _prewrite(self, start_ts: int, key: bytes, value: bytes | None, old: bytes, size: int) -> None:
        if start_ts >= self.ceiling:
            return
        earlier = self._pop(start_ts, key)
        is_in_doubt = False
        if earlier is not None:
            if not self.is_initialized:
                # Either row may come from the scan, which shows an older state of the lock.
                is_in_doubt = earlier[2] or value != earlier[0]
            elif value == b"":
                # Older stores report a heartbeat like this. But a pipelined transaction may have emptied the value.
                is_in_doubt = earlier[2] or len(earlier[0] or b"") > _SHORT_VALUE_BYTES
        if (other := self._prewrites.get(key)) is not None:
            if self.is_initialized:
                self.size -= other[3]
            else:
                self._displaced[other[4], key] = other
        self._prewrites[key] = (value, old, is_in_doubt, size, start_ts)
        self.size += size

    def _pop(self, start_ts: int, key: bytes) -> _Prewrite | None:
        """Remove and return a transaction's prewrite of a key."""
        prewrite = self._prewrites.get(key)
        if prewrite is not None and prewrite[4] == start_ts:
            del self._prewrites[key]
        else:
            prewrite = self._displaced.pop((start_ts, key), None) if self._displaced else None
        if prewrite is not None:
            self.size -= prewrite[3]
        return prewrite

    def _end(self, row: Version, found: list[Version]) -> None:
        """Process a COMMIT or a ROLLBACK."""
        if self.is_initialized:
            if not self._match(row, found) and self._is_wanted(row[0]):
                raise Rescan("the change feed sent a commit without its prewrite")
        elif row[1] < self.ceiling:
            self._early.append(row)
            self.size += row[6]

    def _match(self, row: Version, found: list[Version]) -> bool:
        """End the prewrite that belongs to `row`. Return False if there is none."""
        commit_ts, start_ts, key, value, _, source, _ = row
        prewrite = self._pop(start_ts, key)
        if prewrite is None:
            return False
        written, old, is_in_doubt, size, _ = prewrite
        if self._is_wanted(commit_ts):
            # A COMMIT row has only short values.
            if value == b"":
                if is_in_doubt or written is None:
                    raise Rescan(
                        "the change feed sent several prewrites of a key, and it is unknown which was committed"
                    )
                value = written
            found.append((commit_ts, start_ts, key, value, old, source, size))
        return True

    def _initialize(self, found: list[Version]) -> None:
        self.is_initialized = True
        early, self._early = self._early, []
        for row in early:
            self.size -= row[6]
            # If a commit has no prewrite, the scan has sent it as COMMITTED.
            self._match(row, found)
        self._known_ts = max(self._known_ts, self.clear_ts)

    def waiting(self) -> Iterator[tuple[int, int]]:
        """Yield the start_ts and the size of each row that waits here."""
        for prewrite in chain(self._prewrites.values(), self._displaced.values()):
            yield prewrite[4], prewrite[3]
        for row in self._early:
            yield row[1], row[6]

    def locked_keys(self, before_ts: int) -> list[tuple[int, bytes]]:
        """Return the start_ts and key of each open prewrite that began before `before_ts`, oldest first."""
        locks = chain(((row[4], key) for key, row in self._prewrites.items()), self._displaced)
        return sorted(lock for lock in locks if lock[0] < before_ts)

    def lower_ceiling(self, ceiling: int) -> None:
        """Drop the rows of transactions that can only commit above `ceiling`, now and later."""
        self.ceiling = ceiling = min(ceiling, self.ceiling)
        self._prewrites = {key: row for key, row in self._prewrites.items() if row[4] < ceiling}
        self._displaced = {lock: row for lock, row in self._displaced.items() if row[4] < ceiling}
        self._early = [row for row in self._early if row[1] < ceiling]
        self.size = sum(size for _, size in self.waiting())
