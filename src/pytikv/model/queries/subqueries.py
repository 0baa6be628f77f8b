"""Conditions whose values come from another query: `c.author.in_(follows.select(user=7).values("author"))`. No I/O.

Such a condition is *bound* to its values when the outer query begins. From then on it is a list like any other.
"""

from __future__ import annotations

import dataclasses
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import WrongType
from pytikv.model.queries.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.leaves import Leaf, OneOf, one_of
from pytikv.model.queries.nested import Nested
from pytikv.model.records.values import ValueType

_WITH_PARTS: Final = (AllOf, AnyOf)
_WITH_INNER: Final = (Negation, Nested)


class Subquery:
    """What `in_` needs of a `Select`."""

    __slots__ = ()

    @abstractmethod
    def _check_as_subquery(self) -> None:
        """Raise an error unless the query can run, and gives the values of one field."""

    @abstractmethod
    def _value_type(self) -> ValueType:
        """Return the type of that field."""

    @abstractmethod
    async def _read_values(self, txn: Any) -> Sequence[object]:
        """Return these values."""


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class InQuery(Leaf):
    """The value is one of those that `source` will give."""

    kind: ValueType
    source: Subquery

    def __post_init__(self) -> None:
        self.source._check_as_subquery()  # noqa: SLF001 (it is hidden only from the users of `Select`)

    def may_have_none(self) -> bool:
        """Tell whether None can be one of the values."""
        return self.kind.allows_none and self.source._value_type().allows_none  # noqa: SLF001 (as above)

    async def read(self, txn: object) -> list[object]:
        """Return the values in the type of the field. Raises RowError if one does not fit."""
        values = await self.source._read_values(txn)  # noqa: SLF001 (as above)
        return [self.kind.convert(value) for value in values if value is not None or self.kind.allows_none]

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        raise WrongType(f"the condition on {self.subject.field!r} has a subquery, which works only in a query")

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.in_({self.source!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Bound(OneOf):
    """An `InQuery` with its values."""

    origin: InQuery

    def __repr__(self) -> str:
        return repr(self.origin)


Results = Mapping[InQuery, Sequence[object]]


def subqueries_of(conditions: Iterable[Condition]) -> list[InQuery]:
    """Return the subqueries of some conditions, each once."""
    found: dict[InQuery, None] = {}
    waiting = list(conditions)
    while waiting:
        node = waiting.pop()
        if isinstance(node, InQuery):
            found[node] = None
        elif isinstance(node, _WITH_PARTS):
            waiting += node.parts
        elif isinstance(node, _WITH_INNER):
            waiting.append(node.inner)
    return list(found)


def bound(condition: Condition, results: Results) -> Condition:
    """Return a condition with the results of its subqueries in their places."""
    if isinstance(condition, InQuery):
        listed = one_of(condition.subject, results[condition])
        return Bound(condition.subject, listed.values, condition)
    if isinstance(condition, _WITH_PARTS):
        return dataclasses.replace(condition, parts=tuple([bound(part, results) for part in condition.parts]))
    if isinstance(condition, _WITH_INNER):
        return dataclasses.replace(condition, inner=bound(condition.inner, results))
    return condition
