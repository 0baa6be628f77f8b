"""The commands about the status of a transaction: CheckTxnStatus, CheckSecondaryLocks and TxnHeartBeat.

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

import dataclasses
from collections.abc import Iterable

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc.errors import PrimaryMismatchError, TxnNotFoundError
from pytikv.server.mvcc.keys import TS_MAX, wire_key
from pytikv.server.mvcc.reader import CommitKind, CommitRecord, MvccReader
from pytikv.server.mvcc.records import Lock
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import is_expired, is_primary
from pytikv.server.storage.actions.rollback import collapse_prev_rollback, prevent_commit, put_rollback, rollback_lock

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


# --- check secondary locks --------------------------------------------------------------------------------------------
# CheckSecondaryLocks: find out from the secondary keys whether an async-commit transaction is committed.
#
# If every key has the transaction's prewritten lock, the response contains the locks, and the caller computes the
# commit_ts. The first key without such a lock decides: either that key is committed, or the transaction will never
# commit. In the latter case, a missing or pessimistic lock is replaced by a protected rollback record, so that a late
# prewrite fails.
#
# Source: TiKV src/storage/txn/commands/check_secondary_locks.rs.


@dataclasses.dataclass(frozen=True, slots=True)
class SecondaryLocksStatus:
    """The locks, or a commit_ts if the transaction is committed, or neither if it is rolled back."""

    locks: tuple[tuple[bytes, Lock], ...] = ()
    """Each key and its lock."""
    commit_ts: int = 0


def check_secondary_locks(txn: MvccTxn, reader: MvccReader, keys: Iterable[bytes]) -> SecondaryLocksStatus:
    """Return the status of the transaction `txn.start_ts` by its secondary `keys`.

    The store's max_ts must be at least start_ts, so that no later commit can overwrite the rollback.
    """
    locks = []
    for key in keys:
        found = reader.load_lock(key)
        lock = found if found is not None and found.start_ts == txn.start_ts and not found.is_shared else None
        if lock is not None and not lock.is_pessimistic_lock:
            locks.append((key, lock))
            continue
        record = reader.txn_commit_record(key, txn.start_ts)
        if lock is not None:
            txn.unlock(key, lock)
        if record.kind is CommitKind.NONE:
            if lock is None and found is not None and not found.is_shared:
                txn.mark_rollback_on_mismatching_lock(key, found, is_protected=True)
            put_rollback(txn, key, record.overlapped, protected=True)
            collapse_prev_rollback(txn, reader, key)
        return SecondaryLocksStatus(commit_ts=record.commit_ts if record.kind is CommitKind.COMMITTED else 0)
    return SecondaryLocksStatus(tuple(locks))


# --- txn heart beat ---------------------------------------------------------------------------------------------------
# TxnHeartBeat: keep a transaction's primary lock alive. The TTL never decreases.
#
# A pipelined transaction also sends its lowest commit timestamp, so that readers need not raise min_commit_ts. For
# other locks this timestamp is ignored.
#
# Source: TiKV src/storage/txn/commands/txn_heart_beat.rs.


def txn_heart_beat(txn: MvccTxn, reader: MvccReader, key: bytes, advise_ttl_ms: int, min_commit_ts: int = 0) -> Lock:
    """Raise the TTL of the transaction's lock on `key`, and return the lock.

    Raises TxnNotFoundError if there is no such lock, PrimaryMismatchError if the lock is shared.
    """
    lock = reader.load_lock(key)
    if lock is not None and lock.is_shared and lock.member(txn.start_ts) is not None:
        raise PrimaryMismatchError(lock.info(wire_key(key)))
    if lock is None or lock.start_ts != txn.start_ts:
        raise TxnNotFoundError(txn.start_ts, wire_key(key))
    updated = dataclasses.replace(lock, ttl_ms=max(lock.ttl_ms, advise_ttl_ms))
    if lock.generation and not lock.use_async_commit:
        updated.min_commit_ts = max(lock.min_commit_ts, min_commit_ts)
    if updated != lock:
        txn.put_lock(key, updated, is_new=False)
    return updated
