"""Turn a query into a plan: what to search (`searches`), by which key or index (`paths`), in which ranges. No I/O.

An index that is not built is left out (`Plan.fallback`), so queries go on as before when a release declares a better
one.

Without `order_by`, rows come in the order of their values in the key or index. With an index over elements each row
appears once, at its first matching entry.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from pytikv.model.errors import RowError
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.query import Query, QueryWarning
from pytikv.model.queries.language.subqueries import Results, bound, subqueries_of
from pytikv.model.queries.planning.key_ranges import PartRanges
from pytikv.model.queries.planning.paths import PathChoice
from pytikv.model.queries.planning.plans import IndexFacts, Pending, Plan
from pytikv.model.queries.planning.searches import FILTER, Kind, Search, searches_of
from pytikv.model.queries.planning.shapes import AccessPath, Shape
from pytikv.model.records.fields import has_records
from pytikv.model.records.scalars import SCALARS
from pytikv.model.storage.layout import Layout, Range, Span
from pytikv.model.storage.table_schema import MAX_SHARDS, IndexSchema
from pytikv.settings.strictness import Hazard, report

R = TypeVar("R")

MAX_RANGES: Final = 1024
"""Beyond so many ranges, a field becomes a filter if it can. Single keys do not count."""
MAX_COMBINATIONS: Final = 65_536
"""The most keys or ranges that several lists of values may give together. One list may have any length."""
MAX_SHAPES: Final = 256
"""The number of shapes of queries whose paths a table remembers."""
KEPT_BY_KEYS: Final = frozenset({type(None), *(scalar.cls for scalar in SCALARS if scalar.is_kept_by_keys)})
_NOTHING: Final = frozenset[str]()


class _TooManyRanges(RowError):
    """`field` is the last one that the path searches."""


class _Request(NamedTuple):
    """A query that is being planned. `is_wide`: it has no plan with few ranges, so it may have many."""

    query: Query
    searches: Mapping[str, Search]
    has_subqueries: bool = False
    is_wide: bool = False


class Planner(Generic[R]):
    """Plans the queries of one table. Threads may share it. Without `has_points`, single keys are ranges too."""

    def __init__(self, layout: Layout, types: FieldTypes[R], *, has_points: bool = True) -> None:
        self._has_points = has_points
        self._layout = layout
        self._types = types
        self._records = types.records
        self._is_text = layout.schema.is_text
        self._facts: dict[str | None, IndexFacts] = {None: IndexFacts()}
        for name, one in layout.schema.indexes.items():
            self._facts[name] = IndexFacts(self._held_by(one), repr((one.name, one.parts, one.is_unique, one.each)))
        self._paths: dict[Shape, AccessPath] = {}

    def _held_by(self, index: IndexSchema) -> frozenset[str]:
        """Return the fields whose values the entries of an index have exactly as the row has them."""
        keyed = [self._types.of(field) for field in (*index.fields, *self._layout.schema.key_fields)]
        kept = [one for one in keyed if KEPT_BY_KEYS.issuperset(one.classes or (object,)) and not one.is_rounded]
        # A release with another nested class writes entries without the members that its update keeps in the row.
        fields = self._records.fields
        covered = [name for name in index.covering if name in fields and not has_records(fields[name].hint)]
        return frozenset({*covered, *(one.subject.field for one in kept)}).difference([index.each])

    def plan(self, query: Query) -> Plan:
        """Plan a query. Raises RowError: unknown index, no suitable index, or too many ranges."""
        subqueries = subqueries_of(query.conditions)
        if not subqueries:
            return self._best(query)
        # The path does not depend on the values, so a query that has none is refused before anything is read.
        plan = self._with_results(query, dict.fromkeys(subqueries, ()))
        plan.pending = Pending(subqueries, functools.partial(self._with_results, query), query.changes_rows)
        return plan

    def _with_results(self, query: Query, results: Results) -> Plan:
        conditions = tuple([bound(condition, results) for condition in query.conditions])
        return self._best(query._replace(conditions=conditions), has_subqueries=True)

    def _best(self, query: Query, *, has_subqueries: bool = False) -> Plan:
        # With text keys, each field of a key has a single class.
        searches = searches_of(query.conditions, self._types, trusts_types=self._is_text)
        request = _Request(query, searches, has_subqueries)
        try:
            return self._within_limit(request)
        except _TooManyRanges:
            pass
        try:
            return self._within_limit(request._replace(is_wide=True))
        except _TooManyRanges as error:
            raise RowError(str(error), table=error.table) from None

    def _within_limit(self, request: _Request) -> Plan:
        try:
            return self._plan(request, self._shape(request.query, request.searches))
        except _TooManyRanges as error:
            # An index must not make a query fail that works without it, so the field becomes a filter.
            try:
                return self._within_limit(request._replace(searches={**request.searches, error.field: FILTER}))
            except RowError as as_filter:
                text = f"{error}: pass fewer values. As a filter: {as_filter}"
                raise _TooManyRanges(text, table=error.table) from None

    def plans_for_cursor(self, query: Query, best: Plan) -> Iterator[Plan]:
        """Yield the plans that the first page of a query may have had, the most likely one first."""
        for plan in _with_fewer_indexes(best):
            yield plan
            if narrower := plan.narrower():
                yield narrower
        if query.is_select or best.has_subqueries:
            return
        if self._has_points:
            # Earlier versions turned a long list of keys into a filter, and preferred an index with more conditions.
            earlier_planner = Planner(self._layout, self._types, has_points=False)
            with contextlib.suppress(RowError):
                yield from earlier_planner.plans_for_cursor(query, earlier_planner.plan(query))
        # Earlier versions searched a number only in its own class, and used indexes that lack the rows with None.
        searches = searches_of(query.conditions, self._types, trusts_types=True)
        shape = self._shape(query, searches)
        with contextlib.suppress(RowError):
            earlier = self._plan(
                _Request(query, searches), shape if query.order else shape._replace(may_be_none=_NOTHING)
            )
            yield from _with_fewer_indexes(earlier)

    def _shape(self, query: Query, searches: Mapping[str, Search]) -> Shape:
        kinds: list[tuple[str, Kind]] = [(field, search.kind) for field, search in searches.items()]
        may_be_none = self._may_be_none(searches) if self._is_text else _NOTHING
        return Shape(
            tuple(kinds),
            query.order,
            query.named,
            query.scan,
            _NOTHING,
            may_be_none,
            query.is_select,
            query.breaks_ties,
            query.max_sorted is not None,
            query.is_select and query.where is not None,
            query.anchor,
        )

    def _may_be_none(self, searches: Mapping[str, Search]) -> frozenset[str]:
        types = self._types
        indexed = [field for index in self._layout.schema.indexes.values() for field in index.fields]
        optional = {field for field in (*self._records.fields, *indexed) if types.of(field).allows_none}
        # A row without elements has no entry either, but it also meets no condition on elements.
        optional -= types.by_element
        return frozenset(field for field in optional if field not in searches or searches[field].finds_none())

    def _plan(self, request: _Request, shape: Shape) -> Plan:
        path = self._paths.get(shape) or self._choose(shape)
        plan = self._along(request, path)
        if shape.named is None and path.index is not None:
            plan.fallback = functools.partial(self._without, request, shape, path.index.name)
        if path.narrower is not None:
            plan.narrower = functools.partial(self._narrower, request, path.narrower)
        return plan

    def _narrower(self, request: _Request, path: AccessPath) -> Plan | None:
        try:
            return dataclasses.replace(self._along(request, path), is_narrower=True)
        except RowError:
            return None

    def _along(self, request: _Request, path: AccessPath) -> Plan:
        query = request.query
        name = None if path.index is None else path.index.name
        served: list[Search] = []
        filters = dict.fromkeys(query.conditions)
        for part in path.parts[: path.served]:
            served.append(search := request.searches[part.field])
            for condition in search.replaces:
                filters.pop(condition, None)

        ranges, points = self._ranges(request, path, served)
        is_reversed = query.reverse != path.is_backward
        spans = [self._spans(name, one, points) for one in sorted(ranges, reverse=is_reversed)]
        plan = Plan(
            self._layout, path.index, spans, list(filters), is_reversed, self._facts[name], {}, query.conditions, points
        )
        plan.merged, plan.ties, plan.has_subqueries = path.merged, path.ties, request.has_subqueries
        plan.has_repeats = _has_repeats(path, served)
        if path.merged and ranges:
            self._merge(request, path, plan, ranges)
        if len(ranges) > 1 and self._may_bridge(path) and not is_reversed:
            plan.density = path.density
        if path.needs_sort:
            plan.sort = query.order
        if len(ranges) <= MAX_RANGES:
            plan.point_shards = self._layout.schema.shards or 1
        return plan

    def _may_bridge(self, path: AccessPath) -> bool:
        has_small_entries = path.index is not None and not path.index.covering
        return has_small_entries and not (path.ends_in_range or path.merged or self._layout.schema.shards)

    def _merge(self, request: _Request, path: AccessPath, plan: Plan, ranges: Mapping[Range, int]) -> None:
        """Make one group of the ranges of a plan."""
        # With a subquery, a cursor may stand in another range even if only one is left.
        if len(ranges) == 1 and not request.has_subqueries:
            return
        is_limited = not request.is_wide and not request.query.is_select
        if is_limited and len(plan.points) < len(ranges) and sum(map(len, plan.spans)) > MAX_SHARDS:
            raise self._too_many(path, f"would merge more than {MAX_SHARDS} ranges of shards for order_by")
        plan.spans = [list(itertools.chain(*plan.spans))]
        plan.ignored = {low: ranges[low, high] for low, high in sorted(ranges)}

    def _spans(self, index: str | None, one: Range, points: frozenset[bytes]) -> list[Span]:
        return [self._layout.point(index, *one)] if one[0] in points else self._layout.spans(index, *one)

    def _choose(self, shape: Shape) -> AccessPath:
        if len(self._paths) >= MAX_SHAPES:
            self._paths.clear()
        path = PathChoice(self._layout, self._records, shape).best(prefers_keys=self._has_points)
        self._paths[shape] = path
        return path

    def _without(self, request: _Request, shape: Shape, name: str) -> Plan | None:
        try:
            return self._plan(request, shape._replace(left_out=shape.left_out | {name}))
        except RowError:
            return None

    def _ranges(
        self, request: _Request, path: AccessPath, served: list[Search]
    ) -> tuple[dict[Range, int], frozenset[bytes]]:
        """Return the ranges of some searches, each with the length of its merged values, and `Plan.points`."""
        layout, index = self._layout, path.index
        lists = [search.values for search in (served[:-1] if path.ends_in_range else served)]
        has_points = self._has_points and path.finds_single_keys
        if has_points and len(lists) > 1:
            self._limit_combinations(path, lists)
        most = _most_ranges(request, lists)
        ranges: dict[Range, int] = {}
        points: set[bytes] = set()
        for count, values in enumerate(itertools.product(*lists)):
            if self._is_text and None in values:
                continue  # None has no text, so no key has it
            if path.ends_in_range:
                found = self._last_ranges(request.query, path, values, served[-1])
            else:
                found = [layout.equals(index, values)]
            # Any number of rows may have None in a unique index.
            if has_points and (index is None or None not in values):
                points.add(found[0][0])
            elif (count >= most and not has_points) or len(ranges) - len(points) + len(found) > most:
                raise self._too_many(path, f"would need more than {most} ranges for this query")
            merged = values[: path.merged]
            ignored = len(layout.equals(index, merged)[0]) if merged else 0
            for one in found:
                ranges[one] = ignored
        return ranges, frozenset(points)

    def _limit_combinations(self, path: AccessPath, lists: Sequence[Sequence[object]]) -> None:
        sizes = list(map(len, lists))
        if math.prod(sizes) > max(MAX_COMBINATIONS, *sizes):
            raise self._too_many(path, f"would need more than {MAX_COMBINATIONS} keys for these lists of values")

    def _too_many(self, path: AccessPath, text: str) -> _TooManyRanges:
        error = self._records.error(text)
        return _TooManyRanges(str(error), table=error.table, field=path.parts[path.served - 1].field)

    def _last_ranges(self, query: Query, path: AccessPath, before: tuple[object, ...], search: Search) -> list[Range]:
        assert search.within is not None
        loose = self._types.searched(path.parts[len(before)].field) if search.is_loose else None
        # The range has no entries of other classes, so no row would show that a bound has the wrong class.
        if loose is not None and loose.subject.is_untyped and search.kind == "range":
            text = "is a property without a return type: add one, so that the bounds of a range can be checked"
            strict = query.is_select or query.is_strict
            report(Hazard.UNTYPED_RANGE, loose.subject.error(text), strict=strict, category=QueryWarning)
        return PartRanges(self._layout, path.index, before, loose).of(search.within)


def _most_ranges(request: _Request, lists: Sequence[Sequence[object]]) -> int:
    longest = max(map(len, lists), default=0)
    if request.is_wide:
        return max(MAX_COMBINATIONS, longest)
    if request.query.is_select:
        return max(MAX_RANGES, longest)
    # The earlier calls prefer a filter even for one long list, which keeps their order and their cursors.
    return MAX_RANGES


def _has_repeats(path: AccessPath, served: Sequence[Search]) -> bool:
    if path.index is None or path.index.each is None:
        return False
    at = path.index.fields.index(path.index.each)
    return at >= len(served) or served[at].kind != "value"


def _with_fewer_indexes(plan: Plan | None) -> Iterator[Plan]:
    """Yield a plan, and those that it replaces once its index is built."""
    while plan is not None:
        yield plan
        plan = plan.fallback()
