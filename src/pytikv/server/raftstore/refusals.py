"""The region errors that only a store in a cluster returns, each as a serialized response.

The functions have the names of the errors in kvproto's errorpb.
"""

from __future__ import annotations

from pytikv.codec.envelope import varint
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.server.raftstore.peer import Peer


def serialized(error: errorpb.Error) -> bytes:
    """Return the serialized response with a region error, which is field 1 in the responses of all RPCs."""
    data = error.SerializeToString()
    return b"\x0a" + varint(len(data)) + data


def stale_command(text: str) -> bytes:
    """The outcome of the request is unknown, or its result may be outdated."""
    error = errorpb.Error(message=text)
    error.stale_command.SetInParent()
    return serialized(error)


def server_is_busy(text: str) -> bytes:
    """The client should wait and try again."""
    error = errorpb.Error(message=text)
    error.server_is_busy.reason = text
    return serialized(error)


def data_is_not_ready(peer: Peer, version: int) -> bytes:
    """A follower cannot respond to a stale read at `version`."""
    error = errorpb.Error(message=f"data of region {peer.region_id} is not ready at {version}")
    error.data_is_not_ready.region_id = peer.region_id
    error.data_is_not_ready.peer_id = peer.meta.id
    error.data_is_not_ready.safe_ts = peer.safe_ts
    return serialized(error)


def max_timestamp_not_synced(peer: Peer) -> bytes:
    """A new leader cannot choose timestamps yet."""
    error = errorpb.Error(message=f"the leader of region {peer.region_id} has no timestamp from PD yet")
    error.max_timestamp_not_synced.SetInParent()
    return serialized(error)


def disk_full(store_id: int) -> bytes:
    """The store has no space for the write."""
    error = errorpb.Error(message=f"the disk of store {store_id} is full")
    error.disk_full.store_id.append(store_id)
    error.disk_full.reason = error.message
    return serialized(error)


def not_leader(peer: Peer) -> bytes:
    """This replica does not lead. The error names the leader if it is known."""
    error = errorpb.Error(message=f"peer is not leader for region {peer.region_id}")
    error.not_leader.region_id = peer.region_id
    leader = peer.leader()
    if leader is not None and not peer.is_leader:
        error.not_leader.leader.CopyFrom(leader)
    return serialized(error)
