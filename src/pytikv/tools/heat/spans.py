"""Traffic by key range, and how to reduce many ranges to a few. No I/O.

Keys have the form of region borders, and `END` stands for the open end. Spans may overlap: a region has buckets, and
regions split and merge between samples. A reduction only widens spans and adds up those that become equal.
"""

from __future__ import annotations

import heapq
import itertools
import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from pytikv.tools.heat.atlas import Atlas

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
