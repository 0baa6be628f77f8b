"""Lay out a history as rows of keys and columns of time. No I/O.

A cell's colour is that of its busiest region or bucket, so that many cool regions in one row do not look hot.
"""

import datetime
import itertools
import math
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.tools.doctor.figures import duration, plural
from pytikv.tools.heat.atlas import Atlas, Label
from pytikv.tools.heat.history import KINDS, Column, Kind, Span, add_up, choose_borders, widen
from pytikv.tools.heat.recording import Recording

PALETTE: Final = ("#1b1540", "#4a1a7a", "#8c2981", "#cf4070", "#f7705c", "#feb078", "#fff3b8")
"""From cool to hot. The brightness rises steadily, so the order is clear without colour vision too."""
RANGE: Final = 1000
"""The colours are on a logarithmic scale, from the highest rate down to this fraction of it."""


class Band(NamedTuple):
    """Consecutive rows that have the same label."""

    label: Label
    rows: range


class Cell(NamedTuple):
    """A span in a column. It covers several rows if its region was split later, or merged before."""

    column: int
    rows: range
    span: Span


class Picture(NamedTuple):
    """Later cells are drawn over earlier ones. `highest` has the highest peak of each kind."""

    columns: Sequence[Column]
    bands: list[Band]
    cells: list[Cell]
    highest: dict[Kind, float]

    @property
    def rows(self) -> int:
        return self.bands[-1].rows.stop if self.bands else 0


def lay_out(recording: Recording, max_rows: int) -> Picture:
    """Return the picture of a recording."""
    columns, atlas = recording.history.columns, recording.atlas
    totals = add_up((column.spans, column.samples) for column in columns)
    borders = choose_borders((border for column in columns for border in column.borders), totals, atlas, max_rows + 1)
    bands, starts = _bands(borders, widen(totals, borders), atlas)
    cells = [
        Cell(number, range(bisect_left(starts, span.start), bisect_left(starts, span.end)), span)
        for number, column in enumerate(columns)
        for span in widen(column.spans, borders)
    ]
    cells = sorted((cell for cell in cells if cell.rows), key=lambda cell: -len(cell.rows))
    return Picture(columns, bands, cells, _highest([cell.span for cell in cells]))


def _highest(spans: Sequence[Span]) -> dict[Kind, float]:
    return {kind: max((span.peak(kind) for span in spans), default=0.0) for kind in KINDS}


def _bands(borders: Sequence[bytes], spans: Sequence[Span], atlas: Atlas) -> tuple[list[Band], list[bytes]]:
    """Return the bands, and the first key of each row. Bands with hardly any traffic are left out, except tables."""
    ranges = list(itertools.pairwise(borders))
    highest = _highest(spans)
    notable = [span for span in spans if any(span.peak(kind) > highest[kind] / RANGE for kind in KINDS)]
    busy = {row for span in notable for row in range(bisect_left(borders, span.start), bisect_left(borders, span.end))}
    bands: list[Band] = []
    starts: list[bytes] = []
    for parts, group in itertools.groupby(range(len(ranges)), key=lambda row: atlas.parts_in(*ranges[row])):
        rows = list(group)
        if busy.intersection(rows) or any(part.head for part in parts):
            bands.append(Band(atlas.label(*ranges[rows[0]]), range(len(starts), len(starts) + len(rows))))
            starts += (borders[row] for row in rows)
    return bands, starts


def heat(rate: float, highest: float) -> float:
    """Return the place of a rate above 0 on the scale of colours, from 0 to 1."""
    return max(0.0, 1 + math.log(rate / highest, RANGE))


def clock(time_s: float) -> str:
    """Format a Unix time in the local time zone."""
    return datetime.datetime.fromtimestamp(time_s).strftime("%H:%M:%S")


def summary(recording: Recording) -> str:
    """Say in one line what was sampled."""
    history = recording.history
    seconds = history.columns[-1].last_s - history.columns[0].first_s
    regions = plural(recording.regions, "region") + (" with buckets" if recording.has_buckets else "")
    samples = plural(history.samples, "sample") + (f" in {duration(seconds)}" if seconds else "")
    return f"{regions}, {samples}; stores report every {recording.heartbeat_s:g} s"


def without_traffic(recording: Recording) -> str:
    """Explain an empty picture."""
    return f"No traffic was reported. It can take {recording.heartbeat_s:g} s until a store reports new traffic."
