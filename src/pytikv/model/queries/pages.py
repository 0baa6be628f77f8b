"""Execute a query plan lazily, page by page.

By the key, a page of stored values is a page of rows, and the needed field groups are fetched for the whole page. By an
index, the rows of a page of entries are fetched together, unless the entries contain all needed fields. Each row that
is read is checked against the conditions, because a program that ignores the catalog may have left a stale entry. In an
index over elements, a row can have several matching entries, but only the first counts. That is computed from the row
itself, so a row appears once even if the pages are read by different processes.

The ranges of a group (one per shard) are read in parallel and merged. Pages begin small and double up to `_PAGE`, so
that `first` is cheap and long scans need few requests.
"""

from __future__ import annotations

import functools
import heapq
import types
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from pytikv.client.pages import Pages
from pytikv.client.txn.reads.snapshot import AsyncSnapshot
from pytikv.errors import WrongType
from pytikv.model.catalog.table_catalog import reads_newest
from pytikv.model.errors import SchemaError
from pytikv.model.queries.conditions import matches
from pytikv.model.queries.planner import Plan
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.storage.layout import Span

__all__ = ["RowPages", "Wish", "iterate_rows", "settled"]

R = TypeVar("R")

_FIRST_PAGE: Final = 32
_PAGE: Final = 512

Found = tuple[bytes, bytes]
"""A stored key and its value."""


class Wish(NamedTuple):
    """Options of a query: which rows of a plan to return, and in which form.

    `limit`: how many, None for all. `after`: start after this position (see `RowPages.take`). `where`: a further
    condition on records. `fields`: return dicts of these fields instead of records. `count_only`: for `count`.
    """

    limit: int | None = None
    after: bytes | None = None
    where: Callable[[Any], bool] | None = None
    fields: Sequence[str] | None = None
    count_only: bool = False


class _SpanReader:
    """Reads one range page by page."""

    def __init__(self, txn: Reader, span: Span, ignored: int, reverse: bool, keys_only: bool, page: int) -> None:
        self._pages: Pages = txn._scan(span.head + span.start, span.head + span.end, None, reverse, keys_only, page)
        self._head_size, self._cut = len(span.head), len(span.head) + ignored
        self._waiting: list[Found] = []
        self._is_done = False

    async def peek(self) -> Found | None:
        """Return the next pair, but do not remove it. None at the end."""
        if not self._waiting and not self._is_done:
            self._waiting = list(reversed(await self._pages.next_page()))
            self._is_done = not self._waiting
        return self._waiting[-1] if self._waiting else None

    def rank(self, key: bytes) -> tuple[bytes, bytes]:
        """Return `Plan.rank` of a stored key."""
        return key[self._cut :], key[self._head_size : self._cut]

    def take(self) -> Found:
        """Remove and return the pair that `peek` returned."""
        return self._waiting.pop()

    async def rest_of_page(self, most: int) -> list[Found]:
        """Return up to `most` pairs with at most one request, or an empty list at the end of the range."""
        if await self.peek() is None:
            return []
        count = min(most, len(self._waiting))
        taken = self._waiting[-count:]
        del self._waiting[-count:]
        taken.reverse()
        return taken


_ALL: Final = Wish()


async def settled(txn: Reader, rows: Rows[Any], plan: Plan) -> Plan:
    """Return a plan, or the best other one if its index is not built. Raises SchemaError if there is no other."""
    try:
        return await _usable(txn, rows, plan, asks_again=False)
    except SchemaError:
        return await _usable(txn, rows, plan, asks_again=True)  # an index may have been built within the lease


async def _usable(txn: Reader, rows: Rows[Any], plan: Plan, *, asks_again: bool) -> Plan:
    missing: dict[str, SchemaError] = {}
    while plan.index is not None:
        try:
            await rows.catalog.require(txn, plan.index.name, asks_again=asks_again)
            return plan
        except SchemaError as error:
            missing[plan.index.name] = error
        other = plan.without(frozenset(missing))
        if other is None:
            raise next(iter(missing.values()))
        plan = other
    if missing:
        await rows.catalog.require_table(txn)
    return plan


