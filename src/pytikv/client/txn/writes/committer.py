"""Commits one transaction and determines the outcome.

    2PC            prewrite all keys -> commit_ts from PD -> commit the primary: the commit point -> the other keys
    serializable   2PC that checks the transaction's reads at commit_ts (`serializable.check`), unless locks guard them
    async commit   min_commit_ts from PD -> prewrite all keys: the commit point -> commit all keys
    1PC            min_commit_ts from PD -> one prewrite that writes the records: the commit point

Everything after the commit point runs in the background, as does the clean-up after a failed commit. A pipelined
transaction arrives with its locks written. Its primary is committed as in 2PC, and its other locks are resolved by
their range. With `causal` the first request to PD is omitted. If a store cannot use async commit or 1PC, the commit
falls back to 2PC (`prewrite`), which costs a round trip.

*The outcome* is set however the commit ends, also by cancellation or KeyboardInterrupt, which are passed on unchanged.
The outcome is NOT_APPLIED until a request is sent that may commit, then UNDETERMINED, and definite again with a
definite response: success, or a refusal that proves that the transaction cannot be committed.

*Unknown outcome.* A refusal after a lost response may prove nothing. Then the transaction is ended at its primary key
(`cleanup.end_transaction`), which shows whether the transaction was committed. If no store responds, CommitUndetermined
is raised with the error as its cause, and the transaction is ended in the background when its store is reachable. Its
keys are never simply rolled back: another client may have found all locks of an async commit and be committing them.

The call's deadline limits everything. Elapsed time comes from the monotonic clock, so a wrong wall clock has no effect.
Sources: client-go txnkv/transaction/2pc.go, commit.go, txn.go.
"""

import dataclasses
import logging
import math
from collections.abc import Collection, Coroutine, Iterable, Sequence
from functools import partial
from types import CoroutineType
from typing import Any, Final, Protocol

from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import Backoffer
from pytikv.client.connections.rpcs import KV_CHECK_TXN_STATUS, KV_COMMIT, SPLIT_REGION
from pytikv.client.regions.features import Feature
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import scatter_one, send_to_key
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.backend.sizes import batches
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.locks.decisions import MANAGED_TTL_MS
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.check import ReadCheck
from pytikv.client.txn.state.appends import Appends
from pytikv.client.txn.state.buffer import Item, WriteBuffer
from pytikv.client.txn.state.conditions import Condition, ensure
from pytikv.client.txn.writes.cleanup import (
    Committed,
    SecondaryBatch,
    commit_secondaries,
    end_transaction,
    release_locks,
    resolve_keys,
    resolve_range,
    roll_back_keys,
)
from pytikv.client.txn.writes.heartbeat import Heartbeat, Heartbeats
from pytikv.client.txn.writes.plan import (
    BASE_TTL_BYTES,
    HEARTBEAT_BYTES,
    CommitParams,
    CommitPlan,
    commit_bytes,
    max_commit_ts,
    mutation_key,
    needs_quick_beat,
    plan_mutations,
    split_keys,
    without_constraint_checks,
)
from pytikv.client.txn.writes.prewrite import Prewrite
from pytikv.errors import (
    ClientClosed,
    CommitUndetermined,
    InvalidArgument,
    Outcome,
    TikvError,
    TransactionAborted,
    TransactionError,
)
from pytikv.observe.telemetry import as_step
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import LOGICAL_BITS, KeyRange, Timestamp

_AGE_MAX_S: Final = 24 * 3600.0
_PREWRITE_MS: Final = 250  # conditions that run out sooner than this are renewed before the prewrite
_NOT_COMMITTED: Final = ("txn_lock_not_found", "commit_ts_expired")
"""Errors for the commit of the primary that prove that no earlier request committed the primary."""
_CLOSED: Final = "the client is closed: readers resolve the locks of transaction %d"
# Each commit needs these. Looking up a member of an enum is slow.
_APPLIED: Final = Outcome.APPLIED
_NOT_APPLIED: Final = Outcome.NOT_APPLIED

logger: Final = logging.getLogger("pytikv")


