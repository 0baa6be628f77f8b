"""The common base of the raw and transactional backends for a cluster, with the way of a request for one key.

Usually the region is in the cache and the leader's store is healthy. Then a request is one look-up, one concatenation,
one command on a channel, and a check of the response's first byte. The encoded context is cached with the route to the
leader. With ambient settings (`pytikv.deadline`, `pytikv.context`, a service class), the context is encoded for the
call.

In all other cases, `requests.sender` takes over with the result so far, so that the outcome of a write stays known. A
call with a user token starts there, because it needs its own request with metadata.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from pytikv.calls.current import Ambient, current_ambient, end_of_call
from pytikv.client.connections.backoff import TIKV_RPC
from pytikv.client.connections.middleware import AnyChannel, AnyPool
from pytikv.client.connections.rpcs import Rpc
from pytikv.client.regions.cache import CachedRegion
from pytikv.client.requests.by_region import RegionMap
from pytikv.client.requests.call import Asked, Call, RegionStale, RpcResult, response_in
from pytikv.client.requests.cluster import Cluster
from pytikv.client.requests.contexts import NO_EXTRA, ContextMaker, Extra, rpc_timeout_s
from pytikv.client.requests.sender import RequestSender
from pytikv.client.resilience.admission import StillQueued
from pytikv.codec.api import KeyCodec
from pytikv.errors import ConnectionFailed, TikvError
from pytikv.observe.state import ClusterStats
from pytikv.rt.tracebacks import to_keep
from pytikv.settings.client_config import ClientConfig
from pytikv.wire.errors import RpcError

T = TypeVar("T")

_NOTHING: Final = Ambient()

_FirstAttempt = tuple[CachedRegion, Asked, float, str]
"""A failed attempt: the region, the peer and its result, the seconds that the attempt took, and its way."""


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
        self._ambient = current_ambient if config.service_class is None else _always_ambient
        self._rpc_timeout_s = rpc_timeout_s(config)
        self._region_key = codec.region_key if codec.is_memcomparable else None
        self._find_cached = cluster.regions.locate
        self._channel: Callable[[str, float], Coroutine[Any, Any, AnyChannel]] = cluster.pool.channel
        self._contexts = contexts
        self._context_key = contexts.key
        self._reads_at_leader = config.replica_read == "leader" and config.hedge_after_ms is None
        cluster.follow(self)

    def use_pool(self, pool: AnyPool) -> None:
        """See `PoolUser`."""
        self._channel = pool.channel
        self._sender.use_pool(pool)

    def observe(self, is_observed: bool) -> None:
        """See `client.lifetime.Backend`."""
        self._cluster.observe(is_observed)

    def stats(self, target: str) -> ClusterStats:
        """See `client.lifetime.Backend`."""
        return self._cluster.stats(target)

    @property
    def cluster_id(self) -> int:
        """See `client.lifetime.Backend`."""
        return self._cluster.cluster_id

    def pd_members(self) -> list[str]:
        """See `client.lifetime.Backend`."""
        return self._cluster.pd.endpoints

    async def confirm_version(self) -> None:
        """See `client.lifetime.Backend`."""
        backoffer = self._call().backoffer
        while (assumed := self._cluster.assumed) is not None:
            # The stores may return at other addresses.
            await self._cluster.stores.refresh_all(backoffer.deadline)
            try:
                return await assumed.confirm_with_any(backoffer.deadline)
            except ConnectionFailed as error:
                await backoffer.backoff(TIKV_RPC, error)

    async def region_borders(self, start: bytes, end: bytes) -> list[bytes]:
        """See `client.lifetime.Backend`."""
        pieces = await self._map.pieces(*self.codec.encode_range(start, end), self._call())
        return [self.codec.decode_key(piece.start_key) for piece in pieces[1:]]

    async def close(self) -> None:
        """See `client.lifetime.Backend`."""
        await self._cluster.close()

    def abandon(self, *, forked: bool) -> None:
        """See `client.lifetime.Backend`."""
        self._cluster.abandon(forked=forked)

    def _call(self, began: float | None = None) -> Call:
        return self._sender.call(end_of_call(self._now() if began is None else began, self.config))

    async def _send(
        self,
        rpc: Rpc,
        key: bytes,
        body: bytes,
        read: Callable[[bytes], T],
        extra: Extra = NO_EXTRA,
        *,
        at_leader: bool = True,
    ) -> T:
        """Send a command for one key, and return what `read` makes of the response.

        `at_leader`: whether to ask the leader first. Raises the TikvError that ends the call.
        """
        now = self._now()
        place = key if self._region_key is None else self._region_key(key)
        region = self._find_cached(place, now) if at_leader else None
        asked: _FirstAttempt | None = None
        if region is not None and now < region.leader.store.sound_until:
            route, ambient = region.leader, self._ambient()
            if ambient is None:
                deadline = now + self._rpc_timeout_s
                context = route.contexts.get(self._context_key) if extra is NO_EXTRA else None
                if context is None:
                    context = self._contexts.kept(region.meta, route, extra.fields)
            else:
                context, deadline = self._ambient_context(region, now, ambient, extra)
            if context:
                result: RpcResult
                way = route.store.way
                try:
                    channel = await self._channel(way, deadline)
                    result = await channel.batch(rpc.slot, context + body, deadline)
                except (RpcError, ConnectionFailed) as error:
                    result = to_keep(error)
                except StillQueued:
                    call = self._call(now)
                    if self._now() >= call.backoffer.deadline:
                        raise
                    return read(await self._send_with_care(rpc, key, body, call, extra))
                except self.rt.Cancelled:
                    self._sender.on_given_up(region, route.store)
                    raise
                if (data := response_in(rpc, result)) is not None:
                    return read(data)
                asked = region, (route.peer, result), self._now() - now, way
        return read(await self._send_with_care(rpc, key, body, self._call(now), extra, asked))

    def _ambient_context(self, region: CachedRegion, now: float, ambient: Ambient, extra: Extra) -> tuple[bytes, float]:
        """Return the context and the deadline of a call with ambient settings.

        The context is empty if the call has no time left or a user token.
        """
        deadline = min(now + self.config.rpc_timeout, end_of_call(now, self.config))
        whose = ambient.context
        if deadline <= now or (whose is not None and whose.user_token is not None):
            return b"", deadline
        return self._contexts.make(region.meta, region.leader, deadline - now, extra, whose), deadline

    async def _send_with_care(
        self,
        rpc: Rpc,
        key: bytes,
        body: bytes,
        call: Call,
        extra: Extra = NO_EXTRA,
        asked: _FirstAttempt | None = None,
    ) -> bytes:
        """Like `_send`, with any replica and through all failures. `asked`: the first attempt, if there was one."""
        region, first, waited_s, way = asked or (None, None, 0.0, "")
        try:
            while True:
                if region is None:
                    region = await self._map.find(key, call)
                try:
                    return await self._sender.send(rpc, region, body, call, extra, first, waited_s, way)
                except RegionStale:
                    region, first, waited_s = None, None, 0.0
        except TikvError as error:
            call.settle(error)
            raise


def _always_ambient() -> Ambient:
    return current_ambient() or _NOTHING
