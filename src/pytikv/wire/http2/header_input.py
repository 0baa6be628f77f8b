"""Received HEADERS and CONTINUATION frames: requests, responses and trailers."""

from __future__ import annotations

from pytikv.wire.http2.frames import U32, ErrorCode, Flag, ProtocolError
from pytikv.wire.http2.headers import (
    Header,
    HeaderDecoder,
    content_length,
    plain_fields_problem,
    request_problem,
    response_problem,
)
from pytikv.wire.http2.input import ConnectionHandler, Input
from pytikv.wire.http2.limits import Http2Config
from pytikv.wire.http2.streams import MAY_RECEIVE, NO_SINK, Stream


class HeaderInput(Input):
    """A base class of `Connection`. `block_stream`: the stream whose header block is incomplete, or 0."""

    def __init__(self, handler: ConnectionHandler, config: Http2Config, *, client: bool) -> None:
        super().__init__(handler, config, client=client)
        self._decoder = HeaderDecoder(config.max_header_list_size)
        self.block_stream = 0
        self._block_end_stream = False
        self._block: list[bytes] = []

    def _on_headers(self, payload: bytes, flags: int, stream_id: int) -> None:
        if not stream_id:
            raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        if flags & (Flag.PADDED | Flag.PRIORITY):
            payload = _strip(payload, flags, stream_id)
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


def _strip(payload: bytes, flags: int, stream_id: int) -> bytes:
    """Remove padding and priority from a HEADERS frame."""
    start, stop = 0, len(payload)
    if flags & Flag.PADDED:
        if not payload:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "a padded frame without a length")
        start = 1
        stop -= payload[0]
    if flags & Flag.PRIORITY:
        if start + 5 > stop:
            raise ProtocolError(ErrorCode.FRAME_SIZE_ERROR, "a HEADERS frame too short for its priority")
        check_dependency(payload[start:], stream_id)
        start += 5
    if start > stop:
        raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "padding longer than its frame")
    return payload[start:stop]


def check_dependency(payload: bytes, stream_id: int) -> None:
    """Raise ProtocolError if a PRIORITY field makes the stream depend on itself."""
    if U32.unpack_from(payload)[0] & 0x7FFFFFFF == stream_id:
        raise ProtocolError(ErrorCode.PROTOCOL_ERROR, "a stream depends on itself")
