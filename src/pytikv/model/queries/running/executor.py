"""Run a query and return its rows in pages. Nothing is read before the first page is requested.

`RowPages` is the top of the tree of steps; see `steps`. It chooses the final plan, makes the steps, and applies the
offset and the limit.
"""

import contextlib
import copy
import functools
import operator
import types
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any, Final, cast

from pytikv.client.txn.for_tables.access import Reader, ReadsAhead, can_read_ahead, is_serializable, reads_newest
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.query import ALL_ROWS, Query
from pytikv.model.queries.language.subqueries import Results, Row, SubqueryUse
from pytikv.model.queries.planning.plans import AfterSubqueries, CheapestOf, Node, QueryPlan, Tree, UnionOf
from pytikv.model.queries.planning.positions import Mark, mark_at, mark_of_rank, plan_near, position_of, rank_of
from pytikv.model.queries.planning.projection import projection_of
from pytikv.model.queries.running.index_scan import Demand, IndexScan, trusts_entries
from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.queries.running.number_order import check_order
from pytikv.model.queries.running.observing import MIN_WASTE, report_waste
from pytikv.model.queries.running.plan_race import PlanRace, histories_of
from pytikv.model.queries.running.reads import PausedCall, Reads, paused_reads
from pytikv.model.queries.running.semi_join import check_with_none, read_whole
from pytikv.model.queries.running.sorting import RereadingSort, Sort, Sorting, Union, after_rank, ranks_of
from pytikv.model.queries.running.steps import (
    Deferred,
    Dropping,
    Fields,
    Matching,
    OnePage,
    QueryStep,
    RowErrors,
    all_rows,
    call_in_race,
)
from pytikv.model.queries.running.usage import ReadUsage
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.table_schema import IndexSchema
from pytikv.model.storage.walk import Found

Finish = Callable[[Reads, Sequence[Any]], Awaitable[Sequence[Any]]]
"""Converts a page of rows to one result each, for example by adding related rows through the query's `Reads`."""

_rows_read: Final = operator.attrgetter("rows_read")


