"""The replicas that a store has.

They are created by bootstrap, by a split, or by the first message of another member. They are deleted when their group
has removed them. The store remembers that, so that late messages do not create them again.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Sequence

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import Engine, WriteBatch
from pytikv.server.raftstore.activity import Activity
from pytikv.server.raftstore.neighbours import Neighbours
from pytikv.server.raftstore.peer import Peer, Split
from pytikv.server.raftstore.peer_log import PeerLog, load_logs
from pytikv.server.raftstore.snapshots import complete_install, delete_data
from pytikv.server.regions import overlaps


class Replicas:
    """Creates, finds and deletes replicas. One per store; runs on the store's event loop."""

    def __init__(
        self,
        engine: Engine,
        store_id: int,
        activity: Activity,
        neighbours: Neighbours,
        new_peer: Callable[[PeerLog, metapb.Peer], Peer],
    ) -> None:
        self._engine, self._store_id = engine, store_id
        self._activity, self._neighbours = activity, neighbours
        self._new_peer = new_peer
        self.peers: dict[int, Peer] = {}
        """The replicas by region. A replica is *empty* until it has got its data; then its region has no peers."""
        self._unused: dict[int, PeerLog] = {}
        """Logs of replicas that were empty before a restart. They may contain votes."""
        self._removed: dict[int, int] = {}
        """For regions whose replica here was removed: the conf_ver up to which messages are outdated."""

    def load(self) -> bool:
        """Load the replicas from the engine. Return whether the store had any."""
        log: PeerLog | None = None
        for log in load_logs(self._engine):
            meta = self._own(log.region)
            complete_install(self._engine, log)
            if log.region.peers and meta is None and not log.is_removed:
                # Earlier versions removed replicas in two steps, and a crash has prevented the second step.
                self._destroy(log, WriteBatch())
            if log.is_removed:
                self._removed[log.region_id] = log.region.region_epoch.conf_ver
            elif meta is None:
                self._unused[log.region_id] = log
            else:
                peer = self._add(log, meta)
                if len(log.region.peers) == 1:
                    # A single member needs no votes from others.
                    peer.node.campaign()
        return log is not None

    def _own(self, region: metapb.Region) -> metapb.Peer | None:
        return next((peer for peer in region.peers if peer.store_id == self._store_id), None)

    # --- creating -----------------------------------------------------------------------------------------------------

    def create_first(self, region: metapb.Region) -> None:
        """Create the first replica of a new region if it does not exist. Call this before `load`."""
        if all(log.region_id != region.id for log in load_logs(self._engine)):
            batch = WriteBatch()
            PeerLog(region.id).start(region, batch)
            self._engine.write(batch, sync=True)

    def create_empty(self, region_id: int, meta: metapb.Peer) -> Peer:
        """Create the replica of a new member, which gets its data from the leader."""
        return self._add(self._unused.get(region_id) or PeerLog(region_id), meta)

    def start_parts(self, parent: PeerLog, parts: Sequence[metapb.Region], batch: WriteBatch) -> list[PeerLog]:
        """Start the logs of the new regions after a split of `parent`, and return them for `create_parts`."""
        started = []
        for part in parts:
            present = self.peers.get(part.id)
            if self._own(part) is not None and (present is None or not present.region.peers):
                log = present.log if present is not None else self._unused.get(part.id) or PeerLog(part.id)
                log.size = dataclasses.replace(parent.size)
                log.start(part, batch)
                started.append(log)
        return started

    def create_parts(self, split: Split) -> list[Peer]:
        """Create the replicas of the new regions after a split, and return them."""
        created = []
        for log in split.logs:
            meta = self._own(log.region)
            assert meta is not None
            peer = self._add(log, meta)
            # The old leader should also lead the new regions, so other members wait before they start an election.
            if split.leader_store == self._store_id:
                peer.node.take_over()
            else:
                peer.node.raft.ticks_since_heard = -peer.node.raft.settings.election_ticks
            created.append(peer)
        return created

    def _add(self, log: PeerLog, meta: metapb.Peer) -> Peer:
        if log.region_id in self.peers:
            # A split replaces this empty replica.
            self.peers[log.region_id].close()
        peer = self.peers[log.region_id] = self._new_peer(log, meta)
        self._unused.pop(log.region_id, None)
        self._removed.pop(log.region_id, None)
        self._neighbours.members_changed()
        self._activity.wake(peer)
        return peer

    # --- deleting -----------------------------------------------------------------------------------------------------

    def delete(self, peer: Peer, without: metapb.RegionEpoch | None = None) -> None:
        """Delete a replica and its data.

        `without` is a later epoch than the replica knows, in which the replica is not a member.
        """
        peer.close()
        self.peers.pop(peer.region_id, None)
        self._activity.forget(peer)
        batch = WriteBatch()
        region = peer.log.region = copy.deepcopy(peer.region)
        if region.peers:
            delete_data(region, batch)
        # Late messages may be from any configuration before `without`.
        if without is not None:
            region.region_epoch.conf_ver = max(region.region_epoch.conf_ver, without.conf_ver - 1)
        # The write may fail, and messages still arrive while the store stops.
        self._removed[peer.region_id] = region.region_epoch.conf_ver
        self._destroy(peer.log, batch)

    def _destroy(self, log: PeerLog, batch: WriteBatch) -> None:
        """Delete a log together with the changes in `batch`."""
        log.destroy(batch)
        self._engine.write(batch)

    def was_removed(self, region_id: int, epoch: metapb.RegionEpoch) -> bool:
        """Return whether the replica of a region was removed by the configuration of `epoch` or of a later epoch."""
        return epoch.conf_ver <= self._removed.get(region_id, -1)

    # --- looking ------------------------------------------------------------------------------------------------------

    def overlap(self, region: metapb.Region) -> bool:
        """Return whether the data of another region is in the range of `region`."""
        return any(
            other.region_id != region.id and other.region.peers and overlaps(other.region, region)
            for other in self.peers.values()
        )
