"""Loads regions from PD into the cache.

`locate` and `locate_end` use the cache if they can. Otherwise they ask PD until the region is there or the deadline is
over. PD may not know a region yet (a split leaves a gap for a moment), or its response may be older than the cache;
then PD is asked again after a wait. A new leader of PD may have outdated regions for minutes. So if the second response
is too old as well, the caller gets that region, but the cache does not: the store refuses the request and returns the
present regions.

Callers that need the same region share a request: that of the outdated entry for the key, or, with an empty cache, the
first request. A caller for whom this did not help makes its own request. If a caller continues to other keys (`until`),
one response brings up to `_AHEAD` regions.

A store that does not respond cannot say that it has lost a region, so `check_leader_soon` asks PD.
"""

import contextlib
import math
from collections.abc import Coroutine
from typing import Any, Final

from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import Backoffer, RetryRules
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.pd.client import PdClient
from pytikv.client.regions.cache import CachedRegion, RegionCache
from pytikv.client.regions.stores import StoreCache
from pytikv.errors import ClientClosed, DeadlineExceeded, TikvError
from pytikv.observe.telemetry import as_step, forget_record
from pytikv.rt.interface import Runtime
from pytikv.types import Region

_AHEAD: Final = 128
_HIGH_KEY: Final = b"\xff" * 256
_PD_BEHIND_S: Final = 0.05
_CHECK_EVERY_S: Final = 1.0
_CHECK_TIMEOUT_S: Final = 3.0
_MAX_CHECKS: Final = 8
"""How many checks of leaders run at once. When stores are overloaded, their clients must not overload PD too."""


