"""The stateless parts of gRPC over HTTP/2: message framing, timeouts, status codes, content types.

A message on the wire is a prefix of five bytes (compressed flag, length) and its payload. A message may span DATA
frames. `Deframer` turns the payloads of one stream into messages. It buffers only what has arrived, checks the length
against the limit before it buffers anything, and applies the same limit to decompressed data.

Source: grpc, doc/PROTOCOL-HTTP2.md, doc/http-grpc-status-mapping.md, doc/compression.md.
"""

import re
import struct
import zlib
from collections.abc import Iterable
from typing import Final
from urllib.parse import unquote_to_bytes

from pytikv.wire.errors import MessageTooLarge, RpcError, Status
from pytikv.wire.http2.headers import Header

DEFAULT_MAX_MESSAGE_BYTES: Final = 1 << 31
"""Protobuf's limit for the size of a message."""

_PREFIX: Final = struct.Struct(">BI")
_PIECE_BYTES: Final = 4096
_TIMEOUT: Final = re.compile(rb"([0-9]{1,8})([HMSmun])")
_UNITS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_HTTP_STATUS: Final = {
    400: Status.INTERNAL,
    401: Status.UNAUTHENTICATED,
    403: Status.PERMISSION_DENIED,
    404: Status.UNIMPLEMENTED,
    429: Status.UNAVAILABLE,
    502: Status.UNAVAILABLE,
    503: Status.UNAVAILABLE,
    504: Status.UNAVAILABLE,
}


DATA_FRAME: Final = struct.Struct(">IBIBI")
"""The start of an HTTP/2 DATA frame that holds one whole message: the payload's size (24 bits) and type, flags,
stream id, compressed flag, message size."""


def message_frame(message: bytes) -> bytes:
    """Put gRPC's prefix before an uncompressed message."""
    return _PREFIX.pack(0, len(message)) + message


class Deframer:
    """Splits the payloads of one stream into messages.

    `encoding`: the encoding of compressed messages, from the peer's headers (b"identity" or b"gzip"). `buffered`:
    size of the incomplete message held so far.
    """

    __slots__ = ("_head", "_is_compressed", "_max_bytes", "_missing", "_pieces", "buffered", "encoding")

    def __init__(self, max_bytes: int = DEFAULT_MAX_MESSAGE_BYTES, encoding: bytes = b"identity") -> None:
        self._max_bytes = max_bytes
        self._head = b""  # an incomplete prefix
        self._pieces: list[bytes | bytearray] = []  # the message after its prefix
        self._missing = 0  # bytes of it still to come
        self._is_compressed = False
        self.buffered = 0
        self.encoding = encoding

    def feed(self, data: bytes) -> list[bytes]:
        """Take the next payload and return the messages that it completes.

        Raises MessageTooLarge, or RpcError (INTERNAL) for a broken prefix or compression.
        """
        size = len(data)
        if not self.buffered:
            if size >= 5:
                compressed, length = _PREFIX.unpack_from(data)
                if not compressed and size == length + 5 and length <= self._max_bytes:
                    return [data[5:]]
            return self._cut(data)
        missing = self._missing
        if not missing:
            return self._cut(self._head + data)
        if size < missing:
            self._keep(data)
            self._missing = missing - size
            self.buffered += size
            return []
        self._keep(data[:missing])
        message = b"".join(self._pieces)
        self._pieces = []
        first = self._decompress(message) if self._is_compressed else message
        return [first, *self._cut(data[missing:])]

    def _cut(self, data: bytes) -> list[bytes]:
        """Split data that begins with a prefix; keep the rest."""
        messages: list[bytes] = []
        pos = 0
        size = len(data)
        while size - pos >= 5:
            compressed, length = _PREFIX.unpack_from(data, pos)
            if compressed > 1:
                raise RpcError(Status.INTERNAL, f"a message has the unknown compressed flag {compressed}")
            if length > self._max_bytes:
                raise self._too_large(f"{length} bytes")
            start, stop = pos + 5, pos + 5 + length
            if stop > size:
                self._keep(data[start:])
                self._missing, self._is_compressed = stop - size, bool(compressed)
                self.buffered = size - pos
                return messages
            message = data[start:stop]
            messages.append(self._decompress(message) if compressed else message)
            pos = stop
        self._head, self._missing = data[pos:], 0
        self.buffered = size - pos
        return messages

    def _keep(self, data: bytes) -> None:
        """Keep a piece of a message. Small pieces are joined: one object per byte would cost too much memory."""
        if len(data) >= _PIECE_BYTES:
            self._pieces.append(data)
        elif self._pieces and isinstance(self._pieces[-1], bytearray):
            self._pieces[-1] += data
        else:
            self._pieces.append(bytearray(data))

    def _too_large(self, what: str) -> MessageTooLarge:
        text = f"a message of {what} is larger than the limit of {self._max_bytes} bytes"
        return MessageTooLarge(Status.RESOURCE_EXHAUSTED, text)

    def _decompress(self, message: bytes) -> bytes:
        if self.encoding != b"gzip":
            raise RpcError(Status.INTERNAL, "a message is compressed, but the headers name no supported encoding")
        engine = zlib.decompressobj(wbits=31)
        try:
            plain = engine.decompress(message, self._max_bytes + 1)
        except zlib.error:
            raise RpcError(Status.INTERNAL, "a compressed message cannot be decompressed") from None
        if len(plain) > self._max_bytes:
            raise self._too_large("compressed data")
        if not engine.eof:
            raise RpcError(Status.INTERNAL, "a compressed message is truncated")
        return plain


