"""Scans a database into blocks: transactional data at one timestamp, and raw data with its expiry times."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from pytikv.backup.errors import BackupError, ChangesLost
from pytikv.backup.format import parts
from pytikv.backup.format.parts import Block
from pytikv.backup.job import Job
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.spans import Span, of_kind
from pytikv.backup.store.marking import Markers
from pytikv.backup.store.stores import Store, with_retries
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.handover import scan_pages
from pytikv.client.pages import Paging
from pytikv.client.raw.blocking import RawClient
from pytikv.client.raw.expiry_times import with_expiry_times
from pytikv.client.txn.admin.deletion_notes import range_delete_since
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.client.txn.for_tables.barrier import HeldBarrier
from pytikv.codec.columns import keys_of, values_of
from pytikv.errors import SnapshotTooOld
from pytikv.types import Timestamp

PAGE_BYTES: Final = 3 << 20
"""The limit for a response with several pairs. A response takes about five times its size in memory."""


class Reader:
    """Reads `spans` of a database, the transactional ones at the timestamp `ts`. Threads may share a reader."""

    def __init__(self, store: Store, spans: Sequence[Span], ts: Timestamp | None, job: Job) -> None:
        self.spans = spans
        self.ts = ts
        self._views = {span.kind: store.view(span.kind, ts) for span in spans}
        self._large = store.large_reads
        self._ttls = store.raw.with_options(priority="low") if "raw" in self._views and store.has_ttl() else None
        self._block_bytes = parts.BLOCK_BYTES
        if job.rate:
            # With a low rate, small blocks keep the load even.
            self._block_bytes = min(parts.BLOCK_BYTES, int(job.rate / job.jobs / 4) + 1)

    def read(self, span: Span, pairs: int = 1, *, with_expiry: bool = True, most: int = 0) -> Iterator[Block]:
        """Iterate over the blocks of `span`. The last block ends where `span` does, and may be empty.

        `pairs` is the limit of the first scan request, and `most` that of the largest (0 means `BLOCK_PAIRS`).
        """
        ttls = self._ttls if with_expiry and span.kind == "raw" else None
        for block in map(_without_reserved, self._blocks(span, pairs, most or parts.BLOCK_PAIRS)):
            yield self._with_expiry(ttls, block) if ttls and block.keys else block

    def _blocks(self, span: Span, pairs: int, most: int) -> Iterator[Block]:
        """Iterate over the pages of a scan. Large values are read singly, and by one thread at a time."""
        view, start = self._views[span.kind], span.start
        paging = Paging(
            pairs,
            long_after=0,
            most=most,
            page_bytes=self._block_bytes,
            max_bytes=PAGE_BYTES,
            falls_back=False,
        )
        pages = scan_pages(view, start, span.end, None, paging)
        is_large = False
        while True:
            page = None
            if not is_large:
                with contextlib.suppress(AnswerTooLarge):
                    page = with_retries(pages)
            if page is None:
                is_large = True
                with self._large:
                    page = with_retries(scan_pages(view, start, span.end, 1, 1))
            if not page:
                break
            start = page[-1][0] + b"\0"
            yield Block(start, keys_of(page), list(values_of(page)), [])
            if start == span.end:
                return
            if is_large and len(page[0][1]) <= parts.BLOCK_BYTES:
                is_large, pages = False, scan_pages(view, start, span.end, None, paging._replace(first=1))
        yield Block(span.end, [], [], [])

    def _with_expiry(self, client: RawClient, block: Block) -> Block:
        """Add the expiry times to a block of raw pairs, and drop the pairs that have disappeared meanwhile."""

        def get_ttls(keys: Sequence[bytes]) -> dict[bytes, int | None]:
            return with_retries(partial(client.batch_get_ttl, keys))

        def get_values(keys: Sequence[bytes]) -> dict[bytes, bytes]:
            with self._large if block.size > PAGE_BYTES else contextlib.nullcontext():
                return with_retries(partial(client.batch_get, keys))

        pairs = with_expiry_times(zip(block.keys, block.values, strict=True), get_ttls, get_values, time.time)
        times = [pair.expires for pair in pairs]
        keys, values = [pair.key for pair in pairs], [pair.value for pair in pairs]
        return Block(block.end, keys, values, times if any(times) else [])


def _without_reserved(block: Block) -> Block:
    if not block.keys or block.keys[-1] < MARKER_PREFIX:
        return block
    return block.select([at for at, key in enumerate(block.keys) if not key.startswith(MARKER_PREFIX)])


@contextlib.contextmanager
def reading(
    store: Store, spans: Sequence[Span], purpose: str, ts: int | None, job: Job, owner: str | None = None
) -> Iterator[Reader]:
    """Yield a reader at `ts` (None: now) under a GC barrier. On exit, check that GC has not passed the timestamp."""
    with contextlib.ExitStack() as stack:
        held = None
        if of_kind("txn", spans):
            held = stack.enter_context(HeldBarrier(store.txn, purpose, ts, resumable=purpose != "verify", owner=owner))
        yield Reader(store, spans, held, job)


def range_delete_in(store: Store, spans: Sequence[Span], ts: int) -> str:
    """Return a description of the first range delete after `ts` in the transactional `spans`, or an empty string."""

    def look() -> str:
        return runtime_of(store.txn).run(range_delete_since(backend_of(core_of(store.txn)), ts, ranges))

    ranges = [(span.start, span.end) for span in of_kind("txn", spans)]
    return with_retries(look) if ranges else ""


def _refuse_range_delete(store: Store, reader: Reader, purpose: str) -> None:
    if deleted := range_delete_in(store, reader.spans, reader.ts or 0):
        raise ChangesLost(
            f"since the moment of the {purpose}, {deleted} has removed keys of {store} with their old versions: leave "
            "out that range (--prefix, --start, --end), or start over (--start-over) at a moment after that delete"
        )


@contextlib.contextmanager
def copying(
    store: Store, spans: Sequence[Span], purpose: str, ts: int | None, job: Job, owner: str = ""
) -> Iterator[Reader]:
    """Yield a reader like `reading`, with the checks that a backup or copy needs.

    Raises BackupError if the source has an unfinished restore or copy, or if a range delete has removed data.
    """
    for refusal in filter(None, map(store.other_kind, spans)):
        raise BackupError(refusal)
    try:
        with reading(store, spans, purpose, ts, job, owner) as reader:
            for marker in Markers(store, spans).find(reader.ts):
                if ts is not None:
                    raise BackupError(f"at that moment, {store} held {marker}: choose an earlier or a later moment")
                standby = "if it is a standby, read its source instead. Otherwise " if marker.follows else ""
                raise BackupError(f"{store} holds {marker}: {standby}{marker.advice}")
            job.report.ts = reader.ts
            if ts is not None:
                _refuse_range_delete(store, reader, purpose)
            yield reader
            _refuse_range_delete(store, reader, purpose)
    except SnapshotTooOld as error:
        raise SnapshotTooOld(
            f"the {purpose} cannot be completed and must start over (--start-over): {error}"
        ) from error
