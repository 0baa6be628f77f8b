"""Client calls with their own HTTP/2 stream: unary, and streaming in either or both directions.

`Call` is the engine's sink for the stream. It processes what every gRPC response has: headers (HTTP status, content
type, encoding), messages, and trailers with the status. It calls `_finished` exactly once, with an error or None, and
ignores later frames.

An error's `not_processed` is True if the peer proved that the call was not processed: REFUSED_STREAM, a GOAWAY below
the stream, and UNIMPLEMENTED before any message.

Source: grpc, doc/PROTOCOL-HTTP2.md (Responses, Errors).
"""

import struct
from collections import deque
from typing import Final, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import Future, Runtime, Transport, wake
from pytikv.wire import grpc
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.http2.connection import Connection
from pytikv.wire.http2.frames import LARGE_UPDATE, MAX_WINDOW, ErrorCode, StreamError
from pytikv.wire.http2.headers import Header
from pytikv.wire.http2.streams import NO_SINK, State, Stream, StreamSink
from pytikv.wire.progress import Leeway, Progress

_UPDATE_HEAD: Final = b"\x00\x00\x04\x08\x00"
"""The length, type and flags of a WINDOW_UPDATE frame."""
_UPDATE: Final = struct.Struct(">5sII")
_UPDATE_SIZE: Final = _UPDATE.size
_UPDATE_AND_MORE: Final = struct.Struct(">5sIII")
"""A WINDOW_UPDATE frame, and the length and type of the next frame."""
_RESET_STATUS: Final = {
    ErrorCode.REFUSED_STREAM: Status.UNAVAILABLE,
    ErrorCode.CANCEL: Status.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Status.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Status.PERMISSION_DENIED,
}

_NO_MESSAGE: Final = "no message before the deadline"
_MESSAGE_COST: Final = 64
"""Overhead of a queued message, so that the limit also applies to many empty messages."""


class CallOwner(Protocol):
    """The methods of a channel that its calls use."""

    rt: Runtime
    engine: Connection
    progress: Progress
    transport: Transport | None

    def data_received(self, data: bytes) -> None:
        """Process received bytes."""

    def flush(self) -> None:
        """Send what is queued, now or at the end of the loop's turn."""

    def on_full(self) -> None:
        """Called when the transport's buffer is full."""

    def send_now(self, stream: Stream, message: bytes) -> bool:
        """Write a message at once, or return False."""
        ...

    def expire_at(self, deadline: float) -> None:
        """On a shared runtime, call `expire` of all calls at `deadline` or earlier."""

    def call_done(self, call: Call) -> None:
        """Called when the call has finished."""

    def check_room(self) -> None:
        """Raise RpcError RESOURCE_EXHAUSTED if too much data waits to be sent."""


def reset_error(code: int, not_processed: bool, reason: str) -> RpcError:
    """Return the error for a call whose stream was reset."""
    if not_processed:
        return RpcError(Status.UNAVAILABLE, reason, not_processed=True)
    status = _RESET_STATUS[ErrorCode(code)] if code in _RESET_STATUS else Status.INTERNAL
    return RpcError(status, f"the stream was reset: {reason}")


def without_window_updates(engine: Connection, stream: Stream, data: bytes) -> bytes:
    """If `data` is one DATA frame between window updates of `stream` and of the connection, return only that frame.

    The updates are then applied here. TiKV sends them with nearly every response, which would otherwise take the long
    way through the engine. A large update takes that way, to be recorded as progress.
    """
    size = len(data) - 2 * _UPDATE_SIZE - 9
    if size < 0 or engine.rest or engine.block_stream or engine.queued_bytes:
        return data
    first, stream_id, for_stream, middle = _UPDATE_AND_MORE.unpack_from(data)
    last, connection_id, for_connection = _UPDATE.unpack_from(data, -_UPDATE_SIZE)
    if (
        (first, stream_id, middle, last, connection_id) != (_UPDATE_HEAD, stream.id, size << 8, _UPDATE_HEAD, 0)
        or not 0 < for_stream < LARGE_UPDATE <= MAX_WINDOW - stream.send_window
        or not 0 < for_connection <= MAX_WINDOW - engine.send_window
    ):
        return data
    stream.send_window += for_stream
    engine.send_window += for_connection
    return data[_UPDATE_SIZE:-_UPDATE_SIZE]


