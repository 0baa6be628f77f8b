"""The routes of PD's port: pdpb.PD, keyspacepb.Keyspace, resource groups, settings, gRPC health and a few calls
of etcd.

Other calls are UNIMPLEMENTED, and clients then use alternatives (client-go: etcd's Range for GetGCState, ScanRegions
for BatchScanRegions). Without a coordinator, there is one store in the same process: no other can join, and scattering
is always finished. See also `gc_service`, `region_service` and `store_service`. Sources: PD server/grpc_service.go,
keyspace_service.go.
"""

from __future__ import annotations

from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.health import health_routes
from pytikv.server.metrics.pd import PdMetrics
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.gc_service import gc_routes
from pytikv.server.pd.global_config import global_config_routes
from pytikv.server.pd.members import etcd_routes, members
from pytikv.server.pd.meta_service import meta_routes
from pytikv.server.pd.region_service import region_routes
from pytikv.server.pd.resource_service import resource_routes
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.scatter_service import scatter_routes
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.store_service import store_routes
from pytikv.server.pd.tso_service import TsoService
from pytikv.wire.server import Route, Streaming

_MAX_IDS = 1_000_000
"""The maximum number of ids in one AllocID."""


def pd_routes(
    rt: Runtime, pd: PdServer, metrics: PdMetrics | None = None, coordinator: Coordinator | None = None
) -> dict[bytes, Route]:
    """Return all routes of PD's port by path. `metrics` counts the calls; `coordinator` lets stores join."""
    maker = RouteMaker(rt, pd)
    metrics = metrics or PdMetrics(rt.now)
    routes = {
        b"/pdpb.PD/Tso": Streaming(TsoService(rt, pd, metrics).open),
        **_cluster_routes(maker, pd),
        **_external_timestamp_routes(maker, pd),
        **scatter_routes(rt, maker, pd, coordinator),
        **({} if coordinator is None else store_routes(maker, pd, coordinator)),
        **region_routes(maker, pd),
        **gc_routes(maker, pd),
        **_keyspace_routes(maker, pd),
        **resource_routes(rt, pd.resource_groups),
        **meta_routes(rt, pd),
        **global_config_routes(rt, pd),
        **etcd_routes(rt, pd),
        **health_routes(),
    }
    return metrics.counted(routes)


def _cluster_routes(maker: RouteMaker, pd: PdServer) -> dict[bytes, Route]:
    def get_members(request: pdpb.GetMembersRequest) -> pdpb.GetMembersResponse:
        return members(pd)

    def get_min_ts(request: pdpb.GetMinTSRequest) -> pdpb.GetMinTSResponse:
        ts = pd.get_ts()
        return pdpb.GetMinTSResponse(timestamp=pdpb.Timestamp(physical=ts.physical_ms, logical=ts.logical))

    def get_cluster_info(request: pdpb.GetClusterInfoRequest) -> pdpb.GetClusterInfoResponse:
        return pdpb.GetClusterInfoResponse(serviceModes=[pdpb.PD_SVC_MODE])

    def is_bootstrapped(request: pdpb.IsBootstrappedRequest) -> pdpb.IsBootstrappedResponse:
        return pdpb.IsBootstrappedResponse(bootstrapped=pd.is_bootstrapped)

    def get_cluster_config(request: pdpb.GetClusterConfigRequest) -> pdpb.GetClusterConfigResponse:
        cluster = metapb.Cluster(id=pd.cluster_id, max_peer_count=pd.config.schedule.max_replicas)
        return pdpb.GetClusterConfigResponse(cluster=cluster)

    def get_store(request: pdpb.GetStoreRequest) -> pdpb.GetStoreResponse:
        store = pd.stores.get(request.store_id)
        return pdpb.GetStoreResponse(store=store.meta, stats=store.stats)

    def get_all_stores(request: pdpb.GetAllStoresRequest) -> pdpb.GetAllStoresResponse:
        stores = pd.stores.all(exclude_tombstones=request.exclude_tombstone_stores)
        return pdpb.GetAllStoresResponse(stores=[store.meta for store in stores])

    def alloc_id(request: pdpb.AllocIDRequest) -> pdpb.AllocIDResponse:
        count = request.count or 1
        if count > _MAX_IDS:
            raise PdError(f"the request wants more than {_MAX_IDS} ids", type=pdpb.INVALID_VALUE)
        return pdpb.AllocIDResponse(id=pd.alloc_id(count), count=count if count > 1 else 0)

    unary = maker.unary
    return {
        b"/pdpb.PD/GetMembers": unary(
            pdpb.GetMembersRequest, pdpb.GetMembersResponse, get_members, is_checked=False, needs_bootstrap=False
        ),
        b"/pdpb.PD/GetClusterInfo": unary(
            pdpb.GetClusterInfoRequest,
            pdpb.GetClusterInfoResponse,
            get_cluster_info,
            is_checked=False,
            needs_bootstrap=False,
        ),
        b"/pdpb.PD/IsBootstrapped": unary(
            pdpb.IsBootstrappedRequest, pdpb.IsBootstrappedResponse, is_bootstrapped, needs_bootstrap=False
        ),
        b"/pdpb.PD/GetMinTS": unary(
            pdpb.GetMinTSRequest, pdpb.GetMinTSResponse, get_min_ts, needs_bootstrap=False, writes=True
        ),
        b"/pdpb.PD/AllocID": unary(
            pdpb.AllocIDRequest, pdpb.AllocIDResponse, alloc_id, needs_bootstrap=False, writes=True
        ),
        b"/pdpb.PD/GetClusterConfig": unary(
            pdpb.GetClusterConfigRequest, pdpb.GetClusterConfigResponse, get_cluster_config
        ),
        b"/pdpb.PD/GetStore": unary(pdpb.GetStoreRequest, pdpb.GetStoreResponse, get_store),
        b"/pdpb.PD/GetAllStores": unary(pdpb.GetAllStoresRequest, pdpb.GetAllStoresResponse, get_all_stores),
    }


