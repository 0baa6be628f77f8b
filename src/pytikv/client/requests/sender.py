"""Sends one request to one region until it gets a response or the call ends.

    choose a replica -> channel -> send -> region error? -> verdict -> wait -> update the caches -> again

`replica_selector` chooses the replicas, and `requests.failures` handles what goes wrong. Most reads and raw writes need
none of this: `requests.remote_view` asks the leader, and only a failure comes here.

Reads that may use any replica are measured (`read_times`), so that they leave a slow store. They may also be hedged
(`hedge_after_ms`): if the first replica takes long, a second replica is asked too.

`send` raises `RegionStale` if the caller must locate its keys again; the wait for this is already over.

Every request follows a moved leader, even if the old leader never responds. PD is asked for the leader while a long
attempt waits (`Patience`, `_ask_again`), and after a call has given up (`on_given_up`).

Limits: `MAX_ATTEMPTS` attempts per replica, the call's deadline, and `attempt_time` for each RPC. Requests of
background jobs also wait for a slot (`background_limits`).
"""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import current_context
from pytikv.client.connections.backoff import Backoffer, RetryRules
from pytikv.client.connections.middleware import AnyChannel, AnyPool
from pytikv.client.connections.rpcs import KV_TXN_HEART_BEAT, RAW_COMPARE_AND_SWAP, RAW_COPROCESSOR, Kind, Rpc
from pytikv.client.connections.side_channels import SideChannel
from pytikv.client.connections.slots import Owner
from pytikv.client.regions.cache import CachedRegion, Route
from pytikv.client.regions.replica_selector import Choice, Health, ReadAs, ReplicaSelector, StoreView, is_tiflash
from pytikv.client.regions.stores import CachedStore
from pytikv.client.requests.attempt_time import LONG_AND_REPEATABLE, attempt_deadline, second_replica_delay_s
from pytikv.client.requests.background_limits import current_limits
from pytikv.client.requests.call import Asked, Call, RegionStale, Request, RpcResult, response_in
from pytikv.client.requests.cluster import Cluster
from pytikv.client.requests.contexts import NO_EXTRA, ContextMaker, Extra
from pytikv.client.requests.failures import FailureHandler
from pytikv.client.requests.read_times import ReadTimes
from pytikv.client.resilience.admission import StillQueued
from pytikv.client.resilience.hedging import Hedger, race
from pytikv.errors import ConnectionFailed, TikvError
from pytikv.observe.telemetry import CallRecord, current_record
from pytikv.rt.tracebacks import to_keep
from pytikv.settings.client_config import ClientConfig, ReplicaRead
from pytikv.wire.batch_commands import Tell
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.progress import Leeway

__all__ = ["Call", "RegionStale", "RequestSender"]


_LOOK_EVERY_S: Final = 0.1
_MOVED: Final = "no response, and PD names another leader"
# Each request needs these. Looking up a member of an enum is slow.
_READ: Final = Kind.READ
_PUT: Final = Kind.PUT
_TXN: Final = Kind.TXN


