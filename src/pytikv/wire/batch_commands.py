"""Client side of BatchCommands: many callers send commands on one stream of a channel.

An id ties a response to its command. Ids are unique on the stream, so a late response matches nothing. They are kept in
encoded form, so that a response's id is found by slicing the message.

There are two paths. In general, `submit` queues commands, `flush` encodes all commands of one turn of the loop, and
`on_data` decodes the responses. The short path serves a single command on a connection used by one caller: `send_now`
builds and writes envelope, gRPC prefix and DATA header in one step, and `answer_in` finds the response in the received
bytes. The short path updates the engine's windows, so both paths can alternate.

`flush` replaces commands that have partners by a batch command (`shared_commands`).

A *posted* command (`post`) has no waiting caller: a function gets its response whenever the connection is read next.

Invariants: a future is in `pending` until its command gets a response, fails or is forgotten; a command that was
forgotten before `flush` is never sent; everything in `queued` was not sent.
"""

import re
from collections.abc import Callable
from typing import Final

from pytikv.codec import envelope
from pytikv.rt.interface import Future
from pytikv.wire import grpc
from pytikv.wire.calls import CallOwner, is_whole_message, read_head, reset_error
from pytikv.wire.config import ChannelConfig
from pytikv.wire.errors import ConnectionLost, RpcError, Status
from pytikv.wire.http2.frames import ErrorCode, StreamError
from pytikv.wire.http2.headers import Header
from pytikv.wire.http2.streams import Stream, StreamSink
from pytikv.wire.progress import Leeway
from pytikv.wire.shared_commands import Partners, Queued, share

BATCH_COMMANDS_PATH: Final = b"/tikvpb.Tikv/BatchCommands"

_FRAME: Final = grpc.DATA_FRAME
_LOW: Final = tuple(bytes((low | 128,)) for low in range(128))
_END_OPENING: Final = tuple(b"\x12" + bytes((1 + size,)) for size in range(16))
"""The start of the list of ids, by the size of the high part of its only id."""
_ID_ALONE: Final = bytes((envelope.ID_TAG,))
_is_load_and_time: Final = re.compile(rb"(?:[\x18\x28][\x80-\xff]{0,9}[\x00-\x7f]){1,2}").fullmatch
"""Matches the numbers that a store may append to a response: its load, and the time at which it sent the response."""

Pending = tuple["Future[bytes] | _Posted", int, float, Leeway]
"""The future, the slot that its response must have, the first deadline, and how far progress may move it."""


Tell = Callable[[bytes | BaseException], None]
"""Gets the response to a posted command, or the error that ended the command. The callback must not raise."""


class _Posted:
    """Takes the place of the future for a posted command."""

    __slots__ = ("_stream", "_tell")

    def __init__(self, stream: BatchStream, tell: Tell) -> None:
        self._stream = stream
        self._tell = tell

    def done(self) -> bool:
        return False

    def set_result(self, result: bytes, /) -> None:
        self._stream.posted -= 1
        self._tell(result)

    def set_exception(self, exception: BaseException, /) -> None:
        self._stream.posted -= 1
        self._tell(exception)


_on_frame: Callable[[int], None] | None = None


def watch_frames(watcher: Callable[[int], None] | None) -> None:
    """Call `watcher` with the number of commands of each message that any stream sends. None removes the watcher."""
    global _on_frame
    _on_frame = watcher


