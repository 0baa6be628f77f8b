"""The connection below a client's channel: transport, HTTP/2 engine, keepalive, and the end.

It connects once and never again. `usable` says whether new calls may start; running calls go on as long as the peer
allows. After GOAWAY, calls that the peer will not process fail as not processed, the others go on, and the connection
closes itself after the last call.

After `authorize`, new streams carry the new credential. A BatchCommands stream opened with an older credential is
*retired*: it still receives responses, but new commands use another stream.

A connection on which a request got no response ends with a reset. After a normal close, the kernel would deliver the
request when a cut link returns, and a write that was repeated meanwhile would then overwrite later ones.

An event loop reads nothing while it is stopped or blocked, and the server closes a connection whose PING gets no
response. A write to that connection would have an unknown outcome. So call `catch_up` before you rely on `usable`.

Nothing waits for the peer's acknowledgement of our SETTINGS, and only `waits_for_settings` for its own.
"""

import math
from collections import deque
from typing import Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import RECHECK_AFTER_S, Future, Runtime, Transport, wake
from pytikv.rt.timers import LazyTimer
from pytikv.rt.tls import TlsContext
from pytikv.wire import grpc
from pytikv.wire.batch_commands import BatchStream
from pytikv.wire.calls import Call, UnaryCall, without_window_updates
from pytikv.wire.config import ChannelConfig, Keepalive
from pytikv.wire.diagnose import explain_connect_error, may_be_http2, tls_alert, what_speaks
from pytikv.wire.errors import ConnectFailed, ConnectionLost, RpcError, Status
from pytikv.wire.http2.connection import Connection, ConnectionHandler
from pytikv.wire.http2.frames import PROBE_BYTES, ErrorCode, ProtocolError
from pytikv.wire.http2.streams import Stream, StreamSink
from pytikv.wire.progress import Progress
from pytikv.wire.request_headers import Metadata, RequestHeaders

_PONG_MARK: Final = b"pytikv\x00\x01"
_CATCH_UP_TURNS: Final = 10
"""A connection's end reaches us within so many turns of the loop. A long response may keep input coming for longer."""


