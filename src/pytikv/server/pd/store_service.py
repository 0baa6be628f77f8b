"""The calls that stores use to join a cluster and report: the part of pdpb.PD for `tikv-server`.

Stores report regions on a stream, which also carries the orders (`coordinator`). PD hands out ids for new regions
freely, and learns of the split from the next report. Source: PD server/grpc_service.go.
"""

from __future__ import annotations

from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.members import VERSION
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer

_MAX_SPLITS: Final = 10_000


def add_store_routes(maker: RouteMaker, pd: PdServer, coordinator: Coordinator) -> None:
    """Add the calls for stores."""
    maker.stream("pdpb.PD/RegionHeartbeat", coordinator.open)

    @maker.unary("pdpb.PD/Bootstrap", needs_bootstrap=False, writes=True)
    def bootstrap(request: pdpb.BootstrapRequest) -> pdpb.BootstrapResponse:
        _check_first(request.store, request.region)
        pd.bootstrap(request.store, request.region)
        return pdpb.BootstrapResponse()

    @maker.unary("pdpb.PD/PutStore", writes=True)
    def put_store(request: pdpb.PutStoreRequest) -> pdpb.PutStoreResponse:
        _check_store(request.store)
        pd.put_store(request.store)
        return pdpb.PutStoreResponse()

    @maker.unary("pdpb.PD/StoreHeartbeat", writes=True)
    def store_heartbeat(request: pdpb.StoreHeartbeatRequest) -> pdpb.StoreHeartbeatResponse:
        pd.stores.heartbeat(request.stats)
        state = pd.stores.get(request.stats.store_id).meta.node_state
        return pdpb.StoreHeartbeatResponse(cluster_version=VERSION, state=state)

    @maker.unary("pdpb.PD/AskBatchSplit", writes=True)
    def ask_batch_split(request: pdpb.AskBatchSplitRequest) -> pdpb.AskBatchSplitResponse:
        if not 0 < request.split_count <= _MAX_SPLITS:
            raise PdError(f"split_count must be from 1 to {_MAX_SPLITS}", type=pdpb.INVALID_VALUE)
        _check_epoch(pd, request.region)
        found = pd.ask_batch_split(request.region, request.split_count)
        return pdpb.AskBatchSplitResponse(
            ids=[pdpb.SplitID(new_region_id=region_id, new_peer_ids=peer_ids) for region_id, peer_ids in found]
        )

    @maker.unary("pdpb.PD/ReportBatchSplit")
    def report_batch_split(request: pdpb.ReportBatchSplitRequest) -> pdpb.ReportBatchSplitResponse:
        return pdpb.ReportBatchSplitResponse()

    @maker.unary("pdpb.PD/ReportMinResolvedTS")
    def report_min_resolved_ts(request: pdpb.ReportMinResolvedTsRequest) -> pdpb.ReportMinResolvedTsResponse:
        pd.resolved.report(request.store_id, request.min_resolved_ts)
        return pdpb.ReportMinResolvedTsResponse()


def _check_store(store: metapb.Store) -> None:
    if not store.id:
        raise PdError("invalid zero store id", type=pdpb.INVALID_VALUE)
    if not store.address:
        raise PdError(f"store {store.id} has no address", type=pdpb.INVALID_VALUE)


def _check_epoch(pd: PdServer, region: metapb.Region) -> None:
    """Refuse to split a region that has changed."""
    if not region.id:
        raise PdError("missing region for split", type=pdpb.REGION_NOT_FOUND)
    known = pd.regions.search(region.start_key)
    if known is None:
        return
    asked, current = region.region_epoch, known.meta.region_epoch
    if asked.version < current.version or asked.conf_ver < current.conf_ver:
        wanted, present = (f"conf_ver:{one.conf_ver} version:{one.version}" for one in (asked, current))
        raise PdError(f"invalid region epoch, request: {wanted}, current: {present}", type=pdpb.UNKNOWN)


def _check_first(store: metapb.Store, region: metapb.Region) -> None:
    """Raise PdError unless the region covers all keys and has one replica, on this store."""
    _check_store(store)
    is_whole = region.id and not region.start_key and not region.end_key
    if not is_whole or [peer.store_id for peer in region.peers] != [store.id] or not region.peers[0].id:
        raise PdError(
            "the first region must contain all keys and have one replica, on the first store", type=pdpb.UNKNOWN
        )
