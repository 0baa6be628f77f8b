"""One Raft member, and the loop that its application runs.

The application calls `tick`, `step` and `propose`. Whenever `has_ready()` is true, the application calls `ready()` and
handles the result:

1. send `messages`, at once or later;
2. store `snapshot`, then `entries`, then `hard_state`, and sync the disk if `must_sync` is set;
3. send `after_save`;
4. apply `snapshot`, then the entries of `committed` in order; call `apply_conf_change` for each configuration change;
5. call `advance`.

`step` and `propose` may be called between `ready` and `advance`, but `ready` may not.

Source: etcd-io/raft rawnode.go.
"""

import dataclasses
from collections.abc import Callable, Sequence

from pytikv.server.raft import election
from pytikv.server.raft.errors import RaftError
from pytikv.server.raft.log import MemoryLog
from pytikv.server.raft.messages import (
    NO_ID,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Message,
    MessageKind,
    ReadState,
    Snapshot,
)
from pytikv.server.raft.replication import broadcast_append, maybe_commit, send_append
from pytikv.server.raft.state import Role, Settings, become_follower, new_raft
from pytikv.server.raft.step import step

_TO_ONESELF = frozenset(
    (
        MessageKind.CAMPAIGN,
        MessageKind.BEAT,
        MessageKind.UNREACHABLE,
        MessageKind.SNAPSHOT_STATUS,
        MessageKind.CHECK_QUORUM,
    )
)
_RESPONSES = frozenset(
    (
        MessageKind.APPEND_RESPONSE,
        MessageKind.VOTE_RESPONSE,
        MessageKind.HEARTBEAT_RESPONSE,
        MessageKind.READ_INDEX_RESPONSE,
        MessageKind.PRE_VOTE_RESPONSE,
    )
)


@dataclasses.dataclass(frozen=True, slots=True)
class Ready:
    """What the application must send, store and apply before it calls `advance`."""

    entries: Sequence[Entry]
    committed: Sequence[Entry]
    messages: Sequence[Message]
    after_save: Sequence[Message]
    read_states: Sequence[ReadState]
    hard_state: HardState | None
    """None if the state has not changed."""
    snapshot: Snapshot | None
    must_sync: bool


