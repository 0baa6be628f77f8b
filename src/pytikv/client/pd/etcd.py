"""Requests to PD's etcd, which listens on PD's port. Every member serves them, also a follower."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from google.protobuf.message import DecodeError, Message

from pytikv.client.pd.client import PdClient
from pytikv.proto import etcdserverpb_pb2 as etcd
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb

AnswerT = TypeVar("AnswerT")


class _Request:
    """Adapts an etcd request to `PdClient`, which sets a PD header; the header is not sent."""

    def __init__(self, message: Message) -> None:
        self.header = pdpb.RequestHeader()
        self.SerializeToString = message.SerializeToString


class _Answer(Generic[AnswerT]):
    """Adapts an etcd response to `PdClient`, which checks the cluster id; the id in etcd's header is not PD's."""

    def __init__(self, message: AnswerT) -> None:
        self.header = pdpb.ResponseHeader()
        self.message = message


async def call_etcd(pd: PdClient, method: str, request: Message, parse: Callable[[bytes], Any], deadline: float) -> Any:
    """Call a method of etcd's KV service, and return the parsed response. Raises like `PdClient`."""
    path = f"/etcdserverpb.KV/{method}"
    answer = await pd.call(path, _Request(request), lambda data: _Answer(parse(data)), deadline)
    return answer.message


async def read_range(pd: PdClient, key: str, deadline: float, *, end: str = "") -> Any:
    """Return a list with the pair of `key`, or with the first pair before `end`. It is empty if there is none."""
    request = etcd.RangeRequest(key=key.encode(), range_end=end.encode(), limit=1)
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
