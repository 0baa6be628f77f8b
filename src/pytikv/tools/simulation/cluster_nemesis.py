"""Inject faults into a simulated cluster.

Every run has crashes, pauses, partitions, splits and leader transfers. The other faults are each in some of the runs:
with all of them at once, the cluster would rarely work long enough to make a mistake. If there are spare stores,
replicas move between them, and stores stay down until PD replaces their replicas.
"""

from __future__ import annotations

import contextlib
from typing import Final, cast

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.scheduling.scheduler import Wish
from pytikv.server.raftstore.peer import Peer
from pytikv.server.store_server import StoreServer
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.nemesis import Action, Nemesis
from pytikv.tools.simulation.raft_cluster import PD, REPLICAS, RaftCluster
from pytikv.tools.simulation.simulated import SimulatedRun

_SHARE_OF_RUNS: Final = 0.3
_CLOCK_JUMP_S: Final = 2.0
"""Much less than the time for which garbage collection keeps versions."""
_SLOW_DISK_S: Final = 0.75
"""A flush takes up to twice this time, which is more than an election timeout."""
_SLOW_NETWORK_S: Final = 1.2
"""More than a lease lasts."""
_LAST_WRITES: Final = 8


class ClusterNemesis(Nemesis):
    """Injects faults into PD and one or more stores."""

    def __init__(self, run: SimulatedRun, cluster: RaftCluster) -> None:
        super().__init__(run)
        self._cluster, self._stores = cluster, cluster.stores
        optional: list[tuple[Action, int]] = [
            (self._drop_replica, 8),
            (self._disorder_messages, 8),
            (self._turn_clock, 2),
            (self._slow_disk, 3),
            (self._fill_disk, 3),
            (self._slow_network, 3),
        ]
        self._chosen = [action for action in optional if self.rng.random() < _SHARE_OF_RUNS]
        if cluster.has_spare_stores:
            self._chosen += [(self._move_replicas, 12), (self._lose_store, 1)]

    def actions(self) -> list[tuple[Action, int]]:
        return [
            *self._chosen,
            (self._crash, 4),
            (self._pause, 2),
            (self._cut_off_store, 4),
            (self._break_connections, 2),
            (self._kill_client, 1),
            (self._split_region, 2),
            (self._move_leader, 2),
        ]

    def _any_store(self) -> str:
        return self.rng.choice(self._stores)

    def _crash(self, here: SimRuntime) -> str:
        name = self.rng.choice((PD, *self._stores, *self._stores))
        return self.crash(here, name, lambda: self._cluster.revive(name))

    def _lose_store(self, here: SimRuntime) -> str:
        """Crash a store, which stays down until `heal`."""
        if any(self.world.process(name).dead for name in self._stores):
            return ""
        self.world.crash(self._any_store())
        return "store lost"

    def _cut_off_store(self, here: SimRuntime) -> str:
        alone, *others = self.rng.sample(self._stores, len(self._stores))
        if self.rng.random() < 0.4:
            others += sorted(self.run.names)
        if self.rng.random() < 0.2:
            others.append(PD)
        self.partition(here, [alone], others)
        return "partition"

    def _split_region(self, here: SimRuntime) -> str:
        return "split" if self._cluster.split(self.rng.choice(self.run.borders())) else ""

    def _drop_replica(self, here: SimRuntime) -> str:
        """Remove a follower of a complete region. PD then adds another replica to the same store."""
        complete = [(server, peer) for server, peer in self._cluster.leaders() if _is_complete(peer.region)]
        if not complete:
            return ""
        server, peer = self.rng.choice(complete)
        follower = self.rng.choice([one for one in peer.region.peers if one.id != peer.meta.id])
        self.run.spawn(cast("SimRuntime", server.rt), _remove_peer(server, peer, follower), name="drop replica")
        return "replica dropped"

    def _move_replicas(self, here: SimRuntime) -> str:
        """Ask PD to move the replicas of a region to any stores, unless it is down or knows too few."""
        coordinator = self._cluster.coordinator
        if coordinator is None or self.world.process(PD).dead:
            return ""
        regions = [region.meta.id for region in coordinator.pd.regions]
        stores = [store.meta.id for store in coordinator.pd.stores.all()]
        if len(stores) <= REPLICAS:
            return ""
        region_id = self.rng.choice(regions)
        coordinator.wish(Wish(region_id, frozenset(self.rng.sample(stores, REPLICAS)), "admin-move-region"))
        return "replicas moved"

    def _move_leader(self, here: SimRuntime) -> str:
        leaders = self._cluster.leaders()
        if not leaders:
            return ""
        server, peer = self.rng.choice(leaders)
        admin = server.admin
        assert admin is not None
        server.rt.call_soon(lambda: admin.transfer_leader(peer))
        return "leader moved"

    def _disorder_messages(self, here: SimRuntime) -> str:
        """Let a store's Raft messages arrive late, twice, out of order or never."""
        name = self._any_store()
        self._cluster.disordered.add(name)
        self.later(here, lambda: self._cluster.disordered.discard(name))
        return "messages out of order"

    def _slow_network(self, here: SimRuntime) -> str:
        name = self._any_store()
        self._cluster.delay_messages(name, self.rng.uniform(0, _SLOW_NETWORK_S))
        self.later(here, lambda: self._cluster.delay_messages(name, 0.0))
        return "slow network"

    def _turn_clock(self, here: SimRuntime) -> str:
        skew_s = self.rng.uniform(-_CLOCK_JUMP_S, _CLOCK_JUMP_S)
        self.world.process(self.rng.choice((PD, *self._stores))).clock_skew = skew_s
        return "clock of a server"

    def _slow_disk(self, here: SimRuntime) -> str:
        name = self._any_store()
        self.world.process(name).blocking_max_s = _SLOW_DISK_S
        self.later(here, lambda: self._cluster.repair_disk(name))
        return "slow disk"

    def _fill_disk(self, here: SimRuntime) -> str:
        """Let one of a store's next writes fail. The store stops then, and is restarted when there is space again."""
        name = self._any_store()
        self._cluster.engines[name].writes_left = self.rng.randrange(_LAST_WRITES)
        self.later(here, lambda: self._cluster.repair_disk(name))
        return "full disk"


def _is_complete(region: metapb.Region) -> bool:
    return [peer.role for peer in region.peers] == [metapb.Voter] * REPLICAS


async def _remove_peer(server: StoreServer, leader: Peer, follower: metapb.Peer) -> None:
    assert server.admin is not None
    # A timeout means that the leader has changed.
    with contextlib.suppress(TimeoutError):
        await server.admin.change_peer(leader, pdpb.ChangePeer(peer=follower, change_type=eraftpb.RemoveNode))
