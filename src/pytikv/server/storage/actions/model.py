"""The input of the actions: a mutation of one key, and the properties that all mutations of a request share.

Keys are encoded keys (memcomparable, without timestamp); the primary and the secondaries are wire keys. A transaction
is pessimistic if its request has a for_update_ts.

*publish* computes the commit timestamp for a prewrite of async commit or 1PC. It is called with keys and their lock,
whose `min_commit_ts` is the lowest that the transaction itself allows. The function must first make the lock visible to
readers, then read the largest timestamp that the store has served a read at, and return a higher timestamp, or the
lock's min_commit_ts if that is larger. So every reader either sees the lock or reads below the returned timestamp. The
action then sets `min_commit_ts` in this lock object, or turns the lock into an ordinary lock if the timestamp is above
max_commit_ts. The caller withdraws all published locks after the command's batch is written or dropped.

Sources: TiKV src/storage/txn/actions/prewrite.rs, components/txn_types/src/types.rs (Mutation).
"""

import dataclasses
import enum
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc.records import Lock, LockType
from pytikv.server.storage.errors import FatalRequest

SKIP_PESSIMISTIC_CHECK: Final = kvrpcpb.PrewriteRequest.PessimisticAction.SKIP_PESSIMISTIC_CHECK
DO_PESSIMISTIC_CHECK: Final = kvrpcpb.PrewriteRequest.PessimisticAction.DO_PESSIMISTIC_CHECK
DO_CONSTRAINT_CHECK: Final = kvrpcpb.PrewriteRequest.PessimisticAction.DO_CONSTRAINT_CHECK

# Module constants, because protobuf searches an enum's names at every access.
CHECK_NOT_EXISTS: Final = kvrpcpb.Op.CheckNotExists
INSERT: Final = kvrpcpb.Op.Insert
_SHARED_LOCK: Final = kvrpcpb.Op.SharedLock
NO_ASSERTION: Final = kvrpcpb.Mutation().assertion

_LOCK_TYPES: Final[dict[int, LockType | None]] = {
    kvrpcpb.Op.Put: LockType.PUT,
    INSERT: LockType.PUT,
    kvrpcpb.Op.Del: LockType.DELETE,
    kvrpcpb.Op.Lock: LockType.LOCK,
    _SHARED_LOCK: LockType.LOCK,
    CHECK_NOT_EXISTS: None,
}

Publish = Callable[[Sequence[bytes], Lock], int]
"""Makes a lock on keys visible to readers, then returns the commit timestamp for async commit or 1PC."""


@dataclasses.dataclass(slots=True)
class Mutation:
    """The change of one key by a transaction. Raises FatalRequest for an `op` that is not a mutation."""

    op: kvrpcpb.Op
    key: bytes
    value: bytes | None = None
    """For Put and Insert. May be empty."""
    assertion: kvrpcpb.Assertion = NO_ASSERTION
    pessimistic_action: kvrpcpb.PrewriteRequest.PessimisticAction = SKIP_PESSIMISTIC_CHECK
    expected_for_update_ts: int | None = None
    """For a lock taken in force-lock mode: if the lock has another for_update_ts, the client's lock was lost."""

    @property
    def lock_type(self) -> LockType | None:
        """None if the key is only checked."""
        try:
            return _LOCK_TYPES[self.op]
        except KeyError:
            raise FatalRequest(f"a prewrite contains a mutation of type {self.op}") from None

    @property
    def should_not_exist(self) -> bool:
        """Whether the key must have no value."""
        return self.op in (INSERT, CHECK_NOT_EXISTS)

    @property
    def is_shared(self) -> bool:
        """Whether the lock is a member of a shared lock."""
        return self.op == _SHARED_LOCK


class CommitKind(enum.Enum):
    """How the transaction will commit."""

    TWO_PC = "two phases"
    ASYNC = "async commit"
    ONE_PC = "one phase"


# A frozen dataclass would be seven times slower to create.
@dataclasses.dataclass(slots=True)
class TransactionProperties:
    """The properties that all mutations of a prewrite share. Do not change an instance: copy it."""

    start_ts: int
    primary: bytes
    for_update_ts: int = 0
    """Not 0 if the transaction is pessimistic."""
    commit_kind: CommitKind = CommitKind.TWO_PC
    max_commit_ts: int = 0
    """If a computed min_commit_ts is above this, the prewrite falls back to two phases. 0: no limit."""
    lock_ttl_ms: int = 0
    txn_size: int = 0
    min_commit_ts: int = 0
    skip_constraint_check: bool = False
    """For optimistic transactions: do not check for newer records."""
    is_retry_request: bool = False
    """The request may have been executed before."""
    assertion_level: kvrpcpb.AssertionLevel = kvrpcpb.AssertionLevel.Off
    txn_source: int = 0

    @property
    def is_pessimistic(self) -> bool:
        """Whether the transaction uses pessimistic locks."""
        return self.for_update_ts != 0

    @property
    def computes_commit_ts(self) -> bool:
        """Whether the store computes the commit_ts, or a lower limit for it."""
        return self.commit_kind is not CommitKind.TWO_PC
