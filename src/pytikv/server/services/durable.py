"""Delays responses until their writes are durable, with one flush for all writes of a turn of the loop.

The first response of a turn starts the flusher, which runs after the turn, so that the flush covers all of its writes.
Responses that arrive during a flush wait for the next flush. A failed flush fails all of them, and all later responses,
because the engine is then read-only.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from pytikv.errors import StorageError
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.metrics.counters import StoreMetrics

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
