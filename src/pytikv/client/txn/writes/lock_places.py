"""Decides where a lock request waits. The rule: no limit of the client holds back a lock's owner behind its waiters.

A request that waits at a store keeps a connection busy, and a slot of the bulkhead. So only half of each may wait.
The others cannot wait in the client instead: a store finds a deadlock only among the requests in its queues, and
forgets a wait when it ends (TiKV src/server/lock_manager/waiter_manager.rs). They use a side channel
(`connections.side_channels`), which no limit counts.

That way is open only to transactions that want or hold a *contended* key: one at which a running call of this client
has met another transaction. So the limits still refuse new calls to a store that is merely slow.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, KeysView
from typing import Final

from pytikv.client.resilience.bulkhead import Bulkhead
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.rt.locks import mutex
from pytikv.settings.client_config import ClientConfig

MAX_SIDE_REQUESTS: Final = 10_000
_PD_STREAMS: Final = 3  # for timestamps, regions and resource groups; each may keep a connection


class Place(enum.Enum):
    """Where a lock request waits."""

    POOL = "on a connection of the pool, within the limits"
    SIDE = "on the side channel"
    NOWHERE = "nowhere: the store is asked to respond at once"


def places_in_pool(config: ClientConfig) -> int:
    """Return how many lock requests may wait within the limits of a client."""
    tightest = max(0, config.max_connections - _PD_STREAMS)
    if config.bulkhead is not None:
        tightest = min(tightest, config.bulkhead.max_in_flight)
    return tightest // 2


class LockPlaces:
    """The places and the contended user keys of one client. Thread-safe.

    A *holder* is any object that stands for the requests for one batch of keys. It must `leave` in the end.
    """

    def __init__(self, backend: TxnBackend) -> None:
        self.pool = Bulkhead(backend.rt, places_in_pool(backend.config), max_queue=0, max_queue_s=0.0)
        self.side = Bulkhead(backend.rt, MAX_SIDE_REQUESTS, max_queue=0, max_queue_s=0.0)
        self._lock = mutex()
        self._keys_of: dict[object, set[bytes]] = {}
        self._waiters_at: dict[bytes, set[object]] = {}

    @classmethod
    def of(cls, backend: TxnBackend) -> LockPlaces:
        """Return the instance that all views of this connection share."""
        return shared_service(backend, cls, cls)

    def note_contended(self, holder: object, keys: Iterable[bytes]) -> None:
        """Count keys as contended until `holder` leaves."""
        with self._lock:
            for key in keys:
                self._keys_of.setdefault(holder, set()).add(key)
                self._waiters_at.setdefault(key, set()).add(holder)

    def step_aside(self, holder: object, wanted: Iterable[bytes], held: KeysView[bytes]) -> Place:
        """Return where a request waits if the limits are reached. Its transaction has locked the keys in `held`."""
        self.pool.leave(holder)
        with self._lock:
            contended = self._waiters_at.keys()
            is_unrelated = contended.isdisjoint(wanted) and contended.isdisjoint(held)
        if is_unrelated or not self.side.try_enter(holder):
            return Place.NOWHERE
        return Place.SIDE

    def leave(self, holder: object) -> None:
        """Free the place of `holder`, and forget its keys."""
        self.pool.leave(holder)
        self.side.leave(holder)
        if holder not in self._keys_of:
            return
        with self._lock:
            for key in self._keys_of.pop(holder):
                waiters = self._waiters_at.pop(key, set())
                waiters.discard(holder)
                if waiters:
                    self._waiters_at[key] = waiters
