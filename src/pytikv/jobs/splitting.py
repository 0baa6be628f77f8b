"""Split key ranges into the parts of a job.

The splits are at region boundaries, because regions have about the same size. If that gives too few parts for several
workers, the data is small enough to scan its keys, and the parts are split into pieces with equal numbers of keys.
"""

import bisect
import functools
import operator
from collections.abc import Iterator, Sequence
from typing import Final

from pytikv.client.pages import Paging, ScanSpec
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.for_tables.parallel_reads import ParallelReads
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.jobs.parts import JobPart

Spans = Sequence[tuple[bytes, bytes]]
"""Half-open ranges of keys in ascending order, which do not overlap. An empty end means no limit."""

MAX_PARTS: Final = 4096
"""One transaction writes all parts. A job with more regions has several regions in each part."""
ENOUGH_PARTS: Final = 32
_FINE_PARTS: Final = 256
"""The maximum number of parts that `refine` produces."""
_PAGING: Final = Paging(4096, long_after=None)


class Within:
    """Iterates over `spans`, clipped to `[start, end)`. A binary search skips the spans before `start`."""

    def __init__(self, spans: Spans, start: bytes, end: bytes) -> None:
        self._spans = spans
        self._start = start
        self._end = end

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        spans, start, end = self._spans, self._start, self._end
        first = max(bisect.bisect_right(spans, start, key=operator.itemgetter(0)) - 1, 0)
        for at in range(first, len(spans)):
            low, high = spans[at]
            if end and low >= end:
                return
            low = max(low, start)
            if end and (not high or end < high):
                high = end
            if not high or low < high:
                yield low, high


def parts_between(borders: Sequence[bytes]) -> list[JobPart]:
    """Return one part for each pair of adjacent borders. Neighbours are merged to stay within `MAX_PARTS`."""
    starts = borders[:-1]
    starts = starts[:: -(-len(starts) // MAX_PARTS) or 1]
    ends = [*starts[1:], *borders[-1:]]
    return [JobPart(number, start, end) for number, (start, end) in enumerate(zip(starts, ends, strict=False))]


async def split_by_region(db: AsyncTransactionClient, spans: Spans) -> list[JobPart]:
    """Return one part for each region that the spans touch. Use `Within` to get the spans of a part."""
    if not spans:
        return []
    backend, end = backend_of(db), spans[-1][1]
    # Each span costs a lookup in the region cache, so a very long list is treated as one span.
    asked = spans if len(spans) <= MAX_PARTS else [(spans[0][0], end)]
    borders = [spans[0][0]]
    last_region = None
    for low, high in asked:
        if high and low >= high:
            continue
        for at, piece in enumerate(await backend.pieces(*backend.codec.encode_range(low, high), backend.call())):
            if last_region is not None and piece.region != last_region:
                borders.append(backend.codec.decode_key(piece.start_key) if at else low)
            last_region = piece.region
    return parts_between([*borders, end])


async def refine(
    db: AsyncTransactionClient,
    spans: Spans,
    parts: Sequence[JobPart],
    least_keys: int,
    unit: str = "rows",
    stage: int = 0,
) -> list[JobPart]:
    """Return all parts, after splitting the unfinished parts of `stage` if they are too few for several workers.

    A new part has at least `least_keys` keys, unless it is the last one of its region, or was split from a long list of
    spans. Existing parts keep their numbers and their progress, and new parts are appended. `unit` is the entry of
    `JobPart.counts` that counts keys.
    """
    unfinished = [part for part in parts if not part.is_done and part.stage == stage]
    if not 0 < len(unfinished) < ENOUGH_PARTS:
        return list(parts)
    snapshot = await db.snapshot(cache=False)
    sample = functools.partial(_sample, snapshot, spans, least_keys, _FINE_PARTS // len(unfinished))
    samples = await backend_of(db).rt.gather(*map(sample, unfinished))

    refined = list(parts)
    for part, (borders, stride, count) in zip(unfinished, samples, strict=True):
        ends = [*borders, part.end]
        sizes = [*[stride] * len(borders), count - stride * len(borders)]
        refined[part.number] = part._replace(end=ends[0], size=part.counts.get(unit, 0) + sizes[0])
        for start, end, size in zip(borders, ends[1:], sizes[1:], strict=True):
            refined.append(JobPart(len(refined), start, end, part.name, size, stage=stage))
    return refined


async def _sample(
    snapshot: AsyncSnapshot, spans: Spans, stride: int, most: int, part: JobPart
) -> tuple[list[bytes], int, int]:
    """Scan the remaining keys of a part, and choose fewer than `most` split points.

    Return the split points, the number of keys between two of them, and the total number of keys. A part with many
    spans is split between spans without a scan, which would take longer than the job. Both numbers are then 0.
    """
    pieces = list(Within(spans, *part.rest))
    if len(pieces) > ENOUGH_PARTS:
        together = -(-len(pieces) // min(most, ENOUGH_PARTS))
        return [low for low, _ in pieces[together::together]], 0, 0
    borders: list[bytes] = []
    count = 0
    last = b""
    for low, high in pieces:
        pages = ParallelReads(snapshot).scan(ScanSpec(low, high, None, reverse=False, keys_only=True, paging=_PAGING))
        while page := await pages.next_page():
            while (at := stride * (len(borders) + 1) - count) < len(page):
                # With the border directly after a key, the step that handles this key can tell that its part is done.
                borders.append((page[at - 1][0] if at else last) + b"\0")
                if len(borders) >= most:
                    borders, stride = borders[1::2], 2 * stride
            count += len(page)
            last = page[-1][0]
    return borders, stride, count
