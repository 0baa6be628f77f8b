"""Conditions whose values come from another query: `c.author.in_(follows.select(user=7).values("author"))`. No I/O.

Such a condition is *bound* to its values when the outer query begins. From then on it is a list like any other.

A None among the values never adds a row to the outermost query. So it is left out, except under a negation, where it
excludes the rows that have None. The negations around a subquery count for the subqueries within it too.
"""

from __future__ import annotations

import dataclasses
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation, spelled
from pytikv.model.queries.language.leaves import Leaf, OneOf, one_of
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query
from pytikv.model.records.values import ValueType

# ruff: noqa: SLF001 (the methods of `Subquery` are hidden only from the users of `Select`)

AS_LIST: Final = "in_(subquery.all(db)), but first take None out of the list, or it selects the rows that have None"
"""The advice for a place that cannot take a subquery."""
MAX_LEVELS: Final = 100
"""How deeply subqueries may be nested in each other."""

_WITH_PARTS: Final = (AllOf, AnyOf)


class Subquery:
    """What `in_` needs of a `Select`."""

    __slots__ = ()

    @abstractmethod
    def _as_subquery(self) -> Query:
        """Return the query. Raises WrongType unless it gives the values of one field."""

    @abstractmethod
    def _check_plan(self, query: Query) -> None:
        """Raise an error unless a form of that query can run."""

    @abstractmethod
    def _value_type(self) -> ValueType:
        """Return the type of that field."""

    @abstractmethod
    def _pieces(self) -> Sequence[str | Condition]:
        """Return the repr in the form of `Condition._pieces`."""

    @abstractmethod
    async def _read_values(self, txn: Any, query: Query) -> Sequence[object]:
        """Return these values for a form of the query."""


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class InQuery(Leaf):
    """The value is one of those that `source` will give."""

    kind: ValueType
    source: Subquery
    levels: int = 1
    """How deeply subqueries are nested, from this one inward."""

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        raise WrongType(f"the condition on {self.subject.field!r} has a subquery, which works only in a query")

    def _pieces(self) -> Sequence[str | Condition]:
        return [f"c.{self.subject.field}.in_(", *self.source._pieces(), ")"]

    def __repr__(self) -> str:
        return spelled(self._pieces())


def in_query(kind: ValueType, source: Subquery) -> InQuery:
    """Return the condition that a value is among those of a query. Raises an error if that query cannot run."""
    query = source._as_subquery()
    source._check_plan(query)
    # One from a pickle of version 0.3 has no `levels`.
    levels = 1 + max([getattr(use.condition, "levels", 1) for use in subqueries_of(query.conditions)], default=0)
    if levels > MAX_LEVELS:
        raise InvalidArgument(
            f"subqueries can be nested at most {MAX_LEVELS} deep: read the values of the inner one, and pass them as a "
            f"list: {AS_LIST}"
        )
    return InQuery(kind.subject, kind, source, levels)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Bound(OneOf):
    """An `InQuery` with its values."""

    origin: InQuery

    def __repr__(self) -> str:
        return repr(self.origin)


class Use(NamedTuple):
    """A subquery in its place. `is_negated`: an odd number of negations stands around it."""

    condition: InQuery
    is_negated: bool

    def may_have_none(self) -> bool:
        """Tell whether None can be one of the values."""
        kind, source = self.condition.kind, self.condition.source
        return self.is_negated and kind.allows_none and source._value_type().allows_none

    def inner(self) -> list[Use]:
        """Return the subqueries whose results this one needs."""
        return subqueries_of(self.condition.source._as_subquery().conditions, self.is_negated)

    async def read(self, txn: object, results: Results, changes_rows: bool) -> list[object]:
        """Return the values in the type of the field. `results` has those of `inner`. Raises RowError for a misfit."""
        kind, source = self.condition.kind, self.condition.source
        if self.is_negated and (inner := self.inner()):
            # The indexes of text keys lack None, which the data must not turn into an error some day.
            source._check_plan(self._query({use: [None] if use.may_have_none() else [] for use in inner}))
        values = await source._read_values(txn, self._query(results)._replace(changes_rows=changes_rows))
        keeps_none = self.is_negated and kind.allows_none
        return [kind.convert(value) for value in values if value is not None or keeps_none]

    def _query(self, results: Results) -> Query:
        query = self.condition.source._as_subquery()
        conditions = [bound(one, results, self.is_negated) for one in query.conditions]
        return query._replace(conditions=tuple(conditions), is_negated=self.is_negated)


Results = Mapping[Use, Sequence[object]]


def subqueries_of(conditions: Iterable[Condition], is_negated: bool = False) -> list[Use]:
    """Return the subqueries of some conditions, each once, without those within them."""
    found: dict[Use, None] = {}
    waiting = [(condition, is_negated) for condition in conditions]
    while waiting:
        node, is_negated = waiting.pop()
        if isinstance(node, InQuery):
            found[Use(node, is_negated)] = None
        elif isinstance(node, _WITH_PARTS):
            waiting += [(part, is_negated) for part in node.parts]
        elif isinstance(node, Negation):
            waiting.append((node.inner, not is_negated))
        elif isinstance(node, Nested):
            waiting.append((node.inner, is_negated))
    return list(found)


def innermost_first(uses: Iterable[Use]) -> list[Use]:
    """Return some subqueries and all those within them, each once, and each after the ones that it needs."""
    ordered: dict[Use, None] = {}
    waiting = list(uses)
    while waiting:
        missing = [use for use in waiting[-1].inner() if use not in ordered]
        if missing:
            waiting += missing
        else:
            ordered[waiting.pop()] = None
    return list(ordered)


def bound(condition: Condition, results: Results, is_negated: bool = False) -> Condition:
    """Return a condition with the results of its subqueries in their places."""
    if isinstance(condition, InQuery):
        listed = one_of(condition.subject, results[Use(condition, is_negated)])
        return Bound(condition.subject, listed.values, condition)
    if isinstance(condition, _WITH_PARTS):
        parts = [bound(part, results, is_negated) for part in condition.parts]
        return dataclasses.replace(condition, parts=tuple(parts))
    if isinstance(condition, Negation):
        return dataclasses.replace(condition, inner=bound(condition.inner, results, not is_negated))
    if isinstance(condition, Nested):
        return dataclasses.replace(condition, inner=bound(condition.inner, results, is_negated))
    return condition
