"""What a serializable transaction has read from the stores. No I/O.

A read stays in the log even if a savepoint is rolled back, because the application may still act on it.

Only results that reached the application count. A scan returns each page as a `CountedPage`, which knows how far it was
iterated. A table's query prefetches data that it may not use, so it has a `Reads` of its own and reports what was
`Unused`.

A read may use only a `ValuePart` of each value. If a key was read several times, all parts that were used count.

The log keeps up to `KEPT_BYTES` of values, and the same amount of the newest pages, so that a conflict can name its
key. Older pages are *folded*: their pairs are replaced by digests. So a scan of any length takes little memory, whereas
each key that was read individually takes some.

A page omits a range that another page has covered only if that other page is certain to be checked.
"""

import collections
import operator
import weakref
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, overload

from pytikv.client.pages import Pair
from pytikv.client.txn.serializable.conflicts import key_expired
from pytikv.client.txn.serializable.read_ranges import (
    PAIR_BYTES,
    Digest,
    Parts,
    Range,
    ReadRange,
    ScanKind,
    Seen,
    ValuePart,
    both,
    digest_of_value,
    gaps,
    is_in,
    joined,
    size_of_pairs,
)

# --- own keys ---------------------------------------------------------------------------------------------------------
# The keys that scans took from the transaction's writes, and so did not read from the stores.
#
# A loop that repeatedly scans the first pair and deletes it passes more of its own writes each time. To avoid quadratic
# cost, pages share one list of these keys, and a page adds to the check only the part of its range that earlier pages
# have not covered.


