"""Read the locks, versions and values of a snapshot, for commands to decide on.

A reader works on a snapshot (or, in tests and tools, on an engine) and serves one thread and one command. Keys are
encoded keys. The records of a key are stored newest first in ``write``, and `seek_write` finds the newest at or below a
timestamp with one seek. If the next question is about an older record of the same key, the reader first steps over a
few records, because stepping is cheaper than seeking. The first question about a key uses the engine's `seeker`, if
given: it is cheaper than opening a cursor.

Damaged or missing data raises StorageError, which names the key.

Sources: TiKV src/storage/mvcc/reader/{reader,mod}.rs.
"""

import dataclasses
import enum
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, cast

from pytikv.errors import StorageError, format_key
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, CommandEngine, Cursor, Reader
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key, split_data_key, wire_key
from pytikv.server.mvcc.records import LOCK_OPS, Lock, LockType, Write, WriteType, decode_lock, decode_write

SEEK_BOUND: Final = 8
"""How many records to step over before seeking, and the distance from which to jump to a last change."""

AFTER_ALL: Final = (b"\xff" * 16_384, b"")
"""A pair above every key."""

First = Callable[[bytes], tuple[bytes, bytes] | None]
"""See `CommandEngine.seeker`."""


class CommitKind(enum.Enum):
    """What happened to a transaction on a key."""

    NONE = "none"
    COMMITTED = "committed"
    ROLLED_BACK = "rolled back"
    OVERLAPPED_ROLLBACK = "overlapped rollback"


class OverlappedWrite(NamedTuple):
    """Another transaction's record at the place where a rollback of this transaction would be written."""

    write: Write
    gc_fence: int
    """The commit_ts of the next newer PUT or DELETE, or 0. A rewritten record gets this value as its gc_fence."""


@dataclasses.dataclass(slots=True)
class CommitRecord:
    """The result of `MvccReader.txn_commit_record`."""

    kind: CommitKind
    commit_ts: int = 0
    """The timestamp of the record; for a rollback, its start_ts."""
    write: Write | None = None
    """The record, if COMMITTED or ROLLED_BACK."""
    overlapped: OverlappedWrite | None = None
    """If NONE: the record at exactly start_ts, if there is one."""

    @property
    def is_rollback(self) -> bool:
        """Whether the transaction was rolled back on this key."""
        return self.kind in (CommitKind.ROLLED_BACK, CommitKind.OVERLAPPED_ROLLBACK)


