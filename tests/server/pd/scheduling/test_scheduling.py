"""Scheduling with a model that executes every order: the result is balanced, and regions are always valid."""

import dataclasses
import itertools
from collections import Counter

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.scheduling.cluster_view import (
    SCHEDULERS,
    SHUFFLE_LEADERS,
    ClusterView,
    Schedule,
    StoreView,
    view_stores,
)
from pytikv.server.pd.scheduling.scheduler import RETRY_S, Order, OrderKind, Scheduler, Wish
from pytikv.server.pd.settings import EVICT_LEADER, GRANT_LEADER, Tuning
from pytikv.server.pd.state.regions import RegionInfo

SCHEDULE = Schedule(max_replicas=3)


class World:
    """Regions and stores. `settle` runs scheduling rounds and executes their orders until there are none left."""

    def __init__(self, stores: int, schedule: Schedule = SCHEDULE, locations=()) -> None:
        self.schedule = schedule
        self.states = dict.fromkeys(range(1, stores + 1), "Up")
        self.locations = dict(enumerate(locations, start=1))
        self.ids = itertools.count(1000)
        self.regions: list[RegionInfo] = []
        self.weights: dict[int, tuple[float, float]] = {}
        self.active = frozenset(SCHEDULERS)
        self.leads: dict[str, list[int]] = {}
        self.scheduler = Scheduler()
        self.now = 0.0

    def add(self, region_id: int, *stores: int, leader: int | None = None) -> RegionInfo:
        peers = [metapb.Peer(id=next(self.ids), store_id=store) for store in stores]
        leads = next(peer for peer in peers if peer.store_id == (leader or stores[0]))
        region = RegionInfo(
            metapb.Region(id=region_id, region_epoch=metapb.RegionEpoch(conf_ver=1, version=1), peers=peers), leads
        )
        self.regions.append(region)
        return region

    def view(self) -> ClusterView:
        views = [StoreView(n, state, self.locations.get(n, ())) for n, state in self.states.items()]
        view = view_stores(views, self.regions, self.schedule)
        Tuning(self.schedule, {str(n): weights for n, weights in self.weights.items()}, self.leads, self.active).apply(
            view
        )
        return view

    def round(self) -> list[Order]:
        self.now += 1
        led = [region for region in self.regions if self.states.get(region.leader.store_id) in ("Up", "Offline")]
        return self.scheduler.round(led, self.view(), self.now)

    def carry_out(self, order: Order) -> None:
        at = next(i for i, region in enumerate(self.regions) if region.meta.id == order.region_id)
        old = self.regions[at]
        meta = metapb.Region.FromString(old.meta.SerializeToString())
        leader = old.leader
        if order.step is OrderKind.ADD_LEARNER:
            meta.peers.add(id=next(self.ids), store_id=order.store_id, role=metapb.Learner)
        elif order.step is OrderKind.PROMOTE:
            next(peer for peer in meta.peers if peer.id == order.peer_id).role = metapb.Voter
        elif order.step is OrderKind.REMOVE:
            assert order.peer_id != old.leader.id, "a leader can't remove itself"
            meta.peers.remove(next(peer for peer in meta.peers if peer.id == order.peer_id))
        elif order.step is OrderKind.TRANSFER:
            leader = next(peer for peer in meta.peers if peer.id == order.peer_id)
            assert self.states[leader.store_id] == "Up"
        self.regions[at] = dataclasses.replace(old, meta=meta, leader=leader)
        self.check(self.regions[at])

    def check(self, region: RegionInfo) -> None:
        homes = [peer.store_id for peer in region.meta.peers]
        assert len(set(homes)) == len(homes), "two replicas on one store"
        assert len(homes) <= self.schedule.max_replicas + 1

    def settle(self) -> int:
        """Return the number of orders."""
        for count in itertools.count():
            orders = self.round()
            if not orders:
                return count
            assert count < 500, f"no end: {[str(order) for order in orders]}"
            for order in orders:
                self.carry_out(order)
        raise AssertionError

    def replicas(self) -> Counter[int]:
        return Counter(peer.store_id for region in self.regions for peer in region.meta.peers)

    def leaders(self) -> Counter[int]:
        return Counter(region.leader.store_id for region in self.regions)


def spread(counts: Counter[int], stores) -> int:
    return max(counts[n] for n in stores) - min(counts[n] for n in stores)


def test_the_first_region_gets_its_replicas():
    world = World(3)
    world.add(1, 2)
    world.settle()
    assert {peer.store_id for peer in world.regions[0].meta.peers} == {1, 2, 3}
    assert all(peer.role == metapb.Voter for peer in world.regions[0].meta.peers)


