"""`verify` for two stores: compares a copy with its source, even while the copy follows."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pytikv.backup.errors import BackupError
from pytikv.backup.job import Job
from pytikv.backup.markers import Markers
from pytikv.backup.occupancy import first_data
from pytikv.backup.reader import Reader, reading
from pytikv.backup.spans import Kind, Span
from pytikv.backup.stores import Store
from pytikv.types import KeyRange


class Sides(NamedTuple):
    """The readers of a source and of its copy, and what both should have."""

    source: Reader
    copy: Reader
    spans: Sequence[Span]


@contextlib.contextmanager
def both_sides(source: Store, copy: Store, keys: KeyRange, kind: Kind | None, job: Job) -> Iterator[Sides]:
    """Read a copy as it is now. If it follows, read the source at the copy's position, and otherwise now too."""
    spans = [Span(each, *keys) for each in source.kinds_to_read(kind)]
    spans = copy.spans_to_write(spans, lambda span: first_data(source, [span]) is not None)
    with reading(copy, spans, "verify", None, job) as ours:
        position = None
        for marker in Markers(copy, spans).find(ours.ts):
            if marker.position is None or not marker.identity.startswith(source.origin.identity + " "):
                raise BackupError(f"{copy} holds {marker}: {marker.advice}")
            if position is not None:
                raise BackupError(f"several copies follow into {copy}: choose the range of one")
            position, followed = marker.position, marker.spans[0]
            spans = [
                inside for span in spans if span.kind == "txn" and (inside := span.within(followed.start, followed.end))
            ]
        with reading(source, spans, "verify", position, job) as theirs:
            job.report.ts = theirs.ts
            yield Sides(theirs, ours, spans)
