"""Messages from other stores: passes each to its replica, and responds to those of removed members.

The first message of another member creates an empty replica, which then gets a snapshot. A vote request waits a moment
instead: usually its region is the result of a split that will create the replica soon.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final, Protocol

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.raft.election import is_transfer
from pytikv.server.raft.messages import Message, MessageKind
from pytikv.server.raft.step import ProposalDropped
from pytikv.server.raftstore.activity import Activity, Timing
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.replicas import Replicas
from pytikv.server.raftstore.snapshots import has_arrived, snapshot_region, snapshot_source
from pytikv.server.raftstore.wire import decode_message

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
