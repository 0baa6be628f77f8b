"""Read the stored pairs of a plan's ranges, in the order of the query.

Most plans have `OneRange`. Several ranges are opened in *waves*, whose requests are sent together: one batch get for
the points, and a scan for each other range. The first wave has about as many ranges as the query needs rows, and later
waves grow unless their pairs are large. When a scan needs a page, the scans that will soon need one fetch theirs too.
"""

import bisect
import collections
import heapq
import itertools
import operator
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from pytikv.client.pages import LARGE_PAGE_BYTES, Pages, Paging, Pair, ScanSpec
from pytikv.client.txn.for_tables.access import ParallelReads
from pytikv.model.queries.planning.access_paths import MAX_ENTRIES, Density, values_in
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.reads import Reads
from pytikv.model.storage.layout import Span
from pytikv.model.storage.walk import Found

FIRST_PAGE: Final = 32
"""The size of the first page of a range, unless the query knows how many pairs it needs."""
_FIRST_KEYS: Final = 512
_MAX_KEYS: Final = 4096
_FIRST_SCANS_OF_ROWS: Final = 64
"""Rows may be large, unlike entries, so a first wave has fewer scans of them."""
_MAX_SCANS: Final = 512
_GROWTH: Final = 4
_EARLY_PAIRS: Final = 4096
"""The most pairs that are prefetched for all ranges after the current one together."""
_EARLY_PAIRS_OF_RANGE: Final = 256

_Groups = list[list[Span]]
KeysAlong = Callable[[bytes], Sequence[bytes]]
"""Maps the key of a row to the keys of its field groups, which are read in the same request."""


class OpenRange:
    """A buffer over the pages of one range. `ignored` is the length of the key prefix that a merge ignores."""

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
        """Return the sort key of the next pair in a merge: its key after the ignored prefix, then that prefix."""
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
    """Ranges whose pairs are merged in key order: one for each shard, or for each value of a list."""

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
        """Return the ranges that need a page now or soon, so that their requests can share a round trip."""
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
    """One scan across the nearby ranges in `run`. It reads a single page, and drops the entries between the ranges."""

    __slots__ = ("_pages", "_run", "entries", "is_done", "rest")

    def __init__(self, pages: Pages, run: Sequence[Span]) -> None:
        self._pages = pages
        self._run = run
        self.is_done = False
        self.entries = 0.0
        """The average number of entries per searched value. Later queries use it to decide on combining scans."""
        self.rest: list[Span] = []
        """The ranges that the page did not reach."""

    async def next_page(self) -> Sequence[Pair]:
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


# --- opening the ranges of a plan -------------------------------------------------------------------------------------


class _Keys:
    """Reads the rows at `keys` with one batch get, behind the interface of a scan that has a single page.

    `along` gives the keys of a row's field groups. They are read in the same request, and stored in `extra`.
    """

    def __init__(
        self, reads: ParallelReads, keys: list[bytes], along: KeysAlong | None, extra: dict[bytes, bytes | None]
    ) -> None:
        self._reads = reads
        self._keys = keys
        self._others = [] if along is None else [other for key in keys for other in along(key)]
        self._extra = extra
        self.is_done = False

    async def next_page(self) -> Sequence[Found]:
        found = await self._reads.get(self._keys + self._others)
        self._extra.update((key, found.get(key)) for key in self._others)
        self.is_done = True
        return [(key, found[key]) for key in self._keys if key in found]


class StoredPages(Protocol):
    """A source of the undecoded rows or index entries of a plan, in the query's order."""

    @property
    def is_done(self) -> bool:
        """Whether it is known without a request that no pair is left."""
        ...

    async def next_page(self, most: int | None) -> Sequence[Found]:
        """Return up to `most` pairs, or all buffered ones if `most` is None. An empty result is the end."""
        ...

    async def is_short(self) -> bool:
        """Prefetch the first page, and return True if it holds all pairs. Call this before `next_page`."""
        ...


def open_pages(
    reads: Reads, keys_only: bool, along: KeysAlong | None, plan: QueryPlan, after: bytes | None, paging: Paging
) -> StoredPages:
    """Return a reader of the pairs of `plan` after the position `after`. Nothing is sent yet."""
    groups = plan.following(after)
    if len(groups) == 1 and len(groups[0]) == 1 and not plan.points:
        [[(head, start, end)]] = groups
        return OneRange(reads, ScanSpec(head + start, head + end, None, plan.reverse, keys_only, paging))
    return _Waves(reads, keys_only, along, plan, groups, paging)


