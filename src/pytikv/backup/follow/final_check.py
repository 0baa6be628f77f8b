"""Looks for the writes of other programs in the target of a copy, before the copy is finished.

A program that only reads a table may still write its catalog row and its description, and so mark an index as ready
that the copied rows have no entries for. These keys are compared for every table, and repaired. Any other difference is
an error. Writes have stopped while this runs, so of a large copy only the first pairs are compared.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from msgspec import UNSET

from pytikv.backup.errors import RangeChanged
from pytikv.backup.format.parts import BLOCK_PAIRS
from pytikv.backup.job import Job
from pytikv.backup.markers import Unfinished
from pytikv.backup.plan.table_search import all_tables, point, prefixes_of, spans_of, tables_under
from pytikv.backup.spans import Span
from pytikv.backup.store.comparing import differences
from pytikv.backup.store.occupancy import with_spans
from pytikv.backup.store.reader import Reader
from pytikv.backup.store.stores import Store, patiently
from pytikv.client.pages import Pair
from pytikv.errors import format_key
from pytikv.types import Timestamp

COMPARED_PAIRS: Final = 50_000
_COMPARED_BYTES: Final = 16 << 20
_MAX_DIFFERENCES: Final = 10_000


def repairs(source: Store, copy: Store, marker: Unfinished, job: Job) -> dict[bytes, bytes | None]:
    """Return the writes that make the tables' own keys the source's again. Raises RangeChanged for other keys."""
    [followed] = marker.spans
    position = Timestamp(marker.position or 0)
    readers = Reader(source, [followed], position, job), Reader(copy, [followed], None, job)
    changed = dict(islice(_differences(*readers, followed), _MAX_DIFFERENCES))
    own = _spans_of_tables(copy, marker, changed)
    for key, how in changed.items():
        if not any(span.contains(key) for span in own):
            raise RangeChanged(
                f"another program has written into {copy}: the key {format_key(key)} {how}. Stop that program. Then "
                "undo its writes and run the copy again, or run the copy with --start-over"
            )
    saved = source.view("txn", position)
    return {key: patiently(partial(saved.get, key)) for span in own for key, _ in _differences(*readers, span)}


def _differences(source: Reader, copy: Reader, span: Span) -> Iterator[tuple[bytes, str]]:
    """Compare the first pairs of a span."""
    pairs = size = 0
    for covered, block in with_spans(span, source.read(span, BLOCK_PAIRS)):
        found = copy.read(covered, min(len(block.keys), BLOCK_PAIRS) + 1)
        yield from differences(block, found, "source", "copy")
        pairs, size = pairs + len(block.keys), size + block.size
        if pairs >= COMPARED_PAIRS or size >= _COMPARED_BYTES:
            return


def _spans_of_tables(copy: Store, marker: Unfinished, changed: Iterable[bytes]) -> list[Span]:
    """Return the followed spans of catalog rows, descriptions and notes."""
    view, [followed] = copy.view("txn"), marker.spans

    def scan(span: Span) -> Iterator[Pair]:
        inside = span.within(followed.start, followed.end)
        return iter(view.scan(inside.start, inside.end) if inside else ())

    prefixes = {b"", *prefixes_of(changed), *(marker.table_prefixes or ())}
    tables = [table for prefix in sorted(prefixes) for table in tables_under(scan, prefix)]
    if marker.table_prefixes is UNSET:
        # An earlier release has written the marker, or the tables have too many prefixes for it.
        tables += all_tables(scan)
    spans = {span for table in tables for span in (point(table.place.catalog_key), *spans_of(table.notes))}
    return [inside for span in sorted(spans) if (inside := span.within(followed.start, followed.end))]
