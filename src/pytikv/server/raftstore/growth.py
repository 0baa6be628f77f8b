"""Splits the regions of this store's leaders that have become too large.

`splits.Measurement` decides whether and where to split. This module measures one region at a time, and splits through
the Raft log.
"""

from __future__ import annotations

import dataclasses
import logging

from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.pd_client import CALL_ERRORS
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.peer import Peer
from pytikv.server.regions import RegionError
from pytikv.server.splits import WATCH_SHARE, Measurement, SplitLimits

_PATIENCE_S = 10.0
_UNSURE_S = 30.0
"""How often regions are measured because a range was deleted or a split has failed."""
_log = logging.getLogger("pytikv.server")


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
        measured = Measurement(self._engine, peer.region, self._limits)
        while await self._rt.run_blocking(measured.step):
            pass
        size.measured_bytes, size.measured_keys = measured.size_bytes, measured.keys
        # What was written meanwhile counts for the next measurement.
        size.size_bytes = size.measured_bytes + max(0, size.size_bytes - before.size_bytes)
        size.keys = size.measured_keys + max(0, size.keys - before.keys)
        return measured.cuts

    async def _split(self, peer: Peer, cuts: list[bytes]) -> None:
        try:
            parts = await self._admin.split(peer, cuts, self._rt.now() + _PATIENCE_S)
            _log.info("region %d has grown and was split in %d", peer.region_id, len(parts))
        except (RegionError, *CALL_ERRORS) as error:
            peer.log.size.is_unsure = True
            _log.info("region %d has grown and was not split: %s", peer.region_id, error)
