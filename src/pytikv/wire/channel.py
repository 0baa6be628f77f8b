"""A client's channel: one connection to one address, for unary calls, streams and BatchCommands.

On a shared runtime (asyncio, simulation), all requests of one turn of the loop leave in one write, commands among them
in one BatchCommands message, and one timer serves deadlines and keepalive. On an exclusive runtime (the blocking API),
the caller's own wait has the deadline, and a single command bypasses the HTTP/2 engine (`send_now`, `answer_in`). On
both, a stream with one message at a time sends that message at once (`ClientStream.ask`).

All errors are RpcError or subclasses of it. Limits: `ChannelConfig`.

Source: grpc, doc/PROTOCOL-HTTP2.md; client-go config/client.go (keepalive, batch sizes).
"""

import math
from typing import Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import Future
from pytikv.rt.tracebacks import to_keep
from pytikv.wire import grpc
from pytikv.wire.batch_commands import BATCH_COMMANDS_PATH, BatchStream, Tell
from pytikv.wire.calls import ClientStream, UnaryCall, without_window_updates
from pytikv.wire.client_connection import ClientConnection
from pytikv.wire.config import ChannelConfig
from pytikv.wire.errors import ConnectionLost, RpcError, Status
from pytikv.wire.progress import Leeway
from pytikv.wire.request_headers import Metadata
from pytikv.wire.shared_commands import Partners

__all__ = ["ChannelConfig", "ClientChannel", "Metadata"]

_MAX_POSTED: Final = 64
_SENT_TOGETHER: Final = 32
"""So many commands are sent at once, before the end of the loop's turn: the store works while the client goes on."""


