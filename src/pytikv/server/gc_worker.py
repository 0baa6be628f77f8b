"""Removes the versions below PD's GC safe point from disk.

Clients decide how far garbage collection goes: they raise the transaction safe point, resolve the locks below it, and
raise the GC safe point. Then the worker starts a *round* through all write records, in steps of some thousand, outside
the event loop. If the safe point rises during a round, the rest of the round uses the new safe point, and the next
round does the part before. A failed step ends the round, and the next call starts from the beginning.

`mvcc.gc` decides what to remove. After a restart, the first round checks everything.

Source: TiKV src/server/gc_worker/gc_manager.rs.
"""

import logging
from typing import Final

from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.store import Store

_STEPS_AT_ONCE: Final = 20
_log = logging.getLogger("pytikv.server.gc")


class GcWorker:
    """Call `step` about once a second. A step does nothing outside a round."""

    def __init__(self, rt: Runtime, store: Store, metrics: StoreMetrics | None = None) -> None:
        """`metrics` counts the steps."""
        self._rt = rt
        self._metrics = metrics or StoreMetrics()
        self._store = store
        self._position = b""
        self._round_began_at = 0
        """The safe point at the start of the current round, or 0 if there is none."""
        self.done_up_to = 0
        """All garbage below this timestamp has been removed."""

    async def step(self) -> None:
        """Start or continue a round, with some ten thousand records."""
        safe_point = self._store.pd.gc_safe_point
        if not self._round_began_at:
            if safe_point <= self.done_up_to:
                return
            self._round_began_at, self._position = safe_point, b""
            self._metrics.is_collecting = True
        try:
            for _ in range(_STEPS_AT_ONCE):
                began = self._rt.now()
                position = await self._rt.run_blocking(self._store.txn.gc_step, safe_point, self._position)
                self._metrics.gc_steps.observe(self._rt.now() - began)
                if position is None:
                    self.done_up_to, self._round_began_at = self._round_began_at, 0
                    self._metrics.is_collecting = False
                    return
                self._position = position
        except TikvError as error:
            _log.warning("failed to collect the garbage of store %d: %s", self._store.id, error)
            self._metrics.failed_gc_steps += 1
            self._metrics.is_collecting = False
            self._round_began_at = 0
