"""Check what clients of a simulated cluster cannot see: votes, commits, leases, timestamps and replicas.

`ClusterJudge` sees each replica after each change. These things must hold:

* Raft's guarantees in every region (`raft_judge`);
* at most one store has a lease for a key;
* no follower shows newer data than a leader with a lease;
* a new leader's max_ts is not below any timestamp that an earlier leader has read at;
* at the end all replicas of a region have the same data, and no store has other data.

The first violation ends the run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.raft.node import RaftNode
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import has_entry
from pytikv.server.raftstore.serving import Serving
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.raftstore.wire import decode_message
from pytikv.server.regions import overlaps
from pytikv.server.store_server import StoreServer
from pytikv.testing.sim import SimRuntime
from pytikv.tools.simulation.disk import Disk
from pytikv.tools.simulation.raft_judge import BrokenPromise, RaftJudge
from pytikv.tools.simulation.simulated import Machines, SimulatedRun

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
