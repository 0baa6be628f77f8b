"""Turns stored records into the rows of a feed: those of a write, and those that a scan finds.

Rows are encoded. A function yields None when it has worked without a result, so that its caller can pause.
Keys are encoded keys, and plain keys in rows. With API v1, raw commands can write to the same column families. Their
keys are not encoded, and are skipped. A damaged record raises StorageError.

Sources: TiKV components/cdc/src/delegate.rs, src/storage/mvcc/reader/scanner/forward.rs (DeltaEntryPolicy).
"""

import functools
import heapq
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, DELETE, DELETE_RANGE, PUT, Modify, Reader
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key, encode_ts, split_data_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import (
    Lock,
    LockType,
    Write,
    WriteType,
    decode_lock,
    decode_write,
    short_put_value,
    varint,
)
from pytikv.types import KeyRange

Rows = Iterator[bytes | None]
_Waiting = tuple[bytes, bytes, bytes | None]
"""The head, the key and the value of a row whose old value is not known yet."""

CHANGING_LOCKS: Final = (bytes([LockType.PUT]), bytes([LockType.DELETE]))
_OP_OF_LOCK: Final = {LockType.PUT: cdcpb.Event.Row.PUT, LockType.DELETE: cdcpb.Event.Row.DELETE}
_OP_OF_WRITE: Final = {WriteType.PUT: cdcpb.Event.Row.PUT, WriteType.DELETE: cdcpb.Event.Row.DELETE}
_PREWRITE: Final = cdcpb.Event.PREWRITE
_COMMIT: Final = cdcpb.Event.COMMIT
_COMMITTED: Final = cdcpb.Event.COMMITTED
_NO_LOCK: Final = (-1, b"")
_FIRST_HIDDEN_SOURCE: Final = 256
"""TiDB marks its imports and schema changes with such sources, and no watcher sees them."""


def plain_key(key: bytes) -> bytes | None:
    """Decode an encoded key. Return None for other bytes."""
    # Dropping the markers and encoding again is quicker than decoding group by group.
    groups = bytearray(key)
    del groups[8::9]
    plain = bytes(groups[: key[-1] - 0xFF]) if key else b""
    return plain if memcomparable.encode(plain) == key else None


class _LockDecoder:
    """Decodes the locks of a prewrite quickly. Usually they differ only in their short values."""

    def __init__(self) -> None:
        self._last: tuple[Lock, bytes, bytes] | None = None
        """A lock, and its bytes before the size of its short value and after that value."""

    def decode(self, data: bytes) -> tuple[Lock, bytes | None]:
        """Return a lock and its short value. The lock's own `short_value` may be that of an earlier lock."""
        if self._last is not None:
            lock, head, tail = self._last
            at = len(head) + 1
            end = len(data) - len(tail)
            if end >= at and data[at - 1] == end - at and data.startswith(head) and data.endswith(tail):
                return lock, data[at:end]
        lock = decode_lock(data)
        if lock.short_value is not None:
            before, after = lock.frame()
            self._last = lock, b"%c%bv" % (lock.lock_type, before), after
        return lock, lock.short_value


class _Context:
    """What the rows of one write share."""

    def __init__(self, modifies: Sequence[Modify], reader: Callable[[], MvccReader]) -> None:
        self.reader = reader
        self.released: dict[bytes, tuple[int, bytes]] = {}
        """The locks that the write has removed so far."""
        self.shape: tuple[int, bytes, bytes] | tuple[()] = ()
        """The lock's start_ts, the encoded commit_ts and the first bytes of the last record that committed a lock."""
        self.head = b""
        """The head of that record's row."""
        self._modifies = modifies
        self._long_values: dict[bytes, bytes] | None = None
        self._low = self._high = self._record = b""
        """The last seek went from `_low` to `_high`, the key of `_record`."""

    def long_value(self, key: bytes, start_ts: int) -> bytes | None:
        """Return the long value that the write itself has for a key."""
        if self._long_values is None:
            self._long_values = {at: data for kind, cf, at, data in self._modifies if cf == CF_DEFAULT and kind == PUT}
        return self._long_values.get(data_key(key, start_ts))

    def old_value(self, key: bytes, ts: int) -> bytes | None:
        """Return the value at `ts` of a key of the write. Keys without a record between them share one seek.

        The result of a seek stays valid, because nobody can commit such a key at or below `ts` after the write.
        """
        wanted = data_key(key, ts)
        if not self._low <= wanted <= self._high:
            self._low, (self._high, self._record) = wanted, self.reader().next_record(wanted)
        if not self._high.startswith(key):
            return None
        value = short_put_value(self._record) if len(self._high) == len(wanted) else None
        return self.reader().get(key, ts) if value is None else value


