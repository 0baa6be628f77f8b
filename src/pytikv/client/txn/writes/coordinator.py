"""Prepares the commit of a transaction that has writes or locks, and restarts a commit that has withdrawn.

After the preliminary checks, an embedded store may commit directly. In a cluster, a small optimistic commit sends its
1PC request at once, together with others if it is a one-line write (`shared_commits`). For all other commits, and if
that request does not succeed, a `Committer` runs the protocol.
"""

import dataclasses
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

from pytikv.calls.current import deadline, end_of_call
from pytikv.client.connections import backoff
from pytikv.client.connections.rpcs import KV_PESSIMISTIC_LOCK
from pytikv.client.regions.features import Feature
from pytikv.client.requests.call import Call, FailedAttempt
from pytikv.client.requests.shared_requests import MAX_SHARED_BYTES
from pytikv.client.txn.backend.interface import FastWrites, RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.options import ASSERTION_LEVELS, TxnOptions, at_leaders
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.serializable.check import ReadCheck, check_now
from pytikv.client.txn.serializable.conflicts import must_wait
from pytikv.client.txn.serializable.decisions import Guard, read_batches, unguarded
from pytikv.client.txn.serializable.expiring import NotExpired
from pytikv.client.txn.serializable.range_lock_keys import RangesByLockKey
from pytikv.client.txn.serializable.read_log import ReadLog
from pytikv.client.txn.serializable.read_ranges import ReadRange, Seen, is_as_seen
from pytikv.client.txn.state.appends import Appends
from pytikv.client.txn.state.buffer import ASSERT_EXIST, MUST_NOT_EXIST, UNCHANGED, UNWRITTEN, Item, WriteBuffer
from pytikv.client.txn.state.conditions import Condition
from pytikv.client.txn.state.savepoint import Savepoints
from pytikv.client.txn.writes.cleanup import release_locks
from pytikv.client.txn.writes.committer import Committer, DirectCommit, prepare
from pytikv.client.txn.writes.pessimistic import PessimisticLocks
from pytikv.client.txn.writes.pipelined import Pipeline
from pytikv.client.txn.writes.plan import (
    CommitParams,
    CommitPlan,
    Mutation,
    add_missing,
    broken_assertion,
    choose_primary,
    choose_protocol,
    is_locked_by_prewrite,
    is_only_checked,
    lock_ttl_ms,
    mutation_key,
    plan_mutations,
    prewrite_request,
    taking_over,
    without_constraint_checks,
)
from pytikv.client.txn.writes.prewrite import MustWithdraw, settle_locks
from pytikv.client.txn.writes.retry_locks import HeldKeys
from pytikv.client.txn.writes.shared_commits import Member, SharedCommits
from pytikv.errors import AssertionFailed, CommitUndetermined, KeyExists, Outcome, TikvError, WriteConflict, format_key
from pytikv.observe.telemetry import current_record, status_of
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp

# Looking up a member of an enum is slow.
_APPLIED: Final = Outcome.APPLIED
_NOT_APPLIED: Final = Outcome.NOT_APPLIED
_UNDETERMINED: Final = Outcome.UNDETERMINED


