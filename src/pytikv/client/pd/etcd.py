"""Requests to PD's etcd, which listens on PD's port. Every member serves them, also a follower."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from google.protobuf.message import DecodeError, Message

from pytikv.client.pd.client import PdClient
from pytikv.proto import etcdserverpb_pb2 as etcd
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb


async def call_etcd(pd: PdClient, method: str, request: Message, parse: Callable[[bytes], Any], deadline: float) -> Any:
    """Call a method of etcd's KV service, and return the parsed response. Raises like `PdClient`."""

    # `PdClient` sets and checks PD's headers. etcd has another cluster id, so both messages get headers of no effect.
    def with_header(data: bytes) -> Any:
        return SimpleNamespace(header=pdpb.ResponseHeader(), message=parse(data))

    wrapped = SimpleNamespace(header=pdpb.RequestHeader(), SerializeToString=request.SerializeToString)
    answer = await pd.call(f"/etcdserverpb.KV/{method}", wrapped, with_header, deadline)
    return answer.message


async def read_range(pd: PdClient, key: str, deadline: float, *, end: str = "", limit: int = 1) -> Any:
    """Return a list with the pair of `key`, or with the first `limit` pairs (0: all) before `end`. It may be empty."""
    request = etcd.RangeRequest(key=key.encode(), range_end=end.encode(), limit=limit)
    return (await call_etcd(pd, "Range", request, etcd.RangeResponse.FromString, deadline)).kvs


async def stored_keyspace(pd: PdClient, name: str, deadline: float) -> keyspacepb.KeyspaceMeta | None:
    """Return a keyspace as PD has stored it, or None. Source of the keys: pd pkg/utils/keypath."""
    root = f"/pd/{pd.cluster_id}/keyspaces"
    ids = await read_range(pd, f"{root}/id/{name}", deadline)
    if not ids or not ids[0].value.isdigit():
        return None
    metas = await read_range(pd, f"{root}/meta/{int(ids[0].value):08d}", deadline)
    try:
        keyspace = keyspacepb.KeyspaceMeta.FromString(metas[0].value if metas else b"")
    except DecodeError:
        return None
    return keyspace if keyspace.name == name else None
