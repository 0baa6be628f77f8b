"""Rollback records: nothing, a record, a protected record, or a mark in another record or lock.

A rollback record at start_ts makes a late prewrite of the same transaction fail. *Unprotected* records may disappear:
the next rollback record of the key removes the previous record, so that they do not accumulate. *Protected* records
(short value ``p``) stay. They are written for primary keys, which decide the transaction, for flushed locks, and if
another client has decided that the transaction is dead.

*Overlapped*: another transaction may have committed the key at exactly this start_ts, so that its record has the same
key. Then an unprotected rollback is dropped, and a protected one becomes a flag in that record, with a gc_fence (see
`Write.gc_fence`). If the other transaction has only locked the key so far, its lock is marked for its commit.

Sources: TiKV src/storage/txn/actions/{check_txn_status,cleanup}.rs, src/storage/mvcc/txn.rs.
"""

from __future__ import annotations

import dataclasses

from pytikv.errors import StorageError, format_key
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.reader import CommitKind, MvccReader, OverlappedWrite
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import is_primary, remove_lock


def put_rollback(txn: MvccTxn, key: bytes, overlapped: OverlappedWrite | None, *, protected: bool) -> None:
    """Write the record at start_ts, unless another record is there and need not change."""
    if overlapped is None:
        txn.put_write(key, txn.start_ts, Write.rollback(txn.start_ts, protected=protected))
    elif protected:
        write, gc_fence = overlapped
        txn.put_write(key, txn.start_ts, dataclasses.replace(write, has_overlapped_rollback=True, gc_fence=gc_fence))


def prevent_commit(
    txn: MvccTxn, key: bytes, overlapped: OverlappedWrite | None, other: Lock | None, *, protected: bool
) -> None:
    """Roll back a transaction that left no trace on `key`. `other`: another transaction's lock on the key."""
    if other is not None and overlapped is None:
        txn.mark_rollback_on_mismatching_lock(key, other, is_protected=protected)
    put_rollback(txn, key, overlapped, protected=protected)


def collapse_prev_rollback(txn: MvccTxn, reader: MvccReader, key: bytes) -> None:
    """Remove the rollback record just below start_ts, unless it is protected."""
    found = reader.seek_write(key, txn.start_ts)
    if found is not None and found[1].write_type is WriteType.ROLLBACK and not found[1].is_protected:
        txn.delete_write(key, found[0])


def rollback_lock(
    txn: MvccTxn, reader: MvccReader, key: bytes, lock: Lock, container: Lock | None = None, *, collapse: bool
) -> None:
    """Roll back the transaction's lock: remove it and its value, and write a record.

    `container`: the shared lock that `lock` is a member of. If the transaction is committed on this key, a pessimistic
    lock is a leftover and only removed; any other lock is damage and raises StorageError.
    """
    record = reader.txn_commit_record(key, txn.start_ts)
    if record.kind is CommitKind.COMMITTED and not lock.is_pessimistic_lock:
        raise StorageError(
            f"key {format_key(wire_key(key))} is locked by the transaction {txn.start_ts}, although that transaction "
            f"was committed on it at {record.commit_ts}"
        )
    if record.kind is CommitKind.NONE:
        if lock.lock_type is LockType.PUT and lock.short_value is None:
            txn.delete_value(key, lock.start_ts)
        protected = container is None and (lock.generation > 0 or is_primary(key, lock.primary))
        put_rollback(txn, key, record.overlapped, protected=protected)
        if collapse:
            collapse_prev_rollback(txn, reader, key)
    remove_lock(txn, key, lock, container)
