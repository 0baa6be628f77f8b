"""Decides before anything is sent what a commit does: mutations, primary key, batches, times and protocol. Pure.

*Mutations* come from the buffer, in key order, with wire keys:

    entry      flags             optimistic        pessimistic
    PUT                          Put               Put
    PUT        MUST_NOT_EXIST    Insert            Insert
    DELETE                       Del               Del
    DELETE     MUST_NOT_EXIST    CheckNotExists    Lock if it is locked, else nothing
    NONE       LOCKED            Lock              Lock (SharedLock for a shared lock)
    NONE                         nothing           nothing

CheckNotExists is prewritten but leaves no lock and is never committed. In a pessimistic transaction a locked key is
prewritten with DO_PESSIMISTIC_CHECK: its lock must still exist. A key without a lock gets DO_CONSTRAINT_CHECK, so that
it conflicts as in an optimistic transaction instead of replacing a newer version.

*The primary* is the key that was locked first. Without locks, the primary is the first key that will get an exclusive
lock.

*Batches* hold the keys of one region, in order. A batch is closed when it exceeds `BATCH_BYTES`, so entries are never
split.

*The protocol* is 1PC if all mutations fit in one request, async commit within its limits, and 2PC otherwise. Shared
locks, a check of the commit timestamp, and a commit of checks only require 2PC. CheckNotExists excludes async commit:
readers complete such a transaction if they find all its locks, and would not notice a failed check.

Sources: client-go txnkv/transaction/2pc.go and prewrite.go.
"""

from __future__ import annotations

import dataclasses
import math
import operator
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeVar

from pytikv.client.txn.buffer import (
    ASSERT_EXIST,
    ASSERT_NOT_EXIST,
    LOCKED,
    LOCKED_ABSENT,
    LOCKED_EXISTS,
    LOCKED_SHARED,
    MUST_NOT_EXIST,
    Entry,
    Kind,
)
from pytikv.client.txn.options import TxnOptions
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import LOGICAL_BITS, Timestamp

T = TypeVar("T")

BATCH_BYTES: Final = 16 << 10
PREWRITE_BYTES: Final = 64 << 10
"""Larger than in client-go (16 KiB), so that more transactions fit into one request and can use 1PC."""
HEARTBEAT_BYTES: Final = 32 << 20
PRESPLIT_BYTES: Final = 32 << 20
SPLIT_KEYS_MAX: Final = 2048
BASE_TTL_MS: Final = 3000
MANAGED_TTL_MS: Final = 20_000
_TTL_MS_PER_ROOT_MIB: Final = 6000
UNKNOWN_TXN_SIZE: Final = (1 << 64) - 1

_WRITTEN: Final = Kind.PUT
_PUT: Final = int(kvrpcpb.Put)
_INSERT: Final = int(kvrpcpb.Insert)
_CHECK_NOT_EXISTS: Final = int(kvrpcpb.CheckNotExists)
_SHARED_LOCK: Final = int(kvrpcpb.SharedLock)
_NO_ASSERTION: Final = kvrpcpb.Assertion.Value("None")
_SKIP: Final = kvrpcpb.PrewriteRequest.SKIP_PESSIMISTIC_CHECK
_CHECK_LOCK: Final = kvrpcpb.PrewriteRequest.DO_PESSIMISTIC_CHECK
_CHECK_CONSTRAINT: Final = kvrpcpb.PrewriteRequest.DO_CONSTRAINT_CHECK


@dataclasses.dataclass(slots=True)
class Mutation:
    """What a commit does to one key. Fields as in kvrpcpb.Mutation, `key` in wire form.

    `expected_for_update_ts`: that of a lock taken in force-lock mode, which the store checks; 0: not checked.
    """

    op: int
    key: bytes
    value: bytes = b""
    assertion: int = _NO_ASSERTION
    action: int = _SKIP
    expected_for_update_ts: int = 0


mutation_key: Final[Callable[[Mutation], bytes]] = operator.attrgetter("key")
"""Returns the key of a mutation, for grouping by region."""


def put_of(key: bytes) -> Mutation:
    """Return a mutation that stands for a key whose lock is written already."""
    return Mutation(_PUT, key)