def _external_timestamp_routes(maker: RouteMaker, pd: PdServer) -> dict[bytes, Route]:
    """A timestamp that TiDB can read at (`tidb_enable_external_ts_read`). PD only keeps it."""
    key = b"/pd/%d/raft/external_timestamp" % pd.cluster_id

    def current() -> int:
        return next((int(pair.value) for pair in pd.values.get(key)), 0)

    def get(request: pdpb.GetExternalTimestampRequest) -> pdpb.GetExternalTimestampResponse:
        return pdpb.GetExternalTimestampResponse(timestamp=current())

    def set_(request: pdpb.SetExternalTimestampRequest) -> pdpb.SetExternalTimestampResponse:
        if request.timestamp > pd.get_ts():
            raise PdError("the external timestamp should not be larger than global ts", type=pdpb.INVALID_VALUE)
        if request.timestamp <= current():
            text = "the external timestamp should be larger than current external timestamp"
            raise PdError(text, type=pdpb.INVALID_VALUE)
        pd.values.put(key, b"%d" % request.timestamp)
        return pdpb.SetExternalTimestampResponse()

    request, response = pdpb.SetExternalTimestampRequest, pdpb.SetExternalTimestampResponse
    return {
        b"/pdpb.PD/GetExternalTimestamp": maker.unary(
            pdpb.GetExternalTimestampRequest, pdpb.GetExternalTimestampResponse, get
        ),
        b"/pdpb.PD/SetExternalTimestamp": maker.unary(request, response, set_, writes=True),
    }


def _keyspace_routes(maker: RouteMaker, pd: PdServer) -> dict[bytes, Route]:
    def load(request: keyspacepb.LoadKeyspaceRequest) -> keyspacepb.LoadKeyspaceResponse:
        return keyspacepb.LoadKeyspaceResponse(keyspace=pd.keyspaces.by_name(request.name))

    def load_by_id(request: keyspacepb.LoadKeyspaceByIDRequest) -> keyspacepb.LoadKeyspaceResponse:
        return keyspacepb.LoadKeyspaceResponse(keyspace=pd.keyspaces.by_id(request.id))

    def get_all(request: keyspacepb.GetAllKeyspacesRequest) -> keyspacepb.GetAllKeyspacesResponse:
        found = [meta for meta in pd.keyspaces.all() if meta.id >= request.start_id]
        return keyspacepb.GetAllKeyspacesResponse(keyspaces=found[: request.limit] if request.limit else found)

    response = keyspacepb.LoadKeyspaceResponse
    return {
        b"/keyspacepb.Keyspace/GetAllKeyspaces": maker.unary(
            keyspacepb.GetAllKeyspacesRequest, keyspacepb.GetAllKeyspacesResponse, get_all
        ),
        b"/keyspacepb.Keyspace/LoadKeyspace": maker.unary(keyspacepb.LoadKeyspaceRequest, response, load),
        b"/keyspacepb.Keyspace/LoadKeyspaceByID": maker.unary(keyspacepb.LoadKeyspaceByIDRequest, response, load_by_id),
    }
