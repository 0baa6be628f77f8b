"""The regions of a PD: a thread-safe tree with a copy on disk.

Changes hold the writer's mutex, so that they reach the disk in order. The tree has its own mutex, which is never held
during a write. Regions are written without a sync, because the stores will report them again.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.locks import mutex
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.state.regions import MAX_SCAN, RegionInfo, RegionTree, StaleRegion, gaps
from pytikv.server.pd.state.storage import REGION_PREFIX, MetaStorage, u64_key
from pytikv.server.traffic import REPORT_S, Traffic


class RegionMap(RegionTree):
    """The regions that stores have reported. Loads the regions in `storage`."""

    def __init__(self, storage: MetaStorage, writer: AbstractContextManager[object]) -> None:
        super().__init__(mutex())
        self._storage = storage
        self._writer = writer
        for key, data in storage.scan(REGION_PREFIX):
            try:
                self.put(RegionInfo(metapb.Region.FromString(data)))
            except StaleRegion:
                storage.write({key: None}, sync=False)

    def report(self, info: RegionInfo) -> None:
        """Apply a leader's report, unless it is older than the known region. Writes to disk, unsynced."""
        region = info.meta
        with self._writer:
            known = self._by_id.get(region.id)
            try:
                displaced = self.put(info)
            except StaleRegion:
                return
            if known is None or displaced or known.meta != region:
                changes: dict[bytes, bytes | None] = {u64_key(REGION_PREFIX, r.meta.id): None for r in displaced}
                changes[u64_key(REGION_PREFIX, region.id)] = region.SerializeToString()
                self._storage.write(changes, sync=False)

    def report_traffic(self, region_id: int, traffic: Traffic) -> None:
        """Apply the traffic that a store in this process reports. Does not wait for the disk."""
        with self._mutex:
            known = self._by_id.get(region_id)
            if known is not None:
                known.traffic = traffic
                known.interval_s = REPORT_S

    def batch_scan(self, ranges: Sequence[tuple[bytes, bytes]], limit: int, *, contain_all: bool) -> list[RegionInfo]:
        """Return up to `limit` regions that overlap any of the ranges, without repetitions.

        Raises PdError if the ranges are not sorted or overlap. `contain_all`: also if there is a gap between regions.
        """
        _check_ranges(ranges)
        most = min(limit, MAX_SCAN) if limit > 0 else MAX_SCAN
        found: list[RegionInfo] = []
        with self._mutex:
            for start_key, end_key in ranges:
                part = self._overlapping(start_key, end_key, most)
                if contain_all:
                    _check_gaps(part, start_key, end_key, complete=len(part) < most)
                if found and part and found[-1] is part[0]:
                    part = part[1:]
                found += part
                if len(found) >= most:
                    return found[:most]
        return found


def _check_ranges(ranges: Sequence[tuple[bytes, bytes]]) -> None:
    previous_end: bytes | None = None
    for start_key, end_key in ranges:
        # An end of b"" means infinity: nothing may follow it.
        if previous_end is not None and (not previous_end or start_key < previous_end):
            raise PdError("invalid key range, ranges overlapped", type=pdpb.UNKNOWN)
        if end_key and start_key > end_key:
            raise PdError("invalid key range, start key > end key", type=pdpb.UNKNOWN)
        previous_end = end_key


def _check_gaps(regions: Sequence[RegionInfo], start_key: bytes, end_key: bytes, *, complete: bool) -> None:
    # What follows a list that was cut at its limit is not a gap.
    checked_to = end_key if complete else regions[-1].meta.end_key
    for start, end in gaps(regions, start_key, checked_to):
        raise PdError(f"no region holds [{start.hex()}, {end.hex()})", type=pdpb.REGIONS_NOT_CONTAIN_ALL_KEY_RANGE)
