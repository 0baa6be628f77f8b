"""One scan over the ranges of several nearby values. `planning.density` says when that pays off."""

from __future__ import annotations

import bisect
from collections.abc import Sequence

from pytikv.client.pages import Pages, Pair
from pytikv.model.queries.planning.density import MAX_ENTRIES, values_in
from pytikv.model.storage.layout import Span


class Bridge:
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
        found: list[Pair] = []
        high = 0
        for head, start, end in self._run:
            low = bisect.bisect_left(page, (head + start,), high)
            high = bisect.bisect_left(page, (head + end,), low)
            found += page[low:high]

        self.entries = len(page) / values_in(self._run)
        if page and not self._pages.is_done:
            self.entries = MAX_ENTRIES
            after = page[-1][0][len(self._run[0].head) :] + b"\0"
            self.rest = [Span(head, max(start, after), end) for head, start, end in self._run if after < end]
        self.is_done = True
        return found
