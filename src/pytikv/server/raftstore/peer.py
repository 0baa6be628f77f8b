"""One replica of a region: proposes, stores and applies log entries.

A leader has a `serving.Serving`, which executes commands and proposes their writes. A split, a configuration change or
a new leader ends the `Serving`, and the next `Serving` starts when all earlier entries are applied.

The replica runs on its store's event loop, which provides the write batches and reports when they are durable.
"""

import dataclasses
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.interface import CF_RAFT, Engine, Modify, WriteBatch
from pytikv.server.feed import errors as feed_errors
from pytikv.server.feed.hub import Tap
from pytikv.server.raft.messages import NO_ID, ConfChangeKind, Entry, EntryKind, Snapshot
from pytikv.server.raft.node import RaftNode, Ready
from pytikv.server.raft.state import Role, Settings
from pytikv.server.raft.step import ProposalDropped
from pytikv.server.raftstore.entries import (
    after_conf_change,
    decode_conf_change,
    decode_split,
    decode_writes,
    encode_split,
    encode_writes,
    is_split,
)
from pytikv.server.raftstore.peer_log import LogLimits, PeerLog
from pytikv.server.raftstore.serving import Serving
from pytikv.server.raftstore.snapshots import delete_data, snapshot_region, snapshot_source

_MAX_ENTRY_BYTES = 1 << 20


@dataclasses.dataclass(frozen=True, slots=True)
class Split:
    """The region was split. This replica keeps the part with its id, and the store creates replicas of the others."""

    logs: list[PeerLog]
    """The logs of the new replicas."""
    leader_store: int
    """The store of the region's leader, or 0 if this replica does not know the leader."""


StartParts = Callable[[PeerLog, Sequence[metapb.Region], WriteBatch], list[PeerLog]]
"""Starts the logs of a split region's new parts, in the batch that changes the region. See `Replicas.start_parts`."""