def encode_timeout(seconds: float) -> bytes:
    """Encode a grpc-timeout in milliseconds, rounded up, so that close deadlines give the same header.

    >>> encode_timeout(0.25), encode_timeout(200_000)
    (b'250m', b'200000S')
    """
    milliseconds = max(1, -int(-seconds * 1000 // 1))
    if milliseconds < 100_000_000:
        return b"%dm" % milliseconds
    return b"%dS" % min(99_999_999, -(-milliseconds // 1000))


def parse_timeout(value: bytes) -> float:
    """Parse a grpc-timeout into seconds. Raises ValueError."""
    match = _TIMEOUT.fullmatch(value)
    if match is None:
        raise ValueError("malformed grpc-timeout")
    return int(match[1]) * _UNITS[match[2]]


def encode_grpc_message(text: str) -> bytes:
    """Percent-encode a status text for the grpc-message trailer.

    >>> encode_grpc_message("50% \\u00e4")
    b'50%25 %C3%A4'
    """
    raw = text.encode("utf-8", "replace")
    return b"".join(b"%c" % byte if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte for byte in raw)


def decode_grpc_message(value: bytes) -> str:
    """Decode a grpc-message trailer. Invalid escapes stay as they are."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


def is_grpc_content_type(value: bytes) -> bool:
    """Return whether a content type is gRPC's: application/grpc, optionally with a +suffix or ;parameters."""
    return value.startswith(b"application/grpc") and value[16:17] in (b"", b"+", b";")


def status_from_http(status: bytes) -> Status:
    """Map the HTTP status of a response that is not gRPC to a status code."""
    return _HTTP_STATUS.get(int(status), Status.UNKNOWN)


def status_from_trailers(headers: Iterable[Header]) -> tuple[int, str] | None:
    """Return the status code and text of the trailers, or None if they have no grpc-status.

    An invalid or unknown status, or two that differ, counts as UNKNOWN.
    """
    status: int | None = None
    text = ""
    for name, value in headers:
        if name == b"grpc-status":
            code = int(value) if value.isdigit() and len(value) < 4 else int(Status.UNKNOWN)
            code = code if code <= Status.UNAUTHENTICATED else int(Status.UNKNOWN)
            status = code if status is None or status == code else int(Status.UNKNOWN)
        elif name == b"grpc-message":
            text = decode_grpc_message(value)
    return None if status is None else (status, text)