class RequestSender(FailureHandler):
    """Sends requests to regions with one set of options, and retries until a response arrives or the call ends."""

    def __init__(self, cluster: Cluster, config: ClientConfig, contexts: ContextMaker) -> None:
        super().__init__(cluster, config)
        self._rules = RetryRules.of(config.retry, cluster.guards.budget if cluster.guards is not None else None)
        self._hedger = cluster.hedger
        # Hedged reads may use another replica while the leader's store has problems.
        is_hedged = cluster.hedger is not None and config.replica_read == "leader"
        self._usual_policy: ReplicaRead = "prefer_leader" if is_hedged else config.replica_read
        self._contexts = contexts
        self._times = ReadTimes(cluster.rt, cluster.connections, contexts)

    def use_pool(self, pool: AnyPool) -> None:
        self._pool = pool

    def call(self, deadline: float) -> Call:
        """Return the state of a new call that ends at `deadline`."""
        call = Call(Backoffer(self._rt, deadline, self._rules))
        context = current_context()
        if context is not None:
            call.context, call.needs_own_stream = context, context.user_token is not None
        return call

    async def send(self, rpc: Rpc, region: CachedRegion, body: bytes, call: Call, extra: Extra = NO_EXTRA) -> bytes:
        """Send a request without its context to `region`, and return the response's bytes without region errors.

        Raises RegionStale, or the TikvError that ends the call.
        """
        request = Request(rpc, region, body, call, extra, self._is_for_leader(rpc, extra))
        asked: Asked | None = None
        if call.handed_over is not None:
            _, asked, request.waited_s, request.way = call.handed_over
            request.sent_at = self._rt.now() - request.waited_s
            call.handed_over = None
        leader = region.leader
        try:
            if asked is None and request.is_for_leader and self._rt.now() < leader.store.sound_until:
                # In the usual case the leader is known and healthy, so no replica has to be chosen.
                asked = leader.peer, await self._ask(request, leader)
            data = None if asked is None else response_in(rpc, asked[1])
            if data is None:
                data = await self._persist(request, asked)
        except TikvError as error:
            call.settle(error)
            raise
        if rpc.kind is _TXN:
            call.explained = call.lost
        elif call.late_stores and rpc.kind is _PUT:
            self._discard_late_copies(request)
        return data

    async def post(self, rpc: Rpc, region: CachedRegion, body: bytes, call: Call, extra: Extra, tell: Tell) -> bool:
        """Send a request to the region's leader once, without waiting for the response, which `tell` gets.

        Returns False, and sends nothing, if this is not possible now.
        """
        leader, now = region.leader, self._rt.now()
        if now >= leader.store.sound_until or call.needs_own_stream:
            return False
        deadline = now + self._config.rpc_timeout
        context = self._contexts.make(region.meta, leader, deadline - now, extra, call.context)
        try:
            channel = await self._pool.channel(leader.store.way, deadline)
        except ConnectionFailed, StillQueued:
            return False
        return channel.post(rpc.slot, context + body, deadline, tell)

    async def _persist(self, request: Request, asked: Asked | None) -> bytes:
        """Handle failures and ask replicas until one responds."""
        selector = request.selector = self._selector(request)
        if asked is not None:
            selector.asked(asked[0])
        while True:
            if asked is not None:
                await self._on_failure(request, *asked)
            asked = await self._ask_next(request)
            data = response_in(request.rpc, asked[1])
            if data is not None:
                return data

    def _is_for_leader(self, rpc: Rpc, extra: Extra) -> bool:
        """Return whether only the leader may serve a request."""
        if rpc.kind is not _READ or rpc.only_leader:
            return True
        policy = extra.replica_read or self._usual_policy
        return policy == "leader" and not extra.is_stale_read

    # --- one attempt --------------------------------------------------------------------------------------------------

    async def _ask_next(self, request: Request) -> Asked:
        """Choose a replica and ask it."""
        choice = request.selector.next()
        if choice is None:
            raise await self._relocation(request, "all replicas have been tried")
        if not request.is_for_leader:
            if (record := current_record()) is not None:
                self._record_diversion(record, request, choice)
            if self._hedger is not None:
                return await self._ask_twice(self._hedger, request, choice)
            delay_s = second_replica_delay_s(request, self._rt.now(), self._config.rpc_timeout)
            if delay_s is not None:
                return await self._ask_another_after(delay_s, request, choice)
        return await self._ask_replica(request, choice)

    def _record_diversion(self, record: CallRecord, request: Request, choice: Choice) -> None:
        peer = request.selector.avoided(choice)
        if peer is not None:
            store, now = self._stores.entry(peer.store_id), self._rt.now()
            is_slow = self._view(store.id).health is Health.SLOW and not store.forwarder
            record.step("divert", "slow" if is_slow else "unreachable", now, now, "ok", store.address)

    async def _ask_replica(self, request: Request, choice: Choice, *, is_dedicated: bool = False) -> Asked:
        """Ask a replica once."""
        route = request.region.route_to(choice.peer.store_id)
        if route is None:
            return choice.peer, None
        if self._rt.now() >= route.store.sound_until and not await self._is_usable(request, choice):
            return choice.peer, None
        region, read_as, began = request.region, choice.read_as, self._rt.now()
        result = await self._ask(request, route, read_as, is_dedicated)
        data = response_in(request.rpc, result)
        if data is None:
            return choice.peer, result
        # Only the leader serves such a request, so a response confirms the leader.
        if read_as is ReadAs.LEADER and (route is not region.leader or not region.valid):
            self._regions.confirm_leader(region, choice.peer, self._rt.now())
        if not request.is_for_leader and len(region.routes) > 1:
            self._times.on_response(request, route, read_as, began, len(data))
        return choice.peer, result

    def _ask(
        self, request: Request, route: Route, read_as: ReadAs = ReadAs.LEADER, is_dedicated: bool = False
    ) -> Coroutine[Any, Any, RpcResult]:
        """Send a request to one replica once. `is_dedicated`: over a dedicated connection."""
        ask: Callable[[Request, Route, ReadAs, bool], Coroutine[Any, Any, RpcResult]] = self._ask_now
        if route.store.id in request.call.late_stores:
            ask = self._ask_again
        elif request.rpc.name in LONG_AND_REPEATABLE and read_as is ReadAs.LEADER:
            ask = self._ask_patiently
        limits = current_limits.get()
        if limits is None:
            return ask(request, route, read_as, is_dedicated)
        send = partial(ask, request, route, read_as, is_dedicated)
        return limits.run(request.region.id, route.store.id, request.call.backoffer, send)

    async def _ask_now(self, request: Request, route: Route, read_as: ReadAs, is_dedicated: bool) -> RpcResult:
        rpc, call, store = request.rpc, request.call, route.store
        while True:
            now = request.sent_at = self._rt.now()
            deadline = attempt_deadline(request, store.id, now, self._config.rpc_timeout)
            if deadline <= now:
                raise call.backoffer.exhausted()
            is_retry = call.lost > call.explained
            context = self._contexts.make(
                request.region.meta, route, deadline - now, request.extra, call.context, read_as, is_retry
            )
            data = context + request.body
            try:
                if call.prepare is not None:
                    data += await call.prepare(store.id, deadline)
                way = request.way = store.way
                if is_dedicated:
                    return await self._ask_alone(request, way, data, deadline)
                if call.uses_side_channel:
                    answer = await self._ask_aside(request, way, data, deadline)
                elif rpc.slot and not call.needs_own_stream:
                    channel = await self._pool.channel(way, deadline)
                    answer = await channel.batch(rpc.slot, data, deadline, (now, call.backoffer.deadline))
                else:
                    # TiKV forwards this RPC only within BatchCommands. A forwarder would run the unary call itself.
                    channel = await self._pool.channel(store.address if rpc is RAW_COPROCESSOR else way, deadline)
                    attempt = _unary(channel, request, data, deadline)
                    if rpc is RAW_COMPARE_AND_SWAP:
                        # Only the request itself is cut short: a swap that is still connecting may go to a new leader.
                        answer = await self._while_leading(request, route, attempt)
                    else:
                        answer = await attempt
            except (RpcError, ConnectionFailed) as error:
                request.waited_s = self._rt.now() - now
                return to_keep(error)
            except StillQueued:
                if self._rt.now() >= call.backoffer.deadline:
                    raise
                # Queue again, because `rpc_timeout` limits the store, not the client's queue.
                continue
            except self._rt.Cancelled:
                self.on_given_up(request.region, store)
                raise
            if store.failures:
                self._stores.mark_alive(store.id)
            return answer

    async def _ask_patiently(self, request: Request, route: Route, read_as: ReadAs, is_dedicated: bool) -> RpcResult:
        """Ask the leader, and wait beyond `rpc_timeout` unless PD names another leader or the way has failed."""
        try:
            return await self._while_leading(request, route, self._ask_now(request, route, read_as, is_dedicated))
        except RpcError as error:
            return to_keep(error)

    async def _while_leading[T](self, request: Request, route: Route, attempt: Coroutine[Any, Any, T]) -> T:
        """Await an attempt at the leader. If `Patience` ends it, raise the RpcError of a lost response."""
        patience = Patience(self, request.region, route, self._rt.now())
        try:
            return await self._rt.with_deadline(attempt, patience.until, patience.extend)
        except TimeoutError as error:
            pass_interrupt()
            if isinstance(error, TikvError):
                raise
        raise patience.error()

    async def _ask_again(self, request: Request, route: Route, read_as: ReadAs, is_dedicated: bool) -> RpcResult:
        """Ask a store that was late before, and wait for as long as it is alive and leads the region."""
        attempt = self._ask_now(request, route, read_as, is_dedicated)
        watch = partial(self._watch, request.region, route.store)
        return (await race(self._rt, attempt, watch, 0.0, lambda _: True))[0]

    async def _watch(self, region: CachedRegion, store: CachedStore) -> RpcResult:
        """Check a store once in each `rpc_timeout`. Return the error of an attempt that is not worth waiting for."""
        address, way = store.address, store.way
        while True:
            until = self._rt.now() + self._config.rpc_timeout
            is_alive = await self._pool.shows_life(way, until)
            await self._rt.sleep(max(0.0, until - self._rt.now()))
            if not is_alive:
                return RpcError(Status.DEADLINE_EXCEEDED, "no response, not even to a health check")
            if not await self._still_leads(region, store.id, address):
                return RpcError(Status.DEADLINE_EXCEEDED, _MOVED)

    async def _still_leads(self, region: CachedRegion, store_id: int, address: str) -> bool:
        """Return whether the store at `address` leads the region. True while PD is down, because nobody knows more."""
        deadline = self._rt.now() + self._config.rpc_timeout
        try:
            if (await self._stores.resolve(store_id, deadline)).address != address:
                return False
            return await self._loader.leading_store(region, deadline) in (store_id, None)
        except TikvError:
            return True

    async def _ask_aside(self, request: Request, way: str, data: bytes, deadline: float) -> bytes:
        channel = await self._pool.side_channel(way, deadline)
        if request.call.needs_own_stream:
            return await _unary(channel, request, data, deadline)
        return await channel.batch(request.rpc.slot, data, deadline, _leeway(request))

    async def _ask_alone(self, request: Request, way: str, data: bytes, deadline: float) -> bytes:
        # This variable keeps the owner alive until the channel is closed.
        owner = Owner()
        channel: Any = await self._pool.open_dedicated(way, deadline, owner)  # each kind of pool closes its own kind
        try:
            return await _unary(channel, request, data, deadline)
        finally:
            self._pool.close_dedicated(channel)

    async def _ask_another_after(self, delay_s: float, request: Request, choice: Choice) -> Asked:
        """Send a read to a replica, and after `delay_s` to a second replica too.

        Return the replica that responded first.
        """

        def second() -> Coroutine[Any, Any, Asked] | None:
            other = request.selector.other(choice.peer)
            return None if other is None else self._ask_replica(request, other)

        first = self._ask_replica(request, choice)
        return (await race(self._rt, first, second, delay_s, request.is_served))[0]

    async def _ask_twice(self, hedger: Hedger, request: Request, choice: Choice) -> Asked:
        """Send a read to a replica, and to a second replica if the first takes long.

        Return the replica that responded first.
        """
        address, method = self._stores.entry(choice.peer.store_id).address, request.rpc.name
        began = self._rt.now()
        first = self._ask_replica(request, choice)
        delay_s = hedger.begin(address, method)
        hedge_began, is_hedged, other = 0.0, False, choice

        def second() -> Coroutine[Any, Any, Asked] | None:
            nonlocal hedge_began, is_hedged, other
            if (route := request.region.route_to(choice.peer.store_id)) is not None:
                self._times.on_late(request, route, choice.read_as)
            if not hedger.withdraw():
                return None
            hedge_began, is_hedged = self._rt.now(), True
            other = request.selector.other(choice.peer) or choice
            # Without another replica, use a dedicated connection, because the first connection may be the problem.
            return self._ask_replica(request, other, is_dedicated=other is choice)

        if delay_s is None:
            asked, is_second = await first, False
        else:
            asked, is_second = await race(self._rt, first, second, delay_s, request.is_served)
        now = self._rt.now()
        hedger.note(address, method, now - began)
        record = current_record()
        if record is not None and is_hedged:
            store = self._stores.entry(other.peer.store_id)
            record.step("hedge", "won" if is_second else "lost", hedge_began, now, "ok", store.address)
        return asked

    # --- replicas -----------------------------------------------------------------------------------------------------

    def _selector(self, request: Request) -> ReplicaSelector:
        region, extra = request.region, request.extra
        leader = region.leader.peer
        if request.is_for_leader:
            return ReplicaSelector(region.meta, leader, self._view)
        policy = extra.replica_read or self._usual_policy
        if policy == "leader":
            # A stale read may use any replica.
            policy = "mixed"
        return ReplicaSelector(
            region.meta,
            leader,
            self._view,
            policy=policy,
            labels=self._config.match_labels,
            rotation=self._rt.rng.randrange(1 << 16),
            is_stale_read=extra.is_stale_read,
        )

    def _view(self, store_id: int) -> StoreView:
        store = self._stores.entry(store_id)
        now = self._rt.now()
        if store.forwarder:
            self._stores.recheck_soon(store)
        return store.view(now, is_refusing=self._guards is not None and self._guards.is_refusing(store.address, now))

    async def _is_usable(self, request: Request, choice: Choice) -> bool:
        """Return False if a store has left the cluster, or is down while others can serve. Finds its address."""
        call, deadline = request.call, request.call.backoffer.deadline
        store = await self._stores.resolve(choice.peer.store_id, deadline)
        # A new store was chosen before its labels were known.
        if not store.address or is_tiflash(store.labels):
            return False
        if store.is_doubted:
            self._stores.settle_doubt(store, has_alternative=len(request.region.meta.peers) > 1)
        is_first = request.selector.attempts(choice.peer) == 1
        # The present way has just failed, so a request that has no better replica waits for the next way.
        if store.search is not None and (
            not is_first or (store.failures and not request.selector.has_other(choice.peer))
        ):
            await self._stores.wait_for_way(store, deadline)
        is_suspect = store.needs_probe(self._rt.now()) and is_first
        # A health check of a suspect store is cheaper than a request that hangs. The check is skipped if the region has
        # no other replica, or a circuit breaker already tests the store.
        if not is_suspect or len(request.region.meta.peers) == 1:
            return True
        if self._guards is not None and self._guards.is_probing(store.address):
            return True
        if request.selector.has_other(choice.peer):
            self._stores.probe_soon(store.id)
            return False
        # The check would wait behind the very writes that have made the store a suspect.
        if request.rpc is KV_TXN_HEART_BEAT:
            return True
        if not await self._stores.probe(store.id, deadline):
            call.backoffer.note(f"store {store.id} at {store.address} does not answer")
            return False
        return True


