"""Turn the searches of a query into the key ranges of one access path, and leave the rest as filters. No I/O.

On one field, `&`, `|` and `~` become the intersection, union and complement of ranges. Those lists of ranges are
sorted, and their ranges are half-open, not empty and disjoint.
"""

import dataclasses
import itertools
import math
import operator
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.model.errors import RowError
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.leaves import Between, OneOf, StartsWith
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import Row, RowIn
from pytikv.model.queries.language.values import equal_numbers, wider_bounds
from pytikv.model.queries.planning.access_paths import AccessPath, Ties
from pytikv.model.queries.planning.plans import IndexFacts, QueryPlan, can_encode
from pytikv.model.queries.planning.positions import rank_of_value
from pytikv.model.queries.planning.searches import FILTER, PartialIndexes, Search
from pytikv.model.records.fields import has_records
from pytikv.model.records.scalars import SCALARS
from pytikv.model.records.values import ValueType
from pytikv.model.storage.key_encoding import Range
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import IndexSchema

MAX_RANGES: Final = 1024
"""If a path needs more ranges than this, a field becomes a filter if possible. Points do not count."""
MAX_COMBINATIONS: Final = 65_536
"""The most points or ranges that the product of several lists of values may give. One list may have any length."""
KEPT_BY_KEYS: Final = frozenset({type(None), *(scalar.cls for scalar in SCALARS if scalar.is_kept_by_keys)})
_NO_POINTS: Final = frozenset[bytes]()
_values_of: Final = operator.attrgetter("values")

_Lists = Sequence[Sequence[object]]
_Ranges = dict[Range, tuple[object, ...]]
"""Key ranges, each with the field values that all its keys begin with."""


class TooManyRanges(RowError):
    """An access path would need too many key ranges for a query. `field` is the last field that the path searches."""


class Request(NamedTuple):
    """The input for building a plan: a query and its searches. `is_wide` allows more than `MAX_RANGES` key ranges."""

    query: Query
    searches: Mapping[str, Search]
    probes_subqueries: bool = False
    left_out: frozenset[str] = frozenset()
    is_wide: bool = False


