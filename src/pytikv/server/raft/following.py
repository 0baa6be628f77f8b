"""How a follower handles its leader's messages.

Source: etcd-io/raft raft.go.
"""

from __future__ import annotations

from pytikv.server.raft.messages import Message, MessageKind, Snapshot
from pytikv.server.raft.state import Raft, send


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
