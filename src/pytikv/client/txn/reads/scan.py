"""A scan of a snapshot, page by page (`client.scanning`).

A page lies in one region and asks only for the part of the range in that region. A page with fewer pairs than requested
means the end of the region, not of the range.

The locks in a page are resolved together. The pairs before the first lock are returned, and the scan continues at the
locked key. After an error of the whole request, the page is requested again, because its pairs may be incomplete. A
page that is read ahead leaves locks alone: the caller may never get there, or may be committing and own these locks.

In API v1 a reverse scan cannot ask for "up to the last key", so it starts at a key above all others.

Source: client-go txnkv/txnsnapshot/scan.go.
"""

from collections.abc import Awaitable, Callable, Sequence
from itertools import compress
from typing import Any

from pytikv.calls.current import end_of_call
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import Page, Pair, ScanSpec, Span, after_key, fewer, outside
from pytikv.client.pieces import after_piece
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.scanning import Scan
from pytikv.client.txn.backend.interface import RequestContext
from pytikv.client.txn.gc.visibility import current_long_read
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.state.conditions import OWN_STORE
from pytikv.client.unfinished import RECORD_PREFIX, hides_records
from pytikv.codec.api import ABOVE_ALL, prefix_end
from pytikv.codec.columns import Columns
from pytikv.errors import InvalidArgument
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import MAX_TIMESTAMP


class SnapshotScan:
    """One scan over a range of user keys, for one consumer."""

    __slots__ = ("_hides", "_scan", "_source", "_spec")

    def __init__(
        self, source: SnapshotReader | Callable[[], Awaitable[SnapshotReader]], spec: ScanSpec, *, hides: bool = False
    ) -> None:
        """Prepare a scan. `source` is the reader, or a function that creates it when the first page is needed.

        With `hides`, the records of restores are always skipped. That is for rereading a part of a scan that skipped
        them.
        """
        self._hides = hides
        self._spec = spec
        self._source = source
        self._scan: Scan | None = None

    @property
    def is_done(self) -> bool:
        return self._scan is not None and self._scan.is_done

    async def next_page(self) -> Sequence[Pair]:
        if self._scan is None:
            spec = self._spec
            if spec.is_empty:
                return []
            reader = await self._source() if callable(self._source) else self._source
            if reader.start_ts == MAX_TIMESTAMP:
                raise InvalidArgument("the timestamp 2**64 - 1 reads single keys only: scan at a timestamp from PD")
            if reader.scans_ahead and (begun := reader.scans_ahead.pop(spec, None)):
                self._scan, page = begun
                return page
            self._scan = _new_scan(reader, spec, hides=self._hides)
        return await self._scan.next_page()


def _new_scan(reader: SnapshotReader, spec: ScanSpec, *, hides: bool = False) -> Scan:
    codec = reader.backend.codec
    hidden = codec.prefix + RECORD_PREFIX if hides or hides_records(spec.start, spec.end) else b""
    return Scan(_SnapshotPages(reader, spec, hidden), codec.encode_range(spec.start, spec.end), spec.limit, spec.paging)


async def scan_ahead(reader: SnapshotReader, spec: ScanSpec) -> None:
    """Prefetch the first page of a scan. The reader's next scan with the same `spec` continues from it."""
    scan = _new_scan(reader, spec)
    page = await scan.next_page()
    if reader.scans_ahead is None:
        reader.scans_ahead = {}
    reader.scans_ahead[spec] = (scan, page)


