"""The scan of a transaction: the snapshot, merged with the transaction's own writes (`reads.merged_scan`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from pytikv.client.arguments import check_count, check_range
from pytikv.client.pages import BatchSize, Pages, Pair, paging_of
from pytikv.client.txn import engine
from pytikv.client.txn.buffer import WriteBuffer
from pytikv.client.txn.lifecycle import Lifecycle
from pytikv.client.txn.reads.merged_scan import MergedScan


class TransactionScan:
    """A scan in which each page counts as an operation of the transaction, with the checks of `Lifecycle`.

    The scan starts with its first page. Only then does the scan call `reader` and look at `buffer`.
    """

    __slots__ = ("_arguments", "_buffer", "_life", "_reader", "_scan", "_wait")

    def __init__(
        self,
        life: Lifecycle,
        wait: Callable[[], Awaitable[None]],
        buffer: WriteBuffer,
        reader: Callable[[], Awaitable[engine.SnapshotReader]],
        start: bytes | None,
        end: bytes | None,
        limit: int | None,
        reverse: bool,
        keys_only: bool,
        batch_size: BatchSize,
    ) -> None:
        low, high = check_range(start, end)
        if limit is not None:
            check_count("limit", limit, low=0)
        self._life = life
        self._wait = wait
        self._buffer = buffer
        self._reader = reader
        self._arguments = low, high, limit, bool(reverse), bool(keys_only), paging_of(batch_size, engine.DEFAULT_PAGING)
        self._scan: Pages | None = None

    @property
    def is_done(self) -> bool:
        """See `Pages`."""
        return self._scan is not None and self._scan.is_done

    async def next_page(self) -> Sequence[Pair]:
        """See `Pages`."""
        if not self._life.token:
            await self._wait()
        with self._life:
            if self._scan is None:
                self._scan = self._start(await self._reader())
            return await self._scan.next_page()

    def _start(self, reader: engine.SnapshotReader) -> Pages:
        low, high, limit, reverse, keys_only, paging = self._arguments
        if not len(self._buffer):
            return reader.scan(low, high, reverse=reverse, keys_only=keys_only, batch_size=paging, limit=limit)
        most = None
        if limit is not None:
            # Each own write may hide a stored pair.
            most = limit + len(self._buffer)
            near = self._buffer.view(low, high, reverse=reverse).chunk(paging.first)
            deleted = sum(entry.found is None for _, entry in near)
            paging = paging._replace(first=max(1, min(paging.first, limit + deleted)))
        theirs = reader.scan(low, high, reverse=reverse, keys_only=keys_only, batch_size=paging, limit=most)
        own = self._buffer.view(low, high, reverse=reverse)
        return MergedScan(theirs, own, reverse=reverse, keys_only=keys_only, limit=limit, page_size=paging.first)
