"""PD's information about itself: its members, and the few etcd requests that Go clients of TiKV send to PD.

There is one member, which is the leader. Of the keys in PD's etcd, only the transaction safe point exists. Clients for
older PDs read and write it there, and refuse to read data if they have not read it for about 100 s.
Sources: client-go tikv/safepoint.go, PD pkg/utils/keypath.
"""

from __future__ import annotations

from collections.abc import Awaitable

from pytikv.proto import etcdserverpb_pb2 as etcdserverpb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.route_maker import decode
from pytikv.server.pd.server import PdServer
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Route, Unary

VERSION = "9.0.0-beta.2"
"""The version of PD and TiKV that this server reports. Clients choose protocol features by this version."""
_TXN_SAFE_POINT = b"/tidb/store/gcworker/saved_safe_point"
_UNBOUNDED = b"\0"


def member(pd: PdServer) -> pdpb.Member:
    """Return this PD as the only member."""
    return pdpb.Member(
        name=pd.config.name,
        member_id=pd.member_id,
        peer_urls=pd.config.peer_urls,
        client_urls=pd.config.client_urls,
        deploy_path="",
        binary_version=f"v{VERSION}",
        git_hash="None",
    )


def members(pd: PdServer) -> pdpb.GetMembersResponse:
    """Return the response to GetMembers.

    The request needs no cluster id, because clients learn the id from this response.
    """
    one = member(pd)
    header = pdpb.ResponseHeader(cluster_id=pd.cluster_id)
    return pdpb.GetMembersResponse(header=header, members=[one], leader=one, etcd_leader=one)


def etcd_routes(rt: Runtime, pd: PdServer) -> dict[bytes, Route]:
    """Return the etcd routes that Go clients use."""

    def header() -> etcdserverpb.ResponseHeader:
        return etcdserverpb.ResponseHeader(cluster_id=pd.cluster_id, member_id=pd.member_id, revision=1, raft_term=1)

    def range_(request: bytes, info: CallInfo) -> bytes:
        wanted, safe_point = etcdserverpb.RangeRequest.FromString(request), pd.gc_states.txn_safe_point
        response = etcdserverpb.RangeResponse(header=header())
        if safe_point and _is_in_range(_TXN_SAFE_POINT, wanted):
            response.kvs.add(key=_TXN_SAFE_POINT, value=str(safe_point).encode(), mod_revision=1)
            response.count = 1
        return response.SerializeToString()

    def save(safe_point: int) -> bytes:
        pd.overwrite_txn_safe_point(safe_point)
        return etcdserverpb.PutResponse(header=header()).SerializeToString()

    def put(request: bytes, info: CallInfo) -> Awaitable[bytes]:
        return rt.run_blocking(save, _safe_point_of(decode(etcdserverpb.PutRequest, request)))

    def member_list(request: bytes, info: CallInfo) -> bytes:
        one = etcdserverpb.Member(
            ID=pd.member_id, name=pd.config.name, peerURLs=pd.config.peer_urls, clientURLs=pd.config.client_urls
        )
        return etcdserverpb.MemberListResponse(header=header(), members=[one]).SerializeToString()

    return {
        b"/etcdserverpb.KV/Range": Unary(range_),
        b"/etcdserverpb.KV/Put": Unary(put),
        b"/etcdserverpb.Cluster/MemberList": Unary(member_list),
    }


def _safe_point_of(put: etcdserverpb.PutRequest) -> int:
    """Return the safe point that a request writes. Raises RpcError for another key, or a value that is no timestamp."""
    if put.key != _TXN_SAFE_POINT:
        raise RpcError(Status.UNIMPLEMENTED, f"this PD's etcd only has the key {_TXN_SAFE_POINT.decode()}")
    if not (put.value.isdigit() and len(put.value) <= 20 and int(put.value) < 1 << 64):
        raise RpcError(Status.INVALID_ARGUMENT, "the safe point must be a decimal number of at most 64 bits")
    return int(put.value)


def _is_in_range(key: bytes, wanted: etcdserverpb.RangeRequest) -> bool:
    if not wanted.range_end:
        return key == wanted.key
    return wanted.key <= key and (wanted.range_end == _UNBOUNDED or key < wanted.range_end)
