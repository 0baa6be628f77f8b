"""The server's side of one connection: dispatches gRPC calls to routes.

`ServerConnection` is the protocol of an accepted transport. A route is `Unary` (a function, plain or async) or
`Streaming` (a factory of `StreamHandler`s). Plain handlers run inside `data_received`, and all their responses to one
chunk leave in one write. Async handlers run as tasks and are cancelled with their call.

Backpressure: a handler gets no further message while the socket is blocked, more than `max_queued_bytes` wait for the
client's windows, or more than `max_queued_bytes_per_stream` wait on that stream. Messages then stay with their call,
whose receive window stays closed. So a client that does not read its responses cannot fill the memory, and a slow
stream does not block the others. Incomplete messages may use `max_buffered_bytes` in total. `Http2Config` limits
streams, headers, frames and rates.

`shutdown` sends GOAWAY and lets calls finish until its deadline. If the client breaks the protocol, the server sends
GOAWAY and closes. One timer serves the deadlines of all calls (grpc-timeout).

An HTTP/1 client gets a 400 response, and a TLS handshake on a plaintext port a closed connection. Other requests that
are not gRPC get 405 or 415 (GET and HEAD get a page, if the server has `pages`), and unknown paths UNIMPLEMENTED. If a
handler raises anything but RpcError, the client gets INTERNAL without the exception's text, which might hold data.

Source: grpc, doc/PROTOCOL-HTTP2.md.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Final

from pytikv.rt.interface import Future, Runtime, Transport, wake
from pytikv.rt.timers import LazyTimer
from pytikv.wire import grpc
from pytikv.wire.config import Keepalive, ServerConfig
from pytikv.wire.diagnose import is_http1_request, is_tls_record
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.http2.connection import Connection, ConnectionHandler
from pytikv.wire.http2.frames import ErrorCode, ProtocolError, settings_frame
from pytikv.wire.http2.headers import Header
from pytikv.wire.http2.streams import Stream, StreamSink
from pytikv.wire.server_calls import (
    CallInfo,
    Page,
    PlainRequest,
    Route,
    ServerCall,
    ServerStream,
    StreamHandler,
    Streaming,
    Unary,
    UnaryServerCall,
)

__all__ = [
    "CallInfo",
    "Route",
    "ServerConfig",
    "ServerConnection",
    "ServerStream",
    "StreamHandler",
    "Streaming",
    "Unary",
]

_log = logging.getLogger("pytikv.wire.server")

_NOT_GRPC_TEXT: Final = b"This port speaks gRPC: POST with content-type application/grpc.\n"
_HTTP1_TEXT: Final = b"This port speaks gRPC (HTTP/2), not HTTP/1.\n"
_HTTP1_ANSWER: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s"
    % (len(_HTTP1_TEXT), _HTTP1_TEXT)
)
_PING: Final = b"pytikv\x00\x02"


class ServerConnection(ConnectionHandler):
    """Dispatches the gRPC calls of one connection to routes.

    Create an instance for each accepted connection, in the listener's event loop.
    `pages` responds to GET and HEAD for a path (with its query).
    """

    def __init__(
        self,
        rt: Runtime,
        routes: Mapping[bytes, Route],
        config: ServerConfig | None = None,
        *,
        pages: Callable[[bytes], Page] | None = None,
    ) -> None:
        self.rt = rt
        self.routes = routes
        self.config = config or ServerConfig()
        self.engine = Connection(client=False, handler=self, config=self.config.http2)
        self.transport: Transport | None = None
        self.peer = ""
        self.buffered_bytes = 0
        self._pages = pages
        self._started = False
        self._blocked = False
        self._receiving = False
        self._flush_queued = False
        self._closing = False
        # The order of a set depends on memory addresses, and simulations must be repeatable.
        self._timed: dict[ServerCall, float] = {}
        self._parked: dict[ServerCall, None] = {}
        self._timer = LazyTimer(rt, self._tick)
        self._keepalive = Keepalive(self.config.keepalive, self.config.keepalive_timeout, rt.now())
        self._drained: Future[None] | None = None

    # --- called by the transport ------------------------------------------------------------------------------------

    def connection_made(self, transport: Transport) -> None:
        """Wait for the client's first bytes."""
        self.transport = transport
        self.peer = transport.peer_name
        self._timer.want(self.rt.now() + self.config.handshake_timeout)

    def data_received(self, data: bytes) -> None:
        """Process received bytes and send the responses."""
        self._keepalive.heard = now = self.rt.now()
        self._receiving = True
        try:
            self.engine.receive_data(data, now)
        except ProtocolError as error:
            self._protocol_error(error)
            return
        finally:
            self._receiving = False
        if not self._started and self.engine.settings_seen:
            self._started = True
            self._start()
        if self._parked:
            self._release()
        self._write_out()

    def connection_lost(self, error: BaseException | None) -> None:
        """End all calls."""
        self.engine.closed = True
        self._timer.cancel()
        self._parked.clear()
        self._end_calls()
        self._check_drained()

    def writable(self) -> None:
        """Continue calls that waited for the socket."""
        self._blocked = False
        if self.transport is not None:
            self.transport.resume_reading()
        self._release()
        self._write_out()

    def _end_calls(self) -> None:
        self._closing = True
        for stream in list(self.engine.streams.values()):
            stream.sink.on_reset(ErrorCode.CANCEL, False, "the connection was lost")
        self.engine.streams.clear()

    def _start(self) -> None:
        # Our SETTINGS must be the first frame, before the responses to the first chunk.
        caused, self.engine.out = self.engine.out, []
        self.engine.start()
        self.engine.out += caused
        self._timer.want(self._keepalive.heard + self.config.keepalive)

    def _protocol_error(self, error: ProtocolError) -> None:
        transport = self.transport
        if transport is None:
            return
        if not self._started:
            self.engine.data_to_send()
            if is_http1_request(self.engine.rest):
                transport.write(_HTTP1_ANSWER)
            elif is_tls_record(self.engine.rest):
                # A frame shows the client that this port is plaintext. A silent end could also be a proxy's.
                transport.write(settings_frame({}))
        else:
            self._write_out()
        _log.info("%s broke the protocol: %s", self.peer, str(error))
        self._end_calls()
        if self._blocked:
            transport.abort()
        else:
            transport.close()

    # --- called by the engine ---------------------------------------------------------------------------------------

    def on_request(self, stream: Stream, headers: list[Header], end_stream: bool) -> StreamSink:
        """Find the route and create the call."""
        stream.auto_window = False
        method = content_type = path = encoding = b""
        timeout: bytes | None = None
        for name, value in headers:
            if name == b":method":
                method = value
            elif name == b":path":
                path = value
            elif name == b"content-type":
                content_type = value
            elif name == b"grpc-timeout":
                timeout = value
            elif name == b"grpc-encoding":
                encoding = value
        if method != b"POST" or not grpc.is_grpc_content_type(content_type):
            stream.auto_window = True
            page = self._plain_answer(stream, method, path)
            return PlainRequest(self, stream, page, end_stream=end_stream, with_body=method != b"HEAD")
        deadline = None
        if timeout is not None:
            try:
                deadline = self.rt.now() + grpc.parse_timeout(timeout)
            except ValueError as error:
                return self._refuse(stream, RpcError(Status.INTERNAL, str(error)))
        if encoding not in (b"", b"identity", b"gzip"):
            return self._refuse(stream, RpcError(Status.UNIMPLEMENTED, "unsupported grpc-encoding"))
        route = self.routes.get(path)
        if route is None:
            shown = path[:200].decode("ascii", "replace")
            return self._refuse(stream, RpcError(Status.UNIMPLEMENTED, f"unknown method {shown}"))
        info = CallInfo(path, headers, deadline)
        call: ServerCall
        if isinstance(route, Unary):
            call = UnaryServerCall(self, stream, info, encoding or b"identity", route.handler)
        else:
            call = ServerStream(self, stream, info, encoding or b"identity")
            call.open(route.factory)
            self.watch(call)
        if end_stream:
            call.on_half_close()
        return call

    def _plain_answer(self, stream: Stream, method: bytes, path: bytes) -> Page:
        """Respond to a request that is not gRPC from an HTTP endpoint, or with an explanation."""
        if self._pages is not None and method in (b"GET", b"HEAD"):
            if not self.may_work(stream):
                return Page(b"503", b"text/plain", b"read the other answers first\n")
            return self._pages(path)
        return Page(b"405" if method != b"POST" else b"415", b"text/plain", _NOT_GRPC_TEXT)

    def _refuse(self, stream: Stream, error: RpcError) -> StreamSink:
        call = ServerCall(self, stream, None, b"identity")
        call.finish_with(error)
        return call

    # --- called by calls --------------------------------------------------------------------------------------------

    def may_work(self, stream: Stream) -> bool:
        """Return whether the handler of the call on `stream` may get another message."""
        config = self.config
        return (
            not self._blocked
            and stream.queued_bytes <= config.max_queued_bytes_per_stream
            and self.engine.queued_bytes <= config.max_queued_bytes
        )

    def park(self, call: ServerCall) -> None:
        """Resume `call` when `may_work` allows it."""
        self._parked[call] = None

    def watch(self, call: ServerCall) -> None:
        """Watch the deadline of a running call."""
        if call.info is not None and call.info.deadline is not None:
            self._timed[call] = call.info.deadline
            self._timer.want(call.info.deadline)

    def call_done(self, call: ServerCall) -> None:
        """Remove a finished call."""
        self._timed.pop(call, None)
        self._parked.pop(call, None)
        if self._drained is not None:
            self._check_drained()

    def flush(self) -> None:
        """Send queued data at the end of the loop's turn."""
        if not self._receiving and not self._flush_queued:
            self._flush_queued = True
            self.rt.call_soon(self._flush_turn)

    def _flush_turn(self) -> None:
        self._flush_queued = False
        self._write_out()

    def _write_out(self) -> None:
        if self._drained is not None:
            self._check_drained()
        if self._blocked or self.transport is None or not self.engine.out:
            return
        if not self.transport.write(self.engine.data_to_send()):
            self._blocked = True
            self.transport.pause_reading()

    def _release(self) -> None:
        self._receiving = True
        try:
            for call in list(self._parked):
                if self._blocked or self.engine.queued_bytes > self.config.max_queued_bytes:
                    break
                if self.may_work(call.stream):
                    self._parked.pop(call, None)
                    call.resume()
        finally:
            self._receiving = False

    # --- timer and shutdown -----------------------------------------------------------------------------------------

    def _tick(self, now: float) -> float | None:
        if not self._started:
            if self.transport is not None:
                self.transport.abort()
            return None
        following = self._check_alive(now)
        for call, deadline in list(self._timed.items()):
            if deadline <= now:
                call.expire()
            else:
                following = min(following, deadline)
        self._write_out()
        return None if self._closing else following

    def _check_alive(self, now: float) -> float:
        keepalive = self._keepalive
        if keepalive.is_lost(now) and self.transport is not None:
            _log.info("%s did not answer a keepalive ping", self.peer)
            self._closing = True
            self.transport.abort()
        elif keepalive.must_ping(now):
            self.engine.ping(_PING)
        return keepalive.next_check

    async def shutdown(self, deadline: float) -> None:
        """Accept no more calls, let running calls finish until `deadline`, then close. Tells stream handlers."""
        transport = self.transport
        if transport is None or self._closing:
            return
        self._drained = self.rt.create_future()
        self.engine.goaway()
        for stream in list(self.engine.streams.values()):
            if isinstance(stream.sink, ServerStream):
                stream.sink.on_shutdown()
        self._write_out()
        try:
            await self.rt.wait(self._drained, deadline)
        except TimeoutError:
            _log.info("%s: the shutdown interrupted %d calls", self.peer, len(self.engine.streams))
        self._closing = True
        transport.close()

    def _check_drained(self) -> None:
        if not self.engine.streams:
            wake(self._drained)
