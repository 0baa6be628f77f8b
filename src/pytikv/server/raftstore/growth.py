"""Splits the regions of this store's leaders that have become too large.

`store.SplitChecker` decides whether and where to split. This module runs it on one region at a time, and splits through
the Raft log.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Iterator
from typing import cast

from pytikv.errors import TikvError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.sizes import DataSize
from pytikv.server.regions import RegionEntry, RegionError, RegionTable
from pytikv.server.store import WATCH_SHARE, SplitChecker, SplitLimits, Store
from pytikv.wire.errors import RpcError

__all__ = ["Growth"]

_PATIENCE_S = 10.0
_UNSURE_S = 30.0
"""How often regions are measured because a range was deleted or a split has failed."""
_log = logging.getLogger("pytikv.server")


@dataclasses.dataclass(slots=True)
class _Measured:
    """A store with only this region, for `SplitChecker`. It records the split keys."""

    engine: Engine
    regions: RegionTable
    split_limits: SplitLimits
    cuts: list[bytes] = dataclasses.field(default_factory=list)

    def split(self, region: RegionEntry, keys: list[bytes]) -> list[metapb.Region]:
        """Record where to split."""
        self.cuts = keys
        return []


class _Counted:
    """The part of an engine that `SplitChecker` uses. Adds up what it reads."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.size = DataSize()

    def scan(self, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.scan`."""
        for key, value in self._engine.scan(cf, start_key, end_key):
            self.size.size_bytes += len(key) + len(value)
            self.size.keys += 1
            yield key, value


def _has_grown(estimate: int, measured: int, limit: int) -> bool:
    """Return whether a region is worth measuring: it may have reached the limit, or PD's figure may be far off."""
    return (estimate - measured) * WATCH_SHARE >= limit and estimate >= min(limit, 2 * measured)


class Growth:
    """Call `step` about once a second."""

    def __init__(self, rt: Runtime, admin: Admin, engine: Engine, limits: SplitLimits) -> None:
        self._rt, self._admin, self._engine, self._limits = rt, admin, engine, limits
        self._unsure_at = 0.0

    async def step(self) -> None:
        """Measure the regions with many writes, and split those above a limit."""
        looks_at_unsure = self._rt.now() >= self._unsure_at
        if looks_at_unsure:
            self._unsure_at = self._rt.now() + _UNSURE_S
        for peer in list(self._admin.raft.peers.values()):
            size, limits = peer.log.size, self._limits
            is_due = (
                (looks_at_unsure and size.is_unsure)
                or _has_grown(size.size_bytes, size.measured_bytes, limits.size_bytes)
                or _has_grown(size.keys, size.measured_keys, limits.keys)
            )
            if is_due and peer.can_serve() and (cuts := await self._measure(peer)):
                await self._split(peer, cuts)

    async def _measure(self, peer: Peer) -> list[bytes]:
        """Correct the size of a region, and return the keys at which to split it."""
        size, before = peer.log.size, dataclasses.replace(peer.log.size)
        size.is_unsure = False
        regions, counted = RegionTable(self._engine, peer.meta.store_id, [peer.region]), _Counted(self._engine)
        regions.entries[0].written_bytes = self._limits.size_bytes  # `SplitChecker` measures it then
        measured = _Measured(cast("Engine", counted), regions, self._limits)
        checker = SplitChecker(cast("Store", measured))
        while checker.due():
            await self._rt.run_blocking(checker.step)
        size.measured_bytes, size.measured_keys = counted.size.size_bytes, counted.size.keys
        # What was written meanwhile counts for the next measurement.
        size.size_bytes = size.measured_bytes + max(0, size.size_bytes - before.size_bytes)
        size.keys = size.measured_keys + max(0, size.keys - before.keys)
        return measured.cuts

    async def _split(self, peer: Peer, cuts: list[bytes]) -> None:
        try:
            parts = await self._admin.split(peer, cuts, self._rt.now() + _PATIENCE_S)
            _log.info("region %d has grown and was split in %d", peer.region_id, len(parts))
        except (RegionError, RpcError, TikvError, OSError, TimeoutError) as error:
            peer.log.size.is_unsure = True
            _log.info("region %d has grown and was not split: %s", peer.region_id, error)