class RaftNode:
    """One member of one group. Not thread-safe."""

    def __init__(
        self, id: int, storage: MemoryLog, settings: Settings, randbelow: Callable[[int], int], *, applied: int = 0
    ) -> None:
        """Continue from the state in `storage`. `randbelow(n)` returns a random number below n."""
        self.raft = new_raft(id, storage, settings, randbelow, applied=applied)
        self._saved = self.raft.hard_state
        self._told = self._soft_state()
        self._ready: Ready | None = None
        self._own_messages: list[Message] = []

    def _soft_state(self) -> tuple[int, Role]:
        return self.raft.leader, self.raft.role

    # --- input --------------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the clock by one tick."""
        election.tick(self.raft)

    def step(self, message: Message) -> None:
        """Handle another member's message. Raises ProposalDropped if a forwarded proposal is not accepted.

        Ignores messages that a member may only send to itself, and responses from senders outside the group.
        """
        if message.kind in _TO_ONESELF:
            return
        if message.kind in _RESPONSES and message.sender not in self.raft.members.progress:
            return
        step(self.raft, message)

    def campaign(self) -> None:
        """Start an election now."""
        election.campaign(self.raft)

    def take_over(self) -> None:
        """Start an election without a pre-vote, as in a leader transfer. Voters ignore the current leader's lease."""
        step(self.raft, Message(MessageKind.TIMEOUT_NOW))

    def renew_term(self) -> None:
        """Step down and start an election at once, which makes messages of the present term obsolete."""
        become_follower(self.raft, self.raft.term, NO_ID)
        self.take_over()

    def propose(self, data: bytes) -> None:
        """Propose an entry with `data`. Raises ProposalDropped."""
        self._propose(Entry(0, 0, data))

    def propose_conf_change(self, data: bytes) -> None:
        """Propose a configuration change; the application defines `data`. Raises ProposalDropped.

        If another change is not applied yet, an empty entry is proposed instead.
        """
        self._propose(Entry(0, 0, data, EntryKind.CONF_CHANGE))

    def _propose(self, entry: Entry) -> None:
        step(self.raft, Message(MessageKind.PROPOSE, sender=self.raft.id, entries=[entry]))

    def read_index(self, context: bytes) -> None:
        """Request a `ReadState` with `context`.

        Like any message, the request may be lost, so ask again after a timeout.
        """
        step(self.raft, Message(MessageKind.READ_INDEX, context=context))

    def transfer_leader(self, to: int) -> None:
        """Transfer leadership to `to`, or ask the leader to do so."""
        step(self.raft, Message(MessageKind.TRANSFER_LEADER, sender=to))

    def forget_leader(self) -> None:
        """Let a follower vote for another leader at once. Ignored if `lease_reads` is set."""
        step(self.raft, Message(MessageKind.FORGET_LEADER))

    def report_unreachable(self, member: int) -> None:
        """Report that a message to `member` was lost."""
        step(self.raft, Message(MessageKind.UNREACHABLE, sender=member))

    def report_snapshot(self, member: int, *, has_failed: bool) -> None:
        """Report whether a snapshot has reached `member`."""
        step(self.raft, Message(MessageKind.SNAPSHOT_STATUS, sender=member, rejected=has_failed))

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed configuration change and return the new configuration."""
        raft = self.raft
        raft.members.change(change, raft.log.last_index())
        if raft.role is not Role.LEADER:
            return raft.members.conf_state()
        if raft.id not in raft.members.voters:
            if raft.settings.steps_down_on_removal:
                become_follower(raft, raft.term, NO_ID)
            return raft.members.conf_state()
        # Entries may now have a majority, because the group may be smaller.
        if maybe_commit(raft):
            broadcast_append(raft)
        else:
            for member in raft.members.progress:
                if member != raft.id:
                    send_append(raft, member, even_if_empty=False)
        if raft.transferee not in raft.members.voters:
            raft.transferee = NO_ID
        return raft.members.conf_state()

    # --- output -------------------------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Return whether there is work for the application."""
        raft = self.raft
        return self._ready is None and bool(
            raft.messages
            or raft.after_save
            or raft.log.unstable
            or raft.log.has_entries_to_apply()
            or raft.read_states
            or raft.log.waiting_snapshot
            or self._soft_state() != self._told
            or raft.hard_state != self._saved
        )

    def ready(self) -> Ready:
        """Return the work for the application. Call `advance` when the work is done."""
        if self._ready is not None:
            raise RaftError("advance() was not called after the last ready()")
        raft, log = self.raft, self.raft.log
        hard_state = raft.hard_state
        entries = list(log.unstable)
        self._ready = Ready(
            entries=entries,
            committed=log.entries_to_apply(),
            messages=raft.messages,
            after_save=[message for message in raft.after_save if message.to != raft.id],
            read_states=raft.read_states,
            hard_state=hard_state if hard_state != self._saved else None,
            snapshot=log.waiting_snapshot,
            must_sync=bool(entries) or (hard_state.term, hard_state.vote) != (self._saved.term, self._saved.vote),
        )
        self._own_messages = [message for message in raft.after_save if message.to == raft.id]
        self._saved = hard_state
        self._told = self._soft_state()
        raft.messages, raft.after_save, raft.read_states = [], [], []
        return self._ready

    def advance(self) -> None:
        """Report that the work of the last `Ready` is done."""
        ready, self._ready = self._ready, None
        if ready is None:
            raise RaftError("there is no Ready to advance from")
        for message in self._own_messages:
            step(self.raft, message)
        log = self.raft.log
        if ready.entries:
            log.stable_to(ready.entries[-1].index, ready.entries[-1].term)
        if ready.snapshot is not None:
            log.stable_snapshot(ready.snapshot.index)
            log.applied_to(max(ready.snapshot.index, log.applied))
        if ready.committed:
            log.applied_to(ready.committed[-1].index)
