"""How a member handles a message: it compares terms first, then acts by its role.

Source: etcd-io/raft raft.go (Step, stepLeader, stepCandidate, stepFollower).
"""

from pytikv.server.raft.election import Election, answer_vote, campaign, count_vote, ignores_vote
from pytikv.server.raft.members import Progress, ProgressState
from pytikv.server.raft.messages import NO_ID, Entry, EntryKind, Message, MessageKind, ReadState, Snapshot
from pytikv.server.raft.replication import (
    append_entries,
    broadcast_append,
    confirm_reads,
    handle_append_response,
    handle_read_index,
    send_append,
)
from pytikv.server.raft.state import Raft, Role, become_follower, send

# --- following --------------------------------------------------------------------------------------------------------
# How a follower handles its leader's messages.
#
# Source: etcd-io/raft raft.go.


def handle_append(raft: Raft, message: Message) -> None:
    """Append the leader's entries, or reject them and say where the logs may match."""
    log, leader, index = raft.log, message.sender, message.index
    if index < log.committed:
        send(raft, Message(MessageKind.APPEND_RESPONSE, leader, index=log.committed))
        return
    last = log.accept(index, message.log_term, message.entries, message.commit)
    if last is not None:
        send(raft, Message(MessageKind.APPEND_RESPONSE, leader, index=last))
        return
    hint, term = log.find_agreement(min(index, log.last_index()), message.log_term)
    kind = MessageKind.APPEND_RESPONSE
    send(raft, Message(kind, leader, log_term=term, index=index, rejected=True, hint=hint))


def handle_heartbeat(raft: Raft, message: Message) -> None:
    """Update the commit index from a heartbeat, and respond to it."""
    raft.log.commit_to(message.commit)
    send(raft, Message(MessageKind.HEARTBEAT_RESPONSE, message.sender, context=message.context))


def handle_snapshot(raft: Raft, message: Message) -> None:
    """Restore a snapshot, and respond with the last index of the log."""
    assert message.snapshot is not None
    was_restored = _restore(raft, message.snapshot)
    index = raft.log.last_index() if was_restored else raft.log.committed
    send(raft, Message(MessageKind.APPEND_RESPONSE, message.sender, index=index))


def _restore(raft: Raft, snapshot: Snapshot) -> bool:
    """Restore a snapshot unless it contains nothing new."""
    conf = snapshot.conf
    if snapshot.index <= raft.log.committed or raft.id not in (*conf.voters, *conf.learners):
        return False
    if raft.log.term(snapshot.index) == snapshot.term:
        # The log already has these entries.
        raft.log.commit_to(snapshot.index)
        return False
    raft.log.restore(snapshot)
    raft.members.restore(conf, raft.log.last_index())
    return True


# --- step -------------------------------------------------------------------------------------------------------------

_VOTES = frozenset((MessageKind.VOTE, MessageKind.PRE_VOTE))
_OF_LEADER = {
    MessageKind.APPEND: handle_append,
    MessageKind.HEARTBEAT: handle_heartbeat,
    MessageKind.SNAPSHOT: handle_snapshot,
}


class ProposalDropped(Exception):
    """A proposal was not accepted: there is no leader, or the leader is handing over."""


def step(raft: Raft, message: Message) -> None:
    """Handle a message. Raises ProposalDropped for a refused proposal, and RaftError for an invalid state."""
    term = message.term
    if term and term != raft.term and not _accept_term(raft, message):
        return
    kind = message.kind
    if kind in _VOTES:
        answer_vote(raft, message)
    elif raft.role is Role.LEADER:
        _step_leader(raft, message)
    elif raft.role is Role.FOLLOWER:
        _step_follower(raft, message)
    else:
        _step_candidate(raft, message)


def _accept_term(raft: Raft, message: Message) -> bool:
    """Adopt a later term, or respond to a message of an earlier term. Return whether to handle the message."""
    kind, term = message.kind, message.term
    if term < raft.term:
        if kind in (MessageKind.HEARTBEAT, MessageKind.APPEND):
            # The sender missed a later term. The term of this response makes it step down; a vote request would not,
            # since members ignore those while there is a leader.
            if raft.settings.check_quorum or raft.settings.pre_vote:
                send(raft, Message(MessageKind.APPEND_RESPONSE, message.sender))
        elif kind is MessageKind.PRE_VOTE:
            send(raft, Message(MessageKind.PRE_VOTE_RESPONSE, message.sender, term=raft.term, rejected=True))
        return False
    if kind in _VOTES and ignores_vote(raft, message):
        return False
    if kind is not MessageKind.PRE_VOTE and (kind is not MessageKind.PRE_VOTE_RESPONSE or message.rejected):
        become_follower(raft, term, message.sender if kind in _OF_LEADER else NO_ID)
    return True


