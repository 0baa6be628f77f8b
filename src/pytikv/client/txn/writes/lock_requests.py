"""The requests with which a pessimistic transaction locks keys: their timestamps, waits and repetitions.

A call locks its keys at one `for_update_ts`. The store grants a lock only if there is no newer version, so the returned
value is the newest value and stays so while the lock is held. The first attempt uses the last known for_update_ts (at
first start_ts), which saves a request to PD if nobody else writes. If the store reports a newer version, the call gets
a new for_update_ts and requests the missing keys again.

*Waiting.* The store queues a request for at most a second, and for less than `rpc_timeout`, so that its response
arrives in time. The call repeats the request until its own time is over. Before that, the call resolves locks whose
owner shows no sign of life; an owner that was active within `_ALIVE_MS` is left alone. A store names the lock only
after the wait, so the first wait takes only `_FIRST_WAIT_S`: most locks are released by then, and locks of dead clients
are found early. Queues are ordered by start_ts, so repeating a request loses no position. With `wait_s` 0 the call
raises KeyLocked at once, unless the owner is dead. When the time is over, the call raises LockTimeout.

*Giving way.* A store fails whichever transaction closes a cycle of queued requests. So a transaction that must not fail
others queues only for its first lock. It polls for further locks, and raises LockTimeout after `gives_way_after_s`.

*Fair locking* (force-lock mode, single keys): the store grants the lock despite a newer version and returns the
version's timestamp, which becomes the for_update_ts. This saves a round trip, and waiting transactions are served in
order. The prewrite states the for_update_ts of each such lock. If the lock was lost, a late duplicate of its request
may have taken another lock above a foreign write; the store notices the difference and refuses the prewrite. Without
the option `fair_locking`, a call uses this mode for a key where it met a newer version, and locks that key before the
others. Otherwise, on a busy key, a client that has just committed would lock it again before those that wait. Shared
locks never use the mode, and the backend turns the mode off for TiKV before 7.2 (`regions.features`).

The version's timestamp may be one that a store has computed and PD has not reached. Stores commit above every timestamp
that they are sent, so `catch_up` comes before it is sent anywhere. Otherwise commits would get ahead of PD.

A key that was requested in this mode is *always requested in this mode*. The request of a cancelled call stays in the
store's queue, and may get the lock above the transaction's for_update_ts. An ordinary request would find that lock,
check no conflict, and return an old value. All other waiters stand behind such a lock. So with asyncio the request
outlives its call, and the ended transaction releases the key as soon as the response arrives.

Sources: client-go txnkv/transaction/pessimistic.go; TiKV src/storage/txn/actions/acquire_pessimistic_lock.rs. For one
task at a time.
"""

import enum
import math
from collections.abc import Iterable, KeysView, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from pytikv._support.interrupts import ignore_timeout
from pytikv.client.connections import backoff
from pytikv.client.connections.rpcs import KV_PESSIMISTIC_LOCK
from pytikv.client.requests.call import Call
from pytikv.client.requests.contexts import rpc_timeout_s
from pytikv.client.resilience.bulkhead import Bulkhead
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.client.txn.backend.key_errors import key_error, locks_met, refused_entry, user_key
from pytikv.client.txn.locks.decisions import MANAGED_TTL_MS
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.writes.heartbeat import Heartbeat, Heartbeats
from pytikv.errors import CircuitOpen, InvalidArgument, KeyLocked, LockTimeout, Overloaded, ServerError, format_key
from pytikv.observe.telemetry import current_record, status_of
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture, settle_with
from pytikv.settings.client_config import ClientConfig

_ALIVE_MS: Final = 300
_FIRST_WAIT_S: Final = 0.1
_QUICK_S: Final = 0.02
_POLL_S: Final = 0.005
_NO_WAIT: Final = -1
_MARGIN_S: Final = 0.1
_NEWER_VERSION: Final = frozenset((kvrpcpb.WriteConflict.PessimisticRetry, kvrpcpb.WriteConflict.Unknown))
"""Conflicts after which the lock is requested again. TiKV before 6.3 gives no reason."""


