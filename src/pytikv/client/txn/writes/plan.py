"""Decides before anything is sent what a commit does: mutations, primary key, batches, times and protocol. Pure.

*Mutations* come from the buffer, in key order, with wire keys:

    flags                        optimistic        pessimistic
    none                         Put               Put
    MUST_NOT_EXIST               Insert            Insert
    DELETED                      Del               Del
    DELETED, MUST_NOT_EXIST      CheckNotExists    Lock if it is locked, else nothing
    UNWRITTEN, LOCKED            Lock              Lock (SharedLock for a shared lock)
    UNWRITTEN                    nothing           nothing

UNCHANGED counts as UNWRITTEN. CheckNotExists is prewritten but leaves no lock and is never committed. In a pessimistic
transaction a locked key is prewritten with DO_PESSIMISTIC_CHECK: its lock must still exist. A key without a lock gets
DO_CONSTRAINT_CHECK, so that it conflicts as in an optimistic transaction instead of replacing a newer version.

An optimistic commit also checks its `serializable.range_lock_keys` with CheckNotExists. A retry that has locked keys
in advance (`retry_locks`) sends its optimistic mutations in a pessimistic prewrite; see `taking_over`.

*The primary* is the key that was locked first. Without locks, the primary is the first key that will get an exclusive
lock, or a key in a log to which the transaction appends.

*Batches* hold the keys of one region, in order. A batch is closed when it exceeds `BATCH_BYTES`, so entries are never
split.

*The protocol* is 1PC if all mutations fit in one request, async commit within its limits, and 2PC otherwise. Shared
locks, a check of the commit timestamp or of the reads, and a commit of checks only require 2PC. CheckNotExists excludes
async commit: readers complete such a transaction if they find all its locks, and would not notice a failed check.

Sources: client-go txnkv/transaction/2pc.go and prewrite.go.
"""

