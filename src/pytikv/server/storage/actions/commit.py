"""Commit: turn the transaction's lock on a key into a write record.

Repeating a commit succeeds without changes, whatever its commit_ts. Without a lock and without a commit record, the
transaction was rolled back. A pessimistic lock at the time of the commit is a leftover of an abandoned lock request: it
is dropped without a record. If the lock remembers a protected rollback of another transaction at this commit_ts, the
record is marked with that rollback, because both would have the same key.

1PC: `one_pc_commit` creates records from the locks that the prewrite kept in `MvccTxn.locks_for_1pc`.

Sources: TiKV src/storage/txn/actions/commit.rs, src/storage/txn/commands/{commit,prewrite}.rs.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from pytikv.errors import StorageError
from pytikv.server.mvcc.errors import CommitTsExpiredError, InvalidTxnTsoError, TxnLockNotFoundError
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, Write
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import committed_at, lock_of, present_lock, remove_lock
from pytikv.server.storage.actions.plain import LockPattern, pattern_of
from pytikv.server.storage.actions.rollback import cleanup, rollback_all


def commit_all(txn: MvccTxn, reader: MvccReader, keys: Iterable[bytes], commit_ts: int) -> None:
    """Commit `keys` of the transaction `txn.start_ts`, all or none.

    Raises InvalidTxnTsoError, CommitTsExpiredError, TxnLockNotFoundError.
    """
    if commit_ts <= txn.start_ts:
        raise InvalidTxnTsoError(txn.start_ts, commit_ts)
    commit_keys(txn, reader, keys, commit_ts)


def commit_keys(txn: MvccTxn, reader: MvccReader, keys: Iterable[bytes], commit_ts: int) -> None:
    """Like `commit_all`, without checking that commit_ts is above start_ts."""
    last: Lock | None = None
    pattern: LockPattern | None = None
    for key in keys:
        if last is not None:
            pattern, last = pattern_of(last, commit_ts), None
        if pattern is None or not pattern.commit(txn, reader, key):
            last = commit(txn, reader, key, commit_ts)


def commit(txn: MvccTxn, reader: MvccReader, key: bytes, commit_ts: int) -> Lock | None:
    """Commit one key and return its lock, or None if the key was already committed.

    Raises CommitTsExpiredError (below the lock's min_commit_ts) or TxnLockNotFoundError.
    """
    lock, container = lock_of(txn.start_ts, present_lock(txn, reader, key))
    if lock is None or lock.start_ts != txn.start_ts:
        if not committed_at(reader, key, txn.start_ts):
            raise TxnLockNotFoundError(txn.start_ts, commit_ts, wire_key(key))
        return None
    if commit_ts < lock.min_commit_ts:
        raise CommitTsExpiredError(txn.start_ts, commit_ts, wire_key(key), lock.min_commit_ts)
    if lock.is_pessimistic_lock:
        remove_lock(txn, key, lock, container)
        return None
    write = _record(lock)
    write.has_overlapped_rollback = commit_ts in lock.rollback_ts
    txn.put_write(key, commit_ts, write)
    remove_lock(txn, key, lock, container, commit_ts=commit_ts)
    return lock


def _record(lock: Lock) -> Write:
    if lock.write_type is None:
        raise StorageError(f"a lock of type {lock.lock_type.name} cannot be committed")
    return Write(
        lock.write_type,
        lock.start_ts,
        lock.short_value,
        last_change_ts=lock.last_change_ts,
        versions_to_last_change=lock.versions_to_last_change,
        txn_source=lock.txn_source,
    )


def one_pc_commit(txn: MvccTxn, commit_ts: int) -> None:
    """Commit the locks of a 1PC transaction. No rollback can have this commit_ts, because it is above all reads."""
    for key, lock, remove_pessimistic_lock in txn.locks_for_1pc:
        txn.put_write(key, commit_ts, _record(lock))
        if remove_pessimistic_lock:
            txn.unlock(key, lock, commit_ts=commit_ts)
    txn.locks_for_1pc.clear()


def fallback_1pc_locks(txn: MvccTxn) -> None:
    """Write the locks of a 1PC transaction as ordinary locks, to commit in two phases."""
    for key, lock, remove_pessimistic_lock in txn.locks_for_1pc:
        lock.use_one_pc = False
        txn.put_lock(key, lock, is_new=not remove_pessimistic_lock)
    txn.locks_for_1pc.clear()


# --- resolve lock -----------------------------------------------------------------------------------------------------
# ResolveLock: commit or roll back the locks of transactions whose status is known.
#
# *Lite*: given keys of one transaction. *By scan*: all locks in a region that belong to any of several transactions, in
# batches: `scan_locks_to_resolve` finds some of them and `resolve_locks` resolves these, until the end of the region.
# The keys must be latched between the two steps. A lock that has disappeared meanwhile is not an error.
#
# A scan skips pessimistic locks, like TiKV, which keeps them in the leader's memory; PessimisticRollback removes them.
# Shared pessimistic locks are stored and found: `commit` drops those of a committed transaction, and those without any
# trace of their transaction stay.
#
# Sources: TiKV src/storage/txn/commands/resolve_lock{,_lite,_readphase}.rs.

STEP_LOCKS: Final = 256
"""The number of locks that one step looks for."""
TXN_WRITE_SIZE_MAX_BYTES: Final = 32 << 10
"""A step ends early when its changes reach this size."""


def resolve_lock_lite(txn: MvccTxn, reader: MvccReader, keys: Iterable[bytes], commit_ts: int) -> None:
    """Commit `keys` of the transaction `txn.start_ts`, or roll them back if `commit_ts` is 0; all or none.

    Raises like `commit` and `cleanup`. Does not check that commit_ts is above start_ts.
    """
    if commit_ts:
        commit_keys(txn, reader, keys, commit_ts)
    else:
        rollback_all(txn, reader, keys)


def scan_locks_to_resolve(
    reader: MvccReader, txn_status: Mapping[int, int], start: bytes, end: bytes, limit: int = STEP_LOCKS
) -> tuple[list[tuple[bytes, Lock]], bytes | None]:
    """Return about `limit` locks in `[start, end)` that belong to the transactions, and where to continue (None: end).

    Returns members of shared locks one by one. `txn_status`: commit_ts by start_ts, 0 for rolled back.
    """
    found, next_key = reader.scan_locks(start, end, lambda _, lock: lock.start_ts in txn_status, limit)
    locks: list[tuple[bytes, Lock]] = []
    for key, lock in found:
        if lock.is_shared:
            locks += [(key, member) for member in lock.members]
        elif not lock.is_pessimistic_lock:
            locks.append((key, lock))
    return locks, next_key


def resolve_locks(
    txn: MvccTxn, reader: MvccReader, txn_status: Mapping[int, int], key_locks: Sequence[tuple[bytes, Lock]]
) -> bytes | None:
    """Resolve the locks from a scan. Return the key to continue at if the changes became large, else None.

    Changes `txn.start_ts` to that of each lock. Raises InvalidTxnTsoError for a commit_ts not above the start_ts, and
    the errors of `commit` and `cleanup`; then nothing of the step may be written.
    """
    for key, lock in key_locks:
        txn.start_ts = lock.start_ts
        commit_ts = txn_status[lock.start_ts]
        if not commit_ts:
            cleanup(txn, reader, key, 0, protect_rollback=False)
        elif commit_ts <= lock.start_ts:
            raise InvalidTxnTsoError(lock.start_ts, commit_ts)
        else:
            _commit_found(txn, reader, key, lock, commit_ts)
        if txn.batch.size_bytes >= TXN_WRITE_SIZE_MAX_BYTES:
            return key
    return None


def _commit_found(txn: MvccTxn, reader: MvccReader, key: bytes, lock: Lock, commit_ts: int) -> None:
    try:
        commit(txn, reader, key, commit_ts)
    except TxnLockNotFoundError:
        if not lock.is_pessimistic_lock:
            raise
