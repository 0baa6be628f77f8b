"""Rollbacks: the commands that take back a transaction's locks, and the records that they leave.

A rollback record at start_ts makes a late prewrite of the same transaction fail. *Unprotected* records may disappear:
the next rollback record of the key removes the previous record, so that they do not accumulate. *Protected* records
(short value ``p``) stay. They are written for primary keys, which decide the transaction, for flushed locks, and if
another client has decided that the transaction is dead.

*Overlapped*: another transaction may have committed the key at exactly this start_ts, so that its record has the same
key. Then an unprotected rollback is dropped, and a protected one becomes a flag in that record, with a gc_fence (see
`Write.gc_fence`). If the other transaction has only locked the key so far, its lock is marked for its commit.

Sources: TiKV src/storage/txn/actions/{check_txn_status,cleanup}.rs, src/storage/mvcc/txn.rs.
"""

import dataclasses
from collections.abc import Iterable

from pytikv.errors import StorageError, format_key
from pytikv.server.mvcc.errors import CommittedError, KeyIsLocked
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.reader import CommitKind, MvccReader, OverlappedWrite
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import is_expired, is_primary, lock_of, present_lock, remove_lock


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


# --- cleanup ----------------------------------------------------------------------------------------------------------
# Cleanup and rollback: roll back a transaction on given keys.
#
# `cleanup` handles one key for three commands: BatchRollback and ResolveLock (not protected, without checking the TTL),
# and KvCleanup (protected; with a current_ts, a lock that has not expired stays).
#
# Sources: TiKV src/storage/txn/actions/cleanup.rs, src/storage/txn/commands/{cleanup,rollback}.rs.


def rollback_all(txn: MvccTxn, reader: MvccReader, keys: Iterable[bytes]) -> None:
    """Roll back `keys` of the transaction `txn.start_ts`, all or none. Raises CommittedError."""
    for key in keys:
        cleanup(txn, reader, key, 0, protect_rollback=False)


def cleanup(txn: MvccTxn, reader: MvccReader, key: bytes, current_ts: int, *, protect_rollback: bool) -> None:
    """Roll back one key. If `current_ts` is not 0, raise KeyIsLocked unless the lock has expired by then.

    `protect_rollback`: protect a record written without a lock, and do not merge an earlier rollback record. Raises
    CommittedError if the transaction is committed on this key. For KvCleanup, the store's max_ts must be at least
    start_ts, so that no later commit can overwrite the protected record.
    """
    lock, container = lock_of(txn.start_ts, present_lock(txn, reader, key))
    if lock is not None and lock.start_ts == txn.start_ts:
        if current_ts and not is_expired(lock, current_ts):
            raise KeyIsLocked((container or lock).info(wire_key(key)))
        rollback_lock(txn, reader, key, lock, container, collapse=not protect_rollback)
        return
    record = reader.txn_commit_record(key, txn.start_ts)
    if record.kind is CommitKind.COMMITTED:
        raise CommittedError(txn.start_ts, record.commit_ts, wire_key(key))
    if record.kind is CommitKind.NONE:
        if not protect_rollback:
            collapse_prev_rollback(txn, reader, key)
        prevent_commit(txn, key, record.overlapped, lock, protected=protect_rollback)


# --- pessimistic rollback ---------------------------------------------------------------------------------------------
# PessimisticRollback: drop pessimistic locks without writing a record.
#
# Drops only locks whose for_update_ts is not above the request's, because a later statement of the transaction may have
# locked the key again. Prewritten locks stay. A request without keys applies to all such locks of the region.
#
# Sources: TiKV src/storage/txn/commands/pessimistic_rollback{,_read_phase}.rs.


def _matches(lock: Lock, start_ts: int, for_update_ts: int) -> bool:
    return lock.start_ts == start_ts and lock.is_pessimistic_lock and lock.for_update_ts <= for_update_ts


def pessimistic_rollback_all(txn: MvccTxn, reader: MvccReader, keys: Iterable[bytes], for_update_ts: int) -> None:
    """Drop the pessimistic locks of the transaction `txn.start_ts` on `keys`."""
    for key in keys:
        lock, container = lock_of(txn.start_ts, reader.load_lock(key))
        if lock is not None and _matches(lock, txn.start_ts, for_update_ts):
            remove_lock(txn, key, lock, container)


def scan_pessimistic_locks(
    reader: MvccReader, start_ts: int, for_update_ts: int, start: bytes, end: bytes, limit: int
) -> tuple[list[bytes], bytes | None]:
    """Return about `limit` keys in `[start, end)` with such locks, and where to continue (None: at the end)."""
    locks, next_key = reader.scan_locks(start, end, lambda _, lock: _matches(lock, start_ts, for_update_ts), limit)
    return [key for key, _ in locks], next_key
