"""Limits the requests of background jobs for each region and each store.

Each region has one slot of its own, so silent regions delay no work for healthy regions. A region may run up to
`background_worker_size` requests at once, as long as its store has spare slots: those of `_BUSY_REGIONS` regions.

In a blocking client each waiting request may keep a connection. So there, a store gets requests for at most
`regions_per_store` regions at once, and a silent store leaves connections for the others.

A slot is held for one attempt, not during the wait before the next. Requests of calls and heartbeats need no slot.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final

from pytikv._support.context_vars import reset_variable
from pytikv.client.connections.backoff import Backoffer
from pytikv.client.resilience.bulkhead import Bulkhead, QueueTimeout
from pytikv.rt.interface import Runtime

_BUSY_REGIONS: Final = 8

_Key = tuple[str, int, str]
"""A set of slots: "region" or "store", its id, and the purpose."""

current_limits: Final[ContextVar[BackgroundLimits | None]] = ContextVar("pytikv_background_limits", default=None)
"""The limits for the requests of the current task. None unless the task runs a background job."""


class BackgroundLimits:
    """The slots of one client. Use them only in the event loop that runs the client's background tasks."""

    def __init__(self, rt: Runtime, per_region: int, regions_per_store: int | None = None) -> None:
        self._rt = rt
        self._per_region = per_region
        self._regions_per_store = regions_per_store and max(regions_per_store, _BUSY_REGIONS)
        self._busy: dict[_Key, Bulkhead] = {}

    async def run[T](self, region_id: int, store_id: int, backoffer: Backoffer, send: Callable[[], Awaitable[T]]) -> T:
        """Run `send` in a slot of its region and store. Raises the error of `backoffer` if its deadline comes first."""
        # The id of this list stands for the request as the holder of its slots.
        held: list[_Key] = []
        # An interceptor may make calls of its own, which must not wait for the slot that it holds.
        token = current_limits.set(None)
        try:
            await self._enter(("region", region_id, "all"), self._per_region, backoffer, held)
            own, spare = ("region", region_id, "own"), ("store", store_id, "spare")
            if own not in self._busy or not self._try_enter(spare, (self._per_region - 1) * _BUSY_REGIONS, held):
                await self._enter(own, 1, backoffer, held)
                if self._regions_per_store is not None:
                    await self._enter(("store", store_id, "regions"), self._regions_per_store, backoffer, held)
            return await send()
        finally:
            reset_variable(token)
            for key in reversed(held):
                self._leave(key, held)

    def _try_enter(self, key: _Key, limit: int, held: list[_Key]) -> bool:
        slots = self._busy.get(key)
        if slots is None:
            slots = self._busy[key] = Bulkhead(self._rt, limit, max_queue=0, max_queue_s=0.0)
        if not slots.try_enter(id(held)):
            return False
        held.append(key)
        return True

    async def _enter(self, key: _Key, limit: int, backoffer: Backoffer, held: list[_Key]) -> None:
        if self._try_enter(key, limit, held):
            return
        try:
            await self._busy[key].enter(id(held), backoffer.deadline, is_patient=True)
        except QueueTimeout:
            raise backoffer.exhausted(f"other background requests to {key[0]} {key[1]} are still running") from None
        held.append(key)

    def _leave(self, key: _Key, held: list[_Key]) -> None:
        slots = self._busy[key]
        slots.leave(id(held))
        if not slots.in_flight:
            del self._busy[key]