def undetermined(start_ts: int, error: TikvError, primary: bytes | None = None) -> CommitUndetermined:
    """Return the error for a commit that failed with `error` and may have been applied."""
    lost = CommitUndetermined(
        f"the response to the commit of transaction {start_ts} was lost, so it may have been applied: "
        f"read the data before you repeat it. Cause: {error}"
    )
    lost._primary = primary
    return lost


def _too_old(age_s: float) -> TransactionAborted:
    """Return the error for a transaction that is so old that its rollback records may be gone."""
    return TransactionAborted(
        f"the transaction began {age_s / 3600:.0f} hours ago, and must commit within 24 hours: retry it"
    )


def _take_primary(parts: list[SecondaryBatch], primary: bytes, full_bytes: int) -> SecondaryBatch:
    """Remove the keys that are committed in the request of the primary, and return them.

    The caller waits only for this request. So if its batch is full and other batches follow anyway, the primary is
    taken alone.
    """
    for index, (region, keys) in enumerate(parts):
        if primary not in keys:
            continue
        if len(parts) == 1 or len(keys) == 1 or sum(map(len, keys)) < full_bytes:
            return parts.pop(index)
        parts[index] = region, [key for key in keys if key != primary]
        return region, [primary]
    raise AssertionError("no prewrite request contains the primary key")


