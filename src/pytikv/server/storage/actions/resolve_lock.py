"""ResolveLock: commit or roll back the locks of transactions whose status is known.

*Lite*: given keys of one transaction. *By scan*: all locks in a region that belong to any of several transactions, in
batches: `scan_locks_to_resolve` finds some of them and `resolve_locks` resolves these, until the end of the region. The
keys must be latched between the two steps. A lock that has disappeared meanwhile is not an error.

A scan skips pessimistic locks, like TiKV, which keeps them in the leader's memory; PessimisticRollback removes them.
Shared pessimistic locks are stored and found: `commit` drops those of a committed transaction, and those without any
trace of their transaction stay.

Sources: TiKV src/storage/txn/commands/resolve_lock{,_lite,_readphase}.rs.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from pytikv.server.mvcc.errors import InvalidTxnTsoError, TxnLockNotFoundError
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.cleanup import cleanup, rollback_all
from pytikv.server.storage.actions.commit import commit, commit_keys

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
