"""The first phase of a commit: writes a lock for every mutation, in all regions at once.

Each batch is sent until it gets a response. If its region changes, its keys are grouped again. If a batch meets a lock,
the lock is resolved or waited for. An optimistic transaction that meets the lock of a younger transaction gives up at
once, because it would conflict anyway. It does not wait for a pessimistic lock while other batches may hold locks
(`coordinator`), or if a retry can do without the key. A prewrite that takes over retry locks never waits. The
first failure cancels the other batches.

*Fallback.* A store that cannot commit before `max_commit_ts` returns the timestamp 0. Then the whole transaction
changes to 2PC, and later requests no longer ask for async commit or 1PC.

*A slow link.* Locks that promise a quick heartbeat last 3 s, and the heartbeat can start only when the primary key is
locked. So a large commit sends the primary's batch on the side channel, past all queued writes. If that batch is itself
large, the locks instead begin with the TTL that the size of the commit gives.

*After a failure.* With 1PC and async commit, the transaction is committed when the last mutation has been prewritten,
even if the response is lost. `may_be_committed` says whether that is possible. It is not possible if a store refused a
batch, if a batch was never sent, or after a fallback. Only then may the locks be rolled back.

A refusal proves nothing if a response to the same batch was lost before. The lost request may have committed the
transaction: a key that is only checked (CheckNotExists) keeps no record of this, so a later write by others leads to a
refusal. Or the request is still on its way, and will succeed when the lock that blocked the repetition is gone.

Sources: client-go txnkv/transaction/prewrite.go. Difference: if one batch was refused for good, the failure is definite
even if the response to another batch was lost. client-go reports every lost response as undetermined.
"""

import dataclasses
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from pytikv.client.connections import backoff
from pytikv.client.connections.rpcs import KV_PESSIMISTIC_LOCK, KV_PREWRITE
from pytikv.client.requests.by_region import run_by_region
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import COMMITTER_CONCURRENCY
from pytikv.client.txn.backend.key_errors import key_error, locks_met, refused_entry
from pytikv.client.txn.backend.sizes import batches
from pytikv.client.txn.locks.decisions import (
    BASE_TTL_MS,
    QUICK_PERIOD_S,
    group_locks,
    has_time_to_look_again,
    longest_pause_s,
)
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.client.txn.serializable.range_lock_keys import STAND_IN_SUFFIX
from pytikv.client.txn.writes.plan import (
    BASE_TTL_BYTES,
    UNKNOWN_TXN_SIZE,
    CommitParams,
    CommitPlan,
    Mutation,
    all_locked,
    has_key,
    late_lock_request,
    lock_ttl_ms,
    mutation_key,
    prewrite_request,
    sizes,
    write_size,
)
from pytikv.errors import InvalidArgument, KeyLocked, Outcome, TikvError, TransactionAborted, WriteConflict, format_key
from pytikv.observe.telemetry import as_step
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp


class MustWithdraw(WriteConflict):
    """The commit must release its locks before it goes on waiting for a lock; see `coordinator`. Internal."""


