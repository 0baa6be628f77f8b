"""Commands that change many keys: the order in which keys are checked, and which errors take precedence.

Each takes a reader of the current state (the keys are latched) and a `MvccTxn`. It returns a result and leaves the
changes in the MvccTxn, or raises an MvccError, after which nothing may be written.

*Prewrite and flush* report all locks of other transactions together and then write nothing. Any other error ends the
request at once and hides the locks. A failed assertion counts only if nothing else is wrong. If the request is a
repetition, a conflict, a lost pessimistic lock or another transaction's lock may only mean that this transaction was
committed long ago. Then the request succeeds without changes. If the commit_ts of one key is too large, or its first
prewrite fell back, the whole request falls back to two phases: earlier keys stay as they are, and 1PC is off.

*Locking* locks all keys or none. The first lock of another transaction ends the request, and the caller waits for that
lock. Shared locks that others may still join are marked, which is written, and the request fails.

Sources: TiKV src/storage/txn/commands/{prewrite,flush,acquire_pessimistic_lock,acquire_pessimistic_lock_resumed}.rs.
"""

import dataclasses
from collections.abc import Sequence
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc.errors import (
    AssertionFailedError,
    GenerationOutOfOrderError,
    InvalidCommandError,
    KeyIsLocked,
    PessimisticLockNotFoundError,
    WriteConflictError,
)
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.acquire_pessimistic_lock import (
    KeyToLock,
    LockedKey,
    PessimisticLockParameters,
    acquire_pessimistic_lock,
)
from pytikv.server.storage.actions.commit import fallback_1pc_locks, one_pc_commit
from pytikv.server.storage.actions.common import committed_at
from pytikv.server.storage.actions.model import CommitKind, Mutation, Publish, TransactionProperties
from pytikv.server.storage.actions.plain import prewrite_plainly
from pytikv.server.storage.actions.prewrite import Prewriting, prewrite

_SORTED_MUTATIONS: Final = 13
"""Prewrites of so many mutations report the conflict with the smallest key."""
_TXN_SIZE_UNKNOWN: Final = (1 << 64) - 1
_UNUSED: Final[tuple[bytes, ...]] = ()


@dataclasses.dataclass(slots=True)
class PrewriteResult:
    """The result of a prewrite or flush."""

    locks: list[KeyIsLocked] = dataclasses.field(default_factory=list)
    """Locks of other transactions. If there are any, nothing has been changed."""
    min_commit_ts: int = 0
    """For async commit; 0 if the transaction must commit in two phases."""
    one_pc_commit_ts: int = 0
    """The commit timestamp if the transaction was committed, otherwise 0."""


def prewrite_all(
    txn: MvccTxn,
    reader: MvccReader,
    props: TransactionProperties,
    mutations: Sequence[Mutation],
    secondaries: tuple[bytes, ...] | None,
    publish: Publish,
) -> PrewriteResult:
    """Prewrite `mutations` (distinct keys). `secondaries`: the other keys of an async commit, or None.

    `props.commit_kind` must be ONE_PC to try 1PC, otherwise ASYNC if there are `secondaries`. If a mutation has
    `should_not_exist`, the store's max_ts must be at least start_ts. Raises MvccError.
    """
    if props.commit_kind is not CommitKind.ONE_PC:
        min_commit_ts = prewrite_plainly(txn, reader, props, mutations, secondaries, publish)
        if min_commit_ts is not None:
            return PrewriteResult([], min_commit_ts)
    if len(mutations) >= _SORTED_MUTATIONS and not (props.is_pessimistic or props.skip_constraint_check):
        mutations = sorted(mutations, key=lambda mutation: mutation.key)
    return _Prewrite(txn, reader, props, secondaries, publish).run(mutations)


def flush_all(
    txn: MvccTxn, reader: MvccReader, props: TransactionProperties, mutations: Sequence[Mutation], generation: int
) -> PrewriteResult:
    """Prewrite a pipelined transaction. Skips keys with a lock of this or a later generation.

    Uses start_ts, primary, lock_ttl_ms, assertion_level, is_retry_request and txn_source of `props`. Raises MvccError.
    """
    if generation <= 0:
        raise InvalidCommandError("generation should be greater than 0 for Flush requests")
    flushed = dataclasses.replace(
        props,
        for_update_ts=0,
        commit_kind=CommitKind.TWO_PC,
        # An unknown size keeps resolvers from treating the transaction as small.
        txn_size=_TXN_SIZE_UNKNOWN,
        # Readers may raise min_commit_ts only if it is not 0.
        min_commit_ts=props.start_ts + 1,
        skip_constraint_check=False,
    )
    return _Prewrite(txn, reader, flushed, None, lambda _, lock: lock.min_commit_ts, generation).run(mutations)


