"""Runs all replicas of a store on its event loop.

Each turn proposes new writes, collects what all groups must store, writes it as one synced batch, sends the messages
that had to wait for this, and applies committed entries. Only groups with work take part.

`replicas` has the replicas and gives them their messages. `activity` says which of them have work or hibernate.

Sources: TiKV components/raftstore/src/store/fsm.
"""

import dataclasses
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, Final

from pytikv.errors import StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.server.engine.interface import Engine, WriteBatch
from pytikv.server.raft.messages import Message
from pytikv.server.raft.node import Ready
from pytikv.server.raft.state import Role, Settings
from pytikv.server.raftstore.activity import Activity, Neighbours, Timing
from pytikv.server.raftstore.peer import Peer, Split
from pytikv.server.raftstore.peer_log import LogLimits, PeerLog
from pytikv.server.raftstore.replicas import Inbox, Replicas, Sender
from pytikv.server.raftstore.snapshots import Arrival, SnapshotViews, install
from pytikv.server.raftstore.wire import encode_message

__all__ = ["SETTINGS", "RaftStore", "Sender"]

SETTINGS: Final = Settings(max_applied_size=8 << 20, max_inflight_messages=64)
_LOOK_S: Final = 0.1
_QUICK_S: Final = 0.003
_log = logging.getLogger("pytikv.server")


