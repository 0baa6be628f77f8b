"""The range of a restore or a copy: what is there before, its deletion, and that it gets only what the run writes."""

from __future__ import annotations

import time
import zlib
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import repeat
from typing import Final, NamedTuple

from msgspec.structs import replace

from pytikv.backup.errors import RangeChanged
from pytikv.backup.format import parts
from pytikv.backup.format.parts import BLOCK_PAIRS, Block
from pytikv.backup.job import Job, Piece, Step
from pytikv.backup.markers import RESERVED, Unfinished
from pytikv.backup.plan.entry import TargetFacts
from pytikv.backup.plan.table_search import spans_of, text_tables
from pytikv.backup.spans import KIND_NAMES, KINDS, Kind, Span, joined, pieces
from pytikv.backup.store.marking import Fence, Markers
from pytikv.backup.store.passes import Steps, run_pass
from pytikv.backup.store.reader import Reader
from pytikv.backup.store.stores import Store, edge_key, patiently
from pytikv.client.raw.blocking import RawClient
from pytikv.client.txn.blocking.client import Snapshot, Transaction
from pytikv.client.txn.for_tables.range_deletes import delete_first
from pytikv.errors import format_key
from pytikv.model.upkeep.footprint import Footprint, Place, footprint, is_catalog

_DIGEST_RANGE: Final = 1 << 63
EXPIRY_SLACK_S: Final = 30
"""Stores take and tell the remaining time, so an expiry time shifts by the duration of the requests."""


def _digest(block: Block) -> int:
    """Return a checksum of pairs. The sum of such checksums does not depend on where blocks end."""
    return sum(map(zlib.crc32, block.values, map(zlib.crc32, block.keys)))


class Written(NamedTuple):
    """What a marker counts of a block that was written into `span`."""

    span: Span
    pairs: int
    size: int
    digest: int
    expiring: int
    expired: int
    last_expiry: int


def summary(span: Span, live: Block, expired: int) -> Written:
    """Sum up the pairs that were written. `expired` is the number of those that were left out."""
    return Written(span, len(live.keys), live.size, _digest(live), live.expiring, expired, max(live.expires, default=0))


def counting(marker: Unfinished, written: Written) -> Unfinished:
    """Return a marker that also counts a block."""

    def plus(total: int | None) -> int | None:
        # The markers of earlier releases have no digests.
        return None if total is None else (total + written.digest) % _DIGEST_RANGE

    marker = replace(marker, done=joined([*marker.done, written.span]), payload=marker.payload + written.size)
    if written.span.kind == "txn":
        return replace(marker, txn_pairs=marker.txn_pairs + written.pairs, txn_digest=plus(marker.txn_digest))
    return replace(
        marker,
        raw_pairs=marker.raw_pairs + written.pairs,
        raw_digest=plus(marker.raw_digest),
        expiring=marker.expiring + written.expiring,
        expired=marker.expired + written.expired,
        last_expiry=max(marker.last_expiry, written.last_expiry),
    )


def observe_target(store: Store, spans: Sequence[Span], tables: Sequence[Footprint] = ()) -> TargetFacts:
    """Look at a store for a run that would write `spans`, and in them `tables`."""
    markers = Markers(store, spans)
    # This is read first, so that the writer notices any run that the other facts miss.
    last_restore = markers.last_restore()
    found = markers.find()
    live = [_as_stored(store, table.place) for table in tables]
    prefixes = sorted({table.place.prefix for table in tables if table.place.is_text})
    ranges = [bounds for table in (*tables, *live) for bounds in (*table.data, *table.notes)]
    concerned = [*spans, *spans_of(ranges), *(span for marker in found for span in marker.spans)]
    other_kind = next(filter(None, map(store.other_kind, spans)), "")
    firsts = filter(None, (store.first_data([piece]) for piece in pieces(concerned)))
    return TargetFacts(
        name=str(store),
        identity=store.origin.identity,
        markers=found,
        keys=[(span.kind, key) for span, key in firsts],
        tables=live,
        text_tables=[table for prefix in prefixes for table in text_tables(store.scan, prefix)],
        other_kind=other_kind,
        last_restore=last_restore,
        is_promoted=not found and markers.was_standby(),
    )


def _as_stored(store: Store, place: Place) -> Footprint:
    catalog = patiently(partial(store.view("txn").get, place.catalog_key))
    return footprint(place, catalog if is_catalog(catalog) else None)


def clear(store: Store, markers: Markers, marker: Unfinished, spans: Sequence[Span], job: Job) -> None:
    """Delete all keys in `spans`, for the run that has `marker`. Raises TakenOver.

    It deletes key by key, because `delete_range` cannot depend on the marker: a run that was suspended would delete the
    data of its successor. Transactional keys also keep their old versions.
    """
    regions = store.regions([rest for span in spans for rest in span.without(RESERVED)])
    steps = partial(_delete_steps, Fence.of(markers, marker, job))
    run_pass(job.step("deleting"), [store], steps, zip(regions, repeat(None)), writes=True)


