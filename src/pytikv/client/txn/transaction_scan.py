"""The scan of a transaction: the snapshot, merged with the transaction's own writes (`reads.merged_scan`)."""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Sequence

from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.txn import engine
from pytikv.client.txn.buffer import WriteBuffer
from pytikv.client.txn.lifecycle import Lifecycle
from pytikv.client.txn.reads.merged_scan import MergedScan
from pytikv.client.txn.sharing.tracker import Tracker


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class TransactionScan:
    """A scan in which each page counts as an operation of the transaction, with the checks of `Lifecycle`.

    The scan starts with its first page. Only then does the scan call `reader` and look at `buffer`.
    """

    life: Lifecycle
    wait: Callable[[], Awaitable[None]]
    buffer: WriteBuffer
    reader: Callable[[], Awaitable[engine.SnapshotReader]]
    spec: ScanSpec
    tracker: Tracker | None
    scan: Pages | None = None

    @property
    def is_done(self) -> bool:
        """See `Pages`."""
        return self.scan is not None and self.scan.is_done

    async def next_page(self) -> Sequence[Pair]:
        """See `Pages`."""
        if not self.life.token:
            await self.wait()
        with self.life:
            if self.scan is None:
                self.scan = self._start(await self.reader())
            return await self.scan.next_page()

    def _start(self, reader: engine.SnapshotReader) -> Pages:
        spec, buffer = self.spec, self.buffer
        if self.tracker is not None:
            self.tracker.read_range(spec.start, spec.end, self.tracker.moment())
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
        theirs = engine.SnapshotScan(reader, spec._replace(limit=most))
        return MergedScan(theirs, buffer.view(spec.start, spec.end, reverse=spec.reverse), spec)
