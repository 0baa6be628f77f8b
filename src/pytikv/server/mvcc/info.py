"""Everything that a store has for one key: its lock, write records and long values. For debugging.

Source: TiKV src/storage/txn/actions/mvcc.rs, src/storage/types.rs (MvccInfo).
"""

from __future__ import annotations

from typing import Final

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE, Reader
from pytikv.server.mvcc.keys import TS_BYTES, split_data_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import LOCK_OPS, Lock, Write, WriteType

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
