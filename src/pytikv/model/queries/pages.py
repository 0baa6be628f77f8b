"""Run a plan and return its rows in pages. Nothing is read before the first page is requested.

Each page goes through four steps:

1. `ranges` reads the next stored pairs: rows, or entries of an index.
2. `loading` turns them into rows, and reads only what `shortcuts` asks for.
3. The filters drop the rows that the ranges could not exclude.
4. The rows get the form that the caller wants, and are counted against the limit.

Every step works on a whole page, because a Python call for each row would cost more than decoding the row.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar, cast

from pytikv.client.pages import Paging
from pytikv.client.txn.access import Reader, has_writes, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import SchemaError
from pytikv.model.queries.conditions import AllOf, RowValues
from pytikv.model.queries.loading import Loaded, Loader, rereads_rows
from pytikv.model.queries.plans import Plan
from pytikv.model.queries.query import Query
from pytikv.model.queries.ranges import FIRST_PAGE, KeysAlong, StoredPages
from pytikv.model.queries.shortcuts import Needs, may_drop_rows, needed_groups, needs_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.walk import Found

R = TypeVar("R")

_MAX_FETCHED: Final = 512
"""The most rows that are fetched by key or decoded at once. Their size is not known before."""
_ALL_ROWS: Final = Query()
_END: Final = Loaded((), ())


class RowPages(Generic[R]):
    """The rows of a query in pages, as records or dicts. Use it in one task or thread at a time.

    Args:
        txn: What the rows are read from.
        rows: The table's rows.
        plan: The ranges and filters.
        query: Gives `limit`, `where` and `fields`. Its other parts are in the plan.
        after: The position of the last row of an earlier page; see `take`.
    """

    needs: Needs
    """What is read of each row. It is known after the first read."""
    _loader: Loader[R]
    _may_drop_rows: bool

    def __init__(
        self, txn: Reader, rows: Rows[R], plan: Plan, query: Query = _ALL_ROWS, *, after: bytes | None = None
    ) -> None:
        self.txn = txn
        self.schema = rows.schema
        self.plan = plan
        """After the first read, this is another plan if the index of the given one is not built."""
        self.rows_read = 0
        """The number of stored rows or index entries that were looked at."""
        self.rows_returned = 0
        self._rows = rows
        self._query = query
        self._after = after
        self._left = query.limit
        # Pages begin small, for a caller that stops early, and then double.
        self._size = FIRST_PAGE if query.limit is None else max(1, min(FIRST_PAGE, query.limit))
        self._stored: StoredPages | None = None

    @property
    def is_done(self) -> bool:
        """Whether the query has begun, and it is known without a request that no row is left."""
        return self._stored is not None and (self._left == 0 or self._stored.is_done)

    async def next_page(self) -> Sequence[object]:
        """Return the next rows. There are none only at the end."""
        page = await self._next_rows()
        self.rows_returned += len(page.rows)
        return page.rows

    async def next_records(self) -> list[R]:
        """Like `next_page`, for a query without `fields`."""
        return list(cast("Sequence[R]", await self.next_page()))

    async def take(self, count: int) -> tuple[list[Found], list[object], bytes | None]:
        """Return the first `count` rows with their pairs, and the position of the last one if more rows follow."""
        # One more row shows whether there is a next page.
        self._left = count + 1
        self._size = min(count + 1, _MAX_FETCHED)
        pairs: list[Found] = []
        rows: list[object] = []
        while self._left:
            page = await self._next_rows()
            if not page.rows:
                break
            pairs += page.pairs
            rows += page.rows

        has_more = len(rows) > count
        del pairs[count:], rows[count:]
        self.rows_returned += len(rows)
        last_position = pairs[-1][0][self.plan.head_size :] if has_more else None
        return pairs, rows, last_position

    async def count(self) -> int:
        """Return the number of rows. The query must have `fields=()`."""
        await self._begin(is_counting=True)
        if self.needs.keys_only:
            while pairs := await self.next_stored():
                self.accept(len(pairs))
        else:
            while await self.next_page():
                pass
        return self.rows_returned

    # --- for a caller that decodes the pairs itself, as Arrow does ----------------------------------------------------

    @property
    def is_direct(self) -> bool:
        """Whether each pair of `next_stored` is the main value of a row of the result, unless that has expired."""
        return self.plan.index is None and not self.plan.filters and self._query.where is None

    def accept(self, count: int) -> int:
        """Count rows that the caller has made of `next_stored` as returned. Return how many are within the limit."""
        if self._left is not None:
            count = min(count, self._left)
            self._left -= count
        self.rows_returned += count
        return count

    async def decoded(self, pairs: Sequence[Found]) -> Sequence[object]:
        """Return the rows of some pairs of `next_stored` that meet all conditions."""
        page = await self._loader.load(pairs)
        return self._in_form(self._filtered(page).rows)

    # --- the four steps -----------------------------------------------------------------------------------------------

    async def _next_rows(self) -> Loaded:
        # The filters may drop a whole page, but an empty result means the end.
        while pairs := list(await self.next_stored(_MAX_FETCHED)):
            page = await self._loader.load(pairs)
            if self._may_drop_rows:
                page = self._filtered(page)
            if self._left is not None:
                if len(page.rows) > self._left:
                    page = Loaded(page.pairs[: self._left], page.rows[: self._left])
                self._left -= len(page.rows)
            if page.rows:
                return page if self._query.fields is None else Loaded(page.pairs, self._in_form(page.rows))
        return _END

    async def next_stored(self, most: int | None = None) -> Sequence[Found]:
        """Return up to `most` stored rows or entries (None: a page of the scan), and none at the end.

        Raises SchemaError if the index is not built.
        """
        if self._left == 0:
            return []
        stored = self._stored or await self._begin()
        pairs = await stored.next_page(self._pairs_wanted() or most)
        self._size = min(_MAX_FETCHED, 2 * self._size)

        # Without a fixed timestamp, the page may come from an index that was dropped meanwhile.
        if self.plan.index is not None and reads_newest(self.txn):
            await self._rows.catalog.require(self.txn, self.plan.index.name)
        self.rows_read += len(pairs)
        return pairs

    async def _begin(self, *, is_counting: bool = False) -> StoredPages:
        """Settle on a plan, decide what to read of each row, and prepare the scans."""
        txn, rows = self.txn, self._rows
        index = self.plan.index
        if index is None:
            await rows.catalog.require_table(txn)
        elif self._after is None:
            self.plan = await _usable_plan(txn, rows, self.plan)
        else:
            # The position belongs to this index, so no other one will do.
            await rows.catalog.require(txn, index.name)

        # A pessimistic transaction may scan entries that its own version of a row does not have; see `Loader`.
        has_locked_writes = isinstance(txn, AsyncTransaction) and txn.is_pessimistic and has_writes(txn)
        self.needs = needs_of(rows, self.plan, self._query, trusts_entries=not has_locked_writes)
        self._may_drop_rows = may_drop_rows(rows, self.plan, self._query)
        keys_only = is_counting and self.needs.keys_only
        # Each range has a first page, and the rows of all these are fetched together.
        ranges = len(self.plan.ignored or self.plan.spans)
        self._size = max(self._size, min(FIRST_PAGE * ranges, _MAX_FETCHED, self._left or _MAX_FETCHED))
        along = None if keys_only else self._groups_along()
        stored = StoredPages(txn, self.plan, self._after, self._paging(), keys_only=keys_only, along=along)
        self._loader = Loader(txn, rows, self.plan, self.needs, stored)
        self._stored = stored
        return stored

    def _groups_along(self) -> KeysAlong | None:
        """Return the function that gives the keys of the groups that are needed with a row's main value, if any."""
        if self.plan.index is not None or not self.schema.groups or rereads_rows(self.txn, self._rows, self.needs):
            return None
        layout, groups = self._rows.layout, needed_groups(self._rows, self.needs)
        return lambda row_key: [layout.group_key(layout.encoded_of_row(row_key), group) for group in groups]

    def _paging(self) -> Paging:
        if self._left is None:
            return Paging(self._size)
        return Paging(self._size, growth=max(1, _MAX_FETCHED // self._size), wanted=self._left)

    def _pairs_wanted(self) -> int | None:
        """Return how many stored pairs to work on next. None: all that the scan has."""
        if self._left is not None:
            # Without filters, each pair is a row, so the limit says how many are needed.
            return self._size if self._may_drop_rows else min(self._left, _MAX_FETCHED)
        if self.needs.keys_only or self.needs.from_entries:
            return None
        # Fetching rows or groups takes a request, which is wasted if the caller stops early.
        fetches = self.plan.index is not None or bool(self.schema.groups)
        return self._size if fetches else None

    def _filtered(self, page: Loaded) -> Loaded:
        """Return the rows that meet the conditions that the ranges do not."""
        read = self._field_reader()
        filters = self.plan.filters
        if self.plan.has_many_terms():
            # A row's values are prepared once for all conditions, since there may be thousands of both.
            everything = AllOf(tuple(filters))
            page = page.only([everything.matches(RowValues(functools.partial(read, row))) for row in page.rows])
        else:
            for condition in filters:
                page = page.only([condition.matches(functools.partial(read, row)) for row in page.rows])
        if self._query.where is not None:
            page = page.only(map(self._query.where, page.rows))
        return page

    def _in_form(self, rows: Sequence[object]) -> Sequence[object]:
        """Return records as they are, and otherwise dicts of exactly the fields that the caller wants."""
        wanted = self._query.fields
        if wanted is None or wanted == self.needs.fields:
            return rows
        read = self._field_reader()
        return [{field: read(row, field) for field in wanted} for row in rows]

    def _field_reader(self) -> Callable[[object, str], object]:
        """Return the function that takes a field from a loaded row."""
        read = self._rows.records.get if self.needs.fields is None else dict.__getitem__
        return cast("Callable[[object, str], object]", read)


async def _usable_plan(txn: Reader, rows: Rows[R], plan: Plan) -> Plan:
    """Return a plan, or the best other one if its index is not built. Raises SchemaError if there is no other."""
    try:
        return await _usable(txn, rows, plan, asks_again=False)
    except SchemaError:
        # The index may have been built since the connection last read the catalog.
        return await _usable(txn, rows, plan, asks_again=True)


async def _usable(txn: Reader, rows: Rows[R], plan: Plan, *, asks_again: bool) -> Plan:
    errors: list[SchemaError] = []
    while plan.index is not None:
        try:
            await rows.catalog.require(txn, plan.index.name, asks_again=asks_again)
            return plan
        except SchemaError as error:
            errors.append(error)
        other = plan.fallback()
        if other is None:
            raise errors[0]
        plan = other
    await rows.catalog.require_table(txn)
    return plan