class Peer:
    """One replica of a region. It proposes, stores and applies log entries."""

    def __init__(
        self,
        log: PeerLog,
        meta: metapb.Peer,
        engine: Engine,
        settings: Settings,
        randbelow: Callable[[int], int],
        limits: LogLimits,
        start_parts: StartParts,
    ) -> None:
        self.log = log
        self._start_parts = start_parts
        self._limits = limits
        self.meta = meta
        self._engine = engine
        self.node = RaftNode(meta.id, log, settings, randbelow, applied=log.applied if log.base[0] else 0)
        self.serving: Serving | None = None
        """Only create and set this while `can_serve` is true."""
        self.reading: Serving | None = None
        """For reads at a follower; see `Leaders.reading`."""
        self.tap: Tap | None = None
        """Set while this replica leads and somebody watches its changes; see `feeds`."""
        self.safe_ts = 0
        """Everything that may commit up to this timestamp is applied here, at least as a lock."""
        self.barrier = 0
        """The leader can serve when the entry at this index is applied."""
        self.split_from: list[Peer] = []
        """After a split, while this replica leads: all parts. PD learns of them together."""
        self.split_at = 0.0
        self.is_removed = False
        """Whether the group has removed this replica, which must be deleted now."""
        self.is_closed = False
        self.correspondents: dict[int, metapb.Peer] = {}
        """Members that have sent messages but are not in this replica's version of the region."""
        self.joined_by = 0
        """For an empty replica: the conf_ver of the message that created it."""
        self.last_busy = 0.0
        self.doubts_leader = False
        """Whether this replica has learned that another member has no leader, and has not heard its leader since."""
        self.logged: tuple[int, int] = 0, 0
        """The term and the leader that `Journal` has logged last."""
        self._handing_over = False
        self._written: deque[tuple[int, Sequence[Modify]]] = deque()
        self._proposals = Proposals()

    @property
    def own(self) -> metapb.Peer:
        """This replica as the region lists it. `meta` is from its creation and may have an old role."""
        return self.peer(self.meta.id) or self.meta

    @property
    def region(self) -> metapb.Region:
        """The region as this replica knows it."""
        return self.log.region

    @property
    def region_id(self) -> int:
        """The region's id, also of an empty replica."""
        return self.log.region_id

    @property
    def conf_ver(self) -> int:
        """The version of the latest configuration in which this replica knows it is a member."""
        return self.region.region_epoch.conf_ver or self.joined_by

    @property
    def is_leader(self) -> bool:
        """Whether this replica leads, as far as it knows."""
        return self.node.raft.role is Role.LEADER

    def leader(self) -> metapb.Peer | None:
        """Return the leader that this replica knows."""
        return self.peer(self.node.raft.leader)

    def peer(self, peer_id: int) -> metapb.Peer | None:
        """Return a peer of the region by its id."""
        for peer in self.region.peers:
            if peer.id == peer_id:
                return peer
        return self.correspondents.get(peer_id)

    # --- serving ------------------------------------------------------------------------------------------------------

    def can_serve(self) -> bool:
        """Return whether the leader has applied all entries that it needs to serve requests."""
        raft = self.node.raft
        return (
            self.is_leader and not self.is_closed and raft.transferee == NO_ID and self.log.applied >= self.barrier > 0
        )

    def hand_over(self, to: int) -> None:
        """Start to transfer the leadership to a member."""
        self.propose_written()
        self.stop_serving()
        self.node.transfer_leader(to)
        self._handing_over = self.node.raft.transferee != NO_ID

    def stop_serving(self) -> None:
        """End the current `Serving`.

        Proposed writes get their response when their outcome is known, others are discarded.
        """
        serving, self.serving = self.serving, None
        if serving is not None:
            serving.stop()
            # These writes are based on a state that the next leader may not have.
            if self._written:
                first_ticket, _ = self._written[0]
                self._written.clear()
                serving.lost(first_ticket)
            # The next `Serving` must see everything that this one has proposed.
            if self.barrier:
                self.barrier = self.node.raft.log.last_index()

    def _stop_reading(self) -> None:
        """End the reads at this follower: their results must not be used."""
        reading, self.reading = self.reading, None
        if reading is not None:
            reading.stop()

    def write(self, ticket: int, modifies: Sequence[Modify]) -> None:
        """Add a write of the `Serving`, for `propose_written`. Called from any thread, but not concurrently."""
        self._written.append((ticket, modifies))

    @property
    def has_written(self) -> bool:
        """Whether there are writes to propose."""
        return bool(self._written)

    # --- proposing ----------------------------------------------------------------------------------------------------

    def propose_written(self) -> None:
        """Propose the collected writes in as few entries as possible."""
        while self._written:
            group, size = [], 0
            while self._written and size < _MAX_ENTRY_BYTES:
                group.append(self._written.popleft())
                size += sum([len(key) + len(value) for _, _, key, value in group[-1][1]])
            data = encode_writes([modify for _, modifies in group for modify in modifies])
            if not self._propose(partial(self.node.propose, data), writes=group):
                self.stop_serving()

    def _propose(
        self,
        propose: Callable[[], None],
        *,
        writes: Sequence[tuple[int, Sequence[Modify]]] = (),
        tell: Callable[[bool], None] | None = None,
    ) -> bool:
        raft = self.node.raft
        proposal = Proposal(raft.term, raft.log.last_index() + 1, self.serving, writes, tell)
        try:
            if not self.is_leader:
                raise ProposalDropped
            propose()
        except ProposalDropped:
            proposal.lose()
            return False
        self._proposals.append(proposal)
        return True

    def propose_split(self, parts: Sequence[metapb.Region], tell: Callable[[bool], None]) -> None:
        """Propose a split, and call `tell` with its success. Until then, the region is not served or changed."""
        self._propose_change(lambda: self.node.propose(encode_split(parts)), tell)

    def propose_conf_change(self, change: pdpb.ChangePeer, tell: Callable[[bool], None]) -> None:
        """Propose a configuration change. Otherwise like `propose_split`."""
        self._propose_change(lambda: self.node.propose_conf_change(change.SerializeToString()), tell)

    def _propose_change(self, propose: Callable[[], None], tell: Callable[[bool], None]) -> None:
        if not self.can_serve():
            tell(False)
            return
        self.propose_written()
        self.stop_serving()
        if self._propose(propose, tell=tell):
            self.barrier = self.node.raft.log.last_index()

    # --- the work of a `Ready` ----------------------------------------------------------------------------------------

    def save(self, ready: Ready, batch: WriteBatch) -> None:
        """Add the changes that must be durable to `batch`."""
        if ready.snapshot is not None:
            self._install(ready.snapshot, batch)
        self.log.save(ready.entries, ready.hard_state, batch)

    def _install(self, snapshot: Snapshot, batch: WriteBatch) -> None:
        # Reads must stop, because the data changes step by step.
        self._stop_reading()
        # The old data is deleted, because the new region may be smaller.
        if self.region.peers:
            delete_data(self.region, batch)
        region, source = snapshot_region(snapshot.data), snapshot_source(snapshot.data)
        self.log.install(region, dataclasses.replace(snapshot, data=b""), source, batch)
        self.correspondents.clear()
        # These proposals are either in the snapshot or lost.
        self._proposals.forget(snapshot.index)

    def apply(self, ready: Ready) -> list[Split]:
        """Apply the committed entries, and return the splits among them."""
        splits: list[Split] = []
        plain: list[Entry] = []
        for entry in ready.committed:
            if entry.kind is EntryKind.NORMAL and not is_split(entry.data):
                plain.append(entry)
                continue
            self._apply_plain(plain)
            plain = []
            if entry.kind is EntryKind.CONF_CHANGE:
                self._apply_conf_change(entry)
            elif (split := self._apply_split(entry)) is not None:
                splits.append(split)
            else:
                self._proposals.settle(entry, is_done=False)
            self._proposals.settle(entry)
            if self.is_removed:
                return splits
        self._apply_plain(plain)
        return splits

    def _apply_plain(self, entries: Sequence[Entry]) -> None:
        if not entries:
            return
        own: list[Proposal] = []
        batch = WriteBatch()
        for entry in entries:
            proposal = self._proposals.take(entry)
            if proposal is not None and proposal.writes:
                own.append(proposal)
                batch.modifies += [modify for _, modifies in proposal.writes for modify in modifies]
            elif entry.data:
                batch.modifies += decode_writes(entry.data)
        self.log.size.add(batch.modifies)
        self.log.set_applied(entries[-1].index, batch)
        ticket = self._engine.write(batch)
        if self.tap is not None:
            self.tap.wrote(ticket, [modify for modify in batch.modifies if modify[1] != CF_RAFT])
        for proposal in own:
            assert proposal.serving is not None
            proposal.serving.applied(proposal.writes[-1][0])

    def _apply_conf_change(self, entry: Entry) -> None:
        change, peer = decode_conf_change(entry.data)
        region = after_conf_change(self.region, change, peer)
        self.node.apply_conf_change(change)
        batch = WriteBatch()
        self.log.set_region(region, batch)
        self.log.set_applied(entry.index, batch)
        self.is_removed = change.kind is ConfChangeKind.REMOVE and peer.id == self.meta.id
        # For a removed replica, `Replicas.delete` writes the new region together with the deletion of the data.
        if not self.is_removed:
            self._engine.write(batch)

    def _apply_split(self, entry: Entry) -> Split | None:
        """Apply a split to this replica. Return None if the region has changed since the split was planned."""
        parts = decode_split(entry.data)
        epoch, planned = self.region.region_epoch, parts[-1].region_epoch
        fits = (planned.version, planned.conf_ver) == (epoch.version + len(parts) - 1, epoch.conf_ver)
        batch = WriteBatch()
        logs: list[PeerLog] = []
        if fits:
            self.log.set_region(parts[-1], batch)
            self.log.size = self.log.size.share(len(parts))
            logs = self._start_parts(self.log, parts[:-1], batch)
        self.log.set_applied(entry.index, batch)
        self._engine.write(batch)
        if not fits:
            return None
        if self.tap is not None:
            self.tap.end(feed_errors.epoch_not_match(parts))
        leader = self.leader()
        return Split(logs, 0 if leader is None else leader.store_id)

    # --- upkeep -------------------------------------------------------------------------------------------------------

    def note_role(self) -> None:
        """React to a change of the role."""
        raft = self.node.raft
        if self.is_leader and self._handing_over and raft.transferee == NO_ID:
            # The transfer has timed out. The request may still arrive, and would start an election that ignores the
            # lease. In a new term it has no effect.
            self._handing_over = False
            self.node.renew_term()
        if not self.is_leader:
            self._handing_over = False
            self.barrier = 0
            self.stop_serving()
            if self.tap is not None:
                self.tap.end(feed_errors.not_leader(self.region_id, self.leader()))
        elif not self.barrier:
            # A new leader has everything that earlier leaders confirmed when it has applied the first entry of its
            # term.
            self.barrier = raft.log.last_index()

    def drop_log(self) -> None:
        """Drop log entries that are no longer needed. A member that is far behind gets a snapshot."""
        log, raft, limits = self.log, self.node.raft, self._limits
        if len(log.log) < limits.entries and log.size_bytes < limits.size_bytes:
            return
        index = log.applied - min(limits.kept, len(log.log) // 2)
        if self.is_leader and len(log.log) < 4 * limits.entries and log.size_bytes < 4 * limits.size_bytes:
            needed = [progress.match for progress in raft.members.progress.values() if progress.is_active]
            index = min([index, *needed])
        if index >= log.first_index():
            batch = WriteBatch()
            log.drop(index, batch)
            self._engine.write(batch)

    def is_settled(self) -> bool:
        """Return whether this replica has applied all its entries and waits for nothing."""
        raft = self.node.raft
        if self._proposals or self._written or raft.reads.waiting or raft.early_reads or raft.transferee != NO_ID:
            return False
        return raft.log.applied == raft.log.last_index()

    def close(self) -> None:
        """Stop the replica. The outcome of writes that are not known to be committed stays unknown."""
        self.is_closed = True
        self.stop_serving()
        self._stop_reading()
        self._proposals.forget()
        if self.tap is not None:
            self.tap.end()


# --- proposals --------------------------------------------------------------------------------------------------------
# What a replica has proposed, until its outcome is known.
#
# Proposals are kept with their index in the log. When an entry with this index is applied, its term shows whether it is
# the proposed entry.


@dataclasses.dataclass(slots=True)
class Proposal:
    """A proposal. The entry at `index` is this proposal if its term is `term`."""

    term: int
    index: int
    serving: Serving | None
    writes: Sequence[tuple[int, Sequence[Modify]]] = ()
    tell: Callable[[bool], None] | None = None

    def lose(self) -> None:
        """Tell those who wait that no replica will apply the proposal."""
        if self.serving is not None and self.writes:
            self.serving.lost(self.writes[0][0])
        if self.tell is not None:
            self.tell(False)

    def forget(self) -> None:
        """Tell those who wait that this replica will never know the outcome."""
        if self.serving is not None and self.writes:
            self.serving.forget(self.writes[-1][0])
        if self.tell is not None:
            self.tell(False)


class Proposals(deque[Proposal]):
    """The proposals of one replica, by term and then by index. A later term may use the same indexes again."""

    def take(self, entry: Entry) -> Proposal | None:
        """Return the proposal for `entry`, if this replica has proposed the entry.

        Earlier proposals are lost, whatever their indexes are, because the terms in a log never fall.
        """
        while self and (self[0].term, self[0].index) <= (entry.term, entry.index):
            proposal = self.popleft()
            if (proposal.index, proposal.term) == (entry.index, entry.term):
                return proposal
            proposal.lose()
        return None

    def settle(self, entry: Entry, *, is_done: bool = True) -> None:
        """Report the outcome of a split or a change of members, if this replica has proposed it."""
        proposal = self.take(entry)
        if proposal is not None and proposal.tell is not None:
            proposal.tell(is_done)

    def forget(self, last_index: int | None = None) -> None:
        """Give up the proposals up to an index, or all. Their outcome stays unknown."""
        given_up = [one for one in self if last_index is None or one.index <= last_index]
        kept = [one for one in self if last_index is not None and one.index > last_index]
        self.clear()
        self.extend(kept)
        for proposal in given_up:
            proposal.forget()
