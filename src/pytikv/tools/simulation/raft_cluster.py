"""A simulated cluster of PD and stores with Raft, each in its own process with its own disk.

Most runs have three stores. Every fifth has five, so that PD moves replicas between them.

PD, scheduling, stores and the wire protocol are the real code; only the machines are simulated. A crash loses what a
disk had not synced. Unlike in `fleet`, leaders are elected, and each store has its own data.
"""

from __future__ import annotations

import contextlib
import dataclasses
import math
from typing import Final, cast

from pytikv.errors import TikvError
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.scheduling.cluster_view import DEFAULT_SCHEDULE
from pytikv.server.pd.server import PdConfig, PdServer
from pytikv.server.pd.services import pd_routes
from pytikv.server.ports import Port
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.raftstore.store import SETTINGS, RaftStore, Sender
from pytikv.server.regions import RegionError
from pytikv.server.store_config import StoreServerConfig
from pytikv.server.store_server import StoreServer
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.cluster_judge import ClusterJudge, WatchedCluster
from pytikv.tools.simulation.disk import Disk
from pytikv.tools.simulation.raft_judge import BrokenPromise
from pytikv.tools.simulation.simulated import SimulatedRun
from pytikv.wire.errors import RpcError
from pytikv.wire.server import ServerConnection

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
        """See `RaftStore.stepped`."""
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
        """See `StoreServer.make_raft`."""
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
            except (TikvError, RpcError, OSError, TimeoutError):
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
