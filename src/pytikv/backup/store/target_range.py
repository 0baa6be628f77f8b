"""Inspects and clears the target range of a restore or copy, and detects writes by other processes in it."""

import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice, repeat
from typing import Final

from pytikv.backup.errors import RangeChanged
from pytikv.backup.format import parts
from pytikv.backup.format.parts import BLOCK_PAIRS, Block
from pytikv.backup.job import BlockOutcome, Job, Piece
from pytikv.backup.markers import RESERVED, Unfinished
from pytikv.backup.plan.start_plan import TargetFacts
from pytikv.backup.plan.table_search import spans_of, text_tables
from pytikv.backup.spans import KIND_NAMES, KINDS, Kind, Span, pieces
from pytikv.backup.store.marking import Fence, Markers
from pytikv.backup.store.passes import Steps, run_pass
from pytikv.backup.store.reader import Reader
from pytikv.backup.store.receipts import DIGEST_RANGE, Receipts, Written, caught_up, confirmed, digest
from pytikv.backup.store.stores import Store, delete_first, edge_key, with_retries
from pytikv.client.raw.blocking import RawClient
from pytikv.client.txn.blocking.client import Snapshot, Transaction
from pytikv.errors import format_key
from pytikv.model.upkeep.footprint import Footprint, TableLocation, footprint, is_catalog

_CONFIRMED_AT_ONCE: Final = 16
"""The number of receipts that are confirmed together. A spot check confirms only the first of each group."""
EXPIRY_SLACK_S: Final = 30
"""The tolerance for expiry times. TiKV takes and returns TTLs, so a time shifts by the duration of the requests."""


def observe_target(store: Store, spans: Sequence[Span], tables: Sequence[Footprint] = ()) -> TargetFacts:
    """Collect the facts about the target that are needed to plan a run that writes `spans` and `tables`."""
    markers = Markers(store, spans)
    # Read this first, so that the writer notices any run that starts while the other facts are collected.
    last_restore = markers.last_restore()
    found = [caught_up(store, marker) for marker in markers.find()]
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


def _as_stored(store: Store, place: TableLocation) -> Footprint:
    catalog = with_retries(partial(store.view("txn").get, place.catalog_key))
    return footprint(place, catalog if is_catalog(catalog) else None)


def clear(store: Store, markers: Markers, marker: Unfinished, spans: Sequence[Span], job: Job) -> None:
    """Delete all keys in `spans`, as long as this run owns `marker`. Raises TakenOver.

    Unlike in `delete_range`, each step checks the marker. Otherwise a suspended run could wake up and delete its
    successor's data.
    """
    regions = store.regions([rest for span in spans for rest in span.without(RESERVED)])
    steps = partial(_delete_steps, Fence.of(markers, marker, job))
    run_pass(job.step("deleting"), [store], steps, zip(regions, repeat(None)), writes=True)


def _delete_steps(fence: Fence, stores: Sequence[Store], piece: Piece) -> Steps:
    def delete_some(start: bytes) -> list[bytes]:
        if kind == "txn":
            return fence.transact(store, piece.number, lambda txn: delete_first(txn, start, end))
        keys = with_retries(lambda: [key for key, _ in store.raw.scan(start, end, limit=BLOCK_PAIRS, keys_only=True)])
        fence.guard(store, lambda: store.raw_writer.batch_delete(keys))
        return keys

    store, kind, end = stores[0], piece.span.kind, piece.span.end
    rest: Span | None = piece.span
    while rest is not None and (keys := delete_some(rest.start)):
        rest = rest.after(keys[-1] + b"\0")
        yield BlockOutcome(kind, len(keys), 0, rest)


def own_keys(view: Transaction | Snapshot | RawClient, span: Span, block: Block) -> set[bytes]:
    """Return the keys of `block` that already exist in `span`. Raises RangeChanged if `span` has any other pair."""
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
    """Yield each of the consecutive `blocks` in `span`, together with the key range that it covers."""
    start = span.start
    for block in blocks:
        yield Span(span.kind, start, block.end), block
        start = block.end