@dataclasses.dataclass(eq=False)
class _Prewrite:
    """The state of one request."""

    txn: MvccTxn
    reader: MvccReader
    props: TransactionProperties
    secondaries: tuple[bytes, ...] | None
    publish: Publish
    generation: int = 0

    def __post_init__(self) -> None:
        self._primary_key = memcomparable.encode(self.props.primary) if self.secondaries else b""
        self._locks: list[KeyIsLocked] = []
        self._min_commit_ts = 0
        self._committed_ts = 0

    def run(self, mutations: Sequence[Mutation]) -> PrewriteResult:
        """Prewrite the mutations in order, until one shows that the transaction is already committed."""
        wrong_assertion: AssertionFailedError | None = None
        for mutation in mutations:
            try:
                self._add(mutation)
            except AssertionFailedError as error:
                wrong_assertion = wrong_assertion or error
            if self._committed_ts:
                return self._result()
        if wrong_assertion is not None:
            raise wrong_assertion
        return self._result()

    def _add(self, mutation: Mutation) -> None:
        secondaries = self.secondaries
        if secondaries and mutation.key != self._primary_key:
            secondaries = _UNUSED
        work = Prewriting(self.reader, self.props, mutation, self.generation)
        try:
            min_commit_ts = prewrite(self.txn, work, secondaries, self.publish)
        except KeyIsLocked as error:
            if not self._is_committed(mutation.key):
                # The traceback references this object, and would form a cycle.
                self._locks.append(error.with_traceback(None))
        except WriteConflictError as error:
            if error.conflict_commit_ts <= error.start_ts or not self._is_committed(mutation.key):
                raise
        except PessimisticLockNotFoundError:
            if not self._is_committed(mutation.key):
                raise
        except GenerationOutOfOrderError:
            return
        else:
            if self.props.computes_commit_ts:
                self._note_min_commit_ts(mutation.key, min_commit_ts)

    def _note_min_commit_ts(self, key: bytes, min_commit_ts: int | None) -> None:
        if min_commit_ts:
            self._min_commit_ts = max(self._min_commit_ts, min_commit_ts)
        elif min_commit_ts is not None or not self._is_committed(key):
            self._fall_back()

    def _fall_back(self) -> None:
        self.props = dataclasses.replace(self.props, commit_kind=CommitKind.TWO_PC)
        self.secondaries = None
        self._min_commit_ts = 0
        fallback_1pc_locks(self.txn)

    def _is_committed(self, key: bytes) -> bool:
        """Return whether the transaction was already committed, so that this request is a repetition.

        If garbage collection has removed the record, the result is False, and the error stays.
        """
        self._committed_ts = committed_at(self.reader, key, self.props.start_ts)
        return self._committed_ts != 0

    def _result(self) -> PrewriteResult:
        """Return the result. Leaves in the MvccTxn what must be written."""
        one_pc = self.props.commit_kind is CommitKind.ONE_PC
        if self._committed_ts:
            self._locks, self._min_commit_ts = [], self._committed_ts
        if self._committed_ts or self._locks:
            self.txn.clear()
        answer = PrewriteResult(self._locks)
        if self.secondaries is not None:
            answer.min_commit_ts = self._min_commit_ts
        if one_pc and not self._locks:
            answer.one_pc_commit_ts = self._min_commit_ts
            one_pc_commit(self.txn, self._min_commit_ts)
        return answer


@dataclasses.dataclass(frozen=True, slots=True)
class Blocked:
    """A key with a lock that the request must wait for."""

    wanted: KeyToLock
    error: KeyIsLocked
    """The response if the request does not wait, or waits in vain."""


@dataclasses.dataclass(slots=True)
class LockAll:
    """The result of a lock request. Exactly one field is set, or none for a request without keys."""

    keys: list[LockedKey] = dataclasses.field(default_factory=list)
    """One result for each key, in order, if all are locked."""
    blocked: Blocked | None = None
    """Nothing has been changed: wait for this key and retry, or return its error."""
    shrinking: KeyIsLocked | None = None
    """Shared locks were marked, which must be written. Return this error without waiting."""


def lock_all(txn: MvccTxn, reader: MvccReader, keys: Sequence[KeyToLock], params: PessimisticLockParameters) -> LockAll:
    """Lock `keys` for the transaction `params.start_ts`, all or none. Raises MvccError.

    A request that was woken calls this again with its single key, in force-lock mode.
    """
    if params.allow_lock_with_conflict and len(keys) > 1:
        raise InvalidCommandError(
            "multiple keys in a single request with allowed_lock_with_conflict set is not allowed"
        )
    locked = []
    for wanted in keys:
        try:
            locked.append(acquire_pessimistic_lock(txn, reader, wanted, params))
        except KeyIsLocked as error:
            txn.clear()
            # The traceback leads to the caller, who keeps the error, so it would form a reference cycle.
            error.__traceback__ = None
            if error.lock_info.lock_type == kvrpcpb.Op.SharedLock and _shrink(txn, reader, wanted.key):
                return LockAll(shrinking=error)
            return LockAll(blocked=Blocked(wanted, error))
    return LockAll(locked)


def _shrink(txn: MvccTxn, reader: MvccReader, key: bytes) -> bool:
    """Mark the shared locks of `key`, so that no others can join. Return False if they have that mark already."""
    container = reader.load_lock(key)
    if container is None or container.shrink_only:
        return False
    txn.put_lock(key, dataclasses.replace(container, shrink_only=True), is_new=False)
    return True
