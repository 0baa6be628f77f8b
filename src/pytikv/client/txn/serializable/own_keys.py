"""The keys that scans took from the transaction's writes, and so did not read from the stores. No I/O.

A loop that takes the first pair and deletes it scans past more of its own writes each time. So pages share one list of
these keys, and a page adds to the check only the part of its range that earlier pages have not covered.
"""

from __future__ import annotations

import operator
from bisect import bisect_left, bisect_right

from pytikv.client.txn.serializable.stretches import Range, gaps


class OwnKeys:
    """The own keys of a series of numbered pages. A key that is own in one page is so in all later ones that span it.

    So where two of these pages overlap, the earlier one has read all that the later one has.
    """

    __slots__ = ("_ordered", "_since", "last_page")

    def __init__(self) -> None:
        self._ordered: list[bytes] = []
        self._since: dict[bytes, int] = {}
        self.last_page = 0

    def add_page(self, bounds: Range, keys: list[bytes]) -> bool:
        """Add a page with its own keys in ascending order. Return False if it does not continue the series.

        That happens after the rollback of a savepoint, and in a scan that began before a write.
        """
        place = self._place(bounds)
        new = [key for key in keys if key not in self._since]
        if place.stop - place.start + len(new) != len(keys):
            return False
        self.last_page += 1
        if new:
            self._ordered[place] = keys
            self._since.update(dict.fromkeys(new, self.last_page))
        return True

    def within(self, page: int, bounds: Range) -> frozenset[bytes]:
        """Return the own keys of a page in a part of its range."""
        return frozenset([key for key in self._ordered[self._place(bounds)] if self._since[key] <= page])

    def _place(self, bounds: Range) -> slice:
        start, end = bounds
        return slice(bisect_left(self._ordered, start), bisect_left(self._ordered, end) if end else len(self._ordered))


class Cover:
    """A union of ranges."""

    __slots__ = ("_ranges", "_tail")

    def __init__(self) -> None:
        self._ranges: list[Range] = []
        self._tail: bytes | None = None
        """All keys from this one on are covered. The other ranges have an end."""

    def add(self, start: bytes, end: bytes) -> list[Range]:
        """Add a range, and return the parts of it that are new."""
        if self._tail is not None:
            if start >= self._tail:
                return []
            end = min(end or self._tail, self._tail)
        ranges = self._ranges
        new = list(gaps(start, end, ranges))
        if not end:
            self._tail = start
            return new
        low = bisect_left(ranges, start, key=operator.itemgetter(1))
        high = bisect_right(ranges, end, key=operator.itemgetter(0))
        if low < high:
            start, end = min(start, ranges[low][0]), max(end, ranges[high - 1][1])
        ranges[low:high] = [(start, end)]
        return new
