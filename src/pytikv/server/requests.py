"""Decode the requests to PD and to stores, and encode responses.

As in TiKV, a malformed request is INTERNAL, and another cluster's id INVALID_ARGUMENT. Both are RpcErrors, and nothing
was executed. Source: TiKV src/server/service/kv.rs.
"""

from collections.abc import Callable

from google.protobuf.message import DecodeError, Message

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import ServerStream, StreamHandler, Streaming


def decode[M: Message](message_type: type[M], data: bytes) -> M:
    """Decode a request. Raises RpcError."""
    try:
        return message_type.FromString(data)
    except DecodeError:
        name = message_type.DESCRIPTOR.name
        raise RpcError(Status.INTERNAL, f"the request is not a {name}", not_processed=True) from None


def encode(message: Message) -> bytes:
    """Serialize a response."""
    data: bytes = message.SerializeToString()
    return data


def check_cluster(cluster_id: int, context: kvrpcpb.Context) -> None:
    """Raise RpcError for a request to another cluster. Requests without a cluster id are accepted."""
    if context.cluster_id and context.cluster_id != cluster_id:
        text = "the cluster id of the request does not match the TiKV cluster"
        raise RpcError(Status.INVALID_ARGUMENT, text, not_processed=True)


def replying[M: Message](request_type: type[M], serve: Callable[[M], Message | None]) -> Streaming:
    """Return a route that serves each message of a stream at once, until the client half-closes it.

    `serve` returns the response, or None if there is none. It ends the call by raising RpcError.
    """
    return Streaming(lambda stream: _Replies(request_type, serve, stream))


class _Replies[M: Message](StreamHandler):
    def __init__(self, request_type: type[M], serve: Callable[[M], Message | None], stream: ServerStream) -> None:
        self._request_type = request_type
        self._serve = serve
        self._stream = stream

    def on_message(self, message: bytes) -> None:
        response = self._serve(decode(self._request_type, message))
        if response is not None:
            self._stream.send(encode(response))

    def on_half_close(self) -> None:
        self._stream.finish()