class RegionLoader:
    """Finds regions by region keys. Safe for threads and tasks."""

    def __init__(
        self,
        rt: Runtime,
        pd: PdClient,
        regions: RegionCache,
        rules: RetryRules | None = None,
        loads: SharedLoads | None = None,
    ) -> None:
        """`loads`: the look-ups that `pd` counts, by default none."""
        self._rt = rt
        self._rules = rules
        self._pd = pd
        self._regions = regions
        self._loads = loads or SharedLoads(rt, "asking PD for the region")
        self._checks: list[None] = []  # one entry for each running check; append and pop are atomic

    async def locate(self, key: bytes, deadline: float, until: bytes | None = None) -> CachedRegion:
        """Return the region that holds `key`. `until`: the caller continues up to this key (`b""`: to the end).

        Raises RegionUnavailable, DeadlineExceeded, and the errors of `PdClient`.
        """
        backoffer = Backoffer(self._rt, deadline, self._rules)
        request_key: tuple[str, bytes] = ("cold", b"")
        while True:
            region = self._regions.locate(key, self._rt.now())
            if region is not None:
                return region
            hint = self._regions.hint(key)
            if hint is not None and request_key[0] == "cold":
                request_key = ("outdated", hint.start_key)
            load = self._loads.run(request_key, lambda: self._load(key, deadline, until), deadline)
            asked, old = await self._step("reload" if hint is not None else "miss", load, backoffer)
            region = self._regions.locate(key, self._rt.now())
            if region is not None:
                return region
            request_key = ("key", key)
            # A shared request may have been for another key.
            if asked == key:
                if old is not None and backoffer.uses(backoff.REGION_MISS):
                    return old
                await backoffer.backoff(backoff.REGION_MISS, "PD does not know the region yet")

    async def _step[T](self, reason: str, load: Coroutine[Any, Any, T], backoffer: Backoffer) -> T:
        try:
            return await as_step(self._rt.now, "region_load", reason, load)
        except DeadlineExceeded as error:
            # The last request has little time, but the call has spent its time on waiting for the region.
            if backoffer.uses(backoff.REGION_MISS):
                raise backoffer.exhausted(error) from None
            raise

    async def _load(self, key: bytes, deadline: float, until: bytes | None) -> tuple[bytes, CachedRegion | None]:
        """Load a region from PD into the cache.

        Return the requested key, and the region if it is too old for the cache.
        """
        if until is not None:
            for meta in await self._pd.scan_regions(key, until, _AHEAD, deadline):
                self._regions.insert(meta, self._rt.now())
            if self._regions.locate(key, self._rt.now()) is not None:
                return key, None
        return key, self._take(await self._pd.get_region(key, deadline))

    async def locate_end(self, key: bytes, deadline: float) -> CachedRegion:
        """Return the region that holds the keys just below `key` (`b""`: the last keys). Raises like `locate`."""
        backoffer = Backoffer(self._rt, deadline, self._rules)
        while True:
            region = self._regions.locate_end(key, self._rt.now())
            if region is not None:
                return region
            load = self._below(key, deadline) if key else self._last(deadline)
            old = self._take(await self._step("miss", load, backoffer))
            region = self._regions.locate_end(key, self._rt.now())
            if region is not None:
                return region
            if old is not None and backoffer.uses(backoff.REGION_MISS):
                return old
            await backoffer.backoff(backoff.REGION_MISS, "PD does not know the region yet")

    async def leading_store(self, region: CachedRegion, deadline: float) -> int | None:
        """Return the store that leads the first key of a region according to PD, or None if PD knows no leader."""
        meta = await self._pd.get_region(region.start_key, deadline)
        return None if meta is None or meta.leader is None else meta.leader.store_id

    async def was_merged(self, region: CachedRegion, store_id: int, deadline: float) -> bool:
        """Return whether a store has lost its replica of `region` in a merge, and not because the replica was moved.

        PD hears of either a moment after the store. Returns False if PD cannot tell by `deadline`.
        """
        # No error may reach the caller, whose write is in doubt.
        with contextlib.suppress(TikvError):
            while self._rt.now() + _PD_BEHIND_S < deadline:
                meta = await self._pd.get_region(region.start_key, deadline)
                # Regions merge only if their replicas are on the same stores.
                if meta is not None and all(peer.store_id != store_id for peer in meta.peers):
                    return False
                # The first part of a split has another id too.
                if meta is not None and meta.id != region.id:
                    return not meta.end_key or b"" < region.end_key <= meta.end_key
                await self._rt.sleep(_PD_BEHIND_S)
        return False

    def check_leader_soon(self, region: CachedRegion) -> None:
        """Ask PD for a region's leader in the background, at most once a second, and set `region.named`.

        If the leader has moved, the region is loaded again when it is next needed.
        """
        now = self._rt.now()
        if now - region.checked_at >= _CHECK_EVERY_S and len(self._checks) < _MAX_CHECKS:
            region.checked_at = now
            with contextlib.suppress(ClientClosed):
                self._rt.spawn(self._check_leader(region, now), name=f"check the leader of region {region.id}")

    async def _check_leader(self, region: CachedRegion, began: float) -> None:
        # Several tasks may have been spawned before the first one began.
        if len(self._checks) >= _MAX_CHECKS:
            region.checked_at -= _CHECK_EVERY_S
            return
        forget_record()
        leader = region.leader
        self._checks.append(None)
        try:
            store_id = await self.leading_store(region, began + _CHECK_TIMEOUT_S)
        except TikvError:
            # PD is down, so nobody knows a better leader.
            return
        finally:
            self._checks.pop()
        if store_id is not None:
            region.named = began, store_id
            if region.valid and region.leader is leader and store_id != leader.store.id:
                self._regions.invalidate(region, self._rt.now())

    async def _below(self, key: bytes, deadline: float) -> Region | None:
        region = await self._pd.get_region(key, deadline)
        if region is not None and region.start_key < key:
            return region
        return await self._pd.get_prev_region(key, deadline)

    async def _last(self, deadline: float) -> Region | None:
        """Search from a very high key on, because PD has no request for the last region."""
        region = await self._pd.get_region(_HIGH_KEY, deadline)
        while region is not None and region.end_key:
            region = await self._pd.get_region(region.end_key, deadline)
        return region

    def _take(self, meta: Region | None) -> CachedRegion | None:
        """Insert a region into the cache. Return the region if it is too old for the cache."""
        if meta is None or self._regions.insert(meta, self._rt.now()) is not None:
            return None
        return self._regions.build(meta)


# --- refresher --------------------------------------------------------------------------------------------------------
# Reloads the regions in use, so that reads learn of new replicas. Stores do not report these: old peers still serve.
#
# The cache names a region when a call uses it `RELOAD_S` after it was loaded, so an idle client sends nothing. The call
# does not wait. One region is reloaded at a time, and at most one in `_PAUSE_S`, so that a client with many regions
# adds little load to PD. A region that is passed over is named again at a later use.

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