class BatchStream(StreamSink):
    """One BatchCommands stream. `ClientChannel` creates it, opens the HTTP/2 stream and sets `stream`."""

    __slots__ = (
        "_engine",
        "_feedback",
        "_head_seen",
        "_heads",
        "_high",
        "_max_bytes",
        "_max_requests",
        "_moved",
        "_next",
        "_owner",
        "_write",
        "batches",
        "closed",
        "deframer",
        "partners",
        "pending",
        "posted",
        "queued",
        "stream",
    )

    stream: Stream

    def __init__(self, owner: CallOwner, write: Callable[[bytes], bool], config: ChannelConfig) -> None:
        self._owner = owner
        self._engine = owner.engine
        self._write = write
        self._max_requests = config.batch_max_requests
        self._max_bytes = config.batch_max_bytes
        self._feedback = config.on_health_feedback
        self.deframer = grpc.Deframer(config.max_message_bytes)
        self._head_seen = False
        # Ids start at 128, so that each is a low byte with the continuation bit and a high part that rarely changes.
        self._next = 128
        self._high = b"\x01"
        self._heads: dict[int, tuple[bytes, bytes, int]] = {}
        self.queued: dict[bytes, Queued] = {}
        """The commands that `flush` will send, by their ids."""
        self.partners: dict[bytes, Partners] = {}
        """The queued commands that may share a batch command."""
        self.pending: dict[bytes, Pending] = {}
        self._moved: dict[bytes, float] = {}
        """The later deadlines that `expire` has given to pending commands."""
        self.posted = 0
        """How many of the pending commands are posted."""
        self.batches = 0
        """How many of them are batches, whose members are pending too."""
        self.closed = False

    # --- sending ----------------------------------------------------------------------------------------------------

    def submit(
        self, slot: int, request: bytes, future: Future[bytes] | _Posted, deadline: float, leeway: Leeway = None
    ) -> bytes:
        """Queue a command for the next `flush`; return its id."""
        number = self._next
        self._next = number + 1
        if not number & 127:
            self._set_high(number)
        ident = _LOW[number & 127] + self._high
        self.pending[ident] = future, slot, deadline, leeway
        self.queued[ident] = envelope.entry_head(slot, len(request)), request
        return ident

    def send_alone(self, ident: bytes, command: Queued) -> None:
        """Send a pending command after all, because the batch that replaced it has had no effect on it."""
        self._send(list(command), [ident])
        self._owner.flush()

    def _set_high(self, number: int) -> None:
        """Begin the next 128 ids. The cached heads are dropped, because their sizes include the length of an id."""
        self._high = envelope.varint(number >> 7)
        self._heads.clear()

    def post(self, slot: int, request: bytes, deadline: float, tell: Tell) -> None:
        """Queue a command whose response nobody awaits."""
        self.posted += 1
        self.submit(slot, request, _Posted(self, tell), deadline)

    def has_posted(self) -> bool:
        """Return whether a posted command still waits for its response."""
        return self.posted > 0

    def flush(self) -> None:
        """Encode the queued commands, in messages within the limits, and pass them to the engine."""
        if self.partners:
            partners, self.partners = self.partners, {}
            if len(partners) > 1 and not self.closed:
                share(self, partners)
        queued, self.queued = self.queued, {}
        if self.closed:
            return
        parts: list[bytes] = []
        idents: list[bytes] = []
        size = 0
        for ident, entry in queued.items():
            length = len(entry[1])
            if idents and (len(idents) >= self._max_requests or size + length > self._max_bytes):
                self._send(parts, idents)
                parts, idents, size = [], [], 0
            parts += entry
            idents.append(ident)
            size += length + 16
        if idents:
            self._send(parts, idents)

    def _send(self, parts: list[bytes], idents: list[bytes]) -> None:
        if _on_frame is not None:
            _on_frame(len(idents))
        packed = b"".join(idents)
        parts += (b"\x12", envelope.varint(len(packed)), packed)
        try:
            self._engine.send_data(self.stream, grpc.message_frame(b"".join(parts)))
        except StreamError as error:
            for ident in idents:
                self.fail(ident, ConnectionLost(str(error), not_processed=True))

    def send_now(self, slot: int, request: bytes) -> tuple[bytes, bytes] | None:
        """Send a command at once, in its own message. Return how its response ends, and the tag of that.

        The caller looks for the response itself (`answer_in`), or calls `expect`. None means that the command must be
        queued.
        """
        number = self._next
        if not number & 127:
            self._set_high(number)
        end = _END_OPENING[len(self._high)] + _LOW[number & 127] + self._high
        head, tag, size = self._heads.get(len(request) << 8 | slot) or self._head(slot, len(request), len(end))
        engine, stream = self._engine, self.stream
        if (
            size > stream.send_window
            or size > engine.send_window
            or size > engine.peer_max_frame_size
            or stream.queue
            or engine.out
        ):
            return None
        self._next = number + 1
        if _on_frame is not None:
            _on_frame(1)
        stream.send_window -= size
        engine.send_window -= size
        if not self._write(head + request + end):
            self._owner.on_full()
        return end, tag

    def _head(self, slot: int, length: int, end_size: int) -> tuple[bytes, bytes, int]:
        """Return the bytes before a command of `length` bytes, its tag, and the payload size of its DATA frame."""
        tag, entry = envelope.slot_tag(slot), envelope.entry_head(slot, length)
        message_size = len(entry) + length + end_size
        size = message_size + 5
        # Such a command is queued. From 16 MiB on, its size would not even fit into a frame header.
        if size > self._engine.peer_max_frame_size:
            return b"", tag, size
        frame = _FRAME.pack(size << 8, 0, self.stream.id, 0, message_size)
        head = self._heads[length << 8 | slot] = (frame + entry, tag, size)
        return head

    def forget(self, ident: bytes) -> bool:
        """Drop a command whose caller has gone, and ignore its response. Return True if the command was never sent."""
        self.pending.pop(ident, None)
        return self.queued.pop(ident, None) is not None

    # --- receiving --------------------------------------------------------------------------------------------------

    def answer_in(self, data: bytes, end: bytes, tag: bytes) -> bytes | None:
        """Return the response to a command of `send_now` if `data` contains nothing else, otherwise None."""
        size = len(data)
        if size < 18 or data[14] != 10 or data[16] > 127 < data[15]:
            return None
        # The entry: its length, then the tag of the command, the length of the body, and the body.
        pos, length = (16, data[15]) if data[15] < 128 else (17, data[15] & 127 | data[16] << 7)
        stop = pos + length
        if data[stop : stop + 1] == _ID_ALONE:
            end = _ID_ALONE + end[2:]
        if not data.startswith(tag, pos) or not data.startswith(end, stop):
            return None
        if (rest := stop + len(end)) < size and not _is_load_and_time(data, rest):
            return None
        pos += len(tag)
        length = data[pos]
        pos += 1
        if length > 127:
            length = length & 127 | data[pos] << 7
            pos += 1
        if pos + length != stop or not is_whole_message(self._engine, self.stream, self.deframer, data):
            return None
        return data[pos:stop]

    def expect(self, slot: int, end: bytes, future: Future[bytes], deadline: float, leeway: Leeway = None) -> bytes:
        """Let `future` have the response to a command of `send_now`. Return the command's id."""
        ident = end[2:]
        self.pending[ident] = future, slot, deadline, leeway
        return ident

    def receive_short(self, data: bytes) -> bool:
        """Process `data` if it is one DATA frame with one whole message, otherwise return False."""
        if not is_whole_message(self._engine, self.stream, self.deframer, data):
            return False
        self._take(data[14:])
        return True

    def on_data(self, data: bytes, end_stream: bool) -> None:
        """Process a DATA payload of the stream."""
        try:
            for message in self.deframer.feed(data):
                self._take(message)
        except RpcError as error:
            self._break(error)
        if end_stream:
            self._break(RpcError(Status.INTERNAL, "the stream ended without a grpc-status"))

    def _take(self, message: bytes) -> None:
        try:
            slots, bodies, idents, feedback = envelope.split(message)
        except envelope.EnvelopeError as error:
            self._break(RpcError(Status.INTERNAL, f"malformed BatchCommandsResponse: {error}"))
            return
        pending = self.pending
        for at, ident in enumerate(idents):
            # Protobuf allows a server to encode a number in more bytes than necessary.
            entry = pending.pop(ident, None) or pending.pop(envelope.varint(envelope.number_of(ident)), None)
            if entry is None:
                continue
            future, slot = entry[0], slots[at]
            if future.done():
                continue
            if slot == entry[1]:
                future.set_result(bodies[at])
            elif slot:
                future.set_exception(RpcError(Status.INTERNAL, "the server answered with another type of command"))
            else:
                text = "the server does not know this command"
                future.set_exception(RpcError(Status.UNIMPLEMENTED, text, not_processed=True))
        if self._feedback is not None and feedback is not None:
            self._feedback(feedback)

    def on_headers(self, headers: list[Header], end_stream: bool) -> None:
        """Process the response's headers, or its trailers, which end the stream."""
        if not self._head_seen:
            self._head_seen = True
            error = read_head(headers, end_stream, self.deframer)
            if error is not None:
                self._break(error)
                return
        if end_stream:
            status, text = grpc.status_from_trailers(headers) or (Status.INTERNAL, "no grpc-status")
            proof = status == Status.UNIMPLEMENTED
            if status == Status.OK:
                status, text = Status.UNAVAILABLE, "the server ended the BatchCommands stream"
            self._break(RpcError(status, text, not_processed=proof))

    def on_reset(self, code: int, not_processed: bool, reason: str) -> None:
        """Fail all commands: the stream was reset."""
        self.fail_all(reset_error(code, not_processed, reason))

    # --- the end ----------------------------------------------------------------------------------------------------

    def _break(self, error: RpcError) -> None:
        self._engine.reset(self.stream, ErrorCode.CANCEL)
        self.fail_all(error)

    def end(self) -> None:
        """Close a stream that has no pending commands."""
        self._break(RpcError(Status.CANCELLED, "the stream is no longer needed"))

    def fail_all(self, error: RpcError) -> None:
        """Fail every command; those never sent get `not_processed`."""
        self.closed = True
        for ident in list(self.pending):
            self.fail(ident, error)

    def fail(self, ident: bytes, error: RpcError) -> None:
        """Fail a command with a copy of `error`, unless the command has ended."""
        entry = self.pending.pop(ident, None)
        if entry is None or entry[0].done():
            return
        # Each future needs its own exception object, because an exception collects tracebacks.
        sure = error.not_processed or ident in self.queued
        if isinstance(error, ConnectionLost):
            entry[0].set_exception(ConnectionLost(error.details, not_processed=sure))
        else:
            entry[0].set_exception(type(error)(error.status, error.details, not_processed=sure))

    def expire(self, now: float) -> float | None:
        """Fail the commands whose deadline has passed. Return the next deadline, or None if nothing is pending."""
        earlier, self._moved = self._moved, {}
        for ident, (future, _, deadline, leeway) in list(self.pending.items()):
            if deadline > now or ident not in self.pending:
                continue
            later = earlier.get(ident, deadline)
            if later <= now:
                later = self._owner.progress.moved(deadline, leeway, self.stream.id)
            if later > now:
                self._moved[ident] = later
                continue
            unsent = self.forget(ident)
            if not future.done():
                text = "no answer within the deadline"
                future.set_exception(RpcError(Status.DEADLINE_EXCEEDED, text, not_processed=unsent))
        return min((self._moved.get(ident, entry[2]) for ident, entry in self.pending.items()), default=None)