class Writes(Protocol):
    """The state that a commit needs from its transaction; see `TransactionWrites`."""

    backend: TxnBackend
    buffer: WriteBuffer
    locks: PessimisticLocks | None
    held: HeldKeys | None
    range_locks: RangesByLockKey
    pipeline: Pipeline | None
    savepoints: Savepoints | None
    log: ReadLog | None
    needs_one_request: bool

    @property
    def retry(self) -> object:
        """None unless the transaction is an attempt of a call that retries."""

    @property
    def nest(self) -> object:
        """None unless the transaction has an outer or an inner one."""

    def check_commit(self, read_ranges: Sequence[ReadRange], start_ts: int) -> None:
        """Raise an error if the commit must not go on."""

    def has_partners(self) -> bool:
        """Return True if the transaction is a one-line write that may find others with which to share a request."""
        ...

    def can_avoid(self, key: bytes) -> bool:
        """Return True if the commit should fail at a lock on `key`, because the retry can use another key."""
        ...


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class CommitCoordinator:
    """One commit. Call `commit` once; then `outcome` and `commit_ts` are valid, even if it raised."""

    options: TxnOptions
    writes: Writes
    read_ts: Timestamp
    own_id: Timestamp
    """The start_ts in the transaction's locks. A commit that withdraws gets a new one.

    `read_ts` is older than the id if the application gave it, and newer if the attempt took retry locks first.
    """
    begun_s: float
    """When the transaction got its id."""
    outcome: Outcome = _NOT_APPLIED
    commit_ts: Timestamp | None = None
    appends: Appends | None = None
    newest_ts: int = 0
    """With `appends`: the client's newest timestamp when the commit began."""

    async def commit(self, conditions: Collection[Condition]) -> None:
        """Commit while `conditions` hold."""
        writes = self.writes
        backend, locks = writes.backend, writes.locks
        check: ReadCheck | None = None
        committer: Committer | None
        try:
            if writes.savepoints is not None:
                writes.savepoints.check_commit()
            if self.own_id > self.read_ts:
                await self._refuse_changes()
            if writes.log is not None:
                check = check_of(backend, self.options, writes.log, writes.buffer, locks, self.own_id)
                if writes.log.first_expiry is not None:
                    conditions = [*conditions, NotExpired(backend, writes.log)]
            if writes.retry is not None or writes.nest is not None:
                writes.check_commit(() if check is None else check.read_ranges, self.read_ts)
            if writes.held is not None:
                await self._refuse_existing(writes.held)
            directly: DirectCommit | None = backend.shared.get(DirectCommit)
            for condition in conditions:
                if not condition.begin_commit():
                    directly = None
                if isinstance(condition, Appends):
                    self.appends = condition
            if directly is not None and await self._commit_directly(directly, check):
                return
            if check is None and (fast := backend.fast_writes) is not None and self._is_plain():
                rest = await self._commit_at_once(fast, conditions)
                if rest is None:
                    return
                committer, call = rest
            else:
                call = backend.call()
                committer = await self._first_committer(check, call)
        except BaseException:
            # No committer exists yet that would release the locks.
            if locks is not None:
                await locks.roll_back(waits=False)
            raise
        if committer is None:
            if writes.log is not None and writes.log.presences:
                # Nothing is committed, but reads made at different timestamps must still all hold at a single one.
                await check_now(backend, writes.log, check, call)
            self.outcome = _APPLIED
            return
        try:
            while True:
                committer.appends = self.appends
                try:
                    await committer.run(call, conditions)
                    return
                except MustWithdraw:
                    # The commit goes on outside this handler, so that its errors have no context.
                    pass
                finally:
                    self.outcome, self.commit_ts = committer.outcome, committer.commit_ts
                    if writes.held is not None and self.outcome is _APPLIED:
                        writes.held.note_commit(committer.plan.keys)
                committer = await self._begin_again(committer.plan, call)
        except WriteConflict as error:
            if error.key is None or error.key not in writes.range_locks or error.key in writes.buffer:
                raise
            # Report the range that the application has read, instead of its internal range lock key.
            raise must_wait(*writes.range_locks[error.key], self.read_ts) from None

    def _is_plain(self) -> bool:
        """Return True if the commit has no locks and no log entries, and consists of the buffer alone."""
        writes = self.writes
        has_locks = writes.locks is not None or writes.held is not None or writes.pipeline is not None
        return not has_locks and self.appends is None and not writes.range_locks

    async def _commit_at_once(
        self, fast: FastWrites, conditions: Collection[Condition]
    ) -> tuple[Committer | None, Call] | None:
        """Commit with a single attempt of one request, and return None. Otherwise return what is needed to go on.

        Most commits end here, and so never pay for the objects that handle failures.
        """
        backend, options = self.writes.backend, self.options
        end = end_of_call(backend.rt.now(), backend.config)
        planned = self._plan(None)
        if planned is None:
            return None, backend.call(end)
        params, plan = planned
        mutations = plan.mutations
        if not params.is_one_pc or plan.size >= backend.prewrite_bytes or len(mutations) >= options.presplit_keys:
            return self._optimistic_committer(params, plan, None), backend.call(end)

        try:
            await prepare(backend, options, params, self.begun_s, conditions, end)
        except TikvError as error:
            error.outcome = _NOT_APPLIED
            raise
        attempt: FailedAttempt | None = None
        region = fast.write_region(mutations[0][0], mutations[-1][0] + b"\x00")
        if region is not None:
            record, began = current_record(), backend.rt.now()
            try:
                result = await self._attempt(fast, region, params, plan, end)
            except BaseException as error:
                if record is not None:
                    cause = error.__cause__ if isinstance(error, CommitUndetermined) else None
                    record.step("phase", "prewrite", began, backend.rt.now(), status_of(cause or error))
                raise
            if isinstance(result, Timestamp):
                self.outcome, self.commit_ts = _APPLIED, result
                if record is not None:
                    record.step("phase", "prewrite", began, backend.rt.now())
                return None
            attempt = result

        committer, call = self._optimistic_committer(params, plan, None), backend.call(end)
        committer.is_prepared = True
        call.handed_over = attempt
        return committer, call

    async def _attempt(
        self, fast: FastWrites, region: Any, params: CommitParams, plan: CommitPlan, end: float
    ) -> Timestamp | FailedAttempt | None:
        """Send the 1PC request, with those of other one-line writes if possible; see `FastWrites.prewrite_once`."""
        backend, context = self.writes.backend, self.options._write_context
        may_share = plan.size <= MAX_SHARED_BYTES and self.writes.has_partners()
        if may_share and (partners := fast.write_partners(region, context)) is not None:
            member = Member(params, plan, end)
            try:
                await SharedCommits.of(backend).commit(backend, self.options, region, partners, member)
            finally:
                if (group := member.group) is not None:
                    self.outcome, self.commit_ts = group.outcome, group.commit_ts
                    self.own_id = Timestamp(group.params.start_ts)
            if self.commit_ts is not None:
                return self.commit_ts

        request = prewrite_request(params, plan.mutations, len(plan.mutations))
        # This outcome stays if the commit is cancelled.
        self.outcome = _UNDETERMINED
        try:
            return await fast.prewrite_once(region, request, context, end)
        except BaseException as error:
            committer = self._optimistic_committer(params, plan, None)
            if isinstance(error, TikvError) and error.outcome is _NOT_APPLIED:
                self.outcome = _NOT_APPLIED
            else:
                committer.is_in_doubt = True
            await committer.end_after(error, None)
            raise

    async def _first_committer(self, check: ReadCheck | None, call: Call) -> Committer | None:
        """Return the committer, or None if there is nothing to commit."""
        writes = self.writes
        # A causal commit does not ask PD, so its for_update_ts must not be ahead of PD's clock.
        if writes.locks is not None and self.options.causal:
            await writes.locks.catch_up(call)
        if self.appends is not None:
            self.newest_ts = await writes.backend.low_resolution_timestamp(math.inf, call.backoffer.deadline)
        if writes.pipeline is not None and writes.pipeline.has_flushed:
            self._point_to_flushed_entries()
            return await writes.pipeline.committer(call)
        return self._committer(check)

    async def _begin_again(self, plan: CommitPlan, call: Call) -> Committer:
        """After a commit has withdrawn, wait for its keys, and return a committer with a new id."""
        writes = self.writes
        backend = writes.backend
        self.begun_s = backend.rt.now()
        self.own_id = await wait_for_keys(backend, self.options, plan, self.own_id, call)
        check = None
        if writes.log is not None:
            check = check_of(backend, self.options, writes.log, writes.buffer, None, self.own_id)
        committer = self._committer(check)
        assert committer is not None
        return committer

    async def _commit_directly(self, directly: DirectCommit, check: ReadCheck | None) -> bool:
        """Let an embedded store commit without the protocol. Return False if that is not possible."""
        writes = self.writes
        if writes.locks is not None or writes.held is not None or writes.pipeline is not None:
            return False
        # This outcome stays if the commit is cancelled.
        self.outcome = _UNDETERMINED
        try:
            commit_ts = await directly(
                writes.backend, self.own_id, self.begun_s, writes.buffer, self.options, check, writes.range_locks
            )
        except TikvError as error:
            self.outcome = error.outcome
            raise
        if commit_ts is None:
            self.outcome = _NOT_APPLIED
            return False
        self.outcome, self.commit_ts = _APPLIED, commit_ts
        return True

    def _stamp(self) -> int:
        """Return the stamp of the transaction's log entries; see `state.appends`."""
        locks = self.writes.locks
        return max(self.own_id, self.read_ts, self.newest_ts, 0 if locks is None else locks.for_update_ts)

    def _point_to_flushed_entries(self) -> None:
        if self.appends is not None:
            for key, value, _ in self.appends.pointers_for(self._stamp()):
                self.writes.buffer.put(key, value)

    def _committer(self, check: ReadCheck | None) -> Committer | None:
        """Return the committer of the buffer, or None if there is nothing to commit."""
        planned = self._plan(check)
        if planned is None:
            return None
        params, plan = planned
        writes, locks = self.writes, self.writes.locks
        if locks is None or not params.is_pessimistic:
            return self._optimistic_committer(params, plan, check)
        broken = _broken_assertion(writes.buffer, self.own_id)
        if broken is not None:
            # The error is raised after the prewrite, which therefore must not commit.
            params.is_async_commit = params.is_one_pc = False
        return Committer(writes.backend, self.options, params, plan, self.begun_s, check, locks.beat, broken)

    def _optimistic_committer(self, params: CommitParams, plan: CommitPlan, check: ReadCheck | None) -> Committer:
        writes = self.writes
        if writes.retry is not None:
            plan.can_avoid = writes.can_avoid
        plan.needs_one_request = writes.needs_one_request
        return Committer(writes.backend, self.options, params, plan, self.begun_s, check)

    def _plan(self, check: ReadCheck | None) -> tuple[CommitParams, CommitPlan] | None:
        """Return the parameters and the mutations for the buffer, or None if there is nothing to commit."""
        options, writes = self.options, self.writes
        backend, buffer, locks, held = writes.backend, writes.buffer, writes.locks, writes.held
        elapsed_ms = int((backend.rt.now() - self.begun_s) * 1000)
        items: Iterable[Item] = buffer.items()
        if self.appends is not None:
            items = self.appends.stamped(items, self._stamp(), self.own_id + Timestamp.compose(elapsed_ms))
            if locks is not None and locks.primary is None:
                # Entries take no locks. Without a locked key, only an optimistic prewrite detects its own duplicates.
                locks = None
        mutations = plan_mutations(
            items,
            backend.codec.prefix,
            is_pessimistic=locks is not None,
            expected=locks.expected if locks is not None else None,
        )
        if not mutations:
            return None
        if self.appends is not None and locks is not None and not backend.supports(Feature.CONSTRAINT_CHECK):
            mutations = without_constraint_checks(mutations)
        plan = self._extended_plan(mutations) if writes.range_locks or held else CommitPlan(mutations)
        holder = locks or held
        primary = choose_primary(plan.mutations, None if holder is None else holder.primary)
        in_log = None if self.appends is None else self.appends.primary
        if in_log is not None and holder is None:
            # Followers are sure to meet the locks in a log. Only a locked primary can show them that this commit lives,
            # and the other keys may have to wait.
            primary = backend.codec.encode_key(in_log)
        params = CommitParams(primary, self.own_id, lock_ttl_ms(plan.size, elapsed_ms, options.lock_ttl_ms))
        params.assertion_level = ASSERTION_LEVELS[options.assertions]
        if check is None:
            params.is_async_commit, params.is_one_pc = choose_protocol(plan, options)
        else:
            params.makes_readers_wait = True
        if params.is_async_commit and len(plan.keys) > 1:
            params.secondaries = [key for key in plan.keys if key != primary]
        if in_log is not None:
            params.has_log_entries = True
        if held is not None:
            params.for_update_ts, params.takes_over_locks = self.read_ts, True
            # At a lower level, a store skips the assertions of locked keys.
            if params.assertion_level:
                params.assertion_level = ASSERTION_LEVELS["strict"]
        if locks is not None:
            params.for_update_ts = locks.for_update_ts
        return params, plan

    def _extended_plan(self, mutations: list[Mutation]) -> CommitPlan:
        """Return the plan for the buffer's `mutations`, with those for range lock keys and retry locks added."""
        writes, held = self.writes, self.writes.held
        range_locks = add_missing(
            mutations, map(writes.backend.codec.encode_key, writes.range_locks), kvrpcpb.CheckNotExists
        )
        if held is not None:
            # The locks name their primary, so it must decide the commit even if the attempt does not write it.
            assert held.primary is not None
            add_missing(mutations, [held.primary], kvrpcpb.Lock)
            return CommitPlan(taking_over(mutations, held.wire_locks()))
        plan = CommitPlan(mutations)
        plan.range_locks = range_locks
        return plan

    async def _refuse_existing(self, held: HeldKeys) -> None:
        """Raise KeyExists if an inserted key exists. Stores skip this check in a prewrite that takes over locks."""
        inserted = {key: flags for key, flags in self.writes.buffer.flagged() if flags & MUST_NOT_EXIST}
        existing = held.existing.intersection(inserted)
        # A read at `read_ts` is enough, because the prewrite fails if these keys have changed since.
        if unknown := [key for key, flags in inserted.items() if is_only_checked(flags) and key not in held.asked]:
            reader = SnapshotReader(self.writes.backend, self.read_ts, at_leaders(self.options.read_options()))
            existing.update(await reader.batch_get(unknown))
        if existing:
            raise KeyExists(f"key {format_key(min(existing))} exists already", key=min(existing))

    async def _refuse_changes(self) -> None:
        """Raise WriteConflict if a key of the buffer was written after `read_ts`.

        The prewrite finds only what was written after `own_id`.
        """
        backend, options, buffer = self.writes.backend, self.options, self.writes.buffer
        keys = buffer.sorted_keys()
        if options.pessimistic:
            # A lock returns the newest value, so only writes conflict. Their locks keep out all later changes.
            keys = [key for key in keys if not buffer.flags(key) & (UNWRITTEN | UNCHANGED)]
        plainly = at_leaders(options.read_options())
        # After this read, no async commit of these keys can get a timestamp below the id.
        await SnapshotReader(backend, self.own_id, plainly).batch_get(keys)
        strictly = dataclasses.replace(plainly, isolation="RCCheckTS")
        await SnapshotReader(backend, self.read_ts, strictly).batch_get(keys)


