"""Decide which orders to send now: first users' requests, then missing replicas, then balancing.

`round` checks all regions by their last reports. An order is pending until a report shows that it was executed. After
RETRY_S it is dropped and decided again, so that a lost message does no harm. Users' requests are kept for REQUESTED_S.
A user's wish for the stores of a region is kept until it is fulfilled, for up to 10 minutes.
Not thread-safe.
"""

import dataclasses
import enum
import itertools
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.scheduling.cluster_view import (
    BALANCE_LEADERS,
    BALANCE_REGIONS,
    SHUFFLE_LEADERS,
    ClusterView,
    StoreView,
    weight_mib,
)
from pytikv.server.pd.state.regions import RegionInfo

RETRY_S: Final = 10.0
REQUESTED_S: Final = 60.0
_WISH_S: Final = 600.0
_MAX_DONE: Final = 1000
_SHUFFLE_S: Final = 0.5


@dataclasses.dataclass(frozen=True, slots=True)
class _Pending:
    order: Order
    until: float


class Scheduler:
    """Decides, and remembers pending orders. Times are seconds of any one clock."""

    def __init__(self) -> None:
        self._sent: dict[int, _Pending] = {}
        self._requested: dict[int, _Pending] = {}
        self._wishes: dict[int, tuple[Wish, float]] = {}
        self._shuffles = 0
        self._next_shuffle = 0.0
        self.done: dict[int, tuple[Order, float]] = {}
        """The last executed order of a region and its time, for the last regions."""

    def request(self, order: Order, now: float) -> None:
        """Add a user's order, which replaces an earlier order for the same region."""
        self._requested[order.region_id] = _Pending(order, now + REQUESTED_S)

    def wish(self, wish: Wish, now: float) -> None:
        """Add a user's wish, which replaces an earlier wish for the same region."""
        self._wishes[wish.region_id] = wish, now + _WISH_S

    def cancel(self, region_id: int) -> bool:
        """Drop the pending order of a region. Return whether there was anything to cancel."""
        tables: tuple[dict[int, Any], ...] = (self._requested, self._sent, self._wishes)
        is_known = any(region_id in table for table in tables)
        for table in tables:
            table.pop(region_id, None)
        return is_known

    def of_region(self, region_id: int) -> Order | None:
        """Return the pending order of a region, or None."""
        found = self._requested.get(region_id) or self._sent.get(region_id)
        return None if found is None else found.order

    def orders(self) -> list[Order]:
        """Return all pending orders."""
        return [pending.order for pending in {**self._sent, **self._requested}.values()]

    def round(self, regions: Sequence[RegionInfo], view: ClusterView, now: float) -> list[Order]:
        """Return the orders to send now, at most one for each region. `regions`: those whose leaders can be reached.

        Updates `view`.
        """
        known = {region.meta.id: region for region in regions}
        self._note_done(known, now)
        self._requested = _still_pending(self._requested, known, now)
        self._sent = _still_pending(self._sent, known, now)
        self._apply_pending(known, view)
        orders = [one.order for number, one in self._requested.items() if number in known and number not in self._sent]
        busy = {*self._sent, *self._requested}
        moving = [region for region in regions if _is_moving(region, view)]
        orders += self._repairs(regions, busy, view)
        busy |= {region.meta.id for region in moving} | {order.region_id for order in orders} | set(self._wishes)
        free = [region for region in regions if region.meta.id not in busy]
        orders += self._shuffle(free, view, now)
        busy = {order.region_id for order in orders}
        orders += self._balance([region for region in free if region.meta.id not in busy], len(moving), view)
        for order in orders:
            self._sent[order.region_id] = _Pending(order, now + RETRY_S)
        return orders

    def forget(self, order: Order) -> None:
        """Drop an order that could not be sent, so that it is decided again."""
        self._sent.pop(order.region_id, None)

    def _note_done(self, known: Mapping[int, RegionInfo], now: float) -> None:
        """Remember executed orders, and forget wishes that are fulfilled or expired."""
        for region_id, pending in {**self._requested, **self._sent}.items():
            if region_id in known and pending.order.is_done(known[region_id]):
                # The entry moves to the end.
                self.done.pop(region_id, None)
                self.done[region_id] = pending.order, now
        for region_id in list(self.done)[:-_MAX_DONE]:
            del self.done[region_id]
        for region_id, (wish, until) in list(self._wishes.items()):
            if now >= until or (region_id in known and wish.is_fulfilled(known[region_id])):
                del self._wishes[region_id]

    def _apply_pending(self, known: dict[int, RegionInfo], view: ClusterView) -> None:
        """Count leaders with a pending transfer as moved."""
        for region_id, pending in self._sent.items():
            region, order = known.get(region_id), pending.order
            leader = None if region is None else region.leader
            if order.step is OrderKind.TRANSFER and leader is not None:
                for store_id, change in ((leader.store_id, -1), (order.store_id, 1)):
                    if store_id in view.stores:
                        view.stores[store_id].leaders += change

    def _repairs(self, regions: Sequence[RegionInfo], busy: set[int], view: ClusterView) -> list[Order]:
        steps = (self._step(region, view) for region in regions if region.meta.id not in busy)
        room = view.schedule.replica_limit - len(self._sent)
        return list(itertools.islice((step for step in steps if step is not None), max(0, room)))

    def _step(self, region: RegionInfo, view: ClusterView) -> Order | None:
        wished = self._wishes.get(region.meta.id)
        return replica_step(region, view) if wished is None else wish_step(region, wished[0], view)

    def _shuffle(self, free: Sequence[RegionInfo], view: ClusterView, now: float) -> list[Order]:
        """Move one leader every `_SHUFFLE_S` if users have enabled shuffling."""
        if SHUFFLE_LEADERS not in view.active or now < self._next_shuffle:
            return []
        order = shuffle_leader(free, self._shuffles, view)
        self._shuffles, self._next_shuffle = self._shuffles + 1, now + _SHUFFLE_S
        return [] if order is None else [order]

    def _balance(self, free: Sequence[RegionInfo], moving: int, view: ClusterView) -> list[Order]:
        schedule = view.schedule
        moves = sum(pending.order.step is OrderKind.TRANSFER for pending in self._sent.values())
        orders = list(itertools.islice(evict_leaders(free, view), schedule.leader_limit))
        if BALANCE_LEADERS in view.active:
            busy = {order.region_id for order in orders}
            room = max(0, schedule.leader_limit - moves - len(orders))
            orders += itertools.islice(balance_leaders(free, busy, view), room)
        if BALANCE_REGIONS in view.active:
            busy = {order.region_id for order in orders}
            orders += itertools.islice(balance_replicas(free, busy, view), max(0, schedule.region_limit - moving))
        return orders


