"""The reads of a transaction: its own writes first, then the stores.

A read with isolation RC resolves locks like any other read, because a commit returns before all its locks are gone.

The caller has checked the arguments, and has the transaction's turn (`lifecycle`).
"""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.calls.current import end_of_call
from pytikv.client.pages import Pages, ScanSpec
from pytikv.client.txn import engine
from pytikv.client.txn.backend import TxnBackend
from pytikv.client.txn.buffer import FrozenWrites, WriteBuffer
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.reads.merged_scan import MergedScan
from pytikv.client.txn.sharing.tracker import Tracker
from pytikv.errors import InvalidArgument


class TransactionReads:
    """Every read of one transaction goes through this object."""

    __slots__ = ("_backend", "_buffer", "_options", "_pipeline", "_reader", "_start_ts", "_tracker")

    def __init__(
        self,
        backend: TxnBackend,
        options: TxnOptions,
        start_ts: int,
        buffer: WriteBuffer,
        tracker: Tracker | None,
        pipeline: engine.Pipeline | None,
    ) -> None:
        self._backend = backend
        self._options = options
        self._start_ts = start_ts
        self._buffer = buffer
        self._tracker = tracker
        self._pipeline = pipeline
        self._reader: engine.SnapshotReader | None = None

    async def reader(self) -> engine.SnapshotReader:
        """Return the reader of the whole transaction, or with isolation RC a new one for a single read."""
        backend, options = self._backend, self._options
        if options.isolation == "RC":
            ts = await backend.timestamp(end_of_call(backend.rt.now(), backend.config))
            return engine.SnapshotReader(backend, ts, options.read_options())
        if self._reader is None:
            self._reader = engine.SnapshotReader(backend, self._start_ts, options.read_options())
        return self._reader

    async def _scan_reader(self) -> engine.SnapshotReader:
        if self._pipeline is not None and self._pipeline.has_flushed:
            raise InvalidArgument("a pipelined transaction that has sent writes to the stores cannot scan")
        return self._reader or await self.reader()

    # --- keys ---------------------------------------------------------------------------------------------------------

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        if self._tracker is not None:
            self._tracker.read((key,))
        entry = self._buffer.written(key)
        if entry is not None:
            return entry.found
        if self._pipeline is not None:
            flushed = await self._pipeline.read([key])
            if key in flushed:
                return flushed[key]
        reader = self._reader or await self.reader()
        return await reader.get(key)

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the pairs that exist, in the order of `keys`, which are distinct."""
        if self._tracker is not None:
            self._tracker.read(keys)
        written = self._buffer.written
        own = {key: entry.found for key in keys if (entry := written(key)) is not None}
        rest = [key for key in keys if key not in own] if own else keys
        if self._pipeline is not None and rest:
            own |= await self._pipeline.read(rest)
            rest = [key for key in rest if key not in own]
        reader = self._reader or await self.reader()
        found = await reader.batch_get(rest) if rest else {}
        if not own:
            return found
        merged = {key: own[key] if key in own else found.get(key) for key in keys}
        return {key: value for key, value in merged.items() if value is not None}

    async def batch_get_as_of(self, own: FrozenWrites, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the pairs that exist, in any order, without the writes that came after `own`."""
        reader = await self._scan_reader()
        if not own:
            return await reader.batch_get(keys)
        written = {key: own.value(key) for key in keys if key in own}
        stored = await reader.batch_get([key for key in keys if key not in written])
        return stored | {key: value for key, value in written.items() if value is not None}

    # --- ranges -------------------------------------------------------------------------------------------------------

    async def scan(self, spec: ScanSpec) -> Pages:
        """Return a scan that sees the writes made so far."""
        reader, buffer = await self._scan_reader(), self._buffer
        if self._tracker is not None:
            self._tracker.read_range(spec.start, spec.end, self._tracker.moment())
        if not len(buffer):
            return engine.SnapshotScan(reader, spec)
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

    def scan_as_of(self, own: FrozenWrites, spec: ScanSpec) -> Pages:
        """Return a scan without a limit that sees the writes in `own`. Nothing is sent before its first page."""
        stored = engine.SnapshotScan(self._scan_reader, spec)
        if not own:
            return stored
        return MergedScan(stored, own.view(spec.start, spec.end, reverse=spec.reverse), spec)
