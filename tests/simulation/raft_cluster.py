"""A simulated cluster of PD and stores with Raft, each in its own process with its own disk.

Most runs have three stores. Every fifth has five, so that PD moves replicas between them.

PD, scheduling, stores and the wire protocol are the real code; only the machines are simulated. A crash loses what a
disk had not synced. Unlike in `fleet`, leaders are elected, and each store has its own data.
"""

import contextlib
import dataclasses
import math
from collections.abc import Callable
from typing import Final, cast

from pytikv.errors import TikvError
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.scheduling.cluster_view import DEFAULT_SCHEDULE
from pytikv.server.pd.server import PdConfig, PdServer
from pytikv.server.pd.services import pd_routes
from pytikv.server.ports import Port
from pytikv.server.raft.node import RaftNode
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import LogLimits, has_entry
from pytikv.server.raftstore.serving import Serving
from pytikv.server.raftstore.store import SETTINGS, RaftStore, Sender
from pytikv.server.raftstore.wire import decode_message
from pytikv.server.regions import RegionError, overlaps
from pytikv.server.store_config import StoreServerConfig
from pytikv.server.store_server import StoreServer
from pytikv.testing.sim import SimRuntime
from pytikv.wire.errors import RpcError
from pytikv.wire.server import ServerConnection
from tests.simulation.disk import Disk
from tests.simulation.raft_judge import BrokenPromise, RaftJudge
from tests.simulation.simulated import Machines, SimulatedRun

# --- cluster judge ----------------------------------------------------------------------------------------------------
# Check what clients of a simulated cluster cannot see: votes, commits, leases, timestamps and replicas.
#
# `ClusterJudge` sees each replica after each change. These things must hold:
#
# * Raft's guarantees in every region (`raft_judge`);
# * at most one store has a lease for a key;
# * no follower shows newer data than a leader with a lease;
# * a new leader's max_ts is not below any timestamp that an earlier leader has read at;
# * at the end all replicas of a region have the same data, and no store has other data.
#
# The first violation ends the run.

_REMEMBERED: Final = 64


class WatchedCluster(Machines):
    """The disks and stores of a `raft_cluster.RaftCluster`, by the names of their processes."""

    def __init__(self, run: SimulatedRun, engines: dict[str, Disk]) -> None:
        super().__init__(run, engines)
        self.servers: dict[str, StoreServer] = {}
        self.names: dict[int, str] = {}
        """By store id. The names outlive the servers, because a restarted store does not know its id at first."""

    def running(self) -> list[tuple[str, StoreServer, RaftStore]]:
        """Return the stores that serve, with their replicas."""
        return [
            (name, server, server.raft)
            for name, server in sorted(self.servers.items())
            if not cast("SimRuntime", server.rt).dead and server.raft is not None and server.admin is not None
        ]

    def replicas(self, region_id: int) -> list[tuple[str, StoreServer, Peer]]:
        """Return the replicas of a region, with their stores."""
        return [
            (name, server, raft.peers[region_id]) for name, server, raft in self.running() if region_id in raft.peers
        ]

    def leaders(self) -> list[tuple[StoreServer, Peer]]:
        """Return the replicas that consider themselves leaders, with their stores."""
        return [(server, peer) for _, server, raft in self.running() for peer in raft.peers.values() if peer.is_leader]


class _Replica:
    """A replica with its disk, as `RaftJudge` sees it."""

    def __init__(self, cluster: WatchedCluster, region_id: int, peer: metapb.Peer) -> None:
        self._cluster, self._region_id, self._store_id = cluster, region_id, peer.store_id
        self.id = peer.id
        self.node: RaftNode

    def has_durably(self, index: int, term: int) -> bool:
        name = self._cluster.names.get(self._store_id)
        return name is not None and has_entry(self._cluster.engines[name].durable(), self._region_id, index, term)


