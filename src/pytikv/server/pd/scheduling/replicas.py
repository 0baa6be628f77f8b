"""Check the replicas of a region, and determine the next step towards the right set of replicas.

The current state of the region decides; there is no plan that a restart could lose. One step at a time:

1. A learner that has caught up becomes a voter. A learner on a lost store is removed. So is a learner on a silent
   store, if another store is available. A learner that is catching up is left alone.
2. If there are too few voters on living stores, a learner is added on the best store without a replica.
3. If there are too many replicas, a replica on a lost store is removed first, then a replica that is silent or behind,
   then the replica closest to the others, then the replica on the fullest store. If that replica is the leader, the
   leadership moves first.

If there is no other store, a replica on a lost store stays. Source of the names: PD
pkg/schedule/checker/replica_checker.go.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Container
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.scheduling.cluster_view import ClusterView
from pytikv.server.pd.scheduling.orders import Order, Step
from pytikv.server.pd.state.regions import RegionInfo

_LOST_LEARNER: Final = "remove-lost-learner"


@dataclasses.dataclass(frozen=True, slots=True)
class Wish:
    """A user wants the replicas of a region on these stores. `why` is PD's name for the operator."""

    region_id: int
    stores: frozenset[int]
    why: str

    def is_fulfilled(self, region: RegionInfo) -> bool:
        """Return whether the region has a voter on each of the stores, and no other replicas."""
        peers = region.meta.peers
        return {peer.store_id for peer in peers} == self.stores and all(peer.role == metapb.Voter for peer in peers)


def wish_step(region: RegionInfo, wish: Wish, view: ClusterView) -> Order | None:
    """Return the next step towards a wish, or None if the wish is fulfilled or must wait.

    Replicas are replaced one by one: first a new replica is added, then an old replica is removed. While one of the
    wished stores is lost, the region is repaired as if there were no wish.
    """
    if any(store_id not in view.stores or view.stores[store_id].is_lost for store_id in wish.stores):
        return replica_step(region, view)
    peers = region.meta.peers
    learner = next((peer for peer in peers if peer.role != metapb.Voter), None)
    if learner is not None:
        is_wished = learner.store_id in wish.stores
        return _learner_step(region, learner, view) if is_wished else _remove(region, learner, wish.why)
    missing = sorted(wish.stores - {peer.store_id for peer in peers})
    if missing and len(peers) <= len(wish.stores):
        return Order(wish.region_id, Step.ADD_LEARNER, wish.why, missing[0])
    surplus = next((peer for peer in peers if peer.store_id not in wish.stores), None)
    if surplus is None:
        return None
    if not _leads(region, surplus):
        return _remove(region, surplus, wish.why)
    successor = next_leader(region, view, wish.stores)
    return None if successor is None else _to_leader(region, successor, wish.why)


def replica_step(region: RegionInfo, view: ClusterView) -> Order | None:
    """Return the next step for a region, or None if its replicas are right or the next step must wait."""
    if region.leader is None:
        return None
    peers = region.meta.peers
    learners = [peer for peer in peers if peer.role != metapb.Voter]
    if learners:
        learner = learners[0]
        if not view.is_up(learner) and view.best_store([peer.store_id for peer in peers]) is not None:
            return _remove(region, learner, _LOST_LEARNER)
        return _learner_step(region, learner, view)
    living = sum(not view.is_lost(peer) for peer in peers)
    if living < view.schedule.max_replicas:
        target = view.best_store([peer.store_id for peer in peers])
        if target is None:
            return None
        target.add(region)
        why = "make-up-replica" if len(peers) < view.schedule.max_replicas else "replace-down-replica"
        return Order(region.meta.id, Step.ADD_LEARNER, why, target.id)
    if len(peers) > view.schedule.max_replicas:
        return _removal(region, view)
    return None


def _learner_step(region: RegionInfo, learner: metapb.Peer, view: ClusterView) -> Order | None:
    if view.is_lost(learner):
        return _remove(region, learner, _LOST_LEARNER)
    if _is_behind(region, learner):
        return None
    return Order(region.meta.id, Step.PROMOTE, "promote-learner", learner.store_id, learner.id)


def _remove(region: RegionInfo, peer: metapb.Peer, why: str) -> Order:
    return Order(region.meta.id, Step.REMOVE, why, peer.store_id, peer.id)


def _is_behind(region: RegionInfo, peer: metapb.Peer) -> bool:
    silent = (stats.peer.id for stats in region.down_peers)
    return peer.id in silent or any(peer.id == pending.id for pending in region.pending_peers)


def _removal(region: RegionInfo, view: ClusterView) -> Order | None:
    peers = list(region.meta.peers)

    def priority(peer: metapb.Peer) -> tuple[bool, bool, int, float, bool]:
        store = view.stores.get(peer.store_id)
        if store is None:
            return True, True, 0, 0, True
        others = [other.store_id for other in peers if other is not peer]
        is_behind, is_follower = _is_behind(region, peer), not _leads(region, peer)
        return store.is_lost, is_behind, view.closeness(store, others), store.size_load(), is_follower

    victim = max(peers, key=priority)
    if _leads(region, victim):
        successor = next_leader(region, view)
        return None if successor is None else _to_leader(region, successor, "remove-extra-replica")
    if victim.store_id in view.stores:
        view.stores[victim.store_id].remove(region)
    return _remove(region, victim, "remove-extra-replica")


def _to_leader(region: RegionInfo, peer: metapb.Peer, why: str) -> Order:
    return Order(region.meta.id, Step.TRANSFER, why, peer.store_id, peer.id)


def _leads(region: RegionInfo, peer: metapb.Peer) -> bool:
    return region.leader is not None and region.leader.id == peer.id


def next_leader(region: RegionInfo, view: ClusterView, stores: Container[int] | None = None) -> metapb.Peer | None:
    """Return the follower that can lead at once and whose store has the fewest leaders, or None.

    `stores`: choose only among these.
    """
    candidates = [
        peer
        for peer in region.meta.peers
        if (stores is None or peer.store_id in stores)
        and not _leads(region, peer)
        and peer.role == metapb.Voter
        and view.may_lead(peer)
        and not _is_behind(region, peer)
    ]
    return min(candidates, key=lambda peer: (view.stores[peer.store_id].leader_load(), peer.store_id), default=None)