class LockSpec(NamedTuple):
    """The options of one lock call. If `wait_s` is None, the call waits until its deadline."""

    wait_s: float | None = None
    returns_values: bool = False
    checks_existence: bool = False
    only_if_exists: bool = False
    is_shared: bool = False
    must_not_exist: bool = False


class LockResult(NamedTuple):
    """Whether a locked key exists, and its value if requested."""

    exists: bool
    value: bytes = b""


class _NewerVersion(Exception):
    """`key` has a version newer than the for_update_ts: use a new for_update_ts. Internal."""

    def __init__(self, key: bytes) -> None:
        super().__init__(key)
        self.key = key


class Acquisition:
    """The state of one call that locks `keys`, across all its requests."""

    def __init__(self, keys: Sequence[bytes], spec: LockSpec, call: Call, now: float) -> None:
        self.keys = keys
        self.spec = spec
        self.call = call
        # The margin leaves time to report who holds the lock.
        until = call.backoffer.deadline - min(_MARGIN_S, (call.backoffer.deadline - now) / 4)
        self.wait_until = until if spec.wait_s is None else min(until, now + spec.wait_s)
        self.store_wait_s = _FIRST_WAIT_S
        """How long the store may queue a request."""
        self.missing = dict.fromkeys(keys)
        self.found: dict[bytes, LockResult] = {}
        self.waits = 0
        """How often another transaction's lock was met."""
        self.contended: set[bytes] = set()
        """The keys of the batches that a store could not lock."""


