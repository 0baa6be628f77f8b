"""Conditions whose values come from another query: `c.author.in_(follows.select(user=7).values("author"))`. No I/O.

A subquery is either *read whole*, or *probed* for the values that some rows of the outer query have. Either way the
condition is then *bound* to the result, and works like `in_` with a list.

A None among the values never adds a row to the outermost query. So it is left out, except under a negation, where it
excludes the rows that have None. The negations around a subquery also apply to the subqueries within it.
"""

import dataclasses
import itertools
import operator
from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, cast

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import RowError
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation, Read, spelled
from pytikv.model.queries.language.field_comparisons import FieldComparison
from pytikv.model.queries.language.leaves import PLAIN, Leaf, OneOf, one_of
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query
from pytikv.model.records.values import Subject, ValueType, comparable

# ruff: noqa: SLF001 (the methods of `Subquery` are hidden only from the users of `Select`)


AS_LIST: Final = "in_(subquery.all(db)), but first take None out of the list, or it selects the rows that have None"
"""The advice in error messages for a method that cannot take a subquery."""
MAX_LEVELS: Final = 100
"""How deeply subqueries may be nested in each other."""
_MAX_PROBED_LEVELS: Final = 8
"""Deeper subqueries are always read whole, because probing recurses into each inner subquery."""

WITH_PARTS: Final = (AllOf, AnyOf)

Row = tuple[object, ...]
"""The values that one row has in the fields of a subquery."""


class Subquery:
    """The interface through which a condition uses a `Select` as its subquery."""

    __slots__ = ()

    @abstractmethod
    def _as_subquery(self) -> Query:
        """Return the `Query`. Raises WrongType unless it returns the values of fields."""

    @abstractmethod
    def _check_plan(self, query: Query) -> Sequence[Condition]:
        """Plan `query` on the subquery's table, and return the plan's filters. Raises RowError if it cannot run."""

    @abstractmethod
    def _value_types(self) -> Sequence[ValueType]:
        """Return the types of the fields that the subquery returns."""

    @abstractmethod
    def _pieces(self) -> Sequence[str | Condition]:
        """Return the repr as a list of strings and conditions, so that it can be built without recursion."""

    @abstractmethod
    async def _read_rows(self, reads: Any, query: Query) -> Sequence[Row]:
        """Run `query` on the subquery's table, and return a tuple of field values for each row."""

    @abstractmethod
    def _count_single_keys(self, query: Query) -> int:
        """Return how many point lookups, by key or unique value, the plan of `query` makes."""


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class InQuery(Leaf):
    """The field's value is among the results of the subquery `source`."""

    kind: ValueType
    source: Subquery
    levels: int = 1
    """How deeply subqueries are nested, from this one inward."""
    more: tuple[ValueType, ...] = ()
    """The types of the second and later fields, if the condition follows a reference with several fields."""
    can_read: bool = True
    can_probe: bool = False
    is_relation: bool = False
    """Whether the condition was made from a `Has`."""

    @property
    def kinds(self) -> tuple[ValueType, ...]:
        """The types of all outer fields that are compared with the subquery's result."""
        return (self.kind, *self.more)

    def subjects(self) -> Iterable[Subject]:
        return [kind.subject for kind in self.kinds]

    def converted(self, rows: Sequence[Row]) -> list[Row]:
        """Convert the subquery's `rows` to the types of the outer fields. Raises RowError."""
        # The two sides of a reference have the same keys, even if only one is an enum, or lacks some members.
        converters = [comparable if self.is_relation else kind.convert for kind in self.kinds]
        columns: list[Iterable[object]] = list(zip(*rows, strict=True))
        for at, other in enumerate(self.source._value_types() if rows else ()):
            # The subquery returns what its records hold, such as a wrapper, which the outer field does not know.
            if other.holder is not None:
                columns[at] = map(comparable, columns[at])
        return list(zip(*map(map, converters, columns), strict=True))

    def accepts(self, value: object) -> bool:
        raise WrongType(f"the condition on {self.subject.field!r} has a subquery, which works only in a query")

    def _pieces(self) -> Sequence[str | Condition]:
        columns = ", ".join(f"c.{subject.field}" for subject in self.subjects())
        return [f"({columns}).in_(" if self.more else f"{columns}.in_(", *self.source._pieces(), ")"]

    def __repr__(self) -> str:
        return spelled(self._pieces())


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class RowIn(Condition):
    """The tuple of `fields` equals one of `rows`, which are results of the subquery `origin`."""

    fields: tuple[Subject, ...]
    rows: frozenset[Row]
    origin: InQuery
    _indexes: dict[object, dict[Row, set[Row]]] = dataclasses.field(default_factory=dict[Any, Any])

    def combinations(self, columns: tuple[int, ...], lists: Sequence[Sequence[object]]) -> list[Row]:
        """Return the distinct combinations of values that the subquery's rows have at the indexes `columns`.

        `lists` has the allowed values for each of these columns. Other combinations are left out.
        """
        # A query for children calls this once for each parent, so the rows are indexed by the single-valued columns.
        fixed = tuple([at for at, values in enumerate(lists) if len(values) == 1])
        if (columns, fixed) not in self._indexes:
            index: dict[Row, set[Row]] = {}
            for row in map(operator.itemgetter(*columns), self.rows):
                index.setdefault(tuple([row[at] for at in fixed]), set()).add(row)
            self._indexes[columns, fixed] = index
        rows = self._indexes[columns, fixed].get(tuple([lists[at][0] for at in fixed]), set())
        allowed = [set(values) for values in lists]
        return [row for row in rows if all(map(operator.contains, allowed, row))]

    def matches(self, read: Read) -> bool:
        return tuple([comparable(read(subject.field)) for subject in self.fields]) in self.rows

    def subjects(self) -> Iterable[Subject]:
        return self.fields

    def __repr__(self) -> str:
        return repr(self.origin)