class RowPages[R]:
    """Runs a query, and returns its rows in pages, as records or dicts. Use it in one task or thread at a time.

    Args:
        txn: The transaction or snapshot to read from.
        rows: The table's rows.
        plan: The fixed plan of the query.
        query: Gives `offset`, `limit`, `where` and `fields`. Its other parts are in the plan.
        after: The position of the last row of an earlier page; see `take`. The offset is then not applied again.
        reads_all: Whether the caller will take all rows of the query.
        reads: The `Reads` of an outer query, if this query is a part of it.
        needs_at_least: For a query without a limit, the number of rows after which the caller usually stops. If a sort
            can keep that many, it drops the rows beyond its maximum instead of raising; see `is_cut_short`.
    """

    # The initial values are in the class, because every query makes such an object.
    runs: Sequence[IndexScan[R]] = ()
    """The index scans that have started. A plan race or a union has several."""
    results: Results = types.MappingProxyType({})
    """The results of the subqueries that a candidate of the plan race has read whole."""
    rows_returned = 0
    _tree: Tree | None = None
    _step: QueryStep | None = None
    _usage: ReadUsage | None = None

    def __init__(
        self,
        txn: Reader,
        rows: Rows[R],
        plan: QueryPlan,
        query: Query = ALL_ROWS,
        *,
        after: bytes | None = None,
        reads_all: bool = False,
        reads: Reads | None = None,
        needs_at_least: int | None = None,
    ) -> None:
        if query.order:
            check_order(txn, rows, query.order)
        self.txn = txn
        self.schema = rows.schema
        self.plan = plan
        """The fixed plan. The first read replaces it if it has subqueries or needs an index that is not built."""
        self._rows = rows
        self._query = query
        self._after = after
        self._left = query.limit
        self._to_skip = query.offset if after is None else 0
        self._reads_all = reads_all
        self._needs_at_least = needs_at_least
        self._reads = reads
        self._errors = RowErrors()

    @property
    def reads(self) -> Reads:
        """The query's `Reads`. Its first use fixes which writes of the transaction the query sees."""
        if self._reads is None:
            self._reads = Reads(self.txn)
        return self._reads

    @property
    def rows_read(self) -> int:
        """The number of stored rows or index entries that were looked at."""
        return sum(map(_rows_read, self.runs))

    @property
    def last_key(self) -> bytes | None:
        """The last stored key that was read, for a query with a single index scan. None before the first page."""
        pairs = self.runs[0].last_pairs
        return pairs[-1][0] if pairs else None

    @property
    def main_plan(self) -> QueryPlan:
        """The plan that has given the most rows of the result."""
        run = max(self.runs, key=lambda one: (one.is_used, one.rows_found), default=None)
        return self.plan if run is None else run.plan

    @property
    def is_done(self) -> bool:
        """Whether the query has begun, and it is known without a request that no row is left."""
        return self._step is not None and (self._left == 0 or (not self._errors.by_key and self._step.is_done))

    @property
    def is_cut_short(self) -> bool:
        """Whether a sort has dropped matching rows, because they come after all those that it had to keep."""
        return isinstance(self._step, Sort) and self._step.has_dropped_rows

    async def next_page(self) -> Sequence[object]:
        """Return the next rows. There are none only at the end. Raises SchemaError if the index is not built."""
        return (await self._next_rows()).rows

    def one_by_one(self, results: Sequence[object]) -> Sequence[object]:
        """Wrap the `results` of the last page, so that only rows that an iterator yields join the read set."""
        return results if self._usage is None else self._usage.counted(results)

    async def next_records(self) -> list[R]:
        """Return the next records of a query without `fields`. An empty list is the end."""
        return list(cast("Sequence[R]", await self.next_page()))

    async def next_keys(self) -> Sequence[bytes]:
        """Return the encoded primary keys of the next rows. An empty result is the end."""
        return (await self._next_rows()).encoded_keys()

    async def rest(self) -> list[object]:
        """Return all rows that are left."""
        rows: list[object] = []
        while not self.is_done and (page := (await self._next_rows()).rows):
            rows += page
        self._report_waste()
        return rows

    async def take(self, count: int) -> tuple[list[Found], list[object], bytes | None]:
        """Read the first `count` results. Return their stored pairs, their rows, and a cursor position.

        The position is that of the last returned row, or None if no more rows follow.
        """
        # One more row shows whether there is a next page.
        self._left = count + 1
        self._reads_all = True
        pairs: list[Found] = []
        rows: list[object] = []
        last, at = END, 0
        while self._left and (page := await self._next_rows()).rows:
            if len(rows) < count:
                last, at = page, count - len(rows) - 1
            pairs += page.pairs
            rows += page.rows

        position = self._position_of(last, at) if len(rows) > count else None
        del pairs[count:], rows[count:]
        self.rows_returned = len(rows)
        return pairs, rows, position

    def _position_of(self, page: RowBatch, at: int) -> bytes | None:
        """Return the position in the fixed plan of the row with the index `at` in `page`."""
        plan, tree = self.plan, self._tree
        if tree is None or tree.order is None:
            return page.pairs[at][0][(page.plan or plan).head_size :] if page.ranks is None else page.ranks[at]
        (rank,) = ranks_of(page.between(at, at + 1), tree.order)
        return position_of(plan, {**tree.constants, **mark_of_rank(plan.layout, tree.order, rank)}, tree.order)

    async def count(self) -> int:
        """Return the number of rows. The query must have `fields=()`."""
        self._reads_all = True
        step = await self._begin(counts=True)
        if isinstance(step, IndexScan) and step.projection.keys_only:
            while self._left != 0 and not step.is_done and (pairs := await step.next_stored()):
                self.accept(len(pairs))
        else:
            while await self.next_page():
                pass
        return self.rows_returned

    # --- for a caller that decodes the pairs itself, as Arrow does ----------------------------------------------------

    @property
    def is_direct(self) -> bool:
        """Whether the scanned pairs are exactly the rows of the result, apart from expired ones."""
        plan, query = self.plan, self._query
        if plan.has_subqueries or plan.choices is not None or plan.sort is not None or query.offset:
            return False
        return plan.index is None and not plan.filters and query.where is None

    async def next_stored(self) -> Sequence[Found]:
        """Return the next undecoded rows or entries of a query with a single index scan, and none at the end."""
        if self._left == 0:
            return []
        if self._step is None:
            await self._begin()
        return await self.runs[0].next_stored()

    def accept(self, count: int) -> int:
        """Count `count` rows that the caller has decoded itself. Return how many are within the query's limit."""
        if self._left is not None:
            count = min(count, self._left)
            self._left -= count
        self.runs[0].returned(count)
        self.rows_returned += count
        return count

    async def decoded(self, pairs: Sequence[Found]) -> Sequence[object]:
        """Decode the stored `pairs` that this query has read, and return the rows that meet all conditions."""
        page = await self.runs[0].decoded(pairs)
        self._errors.raise_any()
        return page.rows

    # --- the offset and the limit -------------------------------------------------------------------------------------

    async def _next_rows(self) -> RowBatch:
        if self._left == 0:
            return END
        step = self._step or await self._begin()
        while (page := await step.next_page()).rows:
            if self._errors.by_key:
                page = self._without_errors(page)
            if self._to_skip or self._left is not None:
                page = self._within_slice(page)
            if page.rows:
                break
        else:
            if self._takes_any_rows():
                self._errors.raise_any()
        self.rows_returned += len(page.rows)
        self._usage = page.usage
        if page.usage is not None:
            page.usage.returned(page.pairs)
        if not page.rows or self._left == 0:
            self._report_waste()
        return page

    def _takes_any_rows(self) -> bool:
        """Return True if the query has a limit that any matching rows may fill, as in `exists`."""
        return self._left is not None and self._query.takes_any_rows and not self._query.order

    def _without_errors(self, page: RowBatch) -> RowBatch:
        """Handle the rows of `page` for which a condition could not be evaluated, and return the page.

        If any matching rows may fill the limit, they are dropped. Otherwise the first one within the limit raises its
        error.
        """
        if self._takes_any_rows():
            return page.only([not has_failed for has_failed in self._errors.has_failed(page)])
        self._errors.raise_for(page.between(0, None if self._left is None else self._to_skip + self._left))
        return page

    def _within_slice(self, page: RowBatch) -> RowBatch:
        """Return the rows of `page` within the offset and the limit, and reduce both accordingly."""
        start, end = min(self._to_skip, len(page.rows)), len(page.rows)
        self._to_skip -= start
        if self._left is not None:
            end = min(end, start + self._left)
            self._left -= end - start
        return page if end - start == len(page.rows) else page.between(start, end)

    def _report_waste(self) -> None:
        """Log a finished query if it has read far too many rows. The losers of a plan race do not count."""
        if self.rows_read >= MIN_WASTE:
            read = sum([run.rows_read for run in self.runs if run.is_used])
            report_waste(self._rows, self.plan, read, self.rows_returned + self._query.offset)

    # --- the beginning ------------------------------------------------------------------------------------------------

    async def _begin(self, *, counts: bool = False) -> QueryStep:
        """Choose the final plan for the indexes that are built, and make its steps."""
        rows = self._rows.bindings.known(self.txn)
        if rows is None:
            await self.renew(counts=counts)
            rows = await self._rows.on(self.txn)
        self._rows, is_resumed = rows, self._after is not None
        plan = self.plan = await prepared(self.txn, rows, self.plan, is_resumed=is_resumed, reads=self.reads)
        if plan.choices is not None:
            if (page := await self._by_last_winner()) is not None:
                self._step = OnePage(page)
                return self._step
            self._tree = await tree_of(self.txn, rows, plan)
        return await self._make_steps(counts)

    async def _by_last_winner(self) -> RowBatch | None:
        """Try to answer the query without a plan race, through the access path that won the last race.

        Return all rows if the path's first request reaches the end of its ranges. Otherwise return None, and the race
        that follows reuses the fetched page. An error also gives None, because another path may not meet it.
        """
        txn, plan = self.txn, self.plan
        last = histories_of(self._rows).last.get(plan.shape)
        if last is None or plan.single_choice is None or not self._can_start_again():
            return None
        place = last.history.short_winner(is_serializable=is_serializable(txn))
        if place is None or (path := last.paths[place]) is None:
            return None
        try:
            # Without an order, there is nothing that a tree would add to the plan itself.
            is_own = path is plan.path and not self._query.needs_order
            self._tree = None if is_own else plan.single_choice(plan, path)
            if path.index is not None and path.index is not plan.index:
                await self._rows.catalog.require(txn, path.index.name, asks_again=False)
            step = await self._make_steps(counts=False)
            page = await all_rows(step, self._left) if await self.runs[0].is_short() else None
        except RowError, SchemaError:
            page = None
        if page is None or self._errors.by_key:
            self._errors, self._step = RowErrors(), None
            return None
        last.history.note_short_again(last.paths, plan.searches)
        return page

    def _can_start_again(self) -> bool:
        """Return True if the query may read all rows through one path and then discard them without side effects."""
        if not self._reads_all or self._to_skip or self._query.where is not None:
            return False
        reads = self.reads
        return reads.meter is None and not reads.is_explained and can_read_ahead(self.txn)

    async def renew(self, *, counts: bool = False) -> None:
        """If the catalog lease is due, renew it concurrently with the query's first requests.

        `counts` says that the query only counts rows.
        """
        # Such a query cannot know its first requests, because they depend on other queries.
        if self.plan.pending is not None or self.reads.meter is not None:
            return
        if (last := await self._rows.bindings.outdated(self.txn)) is None:
            return
        ahead = ReadsAhead(self.reads.parallel)
        with contextlib.suppress(RowError, SchemaError):
            await copy.copy(self).collect_first_reads(last, ahead, counts)
        await last.bindings.renew_beside(self.txn, ahead.send())

    async def collect_first_reads(self, rows: Rows[R], ahead: ReadsAhead, counts: bool) -> None:
        """Collect the query's first requests in `ahead`, as if all its indexes were built.

        Call this on a copy, because the object cannot run afterwards.
        """
        self._rows, self._reads = rows, paused_reads(self.reads.collected_by(ahead), None)
        plan = self.plan = self.plan.in_layout(rows.layout)
        self._tree = plan.choices and plan.choices(frozenset())

        async def first_page() -> RowBatch:
            step = await self._make_steps(counts)
            return await step.next_page()

        call = PausedCall(first_page)
        await call.advance()
        call.close()
        for job in call.jobs or ():
            await job()

    async def _make_steps(self, counts: bool) -> QueryStep:
        rows, plan, tree, query, after = self._rows, self.plan, self._tree, self._query, self._after
        wanted = None if self._left is None else self._to_skip + self._left

        if plan.sort is not None and (tree is None or tree.order is None):
            most, needed = plan.max_sorted, self._needs_at_least or query.limit
            # The rows that a caller asks for beyond these, as `take` does, must not make the sort refuse.
            if most is not None and needed is not None and self._to_skip + needed <= most:
                wanted, most = most if wanted is None else wanted, None
            sorting = Sorting(plan.sort, query.fields, after, wanted, most, query.reverse)
            found = self._finder(sorting.fields_needed(rows.records), Demand(), None)
            self._step = Sort(found, rows.records, sorting)
            return self._step

        demand = Demand(wanted, self._reads_all or self._to_skip > 0, counts and tree is None, query.where is not None)
        step = self._finder(query.fields, demand, after)
        if self._to_skip and isinstance(step, IndexScan) and _pairs_are_rows(self.txn, rows, step.plan, query):
            self._to_skip -= await step.skip(self._to_skip)
        self._step = step
        return step

    def _finder(self, fields: Fields, demand: Demand, after: bytes | None) -> QueryStep:
        """Return the step that finds the rows which meet all conditions, before any final sort, offset or limit."""
        query, tree, function = self._query, self._tree, self._query.where
        if function is not None:
            query = query._replace(where=None, fields=None)
        elif fields != query.fields:
            query = query._replace(fields=fields)

        step: QueryStep
        if tree is None:
            step = run = IndexScan(self.reads, self._rows, self.plan, query, demand, after, self._errors)
            self.runs = (run,)
        else:
            builder = _StepBuilder(self._rows, self.plan, tree, query, demand, after, self._errors)
            step, self.runs, self.results = builder.step(tree.root, self.reads), builder.runs, builder.results
        if function is None:
            return step
        if self.reads.meter is not None:
            function = functools.partial(call_in_race, function)
        return Dropping(step, Matching(function, self._rows.records, fields, demand.rows, self._errors))