def _broken_assertion(buffer: WriteBuffer, start_ts: Timestamp) -> AssertionFailed | None:
    broken = broken_assertion(buffer.items())
    if broken is None:
        return None
    key, flag = broken
    claim = "exists, but it does not" if flag == ASSERT_EXIST else "does not exist, but it does"
    text = f"the transaction asserted that key {format_key(key)} {claim}"
    return AssertionFailed(text, key=key, start_ts=start_ts)


# --- withdrawal -------------------------------------------------------------------------------------------------------
# Lets an optimistic commit wait for a pessimistic transaction without holding a lock.
#
# The rule: **a commit that may hold locks never waits for a pessimistic lock.** The owner of that lock is still
# running, and may lock or read any key next. A store finds only deadlocks between lock requests, so both would wait
# until the commit's locks expire. A prewrite of one request holds nothing while it is refused, and waits where it is.
#
# Any other commit *withdraws*: it rolls back, waits here, and prewrites again. So it still succeeds if the owner leaves
# its keys alone, and the pessimistic transaction loses nothing. A commit with log entries also withdraws once it has
# waited a second for any lock, because its own locks hold up all readers of the log.
#
# A transaction id that was rolled back cannot be used again. But a prewrite with a new id finds only the records after
# that id. So the time between both ids is checked here, with a lock request whose for_update_ts is the old id. A store
# refuses that request for the same records as the old prewrite. A read would miss those of transactions that only
# locked a key. The request has an id of its own, so that a late duplicate cannot disturb the commit.
#
# Source: TiKV src/storage/txn/actions/acquire_pessimistic_lock.rs.