def in_query(
    kinds: Sequence[ValueType], source: Subquery, *, is_nested: bool = False, may_only_probe: bool = False
) -> InQuery:
    """Return the condition that the fields with the types `kinds` equal a row of the subquery `source`.

    Raises RowError if the subquery cannot run by itself, unless `may_only_probe` is set and it can be probed.
    """
    query = source._as_subquery()
    _refuse_correlation(query)
    levels = 1 + max([use.condition.levels for use in subqueries_of(query.conditions)], default=0)
    if levels > MAX_LEVELS:
        raise InvalidArgument(
            f"subqueries can be nested at most {MAX_LEVELS} deep: read the values of the inner one, and pass them as a "
            f"list: {AS_LIST}"
        )
    condition = InQuery(kinds[0].subject, kinds[0], source, levels, tuple(kinds[1:]), is_relation=may_only_probe)
    can_probe = not is_nested and levels <= _MAX_PROBED_LEVELS and _can_probe(condition)
    try:
        source._check_plan(query)
    except RowError:
        if not (may_only_probe and can_probe):
            raise
        return dataclasses.replace(condition, can_read=False, can_probe=True)
    return dataclasses.replace(condition, can_probe=can_probe)


def _refuse_correlation(query: Query) -> None:
    """Raise RowError if a subquery compares a field with itself, which is probably meant as a correlated subquery."""
    for comparison, _ in leaves_of(query.conditions, FieldComparison):
        if comparison.left.term == comparison.right.term:
            raise comparison.left.root.error(
                f"is compared with itself in {comparison!r}, because a subquery cannot see the outer row: read both "
                "rows with with_related or with_children, and compare them in Python"
            )


def _can_probe(condition: InQuery) -> bool:
    """Return True if the subquery can be probed: its key or an index must search the fields that it returns."""
    source = condition.source
    if source._as_subquery().is_sliced:
        return False
    for own, other in zip(condition.kinds, source._value_types(), strict=True):
        # Reading converts the subquery's values to the outer type. Probing converts the other way, which is sure to
        # give the same rows only if the types are equal.
        if own.is_loose or other.is_loose or own.key_classes != other.key_classes or own.may_round(other):
            return False
    use = SubqueryUse(condition, is_negated=True)
    probe = use.probe(use.query(), [(None,)] if use.may_have_none() else [])
    try:
        filters = source._check_plan(probe)
    except RowError:
        return False
    return not any(one in filters for one in probe.conditions[: len(condition.kinds)])