class OwnKeys:
    """The own keys of a *series*: consecutive pages, during which the transaction's written keys only grow.

    So where two pages of a series overlap, the earlier page has read from the stores all that the later page has.
    """

    __slots__ = ("_ordered", "_since", "last_page")

    def __init__(self) -> None:
        self._ordered: list[bytes] = []
        self._since: dict[bytes, int] = {}
        self.last_page = 0

    def add_page(self, bounds: Range, keys: list[bytes]) -> bool:
        """Add a page with its own `keys`, in ascending order. Return False if it cannot belong to this series.

        That is the case if it lacks an own key of an earlier page: after the rollback of a savepoint, or in a scan that
        began before a write.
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
        """Return the keys within `bounds` that were own keys when page number `page` was read."""
        return frozenset([key for key in self._ordered[self._place(bounds)] if self._since[key] <= page])

    def _place(self, bounds: Range) -> slice:
        start, end = bounds
        return slice(bisect_left(self._ordered, start), bisect_left(self._ordered, end) if end else len(self._ordered))


class RangeSet:
    """A union of ranges."""

    __slots__ = ("_ranges", "_tail")

    def __init__(self) -> None:
        self._ranges: list[Range] = []
        self._tail: bytes | None = None
        """All keys from this one on are covered. The other ranges have an end."""

    def add(self, start: bytes, end: bytes) -> list[Range]:
        """Add `[start, end)`, and return the parts of it that were not covered before."""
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


# --- read log ---------------------------------------------------------------------------------------------------------


KEPT_BYTES: Final = 2 << 20
_key_of: Final = operator.itemgetter(0)

_Covers = collections.defaultdict[tuple[OwnKeys, ScanKind], RangeSet]
"""The ranges that pages have covered so far, by series and kind of scan."""


class Progress:
    """How many of the `size` items of a `CountedPage` the caller may have seen."""

    __slots__ = ("is_all_used", "iterator", "size")

    def __init__(self, size: int) -> None:
        self.size = size
        self.iterator: Iterator[object] | None = None
        self.is_all_used = False

    @property
    def used(self) -> int:
        """The number of items that were iterated over. After indexing or a second iteration, all items count."""
        if self.iterator is None or self.is_all_used:
            return self.size
        return self.size - operator.length_hint(self.iterator)


class CountedPage[T](Sequence[T]):
    """A page whose `progress` shows how far it was iterated, at no cost per item."""

    __slots__ = ("_items", "progress")

    def __init__(self, items: list[T]) -> None:
        self._items = items
        self.progress = Progress(len(items))

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[T]:
        self.progress.is_all_used |= self.progress.iterator is not None
        self.progress.iterator = iterator = iter(self._items)
        return iterator

    @overload
    def __getitem__(self, at: int) -> T: ...
    @overload
    def __getitem__(self, at: slice) -> list[T]: ...
    def __getitem__(self, at: int | slice) -> T | list[T]:
        self.progress.is_all_used = True
        return self._items[at]


class SeenPage:
    """A logged page of a scan, and the range `bounds` that it covers. It is the newest page of the series `own`.

    `pairs` are in the order of the scan, and include the transaction's own writes.
    """

    __slots__ = ("_bounds", "_folded", "_kind", "_own", "_pairs", "_reverse", "number", "progress", "scan", "size")

    def __init__(self, kind: ScanKind, bounds: Range, pairs: list[Pair], own: OwnKeys, *, reverse: bool) -> None:
        self._kind = kind
        self._bounds = bounds
        self._pairs = pairs
        self._own = own
        self._reverse = reverse
        self.number = own.last_page
        self.size = size_of_pairs(pairs)
        self._folded: list[ReadRange] | None = None
        """The digests that remain to be checked after the page was folded. They do not store own keys."""
        self.progress: Progress | None = None
        """Set while the caller may not have taken all pairs."""
        self.scan: weakref.ref[object] | None = None
        """A weak reference to the scan, which is alive as long as the caller can take more pairs."""

    def read_ranges(self, covers: _Covers, unused: Sequence[Range] = ()) -> list[ReadRange]:
        """Return the ranges that the caller has read of this page, minus `unused` and what `covers` already has."""
        if self._folded is not None:
            return [one._replace(own=self._own.within(self.number, (one.start, one.end))) for one in self._folded]
        bounds = self._used_bounds()
        if bounds is None:
            return []
        cover, pairs = covers[self._own, self._kind], self._pairs[::-1] if self._reverse else self._pairs
        return [self._read_range(pairs, *new) for used in gaps(*bounds, unused) for new in cover.add(*used)]

    def _used_bounds(self) -> Range | None:
        used = len(self._pairs) if self.progress is None else self.progress.used
        if used == len(self._pairs):
            return self._bounds
        if not used:
            return None
        (start, end), last_key = self._bounds, self._pairs[used - 1][0]
        return (last_key, end) if self._reverse else (start, last_key + b"\0")

    def _read_range(self, ascending: list[Pair], start: bytes, end: bytes) -> ReadRange:
        high = bisect_left(ascending, end, key=_key_of) if end else len(ascending)
        pairs = ascending[bisect_left(ascending, start, key=_key_of) : high]
        own = self._own.within(self.number, (start, end))
        stored = [pair for pair in pairs if pair[0] not in own] if own else pairs
        return ReadRange(self._kind, start, end, stored, len(stored), own)

    def fold(self, covers: _Covers) -> list[ReadRange]:
        """Drop the pairs, and return digests of the ranges that `covers` lacks. The caller must keep these digests."""
        # A digest cannot grow, so a page that may still be iterated counts as a whole.
        if self.scan is not None and self.scan() is not None:
            self.progress = None
        digests = [read_range.folded() for read_range in self.read_ranges(covers)]
        self._pairs, self._folded, self.progress = [], [], None
        return digests

    def fold_alone(self) -> None:
        """Replace the pairs by digests that stay in this page, so that they can be discarded with it."""
        digests = self.fold(collections.defaultdict(RangeSet))
        # Many such pages may span the same own keys, so each looks them up again when it is checked.
        self._folded = [read_range._replace(own=frozenset()) for read_range in digests]


class Unused(NamedTuple):
    """The ranges and keys that a query may have fetched without using them. The ranges are disjoint and bounded."""

    ranges: Iterable[Range] = ()
    keys: Collection[bytes] = ()


IsVoid = Callable[[], bool]
"""Returns True if none of a query's reads so far has affected its result, as for the loser of a plan race."""


