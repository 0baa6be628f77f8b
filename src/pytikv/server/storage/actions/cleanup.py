"""Cleanup and rollback: roll back a transaction on given keys.

`cleanup` handles one key for three commands: BatchRollback and ResolveLock (not protected, without checking the TTL),
and KvCleanup (protected; with a current_ts, a lock that has not expired stays).

Sources: TiKV src/storage/txn/actions/cleanup.rs, src/storage/txn/commands/{cleanup,rollback}.rs.
"""

from __future__ import annotations

from collections.abc import Iterable

from pytikv.server.mvcc.errors import CommittedError, KeyIsLocked
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.reader import CommitKind, MvccReader
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import is_expired, lock_of, present_lock
from pytikv.server.storage.actions.rollback import collapse_prev_rollback, prevent_commit, rollback_lock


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
