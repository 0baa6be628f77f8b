"""The calls of pdpb.PD about the members of a cluster: stores join and report, and clients ask for PD's members.

Stores report regions on a stream, which also carries the orders (`coordinator`). PD hands out ids for new regions
freely, and learns of the split from the next report. Source: PD server/grpc_service.go.
"""

from typing import Final

from pytikv.proto import etcdserverpb_pb2 as etcdserverpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import is_in_range
from pytikv.wire.errors import RpcError, Status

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


# --- members ----------------------------------------------------------------------------------------------------------
# PD's information about itself: its members, and the few etcd requests that Go clients of TiKV send to PD.
#
# There is one member, which is the leader. Of the keys in PD's etcd, only the transaction safe point exists. Clients
# for older PDs read and write it there, and refuse to read data if they have not read it for about 100 s. Sources:
# client-go tikv/safepoint.go, PD pkg/utils/keypath.

VERSION = "8.5.8"
"""The version of PD and TiKV that this server reports. Clients choose protocol features by this version."""
_TXN_SAFE_POINT = b"/tidb/store/gcworker/saved_safe_point"


def member(pd: PdServer) -> pdpb.Member:
    """Return this PD as the only member."""
    return pdpb.Member(
        name=pd.config.name,
        member_id=pd.member_id,
        peer_urls=pd.config.peer_urls,
        client_urls=pd.config.client_urls,
        binary_version=f"v{VERSION}",
        git_hash="None",
    )


def add_member_routes(maker: RouteMaker, pd: PdServer) -> None:
    """Add GetMembers, and the calls of etcd that Go clients use."""

    # The request needs no cluster id, because clients learn the id from the response.
    @maker.unary("pdpb.PD/GetMembers", is_checked=False, needs_bootstrap=False)
    def get_members(request: pdpb.GetMembersRequest) -> pdpb.GetMembersResponse:
        one = member(pd)
        return pdpb.GetMembersResponse(members=[one], leader=one, etcd_leader=one)

    def header() -> etcdserverpb.ResponseHeader:
        return etcdserverpb.ResponseHeader(cluster_id=pd.cluster_id, member_id=pd.member_id, revision=1, raft_term=1)

    @maker.plain("etcdserverpb.KV/Range")
    def range_(request: etcdserverpb.RangeRequest) -> etcdserverpb.RangeResponse:
        safe_point = pd.gc_states.txn_safe_point
        response = etcdserverpb.RangeResponse(header=header())
        if safe_point and is_in_range(_TXN_SAFE_POINT, request.key, request.range_end):
            response.kvs.add(key=_TXN_SAFE_POINT, value=str(safe_point).encode(), mod_revision=1)
            response.count = 1
        return response

    @maker.plain("etcdserverpb.KV/Put", writes=True)
    def put(request: etcdserverpb.PutRequest) -> etcdserverpb.PutResponse:
        pd.overwrite_txn_safe_point(_safe_point_of(request))
        return etcdserverpb.PutResponse(header=header())

    @maker.plain("etcdserverpb.Cluster/MemberList")
    def member_list(request: etcdserverpb.MemberListRequest) -> etcdserverpb.MemberListResponse:
        one = etcdserverpb.Member(
            ID=pd.member_id, name=pd.config.name, peerURLs=pd.config.peer_urls, clientURLs=pd.config.client_urls
        )
        return etcdserverpb.MemberListResponse(header=header(), members=[one])


def _safe_point_of(put: etcdserverpb.PutRequest) -> int:
    """Return the safe point that a request writes. Raises RpcError for another key, or a value that is no timestamp."""
    if put.key != _TXN_SAFE_POINT:
        raise RpcError(Status.UNIMPLEMENTED, f"this PD's etcd only has the key {_TXN_SAFE_POINT.decode()}")
    if not (put.value.isdigit() and len(put.value) <= 20 and int(put.value) < 1 << 64):
        raise RpcError(Status.INVALID_ARGUMENT, "the safe point must be a decimal number of at most 64 bits")
    return int(put.value)
