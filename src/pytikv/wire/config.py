"""Options and limits of the connections of clients and servers."""

import dataclasses
import math
from collections.abc import Callable

from pytikv.wire import grpc
from pytikv.wire.http2.frames import Http2Config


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
    token_without_tls: bool = False
    """Whether a token may be sent to another machine without TLS."""
    locate: Callable[[str, int], tuple[str, int]] | None = None
    """Returns the host and port to which the runtime really connects for an address. None: the address itself."""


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


# --- keepalive --------------------------------------------------------------------------------------------------------
# Decides when a silent peer is pinged, and when its connection is dropped.
#
# If calls are in flight and nothing arrived for `keepalive` seconds, the channel sends a PING. If nothing arrives
# within `keepalive_timeout` seconds after that, it drops the connection. A server does the same with its client, also
# without calls.
#
# A firewall may drop a connection without a word. If each call ended earlier than the PING, and the next one began a
# new silence, such a connection would stay in use for ever. So a silence goes on from call to call until something
# arrives.


class Keepalive:
    """The silence of one peer. `heard`: when the peer last sent anything. `next_check`: when to ask again."""

    __slots__ = ("_after", "_pinged", "_since", "_timeout", "heard", "next_check")

    def __init__(self, after: float, timeout: float, now: float) -> None:
        self.heard = self._since = now
        self.next_check = now + after
        self._after = after
        self._timeout = timeout
        self._pinged: float | None = None

    def restart(self, now: float) -> float:
        """Count the silence from `now` on. Return the time of the next check."""
        self._since = now
        self._pinged = None
        self.next_check = now + self._after
        return self.next_check

    def resume(self, now: float) -> float:
        """Begin a call while no other is in flight. Return when to check the silence, which may be in the past."""
        return self.restart(now) if self.heard >= self._since else self.next_check

    def is_lost(self, now: float) -> bool:
        """Return whether the peer has not responded to a ping in time."""
        if self._pinged is None or self.heard >= self._pinged:
            self._pinged = None
            return False
        self.next_check = self._pinged + self._timeout
        return now >= self.next_check

    def must_ping(self, now: float) -> bool:
        """Return whether to send a ping now."""
        if self._pinged is not None:
            return False
        due = max(self.heard, self._since) + self._after
        if now < due:
            self.next_check = due
            return False
        self._pinged = now
        self.next_check = now + self._timeout
        return True
