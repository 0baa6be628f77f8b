"""Bind conditions: replace subqueries by their results, and tell each `Has` the table of its query. No I/O."""

from __future__ import annotations

import dataclasses
from abc import abstractmethod
from collections.abc import Callable, Collection
from typing import Any, cast

from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.leaves import Leaf, OneOf, one_of
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import WITH_PARTS, InQuery, Results, Row, RowIn, Use, leaves_of


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Bound(OneOf):
    """An `InQuery` with its values."""

    origin: InQuery

    def __repr__(self) -> str:
        return repr(self.origin)


class Relation(Condition):
    """A condition that becomes an `InQuery` once it is known which table it is about."""

    __slots__ = ()

    @abstractmethod
    def _on_rows_of(self, outer: Any) -> Condition:
        """Return the condition on the rows of a `Select`."""


def with_results(query: Query, results: Results) -> Query:
    """Return a query in which the subqueries in `results` are replaced by their values."""
    conditions: list[Condition] = []
    for condition in query.conditions:
        condition = bound(condition, results, query.is_negated)
        conditions += condition.parts if isinstance(condition, AllOf) else (condition,)
    return query._replace(conditions=tuple(conditions), has_results=True)


def with_lists_joined(query: Query) -> Query:
    """Return a query in which `|` between lists of one field gives one list, also if a list came from a subquery."""
    return query._replace(conditions=tuple(map(_joined_lists, query.conditions)))


def _joined_lists(condition: Condition) -> Condition:
    parts = condition.parts if isinstance(condition, AnyOf) else ()
    lists = [part for part in parts if isinstance(part, OneOf)]
    origins = [part.origin for part in lists if isinstance(part, Bound)]
    if not origins or len(lists) < len(parts) or len({one.subject for one in lists}) > 1:
        return condition
    joined = one_of(lists[0].subject, [value for one in lists for value in one.values])
    return Bound(joined.subject, joined.values, origins[0])


def bound(condition: Condition, results: Results, is_negated: bool) -> Condition:
    """Return a condition in which the subqueries in `results` are replaced by their values."""

    def with_values(node: Condition, is_negated: bool) -> Condition:
        use = Use(cast("InQuery", node), is_negated)
        return _with_rows(use.condition, results[use]) if use in results else node

    return _replaced(condition, InQuery, with_values, is_negated)


def _with_rows(condition: InQuery, rows: Collection[Row]) -> Condition:
    lists = [one_of(subject, [row[at] for row in rows]) for at, subject in enumerate(condition.subjects())]
    parts = [Bound(one.subject, one.values, condition) for one in lists]
    if len(parts) == 1:
        return parts[0]
    # The lists let the planner choose an index, which then searches only the combinations that occur.
    return AllOf((*parts, RowIn(tuple(condition.subjects()), frozenset(rows), condition)))


def related_to(outer: object, condition: Condition) -> Condition:
    """Return a resolved condition in which each `Relation` is about the rows of a `Select`."""
    if not leaves_of([condition], Relation):  # type: ignore[type-abstract]  # the class only serves for `isinstance`
        return condition

    def placed(node: Condition, _: bool) -> Condition:
        return cast("Relation", node)._on_rows_of(outer)  # noqa: SLF001 (it is hidden only from users)

    return _replaced(condition, Relation, placed, False)


def on_terms(condition: Condition, terms: Collection[str]) -> Condition:
    """Return a condition for the planner, in which some nested and computed values are fields of their own."""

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
