"""Removes raw data that nobody can see any more, in a server.

`storage.raw_cleaning` cleans after writes. Data that expires without any is found by a *round* through the whole store
every ten minutes. Both work in steps, outside the event loop. A failed step ends the round, and the next one starts
from the beginning.
"""

import logging
from typing import Final

from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.storage.raw_cleaning import RawCleaning
from pytikv.server.store import Store
from pytikv.types import MAX_TIMESTAMP

ROUND_S: Final = 600.0
_STEP_ENTRIES: Final = 1000
_STEPS_AT_ONCE: Final = 20
_log = logging.getLogger("pytikv.server.cleanup")


class Cleaner:
    """Call `step` about once a second. A step does nothing unless work is due."""

    def __init__(self, rt: Runtime, store: Store, metrics: StoreMetrics | None = None) -> None:
        """`metrics` counts the steps."""
        self._rt = rt
        self._metrics = metrics or StoreMetrics()
        self._store = store
        self._cleaning = RawCleaning(store.raw)
        self._position = b""
        self._next_round = rt.now() + ROUND_S

    async def step(self) -> None:
        """Clean up after writes, and continue a round that is due with some thousand entries."""
        if not self._store.api_version.has_ttl:
            return
        try:
            if self._store.engine.ticket >= self._cleaning.due_at:
                self._metrics.worker_tasks["ttl-checker"] += 1
                await self._rt.run_blocking(self._cleaning.clean)
            if self._rt.now() >= self._next_round:
                await self._continue_round()
        except TikvError as error:
            _log.warning("failed to clean up store %d: %s", self._store.id, error)
            self._end_round()

    async def _continue_round(self) -> None:
        for _ in range(_STEPS_AT_ONCE):
            position = await self._rt.run_blocking(self._clean)
            self._metrics.worker_tasks["ttl-checker"] += 1
            if position is None:
                self._end_round()
                return
            self._position = position

    def _clean(self) -> bytes | None:
        return self._store.raw.clean(self._position, _STEP_ENTRIES, MAX_TIMESTAMP).next_start

    def _end_round(self) -> None:
        self._position = b""
        self._next_round = self._rt.now() + ROUND_S
