"""The cache of stores: addresses and health.

There is one mutable `CachedStore` per store id, shared by all regions with a peer there. So all of them see a change at
once, and the fast path reads plain attributes.

* **Address.** PD is asked when an address is first needed, when the address is older than 15 s, and after a failed
  request, so that a store that restarted elsewhere (a new pod) is found by the next attempt. This happens in the
  background. After a failure callers wait for PD, but only briefly, so that the known address stays in use while PD is
  down. After `forget_address` (another server has the address) they wait until their deadline. A store that PD does not
  know counts as a tombstone.
* **Unreachable.** `mark_unreachable` avoids a store for 0.5 s, doubled each time up to 15 s. Then the store is
  *suspect*, and the next caller starts a gRPC health check, which takes at most 1 s. The caller asks another replica
  meanwhile (`probe_soon`). Without another replica, the caller waits for the result, at most half of its time
  (`probe`).
* **Doubted.** A call that ends early, by a short deadline or a cancellation, cannot tell whether its store has frozen.
  The next caller starts a health check, and still uses the store meanwhile.
* **Slow.** `mark_slow` avoids a store for some seconds if there is another replica. There is no probe. A store is
  also avoided while its reads take much longer than those of other replicas (`slowness`).
* **Forwarded.** Requests reach the store through another store. Only `forwarding.ForwardingStores` arranges this.

If all replicas are avoided, callers still use one of them. Times are values of `rt.now()`.

Sources: client-go internal/locate/store_cache.go for the 15 s and the 1 s.
"""

import dataclasses
import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv._support.interrupts import ignore_timeout
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.pd.client import PdClient
from pytikv.client.regions.replica_selector import Health, StoreView
from pytikv.client.regions.slowness import Pace
from pytikv.errors import RegionUnavailable, TikvError
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.types import Store
from pytikv.wire.ways import join_way

RE_RESOLVE_S: Final = 15.0
_FAILED_TTL_S: Final = 0.5  # life of an address while the store cannot be reached
_MAX_WAIT_S: Final = 0.25
PROBE_TIMEOUT_S: Final = 1.0
_AVOID_BASE_S: Final = 0.5
_AVOID_CAP_S: Final = 15.0
_TOMBSTONE: Final = 2


class _Refresh(NamedTuple):
    """A background request to PD."""

    began: float
    done: SharedFuture[None]


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class CachedStore:
    """One store. Only `StoreCache` and these methods change the attributes."""

    id: int
    address: str = ""
    """`host:port`, or empty if unknown or a tombstone."""
    forwarder: str = ""
    """The address of the store that passes requests on to this one, or empty."""
    way: str = ""
    """What requests for a region use instead of the address (`wire.ways`)."""
    search: SharedFuture[None] | None = None
    """The running search for a way."""
    recheck_at: float = -math.inf
    """With a forwarder: when the direct way is due for a test."""
    labels: tuple[tuple[str, str], ...] = ()
    state: int = 0
    """metapb.StoreState: 0 Up, 1 Offline (being emptied, still serving), 2 Tombstone."""
    version: str = ""
    """Such as `8.5.3`; empty if unknown."""
    git_hash: str = ""
    """Empty for pytikv's own servers."""
    resolved_at: float = -math.inf
    failures: int = 0
    """How often in a row the store was unreachable."""
    is_doubted: bool = False
    avoid_until: float = -math.inf
    slow_until: float = -math.inf
    pace: Pace = dataclasses.field(default_factory=Pace)
    _good: StoreView = dataclasses.field(default_factory=StoreView)
    sound_until: float = -math.inf
    """Until then, requests need no check: the address is new, and no call has failed."""

    @property
    def is_tombstone(self) -> bool:
        """Whether the store has left the cluster."""
        return self.state == _TOMBSTONE

    def is_avoided(self, now: float) -> bool:
        """Return whether to prefer another replica."""
        return now < self.avoid_until or now < self.slow_until or self.pace.is_avoided(now) or self.state == _TOMBSTONE

    def view(self, now: float, *, is_refusing: bool) -> StoreView:
        """Sum up all that is known about the store for the choice of a replica. `is_refusing`: its breaker is open."""
        if self.state == _TOMBSTONE:
            return StoreView(Health.GONE)
        if is_refusing or now < self.avoid_until:
            return StoreView(Health.UNREACHABLE, self.labels)
        if self.pace.is_avoided(now):
            return StoreView(Health.SLOW, self.labels, self.pace.latency_s)
        if self.forwarder or now < self.slow_until:
            return StoreView(Health.SLOW, self.labels)
        # Each replica read asks several times, and a new tuple is slow.
        if self._good.labels is not self.labels:
            self._good = StoreView(Health.GOOD, self.labels)
        return self._good

    def changed(self) -> None:
        """Update `way` and `sound_until` after a change of the address, the forwarder or the health."""
        self.way = join_way(self.address, self.forwarder)
        is_sound = not self.failures and not self.is_doubted and self.search is None and self.address != ""
        until = self.resolved_at + RE_RESOLVE_S if is_sound else float("-inf")
        self.sound_until = min(until, self.recheck_at) if self.forwarder else until

    def doubt(self) -> None:
        """Note that a call has given up before the store responded."""
        self.is_doubted = True
        self.changed()

    def needs_probe(self, now: float) -> bool:
        """Return whether the store was unreachable and has not responded since it was avoided."""
        return self.failures > 0 and now >= self.avoid_until

    def __repr__(self) -> str:
        return f"CachedStore({self.id}, {self.address!r}, failures={self.failures})"