class RaftStore:
    """Runs all replicas of a store. All methods must be called on the event loop."""

    def __init__(
        self,
        rt: Runtime,
        engine: Engine,
        store_id: int,
        sender: Sender,
        limits: LogLimits | None = None,
        settings: Settings = SETTINGS,
        timing: Timing | None = None,
    ) -> None:
        """The ticks of `timing` replace those of `settings`."""
        self._rt = rt
        self._engine = engine
        self.store_id = store_id
        self._sender = sender
        self._limits = limits or LogLimits()
        timing = self.timing = timing or Timing()
        self._settings = dataclasses.replace(
            settings, election_ticks=timing.election_ticks, heartbeat_ticks=timing.heartbeat_ticks
        )
        self.snapshots = SnapshotViews(engine)
        self.neighbours = Neighbours(store_id, rt.now(), timing.election_s)
        self._journal = Journal(self.neighbours)
        self._activity = Activity(rt, self.neighbours, timing)
        self._replicas = Replicas(engine, store_id, self._activity, self.neighbours, self._new_peer)
        self._inbox = Inbox(rt, engine, self._replicas, sender, self._activity, self.stepped)
        self.peers = self._replicas.peers
        """The replicas by region."""
        self.changed: dict[int, Peer] = {}
        """Leaders with changes since the last report to PD, which clears this."""
        self.on_read: Callable[[Peer, bytes, int], None] = lambda peer, context, index: None
        """Called with the responses to `read_index`."""
        self.on_failure: Callable[[], object] = lambda: None
        """Called when the disk has failed and the store has stopped, or when PD no longer accepts the store."""
        self._own = metapb.Peer(id=int(rt.time() * 1000), store_id=store_id)
        """The sender of this store's heartbeats. Its id differs after each start."""
        self._sync_s = 0.0
        self.is_stopping = self._is_cleaning = False
        # The futures are shared, because a cancelled `stop` must not cancel them.
        self._done: list[SharedFuture[None]] = []

    def _new_peer(self, log: PeerLog, meta: metapb.Peer) -> Peer:
        log.make_snapshot = lambda: self.snapshots.take(log)
        start_parts = self._replicas.start_parts
        return Peer(log, meta, self._engine, self._settings, self._rt.rng.randrange, self._limits, start_parts)

    # --- life ---------------------------------------------------------------------------------------------------------

    def create(self, region: metapb.Region) -> None:
        """Create the first replica of a new region if it does not exist. Call this before `start`."""
        self._replicas.create_first(region)

    def start(self) -> None:
        """Load the replicas from the engine and start the loop."""
        if self._replicas.load():
            self._inbox.respect_leases()
        for loop, name in ((self._run(), "raftstore"), (self._tick_all(), "raftstore-ticks")):
            done: SharedFuture[None] = SharedFuture()
            self._done.append(done)
            self._rt.spawn(self._until_end(loop, done), name=name)

    async def _until_end(self, loop: Coroutine[Any, Any, None], done: SharedFuture[None]) -> None:
        try:
            await loop
        except StorageError as error:
            self._fail(error)
        finally:
            done.set_result(None)

    async def stop(self) -> None:
        """Stop all replicas. Committed writes without a response are in the log."""
        self.is_stopping = True
        self._activity.ring()
        for done in self._done:
            await self._rt.wait(done, None)
        for peer in self.peers.values():
            peer.close()
        self.snapshots.close()

    def _fail(self, error: StorageError) -> None:
        if not self.is_stopping:
            _log.error("the store cannot write any more and leaves its groups: %s", error)
            self.is_stopping = True
            self._activity.ring()
            # The replicas may count entries as applied that are not in the data.
            for peer in self.peers.values():
                peer.close()
            self.on_failure()

    async def clean(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step that removes garbage from the data, unless a snapshot is being installed. Snapshots wait for the

        step. In a half-installed snapshot, the step could remove the record of a delete before the older versions of
        the key have arrived.
        """
        if any(peer.log.snapshot_source for peer in self.peers.values()):
            return
        self._is_cleaning = True
        try:
            await step()
        finally:
            self._is_cleaning = False

    # --- replicas that change -----------------------------------------------------------------------------------------

    def wake(self, peer: Peer) -> None:
        """Let a replica take part in the next turn, and start its ticks."""
        self._activity.wake(peer)

    def check_leader(self, peer: Peer) -> None:
        """Check whether a follower's known leader still leads, because a client may have failed to find the leader."""
        self._activity.check_leader(peer)

    def delete(self, peer: Peer, without: metapb.RegionEpoch) -> None:
        """Delete a replica and its data, because the replica is not a member in the later epoch `without`."""
        try:
            self._replicas.delete(peer, without)
        except StorageError as error:
            self._fail(error)

    def stepped(self, peer: Peer) -> None:
        """Follow up on each change of a replica's state."""
        peer.note_role()
        if peer.is_leader:
            self.changed[peer.region_id] = peer
        if peer.node.has_ready() or peer.has_written:
            self._activity.add(peer)

    async def _tick_all(self) -> None:
        now, ticks = self._rt.now(), 0
        while not self.is_stopping:
            await self._rt.sleep(self.timing.tick_s)
            ticks += 1
            later = self._rt.now()
            # After a pause, only one tick counts, so that waiting messages are handled before elections start.
            if later - now < 2 * self.timing.election_s:
                self._activity.wake_orphans(self.peers.values(), later)
                self._journal.note_stores(later)
            now = later
            self._activity.wake_for_returned(self.peers.values(), now)
            for peer in self._activity.awake():
                self._journal.note_leader(peer)
                if not self._activity.rests(peer, now):
                    peer.node.tick()
                    self.stepped(peer)
            if ticks % self.timing.greeting_ticks == 0:
                self._greet()
            self._inbox.receive_overdue()

    # --- messages -----------------------------------------------------------------------------------------------------

    def receive(self, message: raft_serverpb.RaftMessage) -> None:
        """Handle a message from another store."""
        self.neighbours.heard(message.from_peer.store_id, self._rt.now())
        if not message.region_id:
            self._greeted(message)
        elif message.to_peer.store_id == self.store_id:
            try:
                self._inbox.receive(message)
            except StorageError as error:
                self._fail(error)

    def begin_snapshot(self, region_id: int) -> Arrival:
        """Return where to put the data of a snapshot that arrives for a region."""
        return Arrival(self._engine, region_id, self._rt.rng.getrandbits(63), self._fail)

    def receive_snapshot(self, message: raft_serverpb.RaftMessage, arrival: Arrival) -> None:
        """Handle a snapshot whose data has arrived."""
        message.message.snapshot.data += arrival.source()
        self.receive(message)
        peer = self.peers.get(message.region_id)
        accepted = None if peer is None else peer.node.raft.log.waiting_snapshot
        if accepted is None or accepted.data != message.message.snapshot.data:
            arrival.drop()

    def report_unreachable(self, store_id: int) -> None:
        """Notify the groups led by this store that messages to another store were lost."""
        for peer in self._activity.awake():
            if peer.is_leader:
                for other in peer.region.peers:
                    if other.store_id == store_id:
                        peer.node.report_unreachable(other.id)

    def report_snapshot(self, region_id: int, peer_id: int, *, has_failed: bool) -> None:
        """Notify a group whether a snapshot arrived."""
        peer = self.peers.get(region_id)
        if peer is not None:
            peer.node.report_snapshot(peer_id, has_failed=has_failed)

    def _greet(self) -> None:
        """Send heartbeats to the stores with replicas of the same regions."""
        regions = (peer.region for peer in self.peers.values())
        for store_id in self.neighbours.ids(regions, self._rt.now()):
            self._sender.send(store_id, raft_serverpb.RaftMessage(from_peer=self._own))

    def _greeted(self, message: raft_serverpb.RaftMessage) -> None:
        """Record a heartbeat. Respond to it if this store does not send heartbeats to the sender anyway.

        A replica that is behind may not know its leader's store, which would take this store for dead. A response has a
        `to_peer` and gets no response itself.
        """
        sender = message.from_peer
        self.neighbours.greeted(sender.store_id, sender.id)
        if not message.HasField("to_peer") and not self.neighbours.has(sender.store_id):
            self._sender.send(sender.store_id, raft_serverpb.RaftMessage(from_peer=self._own, to_peer=sender))

    def _send(self, peer: Peer, messages: Iterable[Message]) -> None:
        for message in messages:
            to = peer.peer(message.to)
            if to is not None:
                self._sender.send(to.store_id, encode_message(message, peer.region, peer.meta, to))

    # --- one turn -----------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        while not self.is_stopping:
            await self._turn(await self._activity.next())

    async def _turn(self, peers: Sequence[Peer]) -> None:
        if self.is_stopping:
            return
        works: list[tuple[Peer, Ready]] = []
        batch = WriteBatch()
        applied: dict[Peer, list[Split]] = {}
        for peer in peers:
            if self.peers.get(peer.region_id) is not peer:
                continue
            if peer.has_written:
                peer.propose_written()
            if peer.node.has_ready():
                ready = peer.node.ready()
                if peer.serving is not None and ready.committed:
                    # Before the followers learn that these entries are committed: otherwise a client could read a value
                    # at a follower, and then an older one here. While a split or a change of members is in the log, the
                    # leader does not serve.
                    applied[peer] = peer.apply(ready)
                self._send(peer, ready.messages)
                peer.save(ready, batch)
                works.append((peer, ready))
        if batch:
            self._engine.write(batch)
        if any(ready.must_sync or ready.snapshot is not None for _, ready in works):
            await self._sync()
        for peer, ready in works:
            if ready.snapshot is not None:
                self._rt.spawn(self._install(peer, ready), name="install snapshot")
            elif self.peers.get(peer.region_id) is peer:
                self._finish(peer, ready, applied.get(peer))

    async def _install(self, peer: Peer, ready: Ready) -> None:
        """Replace a replica's data with a snapshot, while the other replicas go on."""
        batches = install(self._engine, peer.log)
        try:
            while not self.is_stopping and self.peers.get(peer.region_id) is peer:
                if self._is_cleaning:
                    await self._rt.sleep(_LOOK_S)
                    continue
                batch = next(batches, None)
                if batch is None:
                    self._finish(peer, ready)
                    return
                self._engine.write(batch)
                await self._rt.sleep(0)
        except StorageError as error:
            self._fail(error)

    async def _sync(self) -> None:
        """Sync the batch. On a fast disk this happens in this thread, because waking another one takes longer."""
        is_quick = self._engine.path and self._sync_s < _QUICK_S
        if is_quick:
            # The messages of this turn leave first, so that the other stores sync at the same time: one turn of the
            # event loop for the link to the other store, and one for its connection.
            await self._rt.sleep(0)
            await self._rt.sleep(0)
        began = self._rt.now()
        if is_quick:
            self._engine.flush()
        else:
            await self._rt.run_blocking(self._engine.flush)
        self._sync_s += (self._rt.now() - began - self._sync_s) / 8

    def _finish(self, peer: Peer, ready: Ready, applied: list[Split] | None = None) -> None:
        """End the turn of a replica. `applied`: the splits among its committed entries, if these are applied."""
        self._send(peer, ready.after_save)
        for state in ready.read_states:
            self.on_read(peer, state.context, state.index)
        region = peer.region
        splits = peer.apply(ready) if applied is None else applied
        if ready.snapshot is not None or peer.region is not region:
            self.neighbours.members_changed()
        peer.node.advance()
        for split in splits:
            self._split(peer, split)
        if peer.is_removed:
            self._replicas.delete(peer)
            return
        peer.drop_log()
        self.stepped(peer)

    def _split(self, parent: Peer, split: Split) -> None:
        """Create the replicas of the new regions after a split."""
        # An earlier split may not have been reported yet.
        parts = list(parent.split_from) or [parent]
        for peer in self._replicas.create_parts(split):
            if split.leader_store == self.store_id:
                parts.append(peer)
                self.stepped(peer)
            self._inbox.receive_early(peer.region_id)
        for peer in parts if len(parts) > 1 else ():
            peer.split_from, peer.split_at = parts, self._rt.now()


# --- journal ----------------------------------------------------------------------------------------------------------


class Journal:
    """Called at each tick of a store, so that requests do not pay for this work. Logs each change once."""

    def __init__(self, neighbours: Neighbours) -> None:
        self._neighbours = neighbours
        self._silent: set[int] = set()

    def note_stores(self, now: float) -> None:
        """Log which stores with replicas of the same regions were lost or have returned."""
        silent = self._neighbours.silent(now)
        for store_id in sorted(silent - self._silent):
            _log.warning(
                "store %d is unreachable: no message for %.1f s", store_id, now - self._neighbours.last_heard(store_id)
            )
        for store_id in sorted(self._silent - silent):
            if self._neighbours.is_alive(store_id, now):
                _log.info("store %d is back", store_id)
        self._silent = silent

    def note_leader(self, peer: Peer) -> None:
        """Log that a replica has a new leader, or has started an election."""
        raft = peer.node.raft
        state = raft.term, raft.leader
        if state == peer.logged:
            return
        leader = peer.leader()
        if peer.is_leader:
            _log.info("region %d: this store was elected leader in term %d", peer.region_id, raft.term)
        elif leader is not None:
            _log.info("region %d: store %d is the leader in term %d", peer.region_id, leader.store_id, raft.term)
        elif raft.role is not Role.FOLLOWER:
            _log.info("region %d: no leader in term %d, asking for votes", peer.region_id, raft.term)
        else:
            return
        peer.logged = state
