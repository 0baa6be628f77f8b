"""The encoding of a region's log entries.

* *Writes*: changes to the data. One entry can have the writes of several commands.
* *Splits*: the parts of a split region, from left to right, with their new epochs.
* *Configuration changes*: a peer that is added, removed or changed, as a `pdpb.ChangePeer`.

An empty entry has no effect. A new leader begins with such an entry.
"""

import struct
from collections.abc import Iterable, Sequence
from typing import Final

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.interface import CFS, DELETE, DELETE_RANGE, PUT, Modify
from pytikv.server.raft.messages import ConfChange, ConfChangeKind

_WRITES: Final = b"W"
_SPLIT: Final = b"S"
_HEAD: Final = struct.Struct("<BII")
_OPERATIONS: Final = (PUT, DELETE, DELETE_RANGE)
_KINDS: Final = {
    (operation, cf): len(CFS) * i + j for i, operation in enumerate(_OPERATIONS) for j, cf in enumerate(CFS)
}
_NAMES: Final = {number: names for names, number in _KINDS.items()}
_CONF_CHANGES: Final = {
    eraftpb.AddNode: ConfChangeKind.ADD_VOTER,
    eraftpb.RemoveNode: ConfChangeKind.REMOVE,
    eraftpb.AddLearnerNode: ConfChangeKind.ADD_LEARNER,
}


def encode_writes(modifies: Iterable[Modify]) -> bytes:
    """Encode changes to the data."""
    parts = [_WRITES]
    pack = _HEAD.pack
    for operation, cf, key, value in modifies:
        parts += (pack(_KINDS[operation, cf], len(key), len(value)), key, value)
    return b"".join(parts)


def decode_writes(data: bytes) -> list[Modify]:
    """Decode the changes to the data."""
    modifies: list[Modify] = []
    at, end, unpack = 1, len(data), _HEAD.unpack_from
    while at < end:
        kind, key_size, value_size = unpack(data, at)
        key_at = at + _HEAD.size
        value_at = key_at + key_size
        at = value_at + value_size
        modifies.append((*_NAMES[kind], data[key_at:value_at], data[value_at:at]))
    return modifies


def encode_split(parts: Sequence[metapb.Region]) -> bytes:
    """Encode the split of a region into `parts`."""
    return _SPLIT + pdpb.ReportBatchSplitRequest(regions=parts).SerializeToString()


def is_split(data: bytes) -> bool:
    """Return whether an entry splits its region."""
    return data[:1] == _SPLIT


def decode_split(data: bytes) -> list[metapb.Region]:
    """Decode the parts of a split region."""
    return list(pdpb.ReportBatchSplitRequest.FromString(data[1:]).regions)


def decode_conf_change(data: bytes) -> tuple[ConfChange, metapb.Peer]:
    """Decode a configuration change and its peer."""
    change = pdpb.ChangePeer.FromString(data)
    return ConfChange(_CONF_CHANGES[change.change_type], change.peer.id), change.peer


def after_conf_change(before: metapb.Region, change: ConfChange, peer: metapb.Peer) -> metapb.Region:
    """Return the region with its new members and epoch."""
    region = metapb.Region()
    region.CopyFrom(before)
    others = [other for other in region.peers if other.id != peer.id]
    del region.peers[:]
    region.peers.extend(others)
    if change.kind is not ConfChangeKind.REMOVE:
        region.peers.add().CopyFrom(peer)
        region.peers[-1].role = metapb.Learner if change.kind is ConfChangeKind.ADD_LEARNER else metapb.Voter
    region.region_epoch.conf_ver += 1
    return region
