"""The regions that PD knows: ordered by start key, without overlaps, possibly with gaps.

Stores report regions, and the epoch decides. A report is rejected if it is older than a region that it overlaps, or
than the same region. Otherwise the report removes all overlapping regions; after a split or merge, the neighbours
report themselves. Source: PD pkg/core/region.go `check`, region_tree.go.

The regions are in two parallel lists sorted by start key, and in a table by id. With 10^6 regions, a look-up takes a
microsecond, and an insertion only moves pointers.
"""

import bisect
import dataclasses
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.traffic import IDLE, Traffic

MAX_SCAN: Final = 100_000
"""The maximum number of regions in a response, about 10 MB."""


class StaleRegion(Exception):
    """A report is older than the known regions."""


@dataclasses.dataclass(slots=True)
class RegionInfo:
    """A region's metadata and its leader's last report. Do not change the messages."""

    meta: metapb.Region
    leader: metapb.Peer | None = None
    down_peers: tuple[pdpb.PeerStats, ...] = ()
    pending_peers: tuple[metapb.Peer, ...] = ()
    approximate_size_mib: int = 0
    approximate_keys: int = 0
    term: int = 0
    traffic: Traffic = IDLE
    interval_s: int = 0
    """The time in which the bytes and keys were written and read. 0: unknown."""

    def is_like(self, report: pdpb.RegionHeartbeatRequest) -> bool:
        """Return whether `report` has the same borders, leader and replicas, in the same state."""
        return (
            list(self.pending_peers) == list(report.pending_peers)
            and len(self.down_peers) == len(report.down_peers)
            and self.leader == report.leader
            and self.meta == report.region
        )

    def contains(self, key: bytes) -> bool:
        """Return whether `key` is in the region."""
        meta = self.meta
        return meta.start_key <= key and (not meta.end_key or key < meta.end_key)


class RegionTree:
    """Regions by key and by id. Keys are in the form of region borders. Thread-safe with a reentrant `mutex`."""

    def __init__(self, mutex: AbstractContextManager[object] | None = None) -> None:
        self._mutex = mutex or nullcontext()
        self._starts: list[bytes] = []
        self._regions: list[RegionInfo] = []
        self._by_id: dict[int, RegionInfo] = {}

    def __len__(self) -> int:
        return len(self._regions)

    def __iter__(self) -> Iterator[RegionInfo]:
        with self._mutex:
            return iter(list(self._regions))

    def get(self, region_id: int) -> RegionInfo | None:
        """Return a region by id, or None."""
        with self._mutex:
            return self._by_id.get(region_id)

    def search(self, key: bytes) -> RegionInfo | None:
        """Return the region that contains `key`, or None in a gap."""
        with self._mutex:
            index = bisect.bisect_right(self._starts, key) - 1
            if index < 0:
                return None
            region = self._regions[index]
            return region if region.contains(key) else None

    def search_prev(self, key: bytes) -> RegionInfo | None:
        """Return the region just before the region that contains `key`, or None if either does not exist."""
        with self._mutex:
            current = self.search(key)
            if current is None:
                return None
            index = bisect.bisect_left(self._starts, current.meta.start_key) - 1
            if index < 0 or self._regions[index].meta.end_key != current.meta.start_key:
                return None
            return self._regions[index]

    def scan(self, start_key: bytes, end_key: bytes, limit: int = 0) -> list[RegionInfo]:
        """Return the regions that overlap `[start_key, end_key)`, in order, up to `limit` (0 or less: MAX_SCAN)."""
        most = min(limit, MAX_SCAN) if limit > 0 else MAX_SCAN
        with self._mutex:
            return self._overlapping(start_key, end_key, most)

    def put(self, region: RegionInfo) -> list[RegionInfo]:
        """Apply a report. Return the other regions that were replaced. Raises StaleRegion."""
        with self._mutex:
            overlapping = self._overlapping(region.meta.start_key, region.meta.end_key, len(self))
            origin = self._by_id.get(region.meta.id)
            _check(region, origin, overlapping)
            if origin is not None:
                self._remove(origin)
            displaced = [other for other in overlapping if other is not origin]
            for other in displaced:
                self._remove(other)
            index = bisect.bisect_left(self._starts, region.meta.start_key)
            self._starts.insert(index, region.meta.start_key)
            self._regions.insert(index, region)
            self._by_id[region.meta.id] = region
            return displaced

    def _remove(self, region: RegionInfo) -> None:
        index = bisect.bisect_left(self._starts, region.meta.start_key)
        del self._starts[index], self._regions[index], self._by_id[region.meta.id]

    def _overlapping(self, start_key: bytes, end_key: bytes, most: int) -> list[RegionInfo]:
        first = bisect.bisect_right(self._starts, start_key)
        if first and self._regions[first - 1].contains(start_key):
            first -= 1
        last = bisect.bisect_left(self._starts, end_key) if end_key else len(self._starts)
        return self._regions[first : min(last, first + most)]


def gaps(regions: Iterable[RegionInfo], start_key: bytes, end_key: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the parts of a range that no region contains. `regions`: those that overlap the range, in order."""
    position = start_key
    for region in regions:
        if region.meta.start_key > position:
            yield position, region.meta.start_key
        position = region.meta.end_key
        if not position:
            return
    if not end_key or position < end_key:
        yield position, end_key


def _check(region: RegionInfo, origin: RegionInfo | None, overlapping: list[RegionInfo]) -> None:
    epoch = region.meta.region_epoch
    for other in overlapping:
        if epoch.version < other.meta.region_epoch.version:
            raise StaleRegion(f"region {region.meta.id} is older than region {other.meta.id}, which it overlaps")
    if origin is None:
        return
    known = origin.meta.region_epoch
    if epoch.version < known.version or epoch.conf_ver < known.conf_ver or 0 < region.term < origin.term:
        raise StaleRegion(f"the report of region {region.meta.id} is older than the last one")