class RangeRows:
    """The rows of one key range. It gets a snapshot (`read_locks`, `scan`), and then every later write in order."""

    def __init__(self, bounds: KeyRange, *, filter_loop: bool) -> None:
        """`filter_loop`: hide all transactions that have a `txn_source`."""
        self._start, self._end = bounds.start_key, bounds.end_key
        self._hidden_from = 1 if filter_loop else _FIRST_HIDDEN_SOURCE
        self._decoder = _LockDecoder()
        self._locks: dict[bytes, tuple[int, bytes]] = {}
        """The start_ts and the plain key of each lock that will put or delete its key."""
        self._oldest_read = TS_MAX

    @property
    def oldest_lock(self) -> int:
        """The lowest start_ts of the locks that will put or delete their keys, or TS_MAX."""
        return min(self._locks.values(), default=(TS_MAX, b""))[0]

    def take_oldest_read(self) -> int:
        """Return the lowest timestamp that the old values of `of_write` needed since the last call, or TS_MAX."""
        ts, self._oldest_read = self._oldest_read, TS_MAX
        return ts

    def read_locks(self, snapshot: Reader) -> Iterator[None]:
        """Note the locks of the snapshot. This must have ended before the first write is given."""
        for key, data in snapshot.scan(CF_LOCK, self._start, self._end):
            if data[:1] in CHANGING_LOCKS and (plain := plain_key(key)) is not None:
                self._locks[key] = decode_lock(data).start_ts, plain
            yield None

    # --- writes -------------------------------------------------------------------------------------------------------

    def of_write(self, modifies: Sequence[Modify], reader: Callable[[], MvccReader]) -> Rows:
        """Yield the rows of a write, and note its locks. `reader()` reads a state that has the write."""
        start, end, locks = self._start, self._end, self._locks
        context = _Context(modifies, reader)
        for kind, cf, key, data in modifies:
            if kind == DELETE_RANGE:
                for locked in list(locks) if cf == CF_LOCK else ():
                    if key <= locked and (not data or locked < data):
                        del locks[locked]
                yield None
            elif key < start or (end and key >= end):
                yield None
            elif cf != CF_LOCK:
                yield self._of_record(key, data, context) if cf == CF_WRITE and kind == PUT else None
            elif kind == DELETE or data[:1] not in CHANGING_LOCKS:
                context.released[key] = locks.pop(key, _NO_LOCK)
                yield None
            else:
                yield self._of_lock(key, data, context)

    def _of_lock(self, key: bytes, data: bytes, context: _Context) -> bytes | None:
        plain = plain_key(key)
        if plain is None:
            return None
        lock, value = self._decoder.decode(data)
        start_ts = lock.start_ts
        self._locks[key] = start_ts, plain
        if value is None and lock.lock_type is LockType.PUT:
            value = context.long_value(key, start_ts)
            # A heartbeat or a reader has rewritten the lock without its long value.
            if value is None:
                return None
        if lock.txn_source >= self._hidden_from:
            return None
        if start_ts < self._oldest_read:
            self._oldest_read = start_ts
        old_value = context.old_value(key, lock.for_update_ts if lock.for_update_ts > start_ts else start_ts)
        return encode_row(_prewrite_head(lock), plain, value, old_value)

    def _of_record(self, stored: bytes, data: bytes, context: _Context) -> bytes | None:
        key = stored[:-TS_BYTES]
        lock_ts, plain = self._locks.get(key) or context.released.get(key) or _NO_LOCK
        # Most records commit a lock, and differ from the record before only in their short values.
        value = short_put_value(data)
        shape = None if value is None else (lock_ts, stored[-TS_BYTES:], data[: -len(value) - 1])
        if shape == context.shape:
            return encode_row(context.head, plain, value)
        if lock_ts < 0:
            if (decoded := plain_key(key)) is None:
                return None
            plain = decoded
        ts, write = split_data_key(stored)[1], decode_write(data)
        # A record with a fence is an old version that was rewritten to mark the rollback of `ts`.
        if write.gc_fence is not None:
            return encode_row(row_head(cdcpb.Event.ROLLBACK, None, ts), plain)
        if write.write_type is WriteType.ROLLBACK:
            return encode_row(row_head(cdcpb.Event.ROLLBACK, None, ts), plain, write.short_value)
        if write.write_type is WriteType.LOCK or write.txn_source >= self._hidden_from:
            return None
        if write.start_ts in (lock_ts, context.released.get(key, _NO_LOCK)[0]):
            head = _commit_head(_COMMIT, ts, write)
            if shape is not None and lock_ts == write.start_ts:
                context.shape, context.head = shape, head
            return encode_row(head, plain, write.short_value)
        # The transaction had no lock, so this is a one-phase commit.
        value = write.short_value
        if value is None and write.write_type is WriteType.PUT:
            value = context.long_value(key, write.start_ts) or context.reader().load_value(key, write)
        self._oldest_read = min(self._oldest_read, ts - 1)
        return encode_row(_commit_head(_COMMITTED, ts, write), plain, value, context.old_value(key, ts - 1))

    # --- the scan -----------------------------------------------------------------------------------------------------

    def scan(self, snapshot: Reader, checkpoint_ts: int) -> Rows:
        """Yield, key by key, the lock and then the versions above `checkpoint_ts`, newest first."""
        reader, checkpoint = MvccReader(snapshot), encode_ts(checkpoint_ts)
        # A lock sorts before the records of its key, which are longer.
        locks = ((key, data, True) for key, data in snapshot.scan(CF_LOCK, self._start, self._end))
        records = ((key, data, False) for key, data in snapshot.scan(CF_WRITE, self._start, self._end))
        # A row waits for the next older version of its key, which is its old value.
        waiting: _Waiting | None = None
        waiting_key, waiting_ts = b"", 0
        for stored, data, is_lock in heapq.merge(locks, records):
            key = stored if is_lock else stored[:-TS_BYTES]
            if waiting is not None and key != waiting_key:
                yield encode_row(*waiting)
                waiting = None
            is_new = is_lock or stored[-TS_BYTES:] < checkpoint
            plain = plain_key(key) if is_new or waiting is not None else None
            if plain is None:
                yield None
                continue
            waiting_key = key
            if is_lock:
                waiting, waiting_ts = self._scanned_lock(reader, key, plain, data), TS_MAX
                yield None
                continue
            write = decode_write(data)
            if write.write_type not in _OP_OF_WRITE:
                yield None
                continue
            value = reader.load_value(key, write) if write.write_type is WriteType.PUT else None
            if waiting is None:
                yield None
            else:
                yield encode_row(*waiting, None if write.is_fenced_at(waiting_ts - 1) else value)
            is_shown = is_new and write.txn_source < self._hidden_from
            waiting_ts = split_data_key(stored)[1]
            waiting = (_commit_head(_COMMITTED, waiting_ts, write), plain, value) if is_shown else None
        yield None if waiting is None else encode_row(*waiting)

    def _scanned_lock(self, reader: MvccReader, key: bytes, plain: bytes, data: bytes) -> _Waiting | None:
        if data[:1] not in CHANGING_LOCKS:
            return None
        lock = decode_lock(data)
        if lock.txn_source >= self._hidden_from:
            return None
        return _prewrite_head(lock), plain, reader.locked_value(key, lock)


