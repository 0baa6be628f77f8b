"""The service meta_storagepb.MetaStorage: settings by key, and watches on them.

Go clients with resource control read its configuration here, and cannot start without that configuration. TiKV and
these clients watch the settings of resource groups. As in PD, the cluster's id is not checked, errors are in the
header, pairs in responses have no revisions, and a deletion ignores the end of a range. Only the current revision can
be read, and keys cannot have a lease. Source: PD pkg/mcs/metastorage/server/grpc_service.go.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.proto import meta_storagepb_pb2 as metastorage
from pytikv.rt.interface import Runtime
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import MAX_VALUE, Change
from pytikv.server.pd.value_watch import ValueWatch
from pytikv.server.requests import decode


def add_meta_routes(maker: RouteMaker, rt: Runtime, pd: PdServer) -> None:
    """Add the calls of the service."""
    values = pd.values
    maker.stream("meta_storagepb.MetaStorage/Watch", lambda stream: _Watch(rt, pd, stream))

    def header() -> metastorage.ResponseHeader:
        return metastorage.ResponseHeader(revision=values.revision)

    @maker.unary("meta_storagepb.MetaStorage/Get", is_checked=False, needs_bootstrap=False)
    def get(request: metastorage.GetRequest) -> metastorage.GetResponse:
        _check_key(request.key)
        if request.revision > values.revision:
            raise _refused("mvcc: required revision is a future revision")
        if 0 < request.revision < values.revision:
            raise _refused("mvcc: required revision has been compacted")
        found = values.get(request.key, request.range_end)
        shown = found[: request.limit] if request.limit > 0 else found
        has_more = len(shown) < len(found)
        return metastorage.GetResponse(header=header(), kvs=map(_plain, shown), count=len(found), more=has_more)

    @maker.unary("meta_storagepb.MetaStorage/Put", is_checked=False, needs_bootstrap=False, writes=True)
    def put(request: metastorage.PutRequest) -> metastorage.PutResponse:
        _check_key(request.key)
        if request.lease:
            raise _refused("requested lease not found")
        if len(request.key) + len(request.value) > MAX_VALUE:
            raise _refused("request is too large")
        old = values.put(request.key, request.value)
        return metastorage.PutResponse(header=header(), prev_kv=_plain(old) if old and request.prev_kv else None)

    @maker.unary("meta_storagepb.MetaStorage/Delete", is_checked=False, needs_bootstrap=False, writes=True)
    def delete(request: metastorage.DeleteRequest) -> metastorage.DeleteResponse:
        _check_key(request.key)
        old = values.delete(request.key)
        return metastorage.DeleteResponse(header=header(), prev_kvs=[_plain(old)] if old and request.prev_kv else [])


def _refused(text: str) -> PdError:
    return PdError(f"etcdserver: {text}", type=metastorage.UNKNOWN)


def _check_key(key: bytes) -> None:
    if not key:
        raise _refused("key is not provided")


def _plain(pair: metastorage.KeyValue) -> metastorage.KeyValue:
    return metastorage.KeyValue(key=pair.key, value=pair.value)


class _Watch(ValueWatch):
    _shows_previous = False

    def start(self, message: bytes) -> tuple[bytes, bytes, int]:
        request = decode(metastorage.WatchRequest, message)
        self._shows_previous = request.prev_kv
        return request.key, request.range_end, request.start_revision

    def answer(self, changes: Sequence[Change], revision: int) -> bytes:
        events = [_event(change, shows_previous=self._shows_previous) for change in changes]
        header = metastorage.ResponseHeader(cluster_id=self._pd.cluster_id, revision=revision)
        return metastorage.WatchResponse(header=header, events=events).SerializeToString()

    def refusal(self, text: str, revision: int) -> bytes:
        error = metastorage.Error(type=metastorage.DATA_COMPACTED, message=text)
        header = metastorage.ResponseHeader(cluster_id=self._pd.cluster_id, revision=revision, error=error)
        return metastorage.WatchResponse(header=header, compact_revision=revision).SerializeToString()


def _event(change: Change, *, shows_previous: bool) -> metastorage.Event:
    kind = metastorage.Event.PUT if change.pair.version else metastorage.Event.DELETE
    previous = _plain(change.previous) if change.previous and shows_previous else None
    return metastorage.Event(type=kind, kv=change.pair, prev_kv=previous)
