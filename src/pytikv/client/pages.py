"""The pages of scans, and how large they are.

Stores limit a response only by its number of pairs. `PageSize` limits its bytes: after a large response, fewer pairs
are requested. `Paging` says how the pages of one scan grow, and `client.scanning` requests them.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

from pytikv.client.arguments import MAX_SCAN_PAGE, check_count
from pytikv.codec.columns import Columns
from pytikv.errors import InvalidArgument

Pair = tuple[bytes, bytes]
"""A key and its value."""
Span = tuple[bytes, bytes]
"""A range of wire keys. An empty end means no limit."""

LARGE_PAGE_BYTES: Final = 8 << 20
"""After a larger page, fewer pairs are requested."""
SMALL_PAGE_BYTES: Final = 1 << 20
"""After a smaller page, more pairs are requested if allowed."""
SCAN_FAILED: Final = "this scan has failed or was interrupted: start a new scan after the last key that you got"
"""An iterator does not continue after an error, because an interrupt may have dropped a page on its way."""


class _NotGiven(int):
    """A default that can be told from the same number in a call."""

    __slots__ = ()


DEFAULT_BATCH_SIZE: Final[int] = _NotGiven(256)
"""The default of `batch_size`. Unlike a plain 256, it lets a scan become long (`Paging`)."""

_LONG_GROWTH: Final = 4
_AIM_SHARE: Final = 1 / 8
"""A page of a long scan grows until it takes this share of the time that it may take."""
_SLOW_SHARE: Final = 1 / 2
"""After a page that took a larger share, fewer pairs are requested."""
_SHARED_FIRST_PAIRS: Final = 1 << 14
_SHARED_PAIRS: Final = 1 << 17
_SHARED_BYTES: Final = 64 << 20
_SHARED_READ_AHEAD: Final = 4


class Page(NamedTuple):
    """The result of one request of a scan."""

    found: Columns
    rest: Span | None
    """Where the scan continues, or None at its end."""
    limit: int
    """The number of pairs that was requested in the end. The number is lower if the first response was too large."""
    is_blocked: bool = False
    """Whether the page ends before a locked key."""
    took_s: float = 0.0


class Paging(NamedTuple):
    """How the pages of a scan grow.

    A scan begins as a *short* scan, whose caller may stop soon: each page is requested when it is needed, and is at
    most twice as large as the last. A caller that wants more than `long_after` pairs has a *long* scan, whose pages
    grow quickly to `page_bytes`, as far as the `timeout` allows, and are read ahead.
    """

    first: int = int(DEFAULT_BATCH_SIZE)
    """The pairs of the first page."""
    growth: int = 16
    """The pages of a short scan have up to so many times `first` pairs."""
    long_after: int | None = 1024
    """None: the scan stays short."""
    most: int = MAX_SCAN_PAGE
    """The pairs of the largest page."""
    page_bytes: int = 2 << 20
    max_bytes: int = 16 << 20
    """A long scan refuses a larger response, unless its caller waits for a page of at most `first` pairs."""
    falls_back: bool = True
    """Whether a refused or slow page is requested again with `first` pairs. False: it raises AnswerTooLarge."""
    reads_ahead: bool = True
    wanted: int | None = None
    """The pairs that the caller needs unless it leaves some out. After these, a long scan is short again."""

    def shared_by(self, scans: int) -> Paging:
        """Return the paging for each of so many scans whose pages are in memory together."""
        max_bytes = min(self.max_bytes, _SHARED_BYTES // max(1, scans))
        return self._replace(
            first=max(1, min(self.first, _SHARED_FIRST_PAIRS // max(1, scans))),
            most=max(1, min(self.most, _SHARED_PAIRS // max(1, scans))),
            page_bytes=min(self.page_bytes, max_bytes // 4),
            max_bytes=max_bytes,
            reads_ahead=self.reads_ahead and scans <= _SHARED_READ_AHEAD,
            wanted=None if self.wanted is None else self.wanted // max(1, scans),
        )

    def is_long(self, pairs: int) -> bool:
        """Return whether a scan is long if its caller wants more after so many pairs."""
        is_wanted = self.wanted is None or pairs < self.wanted
        return is_wanted and self.long_after is not None and pairs >= self.long_after

    def size_after(self, page: Page, size: int, *, is_long: bool) -> int:
        """Return how many pairs to request after `page`. `size` is the number that was allowed so far."""
        pairs, page_bytes = len(page.found.keys), page.found.size
        is_full = pairs == page.limit and not page.is_blocked
        if pairs and (is_long or page_bytes > self.max_bytes):
            most = min(self.most, size * _LONG_GROWTH) if is_full else size
            return max(1, min(most, pairs * self.page_bytes // max(1, page_bytes)))
        most = min(self.most, self.first * self.growth)
        short = PageSize(min(size, most), most)
        short.learn(pairs, page_bytes, may_grow=is_full)
        return short.pairs

    def size_in_time(self, page: Page, size: int, given_s: float) -> int:
        """Return the most pairs that may follow `page` if a page has `given_s`. `size` is as in `size_after`."""
        if page.took_s <= 0:
            return self.most
        fitting = int(min(self.most, len(page.found.keys) * given_s * _AIM_SHARE / page.took_s))
        # A smaller page may be no quicker, because the time includes a round trip. So pages shrink only if they must.
        return max(fitting, size if page.took_s < given_s * _SLOW_SHARE else min(size, self.first))


BatchSize = int | Paging
"""The argument `batch_size` of a scan. Only pytikv itself passes a `Paging`."""


def paging_of(batch_size: BatchSize, default: Paging) -> Paging:
    """Return the paging for the argument `batch_size`. With a given number, a scan stays short."""
    if isinstance(batch_size, _NotGiven):
        return default
    if isinstance(batch_size, Paging):
        return batch_size
    return Paging(check_count("batch_size", batch_size, high=MAX_SCAN_PAGE), default.growth, long_after=None)


class ScanSpec(NamedTuple):
    """The checked arguments of a scan. `start` and `end` are users' keys, and `b""` means no limit."""

    start: bytes
    end: bytes
    limit: int | None
    reverse: bool
    keys_only: bool
    paging: Paging

    @property
    def is_empty(self) -> bool:
        """Whether the scan needs no request."""
        return self.limit == 0 or (self.end != b"" and self.start >= self.end)


