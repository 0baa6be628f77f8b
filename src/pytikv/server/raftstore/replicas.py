"""The replicas that a store has.

They are created by bootstrap, by a split, or by the first message of another member. They are deleted when their group
has removed them. The store remembers that, so that late messages do not create them again.
"""

import contextlib
import copy
import dataclasses
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine, WriteBatch
from pytikv.server.raft.election import is_transfer
from pytikv.server.raft.messages import Message, MessageKind
from pytikv.server.raft.step import ProposalDropped
from pytikv.server.raftstore.activity import Activity, Neighbours, Timing
from pytikv.server.raftstore.peer import Peer, Split
from pytikv.server.raftstore.peer_log import PeerLog, load_logs
from pytikv.server.raftstore.snapshots import (
    complete_install,
    delete_data,
    has_arrived,
    snapshot_region,
    snapshot_source,
)
from pytikv.server.raftstore.wire import decode_message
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


# --- inbox ------------------------------------------------------------------------------------------------------------
# Messages from other stores: passes each to its replica, and responds to those of removed members.
#
# The first message of another member creates an empty replica, which then gets a snapshot. A vote request waits a
# moment instead: usually its region is the result of a split that will create the replica soon.

_EARLY_S: Final = 0.3
_VOTES: Final = frozenset((eraftpb.MsgRequestVote, eraftpb.MsgRequestPreVote))
_FIRST_WORDS: Final = _VOTES | {eraftpb.MsgHeartbeat, eraftpb.MsgAppend, eraftpb.MsgSnapshot}

_FROM_LEADER: Final = frozenset((MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT))


class Sender(Protocol):
    """Sends messages to other stores. Messages may be lost."""

    def send(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        """Send a message. For a snapshot, also send the data from `SnapshotViews`."""
        ...


class Inbox:
    """Delivers the messages of other stores to replicas. One per store; runs on the store's event loop."""

    def __init__(
        self,
        rt: Runtime,
        engine: Engine,
        replicas: Replicas,
        sender: Sender,
        activity: Activity,
        stepped: Callable[[Peer], None],
    ) -> None:
        """`stepped`: see `RaftStore.stepped`."""
        self._rt, self._engine, self._replicas, self._sender = rt, engine, replicas, sender
        self._activity, self._stepped = activity, stepped
        self._votes_from = 0.0
        self._early: dict[int, tuple[float, raft_serverpb.RaftMessage]] = {}
        """Vote requests that arrived before their replica was created, by region."""

    def respect_leases(self) -> None:
        """Ignore vote requests for a while: leaders may rely on leases that the store granted before its restart."""
        # No option makes a lease longer than this.
        self._votes_from = self._rt.now() + Timing().election_s

    def receive(self, message: raft_serverpb.RaftMessage) -> None:
        """Pass a message to its replica."""
        if message.is_tombstone:
            self._end_stale(message)
            return
        peer = self._peer_for(message)
        if peer is None:
            return
        body = decode_message(message.message)
        if body.kind is MessageKind.SNAPSHOT and not self._may_install(message):
            return
        if message.message.msg_type in _VOTES and self._rt.now() < self._votes_from and not is_transfer(body):
            return
        if peer.doubts_leader and body.kind in _FROM_LEADER:
            peer.doubts_leader = False
        raft = peer.node.raft
        if body.kind is MessageKind.PRE_VOTE and raft.leader == body.sender and body.term > raft.term:
            # The sender is not the leader any more, or this is a late request.
            peer.node.forget_leader()
        if body.kind is MessageKind.READ_INDEX:
            self._read_index(peer, body)
        else:
            self._step(peer, body)

    def _read_index(self, peer: Peer, message: Message) -> None:
        """Respond to a follower's read once all transactions that may commit below its timestamp are applied."""
        version = int.from_bytes(message.context[8:16], "big")

        def step() -> None:
            # Entries before the barrier may be such transactions, and have no memory locks. The follower asks again.
            if not version or peer.log.applied >= peer.barrier:
                self._step(peer, message)

        if peer.serving is None:
            step()
        else:
            peer.serving.before_version(version, step)

    def _step(self, peer: Peer, message: Message) -> None:
        with contextlib.suppress(ProposalDropped):
            peer.node.step(message)
            self._stepped(peer)

    def _may_install(self, message: raft_serverpb.RaftMessage) -> bool:
        """Return whether a snapshot overlaps no other region. If one must be split first, the snapshot comes again."""
        data = message.message.snapshot.data
        region = snapshot_region(data)
        return has_arrived(self._engine, region.id, snapshot_source(data)) and not self._replicas.overlap(region)

    # --- the replica for a message ------------------------------------------------------------------------------------

    def _peer_for(self, message: raft_serverpb.RaftMessage) -> Peer | None:
        """Return the replica for a message, or None if the message is outdated or comes too early."""
        to = message.to_peer
        peer = self._replicas.peers.get(message.region_id)
        if peer is not None and to.id > peer.meta.id:
            # The replica was removed and added again.
            self._replicas.delete(peer, message.region_epoch)
            peer = None
        if peer is None:
            return self._begin(message)
        if to.id < peer.meta.id:
            return None
        if peer.peer(message.from_peer.id) is None:
            if message.region_epoch.conf_ver < peer.region.region_epoch.conf_ver:
                self._tell_removed(message, peer.region)
                return None
            peer.correspondents[message.from_peer.id] = message.from_peer
        if message.message.msg_type == eraftpb.MsgRequestPreVote:
            # A pre-vote means that the sender hears no leader.
            self._activity.check_leader(peer)
        return peer

    def _begin(self, message: raft_serverpb.RaftMessage) -> Peer | None:
        """Return an empty replica if the message is for a new member."""
        region_id, kind = message.region_id, message.message.msg_type
        if kind not in _FIRST_WORDS or self._replicas.was_removed(region_id, message.region_epoch):
            return None
        if kind in _VOTES and region_id not in self._early:
            self._early[region_id] = self._rt.now(), message
            return None
        self._early.pop(region_id, None)
        peer = self._replicas.create_empty(region_id, message.to_peer)
        peer.joined_by = message.region_epoch.conf_ver
        peer.correspondents[message.from_peer.id] = message.from_peer
        return peer

    def receive_early(self, region_id: int) -> None:
        """Pass on the early message for a region, because its replica exists now."""
        if region_id in self._early:
            self.receive(self._early.pop(region_id)[1])

    def receive_overdue(self) -> None:
        """Create replicas for early messages if no split has created them."""
        now = self._rt.now()
        for region_id in [region_id for region_id, (came, _) in self._early.items() if now - came > _EARLY_S]:
            self.receive(self._early[region_id][1])
            # The message is still there if its replica was removed meanwhile.
            self._early.pop(region_id, None)

    # --- members that were removed ------------------------------------------------------------------------------------

    def _tell_removed(self, message: raft_serverpb.RaftMessage, region: metapb.Region) -> None:
        answer = raft_serverpb.RaftMessage(
            region_id=region.id,
            from_peer=message.to_peer,
            to_peer=message.from_peer,
            region_epoch=region.region_epoch,
            is_tombstone=True,
        )
        self._sender.send(message.from_peer.store_id, answer)

    def _end_stale(self, message: raft_serverpb.RaftMessage) -> None:
        peer = self._replicas.peers.get(message.region_id)
        if peer is not None and peer.meta.id == message.to_peer.id and message.region_epoch.conf_ver > peer.conf_ver:
            self._replicas.delete(peer, message.region_epoch)