class DirectCommit(Protocol):
    """Commits simple transactions without a `Committer`. A backend that can do this has an instance in `shared`."""

    async def __call__(
        self,
        backend: Any,
        start_ts: int,
        begun_s: float,
        writes: WriteBuffer,
        options: TxnOptions,
        check: ReadCheck | None,
        range_locks: Iterable[bytes],
    ) -> Timestamp | None:
        """Commit `writes` and return the commit_ts. Return None, without changes, if a `Committer` must do the commit.

        The reads of `check` must hold at the commit_ts, and the keys `range_locks` must not be locked. The `Committer`
        reports all conflicts. Raises TikvError with the outcome.
        """
        ...


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Committer:
    """One commit. Call `run` once; then `outcome` and `commit_ts` are valid, even if `run` raised."""

    backend: TxnBackend
    options: TxnOptions
    params: CommitParams
    """The caller sets the primary, start_ts, for_update_ts, TTL and protocol. `prepare` sets the rest."""
    plan: CommitPlan
    """The plan has at least one mutation."""
    begun_s: float
    """When the transaction began (`rt.now()`)."""
    check: ReadCheck | None = None
    """The check of a serializable transaction's reads, which runs at the commit timestamp."""
    beat: Heartbeat | None = None
    broken: TransactionError | None = None
    """An assertion that is known to be false. It is raised after the prewrite, unless the prewrite fails first."""
    flushed: KeyRange | None = None
    """The range of wire keys in which a pipelined transaction has its locks. Its `plan` has only the primary."""
    conditions: Collection[Condition] = ()
    appends: Appends | None = None
    """One of the conditions, if the transaction has appended to a log."""
    is_prepared: bool = False
    """Whether the caller has run `prepare`."""
    is_in_doubt: bool = False
    outcome: Outcome = _NOT_APPLIED
    commit_ts: Timestamp | None = None
    context: RequestContext = dataclasses.field(init=False)
    prewrite: Prewrite = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.context = self.options._write_context
        self.prewrite = Prewrite(self.backend, self.params, self.plan, self.context, None)

    async def run(self, call: Call, conditions: Collection[Condition] = ()) -> None:
        """Commit while `conditions` hold. Raises the TikvError that prevented the commit, or CommitUndetermined."""
        self.conditions = conditions
        try:
            await self._run(call)
        except BaseException as error:
            if not await self.end_after(error, call):
                raise
        finally:
            if self.beat is not None:
                Heartbeats.of(self.backend).end(self.beat)
            # This breaks a reference cycle, so that the written data is freed at once.
            del self.prewrite

    async def end_after(self, error: BaseException, call: Call | None) -> bool:
        """Determine the outcome of a commit that has failed, and remove its locks.

        Return True if the commit has succeeded after all, and False if the caller must raise `error`. Raises
        CommitUndetermined in place of a TikvError.
        """
        if not isinstance(error, TikvError):
            await self._end_failed(None)
            return False
        await self._end_failed(call if error.outcome is _NOT_APPLIED else None)
        if self.outcome is _APPLIED:
            logger.info("transaction %d is committed, but a later step failed: %s", self.params.start_ts, error)
            return True
        if self.outcome is Outcome.UNDETERMINED:
            raise undetermined(self.params.start_ts, error, self.params.primary) from error
        error.outcome = _NOT_APPLIED
        return False

    async def _run(self, call: Call) -> None:
        backend, options, params = self.backend, self.options, self.params
        if self.flushed is not None:
            # Garbage collection may have removed a conflicting deletion.
            await Visibility.of(backend).ensure(params.start_ts, call.backoffer.deadline)
            await self._commit_primary(await self._new_commit_ts(call), call)
            await self._resolve_flushed(int(self.commit_ts or 0))
            return
        if not self.is_prepared:
            await prepare(backend, options, params, self.begun_s, self.conditions, call.backoffer.deadline)
        if len(self.plan.mutations) >= options.presplit_keys:
            await presplit(backend, self.plan, options, call)
        is_large = self.plan.size > BASE_TTL_BYTES or (self.check is not None and self.check.is_large)
        if is_large or params.is_pessimistic or params.has_log_entries:
            if params.is_one_pc:
                # A single request commits at once, or leaves locks that readers can pass.
                self.prewrite.on_divided = self._keep_locks_alive
            else:
                self._keep_locks_alive()
        await as_step(backend.rt.now, "phase", "prewrite", self.prewrite.run(call))
        if self.broken is not None:
            raise self.broken
        if not self.plan.keys:
            # All mutations were successful checks.
            self.outcome = _APPLIED
        elif params.is_one_pc:
            self._on_committed(self.prewrite.one_pc_commit_ts)
        else:
            await self._commit_locks(call)

    async def _commit_locks(self, call: Call) -> None:
        """The second phase, after a prewrite that has left locks."""
        if self.prewrite.one_pc_in_doubt and (committed_at := await self._committed_at(call)):
            self._on_committed(committed_at)
        elif self.params.is_async_commit:
            self._on_committed(self.prewrite.min_commit_ts)
            await self._commit_others(await self._parts(call), call)
        else:
            commit_ts = await self._new_commit_ts(call)
            await self._commit_others(await self._commit_primary(commit_ts, call), call)

    def _keep_locks_alive(self) -> None:
        """Choose the heartbeat of a commit that is pessimistic, has log entries, or may take long."""
        params, now = self.params, self.backend.rt.now()
        if needs_quick_beat(params, self.options):
            params.has_quick_beat = True
            params.lock_ttl_ms = MANAGED_TTL_MS + int((now - self.begun_s) * 1000)
        if self.beat is not None:
            if params.has_quick_beat:
                self.beat.quicken(now)
        elif params.has_quick_beat or self.plan.size > HEARTBEAT_BYTES or self.check is not None:
            self.prewrite.on_primary = partial(self._begin_beat, now)
            self.prewrite.is_primary_urgent = params.has_quick_beat and self.plan.size > BASE_TTL_BYTES

    def _begin_beat(self, ttl_set_s: float) -> None:
        """Start a heartbeat when the primary has been prewritten, because the other writes may take long."""
        if self.beat is None and not self.params.is_one_pc:
            self.beat = Heartbeat(self.params.primary, self.params.start_ts)
            Heartbeats.of(self.backend).begin(self.beat)
            if self.params.has_quick_beat:
                self.beat.quicken(ttl_set_s)

    async def _committed_at(self, call: Call) -> int:
        """Return the commit timestamp from the primary key, or 0 if that key is locked and not committed."""
        params = self.params
        request = kvrpcpb.CheckTxnStatusRequest(
            primary_key=params.primary, lock_ts=params.start_ts, current_ts=params.start_ts
        )
        answer = await send_to_key(self.backend, KV_CHECK_TXN_STATUS, params.primary, request, call, self.context)
        if answer.HasField("error"):
            raise key_error(answer.error, self.backend.codec, params.start_ts)
        self.prewrite.one_pc_in_doubt = bool(answer.commit_version)
        return int(answer.commit_version)

    # --- the primary --------------------------------------------------------------------------------------------------

    async def _new_commit_ts(self, call: Call, expired: kvrpcpb.CommitTsExpired | None = None) -> Timestamp:
        params = self.params
        # A for_update_ts may be another commit's timestamp, which PD has not issued yet. Locks without a min_commit_ts
        # would accept it.
        least = params.for_update_ts + 1 if params.makes_readers_wait else 0
        commit_ts = await new_commit_ts(self.backend, self.options, params.start_ts, call, expired, least)
        if self.appends is not None and self.appends.holds_until() <= commit_ts:
            await self._prewrite_also(self.appends.leave_window(), call)
            # A commit timestamp must be taken after all locks are written.
            commit_ts = await new_commit_ts(self.backend, self.options, params.start_ts, call, expired, least)
        if self.conditions:
            await ensure(self.conditions, commit_ts, params.start_ts)
        if self.check is not None:
            await self.check.run(commit_ts, call)
        return commit_ts

    async def _prewrite_also(self, items: Sequence[Item], call: Call) -> None:
        """Add keys that no other transaction writes to a 2PC that has its other locks, but is not committed yet."""
        backend = self.backend
        added = plan_mutations(items, backend.codec.prefix, is_pessimistic=self.params.for_update_ts > 0)
        if not added:
            return
        if not backend.supports(Feature.CONSTRAINT_CHECK):
            added = without_constraint_checks(added)
        # The plan changes first, so that the new keys are rolled back too after a failure.
        self.plan = CommitPlan(sorted([*self.plan.mutations, *added], key=mutation_key))
        self.prewrite.groups = None
        await Prewrite(backend, self.params, CommitPlan(added), self.context, None).run(call)

    def _commit_primary(self, commit_ts: Timestamp, call: Call) -> CoroutineType[Any, Any, list[SecondaryBatch]]:
        """Commit the primary, perhaps with the other keys of its batch. Return the remaining batches."""
        return as_step(self.backend.rt.now, "phase", "commit", self._send_primary(commit_ts, call))

    async def _send_primary(self, commit_ts: Timestamp, call: Call) -> list[SecondaryBatch]:
        params = self.params
        while True:
            parts = await self._parts(call)
            region, keys = _take_primary(parts, params.primary, commit_bytes(self.backend.prewrite_bytes))
            request = self._committed(commit_ts).request(keys)
            self.is_in_doubt = True
            try:
                response = await self.backend.send(KV_COMMIT, region, request, call, self.context)
            except RegionStale:
                self.is_in_doubt = call.is_in_doubt
                self.prewrite.groups = None
                continue
            except TikvError as error:
                self.is_in_doubt = error.outcome is not _NOT_APPLIED
                raise
            if not response.HasField("error"):
                self._on_committed(commit_ts)
                return parts
            self.is_in_doubt = not any(map(response.error.HasField, _NOT_COMMITTED))
            if not response.error.HasField("commit_ts_expired"):
                raise key_error(response.error, self.backend.codec, params.start_ts)
            commit_ts = await self._new_commit_ts(call, response.error.commit_ts_expired)

    async def _parts(self, call: Call) -> list[SecondaryBatch]:
        """Divide the keys into one batch for each commit request."""
        found = self.prewrite.groups
        if found is None or len(self.plan.keys) < len(self.plan.mutations):
            groups = await self.backend.group(self.plan.keys, None, call)
        else:
            # The groups that the prewrite found can be reused.
            groups = [(region, list(map(mutation_key, some))) for region, some in found]
        most = commit_bytes(self.backend.prewrite_bytes)
        return [(region, part) for region, keys in groups for part in batches(keys, len, most)]

    # --- after the commit point, or a failure -------------------------------------------------------------------------

    def _on_committed(self, commit_ts: int) -> None:
        self.commit_ts = Timestamp(commit_ts)
        self.outcome = _APPLIED

    def _committed(self, commit_ts: int) -> Committed:
        params = self.params
        return Committed(params.start_ts, commit_ts, params.primary, params.is_async_commit, self.context)

    async def _commit_others(self, parts: Sequence[SecondaryBatch], call: Call) -> None:
        try:
            await commit_secondaries(self.backend, parts, self._committed(int(self.commit_ts or 0)), call)
        except ClientClosed:
            logger.info(_CLOSED, self.params.start_ts)

    async def _end_failed(self, call: Call | None) -> None:
        """Determine the outcome after a failure, and remove the locks. `call` is None if no store may be asked now."""
        if self.outcome is _APPLIED:
            await self._finish_committed()
            return
        if self.is_in_doubt or self.prewrite.may_be_committed:
            await self._end_in_doubt(call)
            return
        self.outcome = _NOT_APPLIED
        if self.flushed is not None:
            await self._resolve_flushed(0)
            return
        backend, params, keys = self.backend, self.params, self.plan.keys
        leaves_locks = self.prewrite.sent > 0 and not params.is_one_pc
        if keys and leaves_locks:
            await self._submit(lambda: roll_back_keys(backend, keys, params.start_ts, self.context), "rollback")
        elif keys and params.for_update_ts:
            await self._submit(lambda: release_locks(backend, keys, params.start_ts, self.context), "rollback")

    async def _finish_committed(self) -> None:
        """Remove the locks of a committed transaction, so that readers need not wait for them."""
        commit_ts = int(self.commit_ts or 0)
        if self.flushed is not None:
            await self._resolve_flushed(commit_ts)
        elif self.plan.keys and not self.params.is_one_pc:
            await self._submit(lambda: self._resolve(commit_ts), "commit of secondaries")

    async def _end_in_doubt(self, call: Call | None) -> None:
        """Find out whether the transaction was committed, in `call` or later, and resolve its locks."""
        self.outcome = Outcome.UNDETERMINED
        backend, primary, start_ts = self.backend, self.params.primary, self.params.start_ts

        async def finish() -> None:
            await self._resolve(await end_transaction(backend, primary, start_ts))

        try:
            if call is not None:
                commit_ts = await end_transaction(backend, primary, start_ts, call)
                if commit_ts:
                    self._on_committed(commit_ts)
                else:
                    self.outcome = _NOT_APPLIED
        except TikvError as error:
            logger.info("the outcome of transaction %d is still unknown: %s", start_ts, error)
        finally:
            await self._submit(finish, "end of a commit with an unknown outcome")

    async def _resolve_flushed(self, commit_ts: int) -> None:
        await self._submit(lambda: self._resolve(commit_ts), "removal of flushed locks")

    async def _resolve(self, commit_ts: int) -> None:
        """Commit (`commit_ts` 0: roll back) all locks of the transaction."""
        if self.flushed is not None:
            await resolve_range(self.backend, *self.flushed, self.params.start_ts, commit_ts, self.context)
        else:
            await resolve_keys(self.backend, self.plan.keys, self.params.start_ts, commit_ts, self.context)

    async def _submit(self, work: Any, name: str) -> None:
        try:
            await Background.of(self.backend).submit(work, name)
        except ClientClosed:
            logger.info(_CLOSED, self.params.start_ts)