class Reads:
    """The keys and pages of one query, or of the transaction's direct reads. `unused` returns those to skip."""

    __slots__ = ("_is_void", "_twice", "budget", "keys", "pages", "unused")

    def __init__(
        self, budget: _MemoryBudget, unused: Callable[[], Unused] | None = None, is_void: IsVoid | None = None
    ) -> None:
        self._is_void = is_void
        self.budget = budget
        self._twice: set[bytes] = set()
        """Keys that were read twice. They always count, because only one of the two reads may be unused."""
        self.keys: dict[bytes, Seen] = {}
        self.pages: list[SeenPage] = []
        self.unused = unused

    def note_key(self, key: bytes, value: bytes | None) -> None:
        """Note the value of a key, or None for a missing one."""
        if key not in self.keys:
            self.keys[key] = None if value is None else self.budget.keep_value(value)
            return
        known = self.keys[key]
        if type(known) is Parts:
            self.keys[key] = known.whole
        if self.unused is not None:
            self._twice.add(key)

    def _note_parts(self, keys: Sequence[bytes], found: Mapping[bytes, bytes], part: ValuePart) -> None:
        self.budget.has_parts = True
        # All values that are kept share this mapping.
        lazy = {part: None}
        for key in keys:
            value = found.get(key)
            if key not in self.keys:
                self.keys[key] = None if value is None else _with_part(self.budget.keep_value(value), value, lazy)
                continue
            known = self.keys[key]
            if value is not None and isinstance(known, Parts) and part not in known.digests:
                self.keys[key] = both(known, _with_part(known.whole, value, lazy))
            if self.unused is not None:
                self._twice.add(key)

    def note_keys(self, keys: Sequence[bytes], found: Mapping[bytes, bytes], part: ValuePart | None = None) -> None:
        """Record that these keys were read, and which of them exist.

        Pass `part` if the reader used only a part of each value.
        """
        if part is not None:
            self._note_parts(keys, found, part)
            return
        if self.keys.keys().isdisjoint(keys) and self.budget.keep_values(found.values()):
            self.keys.update(dict.fromkeys(keys))
            self.keys.update(found)
            return
        for key in keys:
            self.note_key(key, found.get(key))

    def note_page(
        self, kind: ScanKind, bounds: Range, pairs: list[Pair], own: list[bytes], *, reverse: bool
    ) -> SeenPage:
        """Log a page of a scan. `own` has the keys in `bounds` that the transaction had written, in ascending order."""
        page = SeenPage(kind, bounds, pairs, self.budget.keep_own(bounds, own), reverse=reverse)
        self.pages.append(page)
        self.budget.keep_page(page, self._is_void)
        return page

    def used(self) -> tuple[Mapping[bytes, Seen], list[SeenPage], list[Range]]:
        """Return the keys and pages that must be checked, and the sorted ranges within those pages to skip."""
        if self.unused is None:
            return self.keys, self.pages, []
        if self._is_void is not None and self._is_void():
            return {}, [], []
        unused = self.unused()
        ranges = sorted(unused.ranges)
        keys = {
            key: seen
            for key, seen in self.keys.items()
            if key in self._twice or not (key in unused.keys or is_in(key, ranges))
        }
        return keys, self.pages, ranges


def _with_part(kept: bytes | Digest, value: bytes, lazy: Mapping[ValuePart, None]) -> Seen:
    """Return the `Seen` for a `value` of which the only part in `lazy` was used. `kept` is the value or its digest."""
    if isinstance(kept, bytes):
        return Parts(kept, lazy)
    # The value will be gone at the check, so the part is taken now.
    (part,) = lazy
    used = part(value)
    return kept if used is None else Parts(kept, {part: digest_of_value(used)})


class _MemoryBudget:
    """Limits the memory of one log."""

    __slots__ = ("_folded", "_own", "_page_bytes", "_pages", "_value_bytes", "digests", "has_parts")

    def __init__(self) -> None:
        self.has_parts = False
        """Whether any key was logged with a value part."""
        self.digests: list[ReadRange] = []
        """The digests of folded pages. Later pages rely on them, so they are checked even if they were unused."""
        self._value_bytes = 0
        self._page_bytes = 0
        # Most transactions scan nothing, and each container adds to the work of the garbage collector.
        self._pages: collections.deque[tuple[SeenPage, IsVoid | None]] | None = None
        self._own: OwnKeys | None = None
        self._folded: _Covers | None = None

    def keep_value(self, value: bytes) -> bytes | Digest:
        """Return the value, or its digest if there is no room."""
        # A digest would take more memory than such a value.
        if len(value) <= PAIR_BYTES:
            return value
        if self._value_bytes + len(value) > KEPT_BYTES:
            return digest_of_value(value)
        self._value_bytes += len(value)
        return value

    def keep_values(self, values: Collection[bytes]) -> bool:
        """Reserve memory for all `values`. Return False if they do not fit."""
        size = sum(map(len, values))
        if self._value_bytes + size > KEPT_BYTES:
            return False
        self._value_bytes += size
        return True

    def keep_own(self, bounds: Range, keys: list[bytes]) -> OwnKeys:
        """Add a new page's own `keys` to the current series, or start a new series. Return the series."""
        while self._own is None or not self._own.add_page(bounds, keys):
            self._own = OwnKeys()
        return self._own

    def keep_page(self, page: SeenPage, is_void: IsVoid | None) -> None:
        """Make room for a page by folding the oldest ones."""
        if not page.size:
            return
        self._page_bytes += page.size
        if self._pages is None:
            self._pages = collections.deque()
        while self._page_bytes > KEPT_BYTES and self._pages:
            self._fold(*self._pages.popleft())
        self._pages.append((page, is_void))

    def _fold(self, page: SeenPage, is_void: IsVoid | None) -> None:
        self._page_bytes -= page.size
        if is_void is not None and is_void():
            page.fold_alone()
        else:
            if self._folded is None:
                self._folded = collections.defaultdict(RangeSet)
            self.digests += page.fold(self._folded)


