"""Compares the target of a copy with its source, before the copy is finished.

With earlier releases, a program that only reads a table may still write its catalog row, and so mark an index as ready
that the copied rows have no entries for. Such rows and descriptions are repaired. Any other difference is an error.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from pytikv.backup.errors import RangeChanged
from pytikv.backup.format.parts import BLOCK_PAIRS
from pytikv.backup.job import Job
from pytikv.backup.plan.table_search import describes_a_table
from pytikv.backup.spans import Span
from pytikv.backup.store.comparing import differences
from pytikv.backup.store.occupancy import with_spans
from pytikv.backup.store.reader import Reader
from pytikv.backup.store.stores import Store, patiently
from pytikv.errors import format_key
from pytikv.types import Timestamp


def repairs(source: Store, ts: Timestamp, copy: Store, spans: Sequence[Span], job: Job) -> dict[bytes, bytes | None]:
    """Compare `spans` with the source at `ts`, and return the writes that repair the copy. Raises RangeChanged."""
    found: dict[bytes, bytes | None] = {}
    step = job.step("checking the range")
    saved, reader = source.view("txn", ts), Reader(source, spans[:1], ts, step)

    def repair(key: bytes, how: str) -> None:
        if not describes_a_table(copy.scan, key):
            raise RangeChanged(
                f"another program has written into {copy}: the key {format_key(key)} {how}. Stop that program. Then "
                "undo its writes and run the copy again, or run the copy with --start-over"
            )
        found[key] = patiently(partial(saved.get, key))

    def compare(span: Span) -> None:
        # Each span is read at a new timestamp, so that garbage collection in the copy does not overtake a long check.
        copied = Reader(copy, [span], None, step)
        for covered, block in with_spans(span, reader.read(span)):
            blocks = copied.read(covered, min(len(block.keys), BLOCK_PAIRS) + 1)
            for key, how in differences(block, blocks, "source", "copy"):
                repair(key, how)
            step.advance("txn", len(block.keys), 0)

    step.run(compare, spans)
    return found
