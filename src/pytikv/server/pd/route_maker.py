"""Create the gRPC routes of PD from plain functions: decoding, checking the cluster id, and reporting errors.

PD reports an error in the header of a normal response, or as a failed call; `PdError` says which. All calls except
GetMembers and GetClusterInfo check the cluster id first. Source: PD server/grpc_service.go.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from google.protobuf.message import DecodeError, Message

from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.server import PdServer
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Unary

M = TypeVar("M", bound=Message)
R = TypeVar("R", bound=Message)


def decode(message_type: type[M], data: bytes) -> M:
    """Decode a request. Raises RpcError INTERNAL if it is malformed, as gRPC servers do."""
    try:
        return message_type.FromString(data)
    except DecodeError:
        raise RpcError(Status.INTERNAL, f"the request is not a {message_type.DESCRIPTOR.name}") from None


def check_cluster(pd: PdServer, header: pdpb.RequestHeader) -> None:
    """Raise RpcError FAILED_PRECONDITION for a request to another cluster."""
    if header.cluster_id != pd.cluster_id:
        text = f"mismatch cluster id, need {pd.cluster_id} but got {header.cluster_id}"
        raise RpcError(Status.FAILED_PRECONDITION, text)


class RouteMaker:
    """Creates unary routes from functions that turn a request message into a response message."""

    def __init__(self, rt: Runtime, pd: PdServer) -> None:
        self._rt = rt
        self._pd = pd

    def unary(
        self,
        request_type: type[M],
        response_type: type[R],
        serve: Callable[[M], R],
        *,
        is_checked: bool = True,
        needs_bootstrap: bool = True,
        writes: bool = False,
    ) -> Unary:
        """Return a route. `writes`: `serve` writes to disk, so it runs in another thread."""

        def answer(request: M) -> bytes:
            try:
                self._check_bootstrap(needs_bootstrap)
                return self._pack(serve(request))
            except PdError as error:
                return self._refuse(response_type, error)

        def handle(data: bytes, info: CallInfo) -> bytes | Awaitable[bytes]:
            request: Any = decode(request_type, data)
            if is_checked:
                check_cluster(self._pd, request.header)
            return self._rt.run_blocking(answer, request) if writes else answer(request)

        return Unary(handle)

    def waiting(
        self, request_type: type[M], response_type: type[R], serve: Callable[[M], Coroutine[Any, Any, R]]
    ) -> Unary:
        """Return a route whose function waits for other events."""

        async def answer(request: M) -> bytes:
            try:
                self._check_bootstrap(True)
                return self._pack(await serve(request))
            except PdError as error:
                return self._refuse(response_type, error)

        def handle(data: bytes, info: CallInfo) -> Awaitable[bytes]:
            request: Any = decode(request_type, data)
            check_cluster(self._pd, request.header)
            return answer(request)

        return Unary(handle)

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
