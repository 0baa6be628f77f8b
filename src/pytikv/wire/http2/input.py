"""The receiving half of a connection: DATA, its windows, and the rules that protect against a hostile peer.

If the peer breaks a rule of one stream, that stream is reset and its sink is informed. Frames that cost the peer little
are counted, and too many of them end the connection (`limits.Http2Config`). Late frames on streams that this side has
reset are dropped.
"""

from __future__ import annotations

from pytikv.wire.http2 import frames
from pytikv.wire.http2.frames import ErrorCode, Flag, ProtocolError
from pytikv.wire.http2.headers import Header
from pytikv.wire.http2.limits import Bucket, Http2Config
from pytikv.wire.http2.output import Output
from pytikv.wire.http2.streams import MAY_RECEIVE, State, Stream, StreamSink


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

    def on_settings(self) -> None:
        """The peer's SETTINGS arrived. `max_streams` may have changed."""


class Input(Output):
    """The base class of `Connection` that receives DATA and enforces the limits on the peer."""

    def __init__(self, handler: ConnectionHandler, config: Http2Config, *, client: bool) -> None:
        super().__init__(config)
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