@dataclasses.dataclass(slots=True, eq=False)
class _Part:
    """Mutations to prewrite in one request. `txn_size`: the number of the transaction's keys in the region.

    `is_again`: they are repeated because a region changed. `was_lost`: an earlier response may have been lost.
    """

    mutations: Sequence[Mutation]
    txn_size: int = 0
    is_again: bool = False
    was_lost: bool = False


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Prewrite:
    """The prewrite of one transaction. `one_pc_commit_ts` and `min_commit_ts` are results (0: none).

    `one_pc_in_doubt`: the response to a 1PC request was lost, and the keys were in several regions when the request was
    repeated. The transaction continued with another protocol, but the first request may have committed the transaction.
    Then every prewrite succeeds, and only the records on the keys show the commit timestamp.
    """

    backend: TxnBackend
    params: CommitParams
    """Shared with the committer. A fallback to 2PC changes them."""
    plan: CommitPlan
    context: RequestContext
    on_primary: Callable[[], None] | None
    """Called when the primary has been prewritten."""
    sent: int = 0
    """The number of mutations that were sent."""
    is_refused: bool = False
    groups: Sequence[tuple[Any, Sequence[Mutation]]] | None = None
    """The mutations by region, or None if regions have changed meanwhile."""
    one_pc_in_doubt: bool = False
    one_pc_commit_ts: int = 0
    min_commit_ts: int = 0
    is_divided: bool = False
    """Whether there are several requests, so that one may have left locks while another is refused."""
    on_divided: Callable[[], None] | None = None
    """Called once, when `is_divided` becomes true and before these requests are sent."""
    is_primary_urgent: bool = False
    """Whether the locks would expire if the primary's batch waited behind other writes."""

    @property
    def may_be_committed(self) -> bool:
        """Whether the transaction may become committed without another request from this client."""
        by_itself = self.params.is_async_commit or self.params.is_one_pc or self.one_pc_in_doubt
        return by_itself and not self.is_refused and self.sent == len(self.plan.mutations)

    def run(self, call: Call) -> Coroutine[Any, Any, object]:
        """Prewrite all mutations. Raises the TikvError that ends the commit."""
        whole = _Part(self.plan.mutations)
        return run_by_region(
            self.backend.rt, whole, call, self._divide, self._send, limit=COMMITTER_CONCURRENCY, stops=True
        )

    async def _divide(self, part: _Part, call: Call) -> list[tuple[Any, _Part]]:
        try:
            groups = await self.backend.group(part.mutations, mutation_key, call)
        except TikvError:
            self.is_refused |= not part.was_lost
            raise
        self.groups = None if part.is_again else groups
        most = self.backend.prewrite_bytes
        parts = []
        for region, items in groups:
            # After a region change the number of keys is unknown, and a store must not resolve them one by one.
            txn_size = UNKNOWN_TXN_SIZE if part.is_again else len(items)
            if len(groups) == 1 and self.plan.size < most:
                # There is nothing to divide.
                part.txn_size = txn_size
                return [(region, part)]
            for batch in (items,) if self.plan.size < most else batches(items, write_size, most):
                parts.append((region, _Part(batch, txn_size, part.is_again, part.was_lost)))  # noqa: PERF401 (quicker)
        if len(parts) > 1 and not self.is_divided:
            # After a lost response the transaction may be committed, and only the prewrites can find that out.
            if self.plan.needs_one_request and not part.was_lost:
                self.is_refused = True
                raise TransactionAborted("the keys of the commit no longer fit into one request: retry the transaction")
            self.params.is_one_pc = False
            self.is_divided = True
            if self.on_divided is not None:
                self.on_divided()
        if self.is_primary_urgent:
            self._allow_for_large_primary([each.mutations for _, each in parts])
        return parts

    def _allow_for_large_primary(self, requests: Sequence[Sequence[Mutation]]) -> None:
        """Lengthen the TTL if the primary's batch is so large that it would hold up the side channel."""
        for batch in requests:
            if has_key(batch, self.params.primary) and sum(map(write_size, batch)) >= BASE_TTL_BYTES:
                self.params.lock_ttl_ms += lock_ttl_ms(self.plan.size, 0) - BASE_TTL_MS
                self.is_primary_urgent = False

    async def _send(self, region: Any, part: _Part, call: Call) -> None:
        batch = part.mutations
        if not part.is_again:
            self.sent += len(batch)
        is_answered = False
        try:
            while True:
                request = prewrite_request(self.params, batch, part.txn_size)
                is_answered, lost = False, call.lost
                call.uses_side_channel = self.is_primary_urgent and has_key(batch, self.params.primary)
                try:
                    response = await self.backend.send(KV_PREWRITE, region, request, call, self.context)
                finally:
                    call.uses_side_channel = False
                    part.was_lost |= call.lost > lost
                is_answered = True
                if not response.errors:
                    self._take(request, response, batch)
                    return
                batch = part.mutations = await self._next_batch(region, batch, response.errors, call)
                if not batch:
                    return
        except RegionStale:
            part.is_again = True
            self.one_pc_in_doubt |= self.params.is_one_pc and part.was_lost
            raise
        except TikvError as error:
            call.settle(error)
            self.is_refused |= not part.was_lost and (is_answered or error.outcome is Outcome.NOT_APPLIED)
            if isinstance(error, InvalidArgument):
                raise refused_entry(error, sizes(batch), self.backend.codec) from error
            raise

    def _take(
        self, request: kvrpcpb.PrewriteRequest, response: kvrpcpb.PrewriteResponse, batch: Sequence[Mutation]
    ) -> None:
        """Read the response to a successful prewrite."""
        params = self.params
        if request.try_one_pc:
            if commit_ts := response.one_pc_commit_ts:
                self.one_pc_commit_ts = commit_ts
                return
            params.is_one_pc = params.is_async_commit = False
        elif request.use_async_commit:
            if response.min_commit_ts:
                self.min_commit_ts = max(self.min_commit_ts, response.min_commit_ts)
            else:
                params.is_async_commit = False
        if self.on_primary is not None and has_key(batch, params.primary):
            self.on_primary()

    async def _next_batch(
        self, region: Any, batch: Sequence[Mutation], errors: Sequence[kvrpcpb.KeyError], call: Call
    ) -> Sequence[Mutation]:
        """Return what to send after a store has refused a batch. Raises the errors that end the commit."""
        params, first = self.params, errors[0]
        # The application has stored a value under this range lock key, so the commit omits the key's check.
        if first.HasField("already_exist") and first.already_exist.key in self.plan.range_locks:
            return [mutation for mutation in batch if mutation_key(mutation) != first.already_exist.key]
        if params.takes_over_locks and _needs_late_lock(first, params):
            request = late_lock_request(params, batch)
            if request.mutations:
                errors = (await self.backend.send(KV_PESSIMISTIC_LOCK, region, request, call, self.context)).errors
                if not errors:
                    return all_locked(batch)
                if await self._has_resolved(locks_met(errors), call):
                    return batch
        await self._on_errors(errors, call)
        return batch

    async def _has_resolved(self, locks: Sequence[kvrpcpb.LockInfo], call: Call) -> bool:
        """Resolve the locks of transactions that have ended or expired. Return True if that removed all `locks`."""
        resolver = LockResolver.of(self.backend)
        return bool(locks) and not await resolver.resolve_for_write(locks, self.params.start_ts, call)

    async def _on_errors(self, errors: Sequence[kvrpcpb.KeyError], call: Call) -> None:
        """Resolve the locks that were met, or wait for them. Raises all other errors."""
        params = self.params
        if any(error.HasField("commit_ts_too_large") for error in errors):
            params.is_one_pc = params.is_async_commit = False
            return
        if params.takes_over_locks:
            raise _refused_takeover(self.backend, errors[0], params)
        is_pessimistic = params.is_pessimistic
        may_withdraw = self.is_divided and not is_pessimistic
        has_waited_long = call.backoffer.total_slept_s > QUICK_PERIOD_S
        if may_withdraw and params.has_log_entries and has_waited_long and errors[0].HasField("locked"):
            raise MustWithdraw("the locks of a waiting commit hold up the readers of a log", start_ts=params.start_ts)
        await settle_locks(
            self.backend,
            errors,
            params.start_ts,
            call,
            may_wait_for_younger=is_pessimistic,
            may_withdraw=may_withdraw,
            can_avoid=self.plan.can_avoid,
        )


