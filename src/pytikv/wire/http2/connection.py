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

`limits.Http2Config` limits what the peer sends. The owner limits what this side sends; see `output`.

Source: RFC 9113 sections 3.4, 5.1, 5.2, 6; CVE-2019-9512 ... 9518, CVE-2023-44487, CVE-2024-27316, CVE-2025-8671.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pytikv.wire.http2 import frames
from pytikv.wire.http2.frames import HEADER, ErrorCode, Flag, FrameType, ProtocolError, Setting, StreamError
from pytikv.wire.http2.header_input import HeaderInput, check_dependency
from pytikv.wire.http2.input import ConnectionHandler
from pytikv.wire.http2.limits import Http2Config
from pytikv.wire.http2.streams import Stream, StreamSink

_BANDWIDTH_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The PING with which a server in Go, such as PD, finds out whether to enlarge its windows. It has no timeout.

Once it is acknowledged, the server sends another one for the next request. A prompt acknowledgement would therefore
cost each timestamp a further write, and wake up both sides once more. So a client acknowledges it when the server next
updates the connection's window, which takes long only if the client sends little.

Source: grpc-go, internal/transport/bdp_estimator.go.
"""


class Connection(HeaderInput):
    """The state of one HTTP/2 connection, for a client or a server. It does no I/O.

    `max_streams` (client): how many streams the peer allows. `highest_id`: the highest stream id of the peer so far.
    """

    def __init__(self, *, client: bool, handler: ConnectionHandler, config: Http2Config | None = None) -> None:
        super().__init__(handler, config or Http2Config(), client=client)
        self.max_streams = self.config.assumed_max_streams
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
        check_dependency(payload, stream_id)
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
            self.peer_max_frame_size = value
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
            stream.send_window += increment
            if stream.queue:
                self._pump(stream)
