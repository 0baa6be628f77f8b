"""The calls of pdpb.PD that look up regions, split them, and distribute them over stores.

If nothing is found, the response is empty except for its header. ScanRegions fills `regions` and, for old clients, the
parallel lists `region_metas` and `leaders`, where a missing leader is an empty peer.
Source: PD pkg/utils/grpcutil/cluster.go.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker, check_cluster
from pytikv.server.pd.scheduling.scheduler import Order, OrderKind
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.regions import RegionInfo
from pytikv.wire.errors import RpcError, Status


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


def _found[Found: (pdpb.GetRegionResponse, pdpb.RegionResponse, pdpb.Region)](
    kind: type[Found], region: RegionInfo | None
) -> Found:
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


# --- scatter service --------------------------------------------------------------------------------------------------
# The calls that split regions and distribute them over stores: the part of pdpb.PD for administrators and backups.
#
# ScatterRegion and GetOperator always work. SplitRegions and SplitAndScatterRegions need a coordinator, which sends the
# stores orders. They wait until the new regions are reported, and tell which share of the keys is done.
# Source: PD server/grpc_service.go, pkg/schedule/splitter/region_splitter.go.

_MAX_KEYS: Final = 10_000
_LOOK_S: Final = 0.05
_TRY_S: Final = 10.0
"""How long to wait for the new regions before the split is ordered again."""
_MAX_TRIES: Final = 6


def add_scatter_routes(maker: RouteMaker, pd: PdServer, coordinator: Coordinator | None) -> None:
    """Add the calls that scatter regions. Without a coordinator, all regions stay where they are."""

    @maker.unary("pdpb.PD/ScatterRegion")
    def scatter_region(request: pdpb.ScatterRegionRequest) -> pdpb.ScatterRegionResponse:
        if request.regions_id:
            share, unknown = _scatter(pd, coordinator, request.regions_id, request.group)
            return pdpb.ScatterRegionResponse(finished_percentage=share, failed_regions_id=unknown)
        region_id = request.region.id or request.region_id
        if pd.regions.get(region_id) is None:
            if not request.HasField("region"):
                raise PdError(f"region {region_id} not found", type=pdpb.REGION_NOT_FOUND)
            if not request.leader.id:
                raise PdError(f"region {region_id} has no leader")
        else:
            _scatter(pd, coordinator, [region_id], request.group)
        return pdpb.ScatterRegionResponse(finished_percentage=100)

    @maker.unary("pdpb.PD/GetOperator")
    def get_operator(request: pdpb.GetOperatorRequest) -> pdpb.GetOperatorResponse:
        if pd.regions.get(request.region_id) is None:
            raise PdError("Not Found", type=pdpb.REGION_NOT_FOUND)
        order = None if coordinator is None else coordinator.order_of(request.region_id)
        if order is not None:
            desc, kind = order.why.encode(), order.step.value.encode()
            return pdpb.GetOperatorResponse(region_id=request.region_id, desc=desc, kind=kind, status=pdpb.RUNNING)
        return pdpb.GetOperatorResponse(region_id=request.region_id, desc=b"scatter-region", status=pdpb.SUCCESS)


def add_split_routes(maker: RouteMaker, rt: Runtime, coordinator: Coordinator) -> None:
    """Add the calls that split regions."""

    @maker.unary("pdpb.PD/SplitRegions")
    async def split(request: pdpb.SplitRegionsRequest) -> pdpb.SplitRegionsResponse:
        share, region_ids = await split_regions(rt, coordinator, request.split_keys, request.retry_limit)
        return pdpb.SplitRegionsResponse(finished_percentage=share, regions_id=region_ids)

    @maker.unary("pdpb.PD/SplitAndScatterRegions")
    async def split_and_scatter(request: pdpb.SplitAndScatterRegionsRequest) -> pdpb.SplitAndScatterRegionsResponse:
        share, region_ids = await split_regions(rt, coordinator, request.split_keys, request.retry_limit)
        if not region_ids:
            raise PdError("[PD:scatter:ErrEmptyRegion]empty region")
        scattered, _ = _scatter(coordinator.pd, coordinator, region_ids, request.group)
        return pdpb.SplitAndScatterRegionsResponse(
            split_finished_percentage=share, scatter_finished_percentage=scattered, regions_id=region_ids
        )


def _scatter(
    pd: PdServer, coordinator: Coordinator | None, region_ids: Sequence[int], group: str
) -> tuple[int, list[int]]:
    """Scatter regions.

    Return the percentage of known regions, and the unknown ids. Raises RpcError if all are unknown.
    """
    unknown = []
    for region_id in region_ids:
        region = pd.regions.get(region_id)
        if region is None:
            unknown.append(region_id)
        elif coordinator is not None:
            coordinator.scatter(region, group)
    if len(unknown) == len(region_ids):
        raise RpcError(Status.UNKNOWN, f"[PD:region:ErrRegionNotFound]region {unknown[0]} not found")
    return 100 - 100 * len(unknown) // len(region_ids), unknown


async def split_regions(
    rt: Runtime, coordinator: Coordinator, keys: Collection[bytes], retries: int
) -> tuple[int, list[int]]:
    """Split regions at keys. Return the percentage of keys where a region was split, and the regions that begin there.

    A key where a region begins already is not split, and not counted as done.
    """
    if len(keys) > _MAX_KEYS:
        raise PdError(f"more than {_MAX_KEYS} keys", type=pdpb.INVALID_VALUE)
    made: dict[bytes, int] = {}
    wanted = set(keys)
    for _ in range(min(retries + 1, _MAX_TRIES)):
        ordered = _order_splits(coordinator, wanted - made.keys())
        end = rt.now() + _TRY_S
        while ordered - made.keys() and rt.now() < end:
            await rt.sleep(_LOOK_S)
            made.update(_regions_at(coordinator.pd, ordered - made.keys()))
        if not ordered or len(made) == len(wanted):
            break
    share = 100 - 100 * (len(wanted) - len(made)) // len(wanted) if wanted else 0
    return share, list(made.values())


def _order_splits(coordinator: Coordinator, keys: Iterable[bytes]) -> set[bytes]:
    """Order the leaders to split their regions. Return the keys where this is possible."""
    groups: defaultdict[tuple[int, int], list[bytes]] = defaultdict(list)
    for key in keys:
        region = coordinator.pd.regions.search(key)
        if region is not None and region.leader is not None and region.meta.start_key != key:
            groups[region.meta.id, region.meta.region_epoch.version].append(key)
    for (region_id, version), inside in groups.items():
        order = Order(region_id, OrderKind.SPLIT, "region-splitter", version=version, keys=tuple(sorted(inside)))
        coordinator.request(order)
    return {key for inside in groups.values() for key in inside}


def _regions_at(pd: PdServer, keys: Iterable[bytes]) -> dict[bytes, int]:
    found = ((key, pd.regions.search(key)) for key in keys)
    return {key: region.meta.id for key, region in found if region is not None and region.meta.start_key == key}
