"""The changes of one command: its write batch, and which locks it releases or adds.

Actions only add to this object. The command runner then writes `batch` and wakes waiters by `released` and `new_locks`.
Actions do not read their own changes, except through `pending_lock`: several members of one shared lock must see each
other's changes.

Used by one thread for one command. Source: TiKV src/storage/mvcc/txn.rs.
"""

import dataclasses
from typing import NamedTuple

from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, WriteBatch
from pytikv.server.mvcc.keys import data_key
from pytikv.server.mvcc.records import Lock, Write


class ReleasedLock(NamedTuple):
    """A lock that is gone after the batch is written."""

    key: bytes
    """The encoded key."""
    start_ts: int
    """The transaction that held the lock."""
    commit_ts: int
    """0 if the transaction was rolled back, or a pessimistic lock was dropped."""
    pessimistic: bool
    """Whether the lock belonged to a pessimistic transaction."""


class OnePcLock(NamedTuple):
    """A lock that 1PC turns into a write record as soon as the commit_ts is known."""

    key: bytes
    lock: Lock
    remove_pessimistic_lock: bool
    """Whether the transaction has a pessimistic lock to remove."""


class MvccTxn:
    """The changes of one command for the transaction `start_ts`."""

    __slots__ = ("_pending", "batch", "locks_for_1pc", "new_locks", "released", "start_ts")

    def __init__(self, start_ts: int) -> None:
        self.start_ts = start_ts
        self.batch = WriteBatch()
        self._pending: dict[bytes, Lock | None] = {}
        self.released: list[ReleasedLock] = []
        self.new_locks: list[bytes] = []
        """Locked keys that had no lock before."""
        self.locks_for_1pc: list[OnePcLock] = []

    def put_lock(self, key: bytes, lock: Lock, *, is_new: bool) -> None:
        """Write a lock. `is_new`: the key had no lock before."""
        if is_new:
            self.new_locks.append(key)
        self.batch.put(CF_LOCK, key, lock.encode())
        self._pending[key] = lock

    def unlock(self, key: bytes, lock: Lock, *, commit_ts: int = 0) -> None:
        """Remove the lock record of `key`. `commit_ts`: set if the lock was committed."""
        self.batch.delete(CF_LOCK, key)
        self._pending[key] = None
        self.released.append(ReleasedLock(key, lock.start_ts, commit_ts, lock.is_pessimistic_txn))

    def pending_lock(self, key: bytes) -> tuple[bool, Lock | None]:
        """Return whether this command changes the lock of `key`, and its new lock (None: removed)."""
        if key in self._pending:
            return True, self._pending[key]
        return False, None

    def put_value(self, key: bytes, start_ts: int, value: bytes) -> None:
        """Write a long value."""
        self.batch.put(CF_DEFAULT, data_key(key, start_ts), value)

    def delete_value(self, key: bytes, start_ts: int) -> None:
        """Remove a long value."""
        self.batch.delete(CF_DEFAULT, data_key(key, start_ts))

    def put_write(self, key: bytes, commit_ts: int, write: Write) -> None:
        """Write a record. For a rollback, `commit_ts` is the start_ts."""
        self.batch.put(CF_WRITE, data_key(key, commit_ts), write.encode())

    def delete_write(self, key: bytes, commit_ts: int) -> None:
        """Remove a record."""
        self.batch.delete(CF_WRITE, data_key(key, commit_ts))

    def mark_rollback_on_mismatching_lock(self, key: bytes, lock: Lock, *, is_protected: bool) -> None:
        """Mark in another transaction's lock that this transaction was rolled back, if necessary.

        The mark is necessary if that lock's commit might get this start_ts as its commit_ts and overwrite the rollback.
        Only an async commit computes its commit_ts, which is at least `min_commit_ts`.
        """
        if is_protected and lock.use_async_commit and self.start_ts >= lock.min_commit_ts:
            marked = dataclasses.replace(lock, rollback_ts=(*lock.rollback_ts, self.start_ts))
            self.put_lock(key, marked, is_new=False)

    def clear(self) -> None:
        """Drop all changes, because the command has failed."""
        self.batch = WriteBatch()
        self._pending.clear()
        self.released.clear()
        self.new_locks.clear()
        self.locks_for_1pc.clear()