def is_whole_message(engine: Connection, stream: Stream, deframer: grpc.Deframer, data: bytes) -> bool:
    """Return whether `data` is one DATA frame with one whole message that the engine need not see.

    Then the frame is counted here. Frames that need a window update are left to the engine.
    """
    size = len(data) - 9
    if (
        size < 5
        or grpc.DATA_FRAME.unpack_from(data) != (size << 8, 0, stream.id, 0, size - 5)
        or size > engine.config.max_frame_size
        or engine.rest
        or engine.block_stream
        or deframer.buffered
        or not stream.received_headers
        or stream.body_left is not None
        or engine.recv_left - size <= engine.recv_low
        or stream.recv_left - size <= stream.recv_low
    ):
        return False
    engine.recv_left -= size
    stream.recv_left -= size
    if not stream.auto_window:
        stream.consumed += size
    return True


def read_head(headers: list[Header], end_stream: bool, deframer: grpc.Deframer) -> RpcError | None:
    """Tell `deframer` the encoding in a response's first headers. Return why the response is not gRPC, or None."""
    status = content_type = b""
    for name, value in headers:
        if name == b":status":
            status = value
        elif name == b"content-type":
            content_type = value
        elif name == b"grpc-encoding":
            deframer.encoding = value
    if status == b"200" and grpc.is_grpc_content_type(content_type):
        return None
    # A grpc-status says more than the HTTP status.
    if end_stream and grpc.status_from_trailers(headers):
        return None
    if status != b"200":
        text = f"the server answered with HTTP status {status.decode('ascii', 'replace')}"
        return RpcError(grpc.status_from_http(status), text)
    shown = content_type[:80].decode("ascii", "replace")
    return RpcError(Status.UNKNOWN, f"the answer is not gRPC: content type {shown!r}")


class Call(StreamSink):
    """Base class of calls. Subclasses process the messages and the end."""

    __slots__ = ("_deframer", "_got_message", "_head_seen", "deadline", "done", "owner", "stream")

    def __init__(self, owner: CallOwner, deadline: float | None, max_message_bytes: int) -> None:
        self.owner = owner
        self.deadline = deadline
        self.stream: Stream | None = None
        self.done = False
        self._head_seen = False
        self._got_message = False
        self._deframer = grpc.Deframer(max_message_bytes)

    # --- for subclasses ---------------------------------------------------------------------------------------------

    def expire(self, now: float) -> float | None:
        """End the waits that are over before the call is. Return the next deadline of the call or its waits."""
        return self.deadline

    def _messages(self, messages: list[bytes], size: int) -> None:
        raise NotImplementedError

    def _finished(self, error: RpcError | None) -> None:
        raise NotImplementedError

    # --- called by the engine ---------------------------------------------------------------------------------------

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """Process the response's headers or trailers. One list may be both."""
        if self.done:
            return
        if not self._head_seen:
            self._head_seen = True
            error = read_head(headers, end_stream, self._deframer)
            if error is not None:
                self.fail(error)
                return
        if end_stream:
            self._end(headers)

    def _end(self, trailers: list[Header]) -> None:
        found = grpc.status_from_trailers(trailers)
        if found is None:
            self.fail(RpcError(Status.INTERNAL, "the answer ended without a grpc-status"))
        elif found[0] != Status.OK:
            proof = found[0] == Status.UNIMPLEMENTED and not self._got_message
            self.fail(RpcError(*found, not_processed=proof))
        elif self._deframer.buffered:
            self.fail(RpcError(Status.INTERNAL, "the answer ended inside a message"))
        else:
            self._finish(None)

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """Process a DATA payload of the response."""
        if self.done:
            return
        try:
            messages = self._deframer.feed(data)
        except RpcError as error:
            self.fail(error)
            return
        if messages:
            self._got_message = True
        self._messages(messages, len(data))
        if end_stream:
            self.fail(RpcError(Status.INTERNAL, "the answer ended without a grpc-status"))

    def on_reset(self, code: int, not_processed: bool, reason: str) -> None:
        """Fail the call: the stream was reset."""
        self.fail(reset_error(code, not_processed, reason))

    # --- called by the channel --------------------------------------------------------------------------------------

    def fail(self, error: RpcError) -> None:
        """End the call with `error` and reset its stream. No effect on a finished call."""
        if not self.done:
            self._finish(error)

    def _finish(self, error: RpcError | None) -> None:
        self.done = True
        stream = self.stream
        if stream is not None and stream.state is not State.CLOSED and not self.owner.engine.closed:
            # The response may arrive before the request was sent completely. The rest of the request is then useless.
            self.owner.engine.reset(stream, ErrorCode.CANCEL if error else ErrorCode.NO_ERROR)
            self.owner.flush()
        self._finished(error)
        self.owner.call_done(self)
        if stream is not None:
            # Call and stream reference each other, and would keep the response until the cycle collector runs.
            stream.sink = NO_SINK


