"""The routes of a server, the unary and streaming calls that run their handlers, and requests that are not gRPC."""

import contextlib
import dataclasses
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, NamedTuple, Protocol

from pytikv.rt.interface import Runtime, Task
from pytikv.wire import grpc
from pytikv.wire.config import ServerConfig
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.http2.connection import Connection
from pytikv.wire.http2.frames import ErrorCode, StreamError
from pytikv.wire.http2.headers import Header, encode_headers
from pytikv.wire.http2.streams import State, Stream, StreamSink

# --- server call base -------------------------------------------------------------------------------------------------
# What all calls of a server share: the engine's sink that reads a request, and sends headers and trailers.
#
# A call receives messages (`on_data`) and the client's end (`on_half_close`). It finishes exactly once: with a
# response, an error (`finish_with`), the client's reset, or its deadline (`expire`). After that it sends nothing and
# calls no handler. While too much of its output waits, it keeps messages in `_kept` and leaves the stream's window
# closed, until `resume`.
#
# If the client has not ended its side when the call finishes, RST_STREAM(NO_ERROR) follows the trailers.

_log = logging.getLogger("pytikv.wire.server")

_HEAD: Final = (
    (b":status", b"200"),
    (b"content-type", b"application/grpc"),
    (b"grpc-accept-encoding", b"identity,gzip"),
)
_HEAD_BLOCK: Final = encode_headers(_HEAD)
_MESSAGE_COST: Final = 64
"""Overhead of a kept message, so that the limit also applies to many empty messages."""
_OK_BLOCK: Final = encode_headers(((b"grpc-status", b"0"),))


@dataclasses.dataclass(frozen=True, slots=True)
class CallInfo:
    """Facts about a call: the path, the request's headers, and the deadline by `rt.now()`."""

    path: bytes
    metadata: list[Header]
    deadline: float | None


class ServerCallOwner(Protocol):
    """The methods of a connection that its calls use."""

    rt: Runtime
    engine: Connection
    config: ServerConfig
    buffered_bytes: int

    def may_work(self, stream: Stream) -> bool:
        """Return whether the handler of the call on `stream` may get another message."""
        ...

    def park(self, call: ServerCall) -> None:
        """Resume `call` when `may_work` allows it."""

    def watch(self, call: ServerCall) -> None:
        """Watch the deadline of a running call."""

    def call_done(self, call: ServerCall) -> None:
        """Remove a finished call."""

    def flush(self) -> None:
        """Send queued data at the end of the loop's turn."""


