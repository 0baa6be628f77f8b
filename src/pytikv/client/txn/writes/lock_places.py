"""Limits the lock requests of a blocking client that wait in the queues of stores.

Each such request keeps a connection. If they had all connections, the owner of the lock could not commit. So half of
`max_connections` may wait there. A request without a place asks the store to respond at once. If its key is locked, the
call waits in the client for a place, and asks again after `_POLL_S` at the latest.
"""

from __future__ import annotations

from typing import Final

from pytikv.client.resilience.bulkhead import Bulkhead, QueueTimeout
from pytikv.client.txn.backend import TxnBackend, shared_service

_POLL_S: Final = 1.0  # as long as TiKV queues a request


def places_of(backend: TxnBackend) -> Bulkhead | None:
    """Return the places of a client, or None if its requests share connections."""
    if not backend.rt.exclusive_connections:
        return None
    return shared_service(backend, Bulkhead, _new_places)


def _new_places(backend: TxnBackend) -> Bulkhead:
    limit = max(1, backend.config.max_connections // 2)
    return Bulkhead(backend.rt, limit, max_queue=0, max_queue_s=0.0)


async def wait_for_place(places: Bulkhead, holder: object, now: float, until: float) -> bool:
    """Wait for a place, at most until `until`. Return whether `holder` has one."""
    try:
        await places.enter(holder, min(now + _POLL_S, until), is_patient=True)
    except QueueTimeout:
        return False
    return True
