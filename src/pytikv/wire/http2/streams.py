"""An HTTP/2 stream: its state, its windows, and its queue.

A `Stream` is created with its request's headers, so it is never idle. The reserved states do not exist either, because
PUSH_PROMISE is refused. Each END_STREAM closes one half of a stream, and a reset closes both. The engine checks frames
against `MAY_RECEIVE` and `MAY_SEND` before it changes the state.

Source: RFC 9113, section 5.1, figure 2.
"""

import enum
from collections import deque
from typing import Final

from pytikv.wire.http2.headers import Header


class State(enum.IntEnum):
    """Stream states. "Local" is this side: HALF_CLOSED_LOCAL has sent END_STREAM and still receives."""

    OPEN = 1
    HALF_CLOSED_LOCAL = 2
    HALF_CLOSED_REMOTE = 3
    CLOSED = 4


MAY_RECEIVE: Final = frozenset((State.OPEN, State.HALF_CLOSED_LOCAL))
MAY_SEND: Final = frozenset((State.OPEN, State.HALF_CLOSED_REMOTE))


class StreamSink:
    """Receives the events of one stream. Called from `Connection.receive_data`; may send, must not raise.

    An event is ignored unless a subclass handles it.
    """

    __slots__ = ()

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """A response's headers, or trailers, arrived. Do not change `headers`: the list is cached."""

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """A DATA frame arrived. `data` may be empty with `end_stream`."""

    def on_reset(self, code: int, not_processed: bool, reason: str) -> None:
        """The stream ended early: the peer reset it, this side reset it for the peer's fault, or GOAWAY cut it off.

        `not_processed`: the peer proved that it did not act on the request. No other call follows.
        """

    def on_drained(self) -> None:
        """All data that waited for the peer's window has been sent."""


NO_SINK: Final = StreamSink()
"""The sink of a new request until `on_request` returns the real sink, and of a stream whose call has finished."""


class Stream:
    """One stream. Owners may read the fields, and change them only through `Connection`.

    `send_window`: bytes the peer accepts now. `recv_left`: bytes the peer may send before this side reopens the window.
    `auto_window`: reopen the window as data arrives, without calls of `consume`.
    """

    __slots__ = (
        "auto_window",
        "body_left",
        "consumed",
        "end_queued",
        "id",
        "queue",
        "queued_bytes",
        "received_headers",
        "recv_left",
        "recv_low",
        "recv_window",
        "send_window",
        "sink",
        "state",
    )

    def __init__(self, stream_id: int, sink: StreamSink, send_window: int, recv_window: int) -> None:
        self.id = stream_id
        self.sink = sink
        self.state = State.OPEN
        self.send_window = send_window
        self.recv_window = recv_window
        self.recv_left = recv_window
        self.recv_low = recv_window // 2
        self.auto_window = True
        self.consumed = 0
        self.queue: deque[memoryview] = deque()
        self.queued_bytes = 0
        self.end_queued: bytes | bool = False
        self.received_headers = False
        self.body_left: int | None = None
