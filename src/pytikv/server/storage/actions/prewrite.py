"""Prewrite: lock a key for a transaction, with the value that the commit will make visible.

The checks run in a fixed order before the lock is created. A value of up to 255 bytes is
stored in the lock, a longer value in ``default``. For async commit and 1PC, `publish` (see `model`) computes the key's
lowest commit_ts. If that is above max_commit_ts, an ordinary lock for two phases is written, and the caller makes the
rest of the request fall back too. 1PC locks are kept in the MvccTxn until all keys are prewritten, then become records.

The result is the key's min_commit_ts. It is 0 if none is computed, and also for a repeated prewrite whose first run
fell back, so that the repetition falls back as well.

Shared locks: a prewrite with op SharedLock can only turn the transaction's existing member from PESSIMISTIC to LOCK. It
does not support async commit, 1PC or flushes.

Source: TiKV src/storage/txn/actions/prewrite.rs.
"""

import dataclasses
from typing import Final

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc.errors import (
    AlreadyExistError,
    AssertionFailedError,
    GenerationOutOfOrderError,
    KeyIsLocked,
    LockLost,
    LockTypeNotMatchError,
    MvccError,
    PessimisticLockNotFoundError,
    WriteConflictError,
)
from pytikv.server.mvcc.keys import TS_MAX, wire_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import SHORT_VALUE_MAX, Lock, LockType, Write, WriteType
from pytikv.server.mvcc.txn import MvccTxn, OnePcLock
from pytikv.server.storage.actions.common import NOT_EXIST, UNKNOWN, check_data_constraint, is_fenced, next_last_change
from pytikv.server.storage.actions.model import (
    DO_CONSTRAINT_CHECK,
    DO_PESSIMISTIC_CHECK,
    NO_ASSERTION,
    CommitKind,
    Mutation,
    Publish,
    TransactionProperties,
)


def prewrite(txn: MvccTxn, work: Prewriting, secondaries: tuple[bytes, ...] | None, publish: Publish) -> int | None:
    """Prewrite one mutation. Return the key's min_commit_ts, or None if it would be above max_commit_ts.

    `secondaries`: None without async commit; otherwise the transaction's other keys for the primary, and () for others.
    Raises MvccError, without changes in `txn`.
    """
    props, mutation = work.props, work.mutation
    if props.is_pessimistic and mutation.lock_type is None:
        raise MvccError("cannot handle checkNotExists in pessimistic prewrite")
    lock = work.reader.load_lock(mutation.key)
    amended = lock is None and mutation.pessimistic_action == DO_PESSIMISTIC_CHECK
    if amended:
        if mutation.is_shared:
            raise work.lost(LockLost.LOCK_MISSING_AMEND_FAIL)
        work.amend_pessimistic_lock()
    elif lock is not None:
        work.check_lock(_relevant_lock(work, lock))
    if work.prewritten is not None and not work.generation:
        return work.prewritten.min_commit_ts if work.prewritten.use_async_commit else 0
    _check_data(work, amended=amended)
    if mutation.lock_type is None:
        return max(props.min_commit_ts, props.start_ts + 1) if props.computes_commit_ts else 0
    container = lock if lock is not None and lock.is_shared else None
    if container is not None and (work.generation or props.computes_commit_ts):
        raise MvccError("cannot prewrite a shared lock with async commit, 1PC or a flush: use two-phase commit")
    new_lock = _new_lock(work, mutation.lock_type)
    min_commit_ts = _compute_min_commit_ts(work, new_lock, secondaries, publish)
    if container is not None:
        txn.put_lock(mutation.key, container.with_member(new_lock), is_new=False)
    elif new_lock.use_one_pc:
        txn.locks_for_1pc.append(OnePcLock(mutation.key, new_lock, work.held is not None))
    else:
        txn.put_lock(mutation.key, new_lock, is_new=amended or mutation.pessimistic_action != DO_PESSIMISTIC_CHECK)
    if mutation.value is not None and new_lock.short_value is None:
        txn.put_value(mutation.key, props.start_ts, mutation.value)
    return min_commit_ts