class _SnapshotPages:
    """The `PageSource` of a snapshot's scan. It leaves out the wire keys that begin with `hidden`, if that is given."""

    __slots__ = ("_hidden", "_keys_only", "_reader", "_reverse", "is_remote", "options", "prefix_size", "rt")

    def __init__(self, reader: SnapshotReader, spec: ScanSpec, hidden: bytes) -> None:
        backend = reader.backend
        self.rt = backend.rt
        self.options = backend.config
        self.prefix_size = len(backend.codec.prefix)
        self.is_remote = OWN_STORE not in backend.shared
        self._reader = reader
        self._reverse = spec.reverse
        self._keys_only = spec.keys_only or reader.options.keys_only
        self._hidden = hidden

    async def read(self, span: Span, limit: int, max_bytes: int | None, is_ahead: bool) -> Page:
        reader = self._reader
        backend, context = reader.backend, reader.context
        if (long_read := current_long_read()) is not None and long_read.is_due(self.rt.now()):
            await long_read.hold(backend, reader.start_ts)
        began = self.rt.now()
        answer = None
        # A limit on the response needs a stream of its own, which the fast path does not have.
        if max_bytes is None and (region := backend.fast_region(*span, context)) is not None:
            answer = await backend.scan(region, self._request(*span, limit), None, context)
            if isinstance(answer, Columns) and reader._visibility.allows(reader.start_ts):
                return self._page(answer, span, None, limit)
        if isinstance(answer, Call):
            call, answer = answer, None
        else:
            call = backend.call(end_of_call(began, self.options))
        call.limit_response(max_bytes)
        return await self._read_past_locks(span, limit, is_ahead, call, answer)

    async def _read_past_locks(self, span: Span, limit: int, is_ahead: bool, call: Call, answer: Any) -> Page:
        """The slow path of `read`, which retries and resolves locks. `answer` is the fast path's response, if any."""
        reader = self._reader
        context, rest = reader.context, None
        while True:
            if answer is None:
                answer, rest, limit = await self._ask(span, limit, call, context)
            found, locks = (answer, []) if isinstance(answer, Columns) else self._before_locks(answer)
            if locks and not is_ahead:
                context = await reader.resolve(locks, call, context)
                if not found.keys:
                    answer = None
                    continue
            await reader.ensure_visible(call)
            if not locks:
                return self._page(found, span, rest, limit)
            rest = self._from_key(span, locks[0].key) if found.keys else span
            return Page(self._shown(found), rest, limit, is_blocked=True)

    async def _ask(self, span: Span, limit: int, call: Call, context: RequestContext) -> tuple[Any, Span | None, int]:
        """Scan the first region of `span`. Return the response, the rest of the span, and the limit that was used."""
        backend = self._reader.backend
        while True:
            piece = await backend.first_piece(*span, call, reverse=self._reverse)
            request = self._request(piece.start_key, piece.end_key, limit)
            call.can_ask_less = limit > 1
            try:
                answer = await backend.scan(piece.region, request, call, context)
            except RegionStale:
                continue
            except AnswerTooLarge:
                if limit == 1 or call.max_response_bytes is not None:
                    raise
                limit = fewer(limit)
                continue
            return answer, after_piece(span, piece, self._reverse), limit

    def _page(self, found: Columns, span: Span, rest: Span | None, limit: int) -> Page:
        """Return the page for an answer without locks. `rest` is the part of `span` after the region that answered."""
        if len(found.keys) >= limit:
            rest = after_key(span, found.keys[-1], self._reverse)
        if self._keys_only or self._hidden:
            found = self._shown(found)
        return Page(found, rest and self._past_hidden(rest), limit)

    def _past_hidden(self, rest: Span) -> Span | None:
        """If `rest` continues among the hidden keys, return its part beyond them, so that no more of them are read."""
        low, high = rest
        if not self._hidden or not (high if self._reverse else low).startswith(self._hidden):
            return rest
        return next(iter(outside(rest, (self._hidden, prefix_end(self._hidden)))), None)

    def _shown(self, found: Columns) -> Columns:
        if self._keys_only:
            found.values = ()
        if not self._hidden or not found.keys or found.keys[0 if self._reverse else -1] < self._hidden:
            return found
        kept = [not key.startswith(self._hidden) for key in found.keys]
        return Columns(list(compress(found.keys, kept)), list(compress(found.values, kept)))

    def _request(self, low: bytes, high: bytes, limit: int) -> kvrpcpb.ScanRequest:
        if self._reverse:
            # A reverse request starts at its upper end.
            low, high = high or ABOVE_ALL, low
        return kvrpcpb.ScanRequest(
            start_key=low,
            end_key=high,
            limit=limit,
            version=self._reader.start_ts,
            key_only=self._keys_only,
            reverse=self._reverse,
            sample_step=self._reader.options.sample_step,
        )

    def _before_locks(self, answer: kvrpcpb.ScanResponse) -> tuple[Columns, list[kvrpcpb.LockInfo]]:
        """Return the pairs of a response up to its first lock, and all its locks."""
        if answer.HasField("error"):
            return Columns((), ()), [self._reader.lock_in(answer.error)]
        locked = [at for at, pair in enumerate(answer.pairs) if pair.HasField("error")]
        pairs = answer.pairs[: locked[0] if locked else None]
        found = Columns([pair.key for pair in pairs], [pair.value for pair in pairs])
        return found, [self._reader.lock_in(answer.pairs[at].error) for at in locked]

    def _from_key(self, span: Span, key: bytes) -> Span:
        """Return the part of `span` that begins with `key`."""
        return (span[0], key + b"\x00") if self._reverse else (key, span[1])
