"""PD's information about itself: its members, and the few etcd requests that Go clients of TiKV send to PD.

There is one member, which is the leader. Of the keys in PD's etcd, only the transaction safe point exists. Clients for
older PDs read and write it there, and refuse to read data if they have not read it for about 100 s.
Sources: client-go tikv/safepoint.go, PD pkg/utils/keypath.
"""

from __future__ import annotations

from pytikv.proto import etcdserverpb_pb2 as etcdserverpb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import is_in_range
from pytikv.wire.errors import RpcError, Status

VERSION = "9.0.0-beta.2"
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
