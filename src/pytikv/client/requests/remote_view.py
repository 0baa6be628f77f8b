"""The common base of the raw and transactional backends for a cluster, with the fast path of requests.

The fast path serves requests for one key, the batch reads and scans that lie in one region, and the writes of
transactions. Usually the region is in the cache and the leader's store is healthy. Then a request is one look-up, one
concatenation, one command on a channel, and a check of the response's first byte. The encoded context is cached with
the route to the leader. With ambient settings (`pytikv.deadline`, `pytikv.context`, a service class), the context is
encoded for the call.

In all other cases, `requests.sender` takes over with the result so far (`Call.handed_over`), so that the outcome of a
write stays known and no request is repeated without need. A call with a user token starts there, because it needs its
own request with metadata.

Only the fast path shares requests among concurrent calls (`shared_requests`). A call that has failed goes on alone.
"""

from collections.abc import Callable, Coroutine, Sequence
from functools import cached_property
from typing import Any, Final, overload

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import Ambient, current_context, end_of_call, stored_ambient
from pytikv.client.connections.backoff import TIKV_RPC
from pytikv.client.connections.middleware import AnyChannel, AnyPool
from pytikv.client.connections.rpcs import Rpc
from pytikv.client.regions.cache import CachedRegion
from pytikv.client.requests.background_limits import current_limits
from pytikv.client.requests.by_region import RegionMap
from pytikv.client.requests.call import Call, FailedAttempt, RegionStale, RpcResult, response_in
from pytikv.client.requests.cluster import Cluster
from pytikv.client.requests.contexts import NO_EXTRA, ContextMaker, Extra
from pytikv.client.requests.peek import peek
from pytikv.client.requests.sender import Patience, RequestSender
from pytikv.client.resilience.admission import StillQueued
from pytikv.codec import memcomparable
from pytikv.codec.api import KeyCodec
from pytikv.errors import ConnectionFailed, TikvError
from pytikv.observe.state import ClusterStats
from pytikv.rt.tracebacks import to_keep
from pytikv.settings.client_config import ClientConfig
from pytikv.wire.errors import RpcError
from pytikv.wire.shared_commands import Kind

_NOTHING: Final = Ambient()


