"""Converts Raft messages to the form in which TiKV's stores send them (`raft_serverpb.RaftMessage`)."""

from typing import Final

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.server.raft.messages import ConfState, Entry, EntryKind, Message, MessageKind, Snapshot

_NUMBERS: Final = {kind: eraftpb.MessageType.Name(kind) for kind in MessageKind if kind <= 18}
_KINDS: Final = {kind.value: kind for kind in MessageKind}
_ENTRIES: Final = {kind.value: kind for kind in EntryKind}


def encode_message(
    message: Message, region: metapb.Region, sender: metapb.Peer, to: metapb.Peer
) -> raft_serverpb.RaftMessage:
    """Encode a message to another store."""
    body = eraftpb.Message(
        msg_type=_NUMBERS[message.kind],
        to=message.to,
        term=message.term,
        log_term=message.log_term,
        index=message.index,
        commit=message.commit,
        reject=message.rejected,
        reject_hint=message.hint,
        context=message.context,
    )
    setattr(body, "from", message.sender)
    for entry in message.entries:
        body.entries.add(entry_type=entry.kind.value, term=entry.term, index=entry.index, data=entry.data)
    snapshot = message.snapshot
    if snapshot is not None:
        body.snapshot.data = snapshot.data
        body.snapshot.metadata.index, body.snapshot.metadata.term = snapshot.index, snapshot.term
        body.snapshot.metadata.conf_state.voters.extend(snapshot.conf.voters)
        body.snapshot.metadata.conf_state.learners.extend(snapshot.conf.learners)
    return raft_serverpb.RaftMessage(
        region_id=region.id, from_peer=sender, to_peer=to, message=body, region_epoch=region.region_epoch
    )


def decode_message(body: eraftpb.Message) -> Message:
    """Decode a message from another member. Raises ValueError for a kind that members do not send."""
    kind = _KINDS.get(body.msg_type)
    if kind is None:
        raise ValueError(f"a Raft message of the unknown kind {body.msg_type}")
    snapshot = None
    if kind is MessageKind.SNAPSHOT:
        found = body.snapshot.metadata
        conf = ConfState(tuple(found.conf_state.voters), tuple(found.conf_state.learners))
        snapshot = Snapshot(found.index, found.term, conf, body.snapshot.data)
    return Message(
        kind,
        body.to,
        getattr(body, "from"),
        body.term,
        body.log_term,
        body.index,
        body.commit,
        [Entry(entry.term, entry.index, entry.data, _ENTRIES[entry.entry_type]) for entry in body.entries],
        body.reject,
        body.reject_hint,
        body.context,
        snapshot,
    )
