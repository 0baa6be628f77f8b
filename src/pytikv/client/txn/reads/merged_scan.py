"""Merges a scan of the snapshot with the transaction's own writes, in either direction.

    snapshot pages   a     c  d     f        (from the stores, page by page)
    own writes          b  c- d'       g     (a `BufferView`: put b, delete c, put d, put g)
    the scan         a  b     d'    f  g

If both have a key, the own write counts. The next page of the snapshot is fetched only when the current page of the
scan needs it.

Snapshot and view are fixed when the scan begins. Writes during the scan appear in the next scan.
"""

from bisect import bisect_left
from collections import deque
from typing import Final

from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.txn.state.buffer import BufferView, Entry

_OWN_CHUNK: Final = 256


class MergedScan:
    """A scan that merges the stored pages `theirs` with the transaction's writes `own`. For one consumer.

    A page has at most as many pairs as the first page of `spec`, or as the current page of the snapshot.
    """

    def __init__(self, theirs: Pages, own: BufferView, spec: ScanSpec) -> None:
        self._theirs = theirs
        self._own_view: BufferView | None = own  # None after its last entry
        self._reverse = spec.reverse
        self._keys_only = spec.keys_only
        self._left = spec.limit
        self._size = spec.paging.first
        self._page: list[Pair] = []
        self._at = 0
        self._ended = False
        self._own: deque[tuple[bytes, Entry]] = deque()

    @property
    def is_done(self) -> bool:
        return self._at == len(self._page) and (self._ended or self._theirs.is_done) and self._peek_own() is None

    async def next_page(self) -> list[Pair]:
        """See `Pages`. The scan can continue after an error."""
        if self._left == 0:
            return []
        found: list[Pair] = []
        while len(found) < (size := self._page_size()):
            if self._at == len(self._page) and not self._ended:
                if found:
                    # The pairs found so far are returned before the stores are asked again.
                    break
                await self._fetch()
                continue
            own = self._peek_own()
            stop = min(self._before(own), self._at + size - len(found))
            if stop > self._at:
                found += self._page[self._at : stop]
                self._at = stop
            elif own is None:
                break
            else:
                self._take_own(found)
        if self._left is not None:
            self._left -= len(found)
        return found

    def _page_size(self) -> int:
        size = max(self._size, len(self._page))
        return size if self._left is None else min(size, self._left)

    async def _fetch(self) -> None:
        self._page = list(await self._theirs.next_page())
        self._at = 0
        self._ended = not self._page

    def _peek_own(self) -> tuple[bytes, Entry] | None:
        if not self._own and self._own_view is not None:
            self._own.extend(self._own_view.chunk(_OWN_CHUNK))
            if not self._own:
                self._own_view = None
        return self._own[0] if self._own else None

    def _before(self, own: tuple[bytes, Entry] | None) -> int:
        """Return the index in the current stored page of the first pair that does not come before the write `own`."""
        if own is None:
            return len(self._page)
        is_reached = own[0].__ge__ if self._reverse else own[0].__le__
        return bisect_left(self._page, True, self._at, key=lambda pair: is_reached(pair[0]))

    def _take_own(self, found: list[Pair]) -> None:
        """Add the next own write, in place of the next stored pair if that has the same key."""
        key, entry = self._own.popleft()
        if self._at < len(self._page) and self._page[self._at][0] == key:
            self._at += 1
        if entry.found is not None:
            found.append((key, b"" if self._keys_only else entry.value))