class SubqueryUse(NamedTuple):
    """One occurrence of a subquery in a query. `is_negated` says that an odd number of `~` enclose it."""

    condition: InQuery
    is_negated: bool

    def may_have_none(self) -> bool:
        """Return True if a None in the subquery's result can affect the outer query.

        That is so only under a negation, and for a single field that is optional in both tables.
        """
        condition = self.condition
        if not self.is_negated or condition.more:
            return False
        return condition.kind.allows_none and condition.source._value_types()[0].allows_none

    def query(self) -> Query:
        """Return the subquery's `Query`, marked with whether it is negated."""
        return self.condition.source._as_subquery()._replace(is_negated=self.is_negated)

    def inner(self) -> list[SubqueryUse]:
        """Return the subqueries directly within this one that can be read whole."""
        return readable_in(self.query())

    def prerequisites(self) -> list[SubqueryUse]:
        """Return the inner subqueries that cannot be probed, and so must be read before this one."""
        return [use for use in self.inner() if not use.condition.can_probe]

    def probe(self, query: Query, rows: Collection[Row]) -> Query:
        """Return the subquery `query`, restricted to look up only the outer query's values, `rows`."""
        subjects = tuple([kind.subject for kind in self.condition.source._value_types()])
        own: list[Condition] = [one_of(subject, [row[at] for row in rows]) for at, subject in enumerate(subjects)]
        if len(subjects) > 1 and len(rows) > 1:
            own.append(RowIn(subjects, frozenset(rows), self.condition))
        return query._replace(conditions=(*own, *query.conditions), correlated=query.fields or (), max_distinct=None)

    async def read(self, reads: object, query: Query) -> list[Row]:
        """Run `query` on the subquery's table, and convert its rows to the outer fields' types. Raises RowError."""
        kinds = self.condition.kinds
        rows = await self.condition.source._read_rows(reads, query)
        if not (self.is_negated and kinds[0].allows_none and len(kinds) == 1):
            rows = [row for row in rows if None not in row]
        return self.condition.converted(rows)

    def check(self, query: Query) -> None:
        """Raise RowError unless `query` can be planned on the subquery's table."""
        self.condition.source._check_plan(query)

    def count_single_keys(self, probe: Query) -> int:
        """Return how many point lookups a probe makes, or 0 if it reads only ranges."""
        return self.condition.source._count_single_keys(probe)


Results = Mapping[SubqueryUse, Collection[Row]]


def leaves_of[C: Condition](
    conditions: Iterable[Condition], cls: type[C], is_negated: bool = False
) -> list[tuple[C, bool]]:
    """Return all conditions of class `cls` within `conditions`, each with whether it is negated."""
    found: list[tuple[C, bool]] = []
    waiting = list(zip(conditions, itertools.repeat(is_negated)))
    while waiting:
        node, is_negated = waiting.pop()
        if isinstance(node, cls):
            found.append((node, is_negated))
        elif isinstance(node, WITH_PARTS):
            waiting += zip(node.parts, itertools.repeat(is_negated))
        elif isinstance(node, Negation):
            waiting.append((node.inner, not is_negated))
        elif isinstance(node, Nested):
            waiting.append((node.inner, is_negated))
    return found


def subqueries_of(conditions: Iterable[Condition], is_negated: bool = False) -> list[SubqueryUse]:
    """Return each subquery in `conditions` once, without descending into the subqueries."""
    found = leaves_of(conditions, InQuery, is_negated)
    return list(map(SubqueryUse._make, dict.fromkeys(found))) if found else []


def subqueries_in(query: Query) -> list[SubqueryUse]:
    """Return the direct subqueries of `query`, taking into account whether `query` itself is negated."""
    if PLAIN.issuperset(map(type, query.conditions)):
        return []
    return subqueries_of(query.conditions, query.is_negated)


def readable_in(query: Query) -> list[SubqueryUse]:
    """Return the direct subqueries of `query` that may be read whole. The others must be probed."""
    readable = [use for use in subqueries_in(query) if use.condition.can_read]
    return [use for use in readable if not (query.probes_subqueries and use.condition.can_probe)]


def innermost_first(
    uses: Iterable[SubqueryUse], inner_of: Callable[[SubqueryUse], list[SubqueryUse]]
) -> list[SubqueryUse]:
    """Return `uses` and all subqueries that `inner_of` finds within them, with inner ones before outer ones."""
    ordered: dict[SubqueryUse, None] = {}
    waiting = list(uses)
    while waiting:
        missing = [use for use in inner_of(waiting[-1]) if use not in ordered]
        if missing:
            waiting += missing
        else:
            ordered[waiting.pop()] = None
    return list(ordered)