class ClientConnection(ConnectionHandler):
    """One client connection with its HTTP/2 engine and keepalive. `ClientChannel` adds the calls.

    `address` appears in errors and as `:authority`. `idle_since`: when the channel was last active. `used_at`: when a
    call last started. `opened_at`: when this object was created.
    """

    def __init__(self, rt: Runtime, *, address: str, config: ChannelConfig | None = None) -> None:
        self.rt = rt
        self.address = address
        self.config = config or ChannelConfig()
        self.engine = Connection(client=True, handler=self, config=self.config.http2)
        self.transport: Transport | None = None
        self.progress = Progress()
        self.goaway: tuple[int, str] | None = None
        self.usable = False
        """Whether new calls may start."""
        self._exclusive = rt.exclusive_connections
        self._error: ConnectionLost | None = None
        self._greeted: Future[None] | None = None
        self._secure = False
        self._blocked = False
        self._flush_queued = False
        self._receiving = False
        self._batch: BatchStream | None = None
        self._retired: list[BatchStream] = []
        # The order of a set depends on memory addresses, and simulations must be repeatable.
        self._calls: dict[Call, None] = {}
        self._waiting: deque[tuple[UnaryCall, bytes, bytes]] = deque()
        self._headers = RequestHeaders(address, self.config.token_without_tls, self.config.locate)
        self._timer = LazyTimer(rt, self._tick)
        self._keepalive = Keepalive(self.config.keepalive, self.config.keepalive_timeout, rt.now())
        self.used_at = self.opened_at = self._checked_at = rt.now()
        self._is_doubtful = False
        """On an exclusive runtime: whether the last call got no response and nothing has arrived since."""
        self.has_timed_out = False
        """Whether any request has ever timed out."""

    # --- life -------------------------------------------------------------------------------------------------------

    async def connect(self, host: str, port: int, deadline: float, tls: TlsContext | None = None) -> None:
        """Connect and send the preface.

        Raises ConnectFailed, which names the address, the cause and the remedy.
        """
        self._secure = self._headers.is_secure = tls is not None
        # TiKV's SETTINGS may arrive before `rt.connect` returns, and the preface must precede their acknowledgement.
        self.engine.start()
        try:
            transport = await self.rt.connect(host, port, self, deadline=deadline, tls=tls)
        except (OSError, EOFError) as error:
            self._break_cycles()
            pass_interrupt()
            raise explain_connect_error(self.address, error, self._secure) from error
        self.transport = transport
        self._check_not_ended()
        if tls is not None and transport.alpn != "h2":
            self.abort("the server did not select HTTP/2")
            text = f"{self.address}: the server did not select HTTP/2 in the TLS handshake (ALPN h2)"
            raise ConnectFailed(text, reason="protocol")
        self.usable = True
        self._write_out()
        if self.config.waits_for_settings and not self.engine.settings_seen:
            await self._wait_for_settings(deadline)

    async def _wait_for_settings(self, deadline: float) -> None:
        """Wait for the server's first frame. Raises ConnectFailed."""
        greeted = self._greeted = self.rt.create_future()
        try:
            await self.rt.wait(greeted, deadline, self.transport)
        except TimeoutError:
            self.abort("the server did not respond")
            pass_interrupt()
            text = f"{self.address}: the connection was accepted, but the server did not respond in time"
            raise ConnectFailed(text, reason="timeout") from None
        except BaseException:
            self.abort("the call that opened the connection was cancelled")
            raise
        self._check_not_ended()

    def _check_not_ended(self) -> None:
        """Raise ConnectFailed if the new connection has already ended. An end without a reason counts as a refusal."""
        if (error := self._error) is not None:
            raise ConnectFailed(error.details, reason=error.reason if isinstance(error, ConnectFailed) else "refused")

    @property
    def in_flight(self) -> int:
        """The number of unfinished calls and commands for which a caller waits."""
        batch = self._batch
        count = len(self._calls)
        if batch is not None:
            count += len(batch.pending) - batch.posted - batch.batches
        for old in self._retired:
            count += len(old.pending) - old.posted - old.batches
        return count

    @property
    def heard_at(self) -> float:
        """When data last arrived, by `rt.now()`. On an exclusive runtime, small responses may not count."""
        return self._keepalive.heard

    @property
    def idle_since(self) -> float:
        """When a call last started or data last arrived, by `rt.now()`."""
        return max(self.used_at, self._keepalive.heard)

    def is_behind(self) -> bool:
        """Return True if `usable` may be outdated, because the event loop has not read all that has arrived.

        Only a connection that was unused for `RECHECK_AFTER_S` is polled, so a busy one makes no system call.
        """
        now = self.rt.now()
        # Recent input proves nothing, because the loop reads a last PING one turn before the connection's end.
        is_recent = now - max(self.used_at, self._checked_at) <= RECHECK_AFTER_S
        if not is_recent and self.usable and self.transport is not None and self.rt.has_unread_input(self.transport):
            return True
        self._checked_at = now
        return False

    async def catch_up(self) -> None:
        """Let the event loop read what has arrived while the connection was unused, such as GOAWAY or its end."""
        for _ in range(_CATCH_UP_TURNS):
            if not self.is_behind():
                return
            await self.rt.sleep(0)

    async def close(self) -> None:
        """Close the connection. Calls in flight fail. Idempotent."""
        transport = self.transport
        if transport is None or self._error is not None:
            return
        if self.has_timed_out:
            self.abort("the channel was closed")
            return
        self.engine.goaway()
        self._write_out()
        self._end(ConnectionLost(f"{self.address}: the channel was closed"))
        transport.close()

    def abort(self, reason: str) -> None:
        """Drop the connection at once. Calls in flight fail with `reason`. Idempotent."""
        has_unanswered = self.has_timed_out or self.in_flight > 0
        self._end(ConnectionLost(f"{self.address}: {reason}"))
        if self.transport is None:
            return
        if has_unanswered:
            self.transport.discard()
        else:
            self.transport.abort()

    def _on_timeout(self, began: float) -> None:
        """Note that a request has had no response since `began`. Its caller may repeat it on another connection."""
        self.has_timed_out = True
        if self._exclusive and self.rt.now() - max(began, self._keepalive.heard) >= self.config.given_up_after:
            self.abort("another request got no response: the server or the network is down")

    def authorize(self, metadata: Metadata) -> None:
        """Send `metadata` (an ``authorization`` entry, or nothing) with each new stream from now on."""
        if metadata == self._headers.authorization:
            return
        self._headers.authorization = metadata
        batch, self._batch = self._batch, None
        if batch is not None and not batch.closed:
            batch.flush()
            self._retired.append(batch)
        self._end_retired()

    def _end_retired(self) -> None:
        """Close the retired streams that have no pending commands."""
        waiting = [old for old in self._retired if old.pending and not old.closed]
        for old in self._retired:
            if not old.pending and not old.closed and self._error is None:
                old.end()
                self.flush()
        self._retired = waiting

    # --- streams ----------------------------------------------------------------------------------------------------

    def _begin(self, call: UnaryCall, block: bytes, data: bytes) -> None:
        call.stream = self._open_stream(call, block)
        self.engine.send_data(call.stream, data, end_stream=True)
        self.flush()

    def _open_stream(self, call: StreamSink, block: bytes) -> Stream:
        stream = self.engine.open_stream(call, block)
        self.usable = not self.engine.exhausted()
        return stream

    def _begin_waiting(self) -> None:
        while self._waiting and self.engine.can_open():
            call, block, data = self._waiting.popleft()
            if not call.done:
                self._begin(call, block, data)

    def _purge_waiting(self) -> bool:
        """Drop the calls that gave up waiting. Return whether there is room now."""
        self._waiting = deque(entry for entry in self._waiting if not entry[0].done)
        return len(self._waiting) < self.config.max_in_flight

    # --- called by calls --------------------------------------------------------------------------------------------

    def _check_usable(self) -> Transport:
        """Return the transport. Raises ConnectionLost if no call can start."""
        if self._error is not None:
            raise ConnectionLost(self._error.details, not_processed=True)
        if self.transport is None:
            raise ConnectionLost(f"{self.address}: not connected", not_processed=True)
        if self.engine.exhausted():
            raise ConnectionLost(f"{self.address}: the connection accepts no new calls", not_processed=True)
        return self.transport

    def check_room(self) -> None:
        """Raise RpcError RESOURCE_EXHAUSTED if more than `max_queued_bytes` wait to be sent."""
        if self.engine.queued_bytes + self.engine.unsent_bytes > self.config.max_queued_bytes:
            text = f"{self.address}: more than {self.config.max_queued_bytes} bytes wait to be sent"
            raise RpcError(Status.RESOURCE_EXHAUSTED, text, not_processed=True)

    def send_now(self, stream: Stream, message: bytes) -> bool:
        """Write a message at once.

        Return False if the message must wait for other messages or a window.
        """
        engine, transport, size = self.engine, self.transport, len(message) + 5
        if (
            self._blocked
            or transport is None
            or engine.out
            or engine.closed
            or stream.queue
            or size > stream.send_window
            or size > engine.send_window
            or size > engine.peer_max_frame_size
        ):
            return False
        stream.send_window -= size
        engine.send_window -= size
        self._blocked = not transport.write(grpc.DATA_FRAME.pack(size << 8, 0, stream.id, 0, size - 5) + message)
        return True

    def call_done(self, call: Call) -> None:
        """Remove a finished call and start a call that waits for a stream."""
        self._calls.pop(call, None)
        if self._waiting:
            self._begin_waiting()
        if self.goaway is not None and not self._receiving:
            self._close_if_drained()

    def flush(self) -> None:
        """Send queued data: now on an exclusive runtime, otherwise at the end of the loop's turn."""
        if self._exclusive:
            if not self._receiving:
                self._write_out()
        elif not self._flush_queued:
            self._flush_soon()

    def _flush_soon(self) -> None:
        """Send queued data at the end of the loop's turn."""
        try:
            self.rt.call_soon(self._flush_turn)
        except RuntimeError:
            self.rt.check_loop()
            raise
        self._flush_queued = True

    def _flush_turn(self) -> None:
        self._flush_queued = False
        batch = self._batch
        if batch is not None and batch.queued:
            batch.flush()
        self._write_out()

    def _write_out(self) -> None:
        if not self._blocked and self.transport is not None:
            data = self.engine.data_to_send()
            if data and not self.transport.write(data):
                self._blocked = True

    def on_full(self) -> None:
        """Write nothing more until the transport calls `writable`."""
        self._blocked = True

    # --- called by the transport ------------------------------------------------------------------------------------

    def connection_made(self, transport: Transport) -> None:
        """Store the transport."""
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        """Process received bytes."""
        if self._batch is not None:
            data = without_window_updates(self.engine, self._batch.stream, data)
            if self._batch.receive_short(data):
                if not self._exclusive or self._is_doubtful:
                    self._keepalive.heard = self.rt.now()
                    self._is_doubtful = False
                return
        now = self.rt.now()
        if self.engine.rest or (self._batch is not None and self._batch.deframer.buffered):
            self.progress.note_receiving(self._keepalive.heard, now)
        self._keepalive.heard = now
        self._is_doubtful = False
        self._receiving = True
        try:
            self.engine.receive_data(data, now)
        except ProtocolError as error:
            self._protocol_error(error, data)
            return
        finally:
            self._receiving = False
        if self.engine.out:
            self._write_out()
        if self.goaway is not None:
            self._close_if_drained()

    def connection_lost(self, error: BaseException | None) -> None:
        """Fail all calls with the reason."""
        if not self.engine.settings_seen:
            self._end(self._early_end(error))
        elif error is not None:
            self._end(ConnectionLost(f"{self.address}: the connection broke: {error or type(error).__name__}"))
        else:
            self._end(ConnectionLost(f"{self.address}: the server closed the connection"))
        self._break_cycles()

    def _break_cycles(self) -> None:
        """Let a connection that has ended be freed at once, and not by the cycle collector."""
        self.engine.detach()
        self._timer.close()
        self._batch, self._retired = None, []

    def _early_end(self, error: BaseException | None) -> ConnectionLost:
        """Explain why the connection ended before the server's first frame."""
        if not may_be_http2(self.engine.rest):
            return ConnectFailed(f"{self.address}: {what_speaks(self.engine.rest, self._secure)}", reason="protocol")
        # In TLS 1.3, the server checks the client's certificate after the handshake.
        if alert := tls_alert(error):
            text = f"{self.address}: the server rejected this client: {alert}; check the options cert and key"
            return ConnectFailed(text, reason="tls")
        return ConnectionLost(f"{self.address}: {what_speaks(b'', self._secure)}")

    def writable(self) -> None:
        """Send what waited for the transport."""
        self._blocked = False
        self._write_out()

    def _protocol_error(self, error: ProtocolError, data: bytes) -> None:
        self._write_out()
        if self.engine.settings_seen:
            self._end(ConnectionLost(f"{self.address}: the server broke the protocol: {error}"))
        else:
            # The server does not speak HTTP/2.
            reason = what_speaks(self.engine.rest + data, self._secure)
            self._end(ConnectFailed(f"{self.address}: {reason}", reason="protocol"))
        if self.transport is not None:
            self.transport.close()

    def _end(self, error: ConnectionLost) -> None:
        """Fail all calls with `error`; those never sent are marked as not processed."""
        if self._error is not None:
            return
        self._error = error
        self.usable = False
        self.engine.closed = True
        wake(self._greeted)
        self._timer.cancel()
        self._waiting.clear()
        for batch in (*self._retired, self._batch):
            if batch is not None:
                batch.fail_all(error)
        for call in list(self._calls):
            if isinstance(error, ConnectFailed):
                call.fail(ConnectFailed(error.details, reason=error.reason))
            else:
                call.fail(ConnectionLost(error.details, not_processed=call.stream is None))

    # --- called by the engine ---------------------------------------------------------------------------------------

    def on_goaway(self, last_stream_id: int, code: int, debug: bytes) -> None:
        """Fail the calls that wait for a stream: the server accepts no more."""
        self.goaway = (code, debug[:256].decode("utf-8", "replace"))
        self.usable = False
        waiting, self._waiting = self._waiting, deque()
        text = f"{self.address}: the server is shutting down ({ErrorCode.name_of(code)})"
        for call, _, _ in waiting:
            call.fail(ConnectionLost(text, not_processed=True))

    def on_large_update(self, stream: Stream, increment: int) -> None:
        """Record the progress of sending."""
        unread = self.engine.peer_stream_window - stream.send_window + stream.queued_bytes
        self.progress.note_update(self._keepalive.heard, stream.id, increment, unread)

    def on_probe_answered(self, unread: int) -> None:
        """Record the progress of sending."""
        self.progress.note_update(self._keepalive.heard, 0, PROBE_BYTES, unread)

    def on_settings(self) -> None:
        """Start waiting calls: the server may allow more streams now."""
        wake(self._greeted)
        self._begin_waiting()

    def _close_if_drained(self) -> None:
        if not self.in_flight and self._error is None and self.transport is not None:
            self._end(ConnectionLost(f"{self.address}: the server shut down the connection", not_processed=True))
            self.transport.close()

    # --- time -------------------------------------------------------------------------------------------------------

    def expire_at(self, deadline: float) -> None:
        """On a shared runtime, call `expire` of all calls at `deadline` or earlier."""
        if deadline < self._timer.when:
            self._arm(deadline)

    def _arm(self, deadline: float) -> None:
        now = self.rt.now()
        is_first = self._timer.when == math.inf  # nothing was in flight
        self._timer.want(min(deadline, self._keepalive.resume(now) if is_first else now + self.config.keepalive))

    def _tick(self, now: float) -> float | None:
        following = [batch.expire(now) for batch in (self._batch, *self._retired) if batch is not None]
        self._end_retired()
        for call in list(self._calls):
            if isinstance(call, UnaryCall) and call.deadline is not None and call.deadline <= now:
                call.deadline = call.moved_deadline()
            if call.deadline is not None and call.deadline <= now:
                text = f"{self.address}: no answer within the deadline"
                call.fail(RpcError(Status.DEADLINE_EXCEEDED, text, not_processed=call.stream is None))
            else:
                following.append(call.expire(now))
        if self.in_flight and self._error is None:
            following.append(self._check_alive(now))
        if self._error is not None:
            return None
        return min((at for at in following if at is not None), default=None)

    def _check_alive(self, now: float) -> float:
        """Ping a silent server, or drop the connection if the last ping got no response. Return when to check again."""
        keepalive = self._keepalive
        if keepalive.is_lost(now):
            self.abort("the server did not answer a keepalive ping: it or the network is down")
        elif keepalive.must_ping(now):
            self.engine.ping(_PONG_MARK)
            self._write_out()
        return keepalive.next_check