class ClientChannel(ClientConnection):
    """A gRPC channel to one address. All methods must run in the event loop that called `connect`."""

    async def batch(
        self, slot: int, request: bytes, deadline: float, leeway: Leeway = None, partners: Partners | None = None
    ) -> bytes:
        """Send one command over BatchCommands and return the serialized response.

        `slot` is the field number in the `oneof` of BatchCommandsRequest, `request` the serialized command. Raises
        RpcError: DEADLINE_EXCEEDED at `deadline`, UNIMPLEMENTED (not processed) if the server does not know the
        command. If the caller is cancelled, the server may still execute the command. With `leeway`, the progress of
        transfers moves the deadline (`wire.progress`). Commands with equal `partners` may be sent as one
        (`wire.shared_commands`).
        """
        batch = self._batch
        if batch is None or batch.closed:
            batch = self._open_batch()
        if len(batch.pending) >= self.config.max_in_flight:
            raise RpcError(Status.RESOURCE_EXHAUSTED, "too many commands in flight", not_processed=True)
        self.used_at = now = self.rt.now()
        if deadline <= now:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no time left to send the command", not_processed=True)
        if (
            self._exclusive
            and len(batch.pending) == batch.posted
            and not self._blocked
            and not self._is_doubtful
            and self.rt.is_alone()
            and (sent := batch.send_now(slot, request)) is not None
        ):
            look = now + self.config.keepalive
            data = self.rt.receive(self.transport, look if look < deadline else deadline)  # type: ignore[arg-type]  # after a send there is a transport
            data = without_window_updates(self.engine, batch.stream, data)
            answer = batch.answer_in(data, *sent)
            if answer is not None:
                return answer
            ident, future = self._look_further(batch, slot, sent[0], data, deadline, leeway)
        else:
            self.check_room()
            future = self.rt.create_future()
            ident = batch.submit(slot, request, future, deadline, leeway)
            if partners is not None:
                batch.partners[ident] = partners
            if not self._exclusive and len(batch.queued) >= _SENT_TOGETHER:
                self._flush_turn()
            elif not self._flush_queued:
                self._flush_soon()
        try:
            if self._exclusive:
                return await self._wait(future, deadline, leeway, batch)
            if deadline < self._timer.when:
                self._arm(deadline)
            return await future
        except TimeoutError:
            self._doubt()
            unsent = batch.forget(ident)
            self._on_timeout(now)
            pass_interrupt()
            text = f"{self.address}: no answer within the deadline"
            raise RpcError(Status.DEADLINE_EXCEEDED, text, not_processed=unsent) from None
        except BaseException as error:
            batch.forget(ident)
            if _is_timeout(error):
                self._on_timeout(now)
            raise

    def _look_further(
        self, batch: BatchStream, slot: int, end: bytes, data: bytes, deadline: float, leeway: Leeway
    ) -> tuple[bytes, Future[bytes]]:
        """Return the id of a command of `send_now`, and a future for its response. `data`: what was received first."""
        # The connection may have ended before anybody expected the response.
        if self._error is not None:
            raise ConnectionLost(self._error.details)
        future: Future[bytes] = self.rt.create_future()
        ident = batch.expect(slot, end, future, deadline, leeway)
        if data:
            self.data_received(data)
        return ident, future

    def post(self, slot: int, request: bytes, deadline: float, tell: Tell) -> bool:
        """Send a command without waiting for its response, at the end of the loop's turn.

        A blocking call sends the command when the call ends or waits.

        `tell` gets the response or the error, in any thread. `deadline` only ends the wait if other calls share the
        connection. Returns False, and sends nothing, if the channel has no room.
        """
        batch = self._batch
        if batch is None or batch.closed or batch.posted >= _MAX_POSTED:
            return False
        if self._exclusive:
            if not batch.queued:
                # The call's next request may wait for a lock that this command releases.
                self.rt.at_call_end(self._flush_turn, self._flush_early, urgent=True)
        elif not self._flush_queued:
            self._flush_soon()
        batch.post(slot, request, deadline, tell)
        if not self._exclusive:
            if deadline < self._timer.when:
                self._arm(deadline)
        elif self.transport is not None:
            self.rt.read_soon(self.transport, batch.has_posted)
        return True

    def _flush_early(self) -> bool:
        self._flush_turn()
        return True

    async def unary(
        self,
        path: bytes | str,
        request: bytes,
        *,
        deadline: float,
        metadata: Metadata = (),
        max_bytes: int | None = None,
        leeway: Leeway = None,
    ) -> bytes:
        """Make a unary call and return the serialized response. Raises RpcError. Cancelling resets the stream.

        `max_bytes` lowers `max_message_bytes` for this response. `leeway` is as in `batch`.
        """
        self.rt.check_loop()
        self._check_usable()
        self.check_room()
        self.used_at = now = self.rt.now()
        if deadline <= now:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no time left to send the request", not_processed=True)
        most = self.config.max_message_bytes
        call = UnaryCall(self, deadline, most if max_bytes is None else min(most, max_bytes), leeway)
        # The server's own timer does not stop during a transfer, so it gets the latest deadline.
        block = self._headers.encode(path, metadata, (deadline if leeway is None else leeway[1]) - now)
        data = grpc.message_frame(request)
        self._calls[call] = None
        if self.engine.can_open():
            self._begin(call, block, data)
        elif len(self._waiting) >= self.config.max_in_flight and not self._purge_waiting():
            self._calls.pop(call, None)
            raise RpcError(Status.RESOURCE_EXHAUSTED, "too many calls wait for a stream", not_processed=True)
        else:
            self._waiting.append((call, block, data))
        try:
            return await self._answer(call, now, deadline)
        except RpcError as error:
            # The call keeps the error, so the frames that reference the call would form a reference cycle.
            del call
            to_keep(error)
            raise

    async def _answer(self, call: UnaryCall, began: float, deadline: float) -> bytes:
        try:
            if self._exclusive:
                return await self._wait(call.future, deadline, call.leeway, call)
            if deadline < self._timer.when:
                self._arm(deadline)
            return await call.future
        except TimeoutError:
            self._doubt()
            error = RpcError(
                Status.DEADLINE_EXCEEDED,
                f"{self.address}: no answer within the deadline",
                not_processed=call.stream is None,
            )
            call.fail(error)
            self._on_timeout(began)
            pass_interrupt()
            raise error from None
        except BaseException as failure:
            call.fail(RpcError(Status.CANCELLED, "cancelled by the caller"))
            if _is_timeout(failure):
                self._on_timeout(began)
            raise

    def stream(self, path: bytes | str, *, deadline: float | None, metadata: Metadata = ()) -> ClientStream:
        """Start a streaming call of any kind. `deadline` limits the whole stream; None means no limit.

        Raises RpcError if the channel is not usable or has no free stream (RESOURCE_EXHAUSTED).
        """
        self.rt.check_loop()
        self._check_usable()
        self.used_at = now = self.rt.now()
        if deadline is not None and deadline <= now:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no time left to begin the stream", not_processed=True)
        block = self._headers.encode(path, metadata, None if deadline is None else deadline - now)
        if not self.engine.can_open():
            raise RpcError(Status.RESOURCE_EXHAUSTED, f"{self.address}: no stream is free", not_processed=True)
        call = ClientStream(self, deadline, self.config.max_message_bytes)
        call.stream = self._open_stream(call, block)
        call.stream.auto_window = False
        self._calls[call] = None
        # On an exclusive runtime the headers wait for the first message: one write instead of two.
        if not self._exclusive:
            self.flush()
            self._arm(math.inf if deadline is None else deadline)
        return call

    def _open_batch(self) -> BatchStream:
        transport = self._check_usable()
        if not self.engine.can_open():
            raise RpcError(Status.RESOURCE_EXHAUSTED, f"{self.address}: no stream is free", not_processed=True)
        batch = BatchStream(self, transport.write, self.config)
        batch.stream = self._open_stream(batch, self._headers.encode(BATCH_COMMANDS_PATH))
        self._batch = batch
        return batch

    async def _wait(
        self, future: Future[bytes], deadline: float, leeway: Leeway, sink: BatchStream | UnaryCall
    ) -> bytes:
        """Wait on an exclusive runtime, and look after the connection meanwhile."""
        rt, until = self.rt, deadline
        if self._is_doubtful:
            look = self._keepalive.resume(rt.now())
        elif deadline - self.used_at <= self.config.keepalive:
            look = math.inf
        else:
            look = self._keepalive.restart(rt.now())
        while True:
            try:
                return await rt.wait(future, look if look < until else until, self.transport)
            except TimeoutError:
                pass_interrupt()
                if look >= until:
                    later = self.progress.moved(deadline, leeway, sink.stream.id if sink.stream else 0)
                    if later <= until:
                        raise
                    until = later
                elif not future.done():
                    look = self._check_alive(rt.now())

    def _doubt(self) -> None:
        """Note on an exclusive runtime that a call got no response."""
        if not self._is_doubtful:
            self._is_doubtful = True
            self._keepalive.restart(self.used_at)


def _is_timeout(error: BaseException) -> bool:
    return isinstance(error, RpcError) and error.status == Status.DEADLINE_EXCEEDED
