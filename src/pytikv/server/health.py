"""gRPC's health service, for the ports of PD and the store.

The service ``""`` is the whole server; others are unknown. A watch returns the current status and stays open. The
status changes only when the server stops, which ends the call. A client that half-closes the stream continues to
listen. Source: grpc/grpc-proto grpc/health/v1/health.proto.
"""

from pytikv.proto import health_pb2 as health
from pytikv.server.requests import decode
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Route, ServerStream, StreamHandler, Streaming, Unary


def health_routes() -> dict[bytes, Route]:
    """Return the routes of the health service."""
    return {b"/grpc.health.v1.Health/Check": Unary(_check), b"/grpc.health.v1.Health/Watch": Streaming(_Watch)}


def _check(request: bytes, info: CallInfo) -> bytes:
    if decode(health.HealthCheckRequest, request).service:
        raise RpcError(Status.NOT_FOUND, "unknown service")
    return health.HealthCheckResponse(status=health.HealthCheckResponse.SERVING).SerializeToString()


class _Watch(StreamHandler):
    def __init__(self, stream: ServerStream) -> None:
        self._stream = stream

    def on_message(self, message: bytes) -> None:
        known = not decode(health.HealthCheckRequest, message).service
        status = health.HealthCheckResponse.SERVING if known else health.HealthCheckResponse.SERVICE_UNKNOWN
        self._stream.send(health.HealthCheckResponse(status=status).SerializeToString())