class ReadLog:
    """The reads of a transaction that reads at `read_ts`.

    Many transactions only write, so each container is created when it gets its first item.
    """

    __slots__ = (
        "_direct",
        "_queries",
        "first_expiry",
        "has_later_reads",
        "owners",
        "presences",
        "read_ts",
    )

    def __init__(self, read_ts: int) -> None:
        self.read_ts = read_ts
        self._direct: Reads | None = None
        self._queries: list[Reads] | None = None
        self.owners: dict[bytes, bytes] | None = None
        """For a key that only changes together with another key: that other key. Savepoints do not undo this."""
        self.first_expiry: tuple[int, bytes] | None = None
        """The earliest timestamp at which a value that was read expires, and the key of that value."""
        self.presences: set[tuple[bytes, bool]] | None = None
        """Keys whose existence was seen at a later timestamp without a lock, each with whether it existed."""
        self.has_later_reads = False
        """Whether the application has read at a later timestamp, under the protection of the transaction's locks."""

    @property
    def direct(self) -> Reads:
        """The reads outside of queries, which are always checked."""
        if self._direct is None:
            self._direct = Reads(_MemoryBudget())
        return self._direct

    def new_query(self, unused: Callable[[], Unused], is_void: IsVoid | None = None) -> Reads:
        """Return a new `Reads` for one query, which can later discard some of its reads."""
        if self._queries is None:
            self._queries = []
        self._queries.append(Reads(self.direct.budget, unused, is_void))
        return self._queries[-1]

    def note_owner(self, key: bytes, owner: bytes) -> None:
        """Record that `key` only changes together with `owner`."""
        if self.owners is None:
            self.owners = {}
        self.owners[key] = owner

    def note_presence(self, key: bytes, exists: bool) -> None:
        """Record that `key` was seen to exist, or not, at a later timestamp."""
        if self.presences is None:
            self.presences = set()
        self.presences.add((key, exists))

    def has_key(self, key: bytes) -> bool:
        """Return True if a key was read directly, and not only as a part of a range."""
        presences = self.presences or ()
        return key in self.direct.keys or (key, False) in presences or (key, True) in presences

    def note_expiry(self, key: bytes, ts: int) -> None:
        """Record that the value read for `key` expires at `ts`, even if nobody writes the key."""
        if self.first_expiry is None or ts < self.first_expiry[0]:
            self.first_expiry = ts, key

    def refuse_expired(self, ts: int) -> None:
        """Raise ReadConflict if a value that was read has expired by `ts`."""
        if self.first_expiry is not None and self.first_expiry[0] <= ts:
            raise key_expired(self.first_expiry[1], self.read_ts)

    def used(self) -> tuple[list[tuple[bytes, Seen]], list[ReadRange]]:
        """Return the keys and the read ranges to check. A key is listed twice only if it is also in `presences`."""
        direct, presences = self._direct, sorted(self.presences) if self.presences else ()
        if direct is None:
            return [*presences], []
        keys = dict(direct.keys)
        pages: list[tuple[SeenPage, list[Range]]] = [(page, []) for page in direct.pages]
        for reads in self._queries or ():
            more_keys, more_pages, unused = reads.used()
            if direct.budget.has_parts:
                more_keys = {key: both(keys[key], seen) if key in keys else seen for key, seen in more_keys.items()}
            keys.update(more_keys)
            pages += [(page, unused) for page in more_pages]
        digests = direct.budget.digests
        read_ranges = joined(digests + _read_ranges_of(pages)) if pages or digests else []
        return [*keys.items(), *presences], read_ranges


def _read_ranges_of(pages: list[tuple[SeenPage, list[Range]]]) -> list[ReadRange]:
    """Return the read ranges of `pages`. Each page is paired with the unused ranges to skip."""
    pages.sort(key=lambda one: one[0].number)
    covers: _Covers = collections.defaultdict(RangeSet)
    return [read_range for page, unused in pages for read_range in page.read_ranges(covers, unused)]
