"""The samples of a run, in memory that grows neither with the number of regions nor with time. No I/O.

A column keeps `MAX_BORDERS` borders. After `MAX_COLUMNS` columns, each two become one that has their mean.
"""

import heapq
import itertools
import math
import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from pytikv.tools.heat.atlas import Atlas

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


# --- spans ------------------------------------------------------------------------------------------------------------
# Traffic by key range, and how to reduce many ranges to a few.
#
# Keys have the form of region borders, and `END` stands for the open end. Spans may overlap: a region has buckets, and
# regions split and merge between samples. A reduction only widens spans and adds up those that become equal.

Kind = Literal["written", "read"]
KINDS: Final[tuple[Kind, ...]] = ("written", "read")


class Span(NamedTuple):
    """The bytes per second in a range.

    Attributes:
        peak_written: Of its busiest region or bucket, like `peak_read`.
        count_busy: The number of regions or buckets with traffic.
        region_id: Not 0 if the span is exactly this region, or one of its buckets.
        store_id: The store of that region's leader.
    """

    start: bytes
    end: bytes
    written: float
    read: float
    peak_written: float
    peak_read: float
    count_busy: int = 1
    region_id: int = 0
    store_id: int = 0
    is_bucket: bool = False

    @property
    def borders(self) -> tuple[bytes, bytes]:
        return self.start, self.end

    def rate(self, kind: Kind) -> float:
        return self.written if kind == "written" else self.read

    def peak(self, kind: Kind) -> float:
        return self.peak_written if kind == "written" else self.peak_read

    def with_rates(self, written: float, read: float) -> Span:
        """Return a single region or bucket with other traffic."""
        return self._replace(written=written, read=read, peak_written=written, peak_read=read)


def choose_borders(borders: Iterable[bytes], spans: Sequence[Span], atlas: Atlas, limit: int) -> list[bytes]:
    """Return at most `limit` of the borders, sorted. They must include those of the spans.

    The hottest spans and the edges of tables are preferred. Others are chosen by a hash, so that they are spread over
    all regions, and mostly stay the same from one sample to the next.
    """
    known = sorted(set(borders))
    if len(known) <= limit:
        return known
    by_writes = heapq.nlargest(limit, (span for span in spans if span.written), key=lambda span: span.peak_written)
    by_reads = heapq.nlargest(limit, (span for span in spans if span.read), key=lambda span: span.peak_read)
    hottest = [span for pair in itertools.zip_longest(by_writes, by_reads) for span in pair if span]
    wishes = itertools.zip_longest(
        (span.borders for span in by_writes),
        (span.borders for span in by_reads),
        _edges(known, hottest, atlas),
        ((border,) for border in heapq.nsmallest(limit, known, key=zlib.crc32)),
        fillvalue=(),
    )
    chosen = {known[0], known[-1]}
    for wish in itertools.chain.from_iterable(wishes):
        if len(chosen) + len(set(wish) - chosen) <= limit:
            chosen.update(wish)
    return sorted(chosen)


def _edges(known: Sequence[bytes], hottest: Sequence[Span], atlas: Atlas) -> Iterator[tuple[bytes, ...]]:
    """Yield the borders around the start and end of each part, first for the parts with the hottest spans."""
    hot = (part for span in hottest for part in atlas.parts_in(span.start, span.end)[:2])
    for part in dict.fromkeys(itertools.chain(hot, atlas.parts)):
        yield tuple(known[at] for edge in (part.start, part.end) for at in _around(known, edge, edge))


def _around(borders: Sequence[bytes], start: bytes, end: bytes) -> tuple[int, int]:
    """Return the positions of the nearest borders that enclose a range."""
    return max(0, bisect_right(borders, start) - 1), min(bisect_left(borders, end), len(borders) - 1)


def widen(spans: Iterable[Span], borders: Sequence[bytes]) -> list[Span]:
    """Return the spans of one moment, widened to the nearest borders."""
    merged: dict[tuple[int, int], Span] = {}
    for span in spans:
        low, high = place = _around(borders, span.start, span.end)
        other = merged.get(place)
        if other is not None:
            written, read = other.written + span.written, other.read + span.read
            peaks = max(other.peak_written, span.peak_written), max(other.peak_read, span.peak_read)
            merged[place] = Span(other.start, other.end, written, read, *peaks, other.count_busy + span.count_busy)
        elif span.borders == (borders[low], borders[high]):
            merged[place] = span
        else:
            merged[place] = span._replace(
                start=borders[low], end=borders[high], region_id=0, store_id=0, is_bucket=False
            )
    return list(merged.values())


def add_up(weighted: Iterable[tuple[Iterable[Span], float]]) -> list[Span]:
    """Return the weighted sum of the spans of several moments. A span names the region of its last moment."""
    sums: dict[tuple[bytes, bytes], Span] = {}
    for spans, weight in weighted:
        for span in spans:
            before = sums.get(span.borders) or Span(span.start, span.end, 0.0, 0.0, 0.0, 0.0)
            sums[span.borders] = span._replace(
                written=before.written + weight * span.written,
                read=before.read + weight * span.read,
                peak_written=before.peak_written + weight * span.peak_written,
                peak_read=before.peak_read + weight * span.peak_read,
                count_busy=max(before.count_busy, span.count_busy),
            )
    return list(sums.values())
