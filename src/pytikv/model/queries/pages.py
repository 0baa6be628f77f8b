"""Execute a query plan lazily. Each step works on a whole page: it is read (`ranges`), decoded and filtered.

By the key, a page of stored values is a page of rows, and the needed field groups are fetched for the whole page. By an
index, the rows of a page of entries are fetched together, unless the entries contain all needed fields. Each row that
is read is checked against its entry, because a program that ignores the catalog may have left a stale one. In an index
over elements, a row can have several matching entries, but only the first counts. That is computed from the row itself,
so a row appears once even if the pages are read by different processes.

Expired rows are dropped before any condition sees them.
"""

from __future__ import annotations

import functools
import itertools
import types
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from pytikv.client.pages import Paging
from pytikv.errors import WrongType
from pytikv.model.catalog.table_catalog import reads_newest
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.conditions import matches
from pytikv.model.queries.planner import Plan
from pytikv.model.queries.ranges import FIRST_PAGE, StoredPages
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import is_expired, time_of
from pytikv.model.rows.reads import Reader
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.walk import Found

__all__ = ["RowPages", "Wish", "iterate_rows", "needs_of", "settled"]

R = TypeVar("R")

_MAX_FETCHED: Final = 512
"""The most rows that are fetched by key or decoded at once. Their size is not known before."""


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


class Needs(NamedTuple):
    """What a query reads of each row."""

    fields: tuple[str, ...] | None
    """None: whole records."""
    is_covered: bool = False
    """Whether the entries of the index have all these fields."""


_ALL: Final = Wish()
_RECORDS: Final = Needs(None)