class StoreCache:
    """All stores by id. Thread-safe. Identical requests at the same time are sent once."""

    def __init__(self, rt: Runtime, source: PdClient, prober: ConnectionPool) -> None:
        self._rt = rt
        self._source = source
        self._prober = prober
        self._stores: dict[int, CachedStore] = {}
        self._lock = mutex()
        self._loads = SharedLoads(rt, "looking up a store")
        self._refreshing: dict[int, _Refresh] = {}
        self._probing: set[int] = set()

    def entry(self, store_id: int) -> CachedStore:
        """Return the store's object. A new object has no address yet."""
        store = self._stores.get(store_id)
        return store if store is not None else self._stores.setdefault(store_id, CachedStore(store_id))

    def knows(self, store_id: int) -> bool:
        """Return whether the store is in the cache."""
        return store_id in self._stores

    def entries(self) -> list[CachedStore]:
        """Return all stores in the cache."""
        return list(self._stores.values())

    def avoided(self) -> tuple[tuple[str, bool], ...]:
        """Return the address of each store that has one, and whether the store is avoided."""
        now = self._rt.now()
        return tuple((store.address, store.is_avoided(now)) for store in self.entries() if store.address)

    def put(self, meta: Store) -> CachedStore:
        """Update a store from PD's data."""
        store = self.entry(meta.id)
        before = store.address
        with self._lock:
            store.labels = meta.labels
            store.state = meta.state
            store.version, store.git_hash = meta.version, meta.git_hash
            if meta.address != store.address:
                store.address = meta.address
                # A new address means another process, whose health is unknown.
                store.failures, store.forwarder = 0, ""
                store.avoid_until = store.slow_until = float("-inf")
                store.pace = Pace()
            if meta.state == _TOMBSTONE:
                store.address = store.forwarder = ""
            store.resolved_at = self._rt.now()
            store.changed()
        if before and meta.address and meta.address != before:
            self._prober.forget(before, is_gone=True)
        return store

    async def resolve(self, store_id: int, deadline: float) -> CachedStore:
        """Return the store with its address, or a tombstone. Raises the errors of `PdClient`."""
        store = self.entry(store_id)
        now = self._rt.now()
        age_s = now - store.resolved_at
        if not store.address:
            if store.state != _TOMBSTONE or age_s >= RE_RESOLVE_S:
                await self._loads.run(("store", store_id), lambda: self._ask(store_id, deadline), deadline)
        elif age_s >= (_FAILED_TTL_S if store.failures else RE_RESOLVE_S):
            refresh = self._refresh_soon(store_id)
            if store.failures and not refresh.done.done():
                with ignore_timeout():
                    await self._rt.wait(refresh.done, min(deadline, refresh.began + _MAX_WAIT_S))
        return store

    def refresh_if_old(self, store: CachedStore) -> None:
        """Ask PD about a store in the background if its data is old. Requests do this only for the stores they use."""
        if self._rt.now() - store.resolved_at >= RE_RESOLVE_S:
            self._refresh_soon(store.id)

    async def _ask(self, store_id: int, deadline: float) -> None:
        meta = await self._source.get_store(store_id, deadline)
        self.put(meta if meta is not None else Store(store_id, "", state=_TOMBSTONE))

    def _refresh_soon(self, store_id: int) -> _Refresh:
        with self._lock:
            refresh = self._refreshing.get(store_id)
            if refresh is not None:
                return refresh
            refresh = self._refreshing[store_id] = _Refresh(self._rt.now(), SharedFuture())
        self._rt.spawn(self._refresh(store_id, refresh), name=f"refresh store {store_id}")
        return refresh

    async def _refresh(self, store_id: int, refresh: _Refresh) -> None:
        try:
            await self._ask(store_id, self._rt.now() + RE_RESOLVE_S)
        except TikvError:
            store = self.entry(store_id)
            # PD is down, so the old address stays in use.
            store.resolved_at = self._rt.now()
            store.changed()
        finally:
            self._refreshing.pop(store_id, None)
            refresh.done.set_result(None)

    async def refresh_all(self, deadline: float) -> list[CachedStore]:
        """Update all stores from PD, and return those that have not left the cluster."""
        return [self.put(meta) for meta in await self._source.get_all_stores(deadline) if meta.state != _TOMBSTONE]

    def forget_address(self, store_id: int) -> None:
        """Request the address again before the next use, because the process there is another store."""
        store = self.entry(store_id)
        with self._lock:
            store.address = store.forwarder = ""
            store.resolved_at = float("-inf")
            store.changed()

    def mark_unreachable(self, store_id: int, now: float) -> None:
        """Avoid the store: for 0.5 s at first, doubled each time, at most 15 s."""
        store = self.entry(store_id)
        with self._lock:
            if now < store.avoid_until:
                # Concurrent failures count once.
                return
            store.avoid_until = now + min(_AVOID_CAP_S, _AVOID_BASE_S * 2.0 ** min(store.failures, 16))
            store.failures += 1
            store.changed()

    def mark_slow(self, store_id: int, now: float, seconds: float) -> None:
        """Prefer other replicas for `seconds`."""
        store = self.entry(store_id)
        with self._lock:
            store.slow_until = max(store.slow_until, now + seconds)

    def mark_alive(self, store_id: int) -> None:
        """Clear the unreachable mark, because the store has responded."""
        store = self.entry(store_id)
        if store.failures:
            with self._lock:
                store.failures = 0
                store.avoid_until = float("-inf")
                store.changed()

    def on_failure(self, store: CachedStore, neighbours: Sequence[int]) -> None:
        """Note that a request got no connection or no response. `neighbours`: the stores of its region.

        This matters only with forwarding.
        """

    def recheck_soon(self, store: CachedStore) -> None:
        """Note that a request considers a store that has a forwarder, so that the direct way is tested again."""

    async def wait_for_way(self, store: CachedStore, deadline: float) -> None:
        """Wait for a running search for a way, at most half of the time until `deadline`."""
        search = store.search
        if search is not None:
            with ignore_timeout():
                await self._rt.wait(search, (self._rt.now() + deadline) / 2)

    async def probe(self, store_id: int, deadline: float) -> bool:
        """Check the store's health, record the result, and return whether the store works."""
        return await self._loads.run(("probe", store_id), lambda: self._probe(store_id, deadline), deadline)

    def settle_doubt(self, store: CachedStore, *, has_alternative: bool) -> None:
        """Start the health check of a doubted store, unless it is avoided already or nothing could replace it."""
        with self._lock:
            store.is_doubted = False
            store.changed()
        if has_alternative and not store.failures:
            self.probe_soon(store.id)

    def probe_soon(self, store_id: int) -> None:
        """Check the store's health in the background, unless this is going on already."""
        with self._lock:
            if store_id in self._probing:
                return
            self._probing.add(store_id)
        self._rt.spawn(self._probe_behind(store_id), name=f"health check of store {store_id}")

    async def _probe_behind(self, store_id: int) -> None:
        try:
            await self.probe(store_id, self._rt.now() + 2 * PROBE_TIMEOUT_S)
        except TikvError:
            # The next caller that needs the store gets the error.
            pass
        finally:
            self._probing.discard(store_id)

    async def _probe(self, store_id: int, deadline: float) -> bool:
        now = self._rt.now()
        # Half of the time is left for asking another store.
        until = now + min(PROBE_TIMEOUT_S, (deadline - now) / 2)
        store = await self.resolve(store_id, until)
        if not store.address:
            raise RegionUnavailable(f"store {store_id} has left the cluster")
        alive = await self._prober.is_alive(store.address, until)
        if alive:
            self.mark_alive(store_id)
        else:
            self.mark_unreachable(store_id, self._rt.now())
        return alive