class Patience:
    """Decides how long an attempt at the leader may go on after `rpc_timeout`. For `Runtime.with_deadline`."""

    __slots__ = ("_began", "_region", "_route", "_search_at", "_sender", "until", "way")

    def __init__(self, sender: RequestSender, region: CachedRegion, route: Route, now: float) -> None:
        self._sender = sender
        self._region = region
        self._route = route
        self._began = self._search_at = now
        self.way = route.store.way
        self.until = now + sender._config.rpc_timeout

    def extend(self) -> float | None:
        """Return when to look again, or None if PD names another leader or the way has failed."""
        sender, region, store = self._sender, self._region, self._route.store
        if store.forwarder and store.way != self.way:
            return None
        now = sender._rt.now()
        if now >= self._search_at:
            self._search_at = now + sender._config.rpc_timeout
            sender.look_for_way(region, self._route.peer)
        if region.named is not None and region.named[0] >= self._began and region.named[1] != store.id:
            return None
        sender._loader.check_leader_soon(region)
        return now + _LOOK_EVERY_S

    def error(self) -> RpcError:
        """Return the result of an attempt that `extend` has ended."""
        is_same_way = self._route.store.way == self.way
        return RpcError(
            Status.DEADLINE_EXCEEDED,
            _MOVED if is_same_way else "no response, and the route to the store has changed since the request was sent",
        )


def _leeway(request: Request) -> Leeway:
    return request.sent_at, request.call.backoffer.deadline


def _unary(
    channel: AnyChannel | SideChannel, request: Request, data: bytes, deadline: float
) -> Coroutine[Any, Any, bytes]:
    call = request.call
    return channel.unary(
        request.rpc.path,
        data,
        deadline=deadline,
        metadata=call.metadata,
        max_bytes=call.max_response_bytes,
        leeway=_leeway(request),
    )
