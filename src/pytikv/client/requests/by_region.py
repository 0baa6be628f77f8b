"""Divides keys and ranges by region, and sends requests to many regions at once.

Everything that concerns several regions uses `run_by_region`: batches, ranges, and all steps of transactions. Keys are
in wire form here, and region borders are converted to that form (`codec.api`).

With API v1, a region that holds raw data can be split at a raw key. Such a *raw border* is not the encoding of any
transactional key, so it is rounded up to the first key of the next region. That is exact for routing, but the rounded
end lies beyond the region, and a scan must not name it (`RemoteTxn.scan`). A region between two raw borders may have no
transactional key at all, and is then never found.
"""

from __future__ import annotations

import operator
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import lru_cache, partial
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.resilience.admission import gather_parts
from pytikv.codec import memcomparable
from pytikv.codec.api import KeyCodec, key_before
from pytikv.errors import ConfigError, InvalidArgument, TikvError
from pytikv.rt.interface import Runtime
from pytikv.rt.tracebacks import to_keep

if TYPE_CHECKING:
    from pytikv.client.regions.cache import CachedRegion, RegionCache
    from pytikv.client.regions.loader import RegionLoader


_CACHED_BORDERS: Final = 1024
_MAX_DEPTH: Final = 16
"""A part that was divided so often sends its own parts in sequence, because parallel parts nest on the stack."""
_OTHER_VERSION: Final = (
    "the keys at the borders of the cluster's regions are encoded for another API version: check api_version"
)
_UNDIVIDED: Final = object()
"""Stands for the region of a part that must be divided before it is sent."""

Job = Callable[[], Coroutine[Any, Any, object]]
KeyOf = Callable[[Any], bytes] | None
"""Returns the wire key of an item. None: the items are keys."""


class Piece(NamedTuple):
    """A part of a range within one region, in wire form. An empty `end_key` means no limit."""

    region: Any
    start_key: bytes
    end_key: bytes


class RegionMap:
    """Finds regions by wire keys."""

    def __init__(self, rt: Runtime, codec: KeyCodec, regions: RegionCache, locator: RegionLoader) -> None:
        self._codec = codec
        self._regions = regions
        self._locator = locator
        self._now = rt.now
        self._region_key = memcomparable.encode if codec.is_memcomparable else bytes
        self._wire_border = lru_cache(_CACHED_BORDERS)(codec.wire_border)

    async def find(self, key: bytes, call: Call, until: bytes | None = None) -> CachedRegion:
        """Return the region that holds a key. `until`: the caller continues up to this wire key."""
        # The sender must learn of a failed attempt before a look-up can end the call.
        region = self._cached(key) if call.handed_over is None else call.handed_over.region
        if region is not None:
            return region
        until = None if until is None else self._codec.region_border(until)
        return await self._locator.locate(self._codec.region_key(key), call.backoffer.deadline, until)

    def _cached(self, wire_key: bytes) -> CachedRegion | None:
        return self._regions.locate(self._region_key(wire_key), self._now())

    def holding(self, start_key: bytes, end_key: bytes) -> CachedRegion | None:
        """Return the region that holds all of a non-empty range, if the cache has one and its end is no raw border."""
        region = self._regions.locate(self._region_key(start_key), self._now())
        if region is None or not region.end_key:
            return region
        try:
            return region if end_key and end_key <= self._wire_border(region.end_key) else None
        except ValueError:
            return None

    async def find_below(self, wire_key: bytes, call: Call) -> CachedRegion:
        """Return the region that holds the keys just below `wire_key` (`b""`: the last region)."""
        if call.handed_over is not None:
            return call.handed_over.region
        key = self._codec.region_border(wire_key)
        region = self._regions.locate_end(key, self._now())
        if region is None:
            region = await self._locator.locate_end(key, call.backoffer.deadline)
        # The region may begin at a raw border, with no key between that border and `wire_key`.
        if wire_key and self.border(region.start_key) == wire_key:
            return await self.find(key_before(wire_key), call)
        return region

    def is_beyond(self, region: CachedRegion, end_key: bytes) -> bool:
        """Return whether the end of a piece lies beyond its region, because it is a rounded raw border."""
        return not self._codec.prefix and b"" < region.end_key < self._codec.region_border(end_key)

    def border(self, border: bytes) -> bytes:
        """Convert a region's border to wire form. A raw border is rounded up."""
        try:
            return self._wire_border(border)
        except ValueError:
            if self._codec.prefix:
                raise ConfigError(_OTHER_VERSION) from None
            return memcomparable.round_up(border)

    async def group(self, items: Sequence[Any], key_of: KeyOf, call: Call) -> list[tuple[CachedRegion, Sequence[Any]]]:
        """Group items by region. There is at least one item, and keys are distinct. May sort the items."""
        if call.handed_over is not None:
            return [(call.handed_over.region, items)]
        key = items[0] if key_of is None else key_of(items[0])
        region = self._cached(key)
        if len(items) == 1:
            return [(region or await self.find(key, call), items)]
        # A region without borders is the only region.
        if region is not None and not region.start_key and not region.end_key:
            return [(region, items)]
        keys = items if key_of is None else list(map(key_of, items))
        first, last = min(keys), max(keys)
        if region is None or first != key:
            region = self._cached(first) or await self.find(first, call, last + b"\x00")
        end = self.border(region.end_key)
        if not end or last < end:
            return [(region, items)]
        ordered = sorted(items, key=key_of)
        groups: list[tuple[CachedRegion, Sequence[Any]]] = []
        low = 0
        while True:
            high = max(low + 1, bisect_left(ordered, end, lo=low, key=key_of)) if end else len(ordered)
            groups.append((region, ordered[low:high]))
            if high == len(ordered):
                return groups
            low = high
            first = ordered[low] if key_of is None else key_of(ordered[low])
            region = self._cached(first) or await self.find(first, call, last + b"\x00")
            end = self.border(region.end_key)

    async def pieces(self, start_key: bytes, end_key: bytes, call: Call) -> list[Piece]:
        """Divide a non-empty range by region, in key order."""
        found = []
        while True:
            region = await self.find(start_key, call, end_key)
            border = self.border(region.end_key)
            if not border or (end_key and end_key <= border):
                found.append(Piece(region, start_key, end_key))
                return found
            found.append(Piece(region, start_key, border))
            start_key = border