def plan_mutations(
    items: Iterable[tuple[bytes, Entry]],
    prefix: bytes,
    *,
    is_pessimistic: bool,
    expected: Mapping[bytes, int] | None = None,
) -> list[Mutation]:
    """Return the mutations of a buffer.

    `prefix` turns a user key into a wire key. `expected`: the for_update_ts of locks in force-lock mode, by user key.
    """
    found = []
    for key, entry in items:
        kind, flags = entry.kind, entry.flags
        op = (_INSERT if flags & MUST_NOT_EXIST else _PUT) if kind is _WRITTEN else _op(kind, flags, is_pessimistic)
        if op is None:
            continue
        action = _SKIP
        if is_pessimistic:
            action = _CHECK_LOCK if flags & LOCKED else _CHECK_CONSTRAINT
        assertion = 1 if flags & ASSERT_EXIST else 2 if flags & ASSERT_NOT_EXIST else 0
        for_update_ts = expected.get(key, 0) if expected else 0
        found.append(Mutation(op, prefix + key, entry.value, assertion, action, for_update_ts))
    return found


def _op(kind: Kind, flags: int, is_pessimistic: bool) -> int | None:
    """Return the operation for an entry without a value, or None if the entry needs no mutation."""
    if kind is Kind.DELETE:
        if not flags & MUST_NOT_EXIST:
            return kvrpcpb.Del
        if not is_pessimistic:
            return kvrpcpb.CheckNotExists
    if not flags & LOCKED:
        return None
    return kvrpcpb.SharedLock if flags & LOCKED_SHARED else kvrpcpb.Lock


def broken_assertion(items: Iterable[tuple[bytes, Entry]]) -> tuple[bytes, int] | None:
    """Return the first key whose assertion is known to be false since the key was locked, with the assertion."""
    for key, entry in items:
        flags = entry.flags
        if flags & ASSERT_EXIST and flags & LOCKED_ABSENT:
            return key, ASSERT_EXIST
        if flags & ASSERT_NOT_EXIST and flags & LOCKED_EXISTS:
            return key, ASSERT_NOT_EXIST
    return None


class Plan:
    """The mutations of a commit, and their sums.

    `keys`: those that get a lock, which must be committed. `size`: bytes of all keys and values.
    """

    __slots__ = ("has_shared_locks", "key_bytes", "keys", "mutations", "size")

    def __init__(self, mutations: Sequence[Mutation]) -> None:
        self.mutations = mutations
        self.keys: list[bytes] = []
        self.has_shared_locks = False
        key_bytes = value_bytes = 0
        for mutation in mutations:
            op, key = mutation.op, mutation.key
            key_bytes += len(key)
            value_bytes += len(mutation.value)
            if op != _CHECK_NOT_EXISTS:
                self.keys.append(key)
                if op == _SHARED_LOCK:
                    self.has_shared_locks = True
        self.key_bytes = key_bytes
        self.size = key_bytes + value_bytes


def choose_primary(mutations: Sequence[Mutation], locked_first: bytes | None) -> bytes:
    """Return the primary key in wire form. `locked_first`: the primary of locks that exist already."""
    if locked_first is not None:
        return locked_first
    for mutation in mutations:
        if mutation.op not in (_CHECK_NOT_EXISTS, _SHARED_LOCK):
            return mutation.key
    return mutations[0].key


def write_size(mutation: Mutation) -> int:
    """Return the size of a mutation for the limits of requests."""
    return len(mutation.key) + len(mutation.value)


def sizes(mutations: Iterable[Mutation]) -> list[tuple[bytes, int]]:
    """Return each key with its `write_size`."""
    return [(mutation.key, write_size(mutation)) for mutation in mutations]


def batches(items: Sequence[T], size_of: Callable[[T], int], limit: int = BATCH_BYTES) -> list[Sequence[T]]:
    """Divide items in order. A batch is closed when it has at least `limit` bytes."""
    if len(items) == 1:
        return [items]
    found: list[Sequence[T]] = []
    start = size = 0
    for index, item in enumerate(items):
        if size >= limit:
            found.append(items[start:index])
            start, size = index, 0
        size += size_of(item)
    found.append(items[start:])
    return found


def split_keys(mutations: Sequence[Mutation], limit: int = PRESPLIT_BYTES) -> list[bytes]:
    """Return the keys at which to split a region before these sorted mutations are written."""
    found = []
    size = 0
    for index, mutation in enumerate(mutations):
        if size >= limit and index:
            found.append(mutation.key)
            size = 0
        size += write_size(mutation)
    return found[:SPLIT_KEYS_MAX]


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


