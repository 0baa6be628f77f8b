"""Elections, and the timers that start them.

Source: etcd-io/raft raft.go; Raft thesis, 3.4 and 9.6 (pre-vote).
"""

import enum

from pytikv.server.raft.members import vote_result
from pytikv.server.raft.messages import NO_ID, Entry, Message, MessageKind
from pytikv.server.raft.replication import append_entries, broadcast_append, broadcast_heartbeat
from pytikv.server.raft.state import Raft, Role, become_follower, reset, send

_TRANSFER = b"CampaignTransfer"
_RESPONSES = {MessageKind.VOTE: MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE: MessageKind.PRE_VOTE_RESPONSE}


class Election(enum.Enum):
    """The reason for an election."""

    PRE_VOTE = "pre-vote"
    TIMEOUT = "timeout"
    TRANSFER = "transfer"
    """The leader asked for the election: voters ignore its lease, and there is no pre-vote."""


def tick(raft: Raft) -> None:
    """Advance the clock by one tick."""
    raft.ticks_since_heard += 1
    if raft.role is not Role.LEADER:
        if is_promotable(raft) and raft.ticks_since_heard >= raft.election_timeout:
            raft.ticks_since_heard = 0
            campaign(raft)
        return
    raft.ticks_since_heartbeat += 1
    if raft.ticks_since_heard >= raft.settings.election_ticks:
        raft.ticks_since_heard = 0
        if raft.settings.check_quorum:
            check_quorum(raft)
        # The transfer has timed out.
        raft.transferee = NO_ID
    if raft.role is Role.LEADER and raft.ticks_since_heartbeat >= raft.settings.heartbeat_ticks:
        raft.ticks_since_heartbeat = 0
        broadcast_heartbeat(raft)


def check_quorum(raft: Raft) -> None:
    """Step down if fewer than a majority of the members have responded since the last check."""
    if not raft.members.is_quorum_active():
        become_follower(raft, raft.term, NO_ID)
    for member, progress in raft.members.progress.items():
        if member != raft.id:
            progress.is_active = False


def is_promotable(raft: Raft) -> bool:
    """Return whether the member may become the leader: a voter that is not waiting for a snapshot."""
    return raft.id in raft.members.voters and raft.log.waiting_snapshot is None


def campaign(raft: Raft, election: Election = Election.TIMEOUT) -> None:
    """Start an election, unless the member already leads or cannot become the leader."""
    if raft.role is Role.LEADER or not is_promotable(raft) or raft.log.has_unapplied_conf_change():
        return
    if election is Election.TIMEOUT and raft.settings.pre_vote:
        election = Election.PRE_VOTE
    _ask_for_votes(raft, election)


def _ask_for_votes(raft: Raft, election: Election) -> None:
    if election is Election.PRE_VOTE:
        # Only the role changes for now. The term grows once a majority has said that it would vote.
        raft.role, raft.leader, raft.votes = Role.PRE_CANDIDATE, NO_ID, {}
        kind, term = MessageKind.PRE_VOTE, raft.term + 1
    else:
        reset(raft, raft.term + 1)
        raft.role, raft.vote = Role.CANDIDATE, raft.id
        kind, term = MessageKind.VOTE, raft.term
    index, log_term = raft.log.last_index(), raft.log.last_term()
    context = _TRANSFER if election is Election.TRANSFER else b""
    for voter in raft.members.voters:
        # The member's own vote counts only once it is on disk.
        if voter == raft.id:
            send(raft, Message(_RESPONSES[kind], voter, term=term))
        else:
            send(raft, Message(kind, voter, term=term, log_term=log_term, index=index, context=context))


def ignores_vote(raft: Raft, message: Message) -> bool:
    """Return whether to ignore a vote request from a later term because there is a leader."""
    is_in_lease = raft.leader != NO_ID and raft.ticks_since_heard < raft.settings.election_ticks
    return raft.settings.check_quorum and is_in_lease and not is_transfer(message)


def is_transfer(request: Message) -> bool:
    """Return whether the leader has asked for this election. The leader has then given up its lease."""
    return request.context == _TRANSFER


def answer_vote(raft: Raft, message: Message) -> None:
    """Grant or refuse a vote.

    Learners vote too: a candidate asks a learner only if a newer configuration has made that learner a voter.
    """
    is_pre_vote = message.kind is MessageKind.PRE_VOTE
    may_vote = (
        raft.vote == message.sender
        or (raft.vote == NO_ID and raft.leader == NO_ID)
        or (is_pre_vote and message.term > raft.term)
    )
    response = _RESPONSES[message.kind]
    if not may_vote or not raft.log.is_up_to_date(message.index, message.log_term):
        send(raft, Message(response, message.sender, term=raft.term, rejected=True))
        return
    send(raft, Message(response, message.sender, term=message.term))
    if not is_pre_vote:
        raft.ticks_since_heard = 0
        raft.vote = message.sender


def count_vote(raft: Raft, message: Message) -> None:
    """Count a vote. A majority in favour starts the next stage; a majority against ends the campaign."""
    raft.votes.setdefault(message.sender, not message.rejected)
    result = vote_result(raft.members.voters, raft.votes)
    if result is False:
        become_follower(raft, raft.term, NO_ID)
    elif result and raft.role is Role.PRE_CANDIDATE:
        _ask_for_votes(raft, Election.TIMEOUT)
    elif result:
        _lead(raft)


def _lead(raft: Raft) -> None:
    reset(raft, raft.term)
    raft.role, raft.leader = Role.LEADER, raft.id
    own = raft.members.progress[raft.id]
    own.become_replicate()
    own.is_active = True
    # The entries not applied yet may include a configuration change.
    raft.pending_conf_index = raft.log.last_index()
    # Committing this empty entry also commits the entries of older terms.
    append_entries(raft, [Entry(0, 0)])
    broadcast_append(raft)
