"""BatchCommands: many commands in one message. Responses come in any order, each id exactly once.

The commands of a message run in order in one turn of the loop. Responses that are ready leave together in one message.
Those that wait for the disk leave together when the flush is done. Commands that run in another thread or wait for a
lock get separate responses. When the client ends its side, the stream ends with the last response. As in TiKV, an
unknown command gets an empty response, and a malformed message or another cluster's id ends the stream.

A response message carries the store's health feedback once a second, and whenever a command asks for it.

No client blocks the others for long: after `_TURN_S`, the remaining large requests run one by one in later turns, and
writes of many keys run in another thread, one at a time for each stream.

Source: TiKV src/server/service/kv.rs (batch_commands, handle_batch_commands_request), service/batch.rs.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from pytikv.codec import envelope
from pytikv.codec.envelope import Command
from pytikv.errors import StorageError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.server.requests import decode, encode
from pytikv.server.services.errors import Blocking, Durable, not_durable_body
from pytikv.server.services.on_loop import ServiceOnLoop
from pytikv.server.services.response_metrics import Answer
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import ServerStream, StreamHandler

_log = logging.getLogger("pytikv.server")
_EMPTY_SLOT: Final = 255
_FEEDBACK_SLOT: Final = tikvpb.BatchCommandsRequest.Request.DESCRIPTOR.fields_by_name["GetHealthFeedback"].number
_FEEDBACK_S: Final = 1.0
_MAX_DELAY_MS: Final = 60_000
_TURN_S: Final = 0.01
"""How long the large requests of one message may occupy the loop."""
_LARGE_BYTES: Final = 2048
_MAX_LATE: Final = 1024
"""The number of large requests that may wait for a later turn. Others run at once, which slows the client down."""


class BatchCommands[U](StreamHandler):
    """The handler of one BatchCommands stream."""

    def __init__(self, service: ServiceOnLoop[U], stream: ServerStream) -> None:
        self._rt = service.rt
        self._on_loop = service
        self._service = service.service
        rpcs = service.service.rpcs
        self._slots = {slot: service.handlers[rpc] for slot, rpc in rpcs.items() if slot != _FEEDBACK_SLOT}
        self._gate = service.gate
        self._clock = service.service.clock
        self._answer_metrics = service.service.answer_metrics
        self._stream = stream
        self._send: Callable[[bytes], object] = stream.send
        """Sends a response message. While feedback is due, it is `_send_with_feedback`."""
        self._feedback_at = float("-inf")
        self._outstanding = 0  # responses and messages that must still be sent
        self._is_half_closed = False
        self._late: deque[tuple[Command, float]] = deque()
        self._writes: deque[tuple[U, int, int, float]] = deque()

    def on_message(self, message: bytes) -> None:
        """Run the commands of a message."""
        # Python calls a function in a local variable faster than one in an attribute.
        now = self._clock.now
        arrived = self._clock.arrived = now()
        if arrived >= self._feedback_at:
            self._send = self._send_with_feedback
        try:
            commands = envelope.decode(message)
        except envelope.EnvelopeError as error:
            raise RpcError(Status.INTERNAL, f"malformed BatchCommandsRequest: {error}") from None
        self._execute(commands, arrived, arrived + _TURN_S)
        if len(commands) > 1:
            self._answer_metrics.metrics.requests_in_batch.observe(len(commands))

    def _execute(self, commands: Iterable[Command], arrived: float, until: float | None) -> None:
        """Run commands. Postpone large commands that would start after `until`."""
        ready: list[Answer] = []
        waiting: list[Answer] = []
        ticket = 0
        slots = self._slots
        for slot, body, ident in commands:
            if until is not None and len(body) > _LARGE_BYTES and self._must_wait(until):
                self._postpone(Command(slot, body, ident), arrived)
                continue
            handler = slots.get(slot)
            if handler is None:
                self._other(slot, body, ident, ready)
                continue
            try:
                outcome = handler(body)
            except RpcError:
                self._answer_metrics.count_failed_command(slot)
                raise
            if isinstance(outcome, bytes):
                ready.append((slot, outcome, ident))
            elif isinstance(outcome, Durable):
                waiting.append((slot, outcome.body, ident))
                ticket = max(ticket, outcome.ticket)
            elif isinstance(outcome, Blocking) and outcome.in_turn:
                self._run_in_turn(outcome, slot, ident, arrived)
            else:
                self._outstanding += 1
                self._rt.spawn(self._run(outcome, slot, ident, arrived), name="batch command")
        if ready:
            send = self._send
            send(self._answer_metrics.finish_together(ready, arrived))
        if waiting:
            self._outstanding += 1
            self._send_when_durable(waiting, ticket, arrived)

    def _send_with_feedback(self, message: bytes) -> None:
        self._send, self._feedback_at = self._stream.send, self._clock.now() + _FEEDBACK_S
        # Serialized messages of one type merge when they are concatenated.
        self._send(message + encode(tikvpb.BatchCommandsResponse(health_feedback=self._service.health_feedback())))

    def _must_wait(self, until: float) -> bool:
        return len(self._late) < _MAX_LATE and (bool(self._late) or self._clock.now() > until)

    def _postpone(self, command: Command, arrived: float) -> None:
        self._outstanding += 1
        self._late.append((command, arrived))
        if len(self._late) == 1:
            self._rt.spawn(self._catch_up(), name="late batch commands")

    def on_half_close(self) -> None:
        """End the stream when all responses are sent."""
        self._is_half_closed = True
        if not self._outstanding:
            self._stream.finish()

    def _send_late(self, message: bytes) -> None:
        """Send outstanding responses."""
        send = self._send
        send(message)
        self._settle()

    def _settle(self) -> None:
        self._outstanding -= 1
        if self._is_half_closed and not self._outstanding:
            self._stream.finish()

    def _send_when_durable(self, answers: list[Answer], ticket: int, arrived: float) -> None:
        def on_durable(error: StorageError | None) -> None:
            if error is None:
                self._send_late(self._answer_metrics.finish_together(answers, arrived))
            else:
                body = not_durable_body(error)
                self._send_late(envelope.encode((slot, body, ident) for slot, _, ident in answers))

        self._gate.when_durable(ticket, on_durable)

    async def _catch_up(self) -> None:
        """Run the postponed commands, and let other tasks run before each."""
        while self._late:
            await self._rt.sleep(0)
            command, arrived = self._late[0]
            self._clock.arrived = arrived
            try:
                self._execute((command,), arrived, None)
            except Exception as error:
                self._fail(error)
            self._late.popleft()
            self._settle()

    def _run_in_turn(self, write: U, slot: int, ident: int, arrived: float) -> None:
        self._outstanding += 1
        self._writes.append((write, slot, ident, arrived))
        if len(self._writes) == 1:
            self._rt.spawn(self._run_writes(), name="large writes")

    async def _run_writes(self) -> None:
        while self._writes:
            try:
                await self._run(*self._writes[0])
            except Exception as error:
                self._fail(error)
            self._writes.popleft()

    def _fail(self, error: Exception) -> None:
        """End the stream after an error in a background task."""
        if isinstance(error, RpcError):
            self._stream.finish(error.status, error.details)
        else:
            # The error's text is left out, because it may quote keys or values.
            name = type(error).__name__
            _log.error("a batch command failed: %s", name, exc_info=_log.isEnabledFor(logging.DEBUG))
            self._stream.finish(Status.INTERNAL, f"internal error ({name})")

    async def _run(self, outcome: U, slot: int, ident: int, arrived: float) -> None:
        try:
            result = await self._on_loop.complete(outcome)
        except RpcError as error:
            self._answer_metrics.count_failed_command(slot)
            self._stream.finish(error.status, error.details)
            return
        if isinstance(result, bytes):
            self._send_late(self._answer_metrics.finish_together([(slot, result, ident)], arrived))
        else:
            self._send_when_durable([(slot, result.body, ident)], result.ticket, arrived)

    def _other(self, slot: int, body: bytes, ident: int, ready: list[Answer]) -> None:
        if slot == _FEEDBACK_SLOT:
            decode(kvrpcpb.GetHealthFeedbackRequest, body)
            response = kvrpcpb.GetHealthFeedbackResponse(health_feedback=self._service.health_feedback())
            ready.append((slot, encode(response), ident))
            self._send = self._send_with_feedback
            return
        if slot != _EMPTY_SLOT:
            ready.append((0, b"", ident))
            return
        request = decode(tikvpb.BatchCommandsEmptyRequest, body)
        answer = tikvpb.BatchCommandsEmptyResponse(test_id=request.test_id).SerializeToString()
        if request.delay_time:
            self._outstanding += 1
            self._rt.spawn(self._echo(answer, ident, min(request.delay_time, _MAX_DELAY_MS)), name="batch echo")
        else:
            ready.append((slot, answer, ident))

    async def _echo(self, answer: bytes, ident: int, delay_ms: int) -> None:
        await self._rt.sleep(delay_ms / 1000)
        self._send_late(envelope.encode_one(_EMPTY_SLOT, answer, ident))
