"""The pairs that were fetched from the open ranges of a query, and their merge. `ranges` decides when to fetch."""

from __future__ import annotations

import bisect
import heapq
import operator
from collections.abc import Sequence

from pytikv.client.pages import Pages, Pair
from pytikv.model.queries.planning.density import MAX_ENTRIES, values_in
from pytikv.model.storage.layout import Span
from pytikv.model.storage.walk import Found


class OpenRange:
    """One range, page by page. `ignored`: the number of bytes after the head of a key that the order ignores."""

    __slots__ = ("_at", "_bytes", "_cut", "_head_size", "_page", "_pages", "can_fetch", "held", "last_fetched")

    def __init__(self, pages: Pages, head_size: int = 0, ignored: int = 0) -> None:
        self._pages = pages
        self._head_size = head_size
        self._cut = head_size + ignored
        self._page: Sequence[Found] = ()
        self._at = 0
        self._bytes: int | None = None
        self.held = 0
        """The number of pairs that were fetched and not taken."""
        self.last_fetched = 0
        self.can_fetch = True

    async def fetch(self) -> None:
        """Add the next page to the pairs that are held."""
        page = await self._pages.next_page()
        self.last_fetched = len(page)
        self.can_fetch = self.last_fetched > 0 and not self._pages.is_done
        self._page = [*self._page[self._at :], *page] if self.held else page
        self._at, self._bytes = 0, None
        self.held += self.last_fetched

    def held_bytes(self) -> int:
        """Return the size of the pairs that were held after the last fetch."""
        if self._bytes is None:
            self._bytes = sum([len(key) + len(value) for key, value in self._page])
        return self._bytes

    def fetched_bytes(self) -> int:
        """Return the size of the pairs of the last fetch."""
        return sum([len(key) + len(value) for key, value in self._page[len(self._page) - self.last_fetched :]])

    def rank(self) -> tuple[bytes, bytes]:
        """Return `Plan.rank` of the next pair."""
        if not self._at:
            # A merge takes single pairs, which is quickest from a list.
            self._page = list(self._page)
        key = self._page[self._at][0]
        return key[self._cut :], key[self._head_size : self._cut]

    def take(self, most: int | None) -> Sequence[Found]:
        """Remove and return up to `most` of the pairs that are held."""
        page, at = self._page, self._at
        count = self.held if most is None or most > self.held else most
        self._at += count
        self.held -= count
        return page[at : at + count] if at or self.held else page


class _Head:
    """A range in the heap of a merge, sorted by its next pair in either direction."""

    __slots__ = ("rank", "reverse", "source")

    def __init__(self, source: OpenRange, reverse: bool) -> None:
        self.source = source
        self.rank = source.rank()
        self.reverse = reverse

    def __lt__(self, other: _Head) -> bool:
        return self.rank > other.rank if self.reverse else self.rank < other.rank


class OpenGroup:
    """Ranges whose pairs are merged: one for each shard, or for each value of a list."""

    __slots__ = ("_heads", "_reverse", "_used_up", "is_merged", "ranges")

    def __init__(self, ranges: list[OpenRange], *, reverse: bool = False) -> None:
        self.ranges = ranges
        self.is_merged = len(ranges) > 1
        self._reverse = reverse
        self._heads: list[_Head] = []
        self._used_up = ranges
        """The ranges that are not in the heap, and may have more pairs."""

    @property
    def is_done(self) -> bool:
        """Whether it is known without a request that no pair is left."""
        return not self._heads and not any(one.held or one.can_fetch for one in self._used_up)

    def running_low(self) -> list[OpenRange]:
        """Return the ranges that need a page now or soon. The ranges of a merge are used up at about the same time."""
        return [one for one in self.ranges if one.can_fetch and 2 * one.held <= one.last_fetched]

    def take(self, most: int | None) -> Sequence[Found]:
        """Remove and return up to `most` pairs, as far as their order is known without a request."""
        if not self.is_merged:
            return self.ranges[0].take(most)
        if any(one.can_fetch and not one.held for one in self._used_up):
            return ()
        for one in self._used_up:
            if one.held:
                heapq.heappush(self._heads, _Head(one, self._reverse))
        self._used_up = []
        return self._merged(most)

    def _merged(self, most: int | None) -> list[Found]:
        heads = self._heads
        found: list[Found] = []
        while heads and len(found) != most:
            head = heads[0]
            source = head.source
            found += source.take(1)
            if source.held:
                head.rank = source.rank()
                heapq.heapreplace(heads, head)
                continue
            heapq.heappop(heads)
            if source.can_fetch:
                self._used_up = [source]
                break
        return found


class CoalescedScan:
    """The first page of a scan over all ranges of a run, without the entries between them."""

    __slots__ = ("_pages", "_run", "entries", "is_done", "rest")

    def __init__(self, pages: Pages, run: Sequence[Span]) -> None:
        self._pages = pages
        self._run = run
        self.is_done = False
        self.entries = 0.0
        """The entries that the page had for each value."""
        self.rest: list[Span] = []
        """The ranges that the page did not reach."""

    async def next_page(self) -> Sequence[Pair]:
        """See `Pages`."""
        page = list(await self._pages.next_page())
        keys = list(map(operator.itemgetter(0), page))
        found: list[Pair] = []
        high = 0
        for head, start, end in self._run:
            low = bisect.bisect_left(keys, head + start, high)
            high = bisect.bisect_left(keys, head + end, low)
            found += page[low:high]

        self.entries = len(page) / values_in(self._run)
        if page and not self._pages.is_done:
            self.entries = MAX_ENTRIES
            after = page[-1][0][len(self._run[0].head) :] + b"\0"
            self.rest = [Span(head, max(start, after), end) for head, start, end in self._run if after < end]
        self.is_done = True
        return found