_NO_WAIT: Final = -1
_PROBE_TTL_MS: Final = 1
"""A probe's locks protect nothing, so any transaction that meets a leftover one may remove it."""


async def wait_for_keys(
    backend: TxnBackend, options: TxnOptions, plan: CommitPlan, old_id: int, call: Call
) -> Timestamp:
    """Wait until the keys of a commit that has withdrawn are free, and return its new id.

    Raises WriteConflict if a key has a record after `old_id`, KeyLocked when the time is over, and the errors of reads.
    """
    keys = list(map(mutation_key, plan.mutations))
    end = call.backoffer.deadline
    try:
        # The probe gets the older id, because the commit would give up at a leftover lock with a younger id.
        probe = _Probe(backend, options.write_context(), plan, old_id, await backend.timestamp(end))
        new_id = await backend.timestamp(end)
        # After this read, no async commit of these keys can get a timestamp below the new id.
        reader = SnapshotReader(backend, new_id, at_leaders(options.read_options()))
        with deadline(max(0.0, end - backend.rt.now())):
            await reader.batch_get(list(map(backend.codec.decode_key, keys)))
        await for_each_batch(backend, keys, call, probe.send, stops=True)
        # Garbage collection may have removed a conflicting deletion.
        await Visibility.of(backend).ensure(old_id, end)
    except TikvError as error:
        error.outcome = Outcome.NOT_APPLIED
        raise
    return new_id


