"""Turns stored records into the rows of a feed: those of a write, and those that a scan finds.

A function yields None when it has worked without a result, so that its caller can pause. Keys are encoded keys, and
plain keys in rows. With API v1, raw commands can write to the same column families. Their keys are not encoded, and are
skipped. A damaged record raises StorageError.

Sources: TiKV components/cdc/src/delegate.rs, src/storage/mvcc/reader/scanner/forward.rs (DeltaEntryPolicy).
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, DELETE, DELETE_RANGE, PUT, Modify, Reader
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key, encode_ts, split_data_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType, decode_lock, decode_write
from pytikv.server.mvcc.varints import Parser
from pytikv.types import KeyRange

__all__ = ["RangeRows", "Row", "Rows", "plain_key"]

Row = cdcpb.Event.Row
Rows = Iterator[Row | None]

_CHANGING_LOCKS: Final = (bytes([LockType.PUT]), bytes([LockType.DELETE]))
_OP_OF_LOCK: Final = {LockType.PUT: Row.PUT, LockType.DELETE: Row.DELETE}
_OP_OF_WRITE: Final = {WriteType.PUT: Row.PUT, WriteType.DELETE: Row.DELETE}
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
        if lock.short_value is not None and (at := _short_value_offset(data)):
            self._last = lock, data[: at - 1], data[at + len(lock.short_value) :]
        return lock, lock.short_value


def _short_value_offset(data: bytes) -> int:
    """Return where the short value of a sound lock begins, or 0 if that is not its first optional field."""
    parser = Parser(data, 1)
    # The primary key, the start_ts and the TTL come first.
    parser.compact_bytes()
    parser.varint()
    parser.varint()
    has_value = parser.byte() == ord("v")
    return parser.at + 1 if has_value else 0


class RangeRows:
    """The rows of one key range. It gets a snapshot (`read_locks`, `scan`), and then every later write in order."""

    def __init__(self, bounds: KeyRange, *, filter_loop: bool) -> None:
        """`filter_loop`: hide all transactions that have a `txn_source`."""
        self._start, self._end = bounds.start_key, bounds.end_key
        self._hidden_from = 1 if filter_loop else _FIRST_HIDDEN_SOURCE
        self._decoder = _LockDecoder()
        self.locks: dict[bytes, int] = {}
        """The start_ts of each lock that will put or delete its key."""

    def read_locks(self, snapshot: Reader) -> Iterator[None]:
        """Fill `locks`. This must have ended before the first write is given."""
        for key, data in snapshot.scan(CF_LOCK, self._start, self._end):
            if data[:1] in _CHANGING_LOCKS and plain_key(key) is not None:
                self.locks[key] = decode_lock(data).start_ts
            yield None

    # --- writes -------------------------------------------------------------------------------------------------------

    def of_write(self, modifies: Sequence[Modify], reader: Callable[[], MvccReader]) -> Rows:
        """Yield the rows of a write, and update `locks`. `reader()` reads a state that has the write."""
        start, end, locks = self._start, self._end, self.locks
        long_values = {key: value for kind, cf, key, value in modifies if cf == CF_DEFAULT and kind == PUT}
        released: dict[bytes, int] = {}
        for kind, cf, key, data in modifies:
            row = None
            if kind == DELETE_RANGE:
                for locked in list(locks) if cf == CF_LOCK else ():
                    if key <= locked and (not data or locked < data):
                        del locks[locked]
            elif start <= key and (not end or key < end):
                if cf == CF_WRITE and kind == PUT:
                    row = self._of_record(key, data, released, long_values, reader)
                elif cf == CF_LOCK and (kind == DELETE or data[:1] not in _CHANGING_LOCKS):
                    released[key] = locks.pop(key, 0)
                elif cf == CF_LOCK:
                    row = self._of_lock(key, data, long_values, reader)
            yield row

    def _of_lock(
        self, key: bytes, data: bytes, long_values: dict[bytes, bytes], reader: Callable[[], MvccReader]
    ) -> Row | None:
        plain = plain_key(key)
        if plain is None:
            return None
        lock, value = self._decoder.decode(data)
        self.locks[key] = lock.start_ts
        if value is None and lock.lock_type is LockType.PUT:
            value = long_values.get(data_key(key, lock.start_ts))
            # A heartbeat or a reader has rewritten the lock without its long value.
            if value is None:
                return None
        if lock.txn_source >= self._hidden_from:
            return None
        return _prewrite(plain, lock, value, reader().get(key, max(lock.start_ts, lock.for_update_ts)))

    def _of_record(
        self,
        stored: bytes,
        data: bytes,
        released: dict[bytes, int],
        long_values: dict[bytes, bytes],
        reader: Callable[[], MvccReader],
    ) -> Row | None:
        plain = plain_key(stored[:-TS_BYTES])
        if plain is None:
            return None
        (key, ts), write = split_data_key(stored), decode_write(data)
        # A record with a fence is an old version that was rewritten to mark the rollback of `ts`.
        if write.gc_fence is not None:
            return Row(type=cdcpb.Event.ROLLBACK, start_ts=ts, key=plain)
        if write.write_type is WriteType.ROLLBACK:
            return Row(type=cdcpb.Event.ROLLBACK, start_ts=ts, key=plain, value=write.short_value)
        if write.write_type is WriteType.LOCK or write.txn_source >= self._hidden_from:
            return None
        if write.start_ts in (released.get(key), self.locks.get(key)):
            return _commit(cdcpb.Event.COMMIT, plain, ts, write, write.short_value)
        # The transaction had no lock, so this is a one-phase commit.
        value = write.short_value
        if value is None and write.write_type is WriteType.PUT:
            value = long_values.get(data_key(key, write.start_ts)) or reader().load_value(key, write)
        return _commit(cdcpb.Event.COMMITTED, plain, ts, write, value, reader().get(key, ts - 1))

    # --- the scan -----------------------------------------------------------------------------------------------------

    def scan(self, snapshot: Reader, checkpoint_ts: int) -> Rows:
        """Yield, key by key, the lock and then the versions above `checkpoint_ts`, newest first."""
        reader, checkpoint = MvccReader(snapshot), encode_ts(checkpoint_ts)
        # A lock sorts before the records of its key, which are longer.
        locks = ((key, data, True) for key, data in snapshot.scan(CF_LOCK, self._start, self._end))
        records = ((key, data, False) for key, data in snapshot.scan(CF_WRITE, self._start, self._end))
        # A row waits for the next older version of its key, which is its old value.
        waiting: Row | None = None
        waiting_key = b""
        for stored, data, is_lock in heapq.merge(locks, records):
            key = stored if is_lock else stored[:-TS_BYTES]
            if waiting is not None and key != waiting_key:
                yield waiting
                waiting = None
            is_new = is_lock or stored[-TS_BYTES:] < checkpoint
            plain = plain_key(key) if is_new or waiting is not None else None
            if plain is None:
                yield None
                continue
            waiting_key = key
            if is_lock:
                waiting = self._scanned_lock(reader, key, plain, data)
                yield None
                continue
            write = decode_write(data)
            if write.write_type not in _OP_OF_WRITE:
                yield None
                continue
            value = reader.load_value(key, write) if write.write_type is WriteType.PUT else None
            if waiting is not None and value and not write.is_fenced_at((waiting.commit_ts or TS_MAX) - 1):
                waiting.old_value = value
            yield waiting
            is_shown = is_new and write.txn_source < self._hidden_from
            ts = split_data_key(stored)[1]
            waiting = _commit(cdcpb.Event.COMMITTED, plain, ts, write, value) if is_shown else None
        yield waiting

    def _scanned_lock(self, reader: MvccReader, key: bytes, plain: bytes, data: bytes) -> Row | None:
        if data[:1] not in _CHANGING_LOCKS:
            return None
        lock = decode_lock(data)
        return _prewrite(plain, lock, reader.locked_value(key, lock)) if lock.txn_source < self._hidden_from else None


def _prewrite(plain: bytes, lock: Lock, value: bytes | None, old_value: bytes | None = None) -> Row:
    return Row(
        type=cdcpb.Event.PREWRITE,
        op_type=_OP_OF_LOCK[lock.lock_type],
        start_ts=lock.start_ts,
        key=plain,
        value=value,
        old_value=old_value,
        txn_source=lock.txn_source,
    )


def _commit(
    kind: cdcpb.Event.LogType, plain: bytes, ts: int, write: Write, value: bytes | None, old_value: bytes | None = None
) -> Row:
    return Row(
        type=kind,
        op_type=_OP_OF_WRITE[write.write_type],
        start_ts=write.start_ts,
        commit_ts=ts,
        key=plain,
        value=value,
        old_value=old_value,
        txn_source=write.txn_source,
    )
