"""The region errors that only a store in a cluster returns.

The functions have the names of the errors in kvproto's errorpb.
"""

from __future__ import annotations

from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import metapb_pb2 as metapb


def server_is_busy(text: str) -> errorpb.Error:
    """The client should wait and try again."""
    return errorpb.Error(message=text, server_is_busy=errorpb.ServerIsBusy(reason=text))


def max_timestamp_not_synced(region_id: int) -> errorpb.Error:
    """A new leader cannot choose timestamps yet."""
    text = f"the leader of region {region_id} has no timestamp from PD yet"
    return errorpb.Error(message=text, max_timestamp_not_synced=errorpb.MaxTimestampNotSynced())


def disk_full(store_id: int) -> errorpb.Error:
    """The store has no space for the write."""
    text = f"the disk of store {store_id} is full"
    return errorpb.Error(message=text, disk_full=errorpb.DiskFull(store_id=[store_id], reason=text))


def not_leader(region_id: int, leader: metapb.Peer | None) -> errorpb.Error:
    """This replica does not lead. The error names the leader if it is known."""
    text = f"peer is not leader for region {region_id}"
    return errorpb.Error(message=text, not_leader=errorpb.NotLeader(region_id=region_id, leader=leader))
