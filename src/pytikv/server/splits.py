"""Finds large regions and the keys at which to split them.

Writes are counted for each region. After a sixteenth of the limit was written to a region, its keys in ``default`` and
``write`` are measured, in steps. Versions of one key stay together: a split never separates entries that look like an
encoded key with different timestamps, even if they are raw.

Source: TiKV components/raftstore/src/coprocessor/split_check.
"""

import contextlib
import dataclasses
import heapq
from collections.abc import Iterable
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE, Reader
from pytikv.server.regions import RegionEntry, RegionError, without_timestamp
from pytikv.server.store import Store

WATCH_SHARE: Final = 16
_STEP_KEYS: Final = 4096


@dataclasses.dataclass(frozen=True, slots=True)
class SplitLimits:
    """A region is split if its keys and values exceed this size, or if it has more keys."""

    size_bytes: int = 256 << 20
    keys: int = 2_560_000


class Measurement:
    """Measures one region. Call `step` outside the event loop until it returns False; then the attributes are final."""

    def __init__(self, data: Reader, region: metapb.Region, limits: SplitLimits) -> None:
        self.size_bytes = self.keys = 0
        self.cuts: list[bytes] = []
        """The region keys at which to split. Empty if the region is small enough."""
        self._data, self._region, self._limits = data, region, limits
        self._position = region.start_key
        self._part_bytes = self._part_keys = 0

    def step(self) -> bool:
        """Measure some thousand keys. Return whether more are left. Raises StorageError."""
        limits = self._limits
        families = [self._data.scan(cf, self._position, self._region.end_key) for cf in (CF_DEFAULT, CF_WRITE)]
        for count, (key, value) in enumerate(heapq.merge(*families, key=lambda pair: pair[0])):
            if count == _STEP_KEYS:
                self._position = key
                return True
            if self._part_bytes >= limits.size_bytes or self._part_keys >= limits.keys:
                self._cut(without_timestamp(key))
            self._part_bytes += len(key) + len(value)
            self._part_keys += 1
        # If the last part is below half of both limits, it stays with the part before.
        if self.cuts and self._part_bytes * 2 < limits.size_bytes and self._part_keys * 2 < limits.keys:
            self.cuts.pop()
        self._end_part()
        return False

    def _cut(self, border: bytes) -> None:
        if border > (self.cuts[-1] if self.cuts else self._region.start_key):
            self.cuts.append(border)
            self._end_part()

    def _end_part(self) -> None:
        self.size_bytes += self._part_bytes
        self.keys += self._part_keys
        self._part_bytes = self._part_keys = 0


class SplitChecker:
    """Splits the large regions of a store without replicas. Call `step` outside the event loop while `due` is true."""

    def __init__(self, store: Store, limits: SplitLimits) -> None:
        self._store, self._limits = store, limits
        self._current: tuple[RegionEntry, Measurement] | None = None

    def due(self) -> bool:
        """Return whether a region must be measured, because enough was written to it."""
        return self._current is not None or self._grown() is not None

    def _grown(self) -> RegionEntry | None:
        limits = self._limits
        for entry in self._store.regions.entries:
            if (entry.written_bytes - entry.checked.written_bytes) * WATCH_SHARE >= limits.size_bytes or (
                entry.written_keys - entry.checked.written_keys
            ) * WATCH_SHARE >= limits.keys:
                return entry
        return None

    def step(self) -> list[metapb.Region]:
        """Measure some thousand keys. At the end of a region, split it if necessary and return the new parts."""
        if self._current is None:
            grown = self._grown()
            if grown is None:
                return []
            grown.checked = grown.totals()
            self._current = grown, Measurement(self._store.engine, grown.meta, self._limits)
        region, measurement = self._current
        if measurement.step():
            return []
        self._current = None
        try:
            return self._store.split(region, measurement.cuts) if measurement.cuts else []
        except RegionError:
            # A client has split the region meanwhile.
            return []


def split_at(store: Store, borders: Iterable[bytes]) -> None:
    """Make regions of a store without replicas begin at these region keys. Writes to disk."""
    wanted = set(borders)
    while missing := wanted - {entry.start_key for entry in store.regions.entries}:
        region = store.regions.search(min(missing))
        # A client may split the region meanwhile. The next turn sees its parts.
        if region is not None:
            with contextlib.suppress(RegionError):
                store.split(region, [key for key in missing if region.contains(key)])