# --- leader -----------------------------------------------------------------------------------------------------------


def _step_leader(raft: Raft, message: Message) -> None:
    kind = message.kind
    if kind is MessageKind.PROPOSE:
        _propose(raft, message)
        return
    if kind is MessageKind.READ_INDEX:
        handle_read_index(raft, message)
        return
    progress = raft.members.progress.get(message.sender)
    if progress is None:
        return
    if kind is MessageKind.APPEND_RESPONSE:
        handle_append_response(raft, message, progress)
    elif kind is MessageKind.HEARTBEAT_RESPONSE:
        progress.is_active, progress.is_paused = True, False
        if progress.match < raft.log.last_index() or progress.state is ProgressState.PROBE:
            send_append(raft, message.sender)
        confirm_reads(raft, message.sender, message.context)
    elif kind is MessageKind.SNAPSHOT_STATUS:
        _end_snapshot(progress, has_failed=message.rejected)
    elif kind is MessageKind.UNREACHABLE:
        if progress.state is ProgressState.REPLICATE:
            # Unacknowledged appends were probably lost.
            progress.become_probe()
    elif kind is MessageKind.TRANSFER_LEADER:
        _transfer(raft, message.sender, progress)


def _propose(raft: Raft, message: Message) -> None:
    if raft.id not in raft.members.progress or raft.transferee != NO_ID:
        raise ProposalDropped
    entries = list(message.entries)
    for place, entry in enumerate(entries):
        if entry.kind is EntryKind.CONF_CHANGE:
            is_pending = raft.pending_conf_index > raft.log.applied
            if (is_pending or not entry.data) and raft.settings.checks_conf_changes:
                # The proposer sees the empty entry and knows that the change was refused.
                entries[place] = Entry(0, 0)
            else:
                raft.pending_conf_index = raft.log.last_index() + place + 1
    append_entries(raft, entries)
    broadcast_append(raft)


def _end_snapshot(progress: Progress, *, has_failed: bool) -> None:
    """Resume sending after a snapshot, once the member responds to an append or a heartbeat."""
    if progress.state is ProgressState.SNAPSHOT:
        if has_failed:
            progress.pending_snapshot = 0
        progress.become_probe()
        progress.is_paused = True


def _transfer(raft: Raft, to: int, progress: Progress) -> None:
    """Start a transfer of leadership to `to`, which campaigns as soon as it has the whole log."""
    if to in raft.members.learners or to == raft.transferee:
        return
    raft.transferee = NO_ID
    if to == raft.id:
        return
    # The transfer may take one election timeout.
    raft.ticks_since_heard = 0
    raft.transferee = to
    if progress.match == raft.log.last_index():
        send(raft, Message(MessageKind.TIMEOUT_NOW, to))
    else:
        send_append(raft, to)


# --- candidate and follower -------------------------------------------------------------------------------------------


def _step_candidate(raft: Raft, message: Message) -> None:
    kind = message.kind
    if kind is MessageKind.PROPOSE:
        raise ProposalDropped
    if kind in _OF_LEADER:
        become_follower(raft, message.term, message.sender)
        _OF_LEADER[kind](raft, message)
    elif kind is (MessageKind.PRE_VOTE_RESPONSE if raft.role is Role.PRE_CANDIDATE else MessageKind.VOTE_RESPONSE):
        count_vote(raft, message)


def _step_follower(raft: Raft, message: Message) -> None:
    kind = message.kind
    if kind in _OF_LEADER:
        raft.ticks_since_heard = 0
        raft.leader = message.sender
        _OF_LEADER[kind](raft, message)
    elif kind is MessageKind.TIMEOUT_NOW:
        campaign(raft, Election.TRANSFER)
    elif kind is MessageKind.FORGET_LEADER:
        if not raft.settings.lease_reads:
            raft.leader = NO_ID
    elif kind is MessageKind.READ_INDEX_RESPONSE:
        raft.read_states.append(ReadState(message.index, message.context))
    elif kind in (MessageKind.PROPOSE, MessageKind.TRANSFER_LEADER, MessageKind.READ_INDEX):
        if raft.leader != NO_ID:
            message.to = raft.leader
            send(raft, message)
        elif kind is MessageKind.PROPOSE:
            raise ProposalDropped