def _pairs_are_rows[R](txn: Reader, rows: Rows[R], plan: QueryPlan, query: Query) -> bool:
    """Return True if each stored pair of `plan` is a row of the result, so that an offset can skip bare keys."""
    return projection_of(rows, plan, query._replace(fields=()), trusts_entries=trusts_entries(txn)).keys_only


class _StepBuilder[R]:
    """Turns a tree of candidates into steps that return rows in the form `query.fields`.

    The steps begin after the position `after`, which belongs to the plan `fixed`.
    """

    def __init__(
        self,
        rows: Rows[R],
        fixed: QueryPlan,
        tree: Tree,
        query: Query,
        demand: Demand,
        after: bytes | None,
        errors: RowErrors,
    ) -> None:
        self.runs: list[IndexScan[R]] = []
        """The index scans that have been made so far."""
        self.results: dict[SubqueryUse, Collection[Row]] = {}
        """The subqueries that were read whole."""
        self._rows = rows
        self._root = tree.root
        self._order = tree.order
        self._breaks_ties = tree.breaks_ties
        self._query = query
        self._demand = demand
        self._shape = fixed.shape
        self._errors = errors
        self._after = after
        self._mark: Mark | None = None
        if after is not None and tree.order is not None:
            self._mark = {**tree.constants, **mark_at(fixed, after, tree.order)}

    def step(self, node: Node, reads: Reads, *, is_arm: bool = False) -> QueryStep:
        """Return the step for `node`. `is_arm` says that the node is within a union, and has only some of the rows."""
        match node:
            case CheapestOf():
                history = histories_of(self._rows).of(self._shape, node.options, is_outermost=node is self._root)
                if isinstance(reads.parallel, ReadsAhead):
                    # This run only collects requests. It must leave the history unchanged, so the real run starts
                    # alike.
                    history = copy.deepcopy(history)
                # The candidates give the same sequence of rows only if they all break ties by the key.
                order = self._order if self._breaks_ties else None
                return PlanRace(reads, node.options, functools.partial(self.step, is_arm=is_arm), order, history)
            case UnionOf():
                arms = [functools.partial(self.step, one, is_arm=True) for one in node.arms]
                return Union(reads, arms, self._order, breaks_ties=self._breaks_ties)
            case AfterSubqueries():
                make = functools.partial(self._after_subqueries, node, reads, is_arm)
                return Deferred(make, is_sure=node.is_complete)
            case QueryPlan():
                return self._path(node, reads, is_arm)

    async def _after_subqueries(self, node: AfterSubqueries, reads: Reads, is_arm: bool) -> QueryStep:
        unread: list[SchemaError] = []
        results = await read_whole(reads, node.subqueries, self._query.changes_rows, unread)
        rest = node.node_with(results)
        if rest is None:
            raise unread[-1]
        self.results.update(results)
        return self.step(rest, reads, is_arm=is_arm)

    def _path(self, plan: QueryPlan, reads: Reads, is_arm: bool) -> QueryStep:
        order, mark = self._order, self._mark
        if order is None:
            # Only a query with `using` has a position without an order, and all its plans read the same index.
            return self._run(plan, reads, self._query, self._demand, self._after)
        if plan.gives_ranks(order):
            if mark is not None and (near := plan_near(plan, mark, order, is_arm=is_arm)) is not None:
                run = self._run(near, reads, self._query, self._demand._replace(drops_rows=True), None)
                return Dropping(run, functools.partial(after_rank, order, rank_of(plan.layout, order, mark)))
            after = None if mark is None else position_of(plan, mark, order)
            if mark is None or after is not None:
                return self._run(plan, reads, self._query, self._demand, after)

        after = None if mark is None else rank_of(plan.layout, order, mark)
        wanted = None if self._demand.drops_rows else self._demand.rows
        sorting = Sorting(order, self._query.fields, after, wanted)
        query = self._query._replace(fields=sorting.fields_needed(self._rows.records))
        run = self._run(plan, reads, query, Demand(), None)
        if self._demand.reads_all or reads.meter is None or reads_newest(reads.txn):
            return Sort(run, self._rows.records, sorting)
        return RereadingSort(run, self._rows.records, sorting, reads.meter)

    def _run(self, plan: QueryPlan, reads: Reads, query: Query, demand: Demand, after: bytes | None) -> IndexScan[R]:
        plan = plan.in_layout(self._rows.layout)
        self.runs.append(IndexScan(reads, self._rows, plan, query, demand, after, self._errors))
        return self.runs[-1]


