"""The engine of one HTTP/2 connection, client or server: bytes in, calls on sinks out. No socket, clock or thread.

The owner passes received bytes to `receive_data(data, now)`. Events of a stream go to the stream's sink, events of the
connection to the `handler`. Methods queue frames, and the owner sends what `data_to_send()` returns. `now` is any clock
that does not go back; only the rate limits use it.

Errors: if the peer breaks a rule of the connection, the engine queues a GOAWAY, raises ProtocolError, becomes `closed`
and ignores further input. The owner then sends what is queued, closes the transport, and tells the sinks left in
`streams`. If the peer breaks a rule of one stream, the engine resets that stream and tells its sink. A wrong call by
this side raises StreamError and changes nothing.

This side's SETTINGS apply from the first byte and need no acknowledgement, because a real TiKV sends none until it next
writes. PUSH_PROMISE is refused; PRIORITY and unknown frames are ignored. The receive window of the connection reopens
as data arrives, that of a stream as data arrives or, with `auto_window` False, as the owner calls `consume`; both when
half of the window is used. Late frames on streams that this side has reset are dropped.

`Http2Config` limits what the peer sends. Frames that cost the peer little are counted, and too many of them end the
connection.

`out` holds frames that may be sent now, in order. DATA without a window waits in its stream's queue until WINDOW_UPDATE
or SETTINGS open the window; streams take turns, frame by frame. Headers and trailers never overtake queued DATA of
their stream. The engine never refuses to queue: owners check `unsent_bytes` (in `out`) and `queued_bytes` (waiting for
a window) and pause.

Invariants: a stream is in `_blocked` exactly while it has a queue or a queued end; `queued_bytes` is the sum over
them; a stream leaves `streams` when its state becomes CLOSED.

Source: RFC 9113 sections 3.4, 5.1, 5.2, 6; CVE-2019-9512 ... 9518, CVE-2023-44487, CVE-2024-27316, CVE-2025-8671.
"""

from collections.abc import Callable
from typing import Final

from pytikv.wire.http2 import frames
from pytikv.wire.http2.frames import (
    HEADER,
    Bucket,
    ErrorCode,
    Flag,
    FrameType,
    Http2Config,
    ProtocolError,
    Setting,
    StreamError,
)
from pytikv.wire.http2.headers import (
    Header,
    HeaderDecoder,
    content_length,
    plain_fields_problem,
    request_problem,
    response_problem,
)
from pytikv.wire.http2.streams import MAY_RECEIVE, MAY_SEND, NO_SINK, State, Stream, StreamSink

_PROBE_PING: Final = b"pytikv\x00\x02"
_BANDWIDTH_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The PING with which a server in Go, such as PD, finds out whether to enlarge its windows. It has no timeout.

Once it is acknowledged, the server sends another one for the next request. A prompt acknowledgement would therefore
cost each timestamp a further write, and wake up both sides once more. So a client acknowledges it when the server next
updates the connection's window, which takes long only if the client sends little.

Source: grpc-go, internal/transport/bdp_estimator.go.
"""


class ConnectionHandler:
    """Receives the events of the whole connection. Called from `receive_data`; must not raise.

    An event is ignored unless a subclass handles it.
    """

    def on_request(self, stream: Stream, headers: list[Header], end_stream: bool) -> StreamSink:
        """Server: a request arrived. Return the sink of its stream. The owner may respond at once."""
        raise AssertionError("a client received a request")

    def on_goaway(self, last_stream_id: int, code: int, debug: bytes) -> None:
        """The peer accepts no more streams. The sinks of streams that the peer will not process were informed."""

    def on_pong(self, opaque: bytes) -> None:
        """The peer acknowledged a `ping`."""

    def on_large_update(self, stream: Stream, increment: int) -> None:
        """The peer has read much of a stream. Its window has not grown yet."""

    def on_probe_answered(self, unread: int) -> None:
        """The peer has read another `PROBE_BYTES`, of about `unread` bytes that were sent or queued."""

    def on_settings(self) -> None:
        """The peer's SETTINGS arrived. `max_streams` may have changed."""