@dataclasses.dataclass(slots=True)
class _Probe:
    """Locks keys briefly, to verify that they are unlocked and have no record after `old_id`."""

    backend: TxnBackend
    context: RequestContext
    plan: CommitPlan
    old_id: int
    own_id: int

    async def send(self, region: Any, keys: Sequence[bytes], call: Call) -> None:
        """Probe keys of one region until they are free. A refused request locks none of them."""
        backend = self.backend
        request = self._request(keys)
        while errors := (await backend.send(KV_PESSIMISTIC_LOCK, region, request, call, self.context)).errors:
            for error in errors:
                if error.HasField("conflict"):
                    # The caller gets the error that its prewrite would have got.
                    error.conflict.start_ts = self.old_id
                    error.conflict.reason = kvrpcpb.WriteConflict.Optimistic
            await settle_locks(
                backend,
                errors,
                self.old_id,
                call,
                may_wait_for_younger=False,
                can_avoid=self.plan.can_avoid,
                kind=backoff.TXN_LOCK_FAST,
            )
        await release_locks(backend, keys, self.own_id, self.context, call)

    def _request(self, keys: Sequence[bytes]) -> kvrpcpb.PessimisticLockRequest:
        return kvrpcpb.PessimisticLockRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.PessimisticLock, key=key) for key in keys],
            primary_lock=keys[0],
            start_version=self.own_id,
            for_update_ts=self.old_id,
            lock_ttl=_PROBE_TTL_MS,
            wait_timeout=_NO_WAIT,
        )


