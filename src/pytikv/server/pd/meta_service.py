"""The services that store and watch settings by key: meta_storagepb.MetaStorage and the global configuration.

Go clients with resource control read its configuration here, and cannot start without that configuration. TiKV and
these clients watch the settings of resource groups. As in PD, the cluster's id is not checked, errors are in the
header, pairs in responses have no revisions, and a deletion ignores the end of a range. Only the current revision can
be read, and keys cannot have a lease. Source: PD pkg/mcs/metastorage/server/grpc_service.go.
"""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Final

from pytikv.proto import meta_storagepb_pb2 as metastorage
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime, Task
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import MAX_VALUE, Change, Compacted, is_in_range
from pytikv.server.requests import decode
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import ServerStream, StreamHandler

# --- value watch ------------------------------------------------------------------------------------------------------
# A stream that follows the changes of `MetaValues`. Each service that offers a watch has its own messages.

_MAX_UNREAD: Final = 16 << 20


class ValueWatch(StreamHandler):
    """Sends the changes of a key or a range until the client or the server ends the call."""

    def __init__(self, rt: Runtime, pd: PdServer, stream: ServerStream) -> None:
        self._rt = rt
        self._pd = pd
        self._stream = stream
        self._task: Task[None] | None = None

    @abstractmethod
    def start(self, message: bytes) -> tuple[bytes, bytes, int]:
        """Decode the request. Return the key, the end of the range (b"": none) and the first revision (0: the next)."""

    @abstractmethod
    def answer(self, changes: Sequence[Change], revision: int) -> bytes:
        """Return the message for watched changes. `revision`: that of the last change of any key."""

    @abstractmethod
    def refusal(self, text: str, revision: int) -> bytes:
        """Return the message for a client that has missed changes."""

    def on_message(self, message: bytes) -> None:
        """Start to follow the changes. Later requests are ignored."""
        if self._task is None:
            self._task = self._rt.spawn(self._run(*self.start(message)), name="pd-watch")

    def on_cancel(self) -> None:
        """Stop following."""
        if self._task is not None:
            self._task.cancel()

    def on_shutdown(self) -> None:
        """End the call, after which clients connect again."""
        self.on_cancel()
        super().on_shutdown()

    async def _run(self, key: bytes, end: bytes, following: int) -> None:
        values, stream = self._pd.values, self._stream
        following = following or values.revision + 1
        while stream.waiting_bytes <= _MAX_UNREAD:
            changed, revision = values.next_change, values.revision
            try:
                changes = values.since(following) if following <= revision else []
            except Compacted:
                wanted = (
                    f"required watch revision: {following} is smaller than current compact/min revision {revision}."
                )
                stream.send(self.refusal(wanted, revision))
                stream.finish(Status.UNKNOWN, "etcdserver: mvcc: required revision has been compacted")
                return
            if changes:
                following = changes[-1].pair.mod_revision + 1
            watched = [change for change in changes if is_in_range(change.pair.key, key, end)]
            if watched:
                stream.send(self.answer(watched, following - 1))
            await self._rt.wait(changed, None)
        stream.finish(Status.RESOURCE_EXHAUSTED, "the client reads too slowly")


# --- meta service -----------------------------------------------------------------------------------------------------


def add_meta_routes(maker: RouteMaker, rt: Runtime, pd: PdServer) -> None:
    """Add the calls of the service."""
    values = pd.values
    maker.stream("meta_storagepb.MetaStorage/Watch", lambda stream: _SettingsWatch(rt, pd, stream))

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


class _SettingsWatch(ValueWatch):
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


# --- global config ----------------------------------------------------------------------------------------------------
# PD's global configuration: items that TiDB, TiCDC and other programs share (`StoreGlobalConfig` and its relatives).
#
# The items are `MetaValues` below ``/global/config/``. As in PD 8.5, other paths are refused, requests need no cluster
# id, and an item is named by its whole path unless it was asked for by name. Source: PD server/grpc_service.go.

_PATH: Final = b"/global/config/"
_END: Final = b"/global/config0"  # "0" comes after "/"


def add_global_config_routes(maker: RouteMaker, rt: Runtime, pd: PdServer) -> None:
    """Add the calls that store, load and watch items."""
    values = pd.values
    maker.stream("pdpb.PD/WatchGlobalConfig", lambda stream: _ConfigWatch(rt, pd, stream))

    @maker.plain("pdpb.PD/StoreGlobalConfig", writes=True)
    def store(request: pdpb.StoreGlobalConfigRequest) -> pdpb.StoreGlobalConfigResponse:
        _check_path(request.config_path)
        if request.ByteSize() > MAX_VALUE:
            raise RpcError(Status.INVALID_ARGUMENT, "etcdserver: request is too large")
        for item in request.changes:
            key = _PATH + item.name.encode()
            if item.kind == pdpb.DELETE:
                values.delete(key)
            else:
                values.put(key, item.value.encode() or item.payload)
        return pdpb.StoreGlobalConfigResponse()

    def one(name: str) -> pdpb.GlobalConfigItem:
        for pair in values.get(_PATH + name.encode()):
            return pdpb.GlobalConfigItem(name=name, payload=pair.value)
        error = pdpb.Error(type=pdpb.GLOBAL_CONFIG_NOT_FOUND, message=f"key {name} not found")
        return pdpb.GlobalConfigItem(name=name, error=error)

    @maker.plain("pdpb.PD/LoadGlobalConfig")
    def load(request: pdpb.LoadGlobalConfigRequest) -> pdpb.LoadGlobalConfigResponse:
        _check_path(request.config_path)
        if request.names:
            return pdpb.LoadGlobalConfigResponse(items=map(one, request.names))
        revision = values.revision
        items = [
            pdpb.GlobalConfigItem(name=pair.key.decode(errors="replace"), payload=pair.value)
            for pair in values.get(_PATH, _END)
        ]
        return pdpb.LoadGlobalConfigResponse(items=items, revision=revision)


def _check_path(path: str) -> None:
    if path and path.encode().rstrip(b"/") != _PATH[:-1]:
        raise RpcError(Status.INVALID_ARGUMENT, f'global config path "{path}" is not allowed')


class _ConfigWatch(ValueWatch):
    def start(self, message: bytes) -> tuple[bytes, bytes, int]:
        request = decode(pdpb.WatchGlobalConfigRequest, message)
        _check_path(request.config_path)
        return _PATH, _END, request.revision

    def answer(self, changes: Sequence[Change], revision: int) -> bytes:
        items = [_changed(change) for change in changes]
        return pdpb.WatchGlobalConfigResponse(changes=items, revision=revision).SerializeToString()

    def refusal(self, text: str, revision: int) -> bytes:
        header = pdpb.ResponseHeader(error=pdpb.Error(type=pdpb.DATA_COMPACTED, message=text))
        return pdpb.WatchGlobalConfigResponse(header=header).SerializeToString()


def _changed(change: Change) -> pdpb.GlobalConfigItem:
    """Return the item of a change. A deletion has the last value."""
    name = change.pair.key.decode(errors="replace")
    if change.pair.version:
        return pdpb.GlobalConfigItem(name=name, payload=change.pair.value)
    last = b"" if change.previous is None else change.previous.value
    return pdpb.GlobalConfigItem(name=name, payload=last, kind=pdpb.DELETE)