class PageSize:
    """The number of pairs to request at once, between 1 and `most`."""

    __slots__ = ("most", "pairs")

    def __init__(self, pairs: int, most: int) -> None:
        self.pairs = pairs
        self.most = most

    def learn(self, pairs: int, answer_bytes: int, *, may_grow: bool = True) -> None:
        """Adapt to the number of pairs and bytes in a response."""
        if answer_bytes > LARGE_PAGE_BYTES:
            self.pairs = max(1, min(self.pairs, pairs * LARGE_PAGE_BYTES // answer_bytes))
        elif may_grow and answer_bytes < SMALL_PAGE_BYTES and self.pairs < self.most:
            self.pairs = min(self.most, self.pairs * 2)


def fewer(pairs: int) -> int:
    """Return how many pairs to request after a page was too large, or the store gave up on the page."""
    return max(1, pairs // 8)


def after_key(span: Span, key: bytes, reverse: bool) -> Span | None:
    """Return the part of `span` that a scan reads after `key`, or None if nothing is left."""
    low, high = span
    if reverse:
        # As an end, the empty key would mean "no limit".
        return (low, key) if key > low else None
    following = key + b"\x00"
    return (following, high) if not high or following < high else None


def outside(span: Span, hole: Span) -> list[Span]:
    """Return the parts of `span` below and above `hole`, in key order. `hole` must have both bounds."""
    (low, high), (first, end) = span, hole
    sides = [(low, min(high or first, first)), (max(low, end), high)]
    return [(start, stop) for start, stop in sides if not stop or start < stop]


class Pages(Protocol):
    """A running scan, for one consumer."""

    @property
    def is_done(self) -> bool:
        """Whether the scan already knows that no pairs are left."""
        ...

    def next_page(self) -> Coroutine[Any, Any, Sequence[Pair]]:
        """Return the next pairs, or none at the end. The scan can continue after an error."""
        ...


def iterate(pages: Pages, owner: object) -> AsyncIterator[Pair]:
    """Iterate over the pairs. `owner` lives as long as the iterator."""
    return _AsyncPairs(pages, owner)


class _AsyncPairs(AsyncGenerator[Pair]):
    """Like an asynchronous generator, which would however report a normal end after an error."""

    def __init__(self, pages: Pages, owner: object) -> None:
        self._scan: tuple[Pages, object] | None = pages, owner
        self._page: Iterator[Pair] = iter(())
        self._has_ended = False

    async def __anext__(self) -> Pair:
        for pair in self._page:
            return pair
        if self._has_ended:
            raise StopAsyncIteration
        # The scan is put back only with its next page.
        scan, self._scan = self._scan, None
        if scan is None:
            raise InvalidArgument(f"{SCAN_FAILED}. This error also occurs if two tasks read one scan at the same time")
        page = await scan[0].next_page()
        if not page:
            self._has_ended = True
            raise StopAsyncIteration
        self._page, self._scan = iter(page), scan
        return next(self._page)

    async def asend(self, value: None, /) -> Pair:
        return await anext(self)

    async def athrow(self, *error: Any) -> Pair:
        self._page, self._scan = iter(()), None
        return await super().athrow(*error)  # pyright: ignore[reportAbstractUsage]  # the base raises the error

    async def aclose(self) -> None:
        if self._scan is not None:
            self._page, self._scan = iter(()), None
            self._has_ended = True


async def drain(pages: Pages) -> list[Pair]:
    """Return all remaining pairs."""
    found: list[Pair] = []
    while page := await pages.next_page():
        found += page
    return found