# --- the final plan: its subqueries are read, and indexes that are not built are skipped ------------------------------


async def with_subqueries(txn: Reader, plan: QueryPlan, reads: Reads | None = None) -> QueryPlan:
    """Read the subqueries of `plan`, and plan again with their results, unless a plan race will decide on that."""
    if plan.pending is None or plan.choices is not None:
        return plan
    subqueries, plan_with, changes_rows = plan.pending
    return plan_with(await read_whole(reads or Reads(txn), subqueries, changes_rows))


async def prepared[R](
    txn: Reader, rows: Rows[R], plan: QueryPlan, *, is_resumed: bool, reads: Reads | None = None
) -> QueryPlan:
    """Return the plan to run: with its subqueries read, and on an index that is built. Raises SchemaError.

    `is_resumed` says that the query continues from a cursor, so that it cannot fall back to another index.
    """
    if plan.pending is not None:
        plan = await with_subqueries(txn, plan, reads)
    if plan.index is None:
        await rows.catalog.require_table(txn)
    elif is_resumed:
        # The position belongs to this index, so no other one will do.
        await rows.catalog.require(txn, plan.index.name)
    elif not rows.catalog.may_search(txn, plan.index.name):
        # The next best plan may have to read its subqueries.
        plan = await _usable_plan(txn, rows, plan)
        if plan.pending is not None:
            plan = await with_subqueries(txn, plan, reads)
    return plan.in_layout(rows.layout)