def _needs_late_lock(error: kvrpcpb.KeyError, params: CommitParams) -> bool:
    """Return True if a `late_lock_request` may get past this error of a prewrite that takes over locks."""
    if error.HasField("locked"):
        # An old lock may have expired, and only the response to that request has its real TTL.
        age_ms = Timestamp(params.for_update_ts).physical_ms - Timestamp(error.locked.lock_version).physical_ms
        return age_ms > BASE_TTL_MS
    # The store compares a key without a lock with the id, but the retry has read what was written during its wait.
    return params.start_ts < error.conflict.conflict_commit_ts <= params.for_update_ts


def _refused_takeover(backend: TxnBackend, error: kvrpcpb.KeyError, params: CommitParams) -> TikvError:
    """Convert the error of a prewrite that takes over locks to the error that an optimistic commit would raise."""
    start_ts, found = params.start_ts, key_error(error, backend.codec, params.start_ts)
    # The store gives such a prewrite a TTL of 0 for each lock, so resolving one would end a live transaction.
    if isinstance(found, KeyLocked):
        text = f"{found}, and transaction {start_ts} does not wait while it has locks: retry the transaction"
        return WriteConflict(text, key=found.key, start_ts=start_ts, conflict_start_ts=found.lock_ts)
    # The store does not say in a field which lock is gone.
    if isinstance(found, TransactionAborted):
        key = backend.codec.decode_key(params.primary)
        text = f"transaction {start_ts} has lost its retry lock on key {format_key(key)}: retry the transaction"
        return WriteConflict(text, key=key, start_ts=start_ts)
    return found