def _still_pending(pending: dict[int, _Pending], known: dict[int, RegionInfo], now: float) -> dict[int, _Pending]:
    """Return the orders that are neither executed nor expired."""
    return {
        region_id: one
        for region_id, one in pending.items()
        if now < one.until and not (region_id in known and one.order.is_done(known[region_id]))
    }


def _is_moving(region: RegionInfo, view: ClusterView) -> bool:
    peers = region.meta.peers
    return len(peers) > view.schedule.max_replicas or any(peer.role != metapb.Voter for peer in peers)


# --- balance ----------------------------------------------------------------------------------------------------------
# Distribute leaders and replicas evenly over the stores that are up, in proportion to the stores' weights.
#
# A leader moves only if its old store still has at least as many leaders as the new store afterwards, so that the
# leader never moves back. Replicas are distributed by size in the same way. To move a replica, PD adds a replica on the
# emptier store. Then `replica_step` removes the surplus replica on the fullest store. A simple form of PD's
# pkg/schedule/schedulers.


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
    return Order(region.meta.id, OrderKind.TRANSFER, why, successor.store_id, successor.id)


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
            yield Order(region.meta.id, OrderKind.ADD_LEARNER, "balance-region-scheduler", target.id)


def _is_better(
    region: RegionInfo, target: StoreView, old: StoreView, stores: Sequence[StoreView | None], view: ClusterView
) -> bool:
    """Return whether a replica should move from `old` to `target`, without coming closer to the other replicas."""
    others = [store.id for store in stores if store is not None and store is not old]
    is_as_far = view.closeness(target, others) <= view.closeness(old, others)
    return is_as_far and old.size_load(-weight_mib(region)) >= target.size_load(weight_mib(region))


# --- replicas ---------------------------------------------------------------------------------------------------------
# Check the replicas of a region, and determine the next step towards the right set of replicas.
#
# The current state of the region decides; there is no plan that a restart could lose. One step at a time:
#
# 1. A learner that has caught up becomes a voter. A learner on a lost store is removed. So is a learner on a silent
#    store, if another store is available. A learner that is catching up is left alone.
# 2. If there are too few voters on living stores, a learner is added on the best store without a replica.
# 3. If there are too many replicas, a replica on a lost store is removed first, then a replica that is silent or
#    behind, then the replica closest to the others, then the replica on the fullest store. If that replica is the
#    leader, the leadership moves first.
#
# If there is no other store, a replica on a lost store stays. Source of the names: PD
# pkg/schedule/checker/replica_checker.go.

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
        return Order(wish.region_id, OrderKind.ADD_LEARNER, wish.why, missing[0])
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
        return Order(region.meta.id, OrderKind.ADD_LEARNER, why, target.id)
    if len(peers) > view.schedule.max_replicas:
        return _removal(region, view)
    return None