class PlanBuilder[R]:
    """Builds a `QueryPlan` from an access path and the values of a query, for one table."""

    def __init__(self, layout: Layout, types: FieldTypes[R]) -> None:
        self._layout = layout
        self._types = types
        self._records = types.records
        self._is_text = layout.schema.is_text
        self.partial = PartialIndexes(layout.schema, types.records)
        self.facts: dict[str | None, IndexFacts] = {None: IndexFacts()}
        for name, one in layout.schema.indexes.items():
            identity = repr((one.name, one.parts, one.is_unique, one.each))
            if one.condition is not None:
                # The index condition replaces filters, so it must take their place in the identity of a cursor.
                identity += ascii(one.condition)
            self.facts[name] = IndexFacts(self._held_by(one), identity)

    def _held_by(self, index: IndexSchema) -> frozenset[str]:
        """Return the fields that can be read from the entries of `index` with exactly the values that the row has."""
        keyed = [self._types.of(field) for field in (*index.fields, *self._layout.schema.key_fields)]
        kept = [one for one in keyed if KEPT_BY_KEYS.issuperset(one.classes or (object,)) and not one.is_rounded]
        # A release with another nested class writes entries without the members that its update keeps in the row.
        fields = self._records.fields
        covered = [name for name in index.covering if name in fields and not has_records(fields[name].hint)]
        return frozenset({*covered, *(one.subject.field for one in kept)}).difference([index.each])

    def along(self, request: Request, path: AccessPath) -> QueryPlan:
        """Return the plan that reads `path` for `request`. Raises RowError for too many ranges or a bad value."""
        query, searches, probes_subqueries, _, _ = request
        layout, index = self._layout, path.index
        name = None if index is None else index.name
        served = list(map(searches.__getitem__, path.searched))
        if path.has_one_value:
            # The usual query has one value for each field, so it needs no combinations and no limit on them.
            ranges, points = self._one_range(path, served)
        else:
            ranges, points = self._ranges(request, path, served)
        has_several = len(ranges) > 1

        # If the path gives the order backward, a reversed query reads it forward. `reverse` applies to the ties too.
        is_reversed = query.reverse != path.is_backward
        in_order = sorted(ranges, reverse=is_reversed) if has_several else ranges
        ties = path.ties
        if query.reverse and ties is not None:
            ties = ties._replace(reverse=not ties.reverse)
        plan = QueryPlan(
            layout,
            path,
            index,
            layout.groups_of(name, in_order, points),
            self._filters(query, name, served),
            is_reversed,
            self.facts[name],
            {},
            query.conditions,
            searches,
            points,
            path.merged,
            ties,
            probes_subqueries,
            query.has_results or probes_subqueries,
        )

        # An index over elements has several entries for a row, unless the query searches for exactly one element.
        if index is not None and index.each is not None:
            at = index.fields.index(index.each)
            plan.has_repeats = at >= len(served) or served[at].kind != "value"
        # If the order ignores the leading fields, the ranges of their values cannot be read one after the other.
        if path.merged and ranges:
            self._merge(path, plan, ranges)
        # Only a forward read joins neighboring ranges into one scan.
        if has_several and not is_reversed:
            plan.may_coalesce = self._may_coalesce(path)
        if path.needs_sort:
            plan.sort, plan.max_sorted = query.order, query.max_sorted
        elif plan.filters and query.breaks_ties:
            # The path gives the order, but may store equal numbers such as 1 and 1.0 apart. A sort needs no such help.
            plan.ties = ties_across_classes(plan) or plan.ties
        # This keeps the cursors of earlier versions valid; see `QueryPlan.point_shards`.
        if points and len(ranges) <= MAX_RANGES:
            plan.point_shards = layout.schema.shards or 1
        return plan

    def _filters(self, query: Query, index: str | None, served: Sequence[Search]) -> list[Condition]:
        """Return the conditions to check on each row, because neither `served` nor the index ensures them."""
        filters = dict.fromkeys(query.conditions)
        for search in served:
            for condition in search.replaces:
                filters.pop(condition, None)
        if index in self.partial.conditions:
            for condition in self.partial.guaranteed(index, filters):
                del filters[condition]
        return list(filters)

    def _one_range(self, path: AccessPath, served: Sequence[Search]) -> tuple[_Ranges, frozenset[bytes]]:
        """Return the key range of a path whose searched fields each have one value.

        The second result has the range's start if a point lookup can read the range, and is empty otherwise.
        """
        values: tuple[object, ...] = ()
        for search in served:
            values += (search.values[0],)
        ranges = {self._layout.encoding.equals(path.index, values): values}
        return ranges, self._points(path, ranges) if path.finds_single_keys else _NO_POINTS

    def _points(self, path: AccessPath, ranges: _Ranges) -> frozenset[bytes]:
        # Any number of rows may have None in a unique index.
        is_key = path.index is None
        return frozenset([start for (start, _), values in ranges.items() if is_key or None not in values])

    def _may_coalesce(self, path: AccessPath) -> bool:
        has_small_entries = path.index is not None and not path.index.covering
        return has_small_entries and not (path.ends_in_range or path.merged or self._layout.schema.shards)

    def _merge(self, path: AccessPath, plan: QueryPlan, ranges: _Ranges) -> None:
        """Put all ranges of `plan` into one group, so that they are merged into the query's order."""
        # With a subquery, a cursor may point into a range that no longer exists, so even one range counts as merged.
        if len(ranges) == 1 and not plan.has_subqueries:
            return
        plan.spans = [list(itertools.chain(*plan.spans))]
        ascending = sorted(ranges)
        merged = self._layout.encoding.equal_ranges(path.index, [ranges[one][: path.merged] for one in ascending])
        plan.ignored = {start: len(ignored) for (start, _), (ignored, _) in zip(ascending, merged, strict=True)}

    def _ranges(self, request: Request, path: AccessPath, served: list[Search]) -> tuple[_Ranges, frozenset[bytes]]:
        """Return the key ranges of `path` for the searches `served`, and the starts of those that hold a single key."""
        lists = list(map(_values_of, served[:-1] if path.ends_in_range else served))
        if self._is_text:
            # A text key cannot encode None, so no entry has it.
            lists = [[value for value in values if value is not None] for values in lists]
        places, rows = self._listed_together(request.query, path, lists)
        sizes = [len(rows), *[len(values) for at, values in enumerate(lists) if at not in places]]
        most = _most_ranges(request, max(sizes))
        has_points = path.finds_single_keys
        if has_points:
            self._limit_combinations(path, sizes)
        else:
            self._limit_ranges(path, math.prod(sizes), most)
        combinations = _combinations(lists, places, rows)

        if path.ends_in_range:
            ranges: _Ranges = {}
            for values in combinations:
                ranges |= dict.fromkeys(self._last_ranges(path, values, served[-1]), values)
                self._limit_ranges(path, len(ranges), most)
            return ranges, _NO_POINTS
        ranges = dict(zip(self._layout.encoding.equal_ranges(path.index, combinations), combinations, strict=True))
        if not has_points:
            return ranges, _NO_POINTS
        points = self._points(path, ranges)
        self._limit_ranges(path, len(ranges) - len(points), most)
        return ranges, points

    def _listed_together(self, query: Query, path: AccessPath, lists: _Lists) -> tuple[Sequence[int], Sequence[Row]]:
        """Find the searched fields whose values come together from one multi-column subquery.

        Return their positions in `lists`, and the combinations of values that the subquery has returned.
        """
        for condition in query.conditions:
            if not isinstance(condition, RowIn):
                continue
            # A loose field is searched for other values than those in the rows.
            columns = {one.field: at for at, one in enumerate(condition.fields) if not self._is_loose(one.field)}
            places = [at for at in range(len(lists)) if path.parts[at].field in columns]
            if len(places) > 1:
                picked = tuple([columns[path.parts[at].field] for at in places])
                return places, condition.combinations(picked, [lists[at] for at in places])
        return (), [()]

    def _is_loose(self, field: str) -> bool:
        return self._types.searched(field).is_loose

    def _limit_ranges(self, path: AccessPath, count: int, most: int) -> None:
        if count > most:
            raise self._too_many(path, f"would need more than {most} ranges for this query")

    def _limit_combinations(self, path: AccessPath, sizes: Sequence[int]) -> None:
        if math.prod(sizes) > max(MAX_COMBINATIONS, *sizes):
            raise self._too_many(path, f"would need more than {MAX_COMBINATIONS} keys for these lists of values")

    def _too_many(self, path: AccessPath, text: str) -> TooManyRanges:
        error = self._records.error(text)
        return TooManyRanges(str(error), table=error.table, field=path.parts[path.served - 1].field)

    def _last_ranges(self, path: AccessPath, before: tuple[object, ...], search: Search) -> list[Range]:
        assert search.within is not None
        loose = self._types.searched(path.parts[len(before)].field) if search.is_loose else None
        # The range has no entries of other classes, so no row would show that a bound has the wrong class.
        if loose is not None and loose.subject.is_untyped and search.kind == "range":
            text = "is a property without a return type: add one, so that the bounds of a range can be checked"
            raise loose.subject.error(text)
        return PartRanges(self._layout, path.index, before, loose).of(search.within)