def _relevant_lock(work: Prewriting, lock: Lock) -> Lock:
    """Return an exclusive lock, or the transaction's member of a shared lock. The mutation must be of that kind."""
    mutation = work.mutation
    if not lock.is_shared and not mutation.is_shared:
        return lock
    member = lock.member(work.props.start_ts)
    if member is None:
        if lock.is_shared and mutation.is_shared:
            raise work.lost(LockLost.LOCK_MISSING_AMEND_FAIL)
        raise KeyIsLocked(lock.info(wire_key(mutation.key)))
    if not mutation.is_shared:
        raise MvccError("use Op::SharedLock to prewrite on a shared lock")
    return member


def _check_data(work: Prewriting, *, amended: bool) -> None:
    """Check the records of the key. A transaction checks assertions once: when amending, or at the first flush."""
    loaded = not work.skips_constraint_check
    newest = work.check_for_newer_version() if loaded else None
    if not amended and work.prewritten is None:
        work.check_assertion(newest, loaded=loaded)


def _new_lock(work: Prewriting, lock_type: LockType) -> Lock:
    """Return the lock for a commit in two phases."""
    props, value = work.props, work.mutation.value
    lock = Lock(
        lock_type,
        props.primary,
        props.start_ts,
        props.lock_ttl_ms,
        short_value=value if value is not None and len(value) <= SHORT_VALUE_MAX else None,
        for_update_ts=props.for_update_ts,
        txn_size=props.txn_size,
        min_commit_ts=props.min_commit_ts,
        txn_source=props.txn_source,
        generation=work.generation,
    )
    if work.held is not None:
        lock.ttl_ms = max(lock.ttl_ms, work.held.ttl_ms)
        lock.for_update_ts = max(lock.for_update_ts, work.held.for_update_ts)
        lock.min_commit_ts = max(lock.min_commit_ts, work.held.min_commit_ts)
    if lock_type is LockType.LOCK:
        lock.last_change_ts, lock.versions_to_last_change = work.last_change
    return lock


def _compute_min_commit_ts(
    work: Prewriting, lock: Lock, secondaries: tuple[bytes, ...] | None, publish: Publish
) -> int | None:
    """For async commit and 1PC, publish the lock, and set and return its min_commit_ts. Otherwise return 0.

    Return None if that timestamp is too large, and leave an ordinary lock.
    """
    props, requested = work.props, lock.min_commit_ts
    lock.use_one_pc = props.commit_kind is CommitKind.ONE_PC
    if secondaries is not None:
        lock.use_async_commit, lock.secondaries = True, secondaries
    elif not lock.use_one_pc:
        return 0
    lock.min_commit_ts = max(requested, props.start_ts + 1, props.for_update_ts + 1)
    lock.min_commit_ts = publish((work.mutation.key,), lock)
    if not props.max_commit_ts or lock.min_commit_ts <= props.max_commit_ts:
        return lock.min_commit_ts
    lock.min_commit_ts = requested
    lock.use_async_commit, lock.use_one_pc, lock.secondaries = False, False, ()
    return None


# --- prewrite checks --------------------------------------------------------------------------------------------------
# The checks of a prewrite before it locks a key: existing locks, newer records, assertions.
#
# *Locks.* If another transaction has locked the key, the error says that the key is locked. If the client believes that
# it has a pessimistic lock, the error says that this lock was lost. The transaction's own pessimistic lock is
# overwritten, and its larger TTL and min_commit_ts are kept. The transaction's own prewritten lock means that the
# prewrite is a repetition, unless a later flush overwrites it.
#
# *Newer records.* An optimistic transaction must not find any record above its start_ts. Such a record is a version
# that the transaction has not read, or shows that another transaction relied on the key being free. A pessimistic
# transaction has checked when it locked the keys. Keys that the transaction never locked are checked if the client
# requests the check (DO_CONSTRAINT_CHECK), and against for_update_ts if the request is a repetition; then rollback
# records of others do not count. A rollback of the transaction itself is always an error.
#
# *A lost pessimistic lock* is amended if no record at or above start_ts shows that the data has changed. Such a lock
# existed only in the leader's memory, or its write never succeeded.
#
# *Assertions* state what the client knows about the previous version. They are checked if that version was read anyway,
# and always at level Strict. Before an assertion fails, newer records are checked, because a conflict explains the
# failure better.
#
# Source: TiKV src/storage/txn/actions/prewrite.rs.