class MvccReader:
    """Reads the locks, versions and values of one snapshot, for one command in one thread."""

    __slots__ = ("_asked", "_at_key", "_at_ts", "_first", "_reader", "_write_cursor")

    def __init__(self, reader: Reader, first: First | None = None) -> None:
        """`first`: the engine's seeker of ``write``, if `reader` is that engine. The keys must not change meanwhile."""
        self._reader = reader
        self._first = first
        self._asked = b""
        self._write_cursor: Cursor | None = None
        # The position of the write cursor after a successful seek. An empty key: unknown.
        self._at_key = b""
        self._at_ts = 0

    # --- locks --------------------------------------------------------------------------------------------------------

    def load_lock(self, key: bytes) -> Lock | None:
        """Return the lock of `key`. For shared locks, this is their container."""
        data = self._reader.get(CF_LOCK, key)
        return None if data is None else self.decode_lock(key, data)

    def lock_data(self, key: bytes) -> bytes | None:
        """Return the encoded lock of `key`."""
        return self._reader.get(CF_LOCK, key)

    def has_any_lock(self, keys: Sequence[bytes]) -> bool:
        """Return True if one of `keys` has a lock."""
        if self._first is not None:
            return cast("CommandEngine", self._reader).has_any_lock(keys)
        return any(map(self.lock_data, keys))

    def scan_locks(
        self, start: bytes, end: bytes, matches: Callable[[bytes, Lock], bool], limit: int = 0
    ) -> tuple[list[tuple[bytes, Lock]], bytes | None]:
        """Return up to `limit` (0: all) matching locks in `[start, end)`, and where to continue (None: at the end).

        Members of a shared lock are matched and counted one by one; the container is returned with the matching
        members. A container is never split, so there may be more than `limit` locks.
        """
        found: list[tuple[bytes, Lock]] = []
        count = 0
        for key, data in self._reader.scan(CF_LOCK, start, end):
            lock = self.decode_lock(key, data)
            if lock.is_shared:
                members = tuple([member for member in lock.members if matches(key, member)])
                if members:
                    found.append((key, dataclasses.replace(lock, members=members)))
                    count += len(members)
            elif matches(key, lock):
                found.append((key, lock))
                count += 1
            if 0 < limit <= count:
                return found, key + b"\x00"
        return found, None

    def decode_lock(self, key: bytes, data: bytes) -> Lock:
        """Decode the lock record of `key`. Raises StorageError, which names the key."""
        try:
            return decode_lock(data)
        except StorageError as error:
            raise StorageError(f"{error}, of key {_show(key)}") from error

    # --- versions -----------------------------------------------------------------------------------------------------

    def seek_write(self, key: bytes, ts: int) -> tuple[int, Write] | None:
        """Return the newest record with a commit_ts at or below `ts`, and its commit_ts."""
        if self._first is not None and key != self._asked:
            return self._first_write(self._first, key, ts)
        found = self._seek(key, ts)
        if found is None:
            return None
        return found, self.decode_write(key, found, self._cursor().value())

    def _first_write(self, first: First, key: bytes, ts: int) -> tuple[int, Write] | None:
        """Respond to the first question about a key with the engine's seeker."""
        self._asked = key
        found = self._find_first(first, data_key(key, ts))
        if found is None or (commit_ts := _commit_ts(found[0], key)) is None:
            return None
        return commit_ts, self.decode_write(key, commit_ts, found[1])

    def _find_first(self, first: First, key: bytes) -> tuple[bytes, bytes] | None:
        try:
            return first(key)
        except Exception as error:
            raise cast("CommandEngine", self._reader).error(error) from error

    def get_write(self, key: bytes, ts: int, gc_fence_limit: int | None = None) -> tuple[int, Write] | None:
        """Return the PUT that is visible at `ts` and its commit_ts, or None if there is none or the key was deleted.

        Skips LOCK and ROLLBACK records, and does not check locks. `gc_fence_limit`: the timestamp of the reading
        transaction, for `Write.is_fenced_at`, or None if the caller is not a transactional read. There must be no PUT
        or DELETE between `ts` and this limit.
        """
        found = self.seek_write(key, ts)
        while found is not None:
            commit_ts, write = found
            if gc_fence_limit is not None and write.is_fenced_at(gc_fence_limit):
                return None
            if write.write_type is WriteType.PUT:
                return found
            if write.write_type is WriteType.DELETE or commit_ts == 0:
                return None
            found = self._older_change(key, commit_ts, write)
        return None

    def _older_change(self, key: bytes, commit_ts: int, write: Write) -> tuple[int, Write] | None:
        """Return the next record below a LOCK or ROLLBACK, or jump to the last change if it is known and far away."""
        if write.versions_to_last_change and not write.last_change_ts:
            return None
        if write.versions_to_last_change < SEEK_BOUND:
            return self.seek_write(key, commit_ts - 1)
        change_ts = write.last_change_ts
        data = self._reader.get(CF_WRITE, data_key(key, change_ts))
        if data is None:
            # The record was garbage-collected.
            return None
        change = self.decode_write(key, change_ts, data)
        if change.write_type not in (WriteType.PUT, WriteType.DELETE):
            raise StorageError(f"damaged write record of key {_show(key)}: last_change_ts {change_ts} is not a change")
        return change_ts, change

    def load_value(self, key: bytes, write: Write) -> bytes:
        """Return the value of a PUT record. Raises StorageError if the value is missing."""
        if write.short_value is not None:
            return write.short_value
        value = self._reader.get(CF_DEFAULT, data_key(key, write.start_ts))
        if value is None:
            raise StorageError(f"the value of key {_show(key)} at start_ts {write.start_ts} is missing")
        return value

    def locked_value(self, key: bytes, lock: Lock) -> bytes | None:
        """Return the value that `lock` will write, or None if the lock writes no value. Raises like `load_value`."""
        if lock.lock_type is not LockType.PUT:
            return None
        return self.load_value(key, Write(WriteType.PUT, lock.start_ts, lock.short_value))

    def get(self, key: bytes, ts: int, gc_fence_limit: int | None = None) -> bytes | None:
        """Return the value that is visible at `ts`. See `get_write` and `load_value`."""
        found = self.get_write(key, ts, gc_fence_limit)
        return None if found is None else self.load_value(key, found[1])

    def txn_commit_record(self, key: bytes, start_ts: int) -> CommitRecord:
        """Find the commit or rollback record of the transaction `start_ts` on `key`.

        Checks all records from the newest down to start_ts, because commit_ts and start_ts have different orders.
        """
        gc_fence = 0
        for commit_ts, write in self.writes(key, TS_MAX):
            if write.start_ts == start_ts:
                kind = CommitKind.ROLLED_BACK if write.write_type is WriteType.ROLLBACK else CommitKind.COMMITTED
                return CommitRecord(kind, commit_ts, write)
            if commit_ts == start_ts:
                if write.has_overlapped_rollback:
                    return CommitRecord(CommitKind.OVERLAPPED_ROLLBACK, commit_ts)
                return CommitRecord(CommitKind.NONE, overlapped=OverlappedWrite(write, gc_fence))
            if write.write_type in (WriteType.PUT, WriteType.DELETE):
                gc_fence = commit_ts
            if commit_ts < start_ts:
                break
        return CommitRecord(CommitKind.NONE)

    def writes(self, key: bytes, ts: int = TS_MAX) -> Iterator[tuple[int, Write]]:
        """Iterate over the records of `key`, from the newest at or below `ts` to the oldest."""
        found = self.seek_write(key, ts)
        while found is not None:
            yield found
            found = self.older_write(key, found[0])

    def older_write(self, key: bytes, commit_ts: int) -> tuple[int, Write] | None:
        """Return the next record of `key` below the one at `commit_ts`."""
        return self.seek_write(key, commit_ts - 1) if commit_ts else None

    def next_record(self, key: bytes) -> tuple[bytes, bytes]:
        """Return the first pair of ``write`` that belongs to `key` or a later key, or one above all keys."""
        self._asked = key
        if self._first is not None:
            try:
                return self._first(key) or AFTER_ALL
            except Exception as error:
                raise cast("CommandEngine", self._reader).error(error) from error
        self._at_key = b""
        cursor = self._cursor()
        return (cursor.key(), cursor.value()) if cursor.seek(key) else AFTER_ALL

    # --- the cursor ---------------------------------------------------------------------------------------------------

    def _cursor(self) -> Cursor:
        if self._write_cursor is None:
            self._write_cursor = self._reader.cursor(CF_WRITE)
        return self._write_cursor

    def _seek(self, key: bytes, ts: int) -> int | None:
        """Move the cursor to the newest record at or below `ts`. Return its commit_ts, or None."""
        cursor = self._cursor()
        if self._at_key == key and ts < self._at_ts:
            for _ in range(SEEK_BOUND):
                commit_ts = self._arrived(cursor, key, is_valid=cursor.next())
                if commit_ts is None or commit_ts <= ts:
                    return commit_ts
        return self._arrived(cursor, key, is_valid=cursor.seek(data_key(key, ts)))

    def _arrived(self, cursor: Cursor, key: bytes, *, is_valid: bool) -> int | None:
        """Note where a move has ended. Return the commit_ts there, or None if it is past the records of `key`."""
        commit_ts = _commit_ts(cursor.key(), key) if is_valid else None
        if commit_ts is None:
            self._at_key = b""
            return None
        self._at_key = key
        self._at_ts = commit_ts
        return commit_ts

    def decode_write(self, key: bytes, commit_ts: int, data: bytes) -> Write:
        """Decode a write record of `key`. Raises StorageError, which names the key."""
        try:
            return decode_write(data)
        except StorageError as error:
            raise StorageError(f"{error}, of key {_show(key)} at commit_ts {commit_ts}") from error