class RowPages(Generic[R]):
    """The rows of a plan in pages, as records or dicts. Use it in one task or thread at a time."""

    def __init__(self, txn: Reader, rows: Rows[R], plan: Plan, wish: Wish = _ALL) -> None:
        if wish.where is not None and not callable(wish.where):
            raise WrongType(f"where must be a function of a record, not {type(wish.where).__name__}")
        self._txn = txn
        self._rows = rows
        self._wish = wish
        self._left = wish.limit
        self._page = _FIRST_PAGE if wish.limit is None else max(1, min(_FIRST_PAGE, wish.limit))
        self._readers: list[_SpanReader] | None = None
        self._is_settled = False
        self._use(plan)

    def _use(self, plan: Plan) -> None:
        wish, rows = self._wish, self._rows
        self._plan = plan
        self._groups = plan.following(wish.after)
        self._head_size = len(plan.spans[0][0].head) if plan.spans else 0
        self._needed = self._needed_fields()
        self._is_covered = self._needed is not None and plan.index is not None and plan.held.issuperset(self._needed)
        if self._needed is not None and plan.index is not None and not self._is_covered:
            # Checking a row against its entry takes the fields of the index. A property may read any field.
            has_properties = not rows.records.fields.keys() >= set(plan.index.fields)
            self._needed = None if has_properties else tuple(dict.fromkeys((*self._needed, *plan.index.fields)))

    def _needed_fields(self) -> tuple[str, ...] | None:
        """Return the fields to read, or None for whole records."""
        fields = self._wish.fields
        if fields is None:
            return None
        self._rows.check_fields(fields)
        has_properties = not self._rows.records.fields.keys() >= self._plan.filters.keys()
        if self._wish.where is not None or self._has_elements or has_properties:
            return None
        return tuple(dict.fromkeys((*fields, *self._plan.filters)))

    @property
    def _has_elements(self) -> bool:
        return self._plan.index is not None and self._plan.index.each is not None

    async def next_page(self) -> list[Any]:
        """Return the next rows. The list is empty only at the end."""
        return [item for _, item in await self._next()]

    async def take(self, count: int) -> tuple[list[Any], bytes | None]:
        """Return the next `count` rows, and the position of the last one if more rows follow."""
        self._left = count + 1
        taken: list[tuple[bytes, Any]] = []
        while len(taken) <= count and (page := await self._next()):
            taken += page
        position = taken[count - 1][0][self._head_size :] if len(taken) > count else None
        return [item for _, item in taken[:count]], position

    async def _next(self) -> list[tuple[bytes, Any]]:
        """Return the next rows with the stored keys where they were found."""
        while self._left is None or self._left > 0:
            found = await self._next_found()
            if not found:
                return []
            kept = await self._wanted_of(found)
            if self._left is not None:
                kept = kept[: self._left]
                self._left -= len(kept)
            if kept:
                return kept
        return []

    async def _wanted_of(self, found: list[Found]) -> list[tuple[bytes, Any]]:
        """Return the rows of stored pairs that meet all conditions."""
        plan, records, wish = self._plan, self._rows.records, self._wish
        if self._needed is not None:
            partial = await self._dicts_of(found, self._needed)
            asked = wish.fields or ()
            if plan.index is None and not plan.filters and self._needed == tuple(asked):
                return partial  # exactly the requested fields
            return [
                (key, {field: values[field] for field in asked})
                for key, values in partial
                if not plan.filters or matches(records, values.__getitem__, plan.filters, plan.elements)
            ]
        kept: list[tuple[bytes, Any]] = []
        for key, row in await self._rows_of(found):
            if plan.filters and not matches(records, functools.partial(records.get, row), plan.filters, plan.elements):
                continue
            if (wish.where is None or wish.where(row)) and (not self._has_elements or self._is_first(key, row)):
                item = row if wish.fields is None else {field: records.get(row, field) for field in wish.fields}
                kept.append((key, item))
        return kept

    def _is_first(self, key: bytes, row: R) -> bool:
        """Tell whether an entry is the first matching one of its row, in an index over elements."""
        layout, index = self._rows.layout, self._plan.index
        assert index is not None
        row_key = layout.key_of(row)
        met = [
            entry.key
            for entry in layout.entries(row, layout.encoded_key(row_key), row_key, (index.name,))
            if any(span.holds(entry.key) for group in self._plan.spans for span in group)
        ]
        order = max if self._plan.reverse else min
        return bool(met) and order(met, key=lambda one: self._plan.rank(one[self._head_size :])) == key

    async def _next_found(self) -> list[Found]:
        """Return the next stored pairs in order, none at the end. Raises SchemaError if the index is not built."""
        if not self._is_settled:
            await self._settle()
        while self._readers or self._groups:
            if not self._readers:
                spans = self._groups.pop(0)
                keys_only = not self._needs_values
                self._readers = [
                    _SpanReader(self._txn, *span, self._plan.reverse, keys_only, self._page) for span in spans
                ]
            if len(self._readers) == 1:
                found = await self._readers[0].rest_of_page(self._page)
            else:
                found = await self._merged(self._readers, self._page)
            self._page = min(_PAGE, self._page * 2)
            if self._plan.index is not None and reads_newest(self._txn):
                await self._rows.catalog.require(self._txn, self._plan.index.name)  # it may have been dropped meanwhile
            if found:
                return found
            self._readers = None
        return []

    async def _settle(self) -> None:
        """Use another plan if the index of this one is not built."""
        if self._wish.after is None:
            plan = await settled(self._txn, self._rows, self._plan)
            if plan is not self._plan:
                self._use(plan)
        elif self._plan.index is not None:  # the position belongs to this index
            await self._rows.catalog.require(self._txn, self._plan.index.name)
        self._is_settled = True

    @property
    def _needs_values(self) -> bool:
        return not self._wish.count_only or bool(
            self._plan.filters or self._wish.where is not None or self._has_elements
        )

    async def _merged(self, readers: list[_SpanReader], most: int) -> list[Found]:
        """Merge up to `most` pairs of several ranges in the order of rows."""
        reverse = self._plan.reverse
        if isinstance(self._txn, AsyncSnapshot):  # a transaction, unlike a snapshot, allows one reader at a time
            await self._txn._backend.rt.gather(*(reader.peek() for reader in readers))
        heads: list[tuple[_Order, int]] = []
        for at, reader in enumerate(readers):
            pair = await reader.peek()
            if pair is not None:
                heads.append((_Order(reader.rank(pair[0]), reverse), at))
        heapq.heapify(heads)
        found: list[Found] = []
        while heads and len(found) < most:
            _, at = heapq.heappop(heads)
            found.append(readers[at].take())
            pair = await readers[at].peek()
            if pair is not None:
                heapq.heappush(heads, (_Order(readers[at].rank(pair[0]), reverse), at))
        return found

    async def _rows_of(self, found: list[Found]) -> list[tuple[bytes, R]]:
        """Return the rows of stored pairs, each with the key of its pair."""
        rows, layout = self._rows, self._rows.layout
        if self._plan.index is None:
            if not rows.schema.groups:
                return [(key, rows.record(self._txn, key, (value,))) for key, value in found]
            values = await self._with_groups(found, list(rows.schema.groups))
            return [(key, rows.record(self._txn, key, one)) for (key, _), one in zip(found, values, strict=True)]
        keys = [layout.read_entry(self._plan.index, key, value)[0] for key, value in found]
        encoded = [layout.encoded_key(key) for key in keys]
        return await self._checked(found, keys, encoded, await rows.load(self._txn, encoded))

    async def _checked(
        self, found: list[Found], keys: Sequence[tuple[Any, ...]], encoded: Sequence[bytes], loaded: Sequence[Any]
    ) -> list[tuple[bytes, Any]]:
        """Return those records or dicts that exist and whose values lie in the ranges of the index that were asked."""
        assert self._plan.index is not None
        name, entry_keys = self._plan.index.name, self._rows.layout.entry_keys
        kept = []
        for (entry, _), key, encoded_key, row in zip(found, keys, encoded, loaded, strict=True):
            if row is None:
                continue
            own = entry_keys(name, types.SimpleNamespace(**row) if type(row) is dict else row, encoded_key, key)
            if entry not in own:
                await self._rows.catalog.doubt(self._txn, name)
                if not any(span.holds(one) for one in own for group in self._plan.spans for span in group):
                    continue
            kept.append((entry, row))
        return kept

    async def _dicts_of(self, found: list[Found], needed: Sequence[str]) -> list[tuple[bytes, dict[str, Any]]]:
        """Return some fields of the rows of stored pairs, and read only the values that contain them."""
        rows, index = self._rows, self._plan.index
        if index is None:
            groups = [group for group in rows.groups_of(needed) if group is not None]
            values = await self._with_groups(found, groups)
            dicts = await rows.fields_of(
                self._txn, lambda at: self._encoded_key(found[at]), values, needed, has_main=True
            )
            return [(pair[0], row) for pair, row in zip(found, dicts, strict=True) if row is not None]
        if self._is_covered:
            covered = tuple([field for field in needed if field in index.covering])
            return [(key, rows.fields_of_entry(index, key, value, covered)) for key, value in found]
        keys = [rows.layout.read_entry(index, key, value)[0] for key, value in found]
        encoded = [rows.layout.encoded_key(key) for key in keys]
        return await self._checked(found, keys, encoded, await rows.load_fields(self._txn, encoded, needed))

    def _encoded_key(self, found: Found) -> bytes:
        layout = self._rows.layout
        return layout.encoded_key(layout.key_of_row(found[0]))

    async def _with_groups(self, found: list[Found], groups: Sequence[str]) -> list[list[bytes]]:
        """Return the values of rows: the main one, which was read already, and those of some groups."""
        if not groups:
            return [[value] for _, value in found]
        layout = self._rows.layout
        places = [[layout.group_key(key, group) for group in groups] for key in map(self._encoded_key, found)]
        held = await self._txn.batch_get([place for row in places for place in row])
        return [
            [pair[1], *(held[place] for place in row if place in held)] for pair, row in zip(found, places, strict=True)
        ]

    async def count(self) -> int:
        """Count the remaining rows. Read only keys if no value is needed."""
        total = 0
        if not self._is_settled:
            await self._settle()
        if self._needs_values:
            while page := await self.next_page():
                total += len(page)
            return total
        while (self._left is None or total < self._left) and (found := await self._next_found()):
            total += len(found)
        return total if self._left is None else min(total, self._left)


class _Order:
    """Sort key of a pair, in either direction."""

    __slots__ = ("key", "reverse")

    def __init__(self, key: tuple[bytes, bytes], reverse: bool) -> None:
        self.key = key
        self.reverse = reverse

    def __lt__(self, other: _Order) -> bool:
        return self.key > other.key if self.reverse else self.key < other.key


async def iterate_rows(pages: RowPages[Any]) -> AsyncIterator[Any]:
    """Iterate over rows and fetch a page at a time."""
    while page := await pages.next_page():
        for row in page:
            yield row