# --- before the prewrite ----------------------------------------------------------------------------------------------


async def prepare(
    backend: TxnBackend,
    options: TxnOptions,
    params: CommitParams,
    begun_s: float,
    conditions: Collection[Condition],
    deadline: float,
) -> None:
    """Check that a commit may be sent, and limit the commit timestamp in `params` if the stores will choose it."""
    start_ts, now = params.start_ts, backend.rt.now
    visibility = backend.shared.get(Visibility) or Visibility.of(backend)
    # Garbage collection may have removed a conflicting deletion.
    if not visibility.allows(start_ts):
        await visibility.ensure(start_ts, deadline)
    # This must happen before anything is sent. Later, others might commit what this client reports as failed.
    if (age_s := now() - begun_s) > _AGE_MAX_S:
        raise _too_old(age_s)
    if conditions:
        soon = start_ts + ((int(age_s * 1000) + _PREWRITE_MS) << LOGICAL_BITS)
        if due := [partial(one.renew, start_ts) for one in conditions if one.holds_until() <= soon]:
            await run_bounded(backend.rt, due, backend.config.batch_concurrency)
    if not (params.is_async_commit or params.is_one_pc):
        return

    if not options.causal or options.commit_wait_until is not None:
        # Above a new timestamp, so that transactions that begin after the commit read at a later timestamp.
        params.min_commit_ts = await later_timestamp(backend, options, deadline) + 1
    elif conditions:
        # A condition may have been checked after start_ts, and says nothing about the time before that.
        params.min_commit_ts = await backend.low_resolution_timestamp(math.inf, deadline) + 1
    elapsed_ms = int((now() - begun_s) * 1000)
    params.max_commit_ts = max_commit_ts(start_ts, elapsed_ms, options.async_commit_window_ms)
    for condition in conditions:
        # A limit of 0 would mean none. A limit that has passed makes the store fall back to 2PC.
        params.max_commit_ts = min(params.max_commit_ts, max(start_ts, condition.holds_until() - 1))