def choose_protocol(plan: Plan, options: TxnOptions) -> tuple[bool, bool]:
    """Return whether to try async commit and 1PC. 1PC also needs all writes in one batch, which is decided later."""
    if options.commit_ts_check is not None or plan.has_shared_locks or not plan.keys:
        return False, False
    count = len(plan.mutations)
    is_async_commit = (
        options.async_commit
        # Each mutation must lock its key, which a mere check does not.
        and len(plan.keys) == count
        and count <= options.async_commit_keys
        and plan.key_bytes <= options.async_commit_bytes
    )
    return is_async_commit, options.one_pc


@dataclasses.dataclass(slots=True)
class Terms:
    """Fields that all prewrites of a transaction share. A fallback to 2PC resets `is_async_commit` and `is_one_pc`."""

    primary: bytes
    start_ts: int
    lock_ttl_ms: int
    for_update_ts: int = 0
    """0 in optimistic transactions."""
    min_commit_ts: int = 0
    max_commit_ts: int = 0
    assertion_level: int = 0
    is_async_commit: bool = False
    is_one_pc: bool = False
    secondaries: Sequence[bytes] = ()

    @property
    def least_commit_ts(self) -> int:
        """The min_commit_ts of requests, above all timestamps that the transaction used. Never 0: readers cannot push
        such a lock and would have to wait."""
        return max(self.min_commit_ts, self.start_ts + 1, self.for_update_ts + 1)

    @property
    def ttl_ms(self) -> int:
        """The TTL of requests. The lock of a pessimistic async commit must not expire before its latest commit_ts:
        otherwise other clients could not see that the commit fell back to 2PC."""
        if not (self.is_async_commit and self.for_update_ts):
            return self.lock_ttl_ms
        span_ms = Timestamp(self.max_commit_ts).physical_ms - Timestamp(self.start_ts).physical_ms
        return max(self.lock_ttl_ms, span_ms + 1)


def prewrite_request(terms: Terms, batch: Sequence[Mutation], txn_size: int) -> kvrpcpb.PrewriteRequest:
    """Return the prewrite of one batch. `txn_size`: the number of the transaction's keys in the region."""
    # Assignments take half as long as keyword arguments, and fields that keep their default cost nothing.
    request = kvrpcpb.PrewriteRequest()
    request.primary_lock = terms.primary
    request.start_version = terms.start_ts
    request.lock_ttl = terms.ttl_ms
    request.txn_size = txn_size
    request.min_commit_ts = terms.least_commit_ts
    request.max_commit_ts = terms.max_commit_ts
    request.use_async_commit = terms.is_async_commit
    request.try_one_pc = terms.is_one_pc
    add_mutations(request, batch)
    if terms.assertion_level:
        request.assertion_level = terms.assertion_level  # type: ignore[assignment]  # the stub knows the enum's members
    if terms.for_update_ts:
        _add_locks(request, terms.for_update_ts, batch)
    if terms.secondaries and terms.is_async_commit and has_key(batch, terms.primary):
        request.secondaries.extend(terms.secondaries)
    return request


def add_mutations(request: kvrpcpb.PrewriteRequest | kvrpcpb.FlushRequest, batch: Sequence[Mutation]) -> None:
    """Add a batch to a request."""
    add = request.mutations.add
    for mutation in batch:
        added = add()
        added.key, added.value = mutation.key, mutation.value
        if mutation.op:
            added.op = mutation.op  # type: ignore[assignment]  # the stub knows the enum's members only
        if mutation.assertion:
            added.assertion = mutation.assertion  # type: ignore[assignment]  # as above


def _add_locks(request: kvrpcpb.PrewriteRequest, for_update_ts: int, batch: Sequence[Mutation]) -> None:
    """Say which keys a pessimistic transaction has locked."""
    request.for_update_ts = for_update_ts
    request.pessimistic_actions.extend([mutation.action for mutation in batch])  # type: ignore[misc]
    for index, mutation in enumerate(batch):
        if mutation.expected_for_update_ts:
            request.for_update_ts_constraints.add(index=index, expected_for_update_ts=mutation.expected_for_update_ts)


def has_key(batch: Sequence[Mutation], key: bytes) -> bool:
    """Return whether a batch, which is in key order, has a mutation of `key`."""
    at = bisect_left(batch, key, key=mutation_key)
    return at < len(batch) and batch[at].key == key
