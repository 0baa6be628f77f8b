"""Measures the reads that may use any replica, and sends the copies of reads that `regions.slowness` asks for.

Only small reads count, because the time of the others depends on their size. A copy runs in the background, outside
interceptors and limits, and its response is dropped.
"""

import contextlib
import math
from typing import Final

from pytikv.client.connections import rpcs
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.regions import slowness
from pytikv.client.regions.cache import CachedRegion, Route
from pytikv.client.regions.replica_selector import ReadAs, is_tiflash
from pytikv.client.requests.call import Request
from pytikv.client.requests.contexts import ContextMaker
from pytikv.errors import ClientClosed, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Runtime
from pytikv.wire.errors import RpcError

_MEASURED: Final = frozenset(
    rpc.name for rpc in (rpcs.RAW_GET, rpcs.RAW_BATCH_GET, rpcs.RAW_SCAN, rpcs.KV_GET, rpcs.KV_BATCH_GET, rpcs.KV_SCAN)
)
_SMALL_BYTES: Final = 16 << 10
_COPY_TIMEOUT_S: Final = 2.0


class ReadTimes:
    """Feeds the times of reads into the `Pace` of their stores. Thread-safe."""

    def __init__(self, rt: Runtime, pool: ConnectionPool, contexts: ContextMaker) -> None:
        self._rt = rt
        self._pool = pool
        self._contexts = contexts

    def on_response(self, request: Request, route: Route, read_as: ReadAs, began: float, size_bytes: int) -> None:
        """Note that a replica has served a read."""
        if request.rpc.name not in _MEASURED or len(request.body) + size_bytes > _SMALL_BYTES:
            return
        region, now = request.region, self._rt.now()
        # The user's token belongs to the call, so such a read is not copied.
        if self._note(region, route, read_as, now - began, now) and not request.call.metadata:
            for other in region.routes:
                if other is not route and slowness.needs_copy(other.store.pace, now) and _is_measurable(region, other):
                    self._copy_soon(request, other)

    def on_late(self, request: Request, route: Route, read_as: ReadAs) -> None:
        """Note that a read has had no response within `hedge_after_ms`."""
        self._note(request.region, route, read_as, math.inf, self._rt.now())

    def _note(self, region: CachedRegion, route: Route, read_as: ReadAs, took_s: float, now: float) -> bool:
        """Add a time, and return whether the region has a suspicious replica."""
        pace = route.store.pace
        if read_as is ReadAs.REPLICA and not slowness.blames_follower(took_s, region.leader.store.pace):
            pace.skip(now)
        else:
            pace.add(took_s, now)
        paces = [one.store.pace for one in region.routes]
        if not any(map(slowness.is_suspicious, paces)):
            return False
        slowness.judge(paces, pace, now)
        return True

    def _copy_soon(self, request: Request, route: Route) -> None:
        route.store.pace.begin_copy()
        with contextlib.suppress(ClientClosed):
            self._rt.spawn(self._copy(request, route), name=f"measure store {route.store.id}")

    async def _copy(self, request: Request, route: Route) -> None:
        forget_record()
        region, extra = request.region, request.extra
        read_as = ReadAs.STALE if extra.is_stale_read else ReadAs.LEADER if route is region.leader else ReadAs.REPLICA
        context = self._contexts.make(region.meta, route, _COPY_TIMEOUT_S, extra, None, read_as)
        deadline, took_s = self._rt.now() + _COPY_TIMEOUT_S, math.inf
        try:
            with contextlib.suppress(TikvError, RpcError):
                channel = await self._pool.channel(route.store.way, deadline)
                began = self._rt.now()
                await channel.batch(request.rpc.slot, context + request.body, deadline, None)
                took_s = self._rt.now() - began
        finally:
            now = route.store.pace.copied_at = self._rt.now()
        self._note(region, route, read_as, took_s, now)


def _is_measurable(region: CachedRegion, route: Route) -> bool:
    """Return whether a replica can serve reads, and is reached directly."""
    store, peer = route.store, route.peer
    if not store.address or store.forwarder or is_tiflash(store.labels):
        return False
    return not peer.is_witness and peer.id not in region.meta.down_peer_ids