# --- commit ts --------------------------------------------------------------------------------------------------------
# The timestamps of a commit: above start_ts, `commit_wait_until` and what the store demands.
#
# A store refuses a commit timestamp that is not larger than the min_commit_ts that readers pushed. Then a new timestamp
# is fetched. If the store wants a timestamp that is more than an hour ahead, the commit fails, because no correct clock
# does this.

_LEAP: Final = Timestamp.compose(3_600_000)


def later_timestamp(backend: TxnBackend, options: TxnOptions, deadline: float) -> Coroutine[Any, Any, Timestamp]:
    """Return a new timestamp that is larger than the option `commit_wait_until`."""
    if options.commit_wait_until is None:
        return backend.timestamp(deadline)
    return _above(options.commit_wait_until, options.commit_wait_timeout_ms, backend, backend.call(deadline))


async def _above(until: int, timeout_ms: int, backend: TxnBackend, call: Call) -> Timestamp:
    deadline = call.backoffer.deadline
    now_ts = await backend.timestamp(deadline)
    lag_ms = Timestamp(until).physical_ms - now_ts.physical_ms
    if lag_ms > timeout_ms:
        raise TransactionAborted(
            f"PD's time is {lag_ms} ms behind commit_wait_until={until}, which is more than "
            f"commit_wait_timeout_ms={timeout_ms}: the transaction was rolled back"
        )
    waiting = Backoffer(backend.rt, min(deadline, backend.rt.now() + timeout_ms / 1000), call.backoffer.rules)
    while now_ts <= until:
        await waiting.backoff(backoff.COMMIT_TS_LAG, "PD's time is behind commit_wait_until")
        now_ts = await backend.timestamp(deadline)
    return now_ts