def _learner_step(region: RegionInfo, learner: metapb.Peer, view: ClusterView) -> Order | None:
    if view.is_lost(learner):
        return _remove(region, learner, _LOST_LEARNER)
    if _is_behind(region, learner):
        return None
    return Order(region.meta.id, OrderKind.PROMOTE, "promote-learner", learner.store_id, learner.id)


def _remove(region: RegionInfo, peer: metapb.Peer, why: str) -> Order:
    return Order(region.meta.id, OrderKind.REMOVE, why, peer.store_id, peer.id)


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
    return Order(region.meta.id, OrderKind.TRANSFER, why, peer.store_id, peer.id)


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


# --- orders -----------------------------------------------------------------------------------------------------------
# PD's orders to the leaders of regions. Each order is one small step, so that a lost order can be repeated.
#
# Replicas change one at a time: a learner is added, becomes a voter once it has caught up, and only then is an old
# replica removed. Sources: kvproto pdpb `RegionHeartbeatResponse`, PD pkg/schedule/operator/step.go.


class OrderKind(enum.Enum):
    """What a leader must do."""

    ADD_LEARNER = "add learner"
    PROMOTE = "promote learner"
    REMOVE = "remove peer"
    TRANSFER = "transfer leader"
    SPLIT = "split region"


_CHANGES = {
    OrderKind.ADD_LEARNER: eraftpb.AddLearnerNode,
    OrderKind.PROMOTE: eraftpb.AddNode,
    OrderKind.REMOVE: eraftpb.RemoveNode,
}


@dataclasses.dataclass(frozen=True, slots=True)
class Order:
    """A step for one region. `why` is PD's name for the operator. `peer_id` is 0 for a new learner."""

    region_id: int
    step: OrderKind
    why: str
    store_id: int = 0
    peer_id: int = 0
    version: int = 0
    """For SPLIT: the region's version before."""
    keys: tuple[bytes, ...] = dataclasses.field(default=(), repr=False)
    """For SPLIT: where to split. Orders are logged, so their text has no keys."""

    def is_done(self, region: RegionInfo) -> bool:
        """Return whether a report shows that the order was executed."""
        if self.step is OrderKind.TRANSFER:
            return region.leader is not None and region.leader.store_id == self.store_id
        if self.step is OrderKind.SPLIT:
            return region.meta.region_epoch.version > self.version
        peer = next((peer for peer in region.meta.peers if peer.store_id == self.store_id), None)
        if self.step is OrderKind.REMOVE:
            return peer is None or peer.id != self.peer_id
        return peer is not None and (self.step is OrderKind.ADD_LEARNER or peer.role == metapb.Voter)

    def message(self, region: RegionInfo, cluster_id: int) -> pdpb.RegionHeartbeatResponse:
        """Return the message for the region's leader."""
        answer = pdpb.RegionHeartbeatResponse(
            header=pdpb.ResponseHeader(cluster_id=cluster_id),
            region_id=self.region_id,
            region_epoch=region.meta.region_epoch,
            target_peer=region.leader,
        )
        if self.step is OrderKind.SPLIT:
            policy = pdpb.USEKEY if self.keys else pdpb.APPROXIMATE
            answer.split_region.CopyFrom(pdpb.SplitRegion(policy=policy, keys=self.keys))
            return answer
        role = metapb.Learner if self.step is OrderKind.ADD_LEARNER else metapb.Voter
        peer = metapb.Peer(id=self.peer_id, store_id=self.store_id, role=role)
        if self.step is OrderKind.TRANSFER:
            answer.transfer_leader.CopyFrom(pdpb.TransferLeader(peer=peer, peers=[peer]))
        else:
            answer.change_peer.CopyFrom(pdpb.ChangePeer(peer=peer, change_type=_CHANGES[self.step]))
        return answer

    def __str__(self) -> str:
        what = f"store {self.store_id}" if self.store_id else f"{len(self.keys)} keys"
        return f"{self.why} {{{self.step.value}: {what}}} (region:{self.region_id})"
