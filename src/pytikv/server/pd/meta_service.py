"""The service meta_storagepb.MetaStorage: settings by key, and watches on them.

Go clients with resource control read its configuration here, and cannot start without that configuration. TiKV and
these clients watch the settings of resource groups. As in PD, the cluster's id is not checked, errors are in the
header, pairs in responses have no revisions, and a deletion ignores the end of a range. Only the current revision can
be read, and keys cannot have a lease. Source: PD pkg/mcs/metastorage/server/grpc_service.go.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from pytikv.proto import meta_storagepb_pb2 as metastorage
from pytikv.rt.interface import Runtime
from pytikv.server.pd.route_maker import M, decode
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import MAX_VALUE, Change, MetaValues
from pytikv.server.pd.value_watch import ValueWatch
from pytikv.wire.server import CallInfo, Route, ServerStream, Streaming, Unary

_SERVICE: Final = b"/meta_storagepb.MetaStorage/"
_NO_KEY: Final = "etcdserver: key is not provided"


class _Refused(Exception):
    """The error for the header."""


def meta_routes(rt: Runtime, pd: PdServer) -> dict[bytes, Route]:
    """Return the routes by path."""
    values = pd.values

    def get(request: metastorage.GetRequest) -> metastorage.GetResponse:
        if request.revision > values.revision:
            raise _Refused("etcdserver: mvcc: required revision is a future revision")
        if 0 < request.revision < values.revision:
            raise _Refused("etcdserver: mvcc: required revision has been compacted")
        found = values.get(request.key, request.range_end)
        shown = found[: request.limit] if request.limit > 0 else found
        return metastorage.GetResponse(kvs=map(_plain, shown), count=len(found), more=len(shown) < len(found))

    def put(request: metastorage.PutRequest) -> metastorage.PutResponse:
        if request.lease:
            raise _Refused("etcdserver: requested lease not found")
        if len(request.key) + len(request.value) > MAX_VALUE:
            raise _Refused("etcdserver: request is too large")
        previous = values.put(request.key, request.value)
        return metastorage.PutResponse(prev_kv=_plain(previous) if previous and request.prev_kv else None)

    def delete(request: metastorage.DeleteRequest) -> metastorage.DeleteResponse:
        previous = values.delete(request.key)
        return metastorage.DeleteResponse(prev_kvs=[_plain(previous)] if previous and request.prev_kv else [])

    def unary(
        request_type: type[M], response_type: Callable[[], Any], serve: Callable[[M], Any], *, writes: bool
    ) -> Unary:
        def answer(request: Any) -> bytes:
            try:
                if not request.key:
                    raise _Refused(_NO_KEY)
                response = serve(request)
            except _Refused as error:
                response = response_type()
                response.header.error.type = metastorage.UNKNOWN
                response.header.error.message = str(error)
            else:
                response.header.revision = values.revision
            response.header.cluster_id = pd.cluster_id
            data: bytes = response.SerializeToString()
            return data

        def handle(data: bytes, info: CallInfo) -> bytes | Awaitable[bytes]:
            request = decode(request_type, data)
            return rt.run_blocking(answer, request) if writes else answer(request)

        return Unary(handle)

    return {
        _SERVICE + b"Get": unary(metastorage.GetRequest, metastorage.GetResponse, get, writes=False),
        _SERVICE + b"Put": unary(metastorage.PutRequest, metastorage.PutResponse, put, writes=True),
        _SERVICE + b"Delete": unary(metastorage.DeleteRequest, metastorage.DeleteResponse, delete, writes=True),
        _SERVICE + b"Watch": Streaming(lambda stream: _Watch(rt, pd.cluster_id, values, stream)),
    }


def _plain(pair: metastorage.KeyValue) -> metastorage.KeyValue:
    return metastorage.KeyValue(key=pair.key, value=pair.value)


class _Watch(ValueWatch):
    def __init__(self, rt: Runtime, cluster_id: int, values: MetaValues, stream: ServerStream) -> None:
        super().__init__(rt, values, stream)
        self._cluster_id = cluster_id
        self._shows_previous = False

    def start(self, message: bytes) -> tuple[bytes, bytes, int]:
        request = decode(metastorage.WatchRequest, message)
        self._shows_previous = request.prev_kv
        return request.key, request.range_end, request.start_revision

    def answer(self, changes: Sequence[Change], revision: int) -> bytes:
        events = [_event(change, shows_previous=self._shows_previous) for change in changes]
        header = metastorage.ResponseHeader(cluster_id=self._cluster_id, revision=revision)
        return metastorage.WatchResponse(header=header, events=events).SerializeToString()

    def refusal(self, text: str, revision: int) -> bytes:
        error = metastorage.Error(type=metastorage.DATA_COMPACTED, message=text)
        header = metastorage.ResponseHeader(cluster_id=self._cluster_id, revision=revision, error=error)
        return metastorage.WatchResponse(header=header, compact_revision=revision).SerializeToString()


def _event(change: Change, *, shows_previous: bool) -> metastorage.Event:
    kind = metastorage.Event.PUT if change.pair.version else metastorage.Event.DELETE
    previous = _plain(change.previous) if change.previous and shows_previous else None
    return metastorage.Event(type=kind, kv=change.pair, prev_kv=previous)
