"""Turn a query into a plan: what to search (`searches`), by which path (`path_choice`), and where (`key_ranges`).

The choice of an access path depends only on the query's `Shape`, so it is made once for each shape, and cached as a
`Compiled`. Everything by which a value can change that choice is part of the shape: None, an empty or long list, the
class of a number, and the partial indexes that apply.

There is no I/O here. If an index is not built, the query takes `QueryPlan.fallback`, so it keeps working when a release
declares a better index.

Unless the query needs an order, the rows of a plan come in the order of its key or index. With an index over elements
each row appears once, at its first matching entry.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.model.errors import RowError
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import (
    BoundSubquery,
    Results,
    leaves_of,
    on_terms,
    readable_in,
    subqueries_in,
    with_results,
)
from pytikv.model.queries.planning.access_paths import AccessPath, Shape
from pytikv.model.queries.planning.key_ranges import PlanBuilder, Request, TooManyRanges
from pytikv.model.queries.planning.path_choice import PathChoice, candidate_paths
from pytikv.model.queries.planning.plans import FIRST_KEYS, Pending, QueryPlan, with_fallbacks
from pytikv.model.queries.planning.searches import FILTER, SINGLE, Kind, Search, further_searches, searches_of
from pytikv.model.storage.layout import Layout

MAX_SHAPES: Final = 256
"""The most query shapes for which a table caches access paths, and the most prepared plans."""
_NOTHING: Final = frozenset[str]()


class Compiled(NamedTuple):
    """The cached access paths of one query shape."""

    fixed: AccessPath | None
    """The access path of the fixed plan, or None if queries of this shape are refused."""
    candidates: Sequence[AccessPath]
    """The access paths that take part in a plan race."""
    has_alternatives: bool


class Planner[R]:
    """Plans the queries of one table. Threads may share it."""

    def __init__(self, layout: Layout, types: FieldTypes[R]) -> None:
        self._layout = layout
        self.types = types
        self._records = types.records
        self._is_text = layout.schema.is_text
        self._builder = PlanBuilder(layout, types)
        self._partial = self._builder.partial
        self._compiled: dict[Shape, Compiled] = {}
        self.along = self._builder.along
        self.partial_fields = self._partial.fields
        self.warn_of_scan = self._partial.warn_of_scan

    def plan(self, query: Query, left_out: frozenset[str] = _NOTHING) -> QueryPlan:
        """Return the fixed plan that avoids the indexes `left_out`. Raises RowError if the query cannot run."""
        if subqueries_in(query):
            return self._with_pending(query, functools.partial(self._best, left_out))
        return self._best(left_out, query, False)

    def without_fallback(self, query: Query, left_out: frozenset[str]) -> QueryPlan:
        """Return the fixed plan that avoids the indexes `left_out`. The caller must set the plan's `fallback`."""
        if subqueries_in(query):
            return self.plan(query, left_out)
        return self._with_fewest_ranges(self._request(query, False, left_out))

    def whole_table(self, query: Query) -> QueryPlan:
        """Return the plan that checks every row of the table, and sorts if the query needs an order."""
        path = AccessPath(None, self._layout.schema.key, 0, False, needs_sort=query.needs_order)

        def plan_of(query: Query, probes_subqueries: bool) -> QueryPlan:
            request = self._request(query, probes_subqueries)
            plan = self._builder.along(request, path)
            plan.shape = self._shape(request)
            return plan

        return self._with_pending(query, plan_of)

    def _with_pending(self, query: Query, plan_of: Callable[[Query, bool], QueryPlan]) -> QueryPlan:
        """Plan `query` with `plan_of`, and record in the plan's `pending` which subqueries must be read before it runs.

        `plan_of` gets a query, and whether that query has subqueries left that must be probed.
        """
        subqueries, readable = subqueries_in(query), readable_in(query)
        if not subqueries:
            return plan_of(query, False)

        def plan_with(results: Results) -> QueryPlan:
            return plan_of(with_results(query, results), len(readable) < len(subqueries))

        # The path does not depend on the values, so a query without a path is refused before anything is read.
        plan = plan_with(dict.fromkeys(readable, ()))
        if readable:
            plan.pending = Pending(readable, plan_with, query.changes_rows)
        return plan

    def _request(self, query: Query, probes_subqueries: bool, left_out: frozenset[str] = _NOTHING) -> Request:
        # With text keys, each field of a key has a single class.
        searches = searches_of(query.conditions, self.types, trusts_types=self._is_text)
        return Request(query, searches, probes_subqueries, left_out)

    def candidates(self, query: Query, left_out: frozenset[str], one_of: frozenset[str] = _NOTHING) -> list[QueryPlan]:
        """Return a plan for each access path that may be the cheapest. The plans probe all remaining subqueries.

        If `one_of` is not empty, each path must search one of its fields.
        """
        request = self._request(query, bool(subqueries_in(query)), left_out)
        plans = self._candidate_plans(request, one_of)
        for field, search in self.further_searches(query):
            if not any(field in plan.path.searched for plan in plans):
                continue
            # A scan of the table is safe here, because it only competes with a path that searches.
            other = request._replace(query=query._replace(scan=True), searches={**request.searches, field: search})
            known = [plan.spans for plan in plans]
            plans += [plan for plan in self._candidate_plans(other, one_of) if plan.spans not in known]
        return plans

    def further_searches(self, query: Query) -> list[tuple[str, Search]]:
        """Return other ways to search the fields of `query`, as (field, search) pairs, to be tried in a plan race.

        For example, a query that requires two elements of a list can search an index for either of them.
        """
        if query.named is not None:
            return []
        return further_searches(query.conditions, self.types, trusts_types=self._is_text)

    def _candidate_plans(self, request: Request, one_of: frozenset[str]) -> list[QueryPlan]:
        plans = []
        shape = self._shape(request)._replace(one_of=one_of)
        for path in (self._compiled.get(shape) or self._compile(shape)).candidates:
            try:
                plans.append(self._builder.along(request, path))
                plans[-1].shape = shape
            except TooManyRanges as error:
                searches = {**request.searches, error.field: FILTER}
                narrow = self._candidate_plans(request._replace(searches=searches), one_of)
                if not narrow and not one_of:
                    # No other path is left. Keep this one, so that `candidates` can add a scan to compete with it.
                    with contextlib.suppress(RowError):
                        return [self._builder.along(request._replace(is_wide=True), path)]
                return narrow
            except RowError:
                # This path cannot search for these values, but another one can filter by them.
                continue
        return plans

    def searched_fields(self, condition: Condition) -> frozenset[str]:
        """Return the fields that `condition` reads, and those of its nested or computed values that are indexed."""
        subjects = list(condition.subjects())
        if self.types.terms:
            subjects += on_terms(condition, self.types.terms).subjects()
        return frozenset([subject.field for subject in subjects])

    def may_need_union(self, condition: Condition) -> bool:
        """Return True if the alternatives of `a | b` may need different access paths, and so a union."""
        fields = self.searched_fields(condition)
        return len(fields) > 1 or not fields.isdisjoint(self._partial.fields)

    def constants(self, query: Query) -> dict[str, object]:
        """Return the fields that `query` restricts to a single value, each with that value in its key form."""
        searches = self._request(query, False).searches.items()
        single = {field: search.values[0] for field, search in searches if search.kind in SINGLE}
        return {field: value for field, value in single.items() if field not in self.types.by_element}

    def _best(self, left_out: frozenset[str], query: Query, probes_subqueries: bool) -> QueryPlan:
        plan = self._with_fewest_ranges(self._request(query, probes_subqueries, left_out))
        if query.named is None and plan.index is not None:
            plan.fallback = functools.partial(self._without, left_out | {plan.index.name}, query, probes_subqueries)
        return plan

    def _without(self, left_out: frozenset[str], query: Query, probes_subqueries: bool) -> QueryPlan | None:
        try:
            return self._best(left_out, query, probes_subqueries)
        except RowError:
            return None

    def _with_fewest_ranges(self, request: Request) -> QueryPlan:
        try:
            return self._within_limit(request)
        except TooManyRanges:
            pass
        try:
            return self._within_limit(request._replace(is_wide=True))
        except TooManyRanges as error:
            if request.query.scan or not _has_subquery_values(request.query):
                raise RowError(str(error), table=error.table) from None
        # The query was accepted before its subqueries were read, so their values must not make it fail.
        return self._with_fewest_ranges(request._replace(query=request.query._replace(scan=True)))

    def _within_limit(self, request: Request) -> QueryPlan:
        try:
            return self._plan(request)
        except TooManyRanges as error:
            # An index must not make a query fail that works without it, so the field becomes a filter.
            try:
                return self._within_limit(request._replace(searches={**request.searches, error.field: FILTER}))
            except RowError as as_filter:
                text = f"{error}: pass fewer values. As a filter: {as_filter}"
                raise TooManyRanges(text, table=error.table) from None
        except RowError as error:
            # For the same reason, a value that text keys cannot hold becomes a filter if the query may scan.
            is_searched = request.searches.get(error.field, FILTER) is not FILTER
            if self._is_text and is_searched and request.query.scan and request.query.named is None:
                with contextlib.suppress(RowError):
                    return self._within_limit(request._replace(searches={**request.searches, error.field: FILTER}))
            raise

    def plans_for_cursor(self, query: Query, best: QueryPlan) -> Iterator[QueryPlan]:
        """Yield each plan that may have produced a cursor of `query`, beginning with the current plan, `best`."""
        yield from with_fallbacks(best)
        yield from self._narrowed_plans(best)
        yield from self._plans_with_fewer_values(query, best)

    def _plans_with_fewer_values(self, query: Query, best: QueryPlan) -> Iterator[QueryPlan]:
        """Yield the plan that an earlier page may have used, when the subqueries returned fewer values."""
        if best.has_subqueries and best.pending is None:
            query = query._replace(conditions=tuple(best.conditions), has_results=True)
            request = self._request(query, best.probes_subqueries)
            with contextlib.suppress(RowError):
                yield self._within_limit(request._replace(is_wide=True))

    def _narrowed_plans(self, best: QueryPlan) -> Iterator[QueryPlan]:
        """Yield the in-memory sort plans that version 0.3 chose for this query, so that its cursors stay valid."""
        for plan in with_fallbacks(best):
            if plan.shape is None or plan.shape.reverse or plan.sort is not None or plan.pending is not None:
                continue
            path = PathChoice(self._layout, self._records, plan.shape).narrowest()
            query = Query(tuple(plan.conditions), plan.shape.order, has_results=plan.has_subqueries)
            if path is not None:
                with contextlib.suppress(RowError):
                    yield self._builder.along(Request(query, plan.searches), path)

    def _shape(self, request: Request) -> Shape:
        query, searches = request.query, request.searches
        kinds: list[tuple[str, Kind]] = []
        long_lists = _NOTHING
        for field, search in searches.items():
            kinds.append((field, search.kind))
            if len(search.values) > FIRST_KEYS:
                long_lists |= {field}
        return Shape(
            tuple(kinds),
            query.order,
            query.named,
            query.scan,
            request.left_out,
            self._may_be_none(searches) if self._is_text else _NOTHING,
            query.reverse,
            query.breaks_ties,
            query.max_sorted is not None,
            query.where is not None,
            query.correlated,
            query.fields,
            query.limit is not None,
            long_lists,
            self._partial.implied_by(query) if self._partial.conditions else _NOTHING,
        )

    def _may_be_none(self, searches: Mapping[str, Search]) -> frozenset[str]:
        types = self.types
        indexed = [field for index in self._layout.schema.indexes.values() for field in index.fields]
        optional = {field for field in (*self._records.fields, *indexed) if types.of(field).allows_none}
        # A row without elements has no entry either, but it also meets no condition on elements.
        optional -= types.by_element
        # An element that is None has no entry, and a condition can ask for it.
        searched = [field for field in types.by_element if searches.get(field, FILTER).kind != "filter"]
        optional.update(field for field in searched if types.of_element(field).allows_none)
        return frozenset(field for field in optional if field not in searches or searches[field].finds_none())

    def _plan(self, request: Request) -> QueryPlan:
        shape = self._shape(request)
        compiled = self._compiled.get(shape) or self._compile(shape)
        # Errors are not cached, because each caller must get a new exception object.
        path = compiled.fixed or PathChoice(self._layout, self._records, shape).best()
        plan = self._builder.along(request, path)
        plan.shape, plan.has_alternatives = shape, compiled.has_alternatives
        return plan

    def _compile(self, shape: Shape) -> Compiled:
        if len(self._compiled) >= MAX_SHAPES:
            self._compiled.clear()
        choice, fixed = PathChoice(self._layout, self._records, shape), None
        with contextlib.suppress(RowError):
            fixed = choice.best()
        candidates = candidate_paths(choice, shape, self._builder.facts, fixed)
        compiled = self._compiled[shape] = Compiled(fixed, candidates, candidates != [fixed])
        return compiled


def _has_subquery_values(query: Query) -> bool:
    return any(condition.values for condition, _ in leaves_of(query.conditions, BoundSubquery))