def test_weights_change_the_balance():
    world = World(2, Schedule(max_replicas=1, leader_limit=64, region_limit=64))
    world.weights = {1: (1.0, 1.0), 2: (1.0, 3.0)}
    for region_id in range(40):
        world.add(region_id, 1)
    world.settle()
    assert world.replicas() == {1: 10, 2: 30}


def test_leader_weights():
    world = World(2, Schedule(max_replicas=2))
    world.weights = {1: (4.0, 1.0), 2: (1.0, 1.0)}
    for region_id in range(40):
        world.add(region_id, 1, 2, leader=2)
    world.settle()
    assert world.leaders() == {1: 32, 2: 8}


def test_paused_schedulers_move_nothing():
    world = World(2, Schedule(max_replicas=1))
    world.active = frozenset({"balance-leader-scheduler"})
    for region_id in range(10):
        world.add(region_id, 1)
    assert world.settle() == 0
    world.active = frozenset(SCHEDULERS)
    world.settle()
    assert world.replicas() == {1: 5, 2: 5}


def test_users_choose_the_stores_that_lead():
    world = World(3)
    for region_id in range(6):
        world.add(region_id, 1, 2, 3)
    world.leads = {GRANT_LEADER: [2, 3]}
    world.settle()
    assert world.leaders() == {2: 3, 3: 3}
    world.leads = {GRANT_LEADER: [2, 3], EVICT_LEADER: [3]}
    world.settle()
    assert world.leaders() == {2: 6}


def test_leaders_are_shuffled():
    world = World(3)
    world.add(1, 1, 2, 3)
    world.active |= {SHUFFLE_LEADERS}
    led = []
    for _ in range(6):
        (order,) = world.round()
        world.carry_out(order)
        led.append(world.regions[0].leader.store_id)
    assert led == [2, 3, 1, 2, 3, 1]


@given(old=st.permutations([1, 2, 3, 4, 5]), new=st.permutations([1, 2, 3, 4, 5]), leader=st.integers(0, 2))
def test_replicas_reach_the_wished_stores(old, new, leader):
    world = World(5)
    region = world.add(1, *old[:3], leader=old[leader])
    world.scheduler.wish(Wish(region.meta.id, frozenset(new[:3]), "admin-move-region"), world.now)
    world.settle()
    assert set(world.replicas()) == set(new[:3])


@pytest.mark.long
@given(wishes=st.lists(st.tuples(st.permutations([1, 2, 3, 4, 5]), st.integers(0, 3)), min_size=2, max_size=5))
@example(wishes=[([2, 3, 4], 1), ([3, 4, 5], 0)])
def test_a_new_wish_replaces_a_half_done_wish(wishes):
    world = World(5)
    world.add(1, 1)
    for stores, rounds in wishes:
        world.scheduler.wish(Wish(1, frozenset(stores[:3]), "admin-move-region"), world.now)
        for _ in range(rounds):
            for order in world.round():
                world.carry_out(order)
    world.settle()
    assert set(world.replicas()) == set(wishes[-1][0][:3])


def test_a_wish_for_a_lost_store_does_not_prevent_repairs():
    world = World(5)
    world.add(1, 1, 2, 3)
    world.states |= {3: "Down", 4: "Offline"}
    world.scheduler.wish(Wish(1, frozenset((1, 2, 4)), "admin-move-region"), world.now)
    world.settle()
    assert set(world.replicas()) == {1, 2, 5}


def test_a_learner_gets_time_to_catch_up():
    world = World(3)
    region = world.add(1, 1, 2)
    learner = region.meta.peers.add(id=9, store_id=3, role=metapb.Learner)
    region.pending_peers = (learner,)
    assert not world.round()
    region.pending_peers = ()
    assert [(order.step, order.peer_id) for order in world.round()] == [(OrderKind.PROMOTE, 9)]


@pytest.mark.parametrize("stores", [4, 5])
def test_a_learner_on_a_silent_store_makes_room_for_another(stores):
    world = World(stores)
    region = world.add(1, 1, 2, 3)
    learner = region.meta.peers.add(id=9, store_id=4, role=metapb.Learner)
    region.pending_peers = (learner,)
    world.states |= {3: "Offline", 4: "Disconnected"}
    orders = [(order.step, order.store_id) for order in world.round()]
    # Without a fifth store, the scheduler waits.
    assert orders == ([(OrderKind.REMOVE, 4)] if stores == 5 else [])


