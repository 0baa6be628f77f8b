"""The errors that end a subscription. The functions have the names of the errors in kvproto's cdcpb."""

from collections.abc import Iterable

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import metapb_pb2 as metapb


def region_not_found(region_id: int) -> cdcpb.Error:
    """The store has no such region. As in TiKV, this is also the response to a Deregister and to inner errors."""
    return cdcpb.Error(region_not_found=errorpb.RegionNotFound(region_id=region_id))


def epoch_not_match(regions: Iterable[metapb.Region]) -> cdcpb.Error:
    """The region was split."""
    return cdcpb.Error(epoch_not_match=errorpb.EpochNotMatch(current_regions=regions))


def not_leader(region_id: int, leader: metapb.Peer | None) -> cdcpb.Error:
    """The store does not lead the region."""
    return cdcpb.Error(not_leader=errorpb.NotLeader(region_id=region_id, leader=leader))


def server_is_busy(reason: str) -> cdcpb.Error:
    """The client should wait and subscribe again."""
    return cdcpb.Error(server_is_busy=errorpb.ServerIsBusy(reason=reason))


def congested(region_id: int) -> cdcpb.Error:
    """The client has read too slowly."""
    return cdcpb.Error(congested=cdcpb.Congested(region_id=region_id))
