# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   Scans from client/scans.py:AsyncScans
"""The methods for scans, which raw clients, transactions and snapshots share."""

import abc
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from typing import Final

from pytikv.calls.iterators import take_all
from pytikv.client import blocking_base
from pytikv.client.arguments import check_bytes, check_count, check_range, prefix_end
from pytikv.client.blocking_base import listed
from pytikv.client.pages import DEFAULT_BATCH_SIZE, BatchSize, Pages, Paging, Pair, ScanSpec, drain, iterate, paging_of
from pytikv.client.resilience.admission import gather_parts
from pytikv.errors import InvalidArgument, WrongType
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.interface import Runtime
from pytikv.settings.strictness import Hazard, report

_BATCH_PAGE: Final = 1024
"""The most pairs that `batch_scan` asks for in the first request of each range."""


def listed_ranges(ranges: Iterable[tuple[bytes | None, bytes | None]]) -> list[tuple[bytes | None, bytes | None]]:
    """Return the argument `ranges` as a list. Raises WrongType unless each item is a pair."""
    if isinstance(ranges, (bytes, str)) or not isinstance(ranges, Iterable):
        raise WrongType("ranges must be an iterable of (start, end)")
    found = take_all(ranges)
    if any(not isinstance(one, (tuple, list)) or len(one) != 2 for one in found):
        raise WrongType("a range must be (start, end)")
    return found


async def drain_all(rt: Runtime, scans: Sequence[Pages]) -> list[list[Pair]]:
    """Run the scans concurrently, and return the pairs of each. The first failure cancels the others and is raised."""
    return await gather_parts(rt, *map(drain, scans)) if scans else []