class UnaryCall(Call):
    """One request, one response. `future` gets the serialized response or an RpcError."""

    __slots__ = ("_answer", "_first_deadline", "future", "leeway")

    def __init__(self, owner: CallOwner, deadline: float, max_message_bytes: int, leeway: Leeway = None) -> None:
        super().__init__(owner, deadline, max_message_bytes)
        self._first_deadline = deadline
        self.leeway = leeway
        self.future: Future[bytes] = owner.rt.create_future()
        self._answer: bytes | None = None

    def moved_deadline(self) -> float:
        """Return the deadline after the progress so far."""
        return self.owner.progress.moved(self._first_deadline, self.leeway, self.stream.id if self.stream else 0)

    def _messages(self, messages: list[bytes], size: int) -> None:
        for message in messages:
            if self._answer is not None:
                self.fail(RpcError(Status.INTERNAL, "a unary call got more than one message in answer"))
                return
            self._answer = message

    def _finished(self, error: RpcError | None) -> None:
        if self.future.done():
            return
        if error is not None:
            self.future.set_exception(error)
        elif self._answer is None:
            self.future.set_exception(RpcError(Status.INTERNAL, "a unary call got no message in answer"))
        else:
            self.future.set_result(self._answer)


class ClientStream(Call):
    """A streaming call, returned by `ClientChannel.stream`. Only one task may receive. Sending does not block.

    Messages wait here until `recv` takes them. The peer must pause when they fill half of the stream's window.
    """

    __slots__ = (
        "_arrived",
        "_drain_waiter",
        "_error",
        "_recv_until",
        "_recv_waiter",
        "_sent_end",
        "_uncredited",
        "_waiting_bytes",
    )

    def __init__(self, owner: CallOwner, deadline: float | None, max_message_bytes: int) -> None:
        super().__init__(owner, deadline, max_message_bytes)
        self._arrived: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._uncredited = 0
        self._error: RpcError | None = None
        self._recv_waiter: Future[None] | None = None
        self._recv_until: float | None = None
        self._drain_waiter: Future[None] | None = None
        self._sent_end = False

    @property
    def is_empty(self) -> bool:
        """Whether no message waits for `recv`."""
        return not self._arrived

    def send(self, message: bytes) -> None:
        """Queue a message.

        Raises the call's RpcError if the call failed, or RESOURCE_EXHAUSTED if too much data waits.
        """
        # A shared runtime collects the messages of one turn of the loop.
        if not (self.owner.rt.exclusive_connections and self._send_now(message)):
            self._send(grpc.message_frame(message), False)

    def _send_now(self, message: bytes) -> bool:
        stream = self.stream
        return not (self.done or self._sent_end or stream is None) and self.owner.send_now(stream, message)

    def end(self) -> None:
        """Tell the server that no more messages follow. Idempotent, also after the call's end."""
        if not self._sent_end and not self.done:
            self._send(b"", True)

    def _send(self, data: bytes, end_stream: bool) -> None:
        if self._error is not None:
            raise self._error
        if self.done or self._sent_end or self.stream is None:
            raise RpcError(Status.FAILED_PRECONDITION, "the stream accepts no more messages", not_processed=True)
        if not end_stream:
            self.owner.check_room()
        self._sent_end = end_stream
        try:
            self.owner.engine.send_data(self.stream, data, end_stream)
        except StreamError as error:
            raise RpcError(Status.UNAVAILABLE, str(error), not_processed=True) from None
        self.owner.flush()

    async def drain(self, deadline: float | None) -> None:
        """Wait until all queued data of this stream has been sent. Raises RpcError like `recv`."""
        while self.stream is not None and self.stream.queue and not self.done:
            if self._drain_waiter is None or self._drain_waiter.done():
                self._drain_waiter = self.owner.rt.create_future()
            await self._wait(self._drain_waiter, deadline)

    async def recv(self, deadline: float | None) -> bytes | None:
        """Return the next message, or None after the last message.

        Raises the call's RpcError, or DEADLINE_EXCEEDED at `deadline`; the stream can still be used after that.
        """
        while not self._arrived:
            if self._error is not None:
                raise self._error
            if self.done:
                return None
            if self._recv_waiter is None or self._recv_waiter.done():
                self._recv_waiter = self.owner.rt.create_future()
            if deadline is None or self.owner.rt.exclusive_connections:
                self._recv_until = None
                await self._wait(self._recv_waiter, deadline)
            else:
                # The channel's timer ends this wait. A timer for each message would cost as much as the message.
                self._recv_until = deadline
                self.owner.expire_at(deadline)
                try:
                    await self._recv_waiter
                finally:
                    # A timeout references this stream by its traceback, so keeping it would form a reference cycle.
                    self._recv_waiter = None
        message = self._arrived.popleft()
        self._waiting_bytes -= len(message) + _MESSAGE_COST
        if self._uncredited and self.stream is not None and not self._is_full(self.stream):
            self.owner.engine.consume(self.stream, self._uncredited)
            self._uncredited = 0
            self.owner.flush()
        return message

    async def ask(self, message: bytes, deadline: float) -> bytes | None:
        """Send a message and return its response, on a stream that responds to each message once.

        Raises like `recv`.
        """
        # No other message can follow, so this one does not wait for the end of the loop's turn.
        if not self._send_now(message):
            self._send(grpc.message_frame(message), False)
        owner, stream = self.owner, self.stream
        if owner.transport is not None and stream is not None:
            data = owner.rt.receive(owner.transport, deadline)
            if data and is_whole_message(owner.engine, stream, self._deframer, data):
                self._got_message = True
                return data[14:]
            if data:
                owner.data_received(data)
        return await self.recv(deadline)

    def expire(self, now: float) -> float | None:
        """End a `recv` whose deadline has passed. See `Call.expire`."""
        until, waiter = self._recv_until, self._recv_waiter
        if until is None or waiter is None or waiter.done():
            return self.deadline
        if until > now:
            return until if self.deadline is None else min(until, self.deadline)
        waiter.set_exception(RpcError(Status.DEADLINE_EXCEEDED, _NO_MESSAGE))
        return self.deadline

    def cancel(self) -> None:
        """End the call now and tell the server."""
        self.fail(RpcError(Status.CANCELLED, "cancelled by the caller"))

    async def _wait(self, future: Future[None], deadline: float | None) -> None:
        own = self.deadline
        until = deadline if own is None else own if deadline is None else min(deadline, own)
        try:
            await self.owner.rt.wait(future, until, self.owner.transport)
        except TimeoutError:
            pass_interrupt()
            error = RpcError(Status.DEADLINE_EXCEEDED, _NO_MESSAGE)
            if own is not None and until == own:
                self.fail(error)
            raise error from None

    def _is_full(self, stream: Stream) -> bool:
        return self._waiting_bytes * 2 > stream.recv_window

    def _messages(self, messages: list[bytes], size: int) -> None:
        self._arrived.extend(messages)
        self._waiting_bytes += sum(map(len, messages)) + _MESSAGE_COST * len(messages)
        stream = self.stream
        if stream is not None:
            if self._is_full(stream):
                self._uncredited += size
            else:
                self.owner.engine.consume(stream, size)
        if messages:
            wake(self._recv_waiter)

    def _finished(self, error: RpcError | None) -> None:
        self._error = error
        wake(self._recv_waiter)
        wake(self._drain_waiter)

    def on_drained(self) -> None:
        """Wake `drain`."""
        wake(self._drain_waiter)
