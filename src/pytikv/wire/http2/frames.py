"""HTTP/2 frames: the constants of RFC 9113, encoders for the frames that this side sends, and checks of payloads.

`connection.Connection` decodes frames in place, without creating an object for each. Lengths are in bytes.

Source: RFC 9113, sections 4.1, 6 and 7.
"""

import dataclasses
import enum
import struct
from collections.abc import Mapping
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DEFAULT_MAX_FRAME_SIZE: Final = 16_384
LARGEST_MAX_FRAME_SIZE: Final = (1 << 24) - 1
DEFAULT_WINDOW: Final = 65_535
LARGE_UPDATE: Final = 1 << 14
"""A window update from this size on shows the progress of a transfer. Smaller ones come with most responses."""
PROBE_BYTES: Final = 1 << 19
"""Within long data, a client sends a PING after each so many bytes. The response shows that they have arrived."""
MAX_WINDOW: Final = (1 << 31) - 1
MAX_STREAM_ID: Final = (1 << 31) - 1

SETTINGS_ACK: Final = b"\x00\x00\x00\x04\x01\x00\x00\x00\x00"


class FrameType(enum.IntEnum):
    """Frame types. Unknown types are ignored (RFC 9113, 4.1)."""

    DATA = 0
    HEADERS = 1
    PRIORITY = 2
    RST_STREAM = 3
    SETTINGS = 4
    PUSH_PROMISE = 5
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8
    CONTINUATION = 9


class Flag(enum.IntEnum):
    """Frame flags. END_STREAM and ACK share a bit on different frames."""

    ACK = 0x1
    END_STREAM = 0x1
    END_HEADERS = 0x4
    PADDED = 0x8
    PRIORITY = 0x20