@pytest.mark.long
@given(
    homes=st.lists(st.permutations([1, 2, 3, 4, 5]), min_size=1, max_size=12),
    lost=st.sampled_from([None, 1, 4]),
    state=st.sampled_from(["Down", "Offline"]),
)
def test_every_cluster_becomes_complete_and_balanced(homes, lost, state):
    world = World(5)
    for number, order in enumerate(homes, start=1):
        leader = next(store for store in order[:3] if state == "Offline" or store != lost)
        world.add(number, *order[:3], leader=leader)
    if lost is not None:
        world.states[lost] = state
    world.settle()
    up = [number for number, state in world.states.items() if state == "Up"]
    assert world.replicas()[lost or 0] == 0
    assert all(len(region.meta.peers) == 3 for region in world.regions)
    assert spread(world.replicas(), up) <= 2
    assert spread(world.leaders(), up) <= 2


@pytest.mark.long
@given(st.lists(st.tuples(st.permutations([1, 2, 3, 4, 5]), st.sampled_from([0, 5, 96])), min_size=1, max_size=12))
def test_replicas_are_distributed_by_size(regions):
    world = World(5)
    for number, (homes, size) in enumerate(regions, start=1):
        world.add(number, *homes[:3]).approximate_size_mib = size
    world.settle()
    sizes = [store.size_mib for store in world.view().stores.values()]
    assert max(sizes) - min(sizes) <= 2 * max(1, *(size for _, size in regions))


def test_a_lost_store_keeps_its_replicas_without_another_store():
    world = World(3)
    world.add(1, 1, 2, 3)
    world.states[3] = "Down"
    assert world.settle() == 0
    assert world.replicas() == {1: 1, 2: 1, 3: 1}


def test_a_silent_store_keeps_its_replicas_until_it_is_down():
    world = World(4)
    world.add(1, 1, 2, 3)
    world.states[3] = "Disconnected"
    assert world.settle() == 0


def test_replicas_are_in_different_zones():
    zones = [("a",), ("a",), ("a",), ("b",), ("c",)]
    world = World(5, dataclasses.replace(SCHEDULE, location_labels=("zone",)), zones)
    for number in range(1, 5):
        world.add(number, 1)
    world.settle()
    for region in world.regions:
        assert {zones[peer.store_id - 1] for peer in region.meta.peers} == {("a",), ("b",), ("c",)}


def test_an_order_is_repeated_after_an_interval():
    world = World(3)
    world.add(1, 1, 2)
    assert len(world.round()) == 1
    assert not world.round()
    world.now += RETRY_S
    assert len(world.round()) == 1


def test_requested_orders_come_first_and_end_when_done():
    world = World(3)
    region = world.add(1, 1, 2, 3)
    wanted = Order(1, OrderKind.TRANSFER, "admin-transfer-leader", 3, region.meta.peers[2].id)
    world.scheduler.request(wanted, world.now)
    assert world.scheduler.of_region(1) == wanted
    assert world.round() == [wanted]
    world.carry_out(wanted)
    world.round()
    assert world.scheduler.of_region(1) is None
    assert not world.scheduler.orders()


@pytest.mark.parametrize(
    ("order", "field"),
    [
        (Order(1, OrderKind.ADD_LEARNER, "", 3, 9), "change_peer"),
        (Order(1, OrderKind.TRANSFER, "", 3, 9), "transfer_leader"),
        (Order(1, OrderKind.SPLIT, "", keys=(b"m",)), "split_region"),
    ],
)
def test_messages_have_region_epoch_and_leader(order, field):
    region = World(3).add(1, 1, 2)
    message = pdpb.RegionHeartbeatResponse.FromString(order.message(region, 7).SerializeToString())
    assert (message.header.cluster_id, message.region_id) == (7, 1)
    assert message.region_epoch == region.meta.region_epoch
    assert message.target_peer == region.leader
    assert message.HasField(field)


def silent(region: RegionInfo, store_id: int) -> RegionInfo:
    """Return a region whose leader gets no response from a store."""
    peer = next(peer for peer in region.meta.peers if peer.store_id == store_id)
    return dataclasses.replace(region, down_peers=(pdpb.PeerStats(peer=peer, down_seconds=60),))


def test_the_silent_replica_is_removed_if_there_are_too_many():
    world = World(4)
    for region_id in (1, 2, 3):
        world.add(region_id, 1, 2, leader=1)
    world.regions.append(silent(world.add(9, 1, 2, 3, 4, leader=4), 3))
    del world.regions[3]
    world.states[3] = "Disconnected"
    assert [(order.step, order.store_id) for order in world.round() if order.region_id == 9] == [(OrderKind.REMOVE, 3)]


def test_a_region_with_a_silent_replica_is_not_balanced():
    """With a fourth replica, its majority needs all others."""
    world = World(4)
    world.regions = [silent(world.add(region_id, 1, 2, 3), 3) for region_id in range(1, 9)]
    world.states[3] = "Disconnected"
    assert not [order for order in world.round() if order.step is OrderKind.ADD_LEARNER]
