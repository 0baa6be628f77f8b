"""Run a plan and return its rows in pages. Nothing is read before the first page is requested.

Each page goes through four steps:

1. `ranges` reads the next stored pairs: rows, or entries of an index.
2. `loading` turns them into rows, and reads only what `shortcuts` asks for.
3. `filtering` drops the rows that the ranges could not exclude. If no index gives the order, `sorting` collects them.
4. The rows are counted against the offset and the limit, and get the form that the caller wants.

If each pair is known to be a row of the result, an offset and a count need only the first step.

Every step works on a whole page, because a Python call for each row would cost more than decoding the row.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Final, Generic, TypeVar, cast

from pytikv.client.txn.for_tables.access import Reader, has_writes, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.shortcuts import Needs, may_drop_rows, needed_groups, needs_of
from pytikv.model.queries.running.filtering import Filter
from pytikv.model.queries.running.loading import Loaded, Loader, keys_of_rows, rereads_rows
from pytikv.model.queries.running.narrowing import narrowed
from pytikv.model.queries.running.page_sizes import MAX_FETCHED, paging_for
from pytikv.model.queries.running.ranges import KeysAlong, Reads, StoredPages
from pytikv.model.queries.running.settling import settled
from pytikv.model.queries.running.sorting import SortedRow, Sorter
from pytikv.model.queries.running.ties import TiesByKey
from pytikv.model.queries.running.usage import Usage, followed, for_needs
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.walk import Found

R = TypeVar("R")

_ALL_ROWS: Final = Query()
_END: Final = Loaded((), ())


class RowPages(Generic[R]):
    """The rows of a query in pages, as records or dicts. Use it in one task or thread at a time.

    Args:
        txn: What the rows are read from.
        rows: The table's rows.
        plan: The ranges and filters.
        query: Gives `offset`, `limit`, `where` and `fields`. Its other parts are in the plan.
        after: The position of the last row of an earlier page; see `take`. The offset lies before it.
        reads_all: Whether the caller will take all rows of the query.
        reads: Those of another query, if this one reads the rows that are related to its rows.
    """

    needs: Needs
    """What is read of each row. It is known after the first read."""
    _loader: Loader[R]
    _filter: Filter
    _may_drop_rows: bool
    _size: int

    def __init__(
        self,
        txn: Reader,
        rows: Rows[R],
        plan: Plan,
        query: Query = _ALL_ROWS,
        *,
        after: bytes | None = None,
        reads_all: bool = False,
        reads: Reads | None = None,
    ) -> None:
        self.txn = txn
        self.schema = rows.schema
        self.plan = plan
        """After the first read, this is another plan if the given one has subqueries or an unbuilt index."""
        self.rows_read = 0
        """The number of stored rows or index entries that were looked at."""
        self.rows_returned = 0
        self._rows = rows
        self._query = query
        self._after = after
        self._left = query.limit
        self._to_skip = query.offset if after is None else 0
        self._reads_all = reads_all
        self._reads = reads
        self._stored: StoredPages | TiesByKey | None = None
        self._sorted: list[SortedRow] = []
        self._usage: Usage | None = None

    @property
    def reads(self) -> Reads:
        """What the query reads through. The first use fixes which writes of the transaction it sees."""
        if self._reads is None:
            self._reads = Reads(self.txn)
        return self._reads

    @property
    def is_done(self) -> bool:
        """Whether the query has begun, and it is known without a request that no row is left."""
        if self._stored is None:
            return False
        if self._left == 0:
            return True
        is_done = self._stored.is_done
        if is_done and self._usage is not None:
            self._usage.took(())
        return is_done

    async def next_page(self) -> Sequence[object]:
        """Return the next rows. There are none only at the end."""
        page = await self._next_rows()
        self.rows_returned += len(page.rows)
        return page.rows

    def one_by_one(self, results: Sequence[object]) -> Sequence[object]:
        """Return a result for each row of the last page, for an iterator whose caller may stop at any of them."""
        return results if self._usage is None else self._usage.counted(results)

    async def next_records(self) -> list[R]:
        """Like `next_page`, for a query without `fields`."""
        return list(cast("Sequence[R]", await self.next_page()))

    async def next_keys(self) -> Sequence[bytes]:
        """Like `next_page`, but return the encoded keys of the rows."""
        page = await self._next_rows()
        self.rows_returned += len(page.rows)
        return keys_of_rows(self.plan, page.pairs)

    async def rest(self) -> list[object]:
        """Return all rows that are left."""
        rows: list[object] = []
        while not self.is_done and (page := await self.next_page()):
            rows += page
        return rows

    async def take(self, count: int) -> tuple[list[Found], list[object], bytes | None]:
        """Return the first `count` rows with their pairs, and the position of the last one if more rows follow."""
        # One more row shows whether there is a next page.
        self._left = count + 1
        self._reads_all = True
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
        return pairs, rows, self._position_of(pairs[-1]) if has_more else None

    def _position_of(self, pair: Found) -> bytes:
        if self.plan.sort is None:
            return pair[0][self.plan.head_size :]
        return next(one.position for one in reversed(self._sorted) if one.pair is pair)

    async def count(self) -> int:
        """Return the number of rows. The query must have `fields=()`."""
        self._reads_all = True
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
        plan, query = self.plan, self._query
        if plan.has_subqueries or plan.sort is not None or query.offset:
            return False
        return plan.index is None and not plan.filters and query.where is None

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
        return self._filter.in_form(self._filter.matching(page).rows)

    # --- the four steps -----------------------------------------------------------------------------------------------

    async def _next_rows(self) -> Loaded:
        while (page := await self._next_in_order()).rows:
            page = self._within_slice(page)
            if page.rows:
                if self._usage is not None:
                    self._usage.returned(page.pairs)
                return page if self._query.fields is None else Loaded(page.pairs, self._filter.in_form(page.rows))
        return _END

    def _within_slice(self, page: Loaded) -> Loaded:
        """Count a page against the offset and the limit, and return its rows between them."""
        start, end = min(self._to_skip, len(page.rows)), len(page.rows)
        self._to_skip -= start
        if self._left is not None:
            end = min(end, start + self._left)
            self._left -= end - start
        if end - start == len(page.rows):
            return page
        return Loaded(page.pairs[start:end], page.rows[start:end])

    async def _next_in_order(self) -> Loaded:
        page = await self._next_matching()
        if self.plan.sort is None or not page.rows:
            return page
        # A narrower plan was chosen for few rows, and its cursor must go on working when they become more.
        query = self._query._replace(max_sorted=None) if self.plan.is_narrower else self._query
        sorter = Sorter(self._rows.records, query, self._filter.read, self._after, self._rows_wanted())
        while page.rows:
            sorter.add(page.pairs, page.rows, keys_of_rows(self.plan, page.pairs))
            page = await self._next_matching()
        self._sorted = sorter.result()
        return Loaded([one.pair for one in self._sorted], [one.row for one in self._sorted])

    async def _next_matching(self) -> Loaded:
        # The filters may drop a whole page, but an empty result means the end.
        while pairs := list(await self.next_stored(MAX_FETCHED)):
            page = await self._loader.load(pairs)
            if self._may_drop_rows:
                page = self._filter.matching(page)
            if page.rows:
                return page
        return _END

    async def next_stored(self, most: int | None = None) -> Sequence[Found]:
        """Return up to `most` stored rows or entries (None: a page of the scan), and none at the end.

        Raises SchemaError if the index is not built.
        """
        if self._left == 0:
            return []
        stored = self._stored or await self._begin()
        pairs = await stored.next_page(self._pairs_wanted() or most)
        self._size = min(MAX_FETCHED, 2 * self._size)

        # Without a fixed timestamp, the page may come from an index that was dropped meanwhile.
        if self.plan.index is not None and reads_newest(self.txn):
            await self._rows.catalog.require(self.txn, self.plan.index.name)
        self.rows_read += len(pairs)
        if self._usage is not None:
            self._usage.took(pairs)
        return pairs

    def _rows_wanted(self) -> int | None:
        return None if self._left is None else self._to_skip + self._left

    def _pairs_wanted(self) -> int | None:
        """Return how many stored pairs to work on next. None: all that the scan has."""
        wanted = self._rows_wanted()
        if wanted is not None and self.plan.sort is None:
            # Without filters, each pair is a row, so the limit says how many are needed.
            return self._size if self._may_drop_rows else min(wanted, MAX_FETCHED)
        if self.needs.keys_only or self.needs.from_entries:
            return None
        # Fetching rows or groups takes a request, which is wasted if the caller stops early.
        fetches = self.plan.index is not None or bool(self.schema.groups)
        return self._size if fetches else None

    # --- the beginning ------------------------------------------------------------------------------------------------

    async def _begin(self, *, is_counting: bool = False) -> StoredPages | TiesByKey:
        """Settle on a plan, decide what to read of each row, and prepare the scans."""
        txn, rows, query = self.txn, self._rows, self._query
        plan = self.plan = await settled(txn, rows, self.plan, is_resumed=self._after is not None)
        if self._after is None and query.is_select:
            plan = self.plan = await narrowed(self.reads, rows, plan, query)
        reads, self._usage = followed(self.reads, plan)
        self.needs = needs_of(rows, plan, query, trusts_entries=trusts_entries(txn))
        keys_only = is_counting and self.needs.keys_only
        reads = for_needs(reads, rows, plan, self.needs, counts_keys=keys_only)
        self._may_drop_rows = may_drop_rows(rows, plan, query)
        self._loader = Loader(txn, rows, plan, self.needs, reads)
        self._filter = Filter(rows.records, plan, query, self.needs, txn)

        if plan.sort is not None:
            self._reads_all = True
            self._stored = self._open(reads, None, None, keys_only=False)
        elif self._to_skip and pairs_are_rows(txn, rows, plan, query):
            self._stored = await self._open_after_offset(reads, keys_only=keys_only)
        else:
            self._stored = self._open(reads, self._after, self._rows_wanted(), keys_only=keys_only)
        return self._stored

    async def _open_after_offset(self, reads: Reads, *, keys_only: bool) -> StoredPages | TiesByKey:
        """Skip the pairs of the offset without reading their rows."""
        # By the key the pairs are the rows, so a scan of keys alone first finds the place.
        is_separate = self.plan.index is None and not keys_only
        wanted = self._to_skip if is_separate else self._rows_wanted()
        stored = self._open(reads, None, wanted, keys_only=keys_only or is_separate)
        position = None
        while self._to_skip and (pairs := await stored.next_page(min(self._to_skip, MAX_FETCHED))):
            self._to_skip -= len(pairs)
            self.rows_read += len(pairs)
            position = self._position_of(pairs[-1])
        if is_separate and not stored.is_done:
            return self._open(reads, position, self._left, keys_only=False)
        return stored

    def _open(
        self, reads: Reads, after: bytes | None, wanted: int | None, *, keys_only: bool
    ) -> StoredPages | TiesByKey:
        plan = self.plan
        paging = paging_for(plan, wanted, reads_all=self._reads_all or self._to_skip > 0, keys_only=keys_only)
        self._size = min(paging.first, MAX_FETCHED)
        along = None if keys_only else self._groups_along()
        open_pages = functools.partial(StoredPages, reads, keys_only=keys_only, along=along)
        if plan.ties is None:
            return open_pages(plan, after, paging)
        return TiesByKey(open_pages, plan, plan.ties, after, paging)

    def _groups_along(self) -> KeysAlong | None:
        """Return the function that gives the keys of the groups that are needed with a row's main value, if any."""
        if self.plan.index is not None or not self.schema.groups or rereads_rows(self.txn, self._rows, self.needs):
            return None
        layout, groups = self._rows.layout, needed_groups(self._rows, self.needs)
        return lambda row_key: [layout.group_key(layout.encoded_of_row(row_key), group) for group in groups]


def trusts_entries(txn: Reader) -> bool:
    """Tell whether each entry stands for a row. A pessimistic transaction may see outdated ones; see `Loader`."""
    return not (isinstance(txn, AsyncTransaction) and txn.is_pessimistic and has_writes(txn))


def pairs_are_rows(txn: Reader, rows: Rows[R], plan: Plan, query: Query) -> bool:
    """Tell whether it is known without reading the rows that each stored pair of a plan is one of the result."""
    return needs_of(rows, plan, query._replace(fields=()), trusts_entries=trusts_entries(txn)).keys_only