def _combinations(lists: _Lists, places: Sequence[int], rows: Sequence[Row]) -> list[Row]:
    """Return all combinations of one value from each of `lists`. The lists at the indexes `places` vary together.

    Their values come from `rows`. For example, the lists `[1, 2], [3, 4], [5]` with `places=[0, 1]` and `rows=[(1, 3),
    (2, 4)]` give `(1, 3, 5)` and `(2, 4, 5)`.
    """
    found: list[Row] = []
    factors = list(lists)
    for row in rows:
        for at, value in zip(places, row, strict=True):
            factors[at] = (value,)
        found += itertools.product(*factors)
    return found


def _most_ranges(request: Request, longest: int) -> int:
    if request.is_wide:
        return max(MAX_COMBINATIONS, longest)
    return max(MAX_RANGES, longest)


def _union(ranges: Iterable[Range]) -> list[Range]:
    found: list[Range] = []
    for start, end in sorted(ranges):
        if found and start <= found[-1][1]:
            found[-1] = (found[-1][0], max(end, found[-1][1]))
        elif start < end:
            found.append((start, end))
    return found


def _complement(ranges: Sequence[Range], whole: Range) -> list[Range]:
    borders = [whole[0], *(border for one in ranges for border in one), whole[1]]
    return [(start, end) for start, end in zip(borders[::2], borders[1::2], strict=True) if start < end]


def _intersection(parts: Sequence[Sequence[Range]]) -> list[Range]:
    # The ranges of one part are disjoint, so a key is in all n parts if n more ranges have begun than ended before it.
    starts = sorted([start for part in parts for start, _ in part])
    ends = sorted([end for part in parts for _, end in part])
    return [(start, end) for start, end in zip(starts[len(parts) - 1 :], ends, strict=False) if start < end]


