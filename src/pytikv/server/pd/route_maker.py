"""Create the gRPC routes of PD from plain functions: decoding, checking the cluster id, and reporting errors.

PD reports an error in the header of a normal response, or as a failed call; `PdError` says which. All calls except
GetMembers and GetClusterInfo check the cluster id first. Source: PD server/grpc_service.go.
"""

import inspect
from collections.abc import Awaitable, Callable
from types import CodeType
from typing import Any, Final, get_type_hints

from google.protobuf.message import Message

from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.server import PdServer
from pytikv.server.requests import decode, replying
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Route, ServerStream, StreamHandler, Streaming, Unary

_Serve = Callable[[Any], Any]
_types_by_code: Final[dict[CodeType, dict[str, Any]]] = {}


def _message_types(serve: _Serve) -> dict[str, Any]:
    """Return the annotations of a function. Each server has its own closures, and evaluating them is slow."""
    if serve.__code__ not in _types_by_code:
        _types_by_code[serve.__code__] = get_type_hints(serve)
    return _types_by_code[serve.__code__]


def check_cluster(pd: PdServer, header: pdpb.RequestHeader) -> None:
    """Raise RpcError FAILED_PRECONDITION for a request to another cluster."""
    if header.cluster_id != pd.cluster_id:
        text = f"mismatch cluster id, need {pd.cluster_id} but got {header.cluster_id}"
        raise RpcError(Status.FAILED_PRECONDITION, text)


class RouteMaker:
    """Collects the routes of PD's port in `routes`. Methods are named ``package.Service/Method``.

    `unary`, `plain` and `replying` decorate a function that turns a request into a response. The annotations of its
    parameter `request` and of its result are the types of the messages. `writes`: the function writes to disk, so it
    runs in another thread.
    """

    def __init__(self, rt: Runtime, pd: PdServer) -> None:
        self._rt = rt
        self._pd = pd
        self.routes: dict[bytes, Route] = {}

    def unary(
        self, method: str, *, is_checked: bool = True, needs_bootstrap: bool = True, writes: bool = False
    ) -> Callable[[_Serve], None]:
        """Add a call whose response has a header. Its function may be a coroutine function."""

        def add(serve: _Serve) -> None:
            types = _message_types(serve)

            def answer(request: Message) -> bytes:
                try:
                    self._check_bootstrap(needs_bootstrap)
                    return self._pack(serve(request))
                except PdError as error:
                    return self._refuse(types["return"], error)

            async def answer_later(request: Message) -> bytes:
                try:
                    self._check_bootstrap(needs_bootstrap)
                    return self._pack(await serve(request))
                except PdError as error:
                    return self._refuse(types["return"], error)

            waits = inspect.iscoroutinefunction(serve)
            self._add(method, types["request"], answer_later if waits else answer, is_checked=is_checked, writes=writes)

        return add

    def plain(self, method: str, *, writes: bool = False) -> Callable[[_Serve], None]:
        """Add a call that does not use PD's headers: it needs no cluster id, and fails at every PdError."""

        def add(serve: Callable[[Any], Message]) -> None:
            def answer(request: Message) -> bytes:
                try:
                    return serve(request).SerializeToString()
                except PdError as error:
                    raise RpcError(Status.UNKNOWN, error.message) from None

            self._add(method, _message_types(serve)["request"], answer, is_checked=False, writes=writes)

        return add

    def stream(self, method: str, factory: Callable[[ServerStream], StreamHandler]) -> None:
        """Add a streaming call."""
        self.routes[f"/{method}".encode()] = Streaming(factory)

    def replying(self, method: str) -> Callable[[_Serve], None]:
        """Add a streaming call that responds to each message at once, until the client half-closes it."""

        def add(serve: _Serve) -> None:
            request_type = _message_types(serve)["request"]
            self.routes[f"/{method}".encode()] = replying(request_type, serve)

        return add

    def _add(self, method: str, request_type: type[Message], answer: _Serve, *, is_checked: bool, writes: bool) -> None:
        def handle(data: bytes, info: CallInfo) -> bytes | Awaitable[bytes]:
            request: Any = decode(request_type, data)
            if is_checked:
                check_cluster(self._pd, request.header)
            return self._rt.run_blocking(answer, request) if writes else answer(request)

        self.routes[f"/{method}".encode()] = Unary(handle)

    def _check_bootstrap(self, is_needed: bool) -> None:
        if is_needed and not self._pd.is_bootstrapped:
            raise PdError("cluster is not bootstrapped", type=pdpb.NOT_BOOTSTRAPPED)

    def _pack(self, response: Any) -> bytes:
        response.header.cluster_id = self._pd.cluster_id
        data: bytes = response.SerializeToString()
        return data

    def _refuse(self, response_type: Callable[[], Any], error: PdError) -> bytes:
        if error.type is None:
            raise RpcError(Status.UNKNOWN, error.message) from None
        response = response_type()
        response.header.error.type = error.type
        response.header.error.message = error.message
        return self._pack(response)
