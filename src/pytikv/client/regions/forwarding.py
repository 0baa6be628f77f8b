"""Finds a way to a store that the cluster can reach and this client cannot (the option `forwarding`).

Each failed request starts a search, unless one is running. It tests these ways, and takes the first that works:

1. the present way, so that a broken connection or a late response changes nothing,
2. the direct way,
3. `_MAX_FORWARDERS` other stores at once. Those of the failed request's region come first, because Raft needs their
   links to the store anyway, and they are usually in other zones.

A way is tested before requests use it. So no write is lost on the way to a store that is really down, and requests
meanwhile ask the other replicas for a new leader, as they do without forwarding.

While a store is used through a forwarder, its direct way is tested in the background, at most once in `_RECHECK_S` and
only when a request has considered the store. The client returns after `_GOOD_CHECKS` good tests in a row.

Sources: client-go internal/locate/replica_selector.go; TiKV src/server/proxy.rs.
"""

import contextlib
import logging
from collections.abc import Sequence
from typing import Final

from pytikv.client.connections.middleware import AnyPool
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.rpcs import KV_SCAN_LOCK
from pytikv.client.pd.client import PdClient
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.regions.stores import PROBE_TIMEOUT_S, CachedStore, StoreCache
from pytikv.client.resilience.guard import Guards
from pytikv.errors import ClientClosed, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.wire.errors import RpcError
from pytikv.wire.ways import join_way

logger: Final = logging.getLogger("pytikv")

_KNOWN_WAY_S: Final = PROBE_TIMEOUT_S / 2
_MAX_FORWARDERS: Final = 4
_RECHECK_S: Final = 1.0
_GOOD_CHECKS: Final = 2


def forwarders_for(store: CachedStore, stores: Sequence[CachedStore], neighbours: Sequence[int]) -> list[str]:
    """Return the addresses of the best forwarders to `store`. `neighbours`: the stores that share a region with it."""
    fit = [one for one in stores if one is not store and one.address and not is_tiflash(one.labels)]
    fit.sort(key=lambda one: (one.failures > 0 or one.forwarder != "", one.id not in neighbours))
    return [one.address for one in fit[:_MAX_FORWARDERS]]


async def reaches(pool: AnyPool, store_id: int, way: str, until: float) -> bool:
    """Return whether the store itself responds on a way, whether it is healthy or not.

    A forwarder does not pass on health checks, so this is a read of a region that does not exist.
    """
    request = kvrpcpb.ScanLockRequest(limit=1)
    request.context.peer.store_id = store_id
    try:
        channel = await pool.channel(way, until)
        data = await channel.unary(KV_SCAN_LOCK.path, request.SerializeToString(), deadline=until)
        return not KV_SCAN_LOCK.read(data).region_error.HasField("store_not_match")
    except TikvError, RpcError:
        return False


class _Found(Exception):
    """Raised by the test of a forwarder that works, to cancel the other tests."""


class ForwardingStores(StoreCache):
    """A store cache whose health checks also try the ways through other stores."""

    def __init__(self, rt: Runtime, source: PdClient, prober: ConnectionPool, guards: Guards | None = None) -> None:
        super().__init__(rt, source, prober)
        self._guards = guards
        self._neighbours: dict[int, Sequence[int]] = {}
        self._good_checks: dict[int, int] = {}

    def on_failure(self, store: CachedStore, neighbours: Sequence[int]) -> None:
        """Start a search for a way. See `StoreCache`."""
        self._neighbours[store.id] = neighbours
        self.probe_soon(store.id)

    def probe_soon(self, store_id: int) -> None:
        """Start a search for a way, unless one is running."""
        store = self.entry(store_id)
        with self._lock:
            if store.search is not None or not store.address:
                return
            store.search = SharedFuture()
            store.changed()
        try:
            self._rt.spawn(self._search(store), name=f"find a route to store {store_id}")
        except ClientClosed:
            self._end_search(store)

    async def probe(self, store_id: int, deadline: float) -> bool:
        """Search for a way, and return whether one was found in time."""
        store = self.entry(store_id)
        self.probe_soon(store_id)
        await self.wait_for_way(store, deadline)
        return not store.failures

    # --- the search ---------------------------------------------------------------------------------------------------

    async def _search(self, store: CachedStore) -> None:
        forget_record()
        address = store.address
        try:
            forwarder = await self._find_forwarder(store)
            # The store may have moved meanwhile.
            if store.address != address:
                return
            if forwarder is None:
                self.mark_unreachable(store.id, self._rt.now())
                return
            if forwarder != store.forwarder:
                self._prober.forget(store.way)
                self._switch(store, forwarder)
            self.mark_alive(store.id)
        finally:
            self._end_search(store)

    def _end_search(self, store: CachedStore) -> None:
        with self._lock:
            search, store.search = store.search, None
            store.changed()
        if search is not None:
            search.set_result(None)

    async def _find_forwarder(self, store: CachedStore) -> str | None:
        """Return the forwarder of a way that works, an empty string for the direct way, or None."""
        for known in dict.fromkeys((store.forwarder, "")):
            if await self._works(store, known, _KNOWN_WAY_S):
                return known

        async def test(forwarder: str) -> None:
            if await self._works(store, forwarder, PROBE_TIMEOUT_S):
                raise _Found(forwarder)

        # The order is random, so that the clients of a large cluster choose different forwarders.
        stores = self.entries()
        self._rt.rng.shuffle(stores)
        try:
            await self._rt.gather(*map(test, forwarders_for(store, stores, self._neighbours.get(store.id, ()))))
        except _Found as found:
            return str(found)
        return None

    async def _works(self, store: CachedStore, forwarder: str, seconds: float) -> bool:
        """Test one way to a store."""
        way, until = join_way(store.address, forwarder), self._rt.now() + seconds
        with contextlib.suppress(TikvError):
            if not forwarder and await self._prober.shows_life(way, until):
                return True
        # A store with a slow disk fails its health check, and a forwarder would not make it faster.
        if await reaches(self._prober, store.id, way, until):
            return True
        # A connection whose packets were dropped may stay dead after its link has returned.
        if way != store.way:
            self._prober.forget(way)
        return False

    def _switch(self, store: CachedStore, forwarder: str) -> None:
        # The breaker has counted the failures of the old way.
        if self._guards is not None:
            self._guards.of(store.address).restart()
        with self._lock:
            self._good_checks[store.id] = 0
            store.forwarder = forwarder
            store.recheck_at = self._rt.now() + _RECHECK_S
            store.changed()
        if forwarder:
            logger.warning("store %s cannot be reached directly; its requests go through %s", store.address, forwarder)
        else:
            logger.info("store %s is reached directly again", store.address)

    # --- the return ---------------------------------------------------------------------------------------------------

    def recheck_soon(self, store: CachedStore) -> None:
        """Test the direct way in the background if that is due. See `StoreCache`."""
        now = self._rt.now()
        with self._lock:
            if not store.forwarder or now < store.recheck_at:
                return
            store.recheck_at = now + _RECHECK_S
            store.changed()
        with contextlib.suppress(ClientClosed):
            self._rt.spawn(self._recheck(store), name=f"test the direct route to store {store.id}")

    async def _recheck(self, store: CachedStore) -> None:
        forget_record()
        works = await self._works(store, "", _KNOWN_WAY_S)
        good = self._good_checks[store.id] = self._good_checks[store.id] + 1 if works else 0
        if good >= _GOOD_CHECKS and store.forwarder and store.search is None:
            self._switch(store, "")