class ClusterJudge:
    """Checks the invariants of each replica after each change. `fail` is called with a violation."""

    def __init__(self, cluster: WatchedCluster, fail: Callable[[BaseException], object]) -> None:
        self._cluster, self._fail = cluster, fail
        self._members: dict[int, dict[int, _Replica]] = {}
        self._groups: dict[int, RaftJudge] = {}
        self._applied: dict[int, int] = {}
        self._servings: dict[Serving, tuple[int, bool]] = {}
        """Recent leaders with a lease: their max_ts, and whether max_ts was synced with PD."""

    def sent(self, message: raft_serverpb.RaftMessage) -> None:
        """Check a message that a replica sends."""
        group = self._groups.get(message.region_id)
        if group is not None and message.message.msg_type == eraftpb.MsgRequestVoteResponse:
            try:
                group.votes([decode_message(message.message)])
            except BrokenPromise as error:
                self._fail(error)

    def look(self, server: StoreServer, peer: Peer) -> None:
        """Check a replica after a change."""
        if peer.region.peers:
            try:
                self._look(server, peer)
            except BrokenPromise as error:
                self._fail(error)

    def _look(self, server: StoreServer, peer: Peer) -> None:
        members = self._members.setdefault(peer.region_id, {})
        for meta in peer.region.peers:
            if meta.id not in members:
                members[meta.id] = _Replica(self._cluster, peer.region_id, meta)
        if peer.region_id not in self._groups:
            self._groups[peer.region_id] = RaftJudge(members, first=peer.node.raft.log.committed)
        if peer.meta.id in members:
            member = members[peer.meta.id]
            member.node = peer.node
            self._groups[peer.region_id].look(member)
        self._check_serving(server, peer)
        self._check_applied(peer)

    def _check_applied(self, peer: Peer) -> None:
        applied = peer.log.applied
        if self._applied.get(peer.meta.id) == applied:
            return
        self._applied[peer.meta.id] = applied
        for _, server, other in self._cluster.replicas(peer.region_id):
            is_same_term = other.node.raft.term == peer.node.raft.term
            if _has_lease(server, other) and is_same_term and other.log.applied < applied:
                raise BrokenPromise(f"{peer.meta.id} has applied entry {applied} before its leader {other.meta.id}")

    def _check_serving(self, server: StoreServer, peer: Peer) -> None:
        serving = peer.serving
        if serving is None or serving.lease_until <= server.rt.now():
            # There may be another leader by now.
            return
        self._check_max_ts(serving)
        for other_server, other in self._cluster.leaders():
            if other_server is not server and _has_lease(other_server, other) and overlaps(other.region, peer.region):
                stores = f"stores {server.store_id} and {other_server.store_id}"
                raise BrokenPromise(f"{stores} both have a lease for region {peer.region_id}")

    def _check_max_ts(self, serving: Serving) -> None:
        """Compare a leader that may commit with earlier leaders, as they were at the end of their leases."""
        _, was_synced = self._servings.get(serving, (0, False))
        self._servings[serving] = _max_ts(serving), serving.is_synced
        if len(self._servings) > _REMEMBERED:
            del self._servings[next(iter(self._servings))]
        if was_synced or not serving.is_synced:
            return
        for earlier, (max_ts, _) in self._servings.items():
            if overlaps(earlier.region, serving.region) and max_ts > _max_ts(serving):
                raise BrokenPromise(
                    f"a new leader of region {serving.region.id} has max_ts {_max_ts(serving)}, "
                    f"and an earlier one has read at {max_ts}"
                )

    # --- the end ------------------------------------------------------------------------------------------------------

    def compare_replicas(self, data: Callable[[MemoryEngine, metapb.Region], object]) -> None:
        """Check that all replicas have the same `data(engine, region)`, and other stores none. Raises BrokenPromise."""
        for _, leader in self._cluster.leaders():
            region, applied = leader.region, leader.log.applied
            found = {
                server.store_id: data(self._cluster.engines[name], region)
                for name, server, peer in self._cluster.replicas(region.id)
                if peer.log.applied == applied
            }
            first, *others = found.values()
            if any(other != first for other in others):
                raise BrokenPromise(f"the replicas of region {region.id} differ on stores {sorted(found)}")
            holders = {member.store_id for member in region.peers}
            for name, server in self._cluster.servers.items():
                if server.store_id not in holders and data(self._cluster.engines[name], region):
                    raise BrokenPromise(f"store {server.store_id} has data of region {region.id}, but no replica")


def _has_lease(server: StoreServer, peer: Peer) -> bool:
    return peer.serving is not None and peer.serving.lease_until > server.rt.now()


def _max_ts(serving: Serving) -> int:
    return serving.service.store.txn.concurrency.max_ts


# --- raft cluster -----------------------------------------------------------------------------------------------------