@dataclasses.dataclass(slots=True)
class PartRanges:
    """Computes the key ranges for a condition on one index field, given fixed values `_before` of the earlier fields.

    `_loose` is the field's type if its values may have several classes. The ranges may then include keys that do not
    match.
    """

    _layout: Layout
    _index: IndexSchema | None
    _before: Sequence[object]
    _loose: ValueType | None

    def of(self, condition: Condition) -> list[Range]:
        """Return the key ranges that meet `condition`. Raises RowError for a value that cannot be encoded in a key."""
        match condition:
            case Between():
                return self._between(condition)
            case OneOf():
                return _union(self._equal(key) for value in condition.values for key in self._keys(value))
            case StartsWith():
                return _union([self._layout.encoding.beginning(self._index, self._before, condition.text)])
            case AllOf():
                return _intersection(list(map(self.of, condition.parts)))
            case AnyOf():
                return _union(one for part in condition.parts for one in self.of(part))
            case Negation():
                return _complement(self.of(condition.inner), self._half_open(None, None))
            case _:
                raise AssertionError(f"{condition!r} is only a filter")

    def _keys(self, value: object) -> Sequence[object]:
        if value is None and self._layout.schema.is_text:
            return ()  # such an index is used only if no row that it lacks meets the condition
        return (value,) if self._loose is None else equal_numbers(value, self._loose)

    def _equal(self, value: object) -> Range:
        return self._layout.encoding.equals(self._index, [*self._before, value])

    def _half_open(self, low: object, high: object) -> Range:
        return self._layout.encoding.between(self._index, self._before, low, high)

    def _between(self, wanted: Between) -> list[Range]:
        if self._loose is None or wanted.constant():
            return self._bounded(wanted.low, wanted.high, wanted.includes_low, wanted.includes_high)
        # Keys are sorted by class first, so an open end must stop at the end of the bound's class.
        found: list[Range] = []
        for sample, low, high in wider_bounds(wanted.low, wanted.high, self._loose):
            of_class = self._layout.encoding.of_class(self._index, self._before, sample)
            found += _intersection([[of_class], self._bounded(low, high, includes_low=True, includes_high=True)])
        return _union(found)

    def _bounded(self, low: object, high: object, includes_low: bool, includes_high: bool) -> list[Range]:
        start, end = self._half_open(low, high)
        found = [(start, end)] if start < end else []
        if high is not None and includes_high:
            found = _union([*found, self._equal(high)])
        if low is not None and not includes_low:
            found = _intersection([found, _complement([self._equal(low)], self._half_open(None, None))])
        return found


# --- one number in several classes ------------------------------------------------------------------------------------


def ties_across_classes(plan: QueryPlan) -> Ties | None:
    """Return how to sort equal rows by key although an index stores 1, 1.0 and True apart, or None.

        index on (day, value), then the key     mon 1 #4   mon 1 #9   mon 1.0 #2   tue 1 #3
        select(value=1).order_by("day")         mon 1.0 #2   mon 1 #4   mon 1 #9   tue 1 #3

    `running.ties` sorts each day's entries by key. If a day has many entries, it merges one range per class instead.
    The result is None if `plan` searches no such number, or if its entries cannot be sorted in this way.
    """
    index = plan.index
    # The bytes behind the number must identify a row, and that row must have a single entry.
    if index is None or index.is_unique or index.each or plan.layout.schema.is_text:
        return None
    later = enumerate(index.fields[plan.merged :], plan.merged)
    numbers = [at for at, field in later if plan.searches.get(field, FILTER).kind == "number"]
    if len(numbers) != 1:
        return None

    ties = plan.ties or Ties(numbers[0], plan.reverse)
    skipped = index.parts[ties.parts : numbers[0] + 1]
    fixed = plan.fixed_among(skipped)
    if not skipped or len(fixed) < len(skipped) or not all(map(can_encode, fixed.values())):
        return None
    return ties._replace(skipped=len(skipped))


def skipped_forms(plan: QueryPlan, ties: Ties) -> set[bytes]:
    """Return all encodings of the key parts that `ties` skips: 1, 1.0 and True each have their own."""
    assert plan.index is not None
    parts = plan.index.parts[ties.parts : ties.parts + ties.skipped]
    forms = [[rank_of_value(part, value) for value in plan.searches[part.field].values] for part in parts]
    return {b"".join(pieces) for pieces in itertools.product(*forms)}
