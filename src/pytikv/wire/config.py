"""Options and limits of the connections of clients and servers."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable

from pytikv.wire import grpc
from pytikv.wire.http2.limits import Http2Config


@dataclasses.dataclass(frozen=True, slots=True)
class ChannelConfig:
    """Options of a channel. Sizes in bytes, times in seconds.

    `max_in_flight` limits the commands on the BatchCommands stream, and the unary calls that wait for a stream. Calls
    over this limit, or with more than `max_queued_bytes` waiting to be sent, fail with RESOURCE_EXHAUSTED (not
    processed).
    """

    http2: Http2Config = dataclasses.field(default_factory=Http2Config)
    max_message_bytes: int = grpc.DEFAULT_MAX_MESSAGE_BYTES
    keepalive: float = 10.0
    keepalive_timeout: float = 3.0
    max_in_flight: int = 65_536
    max_queued_bytes: int = 256 << 20
    batch_max_requests: int = 128
    batch_max_bytes: int = 1 << 20
    on_health_feedback: Callable[[bytes], None] | None = None
    waits_for_settings: bool = False
    """Whether `connect` succeeds only when the server has responded, which takes one more round trip."""
    given_up_after: float = math.inf
    """On an exclusive runtime, the connection ends if a request times out after so long a silence."""


@dataclasses.dataclass(frozen=True, slots=True)
class ServerConfig:
    """Limits of one accepted connection. Sizes in bytes, times in seconds.

    The server pings a client that was silent for `keepalive`, and drops it if it stays silent for `keepalive_timeout`
    more (TiKV's defaults). `max_message_bytes` applies to requests; responses have no limit, as in TiKV.
    """

    http2: Http2Config = dataclasses.field(
        default_factory=lambda: Http2Config(
            stream_window=1 << 20, connection_window=16 << 20, max_header_list_size=32 << 10
        )
    )
    max_message_bytes: int = 1 << 30
    max_queued_bytes: int = 16 << 20
    max_queued_bytes_per_stream: int = 1 << 20
    max_buffered_bytes: int = 1 << 30
    handshake_timeout: float = 10.0
    keepalive: float = 10.0
    keepalive_timeout: float = 3.0
