"""A scan of a snapshot, page by page.

A page lies in one region and asks only for the part of the range in that region. A page with fewer pairs than requested
means the end of the region, not of the range. Each full page doubles the size of the next page, up to `GROWTH` times
the first, as long as the pairs are small (`pages.PageSize`).

All locks in a page are resolved together. The pairs before the first lock are returned, and the scan continues at the
locked key. After an error of the whole request, the page is requested again, because its pairs may be incomplete.

Nothing is held between pages, neither a connection nor a lock. A scan can be dropped at any point, and can continue
after an error. In API v1 a reverse scan cannot ask for "up to the last key", so it starts at a key above all others.

Source: client-go txnkv/txnsnapshot/scan.go.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from pytikv.client.arguments import MAX_SCAN_PAGE, check_count, check_range
from pytikv.client.connections import rpcs
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import PageSize, Pair, fewer, weigh
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend import RequestContext, TxnBackend
from pytikv.client.txn.options import ReadOptions
from pytikv.codec.api import ABOVE_ALL
from pytikv.errors import InvalidArgument
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import MAX_TIMESTAMP

GROWTH: Final = 16


class PageReader(Protocol):
    """The part of `SnapshotReader` that a scan uses."""

    start_ts: int
    options: ReadOptions
    backend: TxnBackend

    @property
    def context(self) -> RequestContext:
        """See `SnapshotReader`."""
        ...

    def lock_in(self, error: kvrpcpb.KeyError) -> kvrpcpb.LockInfo:
        """See `SnapshotReader`."""
        ...

    async def resolve(
        self, locks: Sequence[kvrpcpb.LockInfo], call: Call, context: RequestContext, /
    ) -> RequestContext:
        """See `SnapshotReader`."""
        ...

    async def ensure_visible(self, call: Call) -> None:
        """See `SnapshotReader`."""


class SnapshotScan:
    """One scan over a range of user keys, for one consumer."""

    __slots__ = ("_done", "_high", "_keys_only", "_left", "_low", "_reader", "_reverse", "_size", "_source")

    def __init__(
        self,
        source: PageReader | Callable[[], Awaitable[PageReader]],
        start: bytes | None,
        end: bytes | None,
        *,
        reverse: bool,
        keys_only: bool,
        batch_size: int,
        limit: int | None = None,
    ) -> None:
        """`source`: the reader, or a function that makes the reader for the first page.

        Raises WrongType, InvalidArgument.
        """
        self._low, self._high = check_range(start, end)  # users' keys until `_begin`, then wire keys
        self._left = None if limit is None else check_count("limit", limit, low=0)
        check_count("batch_size", batch_size, high=MAX_SCAN_PAGE)
        self._size = PageSize(batch_size, min(MAX_SCAN_PAGE, batch_size * GROWTH))
        self._done = self._left == 0 or (self._high != b"" and self._low >= self._high)
        self._reverse = bool(reverse)
        self._keys_only = bool(keys_only)
        self._source = source
        self._reader: PageReader | None = None

    async def next_page(self) -> list[Pair]:
        """See `Pages`."""
        while not self._done:
            reader = self._reader or await self._begin()
            page = await self._fetch(reader)
            if self._left is not None:
                self._left -= len(page)
                self._done = self._done or self._left <= 0
            if page:
                return page
        return []

    async def _begin(self) -> PageReader:
        source = self._source
        reader = await source() if callable(source) else source
        if reader.start_ts == MAX_TIMESTAMP:
            raise InvalidArgument("the timestamp 2**64 - 1 reads single keys only: scan at a timestamp from PD")
        self._low, self._high = reader.backend.codec.encode_range(self._low, self._high)
        self._reader = reader
        return reader

    async def _fetch(self, reader: PageReader) -> list[Pair]:
        """Fetch the next pairs from one region. The list may be empty."""
        backend = reader.backend
        call = backend.call()
        context = reader.context
        size = self._size.pairs if self._left is None else min(self._size.pairs, self._left)
        while True:
            piece = await backend.first_piece(self._low, self._high, call, reverse=self._reverse)
            call.can_ask_less = size > 1
            try:
                answer = await backend.send(
                    rpcs.KV_SCAN, piece.region, self._request(piece, size, reader), call, context
                )
            except RegionStale:
                continue
            except AnswerTooLarge:
                if size == 1:
                    raise
                size = self._size.pairs = fewer(size)
                continue
            if answer.HasField("error"):
                context = await reader.resolve([reader.lock_in(answer.error)], call, context)
                continue
            locked = [
                (at, reader.lock_in(pair.error)) for at, pair in enumerate(answer.pairs) if pair.HasField("error")
            ]
            if locked:
                context = await reader.resolve([lock for _, lock in locked], call, context)
                if locked[0][0] == 0:
                    continue
            page = self._take(answer, piece, size, locked)
            await reader.ensure_visible(call)
            return page

    def _request(self, piece: Piece, size: int, reader: PageReader) -> kvrpcpb.ScanRequest:
        low, high = piece.start_key, piece.end_key
        if self._reverse:
            # A reverse request starts at its upper end.
            low, high = high or ABOVE_ALL, low
        return kvrpcpb.ScanRequest(
            start_key=low,
            end_key=high,
            limit=size,
            version=reader.start_ts,
            key_only=self._keys_only,
            reverse=self._reverse,
            sample_step=reader.options.sample_step,
        )

    def _take(
        self, answer: kvrpcpb.ScanResponse, piece: Piece, size: int, locked: list[tuple[int, kvrpcpb.LockInfo]]
    ) -> list[Pair]:
        """Return the pairs up to the first lock, and set the position after them."""
        assert self._reader is not None
        pairs = answer.pairs[: locked[0][0]] if locked else answer.pairs
        if locked:
            self._continue_at(answer.pairs[len(pairs)].key or locked[0][1].key)
        elif len(pairs) < size:
            self._continue_after_region(piece)
        else:
            self._continue_after(pairs[-1].key)
        prefix = len(self._reader.backend.codec.prefix)
        page = [(pair.key[prefix:], pair.value) for pair in pairs] if prefix else [(p.key, p.value) for p in pairs]
        if not locked:
            self._size.learn(len(page), weigh(page), may_grow=len(page) == size)
        return [(key, b"") for key, _ in page] if self._keys_only else page

    def _continue_at(self, key: bytes) -> None:
        """Continue with `key` itself."""
        if self._reverse:
            self._high = key + b"\x00"
        else:
            self._low = key

    def _continue_after(self, key: bytes) -> None:
        """Continue after `key`."""
        if self._reverse:
            self._high = key
            self._done = key <= self._low
        else:
            self._low = key + b"\x00"
            self._done = self._high != b"" and self._low >= self._high

    def _continue_after_region(self, piece: Piece) -> None:
        """Continue in the next region, if there is one."""
        if self._reverse:
            self._high = piece.start_key
            self._done = piece.start_key <= self._low
        else:
            self._low = piece.end_key
            self._done = not piece.end_key or (self._high != b"" and piece.end_key >= self._high)
