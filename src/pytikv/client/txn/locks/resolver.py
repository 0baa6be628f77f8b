"""Resolves the locks that reads and writes meet.

A lock names its transaction's primary key. CheckTxnStatus on that key returns the transaction's state, and rolls back
an expired transaction. Then the locks are handled as `decisions` says:

    locks -> grouped by transaction -> status of each (cached | requested) -> remove the locks -> result

* **Committed or rolled back**: the locks are removed (`removal`). Readers do not wait for that: they ignore the locks
  or read the new value behind them.
* **Async commit, expired**: the secondaries decide; they are checked region by region.
* **Silent, after it promised a quick heartbeat** (`decisions`): the transaction is ended before its TTL.
* **An optimistic commit that needs a key of the pessimistic caller**: it is ended, because both would wait for each
  other. Only commits of other clients get here; ours withdraw (`writes.coordinator`).
* **Primary not found** (TxnNotFound): its prewrite may still arrive. Or the transaction was rolled back, and the record
  of this is gone from a key that is written often. After `_MAX_CHECKS` the caller repeats its own request, because the
  lock may be gone as well. After the lock's TTL the transaction is rolled back for good.
* **Another primary** (PrimaryMismatch): legal only for pessimistic locks, which are rolled back alone.
* **The primary's own lock** is gone only if the store has just checked it (`TxnStatus.is_fresh`). Otherwise that lock
  is resolved like the others.

The time comes from PD and is at most `_TIME_AGE_S` old. Identical requests at the same time are sent once for all tasks
and threads (`client.connections.shared_loads`). Up to `MAX_STATUSES` final statuses are cached. The
caller's deadline limits everything.

Source of the protocol: client-go txnkv/txnlock/lock_resolver.go.
"""

from collections import OrderedDict
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from pytikv.calls.outcome import count_writes
from pytikv.client.connections import backoff, rpcs
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.client.txn.backend.key_batches import for_each_batch, send_checked, send_to_key
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.locks.decisions import (
    FellBack,
    LockGroup,
    ReadVerdict,
    SecondaryCheck,
    TxnState,
    TxnStatus,
    expires_in_ms,
    group_locks,
    read_verdict,
    status_of,
)
from pytikv.client.txn.locks.removal import LockRemoval
from pytikv.errors import ServerError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.locks import mutex
from pytikv.types import MAX_TIMESTAMP

_MAX_CHECKS: Final = 3
_TIME_AGE_S: Final = 0.05
_MISMATCH: Final = TxnStatus(TxnState.LOCK_GONE, is_fresh=True)
"""The key that the lock names as its primary has another lock or none. Leave that key alone."""
_NOT_FOUND: Final = TxnStatus(TxnState.ALIVE)
"""The primary key has neither a lock nor a record of the transaction."""


class ReadLocks(NamedTuple):
    """What a reader does next: which transactions to ignore, whose values to read, and how long to wait first."""

    ignore: tuple[int, ...] = ()
    access: tuple[int, ...] = ()
    wait_ms: int = 0
    """0: read again at once."""


def _not_ended(group: LockGroup) -> ServerError:
    return ServerError(f"the store did not end transaction {group.start_ts}")


def _may_share_status(start_ts: int) -> bool:
    """Return whether a caller may use the response to a CheckTxnStatus that was sent before its own read began.

    That is safe at a fixed timestamp, because a transaction that was pushed above that timestamp stays there. A reader
    of the latest value pushes nothing: it learns only that the transaction was not committed at the moment of the
    check.
    """
    return start_ts != MAX_TIMESTAMP


