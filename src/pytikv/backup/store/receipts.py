"""*Receipts*: records in the target of what each transaction of a restore or copy has written.

A receipt is stored in the same transaction as its pairs, in the format of a finished part of `pytikv.jobs`. So a
resumed run knows every committed step, although the marker is saved only periodically. The next step adds the commit
timestamp. With that, TiKV can confirm that the pairs are unchanged without returning them.

Receipts only save work. If one is missing or is not confirmed, the pairs are read and compared.
"""

import zlib
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from pytikv.backup.format.parts import Block
from pytikv.backup.markers import RESERVED, State, Unfinished, hash_of, state_of
from pytikv.backup.spans import Span, joined, of_kind
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.stores import Store, delete_first, edge_key, with_retries
from pytikv.client.arguments import prefix_end
from pytikv.client.handover import are_unchanged
from pytikv.client.txn.reads.unchanged import Seen
from pytikv.client.unfinished import RECEIPT_PREFIX
from pytikv.jobs import checkpoints
from pytikv.jobs.parts import JobPart

DIGEST_RANGE: Final = 1 << 63

_KEY_BYTES: Final = 1024
"""A receipt's key includes at most this much of the step's first key. A collision only loses a receipt."""
_PAGE: Final = 256


def digest(block: Block) -> int:
    """Return a checksum of pairs. The sum of such checksums does not depend on where blocks end."""
    of_keys = map(zlib.crc32, block.keys)
    # Most index entries have empty values, which do not change a CRC.
    return sum(map(zlib.crc32, block.values, of_keys) if any(block.values) else of_keys)


class Written(NamedTuple):
    """The counts and checksum of one block that was written into `span`.

    `commit_ts` belongs to the transaction that wrote all the pairs. It is 0 if that is unknown or there was none.
    """

    span: Span
    pairs: int
    size: int
    digest: int
    expiring: int = 0
    expired: int = 0
    last_expiry: int = 0
    commit_ts: int = 0


def summary(span: Span, live: Block, expired: int = 0) -> Written:
    """Return the counts and checksum of the written block `live`. `expired` counts the pairs that were skipped."""
    return Written(span, len(live.keys), live.size, digest(live), live.expiring, expired, max(live.expires, default=0))


def counting(marker: Unfinished, written: Written) -> Unfinished:
    """Return a copy of the marker, with the pairs of one written block added to its counts."""

    def plus(total: int | None) -> int | None:
        # The markers of earlier releases have no digests.
        return None if total is None else (total + written.digest) % DIGEST_RANGE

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


class Receipts(NamedTuple):
    """The receipts of one restore or copy, in the order of their spans. Their keys begin with `head`."""

    head: bytes

    @staticmethod
    def of(marker: Unfinished) -> Receipts:
        """Return the receipts of the restore or copy that `marker` describes, across all its resumed runs."""
        # Deleting a marker by hand leaves its receipts behind. The start time keeps a later run from using them.
        return Receipts(_head_of_spans(marker) + f"{marker.began}/".encode())

    def pair(self, written: Written) -> tuple[bytes, bytes]:
        """Return the key and the value of a step's receipt."""
        span, counts = written.span, {"pairs": written.pairs, "bytes": written.size}
        notes = {"digest": written.digest, "commit_ts": written.commit_ts}
        part = JobPart(0, span.start, span.end, is_done=True, counts=counts, notes=notes)
        return self._key(span.start), checkpoints.encode(part)

    def _key(self, start: bytes) -> bytes:
        return self.head + start[:_KEY_BYTES]

    def within(self, store: Store, span: Span) -> Iterator[Written]:
        """Yield the receipts whose ranges lie wholly in `span`, skipping any that overlaps an earlier one."""
        rest: Span | None = span
        for written in self._scan(store, span) if span.kind == "txn" else ():
            if rest is not None and rest.overlap(written.span) == written.span:
                rest = rest.after(written.span.end)
                yield written

    def _scan(self, store: Store, span: Span) -> Iterator[Written]:
        def read_page() -> list[tuple[bytes, bytes]]:
            return list(store.view("txn").scan(start, end, limit=_PAGE, batch_size=_PAGE))

        start = self._key(span.start)
        end = self._key(span.end) + b"\0" if span.end else prefix_end(self.head)
        while True:
            page = with_retries(read_page)
            for key, value in page:
                yield _written(checkpoints.decode(key, value, JobPart.from_json))
            if len(page) < _PAGE:
                return
            start = page[-1][0] + b"\0"


def _written(part: JobPart) -> Written:
    span, counts, notes = Span("txn", part.start, part.end), part.counts, part.notes
    return Written(span, counts["pairs"], counts["bytes"], notes["digest"], commit_ts=notes["commit_ts"])


def _head_of_spans(marker: Unfinished) -> bytes:
    return RECEIPT_PREFIX + hash_of(marker.spans) + b"/"


def caught_up(store: Store, marker: Unfinished) -> Unfinished:
    """Return `marker` with the progress added that its receipts record, but that was not yet saved in it."""
    if state_of(marker) not in (State.WRITING, State.STOPPED):
        return marker
    receipts = Receipts.of(marker)
    for left in [rest for span in marker.spans for rest in span.without(marker.done)]:
        for written in receipts.within(store, left):
            marker = counting(marker, written)
    return marker


def confirmed(store: Store, steps: Iterable[Written]) -> set[Written]:
    """Ask TiKV which of the written `steps` are unchanged since their commit, and return those."""
    asked = [written for written in steps if written.commit_ts]
    seen = [Seen(_ranges(written.span), written.commit_ts, written.pairs) for written in asked]
    answers = with_retries(lambda: are_unchanged(store.txn, seen)) if seen else []
    return {written for written, is_unchanged in zip(asked, answers, strict=True) if is_unchanged}


def _ranges(span: Span) -> Sequence[tuple[bytes, bytes]]:
    return [(rest.start, rest.end) for rest in span.without(RESERVED)]


def delete_receipts(store: Store, markers: Markers, marker: Unfinished) -> None:
    """Delete the receipts of all runs into the marker's spans. Raises TakenOver unless this run owns `marker`."""
    if not of_kind("txn", marker.spans):
        return
    start = _head_of_spans(marker)
    end = prefix_end(start)
    while (key := edge_key(store.view("txn"), Span("txn", start, end))) is not None:
        markers.transact(marker, partial(delete_first, start=key, end=end))
        start = key + b"\0"
