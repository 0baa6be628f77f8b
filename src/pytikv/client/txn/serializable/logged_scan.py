"""A scan that records its pages in the read log.

A page covers the keys from the end of the previous page up to its own last key. The rest of the range is covered only
when the caller learns that no pair is left in it. So a scan that reached its limit or was abandoned covers only its
pairs and the gaps before them.
"""

import weakref
from collections.abc import Sequence
from typing import Final

from pytikv.client.pages import Pages, Pair, ScanSpec, after_key
from pytikv.client.txn.serializable.read_log import CountedPage, Reads, SeenPage
from pytikv.client.txn.serializable.read_ranges import Range, ScanKind, ValuePart
from pytikv.client.txn.state.buffer import FrozenWrites
from pytikv.client.unfinished import hides_records

_OWN_CHUNK: Final = 1024


class LoggedScan:
    """Wraps `pages`, which is the scan `spec` merged with the writes `own`, and logs each page in `reads`.

    With `is_iterated`, only the pairs that the caller has iterated over count as read. Otherwise each whole page
    counts. `part` is what the caller uses of each value, or None for all of it.
    """

    __slots__ = (
        "__weakref__",
        "_is_iterated",
        "_kind",
        "_last",
        "_left",
        "_own",
        "_pages",
        "_reads",
        "_rest",
        "_reverse",
    )

    def __init__(
        self,
        pages: Pages,
        spec: ScanSpec,
        own: FrozenWrites,
        reads: Reads,
        *,
        is_iterated: bool,
        part: ValuePart | None = None,
    ) -> None:
        self._is_iterated = is_iterated
        self._pages = pages
        self._own = own
        self._reads = reads
        self._kind = ScanKind(spec.keys_only, hides_records(spec.start, spec.end), None if spec.keys_only else part)
        self._reverse = spec.reverse
        self._left = spec.limit
        self._rest: Range | None = None if spec.is_empty else (spec.start, spec.end)
        """The part of the range that no page has covered yet. None if the scan has ended."""
        self._last: SeenPage | None = None

    @property
    def is_done(self) -> bool:
        if not self._pages.is_done:
            return False
        self._note_end()
        return True

    async def next_page(self) -> Sequence[Pair]:
        pairs = list(await self._pages.next_page())
        if not pairs:
            self._note_end()
            return pairs
        assert self._rest is not None
        (start, end), last_key = self._rest, pairs[-1][0]
        page = self._note((last_key, end) if self._reverse else (start, last_key + b"\0"), pairs)
        self._rest = after_key(self._rest, last_key, self._reverse)
        if self._left is not None:
            self._left -= len(pairs)
            if self._left <= 0:
                self._rest = None
        if not self._is_iterated:
            return pairs
        counted = CountedPage(pairs)
        page.progress, page.scan = counted.progress, weakref.ref(self)
        return counted

    def _note_end(self) -> None:
        if self._rest is not None:
            self._note(self._rest, [])
            self._rest = None

    def _note(self, bounds: Range, pairs: list[Pair]) -> SeenPage:
        # A caller that goes beyond a page has read all of it.
        if self._last is not None:
            self._last.progress = None
        self._last = self._reads.note_page(self._kind, bounds, pairs, self._own_keys(bounds), reverse=self._reverse)
        return self._last

    def _own_keys(self, bounds: Range) -> list[bytes]:
        keys: list[bytes] = []
        if self._own:
            view = self._own.view(*bounds, reverse=False)
            while entries := view.chunk(_OWN_CHUNK):
                keys += [key for key, _ in entries]
        return keys