def settle_locks(
    backend: TxnBackend,
    errors: Sequence[kvrpcpb.KeyError],
    start_ts: int,
    call: Call,
    *,
    may_wait_for_younger: bool,
    may_withdraw: bool = False,
    can_avoid: Callable[[bytes], bool] | None = None,
    kind: backoff.BackoffKind = backoff.TXN_LOCK,
) -> Coroutine[Any, Any, None]:
    """Resolve the locks that a write met, and wait for those whose transactions are alive. Raises all other errors.

    Raises WriteConflict for the lock of a younger transaction, unless `may_wait_for_younger`. With `may_withdraw`,
    raises MustWithdraw instead of waiting for a pessimistic lock. Raises KeyLocked for such a lock on a key that a
    retry `can_avoid`. `kind`: how long the waits are.
    """
    for error in errors:
        if not error.HasField("locked"):
            raise key_error(error, backend.codec, start_ts)
    locks = locks_met(errors)
    for lock in locks:
        if lock.lock_version > start_ts and not may_wait_for_younger and not _is_of_reader(lock):
            raise _younger_lock(backend, lock, start_ts)
    settling = _settle(backend, locks, start_ts, call, may_withdraw, can_avoid, kind)
    return as_step(backend.rt.now, "lock_wait", "write", settling)


def _is_of_reader(lock: kvrpcpb.LockInfo) -> bool:
    """Return True if `lock` belongs to a retry that may only read the key, and would then cause no conflict."""
    return lock.lock_type == kvrpcpb.PessimisticLock and lock.primary_lock.endswith(STAND_IN_SUFFIX)


def _younger_lock(backend: TxnBackend, lock: kvrpcpb.LockInfo, start_ts: int) -> WriteConflict:
    key = backend.codec.decode_key(lock.key)
    return WriteConflict(
        f"key {format_key(key)} is locked by transaction {lock.lock_version}, which began after this one ({start_ts}): "
        "retry the transaction",
        key=key,
        start_ts=start_ts,
        conflict_start_ts=lock.lock_version,
        reason="Optimistic",
    )


def _refuse_avoidable_wait(
    backend: TxnBackend, locks: Sequence[kvrpcpb.LockInfo], can_avoid: Callable[[bytes], bool]
) -> None:
    # Other locks belong to commits, which end soon.
    for lock in locks:
        if lock.lock_type == kvrpcpb.PessimisticLock and can_avoid(key := backend.codec.decode_key(lock.key)):
            text = f"key {format_key(key)} is locked by transaction {lock.lock_version}: a retry uses another key"
            raise KeyLocked(text, key=key, lock_ts=lock.lock_version)


async def _settle(
    backend: TxnBackend,
    locks: Sequence[kvrpcpb.LockInfo],
    start_ts: int,
    call: Call,
    may_withdraw: bool,
    can_avoid: Callable[[bytes], bool] | None,
    kind: backoff.BackoffKind,
) -> None:
    resolver, began = LockResolver.of(backend), backend.rt.now()
    wait_ms = await resolver.resolve_for_write(locks, start_ts, call, resolve_pessimistic_region=True)
    if wait_ms > 0:
        key = format_key(backend.codec.decode_key(locks[0].key))
        met = "a lock" if len(locks) == 1 else f"{len(locks)} locks, the first"
        cause = f"a write met {met} on {key} of transaction {locks[0].lock_version}"
        if can_avoid is not None:
            _refuse_avoidable_wait(backend, locks, can_avoid)
        if may_withdraw and any(group.is_pessimistic for group in group_locks(locks)):
            raise MustWithdraw(cause, start_ts=start_ts)
        backoffer, now = call.backoffer, backend.rt.now()
        most_s = longest_pause_s(locks[0], wait_ms / 1000, backoffer.uses(kind))
        if locks[0].lock_type == kvrpcpb.PessimisticLock:
            left_s = backoffer.deadline - now
            if not has_time_to_look_again(backoffer.total_slept_s, left_s, look_s=now - began):
                raise backoffer.exhausted(cause)
            kind, most_s = backoff.TXN_LOCK_BRIEF, min(most_s, left_s / 2)
        await backoffer.backoff(kind, cause, at_most_s=most_s)