class LockRequests:
    """The base class of `PessimisticLocks`, which sends the lock requests. It does not know the write buffer."""

    has_heartbeat = True

    def __init__(self, backend: TxnBackend, options: TxnOptions, start_ts: int, begun_s: float) -> None:
        self._backend = backend
        self._wait_slots = WaitSlots.of(backend)
        self._options = options
        self._context = options.write_context()
        self._start_ts = start_ts
        self.begun_s = begun_s
        self._needs_new_ts = False
        self.primary: bytes | None = None
        self.for_update_ts = start_ts
        self._issued_ts = start_ts
        """The newest for_update_ts that came from PD."""
        self.expected: dict[bytes, int] = {}
        """The for_update_ts of locks in force-lock mode, by user key."""
        self._fair_keys: set[bytes] = set()
        """The wire keys that are locked alone and in force-lock mode, from now on."""
        self._locked_at: dict[bytes, int] = {}
        """The timestamp at which each lock was granted, by user key. No version is newer while the lock is held."""
        self._queued_until = 0.0
        """The time until which a store may still have one of this transaction's requests in its queue."""
        self._abandoned: list[tuple[Any, SharedFuture[Any]]] = []
        """The task and the response of each request that has outlived the last call."""
        self.beat: Heartbeat | None = None
        self.gives_way_after_s = math.inf

    async def catch_up(self, call: Call) -> None:
        """If a store chose the for_update_ts, advance it to a timestamp from PD, which may be a cached one."""
        if self.for_update_ts <= self._issued_ts:
            return
        issued_ts = await self._backend.low_resolution_timestamp(math.inf, call.backoffer.deadline)
        if issued_ts < self.for_update_ts:
            issued_ts = await self._backend.timestamp(call.backoffer.deadline)
        self.advance_to(issued_ts)

    def advance_to(self, issued_ts: int) -> None:
        """Take further locks at a timestamp from PD, unless the for_update_ts is newer."""
        self._issued_ts = issued_ts
        self.for_update_ts = max(self.for_update_ts, issued_ts)

    async def _take_all(self, acquisition: Acquisition) -> None:
        if self._options.fair_locking and len(acquisition.keys) == 1:
            self._fair_keys.add(acquisition.keys[0])
        while True:
            if self._needs_new_ts:
                now_ts = await self._backend.timestamp(acquisition.call.backoffer.deadline)
                self.advance_to(now_ts)
                self._needs_new_ts = False
            try:
                await self._take_missing(acquisition)
            except _NewerVersion as met:
                self._needs_new_ts = True
                self._fair_keys.add(met.key)
                if acquisition.spec.wait_s != 0 and self._backend.rt.now() >= acquisition.wait_until:
                    raise LockTimeout("could not lock the keys in time, because others kept writing them") from None
                continue
            return

    async def _take_missing(self, acquisition: Acquisition) -> None:
        if self.primary in acquisition.missing and self.beat is None:
            assert self.primary is not None
            await self._take_keys([self.primary], acquisition)
            self.beat = Heartbeat(self.primary, self._start_ts)
            if self.has_heartbeat:
                Heartbeats.of(self._backend).begin(self.beat)
        if self._fair_keys:
            for key in [key for key in acquisition.missing if key in self._fair_keys]:
                await self._take_keys([key], acquisition)
        if acquisition.missing:
            await self._take_keys(list(acquisition.missing), acquisition)

    async def _take_keys(self, keys: Sequence[bytes], acquisition: Acquisition) -> None:
        await self.catch_up(acquisition.call)
        await for_each_batch(self._backend, keys, acquisition.call, partial(self._take_batch, acquisition), stops=True)

    async def _take_batch(self, acquisition: Acquisition, region: Any, batch: Sequence[bytes], call: Call) -> None:
        """Lock keys of one region. Record a lock wait if a lock was met or the response took long."""
        began, waited, status = self._backend.rt.now(), acquisition.waits, "ok"
        try:
            await self._send_batch(region, batch, acquisition, call)
        except BaseException as error:
            status = status_of(error)
            raise
        finally:
            record = current_record()
            if record is not None:
                ended = self._backend.rt.now()
                if acquisition.waits > waited or ended - began >= _QUICK_S:
                    record.step("lock_wait", "pessimistic", began, ended, status)

    async def _send_batch(self, region: Any, batch: Sequence[bytes], acquisition: Acquisition, call: Call) -> None:
        rt, holder = self._backend.rt, object()
        polls_until = rt.now() + self.gives_way_after_s
        try:
            channel = self._choose_channel(holder, batch, acquisition)
            while True:
                sent_at = rt.now()
                errors = await self._ask_within_limits(region, batch, acquisition, call, holder, channel)
                if not errors:
                    return
                acquisition.contended.update(batch)
                last_channel, channel = channel, self._choose_channel(holder, batch, acquisition)
                wait_s = await self._on_errors(errors, acquisition, call)
                is_quick = rt.now() - sent_at < _QUICK_S
                if wait_s and self._must_poll():
                    if sent_at >= polls_until:
                        self._raise_locked(locks_met(errors)[0], acquisition.spec)
                    await rt.sleep(_POLL_S)
                elif wait_s and (
                    channel is WaitChannel.NOWHERE or (is_quick and last_channel is not WaitChannel.NOWHERE)
                ):
                    # The store may not queue the request, or did not, so the client waits instead.
                    reason = f"locked by {locks_met(errors)[0].lock_version}"
                    await call.backoffer.backoff(backoff.TXN_LOCK, reason, at_most_s=wait_s)
        except InvalidArgument as error:
            raise refused_entry(error, [(key, len(key)) for key in batch], self._backend.codec) from error
        finally:
            self._wait_slots.leave(holder)

    def _must_poll(self) -> bool:
        return self.gives_way_after_s < math.inf and bool(self._locked_at)

    def _choose_channel(self, holder: object, batch: Sequence[bytes], acquisition: Acquisition) -> WaitChannel:
        if batch[0] in acquisition.contended:
            self._wait_slots.note_contended(holder, map(self._backend.codec.decode_key, batch))
        if self._wait_slots.pool.try_enter(holder):
            return WaitChannel.POOL
        return self._step_aside(holder, batch)

    def _step_aside(self, holder: object, batch: Sequence[bytes]) -> WaitChannel:
        wanted = map(self._backend.codec.decode_key, batch)
        return self._wait_slots.step_aside(holder, wanted, self._locked_at.keys())

    async def _ask_within_limits(
        self,
        region: Any,
        batch: Sequence[bytes],
        acquisition: Acquisition,
        call: Call,
        holder: object,
        channel: WaitChannel,
    ) -> Sequence[kvrpcpb.KeyError]:
        """Like `_ask`. If waiters for a contended key have filled the bulkhead, ask again on the side channel."""
        try:
            return await self._ask(region, batch, acquisition, call, channel)
        except Overloaded as error:
            if channel is WaitChannel.SIDE or not self._is_over_limit(error, call):
                raise
            if self._step_aside(holder, batch) is not WaitChannel.SIDE:
                raise
        return await self._ask(region, batch, acquisition, call, WaitChannel.SIDE)

    def _is_over_limit(self, error: Overloaded, call: Call) -> bool:
        """Return True if `error` comes from a concurrency limit, not a circuit breaker, and `call` has time left."""
        return not isinstance(error, CircuitOpen) and self._backend.rt.now() < call.backoffer.deadline

    async def _ask(
        self, region: Any, batch: Sequence[bytes], acquisition: Acquisition, call: Call, channel: WaitChannel
    ) -> Sequence[kvrpcpb.KeyError]:
        """Request the locks once. Note them if they are granted, otherwise return the store's errors."""
        request = self._request(batch, acquisition, may_queue=channel is not WaitChannel.NOWHERE)
        queued_until = self._backend.rt.now() + request.wait_timeout / 1000 + _MARGIN_S
        self._queued_until = max(self._queued_until, queued_until)
        call.uses_side_channel = channel is WaitChannel.SIDE
        try:
            response: kvrpcpb.PessimisticLockResponse = await self._send(region, request, call)
        finally:
            call.uses_side_channel = False
        if response.errors:
            return response.errors
        self._read(request, response, acquisition)
        return ()

    async def _send(self, region: Any, request: kvrpcpb.PessimisticLockRequest, call: Call) -> Any:
        """Send a lock request. With asyncio, a force-lock request gets its own task, to survive cancellation."""
        rt = self._backend.rt
        send = partial(self._backend.send, KV_PESSIMISTIC_LOCK, region, request, call, self._context)
        if rt.exclusive_connections or request.wake_up_mode != kvrpcpb.WakeUpModeForceLock:
            return await send()
        response: SharedFuture[Any] = SharedFuture()
        task = rt.spawn(settle_with(response, send), name="pessimistic lock")
        try:
            # The limit is for a task that the client's close cancels before its first step.
            with ignore_timeout():
                await rt.wait(response, call.backoffer.deadline + _MARGIN_S)
        finally:
            if not response.done():
                self._abandoned.append((task, response))
        if not response.done():
            raise call.backoffer.exhausted()
        return response.result()

    def _request(
        self, batch: Sequence[bytes], acquisition: Acquisition, may_queue: bool
    ) -> kvrpcpb.PessimisticLockRequest:
        spec, now = acquisition.spec, self._backend.rt.now()
        is_fair = len(batch) == 1 and batch[0] in self._fair_keys and not spec.is_shared
        elapsed_ms = int((now - self.begun_s) * 1000)
        waits = spec.wait_s != 0 and not self._must_poll()
        request = kvrpcpb.PessimisticLockRequest(
            primary_lock=self.primary or b"",
            start_version=self._start_ts,
            lock_ttl=(self._options.lock_ttl_ms or MANAGED_TTL_MS) + elapsed_ms,
            for_update_ts=self.for_update_ts,
            is_first_lock=len(acquisition.keys) == 1 and self.beat is None,
            wait_timeout=self._store_wait_ms(acquisition, now, may_queue) if waits else _NO_WAIT,
            return_values=spec.returns_values or spec.only_if_exists,
            # The prewrite keeps this value, and may need it to be 0 (`CommitParams.makes_readers_wait`).
            min_commit_ts=0 if self._options.isolation == "serializable" else self.for_update_ts + 1,
            check_existence=spec.checks_existence,
            lock_only_if_exists=spec.only_if_exists,
            wake_up_mode=kvrpcpb.WakeUpModeForceLock if is_fair else kvrpcpb.WakeUpModeNormal,
        )
        op = kvrpcpb.SharedPessimisticLock if spec.is_shared else kvrpcpb.PessimisticLock
        assertion = kvrpcpb.NotExist if spec.must_not_exist else kvrpcpb.Assertion.Value("None")
        for key in batch:
            request.mutations.add(op=op, key=key, assertion=assertion)
        return request

    def _store_wait_ms(self, acquisition: Acquisition, now: float, may_queue: bool) -> int:
        """Return how long the store may queue the request. Its response must arrive before `rpc_timeout`."""
        # The shortest wait still lets the store look for a deadlock.
        most_s = min(acquisition.store_wait_s if may_queue else 0, rpc_timeout_s(self._backend.config) / 2)
        return max(1, int(min(acquisition.wait_until - now, most_s) * 1000))

    def _read(
        self,
        request: kvrpcpb.PessimisticLockRequest,
        response: kvrpcpb.PessimisticLockResponse,
        acquisition: Acquisition,
    ) -> None:
        keys = [mutation.key for mutation in request.mutations]
        if response.results:
            if len(response.results) != len(keys):
                raise ServerError(f"the store returned {len(response.results)} results for {len(keys)} locks")
            self._read_result(keys[0], request.for_update_ts, response.results[0], acquisition)
        elif request.return_values or request.check_existence:
            values = response.values if request.return_values else [b""] * len(keys)
            if not len(keys) == len(values) == len(response.not_founds):
                raise ServerError("the store's response to a lock request does not match its keys")
            for key, value, is_absent in zip(keys, values, response.not_founds, strict=True):
                acquisition.found[key] = LockResult(not is_absent, value)
        for key in keys:
            acquisition.missing.pop(key, None)
            user_key = self._backend.codec.decode_key(key)
            self._locked_at[user_key] = self.expected.get(user_key, request.for_update_ts)

    def _read_result(
        self, key: bytes, for_update_ts: int, result: kvrpcpb.PessimisticLockKeyResult, acquisition: Acquisition
    ) -> None:
        conflict_ts = result.locked_with_conflict_ts
        self.for_update_ts = max(self.for_update_ts, conflict_ts)
        # With `only_if_exists`, the store does not lock a missing key.
        if result.existence or not acquisition.spec.only_if_exists:
            self.expected[self._backend.codec.decode_key(key)] = conflict_ts or for_update_ts
        if acquisition.spec.returns_values or acquisition.spec.checks_existence or conflict_ts:
            acquisition.found[key] = LockResult(result.existence, result.value)

    async def _on_errors(self, errors: Sequence[kvrpcpb.KeyError], acquisition: Acquisition, call: Call) -> float:
        """Resolve the locks that were met. Return the longest time to wait for those that remain, or 0 if none does.

        Raises _NewerVersion, KeyLocked, LockTimeout, and the store's other errors.
        """
        for error in errors:
            if error.HasField("conflict") and error.conflict.reason in _NEWER_VERSION:
                raise _NewerVersion(error.conflict.key)
            if not error.HasField("locked"):
                raise key_error(error, self._backend.codec, self._start_ts)
        locks = locks_met(errors)
        acquisition.waits += 1
        silent = [lock for lock in locks if not 0 < lock.duration_to_last_update_ms < _ALIVE_MS]
        wait_ms = 1 if len(silent) < len(locks) else 0
        if silent:
            wait_ms = max(wait_ms, await self._resolve(silent, acquisition.spec, call))
        if wait_ms == 0:
            return 0
        acquisition.store_wait_s = math.inf
        now = self._backend.rt.now()
        if now >= acquisition.wait_until:
            self._raise_locked(locks[0], acquisition.spec)
        return min(wait_ms / 1000, acquisition.wait_until - now)

    async def _resolve(self, locks: Sequence[kvrpcpb.LockInfo], spec: LockSpec, call: Call) -> int:
        """Remove the locks of transactions that have ended. Return the milliseconds to wait for the others, or 0."""
        resolver = LockResolver.of(self._backend)
        # A call that does not wait cannot cause a deadlock.
        is_held = None if spec.wait_s == 0 else self._is_held
        try:
            return await resolver.resolve_for_write(locks, 0, call, resolve_pessimistic_region=True, is_held=is_held)
        except Overloaded as error:
            if not self._is_over_limit(error, call):
                raise
            # The owners count as alive until the check after the next wait.
            return _ALIVE_MS

    def _is_held(self, wire_key: bytes) -> bool:
        return user_key(wire_key, self._backend.codec) in self._locked_at

    def _raise_locked(self, lock: kvrpcpb.LockInfo, spec: LockSpec) -> NoReturn:
        key = self._backend.codec.decode_key(lock.key)
        holder = f"key {format_key(key)} is locked by transaction {lock.lock_version}"
        if spec.wait_s == 0:
            raise KeyLocked(f"{holder}, and wait=0 was given", key=key, lock_ts=lock.lock_version)
        raise LockTimeout(f"timed out while waiting for a lock: {holder}", key=key, lock_ts=lock.lock_version)


