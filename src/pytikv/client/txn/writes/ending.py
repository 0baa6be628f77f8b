"""The end of a transaction that has writes or locks: the checks before its commit, and the choice of who commits it."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence
from typing import Final, Protocol

from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import ASSERTION_LEVELS, TxnOptions, at_leaders
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.serializable.anchors import Anchors
from pytikv.client.txn.serializable.check import ReadCheck, check_now
from pytikv.client.txn.serializable.conflicts import must_wait
from pytikv.client.txn.serializable.expiring import NotExpired
from pytikv.client.txn.serializable.read_log import ReadLog
from pytikv.client.txn.serializable.stretches import Stretch
from pytikv.client.txn.state.buffer import ASSERT_EXIST, MUST_NOT_EXIST, UNCHANGED, UNWRITTEN, WriteBuffer
from pytikv.client.txn.state.conditions import Condition
from pytikv.client.txn.state.savepoint import Savepoints
from pytikv.client.txn.writes.committer import Committer, DirectCommit
from pytikv.client.txn.writes.guarded_reads import check_of
from pytikv.client.txn.writes.pessimistic import PessimisticLocks
from pytikv.client.txn.writes.pipelined import Pipeline
from pytikv.client.txn.writes.plan import (
    Mutation,
    Plan,
    Terms,
    add_missing,
    broken_assertion,
    choose_primary,
    is_only_checked,
    lock_ttl_ms,
    plan_mutations,
    taking_over,
)
from pytikv.client.txn.writes.prewrite import MustWithdraw
from pytikv.client.txn.writes.retry_locks import HeldKeys
from pytikv.client.txn.writes.withdrawal import wait_for_keys
from pytikv.errors import AssertionFailed, KeyExists, Outcome, TikvError, WriteConflict, format_key
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp

# Looking up a member of an enum is slow.
_APPLIED: Final = Outcome.APPLIED
_NOT_APPLIED: Final = Outcome.NOT_APPLIED
_UNDETERMINED: Final = Outcome.UNDETERMINED


class Writes(Protocol):
    """What a transaction brings to its commit; see `TransactionWrites`."""

    backend: TxnBackend
    buffer: WriteBuffer
    locks: PessimisticLocks | None
    held: HeldKeys | None
    anchors: Anchors
    pipeline: Pipeline | None
    savepoints: Savepoints | None
    log: ReadLog | None

    @property
    def retry(self) -> object:
        """None unless the transaction is an attempt of a call that retries."""

    @property
    def nest(self) -> object:
        """None unless the transaction has an outer or an inner one."""

    def check_commit(self, stretches: Sequence[Stretch], start_ts: int) -> None:
        """Raise an error if the commit must not go on."""

    def can_avoid(self, key: bytes) -> bool:
        """Tell whether a retry without a locked key is better than a wait for that key."""
        ...


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Ending:
    """Call `commit` once; then `outcome` and `commit_ts` are valid, even if it raised."""

    options: TxnOptions
    writes: Writes
    read_ts: Timestamp
    own_id: Timestamp
    """The start_ts in the transaction's locks. A withdrawal renews it.

    `read_ts` is older if it was given, and newer if a retry has locked keys first.
    """
    begun_s: float
    """When the transaction got its id."""
    outcome: Outcome = _NOT_APPLIED
    commit_ts: Timestamp | None = None

    async def commit(self, conditions: Collection[Condition]) -> None:
        """Commit while `conditions` hold."""
        writes = self.writes
        backend, locks, pipeline = writes.backend, writes.locks, writes.pipeline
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
                writes.check_commit(() if check is None else check.stretches, self.read_ts)
            if writes.held is not None:
                await self._refuse_existing(writes.held)
            directly: DirectCommit | None = backend.shared.get(DirectCommit)
            for condition in conditions:
                if not condition.begin_commit():
                    directly = None
            if directly is not None and await self._commit_directly(directly, check):
                return
            call = backend.call()
            # All other commits ask PD anyway.
            if locks is not None and self.options.causal:
                await locks.catch_up(call)
            if pipeline is not None and pipeline.has_flushed:
                committer = await pipeline.committer(call)
            else:
                committer = self._committer(check)
        except BaseException:
            # From here on, the committer releases the locks.
            if locks is not None:
                await locks.roll_back(waits=False)
            raise
        if committer is None:
            if writes.log is not None and writes.log.presences:
                # There is no commit, but reads at several timestamps must still all hold at one of them.
                await check_now(backend, writes.log, check, call)
            self.outcome = _APPLIED
            return
        try:
            while True:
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
            if error.key is None or error.key not in writes.anchors or error.key in writes.buffer:
                raise
            # The program knows its range, and not the anchor.
            raise must_wait(*writes.anchors[error.key], self.read_ts) from None

    async def _begin_again(self, plan: Plan, call: Call) -> Committer:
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
        if check is not None or writes.locks is not None or writes.held is not None or writes.pipeline is not None:
            return False
        # This outcome stays if the commit is cancelled.
        self.outcome = _UNDETERMINED
        try:
            commit_ts = await directly(writes.backend, self.own_id, self.begun_s, writes.buffer, self.options)
        except TikvError as error:
            self.outcome = error.outcome
            raise
        if commit_ts is None:
            self.outcome = _NOT_APPLIED
            return False
        self.outcome, self.commit_ts = _APPLIED, commit_ts
        return True

    def _committer(self, check: ReadCheck | None) -> Committer | None:
        """Return the committer of the buffer, or None if there is nothing to commit."""
        options, writes = self.options, self.writes
        backend, buffer, locks = writes.backend, writes.buffer, writes.locks
        mutations = plan_mutations(
            buffer.items(),
            backend.codec.prefix,
            is_pessimistic=locks is not None,
            expected=locks.expected if locks is not None else None,
        )
        if not mutations:
            return None
        plan, elapsed_ms = self._plan(mutations), int((backend.rt.now() - self.begun_s) * 1000)
        holder = locks or writes.held
        primary = choose_primary(plan.mutations, None if holder is None else holder.primary)
        terms = Terms(primary, self.own_id, lock_ttl_ms(plan.size, elapsed_ms, options.lock_ttl_ms))
        terms.assertion_level = ASSERTION_LEVELS[options.assertions]
        if check is not None:
            terms.makes_readers_wait = True
        if writes.held is not None:
            terms.for_update_ts, terms.takes_over_locks = self.read_ts, True
            # At a lower level, a store skips the assertions of locked keys.
            if terms.assertion_level:
                terms.assertion_level = ASSERTION_LEVELS["strict"]
        if locks is None:
            plan.can_avoid = writes.can_avoid
            return Committer(backend, options, terms, plan, self.begun_s, check)
        terms.for_update_ts = locks.for_update_ts
        broken = _broken_assertion(buffer, self.own_id)
        return Committer(backend, options, terms, plan, self.begun_s, check, locks.beat, broken)

    def _plan(self, mutations: list[Mutation]) -> Plan:
        """Return the plan for the mutations of the buffer, with those that a turn adds."""
        writes, held = self.writes, self.writes.held
        if not writes.anchors and held is None:
            return Plan(mutations)
        anchors = add_missing(mutations, map(writes.backend.codec.encode_key, writes.anchors), kvrpcpb.CheckNotExists)
        if held is not None:
            # The locks name their primary, so it must decide the commit even if the attempt does not write it.
            assert held.primary is not None
            add_missing(mutations, [held.primary], kvrpcpb.Lock)
            return Plan(taking_over(mutations, held.wire_locks()))
        plan = Plan(mutations)
        plan.anchors = anchors
        return plan

    async def _refuse_existing(self, held: HeldKeys) -> None:
        """Raise KeyExists for the inserts that a store does not check in a prewrite that takes over locks."""
        inserted = {key: flags for key, flags in self.writes.buffer.flagged() if flags & MUST_NOT_EXIST}
        existing = held.existing.intersection(inserted)
        # The prewrite shows that these have not changed since.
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