def _prewrite_head(lock: Lock) -> bytes:
    return row_head(_PREWRITE, _OP_OF_LOCK[lock.lock_type], lock.start_ts, 0, lock.txn_source)


def _commit_head(kind: cdcpb.Event.LogType, ts: int, write: Write) -> bytes:
    return row_head(kind, _OP_OF_WRITE[write.write_type], write.start_ts, ts, write.txn_source)


# --- encoding ---------------------------------------------------------------------------------------------------------
# Encodes the rows of a feed. A write has many rows that differ only in their keys and values.
#
# Joining their bytes takes a fraction of the time that a protobuf object for each row would. An encoded row is one
# element of `Event.Entries`, so the rows of an event are simply concatenated.

_SHORT: Final = 1024
_SIZES: Final = [varint(size) for size in range(_SHORT)]


@functools.lru_cache(maxsize=64)
def row_head(
    kind: cdcpb.Event.LogType,
    op: cdcpb.Event.Row.OpType | None = None,
    start_ts: int = 0,
    commit_ts: int = 0,
    txn_source: int = 0,
) -> bytes:
    """Encode the fields that the rows of a transaction share."""
    row = cdcpb.Event.Row(type=kind, op_type=op, start_ts=start_ts, commit_ts=commit_ts, txn_source=txn_source)
    return row.SerializeToString()


def encode_row(head: bytes, key: bytes, value: bytes | None = None, old_value: bytes | None = None) -> bytes:
    """Encode a row. `head` is a result of `row_head`."""
    # The tags are those of the fields key (5), value (6) and old_value (7), and of `Entries.entries` (1).
    size = len(key)
    parts = [head, b"\x2a", _SIZES[size] if size < _SHORT else varint(size), key]
    if value:
        size = len(value)
        parts += b"\x32", _SIZES[size] if size < _SHORT else varint(size), value
    if old_value:
        size = len(old_value)
        parts += b"\x3a", _SIZES[size] if size < _SHORT else varint(size), old_value
    row = b"".join(parts)
    size = len(row)
    return b"".join((b"\x0a", _SIZES[size] if size < _SHORT else varint(size), row))


INITIALIZED: Final = encode_row(row_head(cdcpb.Event.INITIALIZED), b"")
"""The row that ends a scan."""
