"""The samples of a run, in memory that grows neither with the number of regions nor with time. No I/O.

A column keeps `MAX_BORDERS` borders. After `MAX_COLUMNS` columns, each two become one that has their mean.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.tools.heat.atlas import Atlas
from pytikv.tools.heat.spans import Span, add_up, choose_borders, widen

MAX_BORDERS: Final = 200
MAX_COLUMNS: Final = 180


class Column(NamedTuple):
    """The mean of consecutive samples, taken from `first_s` to `last_s` in Unix time. Failed ones do not count."""

    first_s: float
    last_s: float
    samples: int
    borders: Sequence[bytes]
    spans: Sequence[Span]


class History:
    """The columns, from the oldest to the newest."""

    def __init__(self) -> None:
        self.columns: list[Column] = []
        self._per_column = 1
        self._attempts = 0

    @property
    def samples(self) -> int:
        """The number of samples that succeeded."""
        return sum(column.samples for column in self.columns)

    def add(self, time_s: float, borders: Sequence[bytes], spans: Sequence[Span], atlas: Atlas) -> None:
        """Add a sample: all its borders, and the spans that have traffic. A sample that failed has no borders."""
        kept = choose_borders(borders, spans, atlas, MAX_BORDERS)
        column = Column(time_s, time_s, 1 if borders else 0, kept, widen(spans, kept))
        columns = self.columns
        if self._attempts == self._per_column * MAX_COLUMNS:
            columns = [_joined(*pair, atlas) for pair in zip(columns[::2], columns[1::2], strict=True)]
            self._per_column *= 2
        if self._attempts % self._per_column:
            self.columns = [*columns[:-1], _joined(columns[-1], column, atlas)]
        else:
            self.columns = [*columns, column]
        self._attempts += 1


def _joined(older: Column, newer: Column, atlas: Atlas) -> Column:
    samples = older.samples + newer.samples
    weighted = [(column.spans, column.samples / samples) for column in (older, newer) if column.samples]
    borders = choose_borders([*older.borders, *newer.borders], add_up(weighted), atlas, MAX_BORDERS)
    spans = add_up((widen(spans, borders), weight) for spans, weight in weighted)
    return Column(older.first_s, newer.last_s, samples, borders, spans)


# --- repeats ----------------------------------------------------------------------------------------------------------
# Recognize figures that PD only repeats.
#
# An idle region of TiKV hibernates and sends no heartbeats, so PD can show its last traffic for minutes. Traffic that
# goes on changes the figures, unless it is so steady that it stays within PD's rounding to 1,000 bytes.
#
# Sources: TiKV components/raftstore/src/store/fsm/peer.rs (on_pd_heartbeat_tick); PD pkg/core/region.go.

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