# --- wait slots -------------------------------------------------------------------------------------------------------
# Decides where a lock request waits, so that the client's limits never block a lock's owner behind its waiters.
#
# A request that waits at a store occupies a connection and a slot of the bulkhead. So waiting requests may use only
# half of each. The other requests cannot wait in the client instead: a store finds a deadlock only among the requests
# in its queues, and forgets a wait when it ends (TiKV src/server/lock_manager/waiter_manager.rs). They use a side
# channel (`connections.side_channels`), which no limit counts.
#
# Only transactions that want or hold a *contended* key may use the side channel. That is a key at which a running call
# of this client has met another transaction. So the limits still refuse new calls to a store that is merely slow.

MAX_SIDE_REQUESTS: Final = 10_000
_PD_STREAMS: Final = 3  # for timestamps, regions and resource groups; each may keep a connection


class WaitChannel(enum.Enum):
    """Where a lock request waits."""

    POOL = "on a connection of the pool, within the limits"
    SIDE = "on the side channel"
    NOWHERE = "nowhere: the store is asked to respond at once"


def max_waiters_in_pool(config: ClientConfig) -> int:
    """Return how many lock requests may wait within the limits of a client."""
    tightest = max(0, config.max_connections - _PD_STREAMS)
    if config.bulkhead is not None:
        tightest = min(tightest, config.bulkhead.max_in_flight)
    return tightest // 2


