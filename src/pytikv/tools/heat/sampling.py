"""Read the traffic of all regions, and of hot buckets, from PD's HTTP API.

A region has the amounts of its last heartbeat, and a bucket has rates. PD lists only the buckets that have been hot
for some time. Regions are read in pages, so they can split and merge while a sample is taken.

Sources: PD server/api/region.go, pkg/response/region.go, pkg/statistics/buckets/hot_bucket_cache.go.
"""

from __future__ import annotations

import heapq
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from pytikv.errors import ServerError, UnsupportedByServer
from pytikv.tools.heat.parts import END
from pytikv.tools.heat.repeats import Repeats
from pytikv.tools.heat.spans import Span

Get = Callable[[str], Awaitable[Any]]
"""Returns the JSON at a path of PD."""

_PAGE: Final = 500
"""With keys of the largest size, a page just fits the limit of a response."""
_ALL_BUCKETS_UP_TO: Final = 2_000
"""If more regions have buckets, only those of the `_BUSIEST` are read."""
_BUSIEST: Final = 200
_LEAST_RATE: Final = 10
"""PD ignores a change of less than 500 bytes in a heartbeat, so an idle region can keep such a figure for ever."""


class Sample(NamedTuple):
    """The borders of all regions and hot buckets, and the spans that have traffic."""

    borders: list[bytes]
    spans: list[Span]
    regions: int
    has_buckets: bool


async def sample(get: Get, ranges: Sequence[tuple[bytes, bytes]], heartbeat_s: float, repeats: Repeats) -> Sample:
    """Return the traffic of the regions that overlap the sorted ranges. Raises ServerError, and what `get` does."""
    borders: list[bytes] = []
    spans: list[Span] = []
    with_buckets: list[Span] = []
    try:
        async for start, end, region in _regions(get, ranges):
            written, read = _rate(region["written_bytes"], heartbeat_s), _rate(region["read_bytes"], heartbeat_s)
            store_id = int((region.get("leader") or {}).get("store_id", 0))
            span = Span(start, end, written, read, written, read, 1, int(region["id"]), store_id)
            (with_buckets if region.get("buckets") else spans).append(repeats.fresh(span))
            borders += (start, end)
        regions = len(spans) + len(with_buckets)
        hot = await _hot_buckets(get, with_buckets)
        for span in with_buckets:
            spans += _by_buckets(span, hot.get(str(span.region_id), ()))
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError) as error:
        raise ServerError(f"PD's list of regions has an unknown form ({error!r:.200})") from error
    borders += (border for span in spans if span.is_bucket for border in span.borders)
    return Sample(borders, [span for span in spans if span.written or span.read], regions, bool(with_buckets))


async def _regions(get: Get, ranges: Sequence[tuple[bytes, bytes]]) -> AsyncIterator[tuple[bytes, bytes, Any]]:
    """Yield the start, the end and the JSON of each region. No two overlap."""
    done = b""
    for low, high in ranges:
        while (position := max(low, done)) < high:
            end_key = "" if high == END else quote(high, safe="")
            query = f"key={quote(position, safe='')}&end_key={end_key}&limit={_PAGE}"
            page = await get(f"/pd/api/v1/regions/key?{query}")
            for region in page["regions"] or ():
                start, end = _range(region)
                # A region that was merged since the page before begins before `done`.
                if end > done and start < high:
                    yield max(done, start), end, region
                    done = end
            if done <= position:
                break


def _rate(amount: int, heartbeat_s: float) -> float:
    rate = amount / heartbeat_s
    return rate if rate >= _LEAST_RATE else 0.0


def _range(found: Any) -> tuple[bytes, bytes]:
    return bytes.fromhex(found["start_key"]), bytes.fromhex(found["end_key"]) or END


async def _hot_buckets(get: Get, regions: Sequence[Span]) -> Any:
    if not regions:
        return {}
    path = "/pd/api/v1/hotspot/buckets"
    if len(regions) > _ALL_BUCKETS_UP_TO:
        busiest = heapq.nlargest(_BUSIEST, regions, key=lambda span: span.written + span.read)
        path += "?" + "&".join(f"region_id={span.region_id}" for span in busiest)
    try:
        return await get(path) or {}
    except UnsupportedByServer:
        # PD before 7.3 does not list buckets, so all traffic counts for the region.
        return {}


def _by_buckets(region: Span, buckets: Sequence[Any]) -> list[Span]:
    """Return the hot buckets of a region, and a span over the whole region for traffic that they do not explain."""
    spans = []
    for bucket in buckets:
        start, end = _range(bucket)
        written, read = float(bucket["write_bytes"]), float(bucket["read_bytes"])
        # After a split, PD has the buckets of the former region until the next report.
        if region.start <= start < end <= region.end:
            spans.append(region._replace(start=start, end=end, is_bucket=True).with_rates(written, read))
    if len(spans) == 1 and spans[0].borders == region.borders:
        return [spans[0]._replace(is_bucket=False)]
    written = _unexplained(region.written, sum(span.written for span in spans))
    read = _unexplained(region.read, sum(span.read for span in spans))
    return [*spans, region.with_rates(written, read)]


def _unexplained(of_region: float, of_buckets: float) -> float:
    """The two figures are from different periods, so only a large difference means anything."""
    return of_region - of_buckets if of_region > 2 * of_buckets else 0.0
