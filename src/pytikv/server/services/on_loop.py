"""Finishes the requests of a service on an event loop: those that take time, and those that wait for the disk."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

from pytikv.errors import StorageError
from pytikv.rt.interface import Future, Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.services.errors import Blocking, Durable, Queued, Result, Unfinished, not_durable_body
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.lock_waits import LockWaits
from pytikv.wire.errors import RpcError
from pytikv.wire.server import CallInfo, Unary


class ServiceOnLoop[U](ABC):
    """A service on an event loop. Subclasses finish the requests for which a handler had no response.

    `U` is their type for such requests. `service` has the store's clock, metrics and health.
    """

    handlers: Mapping[str, Callable[[bytes], bytes | Durable | U]]
    """The handlers by the name of their RPC, which a subclass sets. They take a serialized request and never wait."""

    def __init__(self, rt: Runtime, service: KvService, gate: Gate, waits: LockWaits) -> None:
        self.rt = rt
        self.service = service
        self.gate = gate
        self.waits = waits

    @abstractmethod
    def complete(self, outcome: U) -> Awaitable[bytes | Durable]:
        """Finish a request that takes time."""

    def _finish(self, rpc: str, outcome: bytes | Durable | U) -> bytes | Awaitable[bytes]:
        arrived = self.service.clock.arrived
        if isinstance(outcome, bytes):
            return self.service.answer_metrics.finish(rpc, outcome, arrived)
        if isinstance(outcome, Durable):
            return self._finish_durable(rpc, outcome.body, self._when_durable(outcome.ticket), arrived)
        return self._finish_late(rpc, outcome, arrived)

    async def _finish_late(self, rpc: str, outcome: U, arrived: float) -> bytes:
        result = await self.complete(outcome)
        if isinstance(result, Durable):
            return await self._finish_durable(rpc, result.body, self._when_durable(result.ticket), arrived)
        return self.service.answer_metrics.finish(rpc, result, arrived)

    async def _finish_durable(
        self, rpc: str, body: bytes, durable: Future[StorageError | None], arrived: float
    ) -> bytes:
        # The wait ends with the flush, or is cancelled at the call's deadline.
        error = await self.rt.wait(durable, None)
        if error is not None:
            return not_durable_body(error)
        return self.service.answer_metrics.finish(rpc, body, arrived)

    async def run_to_end(self, outcome: Unfinished) -> bytes | Durable:
        """Finish a command: run it in another thread, or wait for its latches or its lock."""
        metrics = self.service.answer_metrics.metrics
        metrics.pending += 1
        result: Result = outcome
        try:
            while not isinstance(result, bytes | Durable):
                if isinstance(result, Blocking):
                    result = await self.rt.run_blocking(result.run)
                elif isinstance(result, Queued):
                    result = await self._turn_of(result)
                else:
                    result = result.finish(await self.waits.finish(result.waiting))
            return result
        finally:
            metrics.pending -= 1

    async def _turn_of(self, queued: Queued) -> Result:
        try:
            # The wait needs no deadline, because it ends when the running commands do.
            return await self.rt.wait(queued.result, None)
        except BaseException:
            queued.cancel()
            raise

    def _when_durable(self, ticket: int) -> Future[StorageError | None]:
        """Return a future for the end of a write. Call this in the turn of the loop that got the ticket."""
        durable: Future[StorageError | None] = self.rt.create_future()

        def on_durable(error: StorageError | None) -> None:
            if not durable.done():
                durable.set_result(error)

        self.gate.when_durable(ticket, on_durable)
        return durable

    def unary(self, rpc: str, handler: Callable[[bytes], bytes | Durable | U]) -> Unary:
        """Return the route of one RPC."""

        def handle(request: bytes, info: CallInfo) -> Any:
            self.service.clock.arrive()
            try:
                return self._finish(rpc, handler(request))
            except RpcError:
                self.service.answer_metrics.count_failure(rpc)
                raise

        return Unary(handle)


# --- waiting for the disk ---------------------------------------------------------------------------------------------
# Delays responses until their writes are durable, with one flush for all writes of a turn of the loop.
#
# The first response of a turn starts the flusher, which runs after the turn, so that the flush covers all of its
# writes. Responses that arrive during a flush wait for the next flush. A failed flush fails all of them, and all later
# responses, because the engine is then read-only.

Tell = Callable[[StorageError | None], None]
"""Receives None when a write is durable, or the reason why it is not."""


class Gate(Protocol):
    """Holds responses back until their writes are durable."""

    def when_durable(self, ticket: int, tell: Tell, /) -> None:
        """Call `tell` with the outcome of the write with `ticket`, in a later turn of the loop."""
        ...


class DurableGate:
    """The flusher of one store. Used by one event loop. The limits of connections also limit its queue."""

    def __init__(self, rt: Runtime, engine: Engine, on_durable: Callable[[int], None], metrics: StoreMetrics) -> None:
        """`on_durable(ticket)` is called before the responses leave."""
        self._metrics = metrics
        self._rt = rt
        self._engine = engine
        self._on_durable = on_durable
        self._waiting: list[tuple[int, float, Tell]] = []
        self._is_flushing = False

    def when_durable(self, ticket: int, callback: Tell) -> None:
        """Call `callback(None)` later, when the change with `ticket` is durable, or `callback(error)`."""
        self._waiting.append((ticket, self._rt.now(), callback))
        if not self._is_flushing:
            self._is_flushing = True
            self._rt.spawn(self._flush_all(), name="durable-gate")

    async def _flush_all(self) -> None:
        try:
            while self._waiting:
                waiting, self._waiting = self._waiting, []
                error = await self._flush(max(ticket for ticket, _, _ in waiting))
                now = self._rt.now()
                writes = self._metrics.writes
                for _, since, callback in waiting:
                    if error is None:
                        writes.observe(now - since)
                    else:
                        self._metrics.failed_writes += 1
                    callback(error)
        finally:
            self._is_flushing = False

    async def _flush(self, ticket: int) -> StorageError | None:
        if self._engine.durable_ticket < ticket:
            try:
                await self._rt.run_blocking(self._engine.flush)
            except StorageError as error:
                return error
        self._on_durable(self._engine.durable_ticket)
        return None
