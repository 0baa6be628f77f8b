"""Read the stored pairs of a plan's ranges, in the order of the query.

Each range is a scan of the client, whose pages begin small and grow (`client.pages.Paging`). The ranges of a group (one
for each shard, or for each value of a list) are read in parallel and merged.

All scans see the writes that the transaction had made when the query began. Otherwise a loop that updates its rows
would meet them again in a later range.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Final

from pytikv.client.pages import Pages, Paging
from pytikv.client.resilience.admission import gather_parts
from pytikv.client.txn.access import Reader, backend_of, scan_pages, writes_so_far
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.queries.plans import Plan
from pytikv.model.storage.layout import Span
from pytikv.model.storage.walk import Found

__all__ = ["FIRST_PAGE", "StoredPages"]

FIRST_PAGE: Final = 32
"""The pairs that a query requests first, unless it knows how many it needs."""
_MERGED_PAGE: Final = 512


class _Range:
    """Reads one range page by page. `ignored`: the number of bytes after the head that the order ignores."""

    __slots__ = ("_at", "_cut", "_end", "_head_size", "_is_done", "_page", "_pages")

    def __init__(self, pages: Pages, span: Span, ignored: int) -> None:
        self._pages = pages
        self._head_size = len(span.head)
        self._cut = self._head_size + ignored
        self._page: Sequence[Found] = []
        self._at = self._end = 0
        self._is_done = False

    @property
    def is_done(self) -> bool:
        """Whether it is known without a request that no pair is left."""
        return self._at == self._end and (self._is_done or self._pages.is_done)

    async def has_more(self) -> bool:
        """Tell whether a pair is left. Fetch a page if necessary."""
        if self._at == self._end and not self.is_done:
            self._page, self._at = await self._pages.next_page(), 0
            self._end = len(self._page)
            self._is_done = not self._end
        return self._at < self._end

    def rank(self) -> tuple[bytes, bytes]:
        """Return `Plan.rank` of the next pair."""
        if not self._at:
            # A merge takes single pairs, which is quickest from a list.
            self._page = list(self._page)
        key = self._page[self._at][0]
        return key[self._cut :], key[self._head_size : self._cut]

    def take(self, most: int | None) -> Sequence[Found]:
        """Remove and return up to `most` pairs of the current page."""
        page, at = self._page, self._at
        taken = page if most is None and not at else page[at : None if most is None else at + most]
        self._at += len(taken)
        return taken


class _Head:
    """A range in the heap of a merge, sorted by its next pair in either direction."""

    __slots__ = ("rank", "reverse", "source")

    def __init__(self, source: _Range, reverse: bool) -> None:
        self.source = source
        self.rank = source.rank()
        self.reverse = reverse

    def __lt__(self, other: _Head) -> bool:
        return self.rank > other.rank if self.reverse else self.rank < other.rank


class StoredPages:
    """The rows or index entries of a plan that follow the position `after`, as they are stored."""

    def __init__(self, txn: Reader, plan: Plan, after: bytes | None, paging: Paging, *, keys_only: bool) -> None:
        self.own = writes_so_far(txn)
        """The transaction's writes before the query. None for a snapshot."""
        self._txn = txn
        self._reverse = plan.reverse
        self._paging = paging
        self._keys_only = keys_only
        self._groups = plan.following(after)[::-1]
        self._heads: list[_Head] = []
        self._only: _Range | None = None

    @property
    def is_done(self) -> bool:
        """Whether it is known without a request that no pair is left."""
        return not self._heads and not self._groups and (self._only is None or self._only.is_done)

    async def next_page(self, most: int | None) -> Sequence[Found]:
        """Return up to `most` pairs (None: a page of the scan). There are none only at the end."""
        while True:
            if self._heads:
                return await self._merged(most or _MERGED_PAGE)
            if self._only is not None and await self._only.has_more():
                return self._only.take(most)
            if not self._groups:
                return []
            await self._begin(self._groups.pop())

    async def _begin(self, group: list[tuple[Span, int]]) -> None:
        """Start the scans of a group."""
        txn, paging = self._txn, self._paging
        if len(group) > 1:
            share = max(min(paging.first, FIRST_PAGE), 2 * paging.first // len(group))
            paging = paging._replace(first=share).shared_by(len(group))
        ranges = []
        for span, ignored in group:
            start, end = span.head + span.start, span.head + span.end
            pages = scan_pages(
                txn, start, end, reverse=self._reverse, keys_only=self._keys_only, paging=paging, own=self.own
            )
            ranges.append(_Range(pages, span, ignored))
        self._only = ranges[0] if len(ranges) == 1 else None
        if self._only is None:
            if isinstance(txn, AsyncSnapshot):  # a transaction, unlike a snapshot, allows one reader at a time
                await gather_parts(backend_of(txn).rt, *(one.has_more() for one in ranges))
            self._heads = [_Head(one, self._reverse) for one in ranges if await one.has_more()]
            heapq.heapify(self._heads)

    async def _merged(self, most: int) -> list[Found]:
        heads = self._heads
        found: list[Found] = []
        while heads and len(found) < most:
            head = heads[0]
            found += head.source.take(1)
            if await head.source.has_more():
                head.rank = head.source.rank()
                heapq.heapreplace(heads, head)
            else:
                heapq.heappop(heads)
        return found
