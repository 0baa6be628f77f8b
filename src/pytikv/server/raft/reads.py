"""Linearizable reads without a log entry.

The leader records its commit index, sends heartbeats, and responds with that index once a majority has confirmed the
leadership. A new leader may not know the latest commit index before it has committed an entry of its own term, so
requests wait for that.

Source: etcd-io/raft read_only.go; Raft thesis, 6.4.
"""

from __future__ import annotations

from pytikv.server.raft.members import majority
from pytikv.server.raft.messages import NO_ID, Message, MessageKind, ReadState
from pytikv.server.raft.state import Raft, send


def broadcast_heartbeat(raft: Raft) -> None:
    """Send every member a heartbeat. The responses confirm the waiting reads."""
    reads = raft.reads
    context = (reads.confirmed + len(reads.waiting)).to_bytes(8, "little") if reads.waiting else b""
    for member, progress in raft.members.progress.items():
        if member != raft.id:
            # A member cannot commit entries that it does not have.
            commit = min(progress.match, raft.log.committed)
            send(raft, Message(MessageKind.HEARTBEAT, member, commit=commit, context=context))
            progress.sent_commit = commit


def handle_read_index(raft: Raft, message: Message) -> None:
    """Handle a read request as the leader."""
    if has_committed_in_term(raft):
        _begin(raft, message)
    else:
        # Even a group of one must wait: after a crash, the commit index may be older than earlier responses.
        raft.early_reads.append(message)


def has_committed_in_term(raft: Raft) -> bool:
    """Return whether the last committed entry is from the present term."""
    return raft.log.term(raft.log.committed) == raft.term


def release_early_reads(raft: Raft) -> None:
    """Start the reads that waited for the first commit of the term."""
    if raft.early_reads and has_committed_in_term(raft):
        messages, raft.early_reads = raft.early_reads, []
        for message in messages:
            _begin(raft, message)


def _begin(raft: Raft, message: Message) -> None:
    if raft.settings.lease_reads or raft.members.voters == (raft.id,):
        _answer(raft, message, raft.log.committed)
        return
    reads = raft.reads
    reads.waiting.append((message, raft.log.committed))
    reads.acks[raft.id] = reads.confirmed + len(reads.waiting)
    broadcast_heartbeat(raft)


def confirm_reads(raft: Raft, member: int, context: bytes) -> None:
    """Record that `member` still follows, and respond to the reads that a majority has confirmed."""
    reads = raft.reads
    if raft.settings.lease_reads or not context:
        return
    reads.acks[member] = max(reads.acks.get(member, 0), int.from_bytes(context, "little"))
    count = majority([reads.acks.get(voter, 0) for voter in raft.members.voters]) - reads.confirmed
    if count > 0:
        confirmed, reads.waiting = reads.waiting[:count], reads.waiting[count:]
        reads.confirmed += count
        for message, index in confirmed:
            _answer(raft, message, index)


def _answer(raft: Raft, message: Message, index: int) -> None:
    if message.sender in (NO_ID, raft.id):
        raft.read_states.append(ReadState(index, message.context))
    else:
        send(raft, Message(MessageKind.READ_INDEX_RESPONSE, message.sender, index=index, context=message.context))
