"""CheckSecondaryLocks: find out from the secondary keys whether an async-commit transaction is committed.

If every key has the transaction's prewritten lock, the response contains the locks, and the caller computes the
commit_ts. The first key without such a lock decides: either that key is committed, or the transaction will never
commit. In the latter case, a missing or pessimistic lock is replaced by a protected rollback record, so that a late
prewrite fails.

Source: TiKV src/storage/txn/commands/check_secondary_locks.rs.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from pytikv.server.mvcc.reader import CommitKind, MvccReader
from pytikv.server.mvcc.records import Lock
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.rollback import collapse_prev_rollback, put_rollback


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