def _commit_ts(stored: bytes, key: bytes) -> int | None:
    """Return the commit_ts in a key of ``write``, or None if the record belongs to another key."""
    if len(stored) != len(key) + TS_BYTES or not stored.startswith(key):
        return None
    return TS_MAX - int.from_bytes(stored[-TS_BYTES:], "big")


def _show(key: bytes) -> str:
    try:
        return format_key(wire_key(key))
    except StorageError:
        return format_key(key)


# --- info -------------------------------------------------------------------------------------------------------------
# Everything that a store has for one key: its lock, write records and long values. For debugging.
#
# Source: TiKV src/storage/txn/actions/mvcc.rs, src/storage/types.rs (MvccInfo).

_WRITE_OPS: Final = {
    WriteType.PUT: kvrpcpb.Op.Put,
    WriteType.DELETE: kvrpcpb.Op.Del,
    WriteType.LOCK: kvrpcpb.Op.Lock,
    WriteType.ROLLBACK: kvrpcpb.Op.Rollback,
}


def mvcc_info(reader: Reader, key: bytes) -> kvrpcpb.MvccInfo:
    """Collect all data of the encoded `key`, newest first and without a limit, with the same fields as TiKV.

    Of shared locks, only the oldest is shown. Raises StorageError for damaged records.
    """
    mvcc = MvccReader(reader)
    lock = mvcc.load_lock(key)
    if lock is not None and lock.is_shared:
        lock = lock.members[0] if lock.members else None
    info = kvrpcpb.MvccInfo()
    if lock is not None:
        info.lock.CopyFrom(_lock_info(lock))
    for commit_ts, write in mvcc.writes(key):
        info.writes.append(_write_info(commit_ts, write))
    for stored, value in reader.scan(CF_DEFAULT, key, key + b"\xff" * TS_BYTES + b"\x00"):
        info.values.add(start_ts=split_data_key(stored)[1], value=value)
    return info


