"""The reads of a transaction: its own writes first, then the stores.

A read with isolation RC resolves locks like any other read, because a commit returns before all its locks are gone.

A serializable transaction notes here what it reads from the stores (`serializable.read_log`).

The caller has checked the arguments, and holds the transaction's token (`state.lifecycle`).
"""

import dataclasses
import itertools
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any

from pytikv.calls.current import end_of_call
from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.txn import engine
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.reads.merged_scan import MergedScan
from pytikv.client.txn.serializable.logged_scan import LoggedScan
from pytikv.client.txn.serializable.read_log import IsVoid, Reads, Unused
from pytikv.client.txn.serializable.read_ranges import ValuePart
from pytikv.client.txn.state.buffer import BufferView, FrozenWrites, WriteBuffer
from pytikv.client.txn.state.lifecycle import Lifecycle
from pytikv.errors import InvalidArgument


class QueryView(FrozenWrites):
    """A transaction as one query sees it: with the writes that it had made when the query began."""

    __slots__ = ("moment", "part", "reads")

    def __init__(
        self, whole: BufferView | None, moment: int, reads: Reads | None, part: ValuePart | None = None
    ) -> None:
        super().__init__(whole)
        self.moment = moment
        """The tracker's logical time at which the query began."""
        self.reads = reads
        """Where a serializable transaction notes the reads of the query."""
        self.part = part
        """What the query uses of each value that it reads through this view. None: all of it."""

    def noted_as(self, reads: Reads | None, part: ValuePart | None) -> QueryView:
        """Return a view of the same writes that logs its reads in `reads`, as uses of `part`."""
        return QueryView(self._whole, self.moment, reads, part)