async def run_bounded(rt: Runtime, jobs: Sequence[Job], limit: int) -> None:
    """Run all jobs, at most `limit` at once. The first failure cancels the others and is raised."""
    if len(jobs) == 1:
        await jobs[0]()
        return
    if len(jobs) <= limit:
        await gather_parts(rt, *map(operator.call, jobs))
        return
    waiting = iter(jobs)

    async def work() -> None:
        for job in waiting:
            await job()

    await gather_parts(rt, *(work() for _ in range(limit)))


def _no_parts(part: object, error: TikvError) -> tuple[()]:
    return ()


type Divide[PartT] = Callable[[PartT, Call], Awaitable[Sequence[tuple[Any, PartT]]]]
type Send[PartT] = Callable[[Any, PartT, Call], Awaitable[None]]
type Smaller[PartT] = Callable[[PartT, TikvError], Sequence[PartT]]


def run_by_region[PartT](
    rt: Runtime,
    work: PartT,
    call: Call,
    divide: Divide[PartT],
    send: Send[PartT],
    *,
    limit: int,
    stops: bool,
    smaller: Smaller[PartT] = _no_parts,
) -> Coroutine[Any, Any, list[tuple[PartT, TikvError]]]:
    """Divide `work` by region and send all parts, at most `limit` at once.

    `divide` returns the parts, each with its region. `send` sends a part. If `send` raises RegionStale, the part is
    divided again. If `send` raises a TikvError, `smaller` may return parts to send instead. With `stops`, the first
    failure cancels the other parts and is raised. Otherwise they continue, and the failures are returned with their
    parts.
    """
    return _finish((rt, divide, send, limit, stops, smaller, []), _UNDIVIDED, work, call, 0)


type _Run[PartT] = tuple[Runtime, Divide[PartT], Send[PartT], int, bool, Smaller[PartT], list[tuple[PartT, TikvError]]]
"""What all parts of one `run_by_region` share: its arguments, and the failures so far."""


async def _finish[PartT](
    run: _Run[PartT], region: Any, part: PartT, call: Call, depth: int
) -> list[tuple[PartT, TikvError]]:
    """Send a part, and divide it as often as necessary. `depth` counts the parallel divisions so far."""
    rt, divide, send, limit, stops, smaller, failed = run
    left = [(region, part, call)]
    while left:
        region, part, call = left.pop()
        try:
            parts = await divide(part, call) if region is _UNDIVIDED else ((region, part),)
            if len(parts) == 1:
                region, part = parts[0]
                await send(region, part, call)
                continue
        except RegionStale:
            # The next division happens outside this handler, so that its errors have no context.
            left.append((_UNDIVIDED, part, call))
        except TikvError as error:
            instead = () if region is _UNDIVIDED else smaller(part, error)
            left += zip(repeat(region), reversed(instead), repeat(call))
            if not instead:
                call.settle(error)
                if stops:
                    raise
                failed.append((part, to_keep(error)))
        else:
            if parts and depth < _MAX_DEPTH:
                await run_bounded(rt, _jobs(run, parts, call, depth + 1), limit)
            else:
                for each in reversed(parts):
                    left.append((*each, call.fork()))
    return failed


def _jobs[PartT](run: _Run[PartT], parts: Sequence[tuple[Any, PartT]], call: Call, depth: int) -> list[Job]:
    return [partial(_finish, run, region, part, call.fork(), depth) for region, part in parts]


def halves[ItemT](items: Sequence[ItemT], error: TikvError) -> Sequence[Sequence[ItemT]]:
    """Return both halves of a refused part if a single key may be the cause, else nothing. See `run_by_region`."""
    if len(items) == 1 or not isinstance(error, (InvalidArgument, AnswerTooLarge)):
        return ()
    middle = len(items) // 2
    return items[:middle], items[middle:]