def refuse_foreign_pairs(store: Store, span: Span, blocks: Iterable[Block]) -> None:
    """Raise RangeChanged if the target has a pair in `span` that is not in `blocks`.

    Raw writes and earlier releases leave no receipts, so an interrupted run may have written more than its marker says.
    `blocks` is read only up to the target's last key.
    """
    view = store.view(span.kind)
    last = max((edge_key(view, rest, last=True) or b"" for rest in span.without(RESERVED)), default=b"")
    if not last:
        return
    for own, block in with_spans(span, blocks):
        with_retries(partial(own_keys, view, own, block))
        if own.contains(last):
            return


def refuse_changes(
    store: Store, marker: Unfinished, spans: Sequence[Span], job: Job, *, is_spot_check: bool = False
) -> None:
    """Raise RangeChanged unless the pairs in `spans` match the counts and checksums in `marker`.

    Ranges with a confirmed receipt are not read. With `is_spot_check`, most receipts are trusted without confirmation.
    """

    def add(counted: tuple[Kind, int]) -> None:
        digests[counted[0]] += counted[1]

    digests = dict.fromkeys(KINDS, 0)
    step = job.step("checking the range")
    steps = partial(_count_steps, step, Receipts.of(marker), is_spot_check)
    run_pass(step, [store], steps, zip(store.regions(spans), repeat(None)), add)
    _compare(marker, "txn", step.report.txn_pairs, digests["txn"])
    _compare(marker, "raw", step.report.raw_pairs, digests["raw"])


def _count_steps(job: Job, receipts: Receipts, is_spot_check: bool, stores: Sequence[Store], piece: Piece) -> Steps:
    def read(gap: Span) -> Steps:
        # Each gap gets its own reader with a new timestamp, so that garbage collection does not overtake a long check.
        for block in Reader(store, [gap], None, job).read(gap, with_expiry=False, most=parts.STEP_PAIRS):
            yield BlockOutcome(span.kind, len(block.keys), 0, span.after(block.end), (span.kind, digest(block)))

    store, span = stores[0], piece.span
    rest: Span | None = span
    for written in _unchanged_steps(store, receipts.within(store, span), is_spot_check):
        if rest is not None and rest.start < written.span.start:
            yield from read(Span(span.kind, rest.start, written.span.start))
        rest = span.after(written.span.end)
        yield BlockOutcome(span.kind, written.pairs, 0, rest, (span.kind, written.digest))
    if rest is not None:
        yield from read(rest)


def _unchanged_steps(store: Store, steps: Iterator[Written], is_spot_check: bool) -> Iterator[Written]:
    while group := list(islice(steps, _CONFIRMED_AT_ONCE)):
        asked = group[:1] if is_spot_check else group
        doubtful = set(asked) - confirmed(store, asked)
        yield from _joined([written for written in group if written not in doubtful])


def _joined(steps: Iterable[Written]) -> list[Written]:
    """Merge adjacent steps and sum their counts, because a pass has an overhead for each step."""
    found: list[Written] = []
    for step in steps:
        if found and found[-1].span.end == step.span.start:
            last = found.pop()
            span = Span("txn", last.span.start, step.span.end)
            step = Written(span, last.pairs + step.pairs, last.size + step.size, last.digest + step.digest)
        found.append(step)
    return found


def _compare(marker: Unfinished, kind: Kind, pairs: int, total: int) -> None:
    if kind == "txn":
        written, expected = marker.txn_pairs, marker.txn_digest
        least = most = written
    else:
        written, expected = marker.raw_pairs, marker.raw_digest
        least, most = _raw_keys_left(marker, time.time())
    name = KIND_NAMES[kind]
    if not least <= pairs <= most:
        raise RangeChanged(f"it has {pairs:,} {name} keys where {written:,} were written")
    if pairs == written and expected not in (None, total % DIGEST_RANGE):
        raise RangeChanged(f"some of its {name} pairs are not those that were written")


def _raw_keys_left(marker: Unfinished, now: float) -> tuple[int, int]:
    """Return the minimum and maximum number of written raw keys that can still exist at `now`, given their TTLs."""
    lasting = marker.raw_pairs - marker.expiring
    if now < marker.last_expiry - EXPIRY_SLACK_S:
        return max(lasting, 1), marker.raw_pairs
    if 0 < marker.last_expiry < now - EXPIRY_SLACK_S:
        return lasting, lasting
    return lasting, marker.raw_pairs
