"""The calls that look up regions: by key, before a key, by id, by ranges, and many at once on a stream.

If nothing is found, the response is empty except for its header. ScanRegions fills `regions` and, for old clients, the
parallel lists `region_metas` and `leaders`, where a missing leader is an empty peer.
Source: PD pkg/utils/grpcutil/cluster.go.
"""

from __future__ import annotations

from typing import TypeVar

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.route_maker import RouteMaker, check_cluster
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.regions import RegionInfo

_Found = TypeVar("_Found", pdpb.GetRegionResponse, pdpb.RegionResponse, pdpb.Region)


def add_region_routes(maker: RouteMaker, pd: PdServer) -> None:
    """Add the calls of pdpb.PD that look regions up."""

    @maker.replying("pdpb.PD/QueryRegion")
    def query_region(request: pdpb.QueryRegionRequest) -> pdpb.QueryRegionResponse:
        check_cluster(pd, request.header)
        return _query(pd, request)

    @maker.unary("pdpb.PD/GetRegion")
    def get_region(request: pdpb.GetRegionRequest) -> pdpb.GetRegionResponse:
        return _found(pdpb.GetRegionResponse, pd.regions.search(request.region_key))

    @maker.unary("pdpb.PD/GetPrevRegion")
    def get_prev_region(request: pdpb.GetRegionRequest) -> pdpb.GetRegionResponse:
        return _found(pdpb.GetRegionResponse, pd.regions.search_prev(request.region_key))

    @maker.unary("pdpb.PD/GetRegionByID")
    def get_region_by_id(request: pdpb.GetRegionByIDRequest) -> pdpb.GetRegionResponse:
        return _found(pdpb.GetRegionResponse, pd.regions.get(request.region_id))

    @maker.unary("pdpb.PD/ScanRegions")
    def scan_regions(request: pdpb.ScanRegionsRequest) -> pdpb.ScanRegionsResponse:
        found = pd.regions.scan(request.start_key, request.end_key, request.limit)
        return pdpb.ScanRegionsResponse(
            region_metas=[region.meta for region in found],
            leaders=[region.leader or metapb.Peer() for region in found],
            regions=[_listed(region) for region in found],
        )

    @maker.unary("pdpb.PD/BatchScanRegions")
    def batch_scan_regions(request: pdpb.BatchScanRegionsRequest) -> pdpb.BatchScanRegionsResponse:
        ranges = [(r.start_key, r.end_key) for r in request.ranges]
        found = pd.regions.batch_scan(ranges, request.limit, contain_all=request.contain_all_key_range)
        return pdpb.BatchScanRegionsResponse(regions=[_listed(region) for region in found])


def _found(kind: type[_Found], region: RegionInfo | None) -> _Found:
    """Return a message of the type `kind` that describes a region. It is empty if `region` is None."""
    if region is None:
        return kind()
    return kind(
        region=region.meta, leader=region.leader, down_peers=region.down_peers, pending_peers=region.pending_peers
    )


def _listed(region: RegionInfo) -> pdpb.Region:
    listed = _found(pdpb.Region, region)
    listed.leader.SetInParent()
    return listed


def _query(pd: PdServer, request: pdpb.QueryRegionRequest) -> pdpb.QueryRegionResponse:
    """Both id lists follow the order of the request, with 0 for regions not found.

    Like in PD, an id that does not exist has an empty response.
    """
    response = pdpb.QueryRegionResponse(header=pdpb.ResponseHeader(cluster_id=pd.cluster_id))
    if not pd.is_bootstrapped:
        response.header.error.type = pdpb.NOT_BOOTSTRAPPED
        response.header.error.message = "cluster is not bootstrapped"
        return response
    by_key = [pd.regions.search(key) for key in request.keys]
    by_prev_key = [pd.regions.search_prev(key) for key in request.prev_keys]
    by_id = [pd.regions.get(region_id) for region_id in request.ids]
    response.key_id_map.extend(region.meta.id if region else 0 for region in by_key)
    response.prev_key_id_map.extend(region.meta.id if region else 0 for region in by_prev_key)
    for region_id in request.ids:
        # The entry stays empty if the region is not found.
        response.regions_by_id[region_id].SetInParent()
    for region in (*by_key, *by_prev_key, *by_id):
        if region is not None and not response.regions_by_id[region.meta.id].HasField("region"):
            response.regions_by_id[region.meta.id].CopyFrom(_found(pdpb.RegionResponse, region))
    return response
