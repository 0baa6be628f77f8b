"""The routes of a server, the unary and streaming calls that run their handlers, and requests that are not gRPC."""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from pytikv.rt.interface import Task
from pytikv.wire import grpc
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.http2.headers import Header, encode_headers
from pytikv.wire.http2.streams import Stream, StreamSink
from pytikv.wire.server_call_base import CallInfo, ServerCall, ServerCallOwner

UnaryHandler = Callable[[bytes, CallInfo], "bytes | Awaitable[bytes]"]


@dataclasses.dataclass(frozen=True, slots=True)
class Unary:
    """A route with one request and one response. The handler returns bytes or an awaitable, or raises RpcError."""

    handler: UnaryHandler


class StreamHandler:
    """Base class for handlers of a streaming route. Methods may raise RpcError, which finishes the call.

    The connection's event loop calls them one at a time.
    """

    def on_message(self, message: bytes) -> None:
        """Process a message from the client."""

    def on_half_close(self) -> None:
        """The client will send no more messages. The handler must finish the call at some point."""

    def on_cancel(self) -> None:
        """The call ended early: reset, deadline exceeded, or connection lost. No other method is called after this."""

    def on_shutdown(self) -> None:
        """The server is shutting down: finish soon. By default the call ends at once with UNAVAILABLE."""
        raise RpcError(Status.UNAVAILABLE, "the server is shutting down")


@dataclasses.dataclass(frozen=True, slots=True)
class Streaming:
    """A streaming route. The factory creates the handler of a call, and may use its stream at once."""

    factory: Callable[[ServerStream], StreamHandler]


Route = Unary | Streaming


class UnaryServerCall(ServerCall):
    """A call of a `Unary` route."""

    __slots__ = ("_handler", "_is_started", "_request", "_task")

    info: CallInfo

    def __init__(
        self, owner: ServerCallOwner, stream: Stream, info: CallInfo, encoding: bytes, handler: UnaryHandler
    ) -> None:
        super().__init__(owner, stream, info, encoding)
        self._handler = handler
        self._request: bytes | None = None
        self._task: Task[Any] | None = None
        self._is_started = False

    def _message(self, message: bytes) -> None:
        if self._request is not None:
            self.finish_with(RpcError(Status.INTERNAL, "a unary call got more than one message"))
        else:
            self._request = message

    def _half_closed(self) -> None:
        request, self._request = self._request, None
        if request is None:
            raise RpcError(Status.INTERNAL, "a unary call got no message")
        if self.info.deadline is not None and self.info.deadline <= self.owner.rt.now():
            raise RpcError(Status.DEADLINE_EXCEEDED, "the deadline has passed")
        answer = self._handler(request, self.info)
        if isinstance(answer, bytes):
            self._answer(answer)
        else:
            self.owner.watch(self)
            self._task = self.owner.rt.spawn(self._run(answer), name="unary call")

    async def _run(self, answer: Awaitable[bytes]) -> None:
        self._is_started = True
        try:
            message = await answer
        except Exception as error:
            self._handler_failed(error)
        else:
            if not self.done:
                self._answer(message)
        finally:
            self._task = None

    def _answer(self, message: bytes) -> None:
        if len(message) > grpc.DEFAULT_MAX_MESSAGE_BYTES:
            text = f"the answer of {len(message)} bytes exceeds gRPC's limit"
            self.finish_with(RpcError(Status.RESOURCE_EXHAUSTED, text))
            return
        self.send_head()
        self.owner.engine.send_data(self.stream, grpc.message_frame(message))
        self.finish_with(None)

    def _cancelled(self) -> None:
        if self._task is None:
            return
        if self._is_started:
            self._task.cancel()
        else:
            # A task that is cancelled before its start never runs the handler's coroutine, nor its cleanup.
            self.owner.rt.call_soon(self._cancelled)


class ServerStream(ServerCall):
    """A call of a `Streaming` route, for its handler.

    A handler that sends a lot on its own initiative should pause while `waiting_bytes` is large.
    """

    __slots__ = ("_handler",)

    info: CallInfo

    def __init__(self, owner: ServerCallOwner, stream: Stream, info: CallInfo, encoding: bytes) -> None:
        super().__init__(owner, stream, info, encoding)
        self._handler = StreamHandler()

    @property
    def metadata(self) -> list[Header]:
        """The request's headers."""
        return self.info.metadata

    @property
    def waiting_bytes(self) -> int:
        """Bytes that handlers sent on the whole connection and that are not yet written to the socket."""
        return self.owner.engine.queued_bytes + self.owner.engine.unsent_bytes

    def open(self, factory: Callable[[ServerStream], StreamHandler]) -> None:
        """Create the handler and send the response's headers."""

        def make() -> None:
            self._handler = factory(self)

        self._guard(make)
        if not self.done:
            self.send_head()

    def send(self, message: bytes) -> None:
        """Send a message. No effect after the call has ended, of which `on_cancel` tells the handler."""
        if self.done:
            return
        if not self._head_sent:
            self.send_head()
        self.owner.engine.send_data(self.stream, grpc.message_frame(message))
        self.owner.flush()

    def finish(self, status: int = 0, message: str = "") -> None:
        """Finish the call with a status. No effect on a finished call."""
        self.finish_with(RpcError(status, message) if status else None)

    def on_shutdown(self) -> None:
        """Tell the handler that the server is shutting down."""
        if not self.done:
            self._guard(self._handler.on_shutdown)

    def _message(self, message: bytes) -> None:
        # `_guard` is not used, because this is the hot path.
        try:
            self._handler.on_message(message)
        except Exception as error:
            self._handler_failed(error)

    def _half_closed(self) -> None:
        self._handler.on_half_close()

    def _cancelled(self) -> None:
        self._guard(self._handler.on_cancel)


class Page(NamedTuple):
    """A plain HTTP response: the status in digits, the content type, the whole body."""

    status: bytes
    content_type: bytes
    body: bytes


class PlainRequest(StreamSink):
    """The sink of a request that is not gRPC. Responds from an HTTP endpoint when the request has ended."""

    __slots__ = ("_owner", "_page", "_stream", "_with_body")

    def __init__(
        self, owner: ServerCallOwner, stream: Stream, page: Page, *, end_stream: bool, with_body: bool
    ) -> None:
        self._owner = owner
        self._stream = stream
        self._page = page
        self._with_body = with_body
        if end_stream:
            self._answer()

    def _answer(self) -> None:
        page = self._page
        size = b"%d" % len(page.body)
        headers = ((b":status", page.status), (b"content-type", page.content_type), (b"content-length", size))
        has_body = self._with_body and bool(page.body)
        self._owner.engine.send_headers(self._stream, encode_headers(headers), end_stream=not has_body)
        if has_body:
            self._owner.engine.send_data(self._stream, page.body, end_stream=True)
        self._owner.flush()

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """Respond: trailers end the request."""
        self._answer()

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """Ignore the body, and respond after its end."""
        if end_stream:
            self._answer()
