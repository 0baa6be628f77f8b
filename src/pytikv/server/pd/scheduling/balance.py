"""Distribute leaders and replicas evenly over the stores that are up, in proportion to the stores' weights.

A leader moves only if its old store still has at least as many leaders as the new store afterwards, so that the leader
never moves back. Replicas are distributed by size in the same way. To move a replica, PD adds a replica on the emptier
store. Then `replicas.replica_step` removes the surplus replica on the fullest store. A simple form of PD's
pkg/schedule/schedulers.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.scheduling.cluster_view import SHUFFLE_LEADERS, ClusterView, StoreView, weight_mib
from pytikv.server.pd.scheduling.orders import Order, Step
from pytikv.server.pd.scheduling.replicas import next_leader
from pytikv.server.pd.state.regions import RegionInfo


def evict_leaders(regions: Sequence[RegionInfo], view: ClusterView) -> Iterator[Order]:
    """Yield orders that move leaders away from stores that are being removed, or that must not lead."""
    leaving = {s.id for s in view.stores.values() if s.leaders and (s.state == "Offline" or not s.may_lead)}
    for region in regions if leaving else ():
        if region.leader is not None and region.leader.store_id in leaving:
            successor = next_leader(region, view)
            if successor is not None:
                is_removed = view.stores[region.leader.store_id].may_lead
                why = "evict-stopping-store-scheduler" if is_removed else "evict-leader-scheduler"
                yield _transfer(region, successor, view, why)


def shuffle_leader(regions: Sequence[RegionInfo], turn: int, view: ClusterView) -> Order | None:
    """Return an order that moves some leader to the next store. `turn` chooses the region."""
    movable = [region for region in regions if region.leader is not None and len(region.meta.peers) > 1]
    if not movable:
        return None
    region = movable[turn % len(movable)]
    leads = region.leader.store_id if region.leader is not None else 0
    others = sorted(peer.store_id for peer in region.meta.peers if peer.store_id != leads)
    following = next((store_id for store_id in others if store_id > leads), others[0])
    successor = next_leader(region, view, (following,)) or next_leader(region, view)
    return None if successor is None else _transfer(region, successor, view, SHUFFLE_LEADERS)


def balance_leaders(regions: Sequence[RegionInfo], busy: Collection[int], view: ClusterView) -> Iterator[Order]:
    """Yield orders until leaders are distributed evenly. `busy`: regions to skip."""
    up = [store for store in view.stores.values() if store.is_up and store.may_lead]
    if not up or max(s.leader_load(-1) for s in up) < min(s.leader_load(1) for s in up):
        return
    for region in regions:
        leader = region.leader
        if leader is None or region.meta.id in busy or not view.may_lead(leader):
            continue
        successor = next_leader(region, view)
        if successor is not None and _is_fuller(view.stores[leader.store_id], view.stores[successor.store_id]):
            yield _transfer(region, successor, view, "balance-leader-scheduler")


def _is_fuller(old: StoreView, new: StoreView) -> bool:
    """Return whether a leader should move from `old` to `new`."""
    return old.leader_load(-1) >= new.leader_load(1)


def _transfer(region: RegionInfo, successor: metapb.Peer, view: ClusterView, why: str) -> Order:
    assert region.leader is not None
    view.stores[region.leader.store_id].leaders -= 1
    view.stores[successor.store_id].leaders += 1
    return Order(region.meta.id, Step.TRANSFER, why, successor.store_id, successor.id)


def balance_replicas(regions: Sequence[RegionInfo], busy: Collection[int], view: ClusterView) -> Iterator[Order]:
    """Yield orders until replicas are distributed evenly. `busy`: regions to skip."""
    up = [store for store in view.stores.values() if store.is_up]
    for region in regions:
        if not up or max(s.size_load(-1) for s in up) < min(s.size_load(1) for s in up):
            return
        if region.leader is None or region.meta.id in busy or region.down_peers or region.pending_peers:
            # With another replica, the region's majority might need all healthy replicas.
            continue
        stores = [view.stores.get(peer.store_id) for peer in region.meta.peers]
        fullest = max((s for s in stores if s is not None and s.is_up), key=lambda s: s.size_load(), default=None)
        target = view.best_store([peer.store_id for peer in region.meta.peers])
        if target is not None and fullest is not None and _is_better(region, target, fullest, stores, view):
            target.add(region)
            fullest.remove(region)
            yield Order(region.meta.id, Step.ADD_LEARNER, "balance-region-scheduler", target.id)


def _is_better(
    region: RegionInfo, target: StoreView, old: StoreView, stores: Sequence[StoreView | None], view: ClusterView
) -> bool:
    """Return whether a replica should move from `old` to `target`, without coming closer to the other replicas."""
    others = [store.id for store in stores if store is not None and store is not old]
    is_as_far = view.closeness(target, others) <= view.closeness(old, others)
    return is_as_far and old.size_load(-weight_mib(region)) >= target.size_load(weight_mib(region))
