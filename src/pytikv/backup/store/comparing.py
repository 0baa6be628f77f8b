"""Compares the pairs of a store with those of a backup, or a copy with its source, even while the copy follows."""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupError
from pytikv.backup.format.parts import Block
from pytikv.backup.job import Job
from pytikv.backup.markers import State, state_of
from pytikv.backup.spans import Kind, Span
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.occupancy import first_data
from pytikv.backup.store.reader import Reader, reading
from pytikv.backup.store.stores import Store
from pytikv.types import KeyRange

EXPIRY_SLACK_S: Final = 30
"""Stores take and tell the remaining time, so an expiry time shifts by the duration of the requests."""

logger: Final = logging.getLogger("pytikv.backup")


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
            if state_of(marker) is not State.FOLLOWING or not marker.identity.startswith(source.origin.identity + " "):
                raise BackupError(f"{copy} holds {marker}: {marker.advice}")
            if position is not None:
                raise BackupError(f"several copies follow into {copy}: choose the range of one")
            position, followed = marker.position, marker.spans[0]
            if first_data(source, [span for span in spans if span.kind == "raw"]) is not None:
                logger.warning("raw data is not compared while the copy in %s follows", copy)
            spans = [
                inside for span in spans if span.kind == "txn" and (inside := span.within(followed.start, followed.end))
            ]
        with reading(source, spans, "verify", position, job) as theirs:
            job.report.ts = theirs.ts
            yield Sides(theirs, ours, spans)


def _entries(block: Block) -> Iterator[tuple[bytes, tuple[bytes, int]]]:
    return zip(block.keys, zip(block.values, block.expires or itertools.repeat(0), strict=False), strict=True)


def differences(block: Block, found: Iterable[Block], ours: str, theirs: str) -> Iterator[tuple[bytes, str]]:
    """Compare a block of the backup with the store's blocks of the same range. Yield each key that differs, and how."""
    saved = dict(_entries(block))
    for key, (value, expires) in itertools.chain.from_iterable(map(_entries, found)):
        entry = saved.pop(key, None)
        if entry is None:
            yield key, f"is in the {theirs}, but not in the {ours}"
        elif entry[0] != value:
            yield key, f"has another value in the {theirs}"
        elif abs(entry[1] - expires) > EXPIRY_SLACK_S:
            yield key, f"has another expiry time in the {theirs}"
    # Times are whole seconds, so a key may expire up to a second early.
    now = time.time() + 1
    yield from ((key, f"is missing in the {theirs}") for key, (_, expires) in saved.items() if not 0 < expires <= now)
