"""The checks of a prewrite before it locks a key: existing locks, newer records, assertions.

*Locks.* If another transaction has locked the key, the error says that the key is locked. If the client believes that
it has a pessimistic lock, the error says that this lock was lost. The transaction's own pessimistic lock is
overwritten, and its larger TTL and min_commit_ts are kept. The transaction's own prewritten lock means that the
prewrite is a repetition, unless a later flush overwrites it.

*Newer records.* An optimistic transaction must not find any record above its start_ts. Such a record is a version that
the transaction has not read, or shows that another transaction relied on the key being free. A pessimistic transaction
has checked when it locked the keys. Keys that the transaction never locked are checked if the client requests the check
(DO_CONSTRAINT_CHECK), and against for_update_ts if the request is a repetition; then rollback records of others do not
count. A rollback of the transaction itself is always an error.

*A lost pessimistic lock* is amended if no record at or above start_ts shows that the data has changed. Such a lock
existed only in the leader's memory, or its write never succeeded.

*Assertions* state what the client knows about the previous version. They are checked if that version was read anyway,
and always at level Strict. Before an assertion fails, newer records are checked, because a conflict explains the
failure better.

Source: TiKV src/storage/txn/actions/prewrite.rs.
"""

from __future__ import annotations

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
    PessimisticLockNotFoundError,
    WriteConflictError,
)
from pytikv.server.mvcc.keys import TS_MAX, wire_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType
from pytikv.server.storage.actions.common import NOT_EXIST, UNKNOWN, check_data_constraint, is_fenced, next_last_change
from pytikv.server.storage.actions.model import (
    DO_CONSTRAINT_CHECK,
    DO_PESSIMISTIC_CHECK,
    NO_ASSERTION,
    Mutation,
    TransactionProperties,
)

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
