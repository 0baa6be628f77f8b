"""Tracks which stores are alive.

Stores that share a region send each other heartbeats, even while it is hibernating.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pytikv.proto import metapb_pb2 as metapb

_MET_S: Final = 10.0


class Neighbours:
    """The other stores as one store sees them."""

    def __init__(self, own_id: int, now: float, election_s: float) -> None:
        self._election_s = election_s
        self._own_id = own_id
        self._started_s = now
        self._heard: dict[int, float] = {}
        self._starts: dict[int, int] = {}
        self._away: set[int] = set()
        self._ids: list[int] = []
        self._met_s = float("-inf")

    def heard(self, store_id: int, now: float) -> None:
        """Record a message from a store."""
        self._heard[store_id] = now

    def greeted(self, store_id: int, start: int) -> None:
        """Record a store's heartbeat. `start` differs after each start of the store."""
        if self._starts.get(store_id) != start:
            self._starts[store_id] = start
            self._away.add(store_id)

    def returned(self, now: float) -> set[int]:
        """Return the stores that have restarted, or were silent for an election timeout, and are alive again.

        Each return is reported once. This must be called more often than once in an election timeout.
        """
        self._away |= self.silent(now)
        returned = {store_id for store_id in self._away if self.is_alive(store_id, now)}
        self._away -= returned
        return returned

    def last_heard(self, store_id: int) -> float:
        """Return the time of a store's last message, or of this store's start if there was none."""
        return self._heard.get(store_id, self._started_s)

    def is_alive(self, store_id: int, now: float) -> bool:
        """Return whether a store has sent a message within the election timeout."""
        return store_id == self._own_id or now - self.last_heard(store_id) < self._election_s

    def silent(self, now: float) -> set[int]:
        """Return the stores that are not alive."""
        return {store_id for store_id in self._ids if not self.is_alive(store_id, now)}

    def has(self, store_id: int) -> bool:
        """Return whether a store was in the last result of `ids`."""
        return store_id in self._ids

    def members_changed(self) -> None:
        """Let the next `ids` look at the regions again."""
        self._met_s = float("-inf")

    def ids(self, regions: Iterable[metapb.Region], now: float) -> list[int]:
        """Return the stores with replicas of `regions`."""
        if now - self._met_s > _MET_S:
            self._met_s = now
            self._ids = sorted({peer.store_id for region in regions for peer in region.peers} - {self._own_id})
        return self._ids
