"""Reloads the regions in use, so that reads learn of new replicas. Stores do not report these: old peers still serve.

The cache names a region when a call uses it `RELOAD_S` after it was loaded, so an idle client sends nothing. The call
does not wait. One region is reloaded at a time, and at most one in `_PAUSE_S`, so that a client with many regions adds
little load to PD. A region that is passed over is named again at a later use.
"""

from __future__ import annotations

import contextlib
import math
from typing import Final

from pytikv.client.pd.client import PdClient
from pytikv.client.regions.cache import CachedRegion, RegionCache
from pytikv.client.regions.stores import StoreCache
from pytikv.errors import ClientClosed, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Runtime
from pytikv.types import Region

_PAUSE_S: Final = 0.05
_TIMEOUT_S: Final = 3.0


class RegionRefresher:
    """Reloads regions in the background. Threads may share it; a race between them only adds a request."""

    def __init__(self, rt: Runtime, pd: PdClient, regions: RegionCache, stores: StoreCache) -> None:
        self._rt = rt
        self._pd = pd
        self._regions = regions
        self._stores = stores
        self._free_at = -math.inf

    def reload_soon(self, region: CachedRegion, now: float) -> None:
        """Start to reload a region, unless another reload is running or has just ended."""
        if now >= self._free_at:
            self._free_at = now + _TIMEOUT_S
            with contextlib.suppress(ClientClosed):
                self._rt.spawn(self._reload(region, now + _TIMEOUT_S), name=f"reload region {region.id}")

    async def _reload(self, region: CachedRegion, deadline: float) -> None:
        forget_record()
        try:
            meta = await self._pd.get_region(region.start_key, deadline)
        except TikvError:
            # PD is down, so the cached region stays in use.
            return
        now = self._rt.now()
        self._free_at = now + _PAUSE_S
        if meta is None or not region.valid:
            return
        region.loaded_at = now
        # An unchanged region keeps its leader, which the stores may know better than PD.
        if _replicas(meta) != _replicas(region.meta):
            self._regions.insert(meta, now, leader_store_id=region.leader.store.id)
        # Reads choose stores by their labels, so a store must be known before it is first used.
        for peer in meta.peers:
            self._stores.refresh_if_old(self._stores.entry(peer.store_id))


def _replicas(meta: Region) -> tuple[object, ...]:
    return meta.id, meta.version, meta.conf_ver, meta.down_peer_ids