# --- binding: subqueries get their results, and each `Has` its table --------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class BoundSubquery(OneOf):
    """A subquery condition whose result is known, and which therefore works like `in_` with a list."""

    origin: InQuery

    def __repr__(self) -> str:
        return repr(self.origin)


class Relation(Condition):
    """A condition that is replaced when it is passed to the query of a table. A `Has` becomes an `InQuery`."""

    __slots__ = ()

    @abstractmethod
    def _on_rows_of(self, outer: Any) -> Condition:
        """Return the condition that this one means for the table of the `Select` `outer`."""


def with_results(query: Query, results: Results) -> Query:
    """Return a query in which the subqueries in `results` are replaced by their values."""
    conditions: list[Condition] = []
    for condition in query.conditions:
        condition = bound(condition, results, query.is_negated)
        conditions += condition.parts if isinstance(condition, AllOf) else (condition,)
    return query._replace(conditions=tuple(conditions), has_results=True)


def with_lists_joined(query: Query) -> Query:
    """Return `query` with each `c.x.in_(subquery) | c.x.in_(values)` merged into one list, for an index to search."""
    return query._replace(conditions=tuple(map(_joined_lists, query.conditions)))


def _joined_lists(condition: Condition) -> Condition:
    parts = condition.parts if isinstance(condition, AnyOf) else ()
    lists = [part for part in parts if isinstance(part, OneOf)]
    origins = [part.origin for part in lists if isinstance(part, BoundSubquery)]
    if not origins or len(lists) < len(parts) or len({one.subject for one in lists}) > 1:
        return condition
    joined = one_of(lists[0].subject, [value for one in lists for value in one.values])
    return BoundSubquery(joined.subject, joined.values, origins[0])


def bound(condition: Condition, results: Results, is_negated: bool) -> Condition:
    """Return a condition in which the subqueries in `results` are replaced by their values."""

    def with_values(node: Condition, is_negated: bool) -> Condition:
        use = SubqueryUse(cast("InQuery", node), is_negated)
        return _with_rows(use.condition, results[use]) if use in results else node

    return _replaced(condition, InQuery, with_values, is_negated)


def _with_rows(condition: InQuery, rows: Collection[Row]) -> Condition:
    lists = [one_of(subject, [row[at] for row in rows]) for at, subject in enumerate(condition.subjects())]
    parts = [BoundSubquery(one.subject, one.values, condition) for one in lists]
    if len(parts) == 1:
        return parts[0]
    # The lists let the planner choose an index, which then searches only the combinations that occur.
    return AllOf((*parts, RowIn(tuple(condition.subjects()), frozenset(rows), condition)))


def related_to(outer: object, condition: Condition) -> Condition:
    """Return `condition` with each `Has` turned into a subquery for the table of the `Select` `outer`."""
    if not leaves_of([condition], Relation):  # type: ignore[type-abstract]  # the class only serves for `isinstance`
        return condition

    def placed(node: Condition, _: bool) -> Condition:
        return cast("Relation", node)._on_rows_of(outer)

    return _replaced(condition, Relation, placed, False)


def on_terms(condition: Condition, terms: Collection[str]) -> Condition:
    """Rewrite `condition` to treat the indexed `terms` as fields, so that the planner can search them."""

    def lifted(node: Condition, _: bool) -> Condition:
        assert isinstance(node, Nested)
        leaf, name = node.inner, node.path.term.text
        if name not in terms or not isinstance(leaf, Leaf) or isinstance(leaf, InQuery):
            return node
        return dataclasses.replace(leaf, subject=leaf.subject._replace(field=name))

    return _replaced(condition, Nested, lifted, False)


def _replaced(
    condition: Condition, cls: type, replace: Callable[[Condition, bool], Condition], is_negated: bool
) -> Condition:
    """Replace each inner condition of the class `cls`. `replace` gets that condition, and whether it is negated."""
    if isinstance(condition, cls):
        return replace(condition, is_negated)
    if isinstance(condition, WITH_PARTS):
        parts = [_replaced(part, cls, replace, is_negated) for part in condition.parts]
        return dataclasses.replace(condition, parts=tuple(parts))
    if isinstance(condition, Negation):
        return dataclasses.replace(condition, inner=_replaced(condition.inner, cls, replace, not is_negated))
    if isinstance(condition, Nested):
        return dataclasses.replace(condition, inner=_replaced(condition.inner, cls, replace, is_negated))
    return condition