class Setting(enum.IntEnum):
    """Parameters of a SETTINGS frame."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6


class ErrorCode(enum.IntEnum):
    """Error codes in RST_STREAM and GOAWAY (RFC 9113, section 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12
    HTTP_1_1_REQUIRED = 13

    @classmethod
    def name_of(cls, code: int) -> str:
        """Return the name of an error code, including codes that no RFC defines."""
        try:
            return cls(code).name
        except ValueError:
            return f"error code {code}"


class Http2Error(Exception):
    """Base class of the engine's errors. `code` is sent to the peer, `reason` explains the error."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(f"{reason} ({code.name})")
        self.code = code
        self.reason = reason


class ProtocolError(Http2Error):
    """The peer broke the protocol or exceeded a limit. The connection is over, and a GOAWAY is queued."""


class StreamError(Http2Error):
    """The peer broke a rule of one stream. The connection continues."""


HEADER: Final = struct.Struct(">HBBBI")
U32: Final = struct.Struct(">I")
SETTING: Final = struct.Struct(">HI")
GOAWAY: Final = struct.Struct(">II")


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Encode a frame of any type. The payload must not exceed the peer's maximum frame size."""
    size = len(payload)
    return HEADER.pack(size >> 8, size & 0xFF, kind, flags, stream_id) + payload


def frame_header(size: int, kind: int, flags: int, stream_id: int) -> bytes:
    """Encode the nine bytes before a payload of `size` bytes."""
    return HEADER.pack(size >> 8, size & 0xFF, kind, flags, stream_id)


def data_frame(stream_id: int, payload: bytes, end_stream: bool) -> bytes:
    """Encode a DATA frame without padding."""
    size = len(payload)
    return HEADER.pack(size >> 8, size & 0xFF, 0, 1 if end_stream else 0, stream_id) + payload


def headers_frames(stream_id: int, block: bytes, end_stream: bool, max_frame_size: int) -> bytes:
    """Encode a header block as a HEADERS frame, followed by CONTINUATION frames if it does not fit into one."""
    end = Flag.END_STREAM if end_stream else 0
    if len(block) <= max_frame_size:
        return frame(FrameType.HEADERS, end | Flag.END_HEADERS, stream_id, block)
    parts = [frame(FrameType.HEADERS, end, stream_id, block[:max_frame_size])]
    for start in range(max_frame_size, len(block), max_frame_size):
        piece = block[start : start + max_frame_size]
        last = start + max_frame_size >= len(block)
        parts.append(frame(FrameType.CONTINUATION, Flag.END_HEADERS if last else 0, stream_id, piece))
    return b"".join(parts)


def settings_frame(settings: Mapping[Setting, int]) -> bytes:
    """Encode a SETTINGS frame."""
    return frame(FrameType.SETTINGS, 0, 0, b"".join(SETTING.pack(key, value) for key, value in settings.items()))


def ping_frame(opaque: bytes, ack: bool = False) -> bytes:
    """Encode a PING frame with eight opaque bytes."""
    return frame(FrameType.PING, Flag.ACK if ack else 0, 0, opaque)


def goaway_frame(last_stream_id: int, code: int, debug: bytes = b"") -> bytes:
    """Encode a GOAWAY frame: this side did not and will not act on streams above `last_stream_id`."""
    return frame(FrameType.GOAWAY, 0, 0, GOAWAY.pack(last_stream_id, code) + debug)


def rst_stream_frame(stream_id: int, code: int) -> bytes:
    """Encode a RST_STREAM frame."""
    return frame(FrameType.RST_STREAM, 0, stream_id, U32.pack(code))


def window_update_frame(stream_id: int, increment: int) -> bytes:
    """Encode a WINDOW_UPDATE frame; stream 0 is the connection."""
    return frame(FrameType.WINDOW_UPDATE, 0, stream_id, U32.pack(increment))


def header_block(payload: bytes, flags: int, stream_id: int) -> bytes:
    """Return the payload of a HEADERS frame without its padding and priority."""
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


# --- limits -----------------------------------------------------------------------------------------------------------
# What a connection allows its peer: sizes, counts and rates.
#
# Rates are token buckets: a peer may send a burst, and then so many frames a second. One bucket limits cheap frames
# (PING, SETTINGS, empty DATA, PRIORITY, unknown types, small window updates). The other limits streams that end early
# (rapid reset, CVE-2023-44487, and frames that make this side reset, CVE-2025-8671). Received data refills the first
# one too, because a peer may send a PING for every DATA frame to estimate the bandwidth, as grpc-go does.


@dataclasses.dataclass(frozen=True, slots=True)
class Http2Config:
    """Limits of one connection: sizes in bytes, rates per second.

    `assumed_max_streams` applies until the peer's SETTINGS arrive. `sends_probes` is for clients; see `PROBE_BYTES`.
    """

    stream_window: int = 8 << 20
    connection_window: int = 32 << 20
    max_frame_size: int = 16_384
    max_header_list_size: int = 65_536
    max_header_block_size: int = 65_536
    max_continuation_frames: int = 32
    max_concurrent_streams: int = 1000
    assumed_max_streams: int = 100
    max_unsent_replies: int = 1000
    cheap_frames_burst: int = 10_000
    cheap_frames_per_second: float = 1000.0
    resets_burst: int = 2000
    resets_per_second: float = 500.0
    remembered_resets: int = 2000
    sends_probes: bool = True

    def __post_init__(self) -> None:
        for name, low, high in (
            ("stream_window", 1, (1 << 31) - 1),
            ("connection_window", 65_535, (1 << 31) - 1),
            ("max_frame_size", 16_384, (1 << 24) - 1),
        ):
            value = getattr(self, name)
            if not low <= value <= high:
                raise ValueError(f"{name} must be between {low} and {high}, not {value}")


class Bucket:
    """A token bucket that holds up to `burst` tokens, refilled over time and by `give`."""

    __slots__ = ("_at", "_burst", "_left", "_rate")

    def __init__(self, burst: float, per_second: float) -> None:
        self._burst = burst
        self._left = burst
        self._rate = per_second
        self._at: float | None = None

    def take(self, now: float) -> bool:
        """Take a token; return False if there is none."""
        if self._left < 1:
            if self._at is not None:
                self._left = min(self._burst, self._left + (now - self._at) * self._rate)
            self._at = now
            if self._left < 1:
                return False
        elif self._at is None:
            self._at = now
        self._left -= 1
        return True

    def give(self) -> None:
        """Put a token back."""
        if self._left < self._burst:
            self._left += 1
