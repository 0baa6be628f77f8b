"""Deletes what is in the way of a restore or a copy.

It deletes key by key, because `delete_range` cannot depend on the marker: a run that was suspended would delete the
data of its successor. Transactional keys also keep their old versions.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.backup.format.parts import BLOCK_PAIRS
from pytikv.backup.job import Job
from pytikv.backup.markers import RESERVED, Unfinished
from pytikv.backup.spans import Span
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.stores import Store, patiently
from pytikv.client.txn.range_deletes import delete_first


def clear(store: Store, markers: Markers, marker: Unfinished, spans: Sequence[Span], job: Job) -> None:
    """Delete all keys in `spans`, for the run that has `marker`. Raises TakenOver."""

    def delete_some(kind: str, start: bytes, end: bytes) -> list[bytes]:
        if kind == "txn":
            return markers.transact(marker, lambda txn: delete_first(txn, start, end))
        keys = patiently(lambda: [key for key, _ in store.raw.scan(start, end, limit=BLOCK_PAIRS, keys_only=True)])
        markers.guard(marker, lambda: store.raw.batch_delete(keys))
        return keys

    def delete_all(span: Span) -> None:
        start = span.start
        while keys := delete_some(span.kind, start, span.end):
            start = keys[-1] + b"\0"
            step.advance(span.kind, len(keys), 0)

    step = job.step("deleting")
    step.run(delete_all, store.regions([rest for span in spans for rest in span.without(RESERVED)]))