class TransactionReads:
    """Every read of one transaction goes through this object."""

    __slots__ = ("_options", "_reader", "_start_ts", "_writes")

    def __init__(self, options: TxnOptions, start_ts: int, writes: TransactionWrites) -> None:
        self._options = options
        self._start_ts = start_ts
        self._writes = writes
        self._reader: engine.SnapshotReader | None = None

    async def reader(self) -> engine.SnapshotReader:
        """Return the reader of the whole transaction, or with isolation RC a new one for a single read."""
        backend, options = self._writes.backend, self._options
        if options.isolation != "RC":
            return self._reader or self._new_reader()
        ts = await backend.timestamp(end_of_call(backend.rt.now(), backend.config))
        return engine.SnapshotReader(backend, ts, options.read_options())

    def _new_reader(self) -> engine.SnapshotReader:
        self._reader = engine.SnapshotReader(self._writes.backend, self._start_ts, self._options._read_options)
        return self._reader

    def shared_with(self, writes: TransactionWrites) -> TransactionReads:
        """Return the reads for a loan (`for_tables.lending`) that has `writes`. They share this transaction's cache."""
        reads = TransactionReads(self._options, self._start_ts, writes)
        reads._reader = self._reader or self._new_reader()
        return reads

    def cached_keys(self, most_bytes: int) -> list[bytes]:
        return [] if self._reader is None else self._reader.cached_keys(most_bytes)

    async def fetch_ahead(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Prefetch distinct `keys`, except written ones. A key is logged as read only when the application reads it."""
        reader, written = self._reader or await self.reader(), self._writes.buffer.written
        return await reader.read_ahead([key for key in keys if written(key) is None])

    def needs_request(self, keys: Iterable[bytes]) -> bool:
        """Return True if one of `keys` is neither written nor cached."""
        reader, written = self._reader, self._writes.buffer.written
        if reader is not None:
            keys = itertools.filterfalse(reader.has, keys)
        return not all(map(written, keys))

    def keep(self, stored: Mapping[bytes, bytes]) -> None:
        """Cache pairs that a scan has read from the stores. With isolation RC there is no cache."""
        if self._reader is not None:
            self._reader.keep(stored)

    async def _scan_reader(self) -> engine.SnapshotReader:
        pipeline = self._writes.pipeline
        if pipeline is not None and pipeline.has_flushed:
            raise InvalidArgument("a pipelined transaction that has sent writes to the stores cannot scan")
        return self._reader or await self.reader()

    # --- the transaction as it is now ---------------------------------------------------------------------------------

    def get(self, key: bytes) -> Coroutine[Any, Any, bytes | None]:
        """Return the value of a key, or None."""
        writes = self._writes
        if writes.tracker is not None:
            writes.tracker.read((key,))
        # The usual case needs no coroutine of its own.
        if self._options.isolation == "SI" and writes.pipeline is None and writes.buffer.written(key) is None:
            return (self._reader or self._new_reader()).get(key)
        return self._get(key)

    async def _get(self, key: bytes) -> bytes | None:
        writes = self._writes
        entry = writes.buffer.written(key)
        if entry is not None:
            return entry.found
        if writes.pipeline is not None:
            flushed = await writes.pipeline.read([key])
            if key in flushed:
                return flushed[key]
        reader = self._reader or await self.reader()
        value = await reader.get(key)
        if writes.log is not None:
            writes.log.direct.note_key(key, value)
        return value

    async def batch_get(self, keys: Sequence[bytes], part: ValuePart | None = None) -> dict[bytes, bytes]:
        """Return the pairs that exist, in the order of `keys`, which are distinct. The caller uses `part` of each."""
        writes = self._writes
        if writes.tracker is not None:
            writes.tracker.read(keys)
        own = writes.buffer.found_among(keys)
        rest = [key for key in keys if key not in own] if own else keys
        if writes.pipeline is not None and rest:
            own |= await writes.pipeline.read(rest)
            rest = [key for key in rest if key not in own]
        reader = self._reader or await self.reader()
        found = await reader.batch_get(rest) if rest else {}
        if writes.log is not None:
            writes.log.direct.note_keys(rest, found, part)
        if not own:
            return found
        merged = {key: own[key] if key in own else found.get(key) for key in keys}
        return {key: value for key, value in merged.items() if value is not None}

    async def scan(self, spec: ScanSpec) -> Pages:
        """Return a scan that sees the writes made so far."""
        return self._scan(await self._scan_reader(), spec, is_iterated=True)

    async def whole_scans(self, specs: Sequence[ScanSpec]) -> list[Pages]:
        """Like `scan`, for scans at one timestamp whose caller uses all their pairs."""
        reader = await self._scan_reader()
        return [self._scan(reader, spec, is_iterated=False) for spec in specs]

    def _scan(self, reader: engine.SnapshotReader, spec: ScanSpec, *, is_iterated: bool) -> Pages:
        buffer, log = self._writes.buffer, self._writes.log
        if self._writes.tracker is not None:
            self._writes.tracker.read_range(spec.start, spec.end, self._writes.tracker.moment())
        pages = _merged_scan(reader, buffer, spec) if len(buffer) else engine.SnapshotScan(reader, spec)
        if log is None:
            return pages
        return LoggedScan(pages, spec, FrozenWrites(buffer.freeze()), log.direct, is_iterated=is_iterated)

    # --- the transaction as it was when a query began -----------------------------------------------------------------

    def view(self) -> QueryView:
        """Return the view for a query that begins now."""
        log = self._writes.log
        moment = 0 if self._writes.tracker is None else self._writes.tracker.moment()
        return QueryView(self._writes.buffer.freeze(), moment, None if log is None else log.direct)

    def apart(self, view: QueryView, unused: Callable[[], Unused], is_void: IsVoid | None) -> QueryView:
        """Return a copy of `view` whose reads are logged separately; see `ParallelReads.apart`."""
        assert self._writes.log is not None
        return view.noted_as(self._writes.log.new_query(unused, is_void), view.part)

    async def batch_get_in(self, view: QueryView, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the pairs that exist, in any order. The keys are distinct."""
        if self._writes.tracker is not None:
            self._writes.tracker.read(keys, view.moment)
        reader = await self._scan_reader()
        own = {key: view.value(key) for key in keys if key in view} if view else {}
        rest = [key for key in keys if key not in own] if own else keys
        found = await reader.batch_get(rest)
        if view.reads is not None:
            view.reads.note_keys(rest, found, view.part)
        if not own:
            return found
        return found | {key: value for key, value in own.items() if value is not None}

    def scan_in(self, view: QueryView, spec: ScanSpec) -> Pages:
        """Return a scan without a limit. Nothing is sent before its first page."""
        if self._writes.tracker is not None:
            self._writes.tracker.read_range(spec.start, spec.end, view.moment)
        pages: Pages = engine.SnapshotScan(self._scan_reader, spec)
        if view:
            pages = MergedScan(pages, view.view(spec.start, spec.end, reverse=spec.reverse), spec)
        if view.reads is None:
            return pages
        return LoggedScan(pages, spec, view, view.reads, is_iterated=False, part=view.part)


def _merged_scan(reader: engine.SnapshotReader, buffer: WriteBuffer, spec: ScanSpec) -> Pages:
    most = None
    if spec.limit is not None:
        # Each own write may hide a stored pair.
        most = spec.limit + len(buffer)
        near = buffer.view(spec.start, spec.end, reverse=spec.reverse).chunk(spec.paging.first)
        deleted = sum(entry.found is None for _, entry in near)
        first = max(1, min(spec.paging.first, spec.limit + deleted))
        spec = spec._replace(paging=spec.paging._replace(first=first))
    stored = engine.SnapshotScan(reader, spec._replace(limit=most))
    return MergedScan(stored, buffer.view(spec.start, spec.end, reverse=spec.reverse), spec)


# --- scan -------------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class TransactionScan:
    """A scan in which each page counts as an operation of the transaction, with the checks of `Lifecycle`.

    The scan starts with its first page. Only then does it call `start`, which looks at the transaction's writes.
    """

    lifecycle: Lifecycle
    wait: Callable[[], Awaitable[None]]
    start: Callable[[ScanSpec], Awaitable[Pages]]
    spec: ScanSpec
    scan: Pages | None = None

    @property
    def is_done(self) -> bool:
        return self.scan is not None and self.scan.is_done

    async def next_page(self) -> Sequence[Pair]:
        if not self.lifecycle.token:
            await self.wait()
        with self.lifecycle:
            if self.scan is None:
                self.scan = await self.start(self.spec)
            return await self.scan.next_page()
