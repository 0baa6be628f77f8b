"""The routes of PD's port: pdpb.PD, keyspacepb.Keyspace, resource groups, settings, gRPC health and a few calls
of etcd.

Other calls are UNIMPLEMENTED, and clients then use alternatives (client-go: etcd's Range for GetGCState, ScanRegions
for BatchScanRegions). Without a coordinator, there is one store in the same process: no other can join, and scattering
is always finished. See also `gc_service`, `region_service` and `store_service`. Sources: PD server/grpc_service.go,
keyspace_service.go.
"""

import contextlib

from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.rt.interface import Runtime
from pytikv.server.health import health_routes
from pytikv.server.metrics.counters import PdMetrics
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.gc_service import add_gc_routes, add_old_gc_routes
from pytikv.server.pd.meta_service import add_global_config_routes, add_meta_routes
from pytikv.server.pd.region_service import add_region_routes, add_scatter_routes, add_split_routes
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.resource_groups import ResourceGroups, keyspace_of
from pytikv.server.pd.store_service import add_member_routes, add_store_routes
from pytikv.server.pd.tso_service import TsoService
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Route

_MAX_IDS = 1_000_000
"""The maximum number of ids in one AllocID."""


def pd_routes(
    rt: Runtime, pd: PdServer, metrics: PdMetrics | None = None, coordinator: Coordinator | None = None
) -> dict[bytes, Route]:
    """Return all routes of PD's port by path. `metrics` counts the calls; `coordinator` lets stores join."""
    maker = RouteMaker(rt, pd)
    metrics = metrics or PdMetrics(rt.now)
    maker.stream("pdpb.PD/Tso", TsoService(rt, pd, metrics).open)
    _add_cluster_routes(maker, pd)
    _add_external_timestamp_routes(maker, pd)
    _add_keyspace_routes(maker, pd)
    add_member_routes(maker, pd)
    add_region_routes(maker, pd)
    add_old_gc_routes(maker, pd)
    add_gc_routes(maker, pd)
    add_scatter_routes(maker, pd, coordinator)
    add_resource_routes(maker, pd.resource_groups)
    add_meta_routes(maker, rt, pd)
    add_global_config_routes(maker, rt, pd)
    if coordinator is not None:
        add_store_routes(maker, pd, coordinator)
        add_split_routes(maker, rt, coordinator)
    return metrics.counted(maker.routes | health_routes())


def _add_cluster_routes(maker: RouteMaker, pd: PdServer) -> None:
    @maker.unary("pdpb.PD/GetMinTS", needs_bootstrap=False, writes=True)
    def get_min_ts(request: pdpb.GetMinTSRequest) -> pdpb.GetMinTSResponse:
        ts = pd.get_ts()
        return pdpb.GetMinTSResponse(timestamp=pdpb.Timestamp(physical=ts.physical_ms, logical=ts.logical))

    @maker.unary("pdpb.PD/GetClusterInfo", is_checked=False, needs_bootstrap=False)
    def get_cluster_info(request: pdpb.GetClusterInfoRequest) -> pdpb.GetClusterInfoResponse:
        return pdpb.GetClusterInfoResponse(serviceModes=[pdpb.PD_SVC_MODE])

    @maker.unary("pdpb.PD/IsBootstrapped", needs_bootstrap=False)
    def is_bootstrapped(request: pdpb.IsBootstrappedRequest) -> pdpb.IsBootstrappedResponse:
        return pdpb.IsBootstrappedResponse(bootstrapped=pd.is_bootstrapped)

    @maker.unary("pdpb.PD/GetClusterConfig")
    def get_cluster_config(request: pdpb.GetClusterConfigRequest) -> pdpb.GetClusterConfigResponse:
        cluster = metapb.Cluster(id=pd.cluster_id, max_peer_count=pd.config.schedule.max_replicas)
        return pdpb.GetClusterConfigResponse(cluster=cluster)

    @maker.unary("pdpb.PD/GetStore")
    def get_store(request: pdpb.GetStoreRequest) -> pdpb.GetStoreResponse:
        store = pd.stores.get(request.store_id)
        return pdpb.GetStoreResponse(store=store.meta, stats=store.stats)

    @maker.unary("pdpb.PD/GetAllStores")
    def get_all_stores(request: pdpb.GetAllStoresRequest) -> pdpb.GetAllStoresResponse:
        stores = pd.stores.all(exclude_tombstones=request.exclude_tombstone_stores)
        return pdpb.GetAllStoresResponse(stores=[store.meta for store in stores])

    @maker.unary("pdpb.PD/AllocID", needs_bootstrap=False, writes=True)
    def alloc_id(request: pdpb.AllocIDRequest) -> pdpb.AllocIDResponse:
        count = request.count or 1
        if count > _MAX_IDS:
            raise PdError(f"the request wants more than {_MAX_IDS} ids", type=pdpb.INVALID_VALUE)
        return pdpb.AllocIDResponse(id=pd.alloc_id(count), count=count if count > 1 else 0)