async def _usable_plan[R](txn: Reader, rows: Rows[R], plan: QueryPlan) -> QueryPlan:
    """Return a plan, or the best other one if its index is not built. Raises SchemaError if there is no other."""
    try:
        return await _usable(txn, rows, plan, asks_again=False)
    except SchemaError:
        # The index may have been built since the connection last read the catalog.
        return await _usable(txn, rows, plan, asks_again=True)


async def _usable[R](txn: Reader, rows: Rows[R], plan: QueryPlan, *, asks_again: bool) -> QueryPlan:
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


async def tree_of[R](txn: Reader, rows: Rows[R], plan: QueryPlan) -> Tree | None:
    """Return the candidates of `plan` that need only built indexes, or None if the plan itself must run.

    Raises SchemaError if the plan cannot run by itself, and every candidate needs an index that is not built.
    """
    assert plan.choices is not None
    if plan.pending is not None:
        # Check now, because a plan race would ignore this error whenever another candidate wins.
        check_with_none(plan.pending.subqueries)
    tree = plan.choices(frozenset(await _unbuilt(txn, rows, plan, asks_again=False)))
    if tree is not None or (plan.pending is None and not plan.is_stand_in):
        return tree
    errors = await _unbuilt(txn, rows, plan, asks_again=True)
    tree = plan.choices(frozenset(errors))
    if tree is None:
        raise next(iter(errors.values()))
    return tree


async def _unbuilt[R](txn: Reader, rows: Rows[R], plan: QueryPlan, *, asks_again: bool) -> dict[str, SchemaError]:
    """Return the error for each index that a query might use, but that is not built."""
    assert plan.shape is not None
    fields = {*plan.searches, *(part.field for part in plan.shape.order), *rows.schema.key_fields}
    errors = {}
    for name, index in rows.schema.indexes.items():
        if _may_serve(index, fields, plan):
            try:
                await rows.catalog.require(txn, name, asks_again=asks_again)
            except SchemaError as error:
                errors[name] = error.with_traceback(None)
    return errors


def _may_serve(index: IndexSchema, fields: Collection[str], plan: QueryPlan) -> bool:
    if not index.has_expressions:
        return index.where is None and index.parts[0].field in fields
    read = [subject.field for condition in plan.conditions for subject in condition.subjects()]
    return index.parts[0].field in fields or not index.read_fields.isdisjoint(read)
