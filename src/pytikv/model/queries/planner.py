"""Turn a query into a plan: what to search (`searches`), by which key or index (`paths`), in which ranges. No I/O.

An index that is not built is left out (`Plan.fallback`), so queries go on as before when a release declares a better
one.

Without `order_by`, rows come in the order of their values in the key or index. With an index over elements each row
appears once, at its first matching entry.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Generic, TypeVar

from pytikv.model.errors import RowError
from pytikv.model.queries.columns import FieldTypes
from pytikv.model.queries.key_ranges import PartRanges
from pytikv.model.queries.keywords import QueryWarning
from pytikv.model.queries.paths import AccessPath, PathChoice, Shape
from pytikv.model.queries.plans import IndexFacts, Plan
from pytikv.model.queries.query import Query
from pytikv.model.queries.searches import FILTER, Kind, Search, searches_of
from pytikv.model.records.fields import has_records
from pytikv.model.records.scalars import SCALARS
from pytikv.model.storage.layout import Layout, Range, Span
from pytikv.model.storage.table_schema import MAX_SHARDS, IndexSchema

R = TypeVar("R")

MAX_RANGES: Final = 1024
"""The most ranges that a query scans. Single keys do not count."""
MAX_COMBINATIONS: Final = 65_536
"""The most single keys that several lists of values may give together. One list may have any length."""
MAX_SHAPES: Final = 256
"""The number of shapes of queries whose paths a table remembers."""
_KEPT_BY_KEYS: Final = frozenset({type(None), *(scalar.cls for scalar in SCALARS if scalar.is_kept_by_keys)})
_NOTHING: Final = frozenset[str]()


class _TooManyRanges(RowError):
    """`field` is the last one that the path searches."""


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
        if index.each is not None:
            return _NOTHING
        keyed = [self._types.of(field) for field in (*index.fields, *self._layout.schema.key_fields)]
        kept = [one for one in keyed if _KEPT_BY_KEYS.issuperset(one.classes or (object,)) and not one.is_rounded]
        # A release with another nested class writes entries without the members that its update keeps in the row.
        fields = self._records.fields
        covered = [name for name in index.covering if name in fields and not has_records(fields[name].hint)]
        return frozenset({*covered, *(one.subject.field for one in kept)})

    def plan(self, query: Query) -> Plan:
        """Plan a query. Raises RowError: unknown index, no suitable index, or too many ranges."""
        # With text keys, each field of a key has a single class.
        searches = searches_of(query.conditions, self._types, trusts_types=self._is_text)
        return self._within_limit(query, searches)

    def _within_limit(self, query: Query, searches: Mapping[str, Search]) -> Plan:
        try:
            return self._plan(query, self._shape(query, searches), searches)
        except _TooManyRanges as error:
            # An index must not make a query fail that works without it, so the field becomes a filter.
            try:
                return self._within_limit(query, {**searches, error.field: FILTER})
            except RowError as as_filter:
                raise RowError(f"{error}: pass fewer values. As a filter: {as_filter}", table=error.table) from None

    def plans_for_cursor(self, query: Query, best: Plan) -> Iterator[Plan]:
        """Yield the plans that the first page of a query may have had, the most likely one first."""
        yield from _with_fewer_indexes(best)
        if self._has_points:
            # Earlier versions turned a long list of keys into a filter, and preferred an index with more conditions.
            earlier_planner = Planner(self._layout, self._types, has_points=False)
            with contextlib.suppress(RowError):
                yield from earlier_planner.plans_for_cursor(query, earlier_planner.plan(query))
        # Earlier versions searched a number only in its own class, and used indexes that lack the rows with None.
        searches = searches_of(query.conditions, self._types, trusts_types=True)
        shape = self._shape(query, searches)
        with contextlib.suppress(RowError):
            earlier = self._plan(query, shape if query.order else shape._replace(may_be_none=_NOTHING), searches)
            yield from _with_fewer_indexes(earlier)

    def _shape(self, query: Query, searches: Mapping[str, Search]) -> Shape:
        kinds: list[tuple[str, Kind]] = [(field, search.kind) for field, search in searches.items()]
        may_be_none = self._may_be_none(searches) if self._is_text else _NOTHING
        return Shape(tuple(kinds), query.order, query.named, query.scan, _NOTHING, may_be_none)

    def _may_be_none(self, searches: Mapping[str, Search]) -> frozenset[str]:
        types = self._types
        indexed = [field for index in self._layout.schema.indexes.values() for field in index.fields]
        optional = {field for field in (*self._records.fields, *indexed) if types.of(field).allows_none}
        # A row without elements has no entry either, but it also meets no condition on elements.
        optional -= types.by_element
        return frozenset(field for field in optional if field not in searches or searches[field].finds_none())

    def _plan(self, query: Query, shape: Shape, searches: Mapping[str, Search]) -> Plan:
        path = self._paths.get(shape) or self._choose(shape)
        name = None if path.index is None else path.index.name
        served: list[Search] = []
        filters = dict.fromkeys(query.conditions)
        for part in path.parts[: path.served]:
            served.append(search := searches[part.field])
            for condition in search.replaces:
                filters.pop(condition, None)

        ranges, points = self._ranges(path, served)
        is_reversed = query.reverse != path.is_backward
        spans = [self._spans(name, one, points) for one in sorted(ranges, reverse=is_reversed)]
        ignored = {}
        if path.merged and len(ranges) > 1:
            if len(points) < len(ranges) and sum(map(len, spans)) > MAX_SHARDS:
                raise self._too_many(path, f"would merge more than {MAX_SHARDS} ranges of shards for order_by")
            spans = [list(itertools.chain(*spans))]
            ignored = {low: ranges[low, high] for low, high in sorted(ranges)}

        plan = Plan(path.index, spans, list(filters), is_reversed, self._facts[name], ignored, query.conditions)
        plan.points = points
        if len(ranges) <= MAX_RANGES:
            plan.point_shards = self._layout.schema.shards or 1
        if shape.named is None and name is not None:
            plan.fallback = functools.partial(self._without, query, shape, searches, name)
        return plan

    def _spans(self, index: str | None, one: Range, points: frozenset[bytes]) -> list[Span]:
        return [self._layout.point(index, *one)] if one[0] in points else self._layout.spans(index, *one)

    def _choose(self, shape: Shape) -> AccessPath:
        if len(self._paths) >= MAX_SHAPES:
            self._paths.clear()
        path = PathChoice(self._layout, self._records, shape).best(prefers_keys=self._has_points)
        self._paths[shape] = path
        return path

    def _without(self, query: Query, shape: Shape, searches: Mapping[str, Search], name: str) -> Plan | None:
        try:
            return self._plan(query, shape._replace(left_out=shape.left_out | {name}), searches)
        except RowError:
            return None

    def _ranges(self, path: AccessPath, served: list[Search]) -> tuple[dict[Range, int], frozenset[bytes]]:
        """Return the ranges of some searches, each with the length of its merged values, and `Plan.points`."""
        layout, index = self._layout, path.index
        lists = [search.values for search in (served[:-1] if path.ends_in_range else served)]
        has_points = self._has_points and path.finds_single_keys
        if has_points and len(lists) > 1:
            self._limit_combinations(path, lists)
        ranges: dict[Range, int] = {}
        points: set[bytes] = set()
        for count, values in enumerate(itertools.product(*lists)):
            if self._is_text and None in values:
                continue  # None has no text, so no key has it
            if path.ends_in_range:
                found = self._last_ranges(path, values, served[-1])
            else:
                found = [layout.equals(index, values)]
            # Any number of rows may have None in a unique index.
            if has_points and (index is None or None not in values):
                points.add(found[0][0])
            elif (count >= MAX_RANGES and not has_points) or len(ranges) - len(points) + len(found) > MAX_RANGES:
                raise self._too_many(path, f"would need more than {MAX_RANGES} ranges for this query")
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

    def _last_ranges(self, path: AccessPath, before: tuple[object, ...], search: Search) -> list[Range]:
        assert search.within is not None
        loose = self._types.searched(path.parts[len(before)].field) if search.is_loose else None
        # The range has no entries of other classes, so no row would show that a bound has the wrong class.
        if loose is not None and loose.subject.is_untyped and search.kind == "range":
            text = "is a property without a return type: add one, so that the bounds of a range can be checked"
            warnings.warn(str(loose.subject.error(text)), QueryWarning, stacklevel=1)
        return PartRanges(self._layout, path.index, before, loose).of(search.within)


def _with_fewer_indexes(plan: Plan | None) -> Iterator[Plan]:
    """Yield a plan, and those that it replaces once its index is built."""
    while plan is not None:
        yield plan
        plan = plan.fallback()
