"""The samples of a run, in memory that grows neither with the number of regions nor with time. No I/O.

A column keeps `MAX_BORDERS` borders. After `MAX_COLUMNS` columns, each two become one that has their mean.
"""

from __future__ import annotations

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