class WaitSlots:
    """The slots in which one client's lock requests may wait, and its contended user keys. Thread-safe.

    A *holder* is any object that identifies the requests for one batch of keys. It must call `leave` in the end.
    """

    def __init__(self, backend: TxnBackend) -> None:
        self.pool = Bulkhead(backend.rt, max_waiters_in_pool(backend.config), max_queue=0, max_queue_s=0.0)
        self.side = Bulkhead(backend.rt, MAX_SIDE_REQUESTS, max_queue=0, max_queue_s=0.0)
        self._lock = mutex()
        self._keys_of: dict[object, set[bytes]] = {}
        self._waiters_at: dict[bytes, set[object]] = {}

    @classmethod
    def of(cls, backend: TxnBackend) -> WaitSlots:
        """Return the instance that all views of this connection share."""
        return shared_service(backend, cls, cls)

    def note_contended(self, holder: object, keys: Iterable[bytes]) -> None:
        """Count keys as contended until `holder` leaves."""
        with self._lock:
            for key in keys:
                self._keys_of.setdefault(holder, set()).add(key)
                self._waiters_at.setdefault(key, set()).add(holder)

    def step_aside(self, holder: object, wanted: Iterable[bytes], held: KeysView[bytes]) -> WaitChannel:
        """Choose the channel for a request for the keys `wanted` when the pool is full.

        `held` has the keys that the request's transaction has already locked.
        """
        self.pool.leave(holder)
        with self._lock:
            contended = self._waiters_at.keys()
            is_unrelated = contended.isdisjoint(wanted) and contended.isdisjoint(held)
        if is_unrelated or not self.side.try_enter(holder):
            return WaitChannel.NOWHERE
        return WaitChannel.SIDE

    def leave(self, holder: object) -> None:
        """Free the slot of `holder`, and forget its contended keys."""
        self.pool.leave(holder)
        self.side.leave(holder)
        if holder not in self._keys_of:
            return
        with self._lock:
            for key in self._keys_of.pop(holder):
                waiters = self._waiters_at.pop(key, set())
                waiters.discard(holder)
                if waiters:
                    self._waiters_at[key] = waiters
