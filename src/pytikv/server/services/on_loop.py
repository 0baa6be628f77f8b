"""Finishes the requests of a service on an event loop: those that take time, and those that wait for the disk."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic, TypeVar

from pytikv.errors import StorageError
from pytikv.rt.interface import Future, Runtime
from pytikv.server.services.durable import Gate
from pytikv.server.services.errors import Blocking, Durable, Queued, Result, Unfinished, not_durable_body
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.lock_waits import LockWaits
from pytikv.wire.errors import RpcError
from pytikv.wire.server import CallInfo, Unary

U = TypeVar("U")


class ServiceOnLoop(ABC, Generic[U]):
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
