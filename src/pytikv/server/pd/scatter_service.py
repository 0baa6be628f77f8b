"""The calls that split regions and distribute them over stores: the part of pdpb.PD for administrators and backups.

ScatterRegion and GetOperator always work. SplitRegions and SplitAndScatterRegions need a coordinator, which sends the
stores orders. They wait until the new regions are reported, and tell which share of the keys is done.
Source: PD server/grpc_service.go, pkg/schedule/splitter/region_splitter.go.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.splitting import split_regions
from pytikv.wire.errors import RpcError, Status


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
