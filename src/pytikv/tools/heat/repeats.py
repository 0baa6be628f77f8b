"""Recognize figures that PD only repeats. No I/O.

An idle region of TiKV hibernates and sends no heartbeats, so PD can show its last traffic for minutes. Traffic that
goes on changes the figures, unless it is so steady that it stays within PD's rounding to 1,000 bytes.

Sources: TiKV components/raftstore/src/store/fsm/peer.rs (on_pd_heartbeat_tick); PD pkg/core/region.go.
"""

from __future__ import annotations

import math
from typing import Final

from pytikv.tools.heat.spans import Span

_HEARTBEATS: Final = 2.5


class Repeats:
    """Call `begin` before each sample, and `fresh` for each region."""

    def __init__(self, heartbeat_s: float = math.inf) -> None:
        """Without `heartbeat_s`, all figures are fresh."""
        self.limit_s = _HEARTBEATS * heartbeat_s
        self.count = 0
        """The regions of this sample whose figures are older than `limit_s`."""
        self._now_s = 0.0
        self._before: dict[int, tuple[float, float, float]] = {}
        self._seen: dict[int, tuple[float, float, float]] = {}

    def begin(self, now_s: float) -> None:
        # After a sample that failed, what was known before it still holds.
        self._before, self._seen = self._seen or self._before, {}
        self._now_s, self.count = now_s, 0

    def fresh(self, region: Span) -> Span:
        """Return a region, without its traffic if that has been the same for too long."""
        if not region.written and not region.read:
            return region
        seen = self._before.pop(region.region_id, None)
        if seen is None or seen[:2] != (region.written, region.read):
            seen = region.written, region.read, self._now_s
        self._seen[region.region_id] = seen
        if self._now_s - seen[2] <= self.limit_s:
            return region
        self.count += 1
        return region.with_rates(0.0, 0.0)