def needs_of(rows: Rows[Any], plan: Plan, wish: Wish) -> Needs:
    """Return what a query must read. Raises WrongType or RowError if `wish.fields` does not name fields."""
    if wish.fields is None:
        return _RECORDS
    rows.check_fields(wish.fields)
    index, declared = plan.index, rows.records.fields.keys()
    # A function or a property may read any field.
    if wish.where is not None or (index is not None and index.each is not None) or not declared >= plan.filters.keys():
        return _RECORDS
    fields = (*wish.fields, *plan.filters)
    if index is None:
        return Needs(tuple(dict.fromkeys(fields)))
    expires = () if rows.schema.expires is None else (rows.schema.expires,)
    if plan.held.issuperset(fields + expires):
        return Needs(tuple(dict.fromkeys(fields + expires)), True)
    # Checking a row against its entry takes the fields of the index.
    return Needs(tuple(dict.fromkeys(fields + index.fields))) if declared >= set(index.fields) else _RECORDS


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
    """The rows of a plan in pages, as records or dicts. Use it in one task or thread at a time.

    `is_settled`: the plan is a result of `settled` in this transaction.
    """

    def __init__(self, txn: Reader, rows: Rows[R], plan: Plan, wish: Wish = _ALL, *, is_settled: bool = False) -> None:
        if wish.where is not None and not callable(wish.where):
            raise WrongType(f"where must be a function of a record, not {type(wish.where).__name__}")
        self.plan = plan
        """After the first read, this is another plan if the index of the given one is not built."""
        self.rows_read = 0
        """The number of stored rows or index entries that were looked at."""
        self.rows_returned = 0
        self._txn = txn
        self._rows = rows
        self._wish = wish
        self._needs = needs_of(rows, plan, wish)
        self._left = wish.limit
        self._size = FIRST_PAGE if wish.limit is None else max(1, min(FIRST_PAGE, wish.limit))
        self._is_settled = is_settled
        self._stored: StoredPages | None = None

    @property
    def is_direct(self) -> bool:
        """Whether each pair of `next_stored` is the main value of a row of the result, unless that has expired."""
        return self.plan.index is None and not self.plan.filters and self._wish.where is None

    @property
    def is_done(self) -> bool:
        """Whether the query has begun, and it is known without a request that no row is left."""
        return self._stored is not None and (self._left == 0 or self._stored.is_done)

    async def next_page(self) -> list[Any]:
        """Return the next rows. The list is empty only at the end."""
        rows = (await self._next())[1]
        self.rows_returned += len(rows)
        return rows

    async def take(self, count: int) -> tuple[list[Any], bytes | None]:
        """Return the first `count` rows, and the position of the last one if more rows follow."""
        self._left, self._size = count + 1, min(count + 1, _MAX_FETCHED)
        found: list[Found] = []
        rows: list[Any] = []
        while self._left and (page := await self._next())[1]:
            found += page[0]
            rows += page[1]
        self.rows_returned += min(count, len(rows))
        return rows[:count], found[count - 1][0][self._head_size :] if len(rows) > count else None

    async def count(self) -> int:
        """Count the remaining rows. Read only keys if no value is needed."""
        if self._stored is None:
            await self._begin()
        if self._needs_values:
            while await self.next_page():
                pass
            return self.rows_returned
        while found := await self.next_stored():
            self.accept(len(found))
        return self.rows_returned

    def accept(self, count: int) -> int:
        """Count rows that the caller has made of `next_stored` as returned. Return how many are within the limit."""
        if self._left is not None:
            count = min(count, self._left)
            self._left -= count
        self.rows_returned += count
        return count

    async def decoded(self, found: list[Found]) -> list[Any]:
        """Return the rows of a page of `next_stored` that meet all conditions."""
        return (await self._wanted_of(found))[1]

    async def _next(self) -> tuple[list[Found], list[Any]]:
        """Return the next rows, and the stored pairs by which they were found."""
        while found := list(await self.next_stored(_MAX_FETCHED)):
            found, rows = await self._wanted_of(found)
            if self._left is not None:
                del found[self._left :], rows[self._left :]
                self._left -= len(rows)
            if rows:
                return found, rows
        return [], []

    # --- stored pairs -------------------------------------------------------------------------------------------------

    async def next_stored(self, most: int | None = None) -> Sequence[Found]:
        """Return up to `most` stored rows or entries (None: a page of the scan), and none at the end.

        Raises SchemaError if the index is not built.
        """
        if self._left == 0:
            return []
        stored = self._stored or await self._begin()
        found = await stored.next_page(self._most() or most)
        self._size = min(_MAX_FETCHED, 2 * self._size)
        if self.plan.index is not None and reads_newest(self._txn):
            await self._rows.catalog.require(self._txn, self.plan.index.name)  # it may have been dropped meanwhile
        self.rows_read += len(found)
        return found

    async def _begin(self) -> StoredPages:
        """Use another plan if the index of this one is not built, and prepare the scans."""
        txn, rows, plan, wish = self._txn, self._rows, self.plan, self._wish
        if plan.index is not None and not self._is_settled:
            if wish.after is not None:  # the position belongs to this index
                await rows.catalog.require(txn, plan.index.name)
            elif (plan := await settled(txn, rows, plan)) is not self.plan:
                self.plan, self._needs = plan, needs_of(rows, plan, wish)
        paging = Paging(self._size)
        if self._left is not None:
            paging = Paging(self._size, max(1, _MAX_FETCHED // self._size), wanted=self._left)
        self._stored = StoredPages(txn, plan, wish.after, paging, keys_only=not self._needs_values)
        return self._stored

    def _most(self) -> int | None:
        """Return how many stored pairs to work on next. None: all that the scan has."""
        if self._left is not None:
            return self._size if self._is_filtered else min(self._left, _MAX_FETCHED)
        fetches = bool(self._rows.schema.groups) if self.plan.index is None else not self._needs.is_covered
        return self._size if fetches and self._needs_values else None

    @property
    def _has_elements(self) -> bool:
        return self.plan.index is not None and self.plan.index.each is not None

    @property
    def _is_filtered(self) -> bool:
        """Whether rows of the ranges may be left out."""
        has_conditions = bool(self.plan.filters) or self._wish.where is not None
        return has_conditions or self._rows.schema.expires is not None or self._has_elements

    @property
    def _needs_values(self) -> bool:
        return not self._wish.count_only or self._is_filtered

    @property
    def _head_size(self) -> int:
        return len(self.plan.spans[0][0].head)

    # --- filters ------------------------------------------------------------------------------------------------------

    async def _wanted_of(self, found: list[Found]) -> tuple[list[Found], list[Any]]:
        """Return the stored pairs that meet all conditions, and their rows."""
        plan, wish, records, needed = self.plan, self._wish, self._rows.records, self._needs.fields
        found, rows = await (self._by_key(found) if plan.index is None else self._by_index(found))
        get: Callable[[Any, str], Any] = records.get if needed is None else dict.__getitem__
        if plan.filters:
            met = [matches(records, functools.partial(get, row), plan.filters, plan.elements) for row in rows]
            found, rows = _only(found, rows, met)
        if wish.where is not None:
            found, rows = _only(found, rows, [wish.where(row) for row in rows])
        if self._has_elements:
            found, rows = _only(found, rows, map(self._is_first, found, rows))
        if wish.fields is not None and needed != tuple(wish.fields):
            rows = [{field: get(row, field) for field in wish.fields} for row in rows]
        return found, rows

    def _is_first(self, found: Found, row: R) -> bool:
        """Tell whether an entry is the first matching one of its row, in an index over elements."""
        layout, plan, head_size = self._rows.layout, self.plan, self._head_size
        assert plan.index is not None
        key = layout.key_of(row)
        entries = layout.entries(row, layout.encoded_key(key), key, (plan.index.name,))
        met = [entry.key for entry in entries if plan.holds(entry.key)]
        first = max if plan.reverse else min
        return bool(met) and first(met, key=lambda one: plan.rank(one[head_size:])) == found[0]

    # --- by the key ---------------------------------------------------------------------------------------------------

    async def _by_key(self, found: list[Found]) -> tuple[list[Found], list[Any]]:
        """Return the rows of stored pairs, and read only the groups that are needed."""
        txn, rows, needed = self._txn, self._rows, self._needs.fields
        if needed is not None:
            values = await self._with_groups(found, [group for group in rows.groups_of(needed) if group is not None])
            dicts = await rows.fields_of(txn, lambda at: self._encoded_key(found[at]), values, needed, has_main=True)
            return _only(found, dicts, [row is not None for row in dicts])
        expires = rows.schema.expires
        if expires is None:
            return found, await self._records(found)
        now = await time_of(txn)
        try:
            records = await self._records(found)
        except RowError:
            # The row that does not fit its class may be expired.
            gone = await rows.expired(txn.batch_get, [rows.stored.at(*pair) for pair in found], now)
            found = [pair for pair in found if pair[0] not in gone]
            records = await self._records(found)
        return _only(found, records, [not is_expired(getattr(record, expires), now) for record in records])

    async def _records(self, found: list[Found]) -> list[R]:
        txn, rows = self._txn, self._rows
        if not rows.schema.groups:
            return rows.records_of(txn, found)
        values = await self._with_groups(found, list(rows.schema.groups))
        return [rows.record(txn, key, one) for (key, _), one in zip(found, values, strict=True)]

    def _encoded_key(self, found: Found) -> bytes:
        layout = self._rows.layout
        return layout.encoded_key(layout.key_of_row(found[0]))

    async def _with_groups(self, found: list[Found], groups: Sequence[str]) -> list[list[bytes]]:
        """Return the values of rows: the main one, which was read already, and those of some groups."""
        if not groups or not found:
            return [[value] for _, value in found]
        layout = self._rows.layout
        places = [[layout.group_key(key, group) for group in groups] for key in map(self._encoded_key, found)]
        held = await self._txn.batch_get([place for row in places for place in row])
        return [
            [pair[1], *(held[place] for place in row if place in held)] for pair, row in zip(found, places, strict=True)
        ]

    # --- by an index --------------------------------------------------------------------------------------------------

    async def _by_index(self, found: list[Found]) -> tuple[list[Found], list[Any]]:
        """Return the rows of index entries, if they exist and have values in the ranges of the query."""
        txn, rows, index, (needed, is_covered) = self._txn, self._rows, self.plan.index, self._needs
        assert index is not None
        entries = EntryPage(rows.layout, index, found, self._head_size)
        loaded: list[Any]
        seen: list[Any]
        if needed is None:
            loaded = seen = await rows.load(txn, entries.encoded_keys)
        elif is_covered:
            loaded = rows.fields_of_entries(index, entries, needed)
            if (expires := rows.schema.expires) is None:
                return found, loaded
            now = await time_of(txn)
            return _only(found, loaded, [not is_expired(row[expires], now) for row in loaded])
        else:
            loaded = await rows.load_fields(txn, entries.encoded_keys, needed)
            seen = [None if row is None else types.SimpleNamespace(**row) for row in loaded]
        if not [row for row in seen if row is None] and entries.belong_to(seen):
            return found, loaded
        current = [await self._is_current(entries, at, found[at][0], row) for at, row in enumerate(seen)]
        return _only(found, loaded, current)

    async def _is_current(self, entries: EntryPage, at: int, entry: bytes, row: Any) -> bool:
        """Tell whether the row of an entry exists and has values in the ranges of the query."""
        assert self.plan.index is not None
        name, key = self.plan.index.name, entries.key_at(at)
        if row is None:
            return False
        own = self._rows.layout.entry_keys(name, row, entries.encoded_keys[at], key)
        if entry in own:
            return True
        await self._rows.catalog.doubt(self._txn, name)
        return any(map(self.plan.holds, own))


def _only(found: list[Found], rows: list[Any], wanted: Iterable[object]) -> tuple[list[Found], list[Any]]:
    """Return the pairs and rows at the places where `wanted` is true."""
    wanted = list(wanted)
    return list(itertools.compress(found, wanted)), list(itertools.compress(rows, wanted))


async def iterate_rows(pages: RowPages[Any]) -> AsyncIterator[Any]:
    """Iterate over rows and fetch a page at a time."""
    while page := await pages.next_page():
        for row in page:
            yield row