class Connection:
    """The state of one HTTP/2 connection, for a client or a server. It does no I/O.

    `max_streams` (client): how many streams the peer allows. `highest_id`: the highest stream id of the peer so far.
    `block_stream`: the stream whose header block is incomplete, or 0.
    """

    def __init__(self, *, client: bool, handler: ConnectionHandler, config: Http2Config | None = None) -> None:
        config = config or Http2Config()
        self.config = config
        self.streams: dict[int, Stream] = {}
        self.out: list[bytes | memoryview] = []
        self.unsent_bytes = 0
        self.queued_bytes = 0
        self.send_window = frames.DEFAULT_WINDOW
        self.peer_max_frame_size = frames.DEFAULT_MAX_FRAME_SIZE
        self.peer_stream_window = frames.DEFAULT_WINDOW
        self.closed = False
        self._blocked: dict[int, Stream] = {}
        self._unsent_replies = 0
        self._reset_ids: dict[int, None] = {}
        self._block_prefix = b""
        self._sends_probes = client and config.sends_probes
        self._unprobed_bytes = 0
        self._unanswered_probes = 0

        self.client = client
        self.handler = handler
        self.highest_id = 0
        self.next_id = 1
        self.settings_seen = False
        self.goaway_sent: int | None = None
        self.goaway_received: int | None = None
        self.recv_left = config.connection_window
        self.recv_low = config.connection_window // 2
        self._cheap = Bucket(config.cheap_frames_burst, config.cheap_frames_per_second)
        self._resets = Bucket(config.resets_burst, config.resets_per_second)
        self._recv_left_then = self.recv_left
        self._now = 0.0

        self._decoder = HeaderDecoder(config.max_header_list_size)
        self.block_stream = 0
        self._block_end_stream = False
        self._block: list[bytes] = []

        self.max_streams = config.assumed_max_streams
        self.rest = b""
        self._owes_pong = False
        self._preface_left = b"" if client else frames.PREFACE
        self._handlers: dict[int, Callable[[bytes, int, int], None]] = {
            FrameType.HEADERS: self._on_headers,
            FrameType.PRIORITY: self._on_priority,
            FrameType.RST_STREAM: self._on_rst_stream,
            FrameType.SETTINGS: self._on_settings,
            FrameType.PUSH_PROMISE: self._on_push_promise,
            FrameType.PING: self._on_ping,
            FrameType.GOAWAY: self._on_goaway,
            FrameType.WINDOW_UPDATE: self._on_window_update,
            FrameType.CONTINUATION: self._on_continuation,
        }

    # --- methods for the owner --------------------------------------------------------------------------------------

    def detach(self) -> None:
        """Drop the references that form cycles, so that a connection that has ended is freed with its buffers."""
        self.handler = ConnectionHandler()
        self._handlers = {}
        for stream in self.streams.values():
            stream.sink = NO_SINK

    def start(self) -> None:
        """Queue the preface and SETTINGS. Requests may follow at once."""
        config = self.config
        settings = {
            Setting.INITIAL_WINDOW_SIZE: config.stream_window,
            Setting.MAX_FRAME_SIZE: config.max_frame_size,
            Setting.MAX_HEADER_LIST_SIZE: config.max_header_list_size,
        }
        if self.client:
            self.out.append(frames.PREFACE)
            settings[Setting.ENABLE_PUSH] = 0
        else:
            settings[Setting.MAX_CONCURRENT_STREAMS] = config.max_concurrent_streams
        self.out.append(frames.settings_frame(settings))
        more = config.connection_window - frames.DEFAULT_WINDOW
        if more:
            self.out.append(frames.window_update_frame(0, more))

    def can_open(self) -> bool:
        """Client: return whether `open_stream` would work now."""
        return len(self.streams) < self.max_streams and not self.exhausted()

    def exhausted(self) -> bool:
        """Client: return whether this connection can never open a stream again."""
        gone = self.goaway_received is not None or self.goaway_sent is not None
        return self.closed or gone or self.next_id > frames.MAX_STREAM_ID

    def open_stream(self, sink: StreamSink, block: bytes, end_stream: bool = False) -> Stream:
        """Client: open a stream with a request's encoded headers. Raises StreamError unless `can_open()`."""
        if not self.can_open():
            raise StreamError(ErrorCode.REFUSED_STREAM, "the connection accepts no new stream now")
        stream = Stream(self.next_id, sink, self.peer_stream_window, self.config.stream_window)
        self.next_id += 2
        self.streams[stream.id] = stream
        self._put_headers(stream, block, end_stream)
        return stream

    def ping(self, opaque: bytes) -> None:
        """Queue a PING with eight bytes, which the response will repeat."""
        self.out.append(frames.ping_frame(opaque))

    def goaway(self, code: ErrorCode = ErrorCode.NO_ERROR, debug: bytes = b"") -> None:
        """Tell the peer that its streams above `highest_id` will not be processed. Open streams go on."""
        if self.goaway_sent is None and not self.closed:
            self.goaway_sent = self.highest_id
            self.out.append(frames.goaway_frame(self.highest_id, code, debug))

    def data_to_send(self) -> bytes:
        """Return all frames that may be sent now, and remove them."""
        out = self.out
        if not out:
            return b""
        data = b"".join(out)
        out.clear()
        self.unsent_bytes = 0
        self._unsent_replies = 0
        return data

    # --- headers and data -----------------------------------------------------------------------------------------

    def send_headers(self, stream: Stream, block: bytes, end_stream: bool = False) -> None:
        """Send an encoded header block (`headers.encode_headers`) of a response, or trailers with `end_stream`.

        Raises StreamError if the stream cannot send any more.
        """
        self._check_may_send(stream)
        if stream.queue:
            if not end_stream:
                raise StreamError(ErrorCode.INTERNAL_ERROR, "headers after data without END_STREAM")
            stream.end_queued = block
            return
        self._put_headers(stream, block, end_stream)

    def send_data(self, stream: Stream, data: bytes, end_stream: bool = False) -> None:
        """Send `data` as far as the windows allow and queue the rest. Raises StreamError like `send_headers`."""
        self._check_may_send(stream)
        size = len(data)
        fits = size <= stream.send_window and size <= self.send_window and size <= self.peer_max_frame_size
        # A window may be negative after SETTINGS. An empty frame needs none.
        if not stream.queue and (fits or not size):
            if end_stream:
                self._sent_end(stream)
            elif not size:
                return
            stream.send_window -= size
            self.send_window -= size
            self.unsent_bytes += size
            self.out.append(frames.data_frame(stream.id, data, end_stream))
            return
        if size:
            stream.queue.append(memoryview(data))
            stream.queued_bytes += size
            self.queued_bytes += size
        if end_stream:
            stream.end_queued = True
        self._blocked[stream.id] = stream
        self._pump(stream)

    def reset(self, stream: Stream, code: ErrorCode) -> None:
        """End the stream at once with RST_STREAM, without telling its sink. No effect on a closed stream."""
        if stream.state is State.CLOSED:
            return
        self._close(stream)
        self._put_reset(stream.id, code)

    def _check_may_send(self, stream: Stream) -> None:
        if stream.state not in MAY_SEND or stream.end_queued or self.closed:
            raise StreamError(ErrorCode.STREAM_CLOSED, f"stream {stream.id} cannot send: it is {stream.state.name}")

    def _put_headers(self, stream: Stream, block: bytes, end_stream: bool) -> None:
        if end_stream:
            self._sent_end(stream)
        if self._block_prefix:
            block = self._block_prefix + block
            self._block_prefix = b""
        data = frames.headers_frames(stream.id, block, end_stream, self.peer_max_frame_size)
        self.unsent_bytes += len(data)
        self.out.append(data)

    def _put_reset(self, stream_id: int, code: int) -> None:
        self.out.append(frames.rst_stream_frame(stream_id, code))
        remembered = self._reset_ids
        if len(remembered) >= self.config.remembered_resets:
            del remembered[next(iter(remembered))]
        remembered[stream_id] = None

    def _sent_end(self, stream: Stream) -> None:
        if stream.state is State.OPEN:
            stream.state = State.HALF_CLOSED_LOCAL
        else:
            self._close(stream)

    def _close(self, stream: Stream) -> None:
        stream.state = State.CLOSED
        self.streams.pop(stream.id, None)
        if self._blocked.pop(stream.id, None) is not None:
            self.queued_bytes -= stream.queued_bytes
            stream.queued_bytes = 0
            stream.queue.clear()

    # --- data that waits for a window -------------------------------------------------------------------------------

    def _pump(self, stream: Stream) -> None:
        while self._pump_frame(stream):
            pass

    def _pump_all(self) -> None:
        turn = list(self._blocked.values())
        while turn and self.send_window > 0:
            turn = [stream for stream in turn if self._pump_frame(stream)]

    def _pump_frame(self, stream: Stream) -> bool:
        """Send one frame of the stream's queue. Return False if the stream can send nothing more now."""
        if not stream.queue:
            return False
        room = min(stream.send_window, self.send_window, self.peer_max_frame_size)
        if room <= 0:
            return False
        chunk = stream.queue[0]
        if len(chunk) > room:
            stream.queue[0] = chunk[room:]
            chunk = chunk[:room]
        else:
            stream.queue.popleft()
        size = len(chunk)
        stream.send_window -= size
        self.send_window -= size
        stream.queued_bytes -= size
        self.queued_bytes -= size
        self.unsent_bytes += size
        last = not stream.queue
        flags = Flag.END_STREAM if last and stream.end_queued is True else 0
        self.out.append(frames.frame_header(size, FrameType.DATA, flags, stream.id))
        self.out.append(chunk)
        if last:
            self._unprobed_bytes = 0
            self._drained(stream)
        elif self._sends_probes:
            self._probe(size)
        return not last

    def _probe(self, sent_bytes: int) -> None:
        self._unprobed_bytes += sent_bytes
        if self._unprobed_bytes >= frames.PROBE_BYTES:
            self._unprobed_bytes -= frames.PROBE_BYTES
            self._unanswered_probes += 1
            self.ping(_PROBE_PING)

    def _drained(self, stream: Stream) -> None:
        self._blocked.pop(stream.id, None)
        end = stream.end_queued
        stream.end_queued = False
        if isinstance(end, bytes):
            self._put_headers(stream, end, True)
        elif end:
            self._sent_end(stream)
        if stream.state is not State.CLOSED:
            stream.sink.on_drained()

    # --- input ------------------------------------------------------------------------------------------------------

    def receive_data(self, data: bytes, now: float) -> None:
        """Process received bytes, in chunks of any size. On ProtocolError a GOAWAY is queued and `closed` is True."""
        if self.closed:
            return
        self._now = now
        try:
            self._receive(data)
        except ProtocolError as error:
            self.closed = True
            self.out.append(frames.goaway_frame(self.highest_id, error.code, error.reason.encode()))
            raise

    def _receive(self, data: bytes) -> None:
        if self.rest:
            data = self.rest + data
            self.rest = b""
        if self._preface_left:
            data = self._take_preface(data)
        pos = 0
        end = len(data)
        while end - pos >= 9:
            high, low, kind, flags, stream_id = HEADER.unpack_from(data, pos)
            size = high << 8 | low
            stream_id &= 0x7FFFFFFF
            stop = pos + 9 + size
            if size > self.config.max_frame_size or not self.settings_seen:
                self._check_frame(size, kind, flags, stream_id)
            if stop > end:
                break
            if self.block_stream and (kind != FrameType.CONTINUATION or stream_id != self.block_stream):
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "another frame inside a header block")
            if kind == 0:
                self._on_data(data, pos + 9, stop, flags, stream_id)
            else:
                handler = self._handlers.get(kind)
                if handler is not None:
                    handler(data[pos + 9 : stop], flags, stream_id)
                else:
                    self._take_cheap()
            if self.closed:
                return
            pos = stop
        if pos < end:
            self.rest = data[pos:] if pos else data

    def _take_preface(self, data: bytes) -> bytes:
        wanted = self._preface_left
        have = min(len(data), len(wanted))
        if data[:have] != wanted[:have]:
            self.rest = data[:64]
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "the peer did not send the HTTP/2 preface")
        self._preface_left = wanted[have:]
        return data[have:]

    def _check_frame(self, size: int, kind: int, flags: int, stream_id: int) -> None:
        if not self.settings_seen and (kind != FrameType.SETTINGS or flags & Flag.ACK or stream_id or size > 16_384):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "the peer's first frame is not SETTINGS")
        if size > self.config.max_frame_size:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, f"a frame of {size} bytes exceeds the limit")

    # --- frames without headers or data -------------------------------------------------------------------------------

    def _on_priority(self, payload: bytes, _flags: int, stream_id: int) -> None:
        if not stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if len(payload) != 5:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY with a wrong size")
        frames.check_dependency(payload, stream_id)
        self._take_cheap()

    def _on_rst_stream(self, payload: bytes, _flags: int, stream_id: int) -> None:
        if len(payload) != 4:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM with a wrong size")
        if self._is_idle(stream_id):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"RST_STREAM on stream {stream_id}, which is idle")
        stream = self.streams.get(stream_id)
        if stream is None:
            self._take_cheap()
            return
        code = frames.U32.unpack(payload)[0]
        self._close(stream)
        stream.sink.on_reset(code, code == ErrorCode.REFUSED_STREAM, f"reset by the peer: {ErrorCode.name_of(code)}")
        if not self.client:
            self._take_reset()

    def _on_settings(self, payload: bytes, flags: int, stream_id: int) -> None:
        if stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if len(payload) % 6 or (flags & Flag.ACK and payload):
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS with a wrong size")
        self._take_cheap()
        if flags & Flag.ACK:
            return
        first = not self.settings_seen
        self.settings_seen = True
        if first and self.client:
            # Without this setting the peer has no limit. `assumed_max_streams` applied until now.
            self.max_streams = frames.MAX_STREAM_ID
        for key, value in frames.SETTING.iter_unpack(payload):
            self._apply_setting(key, value)
        self._count_reply()
        self.out.append(frames.SETTINGS_ACK)
        self._pump_all()
        self.handler.on_settings()

    def _apply_setting(self, key: int, value: int) -> None:
        if key == Setting.INITIAL_WINDOW_SIZE:
            self._apply_stream_window(value)
        elif key == Setting.MAX_FRAME_SIZE:
            if not frames.DEFAULT_MAX_FRAME_SIZE <= value <= frames.LARGEST_MAX_FRAME_SIZE:
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "an illegal MAX_FRAME_SIZE")
            # A probe can stand only between frames.
            self.peer_max_frame_size = min(value, frames.PROBE_BYTES)
        elif key == Setting.MAX_CONCURRENT_STREAMS:
            self.max_streams = value
        elif key == Setting.ENABLE_PUSH:
            if value > (0 if self.client else 1):
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "an illegal ENABLE_PUSH")
        elif key == Setting.HEADER_TABLE_SIZE and value < 4096:
            # This side uses no dynamic table, but a decoder that shrank its table expects a size update.
            self._block_prefix = b"\x20"

    def _apply_stream_window(self, value: int) -> None:
        if value > frames.MAX_WINDOW:
            raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "an illegal INITIAL_WINDOW_SIZE")
        change = value - self.peer_stream_window
        self.peer_stream_window = value
        for stream in self.streams.values():
            stream.send_window += change
            if stream.send_window > frames.MAX_WINDOW:
                raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "INITIAL_WINDOW_SIZE overflows a window")

    def _on_push_promise(self, _payload: bytes, _flags: int, _stream_id: int) -> None:
        raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE, although ENABLE_PUSH is 0")

    def _on_ping(self, payload: bytes, flags: int, stream_id: int) -> None:
        if stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "PING with a wrong size")
        if flags & Flag.ACK and payload == _PROBE_PING and self._unanswered_probes:
            self.handler.on_probe_answered(self._unanswered_probes * frames.PROBE_BYTES + self.queued_bytes)
            self._unanswered_probes -= 1
            return
        self._take_cheap()
        if flags & Flag.ACK:
            self.handler.on_pong(payload)
        elif payload == _BANDWIDTH_PING and self.client and not self._owes_pong and not self._blocked:
            self._owes_pong = True
        else:
            self._pong(payload)

    def _pong(self, payload: bytes) -> None:
        self._count_reply()
        self.out.append(frames.ping_frame(payload, ack=True))

    def _on_goaway(self, payload: bytes, _flags: int, stream_id: int) -> None:
        if stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
        if len(payload) < 8:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY with a wrong size")
        last, code = frames.GOAWAY.unpack_from(payload)
        last &= 0x7FFFFFFF
        if self.goaway_received is not None:
            self._take_cheap()
            last = min(last, self.goaway_received)
        self.goaway_received = last
        if self.client:
            for stream in [stream for stream in self.streams.values() if stream.id > last]:
                self._close(stream)
                stream.sink.on_reset(code, True, "the peer is shutting down and did not process the request")
        self.handler.on_goaway(last, code, payload[8:])

    def _on_window_update(self, payload: bytes, _flags: int, stream_id: int) -> None:
        if len(payload) != 4:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE with a wrong size")
        increment = frames.U32.unpack(payload)[0] & 0x7FFFFFFF
        if not stream_id:
            if not increment:
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE by zero")
            self.send_window += increment
            if self.send_window > frames.MAX_WINDOW:
                raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "the connection's window overflows")
            if self._owes_pong:
                self._owes_pong = False
                self._pong(_BANDWIDTH_PING)
            if self._blocked:
                self._pump_all()
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            if self._is_idle(stream_id):
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"WINDOW_UPDATE on stream {stream_id}, which is idle")
            self._take_cheap()
        elif not increment:
            self._stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE by zero")
        elif stream.send_window + increment > frames.MAX_WINDOW:
            self._stream_error(stream_id, ErrorCode.FLOW_CONTROL_ERROR, "the stream's window overflows")
        else:
            if increment >= frames.LARGE_UPDATE:
                self.handler.on_large_update(stream, increment)
            stream.send_window += increment
            if stream.queue:
                self._pump(stream)

    # --- received data ------------------------------------------------------------------------------------------------

    def consume(self, stream: Stream, size: int) -> None:
        """Report that `size` received bytes of a stream with `auto_window` False have been processed."""
        stream.consumed += size
        if stream.consumed * 2 >= stream.recv_window and stream.state in MAY_RECEIVE:
            self.out.append(frames.window_update_frame(stream.id, stream.consumed))
            stream.recv_left += stream.consumed
            stream.consumed = 0

    def _on_data(self, data: bytes, pos: int, stop: int, flags: int, stream_id: int) -> None:
        size = stop - pos
        self.recv_left -= size
        if self.recv_left <= self.recv_low:
            if self.recv_left < 0:
                raise ProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "more data than the connection's window allows")
            self.out.append(frames.window_update_frame(0, self.config.connection_window - self.recv_left))
            self.recv_left = self.config.connection_window
        if flags & Flag.PADDED:
            if pos >= stop or data[pos] >= size:
                raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "padding longer than its frame")
            stop -= data[pos]
            pos += 1
        end_stream = bool(flags & Flag.END_STREAM)
        if pos == stop and not end_stream:
            self._take_cheap()
        stream = self.streams.get(stream_id)
        if stream is None or stream.state not in MAY_RECEIVE:
            self._data_on_closed(stream_id)
        elif not stream.received_headers:
            self._stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, "data before headers")
        elif self._count_data(stream, size, stop - pos, end_stream):
            if end_stream:
                self._received_end(stream)
            stream.sink.on_data(data[pos:stop], end_stream)

    def _count_data(self, stream: Stream, size: int, payload_size: int, end_stream: bool) -> bool:
        """Count a DATA frame against the stream's window and content-length. Return False if it exceeds them."""
        stream.recv_left -= size
        if stream.recv_left < 0:
            self._stream_error(stream.id, ErrorCode.FLOW_CONTROL_ERROR, "more data than the stream's window allows")
            return False
        if stream.body_left is not None:
            stream.body_left -= payload_size
            if stream.body_left < 0 or (end_stream and stream.body_left):
                self._stream_error(stream.id, ErrorCode.PROTOCOL_ERROR, "data and content-length differ")
                return False
        if stream.auto_window:
            if stream.recv_left <= stream.recv_low and not end_stream:
                self.out.append(frames.window_update_frame(stream.id, stream.recv_window - stream.recv_left))
                stream.recv_left = stream.recv_window
        elif size != payload_size:
            self.consume(stream, size - payload_size)
        return True

    def _data_on_closed(self, stream_id: int) -> None:
        if not stream_id or self._is_idle(stream_id):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"DATA on stream {stream_id}, which is not open")
        if stream_id in self._reset_ids or self._is_refused(stream_id):
            self._take_cheap()
            return
        self._stream_error(stream_id, ErrorCode.STREAM_CLOSED, "data after the end of the stream")

    def _is_refused(self, stream_id: int) -> bool:
        return not self.client and self.goaway_sent is not None and stream_id > self.goaway_sent

    def _received_end(self, stream: Stream) -> None:
        if stream.state is State.OPEN:
            stream.state = State.HALF_CLOSED_REMOTE
        else:
            self._close(stream)

    # --- rules ------------------------------------------------------------------------------------------------------

    def _take_cheap(self) -> None:
        if self.recv_left != self._recv_left_then:
            # Data arrived since the last cheap frame, perhaps through a `receive_short`: useful work.
            self._recv_left_then = self.recv_left
            self._cheap.give()
        if not self._cheap.take(self._now):
            raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too many frames without data")

    def _take_reset(self) -> None:
        if not self._resets.take(self._now):
            raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too many streams ended early")

    def _count_reply(self) -> None:
        self._unsent_replies += 1
        if self._unsent_replies > self.config.max_unsent_replies:
            raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "the peer requests answers but does not read them")

    def _is_idle(self, stream_id: int) -> bool:
        """Return whether the stream has never been opened."""
        if self.client:
            return not stream_id & 1 or stream_id >= self.next_id
        return not stream_id & 1 or stream_id > self.highest_id

    def _stream_error(self, stream_id: int, code: ErrorCode, reason: str) -> None:
        """Reset a stream whose rules the peer broke, and tell its sink."""
        self._take_reset()
        self._count_reply()
        stream = self.streams.get(stream_id)
        if stream is None:
            self._put_reset(stream_id, code)
            return
        self.reset(stream, code)
        stream.sink.on_reset(code, False, reason)

    # --- received headers ---------------------------------------------------------------------------------------------

    def _on_headers(self, payload: bytes, flags: int, stream_id: int) -> None:
        if not stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        if flags & (Flag.PADDED | Flag.PRIORITY):
            payload = frames.header_block(payload, flags, stream_id)
        end_stream = bool(flags & Flag.END_STREAM)
        if flags & Flag.END_HEADERS:
            self._on_block(stream_id, payload, end_stream)
            return
        self.block_stream = stream_id
        self._block_end_stream = end_stream
        self._block = [payload]

    def _on_continuation(self, payload: bytes, flags: int, stream_id: int) -> None:
        if not self.block_stream:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        self._block.append(payload)
        size = sum(map(len, self._block))
        config = self.config
        if size > config.max_header_block_size or len(self._block) > config.max_continuation_frames + 1:
            raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "a header block exceeds the limit")
        if flags & Flag.END_HEADERS:
            block = b"".join(self._block)
            self.block_stream = 0
            self._block = []
            self._on_block(stream_id, block, self._block_end_stream)

    def _on_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        # Always decode: the compression state belongs to the connection, even if the stream is gone.
        headers = self._decoder.decode(block)
        stream = self.streams.get(stream_id)
        if stream is None:
            if self.client or not stream_id & 1 or stream_id <= self.highest_id:
                self._headers_on_closed(stream_id)
            else:
                self._new_request(stream_id, headers, end_stream)
        elif stream.state not in MAY_RECEIVE:
            self._stream_error(stream_id, ErrorCode.STREAM_CLOSED, "headers after the end of the stream")
        elif stream.received_headers:
            self._on_trailers(stream, headers, end_stream)
        else:
            self._on_response(stream, headers, end_stream)

    def _headers_on_closed(self, stream_id: int) -> None:
        if self._is_idle(stream_id):
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}, which cannot be opened")
        if self.client or stream_id in self._reset_ids or self._is_refused(stream_id):
            self._take_cheap()
            return
        raise ProtocolError(ErrorCode.STREAM_CLOSED, f"HEADERS on stream {stream_id}, which is closed")

    def _new_request(self, stream_id: int, headers: list[Header], end_stream: bool) -> None:
        self.highest_id = stream_id
        if self.goaway_sent is not None:
            return
        if len(self.streams) >= self.config.max_concurrent_streams:
            self._stream_error(stream_id, ErrorCode.REFUSED_STREAM, "too many streams")
            return
        length = content_length(headers)
        problem = request_problem(headers)
        if problem or length == -1 or (end_stream and length):
            self._stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, problem or "a malformed content-length")
            return
        stream = Stream(stream_id, NO_SINK, self.peer_stream_window, self.config.stream_window)
        stream.received_headers = True
        stream.body_left = length
        if end_stream:
            self._received_end(stream)
        self.streams[stream_id] = stream
        stream.sink = self.handler.on_request(stream, headers, end_stream)

    def _on_response(self, stream: Stream, headers: list[Header], end_stream: bool) -> None:
        problem = response_problem(headers)
        length = content_length(headers)
        if problem or length == -1:
            self._stream_error(stream.id, ErrorCode.PROTOCOL_ERROR, problem or "a malformed content-length")
            return
        if headers[0][1][:1] == b"1":
            if end_stream:
                self._stream_error(stream.id, ErrorCode.PROTOCOL_ERROR, "an informational response ends the stream")
            else:
                self._take_cheap()
            return
        stream.received_headers = True
        stream.body_left = length
        if end_stream:
            self._received_end(stream)
        stream.sink.on_headers(headers, end_stream)

    def _on_trailers(self, stream: Stream, headers: list[Header], end_stream: bool) -> None:
        problem = plain_fields_problem(headers)
        if problem or not end_stream or stream.body_left:
            reason = problem or "trailers without END_STREAM, or a body shorter than content-length"
            self._stream_error(stream.id, ErrorCode.PROTOCOL_ERROR, reason)
            return
        self._received_end(stream)
        stream.sink.on_headers(headers, True)
