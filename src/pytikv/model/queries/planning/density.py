"""Decide which nearby values are read with one scan, because a request costs more than dozens of entries. No I/O.

    city in (11, 21, 31)      11 11 | 12 12 ... 20 20 | 21 21 | 22 22 ... 30 30 | 31 31
    one scan                  ^^^^^      dropped        ^^^^^       dropped       ^^^^^

Encoded ints and dates of one length lie as far apart as their values, which tells how many values a gap can hold. How
many entries a value has is known from earlier queries. If a gap holds more than that, the scan is given up after its
first page, and the remaining values get their own.

Only snapshots read in this way. A transaction would take the gaps for data that it depends on.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pytikv.model.storage.layout import Span

_GAP_ENTRIES: Final = 48
"""So many unwanted entries cost the client less than a request."""
MAX_ENTRIES: Final = 2048
"""The most entries that one scan is expected to find."""
_MEMORY: Final = 0.9
"""A high estimate falls only by this factor in each query, so that a scan which was given up is seldom tried again."""


class Density:
    """About how many entries an index has for each value in the queries of one shape. Threads may share it."""

    __slots__ = ("_entries",)

    def __init__(self) -> None:
        self._entries: float | None = None

    def learn(self, entries: float) -> None:
        """Take note of the entries for each value that a query has found."""
        self._entries = max(1.0, entries, _MEMORY * (self._entries or 0.0))

    def runs(self, spans: Sequence[Span]) -> list[list[Span]]:
        """Divide the ascending ranges of single values into those that are best read together."""
        entries = self._entries
        if entries is None or entries > _GAP_ENTRIES:
            return [[span] for span in spans]
        runs: list[list[Span]] = []
        most_gap, most_values = _GAP_ENTRIES / entries, MAX_ENTRIES / entries
        first = last = size = 0
        for span in spans:
            at = int.from_bytes(span.start)
            if at - last <= most_gap and at - first <= most_values and len(span.start) == size:
                runs[-1].append(span)
            else:
                runs.append([span])
                first, size = at, len(span.start)
            last = at
        return runs

    def page_size(self, run: Sequence[Span]) -> int:
        """Return how many entries to request for a run. It leaves room for an estimate that is too low."""
        return int(2 * values_in(run) * (self._entries or 1.0)) + _GAP_ENTRIES


def values_in(run: Sequence[Span]) -> int:
    """Return how many values can lie between the beginning and the end of a run."""
    return int.from_bytes(run[-1].start) - int.from_bytes(run[0].start) + 1