class ServerCall(StreamSink):
    """Base class of calls. Used itself for a call that was refused at once, which ignores messages."""

    __slots__ = (
        "_deframer",
        "_ended",
        "_head_sent",
        "_held",
        "_kept",
        "_uncredited",
        "done",
        "info",
        "owner",
        "stream",
    )

    def __init__(self, owner: ServerCallOwner, stream: Stream, info: CallInfo | None, encoding: bytes) -> None:
        self.owner = owner
        self.stream = stream
        self.info = info
        self.done = False
        self._deframer = grpc.Deframer(owner.config.max_message_bytes, encoding)
        self._held = 0
        self._uncredited = 0
        self._kept: deque[bytes] = deque()
        self._ended = False
        self._head_sent = False

    # --- for subclasses ---------------------------------------------------------------------------------------------

    def _message(self, message: bytes) -> None:
        """Process a message."""

    def _half_closed(self) -> None:
        """The client has ended its side, and all its messages have been processed."""

    def _cancelled(self) -> None:
        """The client or the deadline ended the call."""

    # --- input ------------------------------------------------------------------------------------------------------

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """Treat a client's trailers, which gRPC does not use, as its end."""
        self.on_half_close()

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """Process a DATA payload."""
        if self.done:
            return
        self._ended = end_stream
        try:
            messages = self._deframer.feed(data)
        except RpcError as error:
            self.finish_with(error)
            return
        self._take(messages)
        self._uncredited += len(data)
        self._settle()
        if end_stream:
            self._check_end()

    def on_half_close(self) -> None:
        """The client will send no more messages."""
        self._ended = True
        self._check_end()

    def _check_end(self) -> None:
        if self.done or self._kept:
            return
        if not self.owner.may_work(self.stream):
            self.owner.park(self)
        elif self._deframer.buffered:
            self.finish_with(RpcError(Status.INTERNAL, "the request ended inside a message"))
        else:
            self._guard(self._half_closed)

    def resume(self) -> None:
        """Process the kept messages."""
        kept, self._kept = self._kept, deque()
        self._take(kept)
        self._settle()
        if self._ended:
            self._check_end()

    def _take(self, messages: Iterable[bytes]) -> None:
        owner = self.owner
        for message in messages:
            if self.done:
                return
            if self._kept or not owner.may_work(self.stream):
                self._kept.append(message)
            else:
                self._message(message)

    def _settle(self) -> None:
        """Reopen the stream's window, or park the call. Updates the count of buffered bytes."""
        owner = self.owner
        if self.done:
            return
        if self._deframer.buffered or self._kept or self._held:
            held = self._deframer.buffered + sum(map(len, self._kept)) + _MESSAGE_COST * len(self._kept)
            owner.buffered_bytes += held - self._held
            grown = held > self._held
            self._held = held
            if grown and owner.buffered_bytes > owner.config.max_buffered_bytes:
                text = "unfinished requests on this connection exceed the limit for buffered data"
                self.finish_with(RpcError(Status.RESOURCE_EXHAUSTED, text))
                return
        if self._kept:
            owner.park(self)
        else:
            owner.engine.consume(self.stream, self._uncredited)
            self._uncredited = 0

    def _guard(self, step: Callable[[], None]) -> None:
        """Run a method of the handler. An exception finishes the call."""
        try:
            step()
        except Exception as error:
            self._handler_failed(error)

    def _handler_failed(self, error: Exception) -> None:
        """Finish the call with the handler's RpcError, or with INTERNAL after any other exception."""
        if isinstance(error, RpcError):
            self.finish_with(error)
            return
        path = self.info.path.decode("ascii", "replace") if self.info is not None else ""
        # Do not log the exception's text: it may quote keys or values.
        _log.error("a handler of %s failed: %s", path, type(error).__name__, exc_info=_log.isEnabledFor(logging.DEBUG))
        self.finish_with(RpcError(Status.INTERNAL, f"internal error ({type(error).__name__})"))

    # --- output -----------------------------------------------------------------------------------------------------

    def send_head(self) -> None:
        """Send the response's headers, unless already sent."""
        if not self._head_sent:
            self._head_sent = True
            self.owner.engine.send_headers(self.stream, _HEAD_BLOCK)

    def finish_with(self, error: RpcError | None) -> None:
        """Finish the call with an error, or with OK for None. No effect on a finished call."""
        if self.done:
            return
        if error is None:
            block = _OK_BLOCK
        else:
            text = grpc.encode_grpc_message(error.details[:2048])
            block = encode_headers(((b"grpc-status", b"%d" % error.status), (b"grpc-message", text)))
        if not self._head_sent:
            block = _HEAD_BLOCK + block
        # The connection or the stream may be gone.
        with contextlib.suppress(StreamError):
            self.owner.engine.send_headers(self.stream, block, end_stream=True)
        self._done()

    def _done(self) -> None:
        self.done = True
        self._kept.clear()
        owner = self.owner
        owner.buffered_bytes -= self._held
        self._held = 0
        stream = self.stream
        if stream.state is State.HALF_CLOSED_LOCAL:
            owner.engine.reset(stream, ErrorCode.NO_ERROR)
        owner.flush()
        owner.call_done(self)

    def on_reset(self, code: int, not_processed: bool, reason: str) -> None:
        """End the call: the client cancelled it or is gone."""
        if not self.done:
            self._done()
            self._cancelled()

    def on_drained(self) -> None:
        """Reset the stream of a finished call that the client has not ended."""
        if self.done and self.stream.state is State.HALF_CLOSED_LOCAL:
            self.owner.engine.reset(self.stream, ErrorCode.NO_ERROR)

    def expire(self) -> None:
        """Fail the call with DEADLINE_EXCEEDED."""
        if not self.done:
            self.finish_with(RpcError(Status.DEADLINE_EXCEEDED, "the deadline has passed"))
            self._cancelled()


# --- server calls -----------------------------------------------------------------------------------------------------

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