def _lock_info(lock: Lock) -> kvrpcpb.MvccLock:
    return kvrpcpb.MvccLock(
        type=LOCK_OPS[lock.lock_type],
        start_ts=lock.start_ts,
        primary=lock.primary,
        short_value=lock.short_value,
        last_change_ts=lock.last_change_ts,
        versions_to_last_change=lock.versions_to_last_change,
    )


def _write_info(commit_ts: int, write: Write) -> kvrpcpb.MvccWrite:
    return kvrpcpb.MvccWrite(
        type=_WRITE_OPS[write.write_type],
        start_ts=write.start_ts,
        commit_ts=commit_ts,
        short_value=write.short_value,
        has_overlapped_rollback=write.has_overlapped_rollback,
        has_gc_fence=write.gc_fence is not None,
        gc_fence=write.gc_fence,
        last_change_ts=write.last_change_ts,
        versions_to_last_change=write.versions_to_last_change,
    )


def find_key_by_start_ts(reader: Reader, start: bytes, end: bytes, start_ts: int) -> bytes | None:
    """Return the first encoded key in `[start, end)` with a write record of the transaction `start_ts`.

    Reads every record of the range, so use it only for debugging.
    """
    mvcc = MvccReader(reader)
    for stored, record in reader.scan(CF_WRITE, start, end):
        key, commit_ts = split_data_key(stored)
        if mvcc.decode_write(key, commit_ts, record).start_ts == start_ts:
            return key
    return None
