"""What a serializable transaction has read from the stores. No I/O.

A read stays in the log whatever happens later: the program may act on it even after a savepoint is rolled back.

Only what the program was given counts. A scan notes each page with a `CountedPage`, which knows how far it was
iterated. A table's query reads ahead in several ways, so it has a `Reads` of its own and says what it did not use.

The log keeps up to `KEPT_BYTES` of values and as much of the newest pages, so that a conflict can name its key. The
rest is kept as digests. So a scan of any length takes little memory, while each single key that was read takes some.
"""

from __future__ import annotations

import collections
import operator
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, TypeVar, overload

from pytikv.client.pages import Pair
from pytikv.client.txn.serializable.stretches import (
    PAIR_BYTES,
    Kind,
    Range,
    Seen,
    Stretch,
    digest_of_value,
    is_in,
    joined,
    size_of_pairs,
)

T = TypeVar("T")

KEPT_BYTES: Final = 2 << 20


class Progress:
    """How many of the `size` items of a `CountedPage` the caller may have seen."""

    __slots__ = ("is_all_used", "iterator", "size")

    def __init__(self, size: int) -> None:
        self.size = size
        self.iterator: Iterator[object] | None = None
        self.is_all_used = False

    @property
    def used(self) -> int:
        """The number of items that the page's only iterator has handed out. Any other use counts as all items."""
        if self.iterator is None or self.is_all_used:
            return self.size
        return self.size - operator.length_hint(self.iterator)


class CountedPage(Sequence[T]):
    """A page whose `progress` tells how far it was iterated. That costs nothing for each item."""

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
    """A page of a scan and the range that it covers. `pairs` are in the order of the scan, with those of `own`."""

    __slots__ = ("_bounds", "_folded", "_kind", "_own", "_pairs", "_reverse", "progress", "scan", "size")

    def __init__(self, kind: Kind, bounds: Range, pairs: list[Pair], own: frozenset[bytes], *, reverse: bool) -> None:
        self._kind = kind
        self._bounds = bounds
        self._pairs = pairs
        self._own = own
        self._reverse = reverse
        self._folded: list[Stretch] | None = None
        self.size = size_of_pairs(pairs)
        self.progress: Progress | None = None
        """Set while the caller may not have taken all pairs."""
        self.scan: weakref.ref[object] | None = None
        """The scan, which lives as long as the caller can take more pairs."""

    def may_have(self, key: bytes) -> bool:
        """Tell whether a key lies in the range of the whole page."""
        start, end = self._bounds
        return start <= key and (not end or key < end)

    def stretches(self) -> list[Stretch]:
        """Return what the caller has read of the page so far: one stretch, or none."""
        if self._folded is not None:
            return self._folded
        (start, end), pairs = self._bounds, self._pairs
        stored = [pair for pair in pairs if pair[0] not in self._own] if self._own else pairs
        whole = Stretch(self._kind, start, end, stored[::-1] if self._reverse else stored, len(stored), self._own)
        used = len(pairs) if self.progress is None else self.progress.used
        if used == len(pairs):
            return [whole]
        if not used:
            return []
        last_key = pairs[used - 1][0]
        return [whole.part(last_key, end) if self._reverse else whole.part(start, last_key + b"\0")]

    def fold(self) -> None:
        """Replace the pairs by their digest."""
        # A digest cannot grow, so a page that may still be iterated counts as a whole.
        if self.scan is not None and self.scan() is not None:
            self.progress = None
        self._folded = [stretch.folded() for stretch in self.stretches()]
        self._pairs, self.progress = [], None


class Unused(NamedTuple):
    """What a query has fetched, or may have, without any effect on its result. The ranges are disjoint and end."""

    ranges: Iterable[Range] = ()
    keys: Collection[bytes] = ()


