"""The scheduler's view of the cluster: which stores may get replicas, how full they are, and which share a rack.

Each scheduling round creates a new view and updates it while it decides, so that the round does not send everything to
the same store.
"""

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.state.regions import RegionInfo


@dataclasses.dataclass(frozen=True, slots=True)
class Schedule:
    """What PD may do to regions on its own. The limits count regions with a current order."""

    max_replicas: int = 3
    location_labels: tuple[str, ...] = ()
    max_store_down_s: float = 1800.0
    leader_limit: int = 64
    region_limit: int = 8
    replica_limit: int = 64


DEFAULT_SCHEDULE: Final = Schedule()
BALANCE_LEADERS: Final = "balance-leader-scheduler"
BALANCE_REGIONS: Final = "balance-region-scheduler"
SHUFFLE_LEADERS: Final = "shuffle-leader-scheduler"
SCHEDULERS: Final = (BALANCE_REGIONS, BALANCE_LEADERS, "evict-stopping-store-scheduler")
"""PD's names of the schedulers that are active unless users change the list."""
ONE_STORE: Final = Schedule(max_replicas=1)
_MIN_WEIGHT: Final = 1e-6
"""Instead of weight 0, as in PD."""


@dataclasses.dataclass(slots=True)
class StoreView:
    """A store: its state with PD's name, its location (values of the location labels), and its contents."""

    id: int
    state: str = "Up"
    location: tuple[str, ...] = ()
    regions: int = 0
    leaders: int = 0
    size_mib: int = 0
    leader_weight: float = 1.0
    region_weight: float = 1.0
    may_lead: bool = True

    def add(self, region: RegionInfo) -> None:
        """Count a replica."""
        self.regions += 1
        self.size_mib += weight_mib(region)

    def remove(self, region: RegionInfo) -> None:
        """Stop counting a replica."""
        self.regions -= 1
        self.size_mib -= weight_mib(region)

    def leader_load(self, more: int = 0) -> float:
        """Return the number of leaders, with `more` of them, relative to the store's weight."""
        return (self.leaders + more) / max(self.leader_weight, _MIN_WEIGHT)

    def size_load(self, more_mib: int = 0) -> float:
        """Return the size of all replicas, with `more_mib`, relative to the store's weight."""
        return (self.size_mib + more_mib) / max(self.region_weight, _MIN_WEIGHT)

    @property
    def is_up(self) -> bool:
        """Whether the store may get replicas and, if `may_lead`, leaders."""
        return self.state == "Up"

    @property
    def is_lost(self) -> bool:
        """Whether the store has been down for too long or is being removed, so that its replicas must be replaced."""
        return self.state in ("Down", "Offline", "Tombstone")


@dataclasses.dataclass(slots=True)
class ClusterView:
    """The stores by id. A store that is missing here no longer exists."""

    stores: dict[int, StoreView]
    schedule: Schedule = DEFAULT_SCHEDULE
    active: frozenset[str] = frozenset(SCHEDULERS)
    """The schedulers that may do something."""

    def is_lost(self, peer: metapb.Peer) -> bool:
        """Return whether a replica's store is lost or no longer exists."""
        store = self.stores.get(peer.store_id)
        return store is None or store.is_lost

    def is_up(self, peer: metapb.Peer) -> bool:
        """Return whether a replica's store is up."""
        store = self.stores.get(peer.store_id)
        return store is not None and store.is_up

    def may_lead(self, peer: metapb.Peer) -> bool:
        """Return whether a replica's store is up and may have leaders."""
        return self.is_up(peer) and self.stores[peer.store_id].may_lead

    def closeness(self, store: StoreView, others: Iterable[int]) -> int:
        """Return how close `store` is to the nearest of `others`: the number of outer labels that they share."""
        near = (_shared(store.location, self.stores[other].location) for other in others if other in self.stores)
        return max(near, default=0)

    def best_store(self, taken: Sequence[int]) -> StoreView | None:
        """Return the best store for another replica: far from the stores in `taken`, then with the least data."""
        free = [store for store in self.stores.values() if store.is_up and store.id not in taken]
        return min(free, key=lambda store: (self.closeness(store, taken), store.size_load(), store.id), default=None)


def weight_mib(region: RegionInfo) -> int:
    """Return a region's size for balancing. An empty region counts as 1 MiB, because it also has a cost."""
    return max(1, region.approximate_size_mib)


def _shared(one: tuple[str, ...], other: tuple[str, ...]) -> int:
    """Return how many labels two locations share, from the outermost. An empty value differs from all others."""
    count = 0
    for mine, theirs in zip(one, other, strict=True):
        if not mine or mine != theirs:
            break
        count += 1
    return count


def view_stores(stores: Iterable[StoreView], regions: Iterable[RegionInfo], schedule: Schedule) -> ClusterView:
    """Create a view of the stores with the numbers and sizes of their replicas."""
    views = {store.id: store for store in stores}
    for region in regions:
        for peer in region.meta.peers:
            if peer.store_id in views:
                views[peer.store_id].add(region)
        if region.leader is not None and region.leader.store_id in views:
            views[region.leader.store_id].leaders += 1
    return ClusterView(views, schedule)
