"""Simulate raw data and transactions on a replicated cluster with faults.

These are `simulated.SimulatedRun`s with the workloads and checks of `raw_simulation` and `txn_simulation`, on a
`RaftCluster` with faults. Raw histories must be linearizable, and transactions must have
snapshot isolation.
"""

import contextlib
import dataclasses
from typing import Any, Final, cast

from pytikv.client.raw.client import AsyncRawClient
from pytikv.errors import TikvError
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.feed.hub import FeedHub
from pytikv.server.mvcc.consistency import check_consistency
from pytikv.server.pd.scheduling.scheduler import Wish
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.snapshots import DATA_CFS
from pytikv.server.store_server import StoreServer
from pytikv.testing.sim import SimRuntime
from tests.simulation.nemesis import Action, Nemesis
from tests.simulation.raft_cluster import PD, REPLICAS, RaftCluster
from tests.simulation.raft_judge import BrokenPromise
from tests.simulation.raw_simulation import RawOptions, RawOutcome, RawRun
from tests.simulation.simulated import SimulatedRun
from tests.simulation.store_records import RecordingEngine
from tests.simulation.txn_simulation import TxnOutcome, TxnRun, judge
from tests.simulation.txn_workload import TxnRunOptions
from tests.simulation.watch_judge import versions_of

# --- cluster nemesis --------------------------------------------------------------------------------------------------
# Inject faults into a simulated cluster.
#
# Every run has crashes, pauses, partitions, splits and leader transfers. The other faults are each in some of the runs:
# with all of them at once, the cluster would rarely work long enough to make a mistake. If there are spare stores,
# replicas move between them, and stores stay down until PD replaces their replicas.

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


# --- cluster simulation -----------------------------------------------------------------------------------------------

_MAX_DELAY_S: Final = 0.05
_MAX_DISK_S: Final = 0.02
_PATIENCE_S: Final = 10.0
"""For the last reads: some connections still break."""
_COMPLETE_AT_START: Final = 0.75
_REPLICA_READS: Final = ("leader", "mixed", "leader", "prefer_leader")
_MARK_EVERY_S: Final = 0.05
_MARK_BORDERS: Final = (b"a", b"b", b"c")
"""The keys of marks begin with these bytes, below the range that clients scan."""


def milder(options: Any) -> Any:
    """Return options that allow a group to elect a leader: several messages and flushes must fit into its timeout."""
    return dataclasses.replace(
        options,
        max_delay_seconds=min(options.max_delay_seconds, _MAX_DELAY_S),
        disk_seconds=min(options.disk_seconds, _MAX_DISK_S),
    )


class ClusterRun(SimulatedRun):
    """Replaces the server of a run by a cluster."""

    pd_address = f"{PD}:2379"
    nemesis_type = ClusterNemesis

    def make_machines(self) -> RaftCluster:
        self.cluster = RaftCluster(self)
        return self.cluster

    def make_nemesis(self) -> Nemesis:
        return self.nemesis_type(self, self.cluster)

    def client_options(self) -> dict[str, Any]:
        return super().client_options() | {"replica_read": _REPLICA_READS[self.seed % len(_REPLICA_READS)]}


class ClusterRawRun(ClusterRun, RawRun):
    last_read_s = _PATIENCE_S

    def names_of_keys(self) -> list[bytes]:
        """Return keys at which regions may be split."""
        return [*super().names_of_keys(), *_MARK_BORDERS]

    async def prepare(self, here: SimRuntime) -> None:
        """Wait for all replicas, but not in every run: some have faults from the start. Then start to write marks."""
        if self.nemesis.rng.random() < _COMPLETE_AT_START:
            await self.cluster.settle(here)
        self._marks: list[bytes] = []
        self.start_background("marks", self._write_marks)

    async def _write_marks(self, rt: SimRuntime, client: AsyncRawClient) -> None:
        """Write a new key each time, so that a lost write cannot be hidden by a later write."""
        while self.running:
            mark = _MARK_BORDERS[len(self._marks) % len(_MARK_BORDERS)] + b" %d" % len(self._marks)
            with contextlib.suppress(TikvError):
                await client.put(mark, b"1")
                self._marks.append(mark)
            await rt.sleep(_MARK_EVERY_S)

    async def finish(self, here: SimRuntime) -> None:
        await self.cluster.settle(here)
        await super().finish(here)
        client = await self.connect(here)
        # The last write may still be on its way.
        marks = list(self._marks)
        found = await client.with_options(timeout=_PATIENCE_S).batch_get(marks)
        await client.close()
        if lost := [mark for mark in marks if mark not in found]:
            raise BrokenPromise(f"confirmed writes are lost: {lost}")
        # PD may have moved replicas meanwhile.
        await self.cluster.settle(here)
        self.cluster.judge.compare_replicas(_pairs)


def _pairs(engine: MemoryEngine, region: metapb.Region) -> list[tuple[str, bytes, bytes]]:
    """Return a region's data."""
    return [(cf, *pair) for cf in DATA_CFS for pair in engine.scan(cf, region.start_key, region.end_key)]


def run_cluster_raw(seed: int, options: RawOptions | None = None) -> RawOutcome:
    """Run one simulation of raw data. Errors of the simulated code are in the outcome."""
    return ClusterRawRun(seed, milder(options or RawOptions.draw(seed))).outcome()


class _ReplicaEngine(RecordingEngine):
    """The disk of one replica."""

    is_replica = True


def _newest_versions(engine: MemoryEngine, region: metapb.Region) -> dict[bytes, tuple[int, bytes]]:
    """Return start_ts and value of each key's newest version.

    Stores collect older versions and deletions at different times.
    """
    versions = versions_of(engine.scan(CF_WRITE, region.start_key, region.end_key), dict(engine.scan(CF_DEFAULT)))
    newest = {key: version for (key, _), version in sorted(versions.items())}
    return {key: (start_ts, value) for key, (start_ts, value, _) in newest.items() if value is not None}


class ClusterTxnRun(ClusterRun, TxnRun):
    engine_type = _ReplicaEngine

    def last_issued_ts(self) -> int | None:
        coordinator = self.cluster.coordinator
        return None if coordinator is None else coordinator.pd.oracle.last

    def feed_hubs(self) -> list[FeedHub]:
        return [server.feeds for _, server, _ in self.cluster.running()]

    async def prepare(self, here: SimRuntime) -> None:
        """Create the accounts when the cluster is up, and start garbage collection."""
        await self.cluster.settle(here)
        await super().prepare(here)

    async def finish(self, here: SimRuntime) -> None:
        await self.cluster.settle(here)
        await super().finish(here)
        await self.cluster.settle(here)
        self.cluster.judge.compare_replicas(_newest_versions)

    def check_store(self) -> None:
        """Check the column families of every replica."""
        for name in self.cluster.stores:
            check_consistency(self.cluster.engines[name]).raise_for_damage()


def run_cluster_txn(seed: int, options: TxnRunOptions | None = None) -> TxnOutcome:
    """Run one simulation of transactions. Errors of the simulated code are in the outcome."""
    return judge(ClusterTxnRun(seed, milder(options or TxnRunOptions.draw(seed))))
