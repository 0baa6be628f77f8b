"""An HTTP/2 stream: its state, its windows, its queue, and the table of legal state changes.

`Stream.move` makes every state change and raises IllegalMove for those not in `TRANSITIONS`. The engine turns that into
a ProtocolError for received frames and a StreamError for frames to send. The reserved states do not exist here, because
PUSH_PROMISE is refused.

DATA frames change the state only by END_STREAM, so they are checked against `MAY_RECEIVE` and `MAY_SEND`.

Source: RFC 9113, section 5.1, figure 2.
"""

from __future__ import annotations

import enum
from collections import deque
from typing import Final

from pytikv.wire.http2.headers import Header


class State(enum.IntEnum):
    """Stream states. "Local" is this side: HALF_CLOSED_LOCAL has sent END_STREAM and still receives."""

    IDLE = 0
    OPEN = 1
    HALF_CLOSED_LOCAL = 2
    HALF_CLOSED_REMOTE = 3
    CLOSED = 4


class Move(enum.IntEnum):
    """Events that change the state of a stream."""

    SEND_HEADERS = 0
    SEND_END = 1
    SEND_RESET = 2
    RECV_HEADERS = 3
    RECV_END = 4
    RECV_RESET = 5


class IllegalMove(Exception):
    """The state does not allow this event."""


TRANSITIONS: Final[dict[tuple[State, Move], State]] = {
    (State.IDLE, Move.SEND_HEADERS): State.OPEN,
    (State.IDLE, Move.RECV_HEADERS): State.OPEN,
    (State.OPEN, Move.SEND_HEADERS): State.OPEN,
    (State.OPEN, Move.SEND_END): State.HALF_CLOSED_LOCAL,
    (State.OPEN, Move.SEND_RESET): State.CLOSED,
    (State.OPEN, Move.RECV_HEADERS): State.OPEN,
    (State.OPEN, Move.RECV_END): State.HALF_CLOSED_REMOTE,
    (State.OPEN, Move.RECV_RESET): State.CLOSED,
    (State.HALF_CLOSED_LOCAL, Move.SEND_RESET): State.CLOSED,
    (State.HALF_CLOSED_LOCAL, Move.RECV_HEADERS): State.HALF_CLOSED_LOCAL,
    (State.HALF_CLOSED_LOCAL, Move.RECV_END): State.CLOSED,
    (State.HALF_CLOSED_LOCAL, Move.RECV_RESET): State.CLOSED,
    (State.HALF_CLOSED_REMOTE, Move.SEND_HEADERS): State.HALF_CLOSED_REMOTE,
    (State.HALF_CLOSED_REMOTE, Move.SEND_END): State.CLOSED,
    (State.HALF_CLOSED_REMOTE, Move.SEND_RESET): State.CLOSED,
    (State.HALF_CLOSED_REMOTE, Move.RECV_RESET): State.CLOSED,
}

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
        self.state = State.IDLE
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

    def move(self, move: Move) -> None:
        """Apply a state change. Raises IllegalMove."""
        try:
            self.state = TRANSITIONS[self.state, move]
        except KeyError:
            raise IllegalMove(f"{move.name} in state {self.state.name}") from None