# --- guarded reads ----------------------------------------------------------------------------------------------------
# Decides which reads of a serializable transaction its own locks guard, and makes the check of the others.


class HeldLocks(Protocol):
    """The locks of a pessimistic transaction."""

    def is_unchanged_since(self, key: bytes, ts: int) -> bool:
        """Return whether a key is locked, and has no version after `ts`."""
        ...

    def stored(self, key: bytes) -> tuple[bool, bytes] | None:
        """Return whether a locked key exists, and its value. None if that is not known."""
        ...


def check_of(
    backend: TxnBackend,
    options: TxnOptions,
    log: ReadLog,
    buffer: WriteBuffer,
    locks: HeldLocks | None,
    own_id: int,
) -> ReadCheck | None:
    """Return the check that a commit needs, or None if its locks guard all its reads. Raises ReadConflict."""
    keys, read_ranges = log.used()
    if not (keys or read_ranges or buffer.flagged()):
        return None
    if locks is None:
        keys = _left_by_prewrite(keys, buffer, log.owners or {})
    else:
        keys = unguarded(keys, buffer, partial(_guard_of_lock, locks, log.read_ts), log.read_ts)
    if not keys and not read_ranges:
        return None
    return ReadCheck(backend, options, read_batches(keys, read_ranges), read_ranges, log.read_ts, own_id)


def _left_by_prewrite(
    keys: list[tuple[bytes, Seen]], buffer: WriteBuffer, owners: Mapping[bytes, bytes]
) -> list[tuple[bytes, Seen]]:
    """Return the reads that no lock of an optimistic prewrite guards."""
    unlocked = {key: flags for key, flags in buffer.flagged() if not is_locked_by_prewrite(flags)}
    if unlocked:
        # A key that was inserted and deleted again must not exist, but gets no lock that would keep it so.
        keys = keys + [(key, None) for key in sorted(unlocked) if is_only_checked(unlocked[key])]
    if not keys:
        return keys
    locked = set(buffer.sorted_keys()).difference(unlocked)
    return [(key, seen) for key, seen in keys if key not in locked and owners.get(key) not in locked]


def _guard_of_lock(locks: HeldLocks, read_ts: int, key: bytes, seen: Seen) -> Guard:
    # Whether a key exists may have been learned at a later timestamp than `read_ts`.
    if not isinstance(seen, bool) and locks.is_unchanged_since(key, read_ts):
        return Guard.HOLDS
    found = locks.stored(key)
    if found is None:
        return Guard.NONE
    exists, value = found
    return Guard.HOLDS if is_as_seen(seen, value if exists else None) else Guard.BROKEN