PD: Final = "pd"
REPLICAS: Final = DEFAULT_SCHEDULE.max_replicas
_SOON_DOWN: Final = dataclasses.replace(DEFAULT_SCHEDULE, max_store_down_s=5.0)
_URL: Final = "http://pd:2379"
_PATIENCE_S: Final = 5.0
_SETTLE_S: Final = 60.0
"""A dead connection is noticed after 13 s, and PD repeats a lost order after 10 s."""
_LOOK_S: Final = 0.1
_CLOCK_DRIFT: Final = 0.05
"""Leases allow for clocks whose speeds differ by a tenth."""
_LATE_S: Final = (0.01, 0.1, 3.0)
_REPEATED: Final = 0.5
_SHORT_LOG: Final = LogLimits(kept=4, entries=16)
"""Members that miss a few entries need a snapshot."""
_ONE_AT_A_TIME: Final = dataclasses.replace(SETTINGS, max_message_size=1)
"""Each message has one entry."""


class _Replicas(RaftStore):
    """The replicas of a store, which the judge sees after each change and each message."""

    def __init__(self, cluster: RaftCluster, server: _Store, engine: Engine, sender: Sender) -> None:
        super().__init__(server.rt, engine, server.store_id, self, _SHORT_LOG, _ONE_AT_A_TIME)
        self._cluster, self._server, self._wire = cluster, server, sender

    def stepped(self, peer: Peer) -> None:
        super().stepped(peer)
        self._cluster.judge.look(self._server, peer)

    def receive(self, message: raft_serverpb.RaftMessage) -> None:
        """Let some snapshots arrive a second time, when the replica already has newer data."""
        super().receive(message)
        rt = self._server.rt
        if message.message.msg_type == eraftpb.MsgSnapshot and rt.rng.random() < _REPEATED:
            rt.call_at(rt.now() + rt.rng.random(), lambda: super(_Replicas, self).receive(message))

    def send(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        """Delay, repeat and drop messages while the store is among the `disordered`."""
        self._cluster.judge.sent(message)
        rt, rng = self._server.process, self._server.process.rng
        if rt.name not in self._cluster.disordered:
            self._wire.send(store_id, message)
            return
        # The transport must report whether a snapshot has arrived.
        is_snapshot = message.message.msg_type == eraftpb.MsgSnapshot
        for _ in range(1 if is_snapshot else rng.choice((0, 1, 1, 2, 2, 3))):
            rt.call_at(rt.now() + rng.uniform(0, rng.choice(_LATE_S)), lambda: self._wire.send(store_id, message))


class _Store(StoreServer):
    """A store that the judge observes. If its disk fails, the store stops and its process ends."""

    def __init__(self, rt: SimRuntime, config: StoreServerConfig, cluster: RaftCluster) -> None:
        engine = cluster.engines[rt.name]
        super().__init__(rt, config, engine=engine, on_failure=lambda: rt.spawn(self._exit(), name="failed store"))
        self.process, self._cluster = rt, cluster

    def make_raft(self, engine: Engine, sender: Sender) -> RaftStore:
        self._cluster.names[self.store_id] = self.process.name
        return _Replicas(self._cluster, self, engine, sender)

    async def _exit(self) -> None:
        # The engine stays open, because closing a memory engine would delete its data.
        self.engine = None
        await self.stop()
        self.rt.call_soon(self._end_process)

    def _end_process(self) -> None:
        name = self.process.name
        is_repaired = self._cluster.engines[name].writes_left >= 0
        self.process.world.crash(name)
        # If the disk was repaired meanwhile, nothing else would restart the store.
        if is_repaired:
            self._cluster.revive(name)


class RaftCluster(WatchedCluster):
    """The processes and their disks."""

    def __init__(self, run: SimulatedRun) -> None:
        self.stores = tuple(f"store-{number + 1}" for number in range(5 if run.seed % 5 == 4 else REPLICAS))
        """The names of the stores' processes."""
        self.has_spare_stores = len(self.stores) > REPLICAS
        super().__init__(run, {PD: Disk(), **{name: run.engine_type() for name in self.stores}})
        self.disordered: set[str] = set()
        """The stores whose Raft messages arrive late, twice or never."""
        self.coordinator: Coordinator | None = None
        self.judge = ClusterJudge(self, run.failures.append)

    def repair_disk(self, name: str) -> None:
        """End the faults of a disk. After a failed write, the process needs a restart."""
        if self.engines[name].writes_left < 0:
            self._world.crash(name)
        self.engines[name].writes_left = math.inf
        self._world.process(name).blocking_max_s = self._run.options.disk_seconds
        self.revive(name)

    def delay_messages(self, name: str, seconds: float) -> None:
        """Delay the messages of a store to the others until it restarts, as `pytikv cluster slow` does."""
        server = self.servers.get(name)
        if server is not None and server.transport is not None:
            server.transport.faults.delay_s = seconds

    def heal(self, name: str) -> None:
        """End the faults of a process, its messages and its disk."""
        self.disordered.discard(name)
        self._world.resume(name)
        self.delay_messages(name, 0.0)
        self.repair_disk(name)

    def _boot(self, rt: SimRuntime) -> None:
        name = rt.name
        # Forget the server that ran before the restart.
        self.servers.pop(name, None)
        rt.clock_rate = 1 + rt.rng.uniform(-_CLOCK_DRIFT, _CLOCK_DRIFT)
        self._run.spawn(rt, self._run_pd(rt) if name == PD else self._run_store(name, rt), name=name)

    async def _run_pd(self, rt: SimRuntime) -> None:
        port = await Port.open(rt, PD, 2379, or_any=False, tls=None)
        schedule = _SOON_DOWN if self.has_spare_stores else DEFAULT_SCHEDULE
        config = PdConfig(client_urls=(_URL,), peer_urls=(_URL,), schedule=schedule)
        pd = PdServer(EngineMeta(self.engines[PD]), config, time=rt.time, getrandbits=rt.rng.getrandbits)
        coordinator = self.coordinator = Coordinator(rt, pd)
        rt.spawn(coordinator.run(), name="pd-coordinator")
        routes = pd_routes(rt, pd, coordinator=coordinator)
        port.serve(lambda: ServerConnection(rt, routes))

    async def _run_store(self, name: str, rt: SimRuntime) -> None:
        config = StoreServerConfig(
            pd=(f"{PD}:2379",),
            addr=f"{name}:20160",
            status_addr=f"{name}:20180",
            api_version=self._run.options.api_version,
            # Simulated host names are not loopback addresses.
            insecure=True,
        )
        while True:
            server = self.servers[name] = _Store(rt, config, self)
            try:
                await server.start()
                return
            except TikvError, RpcError, OSError, TimeoutError:
                # PD was down for too long, or the disk is full.
                if rt.dead:
                    return
                await rt.sleep(1.0)
                self.engines[name] = self.engines[name].after_crash()

    async def settle(self, here: SimRuntime) -> None:
        """Wait until every region has its replicas, and no others, with the same entries. Raises BrokenPromise."""
        end = here.now() + _SETTLE_S
        while not self._is_settled():
            if here.now() >= end:
                raise BrokenPromise(f"replicas are missing, stale or behind after {_SETTLE_S:g} s without faults")
            await here.sleep(_LOOK_S)

    def _is_settled(self) -> bool:
        stores = [raft for _, _, raft in self.running()]
        leaders = [peer for _, peer in self.leaders()]
        if len(stores) < len(self.stores) or {len(leader.region.peers) for leader in leaders} != {REPLICAS}:
            return False
        wanted = {one.id: leader.node.raft.log.last_index() for leader in leaders for one in leader.region.peers}
        return wanted == {peer.meta.id: peer.log.applied for raft in stores for peer in raft.peers.values()}

    # --- regions ------------------------------------------------------------------------------------------------------

    def split(self, border: bytes) -> bool:
        """Start to split a region at `border`. Return False if the region has no leader or already begins there."""
        for server, peer in self.leaders():
            region = peer.region
            if region.start_key < border and (not region.end_key or border < region.end_key):
                self._run.spawn(cast("SimRuntime", server.rt), self._split(server, peer, border), name="split")
                return True
        return False

    @staticmethod
    async def _split(server: StoreServer, peer: Peer, border: bytes) -> None:
        assert server.admin is not None
        # The leader may have changed, or PD may be down.
        with contextlib.suppress(RegionError, TikvError, RpcError, OSError, TimeoutError):
            await server.admin.split(peer, [border], server.rt.now() + _PATIENCE_S)