class RemoteView:
    """The base of the backends for a cluster. Views of a cluster with different options share its state."""

    def __init__(self, cluster: Cluster, config: ClientConfig, codec: KeyCodec) -> None:
        if config.api_version is None:
            config = config.replace(api_version=codec.api_version or 1)
        self.rt = cluster.rt
        self.config = config
        self._cluster = cluster
        self.codec = codec
        contexts = ContextMaker(config, codec, cluster.cluster_id)
        self._sender = RequestSender(cluster, config, contexts)
        self._map = RegionMap(cluster.rt, codec, cluster.regions, cluster.locator)
        # Direct references for the fast path.
        self._now = cluster.rt.now
        # The time of a service class can change at any time, so it is treated like an ambient setting.
        self._ambient = stored_ambient if config.service_class is None else _always_ambient
        self._region_key = memcomparable.encode if codec.is_memcomparable else None
        self._find_cached = cluster.regions.locate
        self._channel: Callable[[str, float], Coroutine[Any, Any, AnyChannel]] = cluster.pool.channel
        self._contexts = contexts
        self._reads_at_leader = config.replica_read == "leader" and config.hedge_after_ms is None
        # An interceptor must see each call's own request. Threads have a connection each, and so never meet.
        self.shares_requests = config.share_requests and not (cluster.interceptors or self.rt.exclusive_connections)
        cluster.follow(self)

    def use_pool(self, pool: AnyPool) -> None:
        self._channel = pool.channel
        self._sender.use_pool(pool)

    def observe(self, is_observed: bool) -> None:
        self._cluster.observe(is_observed)

    def stats(self, target: str) -> ClusterStats:
        return self._cluster.stats(target)

    @property
    def cluster_id(self) -> int:
        return self._cluster.cluster_id

    def pd_members(self) -> list[str]:
        return self._cluster.pd.endpoints

    async def confirm_version(self) -> None:
        backoffer = self._call().backoffer
        while (assumed := self._cluster.assumed) is not None:
            # The stores may return at other addresses.
            await self._cluster.stores.refresh_all(backoffer.deadline)
            try:
                return await assumed.confirm_with_any(backoffer.deadline)
            except ConnectionFailed as error:
                await backoffer.backoff(TIKV_RPC, error)

    async def peek(self, keys: Sequence[bytes], *, is_raw: bool) -> list[bytes]:
        codec = self.codec if is_raw else self.codec.for_transactions()
        return await peek(self._cluster, self.config, codec, keys, is_raw=is_raw)

    async def region_borders(self, start: bytes, end: bytes) -> list[bytes]:
        pieces = await self._map.pieces(*self.codec.encode_range(start, end), self._call())
        return [self.codec.decode_key(piece.start_key) for piece in pieces[1:]]

    async def close(self) -> None:
        await self._cluster.close()

    def abandon(self, *, forked: bool) -> None:
        self._cluster.abandon(forked=forked)

    def _call(self, began: float | None = None, handed_over: FailedAttempt | None = None) -> Call:
        call = self._sender.call(end_of_call(self._now() if began is None else began, self.config))
        call.handed_over = handed_over
        return call

    @cached_property
    def _scan_contexts(self) -> ContextMaker:
        """A scan has the whole time of its call; see `attempt_time`."""
        return ContextMaker(self.config, self.codec, self._cluster.cluster_id, self.config.timeout)

    def _fast_region(self, start_key: bytes, end_key: bytes) -> CachedRegion | None:
        """Return the region of a non-empty range, if a read at its leader can take the fast path."""
        # The requests of background jobs must wait for a slot.
        if current_limits.get() is not None:
            return None
        region = self._map.holding(start_key, end_key)
        return region if region is not None and self._now() < region.leader.store.sound_until else None

    def _is_usual(self, call: Call) -> bool:
        """Tell whether the fast path, which knows nothing of a call, would make its next attempt as the sender does."""
        if call.lost or call.late_stores or call.needs_own_stream or call.uses_side_channel or call.prepare:
            return False
        if call.context is not None or self._ambient() is not None or current_limits.get() is not None:
            return False
        # With a single attempt in a call, the fast path would end the call by its own deadline.
        usual_s = self._contexts.usual_s
        return usual_s < self.config.timeout and usual_s < call.backoffer.deadline - self._now()

    @overload
    async def _send[T](
        self,
        rpc: Rpc,
        to: bytes,
        body: bytes,
        read: Callable[[bytes], T],
        extra: Extra = ...,
        *,
        at_leader: bool = ...,
        kind: Kind | None = ...,
        value: bytes | None = ...,
    ) -> T: ...
    @overload
    async def _send[T](
        self,
        rpc: Rpc,
        to: CachedRegion,
        body: bytes,
        read: Callable[[bytes], T],
        extra: Extra = ...,
        *,
        is_scan: bool = ...,
        end: float = ...,
    ) -> T | Call: ...
    async def _send[T](
        self,
        rpc: Rpc,
        to: bytes | CachedRegion,
        body: bytes,
        read: Callable[[bytes], T],
        extra: Extra = NO_EXTRA,
        *,
        at_leader: bool = True,
        is_scan: bool = False,
        end: float = 0.0,
        kind: Kind | None = None,
        value: bytes | None = None,
    ) -> T | Call:
        """Send a command, and return what `read` makes of the response. Raises the TikvError that ends the call.

        `to` is the command's only key, or a region from `_fast_region`. Several keys may have to be divided after a
        failure, so then the result is a `Call`, with which the caller sends the same request through the sender.
        `at_leader`: whether to ask the leader first. `end`: the deadline of a call that has begun earlier.
        `kind`: given if a command for one key may share a request. `value`: what that command writes.
        """
        now = self._now()
        region: CachedRegion | None = None
        failed: FailedAttempt | None = None
        if not isinstance(to, bytes):
            region = to
        elif at_leader:
            region = self._find_cached(to if self._region_key is None else self._region_key(to), now)
        if region is not None and now < region.leader.store.sound_until:
            route = region.leader
            contexts = self._scan_contexts if is_scan else self._contexts
            deadline = now + contexts.usual_s
            if self._ambient() is None and not 0.0 < end < deadline:
                end = end or now + self.config.timeout
                context = route.contexts.get(contexts.key) if extra is NO_EXTRA else None
                if context is None:
                    context = contexts.kept(region.meta, route, extra.fields)
                common = context
            else:
                end = end or end_of_call(now, self.config)
                context, deadline = self._ambient_context(region, now, end, extra, is_scan)
                common = b"" if kind is None else self._common_context(region, extra)
            if context:
                result: RpcResult
                way = route.store.way
                partners: Any = None if kind is None else (kind, common, to, value)
                try:
                    channel = await self._channel(way, deadline)
                    result = await channel.batch(rpc.slot, context + body, deadline, (now, end), partners)
                except (RpcError, ConnectionFailed) as error:
                    result = to_keep(error)
                except StillQueued:
                    # Nothing was sent, so the sender queues again while the call has time.
                    if self._now() >= end:
                        raise
                    return await self._hand_over(rpc, to, body, read, extra, self._call(now))
                except self.rt.Cancelled:
                    self._sender.on_given_up(region, route.store)
                    raise
                if (data := response_in(rpc, result)) is not None:
                    return read(data)
                failed = FailedAttempt(region, (route.peer, result), self._now() - now, way)
        return await self._hand_over(rpc, to, body, read, extra, self._call(now, failed))

    def _common_context(self, region: CachedRegion, extra: Extra) -> bytes:
        """Return bytes that are equal for requests whose contexts differ only in their deadlines and traces."""
        usual, whose = self._contexts.kept(region.meta, region.leader, extra.fields), current_context()
        return usual if whose is None else usual + whose.untraced_fields

    async def _send_scan(self, rpc: Rpc, region: CachedRegion, body: bytes, extra: Extra = NO_EXTRA) -> bytes | Call:
        """Like `_send` for a scan, which may outlast `rpc_timeout` as long as its store leads the region."""
        began, route = self._now(), region.leader
        patience = Patience(self._sender, region, route, began)
        attempt = self._send(rpc, region, body, bytes, extra, is_scan=True)
        try:
            return await self.rt.with_deadline(attempt, patience.until, patience.extend)
        except TimeoutError as error:
            pass_interrupt()
            if isinstance(error, TikvError):
                raise
            return self._call(began, FailedAttempt(region, (route.peer, patience.error()), 0.0, patience.way))

    def _ambient_context(
        self, region: CachedRegion, now: float, end: float, extra: Extra, is_scan: bool
    ) -> tuple[bytes, float]:
        """Return the context and the attempt's deadline for a call with ambient settings or little time.

        The context is empty if the call has no time left or a user token.
        """
        deadline = end if is_scan else min(end, now + self.config.rpc_timeout)
        whose = current_context()
        if deadline <= now or (whose is not None and whose.user_token is not None):
            return b"", deadline
        return self._contexts.make(region.meta, region.leader, deadline - now, extra, whose), deadline

    async def _hand_over[T](
        self, rpc: Rpc, to: bytes | CachedRegion, body: bytes, read: Callable[[bytes], T], extra: Extra, call: Call
    ) -> T | Call:
        """Finish `_send` without the fast path."""
        if isinstance(to, bytes):
            return read(await self._send_with_care(rpc, to, body, call, extra))
        return call

    async def _send_with_care(self, rpc: Rpc, key: bytes, body: bytes, call: Call, extra: Extra = NO_EXTRA) -> bytes:
        """Like `_send` for one key, with any replica and through all failures."""
        try:
            while True:
                region = await self._map.find(key, call)
                try:
                    return await self._sender.send(rpc, region, body, call, extra)
                except RegionStale:
                    continue
        except TikvError as error:
            call.settle(error)
            raise


def _always_ambient() -> Ambient:
    return stored_ambient() or _NOTHING
