"""PD's global configuration: items that TiDB, TiCDC and other programs share (`StoreGlobalConfig` and its relatives).

The items are `MetaValues` below ``/global/config/``. As in PD 8.5, other paths are refused, requests need no cluster
id, and an item is named by its whole path unless it was asked for by name. Source: PD server/grpc_service.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.meta_values import MAX_VALUE, Change
from pytikv.server.pd.value_watch import ValueWatch
from pytikv.server.requests import decode
from pytikv.wire.errors import RpcError, Status

_PATH: Final = b"/global/config/"
_END: Final = b"/global/config0"  # "0" comes after "/"


def add_global_config_routes(maker: RouteMaker, rt: Runtime, pd: PdServer) -> None:
    """Add the calls that store, load and watch items."""
    values = pd.values
    maker.stream("pdpb.PD/WatchGlobalConfig", lambda stream: _Watch(rt, pd, stream))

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


class _Watch(ValueWatch):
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
