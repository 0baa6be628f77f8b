"""Search for the rows that refer to some parents, by the key or index that begins with the reference's fields.

An optimistic transaction searches its snapshot. A child that commits later makes its commit conflict at a guard. A
pessimistic transaction has waited for such children, so it searches at a new timestamp. It must hold the guards by
then. Both see their own writes, and those that the call has decided: `set_null` may move a row's entry in any index.
"""

from __future__ import annotations

import bisect
import collections
import functools
import itertools
from collections.abc import Container, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.pages import Pages, Paging, ScanSpec
from pytikv.client.txn.for_tables.access import ParallelReads, backend_of, note_later_read, now_ts, snapshot_at
from pytikv.errors import TransactionAborted
from pytikv.model.catalog import link_refusals
from pytikv.model.catalog.referrers import Referrer
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import time_of
from pytikv.model.rows.pending import Pending
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import Held, StoredRow
from pytikv.model.storage.tuples import encode

_SCANS_AT_ONCE: Final = 256
_OWN_CHUNK: Final = 256
_WORTH_A_SORT: Final = 64


class Hit(NamedTuple):
    """The key of a parent, and the index entry of a child. Without an index: its stored key, and no value."""

    parent: tuple[Any, ...]
    key: bytes
    value: bytes


class _DecidedKeys:
    """The keys of a call's writes, in order. All its searches share them, since a long chain has one for each row."""

    def __init__(self, writes: dict[bytes, bytes | None]) -> None:
        self._writes = writes
        self._keys: list[bytes] = []

    def pairs(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the pairs that the call puts in a range."""
        self._add_new()
        keys = self._keys[bisect.bisect_left(self._keys, start) : bisect.bisect_left(self._keys, end)]
        return [(key, value) for key in keys if (value := self._writes[key]) is not None]

    def _add_new(self) -> None:
        # No key leaves the writes, so the new ones are the last.
        new = list(itertools.islice(reversed(self._writes), len(self._writes) - len(self._keys)))
        if len(new) >= _WORTH_A_SORT:
            self._keys = sorted(self._keys + new)
        else:
            for key in new:
                bisect.insort(self._keys, key)


class ChildSearch:
    """One search. `first` is the size of the first page for each parent."""

    def __init__(self, pending: Pending, referrer: Referrer, parents: Sequence[tuple[Any, ...]], first: int) -> None:
        self._txn = txn = pending.txn
        self._decided = pending.writes
        self._decided_keys: _DecidedKeys = pending.shared.setdefault(_DecidedKeys, _DecidedKeys(pending.writes))
        self._keys_only = referrer.index is None
        self._paging = Paging(first=first, growth=max(1, 1024 // first), long_after=None)
        self._waiting = collections.deque((key, *span) for key in parents for span in referrer.ranges(key))
        self._open: list[tuple[tuple[Any, ...], Pages]] = []
        self._reads: ParallelReads | None = None
        self._own = ParallelReads(txn).own if txn.is_pessimistic else None
        """The writes that a scan at a new timestamp does not see."""

    async def next_page(self) -> list[Hit]:
        """Return further children, in no particular order. There are none only at the end."""
        hits: list[Hit] = []
        while not hits and (self._open or self._waiting):
            reads = self._reads or await self._begin()
            earlier: list[Hit] = []
            while self._waiting and len(self._open) < _SCANS_AT_ONCE:
                parent, start, end = self._waiting.popleft()
                hits += [Hit(parent, *pair) for pair in self._decided_keys.pairs(start, end)]
                earlier += self._own_hits(parent, start, end)
                pages = reads.scan(ScanSpec(start, end, None, False, self._keys_only, self._paging))
                self._open.append((parent, pages))
            earlier += await self._fetch(reads)
            hits += [hit for hit in earlier if hit.key not in self._decided]
        return hits

    async def _begin(self) -> ParallelReads:
        if self._txn.is_pessimistic:
            backend = backend_of(self._txn)
            note_later_read(self._txn)
            self._reads = ParallelReads(snapshot_at(backend, await now_ts(backend)))
        else:
            self._reads = ParallelReads(self._txn)
        return self._reads

    def _own_hits(self, parent: tuple[Any, ...], start: bytes, end: bytes) -> list[Hit]:
        hits: list[Hit] = []
        if self._own:
            view = self._own.view(start, end, reverse=False)
            while chunk := view.chunk(_OWN_CHUNK):
                hits += [Hit(parent, key, entry.value) for key, entry in chunk if entry.found is not None]
        return hits

    async def _fetch(self, reads: ParallelReads) -> list[Hit]:
        """Fetch a page of each open scan."""
        scans, self._open = self._open, []
        own = self._own or ()
        hits: list[Hit] = []

        async def fetch(parent: tuple[Any, ...], pages: Pages) -> None:
            page = await pages.next_page()
            hits.extend(Hit(parent, key, value) for key, value in page if key not in own)
            if page and not pages.is_done:
                self._open.append((parent, pages))

        await reads.run([functools.partial(fetch, *scan) for scan in scans])
        return hits


class Child(NamedTuple):
    """A row that refers to the parent with this key."""

    parent: tuple[Any, ...]
    row: StoredRow
    is_expired: bool


async def children_at(pending: Pending, rows: Rows[Any], referrer: Referrer, hits: Sequence[Hit]) -> list[Child]:
    """Read the rows of hits, and return those that still refer to their parent.

    The call itself may have changed a row since the search, and in a pessimistic transaction so may others.
    """
    layout = (await rows.catalog.duty(pending.txn)).layout
    if referrer.index is not None and referrer.index not in layout.schema.indexes:
        if referrer.is_managed:
            raise TransactionAborted(
                f"index {referrer.index!r} of table {rows.schema.name!r} was dropped while the transaction ran: "
                "retry it"
            )
        # The index is another release's, and this one has just taken it out of use.
        raise link_refusals.no_index(referrer.link)
    parent_of = {_row_key(layout, referrer.index, hit): hit.parent for hit in hits}
    stored = rows.stored.all_at(await pending.read(list(parent_of)))
    if referrer.index is not None:
        held = await rows.stored.held(pending.read, layout, stored, [referrer.index])
        stored = [row for row, one in zip(stored, held, strict=True) if _refers(one, parent_of[row.row_key])]
    expired: Container[bytes] = ()
    if stored and rows.schema.expires is not None:
        expired = await rows.expired(pending.read, stored, await time_of(pending.txn))
    return [Child(parent_of[row.row_key], row, row.row_key in expired) for row in stored]


def _row_key(layout: Layout, index: str | None, hit: Hit) -> bytes:
    if index is None:
        return hit.key
    key, _ = layout.read_entry(layout.schema.indexes[index], hit.key, hit.value)
    return layout.row_key(layout.encoded_key(key))


def _refers(held: Held, parent: tuple[Any, ...]) -> bool:
    # If the row's entries cannot be computed, the one that led to it is all that is known.
    if held.unknown:
        return True
    return any(encode(entry.values[: len(parent)]) == encode(parent) for entry in held.entries)