async def new_commit_ts(
    backend: TxnBackend,
    options: TxnOptions,
    start_ts: int,
    call: Call,
    expired: kvrpcpb.CommitTsExpired | None = None,
    least: int = 0,
) -> Timestamp:
    """Return a new commit timestamp, at least `least`. `expired`: the store's refusal of the last timestamp."""
    wanted = least if expired is None else max(least, expired.min_commit_ts)
    if expired is not None and expired.min_commit_ts - expired.attempted_commit_ts > _LEAP:
        raise TransactionAborted(
            f"the store demands a commit timestamp of at least {wanted}, which is over an hour in the future: "
            "check the clocks"
        )
    while True:
        commit_ts = await later_timestamp(backend, options, call.backoffer.deadline)
        if commit_ts <= start_ts:
            raise InvalidArgument(f"start_ts {start_ts} is in the future: PD's time is {int(commit_ts)}")
        if options.commit_ts_check is not None and not options.commit_ts_check(commit_ts):
            raise TransactionAborted(f"commit_ts_check refused the commit timestamp {int(commit_ts)}")
        if commit_ts >= wanted:
            return commit_ts
        await call.backoffer.backoff(backoff.COMMIT_TS_LAG, f"the store demands a commit timestamp of {wanted}")


# --- presplit ---------------------------------------------------------------------------------------------------------


async def presplit(backend: TxnBackend, plan: CommitPlan, options: TxnOptions, call: Call) -> None:
    """Split and scatter regions that would get `presplit_keys` writes or more at once. Failures are ignored."""
    for region, items in await backend.group(plan.mutations, mutation_key, call):
        keys = split_keys(items) if len(items) >= options.presplit_keys else []
        if not keys:
            continue
        request = kvrpcpb.SplitRegionRequest(split_keys=keys)
        try:
            answer = await backend.send(SPLIT_REGION, region, request, call, options.write_context())
            for made in answer.regions:
                await scatter_one(backend, made.id, call.backoffer.deadline)
        except RegionStale:
            pass
        except TikvError as error:
            logger.info("could not split a region before a large write: %s", error)