def _delete_steps(fence: Fence, stores: Sequence[Store], piece: Piece) -> Steps:
    def delete_some(start: bytes) -> list[bytes]:
        if kind == "txn":
            return fence.transact(store, piece.number, lambda txn: delete_first(txn, start, end))
        keys = patiently(lambda: [key for key, _ in store.raw.scan(start, end, limit=BLOCK_PAIRS, keys_only=True)])
        fence.guard(store, lambda: store.raw.batch_delete(keys))
        return keys

    store, kind, end = stores[0], piece.span.kind, piece.span.end
    rest: Span | None = piece.span
    while rest is not None and (keys := delete_some(rest.start)):
        rest = rest.after(keys[-1] + b"\0")
        yield Step(kind, len(keys), 0, rest)


def own_keys(view: Transaction | Snapshot | RawClient, span: Span, block: Block) -> set[bytes]:
    """Return the keys of a block that its `span` has already. Raises RangeChanged if the span has any other pair."""
    found: set[bytes] = set()
    wanted: dict[bytes, bytes] = {}
    for rest in span.without(RESERVED):
        for key, value in view.scan(rest.start, rest.end):
            wanted = wanted or dict(zip(block.keys, block.values, strict=True))
            if wanted.get(key) != value:
                raise RangeChanged(f"the {KIND_NAMES[span.kind]} key {format_key(key)} differs from the source")
            found.add(key)
    return found


def with_spans(span: Span, blocks: Iterable[Block]) -> Iterator[tuple[Span, Block]]:
    """Iterate over the blocks of `span`, each with its own span."""
    start = span.start
    for block in blocks:
        yield Span(span.kind, start, block.end), block
        start = block.end


def refuse_strays(store: Store, span: Span, blocks: Iterable[Block]) -> None:
    """Raise RangeChanged unless all pairs in `span` are in its `blocks`, which are read only as far as needed.

    The marker is saved now and then, so an interrupted run has written more than the marker says.
    """
    view = store.view(span.kind)
    last = max((edge_key(view, rest, last=True) or b"" for rest in span.without(RESERVED)), default=b"")
    if not last:
        return
    for own, block in with_spans(span, blocks):
        patiently(partial(own_keys, view, own, block))
        if own.contains(last):
            return


def refuse_changes(store: Store, marker: Unfinished, spans: Sequence[Span], job: Job) -> None:
    """Read `spans`. Raises RangeChanged unless they have the pairs that the marker has counted, and no others."""

    def add(counted: tuple[Kind, int]) -> None:
        digests[counted[0]] += counted[1]

    digests = dict.fromkeys(KINDS, 0)
    step = job.step("checking the range")
    run_pass(step, [store], partial(_count_steps, step), zip(store.regions(spans), repeat(None)), add)
    _compare(marker, "txn", step.report.txn_pairs, digests["txn"])
    _compare(marker, "raw", step.report.raw_pairs, digests["raw"])


def _count_steps(job: Job, stores: Sequence[Store], piece: Piece) -> Steps:
    span = piece.span
    # Each piece gets its own reader with a new timestamp, so that garbage collection does not overtake a long check.
    reader = Reader(stores[0], [span], None, job)
    for block in reader.read(span, with_expiry=False, most=parts.STEP_PAIRS):
        yield Step(span.kind, len(block.keys), 0, span.after(block.end), (span.kind, _digest(block)))


def _compare(marker: Unfinished, kind: Kind, pairs: int, digest: int) -> None:
    if kind == "txn":
        written, expected = marker.txn_pairs, marker.txn_digest
        least = most = written
    else:
        written, expected = marker.raw_pairs, marker.raw_digest
        least, most = _raw_keys_left(marker, time.time())
    name = KIND_NAMES[kind]
    if not least <= pairs <= most:
        raise RangeChanged(f"it has {pairs:,} {name} keys where {written:,} were written")
    if pairs == written and expected not in (None, digest % _DIGEST_RANGE):
        raise RangeChanged(f"some of its {name} pairs are not those that were written")


def _raw_keys_left(marker: Unfinished, now: float) -> tuple[int, int]:
    """Return how many of the raw keys that were written must still exist, and how many may."""
    lasting = marker.raw_pairs - marker.expiring
    if now < marker.last_expiry - EXPIRY_SLACK_S:
        return max(lasting, 1), marker.raw_pairs
    if 0 < marker.last_expiry < now - EXPIRY_SLACK_S:
        return lasting, lasting
    return lasting, marker.raw_pairs
