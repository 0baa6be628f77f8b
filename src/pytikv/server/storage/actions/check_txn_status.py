"""CheckTxnStatus: find out from the primary key whether a transaction is committed, and roll it back if it has expired.

*The lock exists.* If the lock is alive, the response contains the lock, and the lock's min_commit_ts is raised above
the caller's timestamp, so that the caller need not wait. If the lock has expired, the transaction is rolled back with a
protected record. But if the caller resolves a pessimistic lock, only the primary's lock is dropped, because the
transaction may be alive and choose another primary. The lock of an async commit is only returned, because the other
locks decide too, unless the caller knows that the transaction fell back to two phases (`force_sync_commit`).

*The lock does not exist.* The records decide. Without any, the transaction is unknown, or is prevented by a protected
rollback (`rollback_if_not_exist`). This is not done while a pessimistic lock is resolved, because the primary may be
locked at any moment.

*Another primary.* The lock may name another primary, because a pessimistic transaction may lock its first key again
after all its locks were dropped. If the caller resolves a prewritten lock, that lock names the right primary, so a
pessimistic lock here with another primary is a leftover and is removed. Otherwise the caller gets the lock.

A pessimistic lock taken despite a conflict may have arrived after the end of its transaction. So the records are
checked first, and if they show the end, the lock is dropped.

Sources: TiKV src/storage/txn/actions/check_txn_status.rs, src/storage/txn/commands/check_txn_status.rs.
"""

from __future__ import annotations

import dataclasses

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc.errors import PrimaryMismatchError, TxnNotFoundError
from pytikv.server.mvcc.keys import TS_MAX, wire_key
from pytikv.server.mvcc.reader import CommitKind, CommitRecord, MvccReader
from pytikv.server.mvcc.records import Lock
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import is_expired, is_primary
from pytikv.server.storage.actions.rollback import prevent_commit, rollback_lock

StatusQuery = kvrpcpb.CheckTxnStatusRequest
"""`caller_start_ts` is 0 if the caller does not read, and TS_MAX if it reads the latest version."""


@dataclasses.dataclass(frozen=True, slots=True)
class TxnStatus:
    """The response to a status query. Without a commit_ts and a lock, `action` tells what has happened."""

    action: kvrpcpb.Action = kvrpcpb.Action.NoAction
    """What the query did. MinCommitTSPushed: the caller may ignore the lock, even if nothing had to be raised."""
    commit_ts: int = 0
    """Set if the transaction is committed."""
    lock: Lock | None = None
    """Set if the transaction is alive: its current lock."""


def max_ts_of(query: StatusQuery) -> int:
    """Return the value to which the store's max_ts must be raised before the lock is read.

    Otherwise a later commit could get a timestamp at or below the rollback or the caller, which ignores the lock.
    """
    return max([ts for ts in (query.lock_ts, query.current_ts, query.caller_start_ts) if ts != TS_MAX], default=0)


def check_txn_status(txn: MvccTxn, reader: MvccReader, key: bytes, query: StatusQuery) -> TxnStatus:
    """Return the status of the transaction `txn.start_ts` by its primary `key`. Roll the transaction back if necessary.

    Raises PrimaryMismatchError, TxnNotFoundError.
    """
    lock = reader.load_lock(key)
    # A primary never has a shared lock.
    if lock is not None and lock.is_shared:
        raise PrimaryMismatchError(lock.info(wire_key(key)))
    if lock is not None and lock.start_ts == txn.start_ts:
        return _lock_exists(txn, reader, key, lock, query)
    return _missing_lock(txn, reader, key, lock, query)


def _lock_exists(txn: MvccTxn, reader: MvccReader, key: bytes, lock: Lock, query: StatusQuery) -> TxnStatus:
    if query.verify_is_primary and not is_primary(key, lock.primary):
        if query.resolving_pessimistic_lock or not lock.is_pessimistic_lock:
            raise PrimaryMismatchError(lock.info(wire_key(key)))
        status = _missing_lock(txn, reader, key, None, query)
        txn.unlock(key, lock)
        return status
    if lock.use_async_commit and not query.force_sync_commit:
        return TxnStatus(lock=lock)
    if lock.is_pessimistic_lock and lock.is_locked_with_conflict:
        final = _final_status(reader.txn_commit_record(key, txn.start_ts))
        if final is not None:
            txn.unlock(key, lock)
            return final
    if is_expired(lock, query.current_ts):
        if lock.is_pessimistic_lock and query.resolving_pessimistic_lock:
            txn.unlock(key, lock)
            return TxnStatus(kvrpcpb.Action.TTLExpirePessimisticRollback)
        rollback_lock(txn, reader, key, lock, collapse=True)
        return TxnStatus(kvrpcpb.Action.TTLExpireRollback)
    return _alive(txn, key, lock, query)


def _alive(txn: MvccTxn, key: bytes, lock: Lock, query: StatusQuery) -> TxnStatus:
    """Raise min_commit_ts above the caller's timestamp.

    A min_commit_ts of 0 stays, because the lock's client does not support raising it.
    """
    caller = query.caller_start_ts
    if lock.min_commit_ts and caller != TS_MAX and caller >= lock.min_commit_ts:
        lock = dataclasses.replace(lock, min_commit_ts=max(caller + 1, query.current_ts))
        txn.put_lock(key, lock, is_new=False)
    # Readers of the latest version ignore the primary's lock if it is not committed, so nothing needs to be raised.
    if caller == TS_MAX or 0 < caller < lock.min_commit_ts:
        return TxnStatus(kvrpcpb.Action.MinCommitTSPushed, lock=lock)
    return TxnStatus(lock=lock)


def _final_status(record: CommitRecord) -> TxnStatus | None:
    if record.kind is CommitKind.COMMITTED:
        return TxnStatus(commit_ts=record.commit_ts)
    return TxnStatus() if record.is_rollback else None


def _missing_lock(txn: MvccTxn, reader: MvccReader, key: bytes, other: Lock | None, query: StatusQuery) -> TxnStatus:
    """Return the status of a transaction without a lock on `key`. `other`: another transaction's lock on the key."""
    record = reader.txn_commit_record(key, txn.start_ts)
    final = _final_status(record)
    if final is not None:
        return final
    if not query.rollback_if_not_exist:
        raise TxnNotFoundError(txn.start_ts, wire_key(key))
    if query.resolving_pessimistic_lock:
        return TxnStatus(kvrpcpb.Action.LockNotExistDoNothing)
    prevent_commit(txn, key, record.overlapped, other, protected=True)
    return TxnStatus(kvrpcpb.Action.LockNotExistRollback)
