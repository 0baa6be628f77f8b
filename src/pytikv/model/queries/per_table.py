"""The per-table state of queries, and the implementation of the terminal methods of `Select` that read."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from pytikv.client.txn.blocking.client import Snapshot, Transaction
from pytikv.client.txn.for_tables.access import Reader, core_of, is_observed
from pytikv.model.errors import CursorError, RowError, RowMissing, shown
from pytikv.model.queries.explaining import explain_plan, explain_run
from pytikv.model.queries.language.columns import Columns, FieldTypes
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.optimizer import Optimizer
from pytikv.model.queries.planning.planner import Planner
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.executor import Finish, RowPages, with_subqueries
from pytikv.model.queries.running.observing import noted, page_source
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.semi_join import with_subqueries_read
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.dispatch import (
    iterate_async,
    iterate_blocking,
    reader_of,
    reading,
    recorded,
    recording_errors,
)

if TYPE_CHECKING:
    from pytikv.model.queries.cursors import Cursors
    from pytikv.model.queries.running.grouping import Grouping


_NextPage = Callable[[], Coroutine[object, None, Sequence[object]]]


async def as_they_are(_: Reads, rows: Sequence[Any]) -> Sequence[Any]:
    """Return `rows` unchanged. This is the default `Finish` function."""
    return rows


class Page[R](NamedTuple):
    """The rows of one page, and the cursor for the next one (None after the last page)."""

    rows: list[R]
    cursor: str | None


class Queries[R]:
    """Plans and runs the queries of one table. Threads may share it. `secret` signs its cursors."""

    def __init__(self, rows: Rows[R], secret: bytes, *, is_read_only: bool = False) -> None:
        self.is_read_only = is_read_only
        self.types = FieldTypes(rows.schema, rows.records)
        self.columns = Columns(self.types.column, rows.records.fields)
        self.planner = Planner(rows.layout, self.types)
        self.optimizer = Optimizer(self.planner, rows.schema.key_fields)
        self.rows = rows
        self._secret = secret

    @cached_property
    def _cursors(self) -> Cursors:
        # The import is here because it loads OpenSSL, and most applications use no cursors.
        from pytikv.model.queries.cursors import Cursors

        return Cursors(self.rows.schema, self._secret)

    @property
    def grouping(self) -> Grouping[R]:
        """The object that runs `aggregate`, `group_by`, `distinct` and `count_by`."""
        from pytikv.model.queries.running.grouping import Grouping

        return Grouping(self.rows, self.types, self.optimizer)

    # --- for a client, snapshot or transaction of either kind ---------------------------------------------------------

    def iterate(self, txn: object, query: Query, finish: Finish = as_they_are) -> object:
        """Return an iterator or an asynchronous iterator over the results."""
        reader = reader_of(txn)
        with recording_errors(self.rows.schema, "query", core_of(reader)):
            plan = self.plan(query)
        if query.is_distinct:
            source = self._as_one_page(core_of(reader), query, finish)
        else:
            source = self._in_pages(RowPages(core_of(reader), self.rows, plan, query), finish)
        if isinstance(reader, (Transaction, Snapshot)):
            return iterate_blocking(reader, source)
        return iterate_async(reader, source)

    def _in_pages(self, pages: RowPages[R], finish: Finish) -> _NextPage:
        async def next_results() -> Sequence[object]:
            rows = await pages.next_page()
            return rows and pages.one_by_one(await finish(pages.reads, rows))

        return page_source(pages, "query", next_results)

    def _as_one_page(self, txn: Reader, query: Query, finish: Finish) -> _NextPage:
        is_read = False

        async def next_results() -> Sequence[object]:
            nonlocal is_read
            if is_read:
                return []
            results: Sequence[object]
            if is_observed(txn):
                results = await recorded(self.rows.schema, "query", txn, self.all, query, finish)
            else:
                results = await self.all(txn, query, finish)
            is_read = True
            return results

        return next_results

    def plan(self, query: Query, *, may_be_probed: bool = False) -> QueryPlan:
        """Return the plan by which a query reads its rows. Raises RowError if it cannot run."""
        if query.is_distinct:
            return self.grouping.plan_of_distinct(query)
        return self.optimizer.plan(query, may_be_probed=may_be_probed)

    def explain(self, txn: object, query: Query, finish: Finish = as_they_are) -> object:
        """Describe a query, and run it unless `txn` is None."""
        plan, query = self.plan(query), query.before_distinct()
        if txn is None:
            return explain_plan(self.rows, plan, query)
        return reading(self.rows.schema, "explain", txn, explain_run, self.rows, plan, query, finish)

    # --- the work of `dispatch.reading` -------------------------------------------------------------------------------

    async def all(self, txn: Reader, query: Query, finish: Finish = as_they_are) -> list[object]:
        """Return all rows of `query`, each converted by `finish`."""
        if query.is_distinct:
            return list(await finish(Reads(txn), await self.grouping.distinct(txn, query)))
        pages = RowPages(txn, self.rows, self.optimizer.plan(query), query, reads_all=True)
        rows = await noted(pages, pages.rest())
        return rows and list(await finish(pages.reads, rows))

    async def rows_within(self, reads: Reads, query: Query) -> Sequence[Any]:
        """Return all rows of the subquery `query`, reading through the outer query's `reads`."""
        if query.is_distinct and query.is_sliced:
            return await self.grouping.distinct(reads.txn, query)
        query = query._replace(max_distinct=None)
        # Only within a plan race can another candidate probe the subquery instead of this read.
        plan = self.optimizer.plan(query, may_be_probed=reads.meter is not None)
        pages = RowPages(reads.txn, self.rows, plan, query, reads_all=True, reads=reads)
        return await noted(pages, pages.rest())

    async def first(self, txn: Reader, query: Query, finish: Finish = as_they_are) -> object:
        """Return the first result, or None."""
        found = await self.all(txn, query.at_most(1), finish)
        return found[0] if found else None

    async def one(self, txn: Reader, query: Query, finish: Finish, spelled: object) -> object:
        """Return the only result. Raises RowMissing for none and RowError for several; `spelled` names the query."""
        records = self.rows.records
        found = await self.all(txn, query.in_any_order().at_most(2), finish)
        if not found:
            raise RowMissing(f"table {records.table!r} has no row for {shown(spelled)}", table=records.table)
        if len(found) > 1:
            raise records.error(f"has more than one row for {shown(spelled)}")
        return found[0]

    async def count(self, txn: Reader, query: Query) -> int:
        """Return the number of rows."""
        if query.is_distinct:
            return len(await self.grouping.distinct(txn, query))
        pages = RowPages(
            txn, self.rows, self.optimizer.plan(query), query if query.fields == () else query._replace(fields=())
        )
        return await noted(pages, pages.count())

    async def exists(self, txn: Reader, query: Query) -> bool:
        """Return True if `query` has at least one row."""
        # Without an offset, any row shows that there is a distinct one.
        if query.is_distinct and not query.offset:
            query = query._replace(max_distinct=None).for_counting()
        return await self.count(txn, query.at_most(1)) > 0

    async def page(
        self, txn: Reader, query: Query, limit: int, cursor: str | None, finish: Finish = as_they_are
    ) -> Page[object]:
        """Return up to `limit` rows after `cursor`, and the cursor for the next page."""
        plan, after = await with_subqueries(txn, self.optimizer.plan(query)), None
        # A web form or URL has an empty string where there is no cursor yet.
        if cursor is not None and cursor != "":
            plan, after = await self._opened(txn, query, plan, cursor)
        pages = RowPages(txn, self.rows, plan, query, after=after)
        _, rows, position = await noted(pages, pages.take(limit))
        results = rows and list(await finish(pages.reads, rows))
        return Page(results, None if position is None else self._cursors.seal(pages.plan, position))

    async def _opened(self, txn: Reader, query: Query, plan: QueryPlan, cursor: str) -> tuple[QueryPlan, bytes]:
        """Return the plan that `cursor` was made for, which may differ from `plan`, and the cursor's position."""
        try:
            return self._cursors.open(self.planner.plans_for_cursor(query, plan), cursor)
        except CursorError:
            if plan.pending is None:
                raise
        # The cursor may come from a release without an index for a `Has`, which could only probe the subquery.
        with contextlib.suppress(CursorError, RowError):
            asking = query._replace(probes_subqueries=True)
            return self._cursors.open(self.planner.plans_for_cursor(asking, self.optimizer.plan(asking)), cursor)
        # Earlier versions always read the subqueries first, and their results can lead to another plan.
        query = await with_subqueries_read(Reads(txn), query)
        return self._cursors.open(self.planner.plans_for_cursor(query, self.optimizer.plan(query)), cursor)