import dataclasses
import functools
import math
import operator
from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from pytikv.client.txn.backend.sizes import BATCH_BYTES, batches
from pytikv.client.txn.locks.decisions import BASE_TTL_MS, MANAGED_TTL_MS, with_mark
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.state.buffer import (
    ASSERT_EXIST,
    ASSERT_NOT_EXIST,
    DELETED,
    LOCKED,
    LOCKED_ABSENT,
    LOCKED_EXISTS,
    LOCKED_SHARED,
    MUST_NOT_EXIST,
    UNCHANGED,
    UNWRITTEN,
    Item,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import LOGICAL_BITS, Timestamp

PREWRITE_BYTES: Final = 64 << 10
"""Larger than in client-go (16 KiB), so that more transactions fit into one request and can use 1PC."""
BULK_PREWRITE_BYTES: Final = 256 << 10
"""For clients that only restore or copy. No other transaction waits for their keys, and each request costs CPU time."""
HEARTBEAT_BYTES: Final = 32 << 20
PRESPLIT_BYTES: Final = 32 << 20
SPLIT_KEYS_MAX: Final = 2048
_TTL_MS_PER_ROOT_MIB: Final = 6000
BASE_TTL_BYTES: Final = (1 << 20) * BASE_TTL_MS**2 // _TTL_MS_PER_ROOT_MIB**2
"""Larger writes get a TTL above `BASE_TTL_MS`."""
UNKNOWN_TXN_SIZE: Final = (1 << 64) - 1

_CHECK_NOT_EXISTS: Final = int(kvrpcpb.CheckNotExists)
_SHARED_LOCK: Final = int(kvrpcpb.SharedLock)
_NOT_EXCLUSIVE: Final = frozenset((_CHECK_NOT_EXISTS, _SHARED_LOCK))
_NO_ASSERTION: Final = kvrpcpb.Assertion.Value("None")
_SKIP: Final = kvrpcpb.PrewriteRequest.SKIP_PESSIMISTIC_CHECK
_CHECK_LOCK: Final = kvrpcpb.PrewriteRequest.DO_PESSIMISTIC_CHECK
_CHECK_CONSTRAINT: Final = kvrpcpb.PrewriteRequest.DO_CONSTRAINT_CHECK


@dataclasses.dataclass(slots=True, frozen=True)
class Intent:
    """What a commit does to a key, as in kvrpcpb.Mutation. Keys with the same flags share one.

    `expected_for_update_ts`: that of a lock taken in force-lock mode, which the store checks; 0: not checked.
    """

    op: int
    assertion: int = _NO_ASSERTION
    action: int = _SKIP
    expected_for_update_ts: int = 0


Mutation = tuple[bytes, bytes, int, Intent]
"""A wire key, its value, the size of both, and the intent. An object for each key would cost five times as much."""

mutation_key: Final[Callable[[Mutation], bytes]] = operator.itemgetter(0)
"""Returns the key of a mutation, for grouping by region."""
write_size: Final[Callable[[Mutation], int]] = operator.itemgetter(2)
"""Returns the size of a mutation for the limits of requests."""


def put_of(key: bytes) -> Mutation:
    """Return a placeholder mutation for `key`, whose lock a flush has already written."""
    return key, b"", len(key), Intent(kvrpcpb.Put)


def plan_mutations(
    items: Iterable[Item], prefix: bytes, *, is_pessimistic: bool, expected: Mapping[bytes, int] | None = None
) -> list[Mutation]:
    """Return the mutations of a buffer.

    `prefix` turns a user key into a wire key. `expected`: the for_update_ts of locks in force-lock mode, by user key.
    """
    intent_of = _pessimistic_intent if is_pessimistic else _optimistic_intent
    found = []
    # Neighbours mostly have the same flags.
    last_flags, intent = -1, None
    for key, value, flags in items:
        if flags != last_flags:
            last_flags, intent = flags, intent_of(flags)
        if intent is not None:
            wire_key = prefix + key
            own = intent
            if expected and key in expected:
                own = dataclasses.replace(intent, expected_for_update_ts=expected[key])
            found.append((wire_key, value, len(wire_key) + len(value), own))
    return found


@functools.cache
def _optimistic_intent(flags: int) -> Intent | None:
    op = kvrpcpb.CheckNotExists if is_only_checked(flags) else _op(flags)
    return None if op is None else Intent(op, _assertion(flags))


def is_only_checked(flags: int) -> bool:
    """Return whether an optimistic prewrite checks that a key with these flags is missing, and leaves no lock."""
    return bool(flags & DELETED and flags & MUST_NOT_EXIST)


@functools.cache
def is_locked_by_prewrite(flags: int) -> bool:
    """Return whether an optimistic prewrite locks a key with these flags."""
    return _op(flags) is not None and not is_only_checked(flags)


@functools.cache
def _pessimistic_intent(flags: int) -> Intent | None:
    op = _op(flags)
    return None if op is None else Intent(op, _assertion(flags), _CHECK_LOCK if flags & LOCKED else _CHECK_CONSTRAINT)


def _op(flags: int) -> int | None:
    """Return the operation that writes or locks a key, or None if there is none."""
    if not flags & (DELETED | UNWRITTEN | UNCHANGED):
        return kvrpcpb.Insert if flags & MUST_NOT_EXIST else kvrpcpb.Put
    if flags & DELETED and not flags & MUST_NOT_EXIST:
        return kvrpcpb.Del
    if not flags & LOCKED:
        return None
    return kvrpcpb.SharedLock if flags & LOCKED_SHARED else kvrpcpb.Lock


def _assertion(flags: int) -> int:
    return kvrpcpb.Exist if flags & ASSERT_EXIST else kvrpcpb.NotExist if flags & ASSERT_NOT_EXIST else _NO_ASSERTION


def add_missing(mutations: list[Mutation], keys: Iterable[bytes], op: int) -> list[bytes]:
    """Add a mutation with `op` for each of the wire `keys` that has none, and return those keys.

    A duplicate key in a request would crash TiKV.
    """
    missing = [key for key in keys if not has_key(mutations, key)]
    for key in missing:
        insort(mutations, (key, b"", len(key), Intent(op)), key=mutation_key)
    return missing


def taking_over(mutations: Iterable[Mutation], held: Mapping[bytes, int]) -> list[Mutation]:
    """Convert optimistic `mutations` for a prewrite that takes over retry locks.

    `held` maps each locked wire key to its expected for_update_ts, or to 0. In such a prewrite, a store does not check
    whether a held key exists. It also refuses CheckNotExists, which therefore becomes Lock.
    """
    found = []
    for key, value, size, intent in mutations:
        op = kvrpcpb.Lock if intent.op == _CHECK_NOT_EXISTS else intent.op
        action = _CHECK_LOCK if key in held else _CHECK_CONSTRAINT
        found.append((key, value, size, Intent(op, intent.assertion, action, held.get(key, 0))))
    return found


def without_constraint_checks(mutations: Iterable[Mutation]) -> list[Mutation]:
    """Convert pessimistic `mutations` for a store before 6.3, which can only skip the check of a key without a lock."""
    found = []
    for key, value, size, intent in mutations:
        is_unlocked = intent.action == _CHECK_CONSTRAINT
        found.append((key, value, size, dataclasses.replace(intent, action=_SKIP) if is_unlocked else intent))
    return found


def late_lock_request(params: CommitParams, batch: Sequence[Mutation]) -> kvrpcpb.PessimisticLockRequest:
    """Return a request that locks the rest of `batch`, and fails if a key has changed since the reads."""
    request = kvrpcpb.PessimisticLockRequest(
        primary_lock=params.primary,
        start_version=params.start_ts,
        for_update_ts=params.for_update_ts,
        lock_ttl=BASE_TTL_MS + Timestamp(params.for_update_ts).physical_ms - Timestamp(params.start_ts).physical_ms,
        wait_timeout=-1,
    )
    for key, _, _, intent in batch:
        if intent.action == _CHECK_CONSTRAINT:
            added = request.mutations.add(op=kvrpcpb.PessimisticLock, key=key)
            if intent.op == kvrpcpb.Insert:
                added.assertion = kvrpcpb.NotExist
    return request


def all_locked(batch: Sequence[Mutation]) -> list[Mutation]:
    """Return `batch` with every key marked as locked, for the prewrite after a successful `late_lock_request`."""
    return [(key, value, size, dataclasses.replace(intent, action=_CHECK_LOCK)) for key, value, size, intent in batch]


def broken_assertion(items: Iterable[Item]) -> tuple[bytes, int] | None:
    """Return the first key whose lock has shown its assertion to be false, with the assertion's flag."""
    for key, _, flags in items:
        if flags & ASSERT_EXIST and flags & LOCKED_ABSENT:
            return key, ASSERT_EXIST
        if flags & ASSERT_NOT_EXIST and flags & LOCKED_EXISTS:
            return key, ASSERT_NOT_EXIST
    return None


class CommitPlan:
    """The mutations of a commit, with their totals and the commit's restrictions.

    `keys` are the keys that get a lock, which must be committed. `size` is the number of bytes in all keys and values.
    `can_avoid` returns True for a user key at whose pessimistic lock the commit should fail, because its retry will not
    need the key. `range_locks` are wire keys that are checked only for locks and newer records, and may exist. With
    `needs_one_request`, the commit is aborted instead of being divided, so that a refusal leaves no rollback record.
    """

    __slots__ = ("can_avoid", "has_shared_locks", "keys", "mutations", "needs_one_request", "range_locks", "size")

    def __init__(self, mutations: Sequence[Mutation]) -> None:
        self.mutations = mutations
        self.can_avoid: Callable[[bytes], bool] | None = None
        self.range_locks: Collection[bytes] = ()
        self.needs_one_request = False
        self.has_shared_locks = False
        keys, total = [], 0
        for key, _, size, intent in mutations:
            total += size
            if intent.op not in _NOT_EXCLUSIVE:
                keys.append(key)
            elif intent.op == _SHARED_LOCK:
                keys.append(key)
                self.has_shared_locks = True
        self.keys, self.size = keys, total


def choose_primary(mutations: Sequence[Mutation], locked_first: bytes | None) -> bytes:
    """Return the primary key in wire form. `locked_first`: the primary of locks that exist already."""
    if locked_first is not None:
        return locked_first
    for key, _, _, intent in mutations:
        if intent.op not in _NOT_EXCLUSIVE:
            return key
    return mutation_key(mutations[0])


def sizes(mutations: Iterable[Mutation]) -> list[tuple[bytes, int]]:
    """Return each key with its `write_size`."""
    return [(key, size) for key, _, size, _ in mutations]


def commit_bytes(prewrite_bytes: int) -> int:
    """Return the bytes of keys in one commit request, for a backend whose prewrites have `prewrite_bytes`."""
    return max(min(prewrite_bytes, BULK_PREWRITE_BYTES) // 4, BATCH_BYTES)


def split_keys(mutations: Sequence[Mutation], limit: int = PRESPLIT_BYTES) -> list[bytes]:
    """Return the keys at which to split a region before these sorted mutations are written."""
    return [mutation_key(batch[0]) for batch in batches(mutations, write_size, limit)[1:]][:SPLIT_KEYS_MAX]


def lock_ttl_ms(size: int, elapsed_ms: int, chosen_ms: int | None = None) -> int:
    """Return the TTL of prewritten locks: by the size of the writes, plus the time since the transaction began.

    The elapsed time is added because the store counts from start_ts.
    """
    if chosen_ms is not None:
        return chosen_ms + elapsed_ms
    if size < BATCH_BYTES:
        return BASE_TTL_MS + elapsed_ms
    ttl_ms = int(_TTL_MS_PER_ROOT_MIB * math.sqrt(size / (1 << 20)))
    return min(max(ttl_ms, BASE_TTL_MS), MANAGED_TTL_MS) + elapsed_ms


def max_commit_ts(start_ts: int, elapsed_ms: int, window_ms: int) -> int:
    """Return the largest commit_ts that async commit and 1PC may use."""
    return start_ts + ((elapsed_ms + window_ms) << LOGICAL_BITS)


def choose_protocol(plan: CommitPlan, options: TxnOptions) -> tuple[bool, bool]:
    """Return whether to try async commit and 1PC. 1PC also needs all writes in one batch, which is decided later."""
    if options.commit_ts_check is not None or plan.has_shared_locks or not plan.keys:
        return False, False
    count = len(plan.mutations)
    is_async_commit = (
        options.async_commit
        # Each mutation must lock its key, which a mere check does not.
        and len(plan.keys) == count
        and count <= options.async_commit_keys
        and (plan.size <= options.async_commit_bytes or sum(map(len, plan.keys)) <= options.async_commit_bytes)
    )
    return is_async_commit, options.one_pc


@dataclasses.dataclass(slots=True)
class CommitParams:
    """Fields that all prewrites of a transaction share. A fallback to 2PC resets `is_async_commit` and `is_one_pc`."""

    primary: bytes
    start_ts: int
    lock_ttl_ms: int
    for_update_ts: int = 0
    """0 in optimistic transactions, unless they take over locks."""
    min_commit_ts: int = 0
    max_commit_ts: int = 0
    assertion_level: int = 0
    is_async_commit: bool = False
    is_one_pc: bool = False
    secondaries: Sequence[bytes] = ()
    makes_readers_wait: bool = False
    """Whether readers must wait instead of pushing the commit timestamp, which would need a new check of the reads."""
    has_log_entries: bool = False
    has_quick_beat: bool = False
    """Whether the locks promise a quick heartbeat; see `locks.decisions`."""
    takes_over_locks: bool = False
    """Whether the transaction is optimistic, and has a for_update_ts only because of its retry locks."""

    @property
    def is_pessimistic(self) -> bool:
        """Whether the transaction has locks with a long TTL and a heartbeat."""
        return self.for_update_ts > 0 and not self.takes_over_locks


def joined_params(members: Sequence[CommitParams]) -> CommitParams:
    """Return the parameters for one 1PC request with the mutations of several optimistic commits."""
    oldest = min(members, key=operator.attrgetter("start_ts"))
    params = CommitParams(oldest.primary, oldest.start_ts, oldest.lock_ttl_ms, is_one_pc=True)
    # The commit timestamp must be one that each member would accept.
    params.min_commit_ts = max([max(member.min_commit_ts, member.start_ts + 1) for member in members])
    params.max_commit_ts = min([member.max_commit_ts for member in members])
    return params


def needs_quick_beat(params: CommitParams, options: TxnOptions) -> bool:
    """Return True if the commit's locks block readers, and so should expire soon if the client dies."""
    if options.lock_ttl_ms is not None:
        return False
    if options.isolation == "serializable" or params.has_log_entries:
        return True
    return params.is_async_commit and params.is_pessimistic


def prewrite_request(params: CommitParams, batch: Sequence[Mutation], txn_size: int) -> kvrpcpb.PrewriteRequest:
    """Return the prewrite of one batch. `txn_size`: the number of the transaction's keys in the region."""
    # Assignments take half as long as keyword arguments, and fields that keep their default cost nothing.
    request = kvrpcpb.PrewriteRequest()
    request.primary_lock = params.primary
    request.start_version = params.start_ts
    request.lock_ttl = params.lock_ttl_ms
    request.txn_size = with_mark(txn_size) if params.has_quick_beat else txn_size
    # Readers cannot push a lock whose min_commit_ts is 0. Any other is above all timestamps that the transaction used.
    if not params.makes_readers_wait:
        used = params.for_update_ts if params.for_update_ts > params.start_ts else params.start_ts
        request.min_commit_ts = params.min_commit_ts if params.min_commit_ts > used else used + 1
    if params.max_commit_ts:
        request.max_commit_ts = params.max_commit_ts
    if params.is_async_commit:
        request.use_async_commit = True
    if params.is_one_pc:
        request.try_one_pc = True
    add_mutations(request, batch)
    if params.assertion_level:
        request.assertion_level = params.assertion_level  # type: ignore[assignment]  # the stub knows the enum's members
    if params.for_update_ts:
        _add_locks(request, params, batch)
    if params.secondaries and params.is_async_commit and has_key(batch, params.primary):
        request.secondaries.extend(params.secondaries)
    return request


def add_mutations(request: kvrpcpb.PrewriteRequest | kvrpcpb.FlushRequest, batch: Sequence[Mutation]) -> None:
    """Add a batch to a request."""
    add = request.mutations.add
    for key, value, _, intent in batch:
        added = add()
        added.key = key
        if value:
            added.value = value
        if intent.op:
            added.op = intent.op  # type: ignore[assignment]  # the stub knows the enum's members only
        if intent.assertion:
            added.assertion = intent.assertion  # type: ignore[assignment]  # as above


def _add_locks(request: kvrpcpb.PrewriteRequest, params: CommitParams, batch: Sequence[Mutation]) -> None:
    """Say which keys a pessimistic transaction has locked."""
    request.for_update_ts = params.for_update_ts
    if params.is_async_commit:
        # The lock must not expire before the latest commit_ts: other clients could not see a fallback to 2PC.
        span_ms = Timestamp(params.max_commit_ts).physical_ms - Timestamp(params.start_ts).physical_ms
        request.lock_ttl = max(params.lock_ttl_ms, span_ms + 1)
    request.pessimistic_actions.extend([intent.action for _, _, _, intent in batch])  # type: ignore[misc]  # the stub accepts only the enum's members
    for index, (_, _, _, intent) in enumerate(batch):
        if intent.expected_for_update_ts:
            request.for_update_ts_constraints.add(index=index, expected_for_update_ts=intent.expected_for_update_ts)


def has_key(batch: Sequence[Mutation], key: bytes) -> bool:
    """Return whether a batch, which is in key order, has a mutation of `key`."""
    at = bisect_left(batch, key, key=mutation_key)
    return at < len(batch) and mutation_key(batch[at]) == key