class LockResolver:
    """Resolves the locks that reads and writes meet. Safe for threads and tasks."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        self._rt = backend.rt
        self._limit = backend.config.batch_concurrency
        self._loads = SharedLoads(backend.rt, "resolving another transaction's locks")
        self._removal = LockRemoval(backend, self._loads)
        self.statuses = TxnStatusCache()
        """Final statuses of transactions met so far."""

    @classmethod
    def of(cls, backend: TxnBackend) -> LockResolver:
        """Return the resolver that all views of this connection share."""
        return shared_service(backend, cls, cls)

    # --- entry points -------------------------------------------------------------------------------------------------

    async def resolve_for_read(
        self, locks: Sequence[kvrpcpb.LockInfo], start_ts: int, call: Call, *, at_once: bool = False
    ) -> ReadLocks:
        """Resolve locks that a reader at `start_ts` met.

        `at_once`: remove them now, not in the background, for requests that cannot read behind a lock. Raises KeyLocked
        or DeadlineExceeded when the call's time is over, ServerError, and the errors of sending.
        """
        groups = group_locks(locks)
        statuses = await self._settle_all(groups, start_ts, call, in_background=not at_once)
        ignore: list[int] = []
        access: list[int] = []
        waits: list[int] = []
        for group, status in zip(groups, statuses, strict=True):
            verdict = read_verdict(status, start_ts)
            if verdict is ReadVerdict.IGNORE:
                ignore.append(group.start_ts)
            elif verdict is ReadVerdict.ACCESS:
                access.append(group.start_ts)
            elif status.is_alive:
                waits.append(max(1, await self._wait_ms(group, status, call)))
        return ReadLocks(tuple(ignore), () if at_once else tuple(access), min(waits, default=0))

    async def resolve_for_write(
        self,
        locks: Sequence[kvrpcpb.LockInfo],
        start_ts: int,
        call: Call,
        *,
        resolve_pessimistic_region: bool = False,
        is_held: Callable[[bytes], bool] | None = None,
    ) -> int:
        """Resolve locks that block a write. Return the milliseconds to wait, or 0 if all were resolved.

        `start_ts` is the writer's timestamp, or 0 if these transactions need not be pushed above it. With
        `resolve_pessimistic_region`, their other pessimistic locks in the region are rolled back too. `is_held` returns
        True for a wire key on which the writer has a pessimistic lock. Raises like `resolve_for_read`.
        """
        groups = group_locks(locks)
        statuses = await self._settle_all(
            groups, start_ts, call, pessimistic_region=resolve_pessimistic_region, is_held=is_held
        )
        alive = [(group, status) for group, status in zip(groups, statuses, strict=True) if status.is_alive]
        return min([max(1, await self._wait_ms(group, status, call)) for group, status in alive], default=0)

    async def resolve_for_gc(self, locks: Sequence[kvrpcpb.LockInfo], region: Any, call: Call) -> None:
        """End the transactions of all `locks` regardless of their TTL, and remove their locks in `region`.

        Raises RegionStale if the region has changed: scan for locks again. Otherwise raises like `resolve_for_read`.
        """
        found: dict[int, int] = {}
        if not locks:
            return
        count_writes()

        async def one(group: LockGroup) -> None:
            own = call.fork()
            status = await self._end(group, own)
            if group.is_pessimistic:
                await self._removal.roll_back_pessimistic(group, status, own)
            else:
                found[group.start_ts] = status.commit_ts

        await run_bounded(self._rt, [partial(one, group) for group in group_locks(locks)], self._limit)
        if found:
            infos = [kvrpcpb.TxnInfo(txn=start_ts, status=commit_ts) for start_ts, commit_ts in found.items()]
            await self._removal.send_resolve(region, kvrpcpb.ResolveLockRequest(txn_infos=infos), call)

    async def end_at_primary(self, primary: bytes, start_ts: int, call: Call) -> TxnStatus:
        """End a transaction now, regardless of its TTL, and return its final status. Its other locks remain."""
        [group] = group_locks([kvrpcpb.LockInfo(key=primary, primary_lock=primary, lock_version=start_ts)])
        return await self._end(group, call)

    # --- one transaction ----------------------------------------------------------------------------------------------

    async def _settle_all(
        self,
        groups: Sequence[LockGroup],
        start_ts: int,
        call: Call,
        *,
        in_background: bool = False,
        pessimistic_region: bool = False,
        is_held: Callable[[bytes], bool] | None = None,
    ) -> list[TxnStatus]:
        statuses: dict[int, TxnStatus] = {}
        small: list[tuple[LockGroup, TxnStatus]] = []
        now_ts: int | None = None

        async def one(place: int, own: Call) -> None:
            group = groups[place]
            status = await self._status(group, start_ts, own, now_ts=now_ts)
            if status.is_alive and is_held is not None and group.needs_any(status, is_held):
                status = await self._end(group, own)
            if status.is_final and group.is_small:
                small.append((group, status))
            else:
                status = await self._act(
                    group, status, start_ts, own, in_background=in_background, pessimistic_region=pessimistic_region
                )
            statuses[place] = status

        jobs: list[Callable[[], Coroutine[Any, Any, None]]] = []
        parts: list[Call] = []
        for place, group in enumerate(groups):
            known = self.statuses.get(group.start_ts)
            if known is not None and group.is_small:
                statuses[place] = known
                small.append((group, known))
            else:
                parts.append(call.fork())
                jobs.append(partial(one, place, parts[-1]))
        if len(jobs) > 1:
            # All jobs share one timestamp.
            now_ts = await self._now_ts(call)
        await run_bounded(self._rt, jobs, self._limit)
        for part in parts:
            # The counters are merged so that waits grow when the locks are met again.
            call.backoffer.merge(part.backoffer)
        await self._removal.resolve_small(small, call, in_background=in_background)
        return [statuses[place] for place in range(len(groups))]

    async def _act(
        self,
        group: LockGroup,
        status: TxnStatus,
        start_ts: int,
        call: Call,
        *,
        in_background: bool,
        pessimistic_region: bool,
    ) -> TxnStatus:
        """Remove the locks of `group` if their transaction has ended or expired. Return its new status."""
        keys: list[bytes] | None = None
        if status.is_async_commit and not await self._wait_ms(group, status, call):
            try:
                status, keys = await self._recover(group, status, call)
            except FellBack:
                status = await self._status(group, start_ts, call, force_sync_commit=True)
        if status.is_alive and group.has_quick_beat and not await self._wait_ms(group, status, call):
            status = await self._end(group, call)
        if status.is_alive:
            return status
        if group.is_pessimistic:
            await self._removal.roll_back_pessimistic(group, status, call, region_wide=pessimistic_region)
        elif status.is_final:
            await self._removal.resolve(group, keys, status, call, in_background=in_background)
        return status

    async def _wait_ms(self, group: LockGroup, status: TxnStatus, call: Call) -> int:
        """Return the milliseconds until the locks expire, or 0."""
        return expires_in_ms(group.start_ts, group.ttl_ms(status), await self._now_ts(call))

    async def _now_ts(self, call: Call) -> int:
        return await self._backend.low_resolution_timestamp(_TIME_AGE_S, call.backoffer.deadline)

    async def _status(
        self, group: LockGroup, start_ts: int, call: Call, *, now_ts: int | None = None, force_sync_commit: bool = False
    ) -> TxnStatus:
        """Request the status until the primary key has a lock or a record, or the lock that was met has expired.

        After `_MAX_CHECKS` attempts the result is `_NOT_FOUND`: the lock may be gone, and the caller finds out
        by repeating its request. `now_ts`: PD's time if known; an outdated time only delays the expiry of a lock.
        """
        lock = group.first
        rollback_if_not_exist = False
        while True:
            # If `lock_ttl` is 0, the largest timestamp makes the store decide now.
            current_ts = MAX_TIMESTAMP
            if lock.lock_ttl:
                current_ts = now_ts or await self._now_ts(call)
                now_ts = None
            status = await self._check(
                group,
                start_ts,
                current_ts,
                call,
                rollback_if_not_exist=rollback_if_not_exist,
                force_sync_commit=force_sync_commit,
            )
            if status is not _NOT_FOUND:
                return status
            by_lock = TxnStatus(TxnState.ALIVE, ttl_ms=lock.lock_ttl)
            left_ms = await self._wait_ms(group, by_lock, call) if lock.lock_ttl else 0
            if not left_ms:
                rollback_if_not_exist = True
            elif group.is_pessimistic:
                return by_lock
            else:
                cause = f"the primary of transaction {group.start_ts} is not locked"
                await call.backoffer.backoff(backoff.TXN_NOT_FOUND, cause, at_most_s=left_ms / 1000)
                if call.backoffer.uses(backoff.TXN_NOT_FOUND) >= _MAX_CHECKS:
                    return _NOT_FOUND

    async def _check(
        self,
        group: LockGroup,
        start_ts: int,
        current_ts: int,
        call: Call,
        *,
        rollback_if_not_exist: bool,
        force_sync_commit: bool = False,
    ) -> TxnStatus:
        """Return the status from the cache or from CheckTxnStatus. It may be `_NOT_FOUND` or `_MISMATCH`."""
        known = self.statuses.get(group.start_ts)
        if known is not None:
            return known
        request = kvrpcpb.CheckTxnStatusRequest(
            primary_key=group.primary,
            lock_ts=group.start_ts,
            caller_start_ts=start_ts,
            current_ts=current_ts,
            rollback_if_not_exist=rollback_if_not_exist,
            force_sync_commit=force_sync_commit,
            resolving_pessimistic_lock=group.is_pessimistic,
            verify_is_primary=True,
        )
        ends_now = current_ts == MAX_TIMESTAMP
        key = ("status", group.start_ts, group.primary, start_ts, ends_now, rollback_if_not_exist, force_sync_commit)
        ask = partial(send_to_key, self._backend, rpcs.KV_CHECK_TXN_STATUS, group.primary, request, call)
        if _may_share_status(start_ts):
            answer = await self._loads.run((*key, group.is_pessimistic), ask, call.backoffer.deadline)
        else:
            answer = await ask()
        if answer.HasField("error"):
            if answer.error.HasField("txn_not_found"):
                if rollback_if_not_exist:
                    raise _not_ended(group)
                return _NOT_FOUND
            if answer.error.HasField("primary_mismatch") and group.is_pessimistic:
                return _MISMATCH
            raise key_error(answer.error, self._backend.codec, group.start_ts)
        status = status_of(answer)
        self.statuses.put(group.start_ts, status)
        return status

    async def _end(self, group: LockGroup, call: Call) -> TxnStatus:
        """End a transaction now, regardless of its TTL."""
        check = partial(self._check, group, 0, MAX_TIMESTAMP, call, rollback_if_not_exist=True)
        status = await check()
        if status.is_async_commit:
            try:
                return (await self._recover(group, status, call))[0]
            except FellBack:
                status = await check(force_sync_commit=True)
        if status.is_alive:
            raise _not_ended(group)
        return status

    # --- async commit -------------------------------------------------------------------------------------------------

    async def _recover(self, group: LockGroup, status: TxnStatus, call: Call) -> tuple[TxnStatus, list[bytes]]:
        """Decide an async commit by its secondaries. Return its status and the locked keys. Raises FellBack."""
        primary = status.primary
        assert primary is not None

        async def load() -> tuple[TxnStatus, list[bytes]]:
            check = SecondaryCheck(group.start_ts, primary.min_commit_ts)

            async def ask(region: Any, keys: Sequence[bytes], own: Call) -> None:
                request = kvrpcpb.CheckSecondaryLocksRequest(keys=keys, start_version=group.start_ts)
                answer = await send_checked(self._backend, rpcs.KV_CHECK_SECONDARY_LOCKS, region, request, own)
                check.take(answer.locks, len(keys), answer.commit_ts)

            await for_each_batch(self._backend, list(dict.fromkeys(primary.secondaries)), call, ask)
            settled = TxnStatus.final(check.commit_ts)
            self.statuses.put(group.start_ts, settled)
            return settled, check.keys

        settled, keys = await self._loads.run(("recover", group.start_ts), load, call.backoffer.deadline)
        return settled, [*keys, group.primary]


# --- status cache -----------------------------------------------------------------------------------------------------
# Caches the final statuses of transactions by start_ts, so that the lock resolver need not ask again.
#
# Committed and rolled back never change, so entries cannot be outdated. Past `MAX_STATUSES` the oldest is removed.

MAX_STATUSES: Final = 2048  # as client-go, txnkv/txnlock/lock_resolver.go


class TxnStatusCache:
    """The final statuses of transactions, by start_ts. Thread-safe."""

    def __init__(self) -> None:
        self._lock = mutex()
        self._statuses: OrderedDict[int, TxnStatus] = OrderedDict()

    def get(self, start_ts: int) -> TxnStatus | None:
        """Return the final status, or None if it is not known."""
        return self._statuses.get(start_ts)

    def put(self, start_ts: int, status: TxnStatus) -> None:
        """Store a status if it is final. Raises ServerError if it contradicts the known status."""
        if not status.is_final:
            return
        with self._lock:
            known = self._statuses.setdefault(start_ts, TxnStatus.final(status.commit_ts))
            if len(self._statuses) > MAX_STATUSES:
                self._statuses.popitem(last=False)
        if (known.state, known.commit_ts) != (status.state, status.commit_ts):
            raise ServerError(
                f"stores contradict each other about transaction {start_ts}: {known.state.value} at {known.commit_ts}, "
                f"and {status.state.value} at {status.commit_ts}"
            )

    def __len__(self) -> int:
        return len(self._statuses)