# No `abc.ABC`: its metaclass would slow down `isinstance` on transactions. Type checkers enforce the abstract methods.
class AsyncScans:
    """The asyncio methods. A subclass has `_pages`, `_scan_all` and `_is_strict`."""

    __slots__ = ()
    _PAGING = Paging()
    """How pages grow without the argument `batch_size`."""

    @abc.abstractmethod
    def _pages(self, spec: ScanSpec) -> Pages:
        """Return the pages of a scan."""

    @abc.abstractmethod
    async def _scan_all(self, specs: Sequence[ScanSpec]) -> list[list[Pair]]:
        """Run the scans concurrently, and return the pairs of each."""

    @abc.abstractmethod
    def _is_strict(self) -> bool:
        """Return the option `strict`."""

    def _scan(
        self,
        start: bytes | None,
        end: bytes | None,
        limit: int | None,
        reverse: bool,
        keys_only: bool,
        batch_size: BatchSize,
    ) -> Pages:
        """Return a scan that has sent nothing yet. Raises WrongType, InvalidArgument."""
        return self._pages(self._spec(start, end, limit, reverse, keys_only, batch_size))

    def _spec(
        self,
        start: bytes | None,
        end: bytes | None,
        limit: int | None,
        reverse: bool,
        keys_only: bool,
        batch_size: BatchSize,
    ) -> ScanSpec:
        low, high = check_range(start, end)
        # client-go and TiKV's protocol take the upper key of a reverse scan first, so this mistake is easy to make.
        if reverse and high and low > high:
            text = "a reverse scan is empty because its start is above its end: pass the lower key first"
            error = InvalidArgument(f"{text}. With strict=False, this is a warning")
            report(Hazard.SWAPPED_BOUNDS, error, strict=self._is_strict(), text=text)
        if limit is not None:
            check_count("limit", limit, low=0)
        paging = paging_of(batch_size, self._PAGING)
        return ScanSpec(low, high, limit, bool(reverse), bool(keys_only), paging)

    def scan(
        self,
        start: bytes | None = None,
        end: bytes | None = None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        batch_size: int = DEFAULT_BATCH_SIZE,
    ) -> AsyncIterator[Pair]:
        """Iterate over the pairs of `[start, end)` in the order of their keys. `reverse` starts at the end.

        Each page is fetched within the `timeout`. The first page has 256 pairs. In a long scan, pages grow to about
        2 MiB and the next page is read ahead. If you pass `batch_size` (1 to 10240), the first page has that many
        pairs, and no page is read ahead. Later pages of a raw scan have the same size, and those of a transactional
        scan grow to 16 times that size. `limit` is the number of pairs (None: all). With `keys_only`, values are `b""`.

        A raw scan is not a snapshot: a write is seen if its page is fetched later. A transaction's scan includes what
        the transaction wrote before the scan started, not what it writes later. A pipelined transaction cannot scan
        once it has sent writes.

        The lower key comes first in a reverse scan too. With API v1, a raw scan raises InvalidArgument when it meets a
        value of a transaction, unless the client has the option `cf`.
        """
        return iterate(self._scan(start, end, limit, reverse, keys_only, batch_size), self)

    def scan_prefix(
        self,
        prefix: bytes,
        *,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        batch_size: int = DEFAULT_BATCH_SIZE,
    ) -> AsyncIterator[Pair]:
        """Iterate over the pairs whose keys begin with `prefix`. Otherwise like `scan`."""
        check_bytes("prefix", prefix)
        return iterate(self._scan(prefix, prefix_end(prefix), limit, reverse, keys_only, batch_size), self)

    async def batch_scan(
        self,
        ranges: Iterable[tuple[bytes | None, bytes | None]],
        *,
        each_limit: int,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> list[list[Pair]]:
        """Scan several ranges at once. Return a list for each range, with up to `each_limit` pairs. Ranges may overlap.

        The call takes one round trip, unless a scan continues in another region or beyond 1,024 pairs. A snapshot or
        transaction reads all ranges at the same timestamp. Otherwise like `scan`.
        """
        check_count("each_limit", each_limit, low=0)
        specs = [
            self._spec(start, end, each_limit, reverse, keys_only, _BATCH_PAGE) for start, end in listed_ranges(ranges)
        ]
        return await self._scan_all(specs)


class Scans[CoreT: AsyncScans]:
    """The blocking methods. A subclass has its asyncio counterpart in `_core`."""

    __slots__ = ()
    _core: CoreT
    _rt: CallerRuntime

    def scan(
        self,
        start: bytes | None = None,
        end: bytes | None = None,
        *,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        batch_size: int = DEFAULT_BATCH_SIZE,
    ) -> Iterator[Pair]:
        """Iterate over the pairs of `[start, end)` in the order of their keys. `reverse` starts at the end.

        Each page is fetched within the `timeout`. The first page has 256 pairs. In a long scan, pages grow to about
        2 MiB and the next page is read ahead. If you pass `batch_size` (1 to 10240), the first page has that many
        pairs, and no page is read ahead. Later pages of a raw scan have the same size, and those of a transactional
        scan grow to 16 times that size. `limit` is the number of pairs (None: all). With `keys_only`, values are `b""`.

        A raw scan is not a snapshot: a write is seen if its page is fetched later. A transaction's scan includes what
        the transaction wrote before the scan started, not what it writes later. A pipelined transaction cannot scan
        once it has sent writes.

        The lower key comes first in a reverse scan too. With API v1, a raw scan raises InvalidArgument when it meets a
        value of a transaction, unless the client has the option `cf`.
        """
        # By hand: the runtime runs once for each page, not for each pair.
        pages = self._core._scan(start, end, limit, reverse, keys_only, batch_size)
        return blocking_base.iterate(self._rt, pages, self)

    def scan_prefix(
        self,
        prefix: bytes,
        *,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        batch_size: int = DEFAULT_BATCH_SIZE,
    ) -> Iterator[Pair]:
        """Iterate over the pairs whose keys begin with `prefix`. Otherwise like `scan`."""
        # By hand: as in `scan`.
        check_bytes("prefix", prefix)
        pages = self._core._scan(prefix, prefix_end(prefix), limit, reverse, keys_only, batch_size)
        return blocking_base.iterate(self._rt, pages, self)

    def batch_scan(
        self,
        ranges: Iterable[tuple[bytes | None, bytes | None]],
        *,
        each_limit: int,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> list[list[Pair]]:
        """Scan several ranges at once. Return a list for each range, with up to `each_limit` pairs. Ranges may overlap.

        The call takes one round trip, unless a scan continues in another region or beyond 1,024 pairs. A snapshot or
        transaction reads all ranges at the same timestamp. Otherwise like `scan`.
        """
        return self._rt.run(
            self._core.batch_scan(listed(ranges), each_limit=each_limit, reverse=reverse, keys_only=keys_only)
        )