class Reads:
    """Some reads at the transaction's timestamp. `unused` returns those of them that do not count."""

    __slots__ = ("_room", "_twice", "keys", "pages", "unused")

    def __init__(self, room: _Room, unused: Callable[[], Unused] | None = None) -> None:
        self._room = room
        self._twice: set[bytes] = set()
        self.keys: dict[bytes, Seen] = {}
        self.pages: list[SeenPage] = []
        self.unused = unused

    def note_key(self, key: bytes, value: bytes | None) -> None:
        """Note the value of a key, or None for a missing one."""
        if key not in self.keys:
            self.keys[key] = None if value is None else self._room.keep_value(value)
        elif self.unused is not None:
            # The query may have used the first read, and name only the second one as unused.
            self._twice.add(key)

    def note_keys(self, keys: Sequence[bytes], found: Mapping[bytes, bytes]) -> None:
        """Note that these keys were read, and which of them exist."""
        if self.keys.keys().isdisjoint(keys) and self._room.keep_values(found.values()):
            self.keys.update(dict.fromkeys(keys))
            self.keys.update(found)
            return
        for key in keys:
            self.note_key(key, found.get(key))

    def note_page(self, page: SeenPage) -> None:
        """Note a page of a scan."""
        self.pages.append(page)
        self._room.keep_page(page)

    def used(self) -> tuple[Mapping[bytes, Seen], list[Stretch]]:
        """Return the keys and ranges that count."""
        stretches = [stretch for page in self.pages for stretch in page.stretches()]
        if self.unused is None:
            return self.keys, stretches
        unused = self.unused()
        ranges = sorted(unused.ranges)
        keys = {
            key: seen
            for key, seen in self.keys.items()
            if key in self._twice or not (key in unused.keys or is_in(key, ranges))
        }
        return keys, [part for stretch in stretches for part in stretch.outside(ranges)]


class _Room:
    """Limits the memory of one log."""

    __slots__ = ("_page_bytes", "_pages", "_value_bytes")

    def __init__(self) -> None:
        self._value_bytes = 0
        self._page_bytes = 0
        self._pages: collections.deque[SeenPage] = collections.deque()

    def keep_value(self, value: bytes) -> Seen:
        """Return the value, or its digest if there is no room."""
        # A digest would take more memory than such a value.
        if len(value) <= PAIR_BYTES:
            return value
        if self._value_bytes + len(value) > KEPT_BYTES:
            return digest_of_value(value)
        self._value_bytes += len(value)
        return value

    def keep_values(self, values: Collection[bytes]) -> bool:
        """Make room for all of some values, or return False."""
        size = sum(map(len, values))
        if self._value_bytes + size > KEPT_BYTES:
            return False
        self._value_bytes += size
        return True

    def keep_page(self, page: SeenPage) -> None:
        """Make room for a page by folding the oldest ones."""
        if not page.size:
            return
        self._page_bytes += page.size
        while self._page_bytes > KEPT_BYTES and self._pages:
            oldest = self._pages.popleft()
            self._page_bytes -= oldest.size
            oldest.fold()
        self._pages.append(page)


class ReadLog:
    """The reads of a transaction that reads at `read_ts`."""

    __slots__ = ("_queries", "_room", "direct", "owners", "presences", "read_ts")

    def __init__(self, read_ts: int) -> None:
        self.read_ts = read_ts
        self._room = _Room()
        self._queries: list[Reads] = []
        self.direct = Reads(self._room)
        """The reads that always count."""
        self.owners: dict[bytes, bytes] = {}
        """For a key that only changes together with another one: that other key."""
        self.presences: set[tuple[bytes, bool]] = set()
        """Keys with whether they exist, from lock requests that left no lock. These saw a later timestamp."""

    def new_query(self, unused: Callable[[], Unused]) -> Reads:
        """Return the place for the reads of a query."""
        self._queries.append(Reads(self._room, unused))
        return self._queries[-1]

    def has_key(self, key: bytes) -> bool:
        """Tell whether a key was read directly, and not only as a part of a range."""
        return key in self.direct.keys or (key, False) in self.presences or (key, True) in self.presences

    def saw_missing(self, key: bytes) -> bool:
        """Tell whether a read is known to have found that a key does not exist."""
        for reads in (self.direct, *self._queries):
            if key in reads.keys or any(page.may_have(key) for page in reads.pages):
                keys, stretches = reads.used()
                if (key in keys and keys[key] is None) or any(stretch.lacks(key) for stretch in stretches):
                    return True
        return (key, False) in self.presences

    def used(self) -> tuple[list[tuple[bytes, Seen]], list[Stretch]]:
        """Return all that counts. A key comes more than once only if it has `presences`."""
        keys: dict[bytes, Seen] = {}
        stretches: list[Stretch] = []
        for reads in (self.direct, *self._queries):
            more_keys, more_stretches = reads.used()
            keys.update(more_keys)
            stretches += more_stretches
        return [*keys.items(), *sorted(self.presences)], joined(stretches)