def _add_external_timestamp_routes(maker: RouteMaker, pd: PdServer) -> None:
    """A timestamp that TiDB can read at (`tidb_enable_external_ts_read`). PD only keeps it."""
    key = b"/pd/%d/raft/external_timestamp" % pd.cluster_id

    def current() -> int:
        return next((int(pair.value) for pair in pd.values.get(key)), 0)

    @maker.unary("pdpb.PD/GetExternalTimestamp")
    def get(request: pdpb.GetExternalTimestampRequest) -> pdpb.GetExternalTimestampResponse:
        return pdpb.GetExternalTimestampResponse(timestamp=current())

    @maker.unary("pdpb.PD/SetExternalTimestamp", writes=True)
    def set_(request: pdpb.SetExternalTimestampRequest) -> pdpb.SetExternalTimestampResponse:
        if request.timestamp > pd.get_ts():
            raise PdError("the external timestamp should not be larger than global ts", type=pdpb.INVALID_VALUE)
        if request.timestamp <= current():
            text = "the external timestamp should be larger than current external timestamp"
            raise PdError(text, type=pdpb.INVALID_VALUE)
        pd.values.put(key, b"%d" % request.timestamp)
        return pdpb.SetExternalTimestampResponse()


def _add_keyspace_routes(maker: RouteMaker, pd: PdServer) -> None:
    @maker.unary("keyspacepb.Keyspace/LoadKeyspace")
    def load(request: keyspacepb.LoadKeyspaceRequest) -> keyspacepb.LoadKeyspaceResponse:
        return keyspacepb.LoadKeyspaceResponse(keyspace=pd.keyspaces.by_name(request.name))

    @maker.unary("keyspacepb.Keyspace/LoadKeyspaceByID")
    def load_by_id(request: keyspacepb.LoadKeyspaceByIDRequest) -> keyspacepb.LoadKeyspaceResponse:
        return keyspacepb.LoadKeyspaceResponse(keyspace=pd.keyspaces.by_id(request.id))

    @maker.unary("keyspacepb.Keyspace/GetAllKeyspaces")
    def get_all(request: keyspacepb.GetAllKeyspacesRequest) -> keyspacepb.GetAllKeyspacesResponse:
        found = [meta for meta in pd.keyspaces.all() if meta.id >= request.start_id]
        return keyspacepb.GetAllKeyspacesResponse(keyspaces=found[: request.limit] if request.limit else found)


# --- resource service -------------------------------------------------------------------------------------------------
# The routes of resource groups: the service resource_manager.ResourceManager.
#
# Like in PD, an error is a failed call with status UNKNOWN and PD's text. On the stream of token requests, requests for
# unknown groups get no response. Background work is counted and gets no tokens.
#
# Source: PD pkg/mcs/resourcemanager/server/grpc_service.go.

_DONE = "Success!"


def add_resource_routes(maker: RouteMaker, groups: ResourceGroups) -> None:
    """Add the calls of the service."""

    @maker.replying("resource_manager.ResourceManager/AcquireTokenBuckets")
    def acquire(request: rmpb.TokenBucketsRequest) -> rmpb.TokenBucketsResponse:
        period_s, granted = request.target_request_period_ms / 1000, []
        for one in request.requests:
            if one.is_background and one.is_tiflash:
                raise RpcError(Status.UNKNOWN, "background and tiflash cannot be true at the same time")
            with contextlib.suppress(PdError):
                groups.consume(keyspace_of(one), one.resource_group_name, one.consumption_since_last_request)
                if not one.is_background:
                    granted.append(_grant(groups, one, period_s, request.client_unique_id))
        return rmpb.TokenBucketsResponse(responses=granted)

    @maker.plain("resource_manager.ResourceManager/ListResourceGroups")
    def list_(request: rmpb.ListResourceGroupsRequest) -> rmpb.ListResourceGroupsResponse:
        found = groups.in_keyspace(keyspace_of(request), with_stats=request.with_ru_stats)
        return rmpb.ListResourceGroupsResponse(groups=found)

    @maker.plain("resource_manager.ResourceManager/GetResourceGroup")
    def get(request: rmpb.GetResourceGroupRequest) -> rmpb.GetResourceGroupResponse:
        found = groups.get(keyspace_of(request), request.resource_group_name, with_stats=request.with_ru_stats)
        return rmpb.GetResourceGroupResponse(group=found)

    @maker.plain("resource_manager.ResourceManager/AddResourceGroup", writes=True)
    def add(request: rmpb.PutResourceGroupRequest) -> rmpb.PutResourceGroupResponse:
        groups.add(request.group)
        return rmpb.PutResourceGroupResponse(body=_DONE)

    @maker.plain("resource_manager.ResourceManager/ModifyResourceGroup", writes=True)
    def modify(request: rmpb.PutResourceGroupRequest) -> rmpb.PutResourceGroupResponse:
        groups.modify(request.group)
        return rmpb.PutResourceGroupResponse(body=_DONE)

    @maker.plain("resource_manager.ResourceManager/DeleteResourceGroup", writes=True)
    def delete(request: rmpb.DeleteResourceGroupRequest) -> rmpb.DeleteResourceGroupResponse:
        groups.delete(keyspace_of(request), request.resource_group_name)
        return rmpb.DeleteResourceGroupResponse(body=_DONE)


def _grant(
    groups: ResourceGroups, request: rmpb.TokenBucketRequest, period_s: float, client: int
) -> rmpb.TokenBucketResponse:
    """Raises PdError if the group does not exist."""
    keyspace_id, name = keyspace_of(request), request.resource_group_name
    response = rmpb.TokenBucketResponse(resource_group_name=name)
    response.keyspace_id.value = keyspace_id
    for item in request.ru_items.request_r_u:
        grant = groups.request(keyspace_id, name, item.value, period_s, client)
        bucket = rmpb.TokenBucket(settings=rmpb.TokenLimitSettings(burst_limit=grant.burst_limit), tokens=grant.tokens)
        response.granted_r_u_tokens.add(type=item.type, granted_tokens=bucket, trickle_time_ms=grant.trickle_ms)
    return response