class OneRange(OpenRange):
    """Reads the stored pairs of a plan that has a single range."""

    __slots__ = ("_reads", "_spec")

    def __init__(self, reads: Reads, spec: ScanSpec) -> None:
        super().__init__(reads.parallel.scan(spec))
        self._reads = reads
        self._spec = spec

    @property
    def is_done(self) -> bool:
        return not (self.held or self.can_fetch)

    async def is_short(self) -> bool:
        return await self._reads.parallel.is_short(self._spec)

    async def next_page(self, most: int | None) -> Sequence[Found]:
        if self.can_fetch and not self.held:
            await self._reads.run([self.fetch])
            if self._reads.meter is not None:
                self._reads.meter.spend(self.fetched_bytes())
        return self.take(most)


class _Waves:
    """Reads the stored pairs of a plan with several ranges or with points, and opens these in waves."""

    def __init__(
        self, reads: Reads, keys_only: bool, along: KeysAlong | None, plan: QueryPlan, groups: _Groups, paging: Paging
    ) -> None:
        self._reads = reads
        self._read_along = reads.along
        self._plan = plan
        self._paging = paging
        self._keys_only = keys_only
        self._along = along
        self._points = plan.points if reads.has_points else frozenset[bytes]()
        self._waiting = groups[::-1]
        self._open: collections.deque[OpenGroup] = collections.deque()
        self._density = plan.path.density if plan.may_coalesce and reads.own is None and reads.meter is None else None
        self._coalesced: dict[OpenGroup, CoalescedScan] = {}
        """The open groups that read several nearby ranges with one scan, which may end before the last range."""

        first = paging.first
        self._most_keys = _FIRST_KEYS if paging.wanted is None else first + min(first, FIRST_PAGE)
        are_small = keys_only or plan.index is not None
        shards = len(self._waiting[-1]) if self._waiting else 1
        self._most_scans = min(first * shards, _MAX_SCANS if are_small else _FIRST_SCANS_OF_ROWS)

    @property
    def is_done(self) -> bool:
        return not self._waiting and not self._coalesced and all(group.is_done for group in self._open)

    async def is_short(self) -> bool:
        return False

    async def next_page(self, most: int | None) -> Sequence[Found]:
        while not (found := self._take(most)):
            if self._open:
                await self._fetch_more(most)
            elif self._waiting:
                await self._open_wave()
            else:
                break
        # A merge stops at the end of the shortest page, and each result may cost a request for its rows.
        while self._open and self._open[0].is_merged and most is not None and len(found) < most:
            await self._fetch_more(most - len(found))
            found = [*found, *self._take(most - len(found))]
        return found

    def _take(self, most: int | None) -> Sequence[Found]:
        """Remove and return up to `most` pairs that need no request."""
        if self._coalesced:
            self._open_rests()
        parts = []
        while self._open and most != 0:
            group = self._open[0]
            if taken := group.take(most):
                parts.append(taken)
                most = None if most is None else most - len(taken)
            if not group.is_done:
                break
            self._open.popleft()
        return parts[0] if len(parts) == 1 else list(itertools.chain(*parts))

    # --- waves --------------------------------------------------------------------------------------------------------

    async def _open_wave(self) -> None:
        """Open the next ranges, and fetch their first pages."""
        self._read_along.clear()
        wave = self._next_wave()
        for are_keys, run in itertools.groupby(wave, self._is_key) if self._points else [(False, iter(wave))]:
            if are_keys:
                keys = [span.head + span.start for (span,) in run]
                pages = _Keys(self._reads.parallel, keys, self._along, self._read_along)
                self._open.append(OpenGroup([OpenRange(pages)]))
            elif self._density is None:
                self._open += [self._scans(group, len(wave), is_first=group is wave[0]) for group in run]
            else:
                self._open_values(self._density, list(itertools.chain(*run)), wave)

        ranges = [one for group in self._open for one in group.ranges]
        await _fetch(self._reads, ranges)
        if self._density is not None:
            self._density.learn(self._entries_per_value())
        if self._waiting:
            size = sum(one.held_bytes() for one in ranges) + sum(map(len, filter(None, self._read_along.values())))
            growth = min(_GROWTH, LARGE_PAGE_BYTES / max(1, size))
            self._most_keys = max(1, min(_MAX_KEYS, int(self._most_keys * growth)))
            self._most_scans = max(1, min(_MAX_SCANS, int(self._most_scans * growth)))

    def _is_key(self, group: Sequence[Span]) -> bool:
        return len(group) == 1 and group[0].start in self._points

    def _next_wave(self) -> _Groups:
        """Remove and return the next groups of ranges, at least one."""
        wave: _Groups = []
        keys, scans, points = self._most_keys, self._most_scans, self._points
        for group in reversed(self._waiting):
            wave.append(group)
            if points and self._is_key(group):
                keys -= 1
            else:
                scans -= len(group)
            if keys <= 0 or scans <= 0:
                break
        del self._waiting[-len(wave) :]
        return wave

    def _scans(self, group: Sequence[Span], groups: int, *, is_first: bool) -> OpenGroup:
        """Open a scan for each range of `group`. The first page size is divided among the wave's `groups` groups."""
        plan, paging = self._plan, self._paging
        # The first group may have all rows that a query with a limit needs.
        if groups > 1 and not (is_first and paging.wanted is not None):
            paging = _share(paging, groups)
        if len(group) > 1:
            paging = _share(paging, len(group)).shared_by(len(group))
        ranges = [OpenRange(self._scan(one, one, paging), len(one.head), plan.ignored_at(one.start)) for one in group]
        return OpenGroup(ranges, reverse=plan.reverse)

    def _scan(self, first: Span, last: Span, paging: Paging) -> Pages:
        start, end = first.head + first.start, last.head + last.end
        return self._reads.parallel.scan(ScanSpec(start, end, None, self._plan.reverse, self._keys_only, paging))

    # --- values that lie close together ------------------------------------------------------------------------------

    def _open_values(self, density: Density, spans: list[Span], wave: _Groups) -> None:
        for run in density.runs(spans):
            if len(run) == 1:
                self._open.append(self._scans(run, len(wave), is_first=run == wave[0]))
                continue
            paging = Paging(density.page_size(run), reads_ahead=False)
            scan = CoalescedScan(self._scan(run[0], run[-1], paging), run)
            self._open.append(OpenGroup([OpenRange(scan)]))
            self._coalesced[self._open[-1]] = scan

    def _entries_per_value(self) -> float:
        """Return the average number of entries per searched value in the first pages of the current wave.

        If a page was full, the number is unknown, and the result is `MAX_ENTRIES`.
        """
        found = [scan.entries for scan in self._coalesced.values()]
        ranges = [group.ranges[0] for group in self._open if group not in self._coalesced]
        if any(one.can_fetch for one in ranges):
            return MAX_ENTRIES
        return max([*found, sum([one.held for one in ranges]) / max(1, len(ranges))])

    def _open_rests(self) -> None:
        """Open a separate scan for each range that a combined scan of nearby ranges has ended before."""
        for group, scan in list(self._coalesced.items()):
            if scan.is_done:
                del self._coalesced[group]
                for at, span in enumerate(scan.rest, self._open.index(group) + 1):
                    self._open.insert(at, self._scans([span], len(scan.rest), is_first=False))

    # --- further pages ------------------------------------------------------------------------------------------------

    async def _fetch_more(self, most: int | None) -> None:
        """Fetch more pages for the group of merged ranges that is being read, and prefetch some for later groups."""
        due = self._open[0].running_low()
        if len(self._open) > 1:
            due += self._early(_EARLY_PAIRS if most is None or self._paging.wanted is None else most)
        await _fetch(self._reads, due)

    def _early(self, pairs: int) -> list[OpenRange]:
        """Return the ranges of later groups that should prefetch a page, to have the next `pairs` pairs ready."""
        due = []
        size = 0
        for group in itertools.islice(self._open, 1, None):
            pairs -= sum(one.held for one in group.ranges)
            size += sum(one.held_bytes() for one in group.ranges)
            if pairs <= 0 or size >= LARGE_PAGE_BYTES:
                break
            due += [one for one in group.ranges if one.can_fetch and one.held < _EARLY_PAIRS_OF_RANGE]
        return due


async def _fetch(reads: Reads, ranges: Sequence[OpenRange]) -> None:
    await reads.run([one.fetch for one in ranges])
    if reads.meter is not None:
        reads.meter.spend(sum([one.fetched_bytes() for one in ranges]))


def _share(paging: Paging, parts: int) -> Paging:
    """Divide the first page of `paging` among `parts` scans, with a margin because pairs are spread unevenly."""
    return paging._replace(first=max(min(paging.first, FIRST_PAGE), 2 * paging.first // parts))
