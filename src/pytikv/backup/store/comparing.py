"""Compares a database with a backup, or a copy with its source, even while the copy follows new commits."""

import contextlib
import itertools
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from pytikv.backup.errors import BackupError, RangeChanged
from pytikv.backup.format.parts import BLOCK_PAIRS, Block
from pytikv.backup.job import Job, logger
from pytikv.backup.markers import State, state_of
from pytikv.backup.plan.table_search import describes_a_table
from pytikv.backup.spans import Kind, Span, of_kind
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.reader import Reader, reading
from pytikv.backup.store.stores import Store, with_retries
from pytikv.backup.store.target_range import EXPIRY_SLACK_S, with_spans
from pytikv.errors import format_key
from pytikv.types import KeyRange, Timestamp


@contextlib.contextmanager
def both_sides(
    source: Store, copy: Store, keys: KeyRange, kind: Kind | None, job: Job
) -> Iterator[tuple[Reader, Reader]]:
    """Yield a reader for `source` and one for `copy`. The source reader's `spans` are the ranges to compare.

    The copy is read at the current time. The source is read at the follower's position if the copy follows, and
    otherwise at the current time too.
    """
    spans = copy.spans_to_write(source.spans_to_read(kind, keys), source.has_data)
    with reading(copy, spans, "verify", None, job) as ours:
        position = None
        for marker in Markers(copy, spans).find(ours.ts):
            if state_of(marker) is not State.FOLLOWING or not marker.identity.startswith(source.origin.identity + " "):
                raise BackupError(f"{copy} holds {marker}: {marker.advice}")
            if position is not None:
                raise BackupError(
                    f"{copy} is the target of several copies with --follow: pass the key range of one of them"
                )
            position, followed = marker.position, marker.spans[0]
            if any(map(source.has_data, of_kind("raw", spans))):
                logger.warning("raw data is not compared, because the copy in %s is still following its source", copy)
            spans = list(filter(None, map(followed.overlap, spans)))
        with reading(source, spans, "verify", position, job) as theirs:
            job.report.ts = theirs.ts
            yield theirs, ours


def _entries(block: Block) -> Iterator[tuple[bytes, tuple[bytes, int]]]:
    return zip(block.keys, zip(block.values, block.expires or itertools.repeat(0), strict=False), strict=True)


def differences(block: Block, found: Iterable[Block], ours: str, theirs: str) -> Iterator[tuple[bytes, str]]:
    """Compare `block` with the blocks `found` for the same range, and yield each differing key with a message.

    `ours` and `theirs` name the two sides in the messages.
    """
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


def compare(
    span: Span, blocks: Iterable[Block], other: Reader | None, job: Job, sides: tuple[str, str]
) -> Iterator[tuple[bytes, str]]:
    """Yield the `differences` between `blocks` and what `other` reads in `span`, and report progress.

    If `other` is None, the blocks are only counted.
    """
    for covered, block in with_spans(span, blocks):
        if other is not None:
            found = other.read(covered, min(len(block.keys), BLOCK_PAIRS) + 1)
            yield from differences(block, found, *sides)
        job.advance(span.kind, len(block.keys), block.size)


def repairs(source: Store, ts: Timestamp, copy: Store, spans: Sequence[Span], job: Job) -> dict[bytes, bytes | None]:
    """Compare `spans` of the copy with the source at `ts`, and return the writes that restore changed table metadata.

    With earlier releases, an application that only reads a table may still write its catalog row, and so mark an index
    as ready although the copied rows have no entries. Any difference outside table metadata raises RangeChanged.
    """
    found: dict[bytes, bytes | None] = {}
    step = job.step("checking the range")
    saved, reader = source.view("txn", ts), Reader(source, spans[:1], ts, step)

    def repair(span: Span) -> None:
        # Each span is read at a new timestamp, so that garbage collection in the copy does not overtake a long check.
        copied = Reader(copy, [span], None, step)
        for key, how in compare(span, reader.read(span), copied, step, ("source", "copy")):
            if not describes_a_table(copy.scan, key):
                raise RangeChanged(
                    f"another program has written into {copy}: the key {format_key(key)} {how}. Stop that program. "
                    "Then undo its writes and run the copy again, or run the copy with --start-over"
                )
            found[key] = with_retries(partial(saved.get, key))

    step.run(repair, spans)
    return found