_REASON: Final = kvrpcpb.WriteConflict.Reason
_OPTIMISTIC: Final = _REASON.Optimistic
_SELF_ROLLED_BACK: Final = _REASON.SelfRolledBack
_LAZY_UNIQUENESS_CHECK: Final = _REASON.LazyUniquenessCheck
_OFF: Final = kvrpcpb.AssertionLevel.Off
_STRICT: Final = kvrpcpb.AssertionLevel.Strict
_EXIST: Final = kvrpcpb.Assertion.Exist
_DATA: Final = (WriteType.PUT, WriteType.DELETE)


@dataclasses.dataclass(slots=True)
class Prewriting:
    """One mutation being prewritten: its input, and the data for its new lock."""

    reader: MvccReader
    props: TransactionProperties
    mutation: Mutation
    generation: int
    """That of the flush, or 0 for an ordinary prewrite."""
    held: Lock | None = None
    """The transaction's own pessimistic lock on the key."""
    prewritten: Lock | None = None
    """The transaction's own lock from an earlier prewrite or flush."""
    last_change: tuple[int, int] = UNKNOWN

    @property
    def skips_constraint_check(self) -> bool:
        """Whether newer records are not checked."""
        if not self.props.is_pessimistic:
            return self.props.skip_constraint_check
        action = self.mutation.pessimistic_action
        return action == DO_PESSIMISTIC_CHECK or (action != DO_CONSTRAINT_CHECK and not self.props.is_retry_request)

    def lost(self, reason: LockLost) -> PessimisticLockNotFoundError:
        """Return the error for a lost pessimistic lock."""
        return PessimisticLockNotFoundError(self.props.start_ts, wire_key(self.mutation.key), reason)

    # --- the lock -----------------------------------------------------------------------------------------------------

    def check_lock(self, lock: Lock) -> None:
        """Check an existing lock, and note it as `held` or `prewritten`."""
        props, mutation = self.props, self.mutation
        if lock.start_ts != props.start_ts:
            if mutation.pessimistic_action == DO_PESSIMISTIC_CHECK:
                raise self.lost(LockLost.LOCK_TS_MISMATCH)
            raise self._locked(lock)
        self.last_change = (lock.last_change_ts, lock.versions_to_last_change)
        if lock.is_pessimistic_lock:
            self._check_own_pessimistic_lock(lock)
        elif 0 < self.generation <= lock.generation:
            raise GenerationOutOfOrderError(f"generation {self.generation} is older than {lock.generation}")
        elif lock.generation and mutation.should_not_exist and lock.lock_type is LockType.PUT:
            raise AlreadyExistError(wire_key(mutation.key), lock.start_ts)
        else:
            self.prewritten = lock

    def _check_own_pessimistic_lock(self, lock: Lock) -> None:
        if not self.props.is_pessimistic:
            raise LockTypeNotMatchError(self.props.start_ts, wire_key(self.mutation.key), pessimistic=True)
        expected = self.mutation.expected_for_update_ts
        if expected is not None and lock.for_update_ts != expected:
            raise self.lost(LockLost.LOCK_FOR_UPDATE_TS_MISMATCH)
        self.held = lock

    def _locked(self, lock: Lock) -> KeyIsLocked:
        info = lock.info(wire_key(self.mutation.key))
        if self.props.is_pessimistic:
            # The rows are already locked, so the other transaction cannot succeed: let the client resolve it at once.
            info.lock_ttl = 0
        return KeyIsLocked(info)

    # --- newer records ------------------------------------------------------------------------------------------------

    def check_for_newer_version(self) -> tuple[int, Write] | None:
        """Return the newest record that counts. Raises WriteConflictError and others."""
        reader, key, start_ts = self.reader, self.mutation.key, self.props.start_ts
        found = reader.seek_write(key, TS_MAX)
        if found is None:
            self.last_change = NOT_EXIST
            return None
        self._note_last_change(found)
        while found is not None:
            commit_ts, write = found
            rolled_back = write.write_type is WriteType.ROLLBACK or write.has_overlapped_rollback
            if commit_ts == start_ts and rolled_back:
                raise self._conflict(commit_ts, write, _SELF_ROLLED_BACK)
            if not self._conflicts(commit_ts, write):
                check_data_constraint(reader, key, found, start_ts, should_not_exist=self.mutation.should_not_exist)
                return found
            found = reader.older_write(key, commit_ts)
        return None

    def _note_last_change(self, newest: tuple[int, Write]) -> None:
        # A PUT or DELETE is the last change itself.
        if self.mutation.lock_type is LockType.LOCK:
            self.last_change = next_last_change(self.reader, self.mutation.key, newest, self.props.start_ts)

    def _conflicts(self, commit_ts: int, write: Write) -> bool:
        """Raise an error if a newer record is a conflict. Return True if the record must be ignored."""
        props = self.props
        if not props.is_pessimistic:
            if commit_ts > props.start_ts:
                raise self._conflict(commit_ts, write, _OPTIMISTIC)
            return False
        if self.mutation.pessimistic_action == DO_CONSTRAINT_CHECK and commit_ts > props.start_ts:
            raise self._conflict(commit_ts, write, _LAZY_UNIQUENESS_CHECK)
        if commit_ts <= props.for_update_ts:
            return False
        if write.write_type is WriteType.ROLLBACK:
            return True
        raise self.lost(LockLost.NON_LOCK_KEY_CONFLICT)

    def _conflict(self, commit_ts: int, write: Write, reason: kvrpcpb.WriteConflict.Reason) -> WriteConflictError:
        key = wire_key(self.mutation.key)
        return WriteConflictError(self.props.start_ts, write.start_ts, commit_ts, key, self.props.primary, reason)

    def amend_pessimistic_lock(self) -> None:
        """Continue without the missing pessimistic lock if the data has not changed since."""
        found = self.reader.seek_write(self.mutation.key, TS_MAX)
        if found is None:
            self.last_change = NOT_EXIST
        else:
            if found[0] >= self.props.start_ts:
                raise self.lost(LockLost.LOCK_MISSING_AMEND_FAIL)
            self._note_last_change(found)
        self.check_assertion(found, loaded=True)

    # --- assertions ---------------------------------------------------------------------------------------------------

    def check_assertion(self, newest: tuple[int, Write] | None, *, loaded: bool) -> None:
        """Raise AssertionFailedError if the client is wrong. `newest`: the newest record, if it was `loaded`."""
        mutation, level = self.mutation, self.props.assertion_level
        if mutation.assertion == NO_ASSERTION or level == _OFF or (level != _STRICT and not loaded):
            return
        if newest is not None and is_fenced(newest[1]):
            newest = None
        if not loaded or (newest is not None and newest[1].write_type not in _DATA):
            from_ts = TS_MAX if newest is None else newest[0]
            newest = self.reader.get_write(mutation.key, from_ts, self.props.start_ts)
        exists = newest is not None and newest[1].write_type is WriteType.PUT
        if exists == (mutation.assertion == _EXIST):
            return
        if self.skips_constraint_check:
            self.check_for_newer_version()
        at = (0, 0) if newest is None else (newest[1].start_ts, newest[0])
        raise AssertionFailedError(self.props.start_ts, wire_key(mutation.key), mutation.assertion, *at)
