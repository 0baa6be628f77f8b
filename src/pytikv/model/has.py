"""`Has`: a condition on the parents or the children of a row."""

# ruff: noqa: SLF001 (it reads the parts of the queries that it connects)

from collections.abc import Iterable
from typing import Any, NoReturn

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.queries.language.conditions import Condition, Read
from pytikv.model.queries.language.subqueries import Relation, in_query
from pytikv.model.queries.related import Via, names_in, spelled_call
from pytikv.model.records.values import Subject
from pytikv.model.references.relations import reference_either_way
from pytikv.model.select import Select, as_select

__all__ = ["Has"]


class Has(Relation):
    """The condition that a row has a parent or a child in a query: `customers.select(Has(orders.select(paid=True)))`.

    It is SQL's EXISTS, and `~Has(...)` is NOT EXISTS. A row whose reference is None has no parent. The query needs no
    index for its own conditions, because the reference finds its rows.

    Args:
        related: A table, or a query of it without `limit` and `offset`. One of the two tables must name the other in
            `refs`.
        via: The field or fields of the reference, if several fit.
        is_parent: Whether `related` has the parents, or else the children. Only needed if a reference fits in both
            directions, as that of a table to itself does.
    """

    __slots__ = ("_is_parent", "_related", "_via")

    def __init__(self, related: object, *, via: Via = None, is_parent: bool | None = None) -> None:
        self._related = as_select("Has", related)
        self._via = via
        self._is_parent = is_parent
        if self._related._query.is_sliced:
            raise InvalidArgument(
                "Has tests whether any related row exists, so its query cannot have a limit or an offset"
            )

    def _on_rows_of(self, outer: Select[Any]) -> Condition:
        related = self._related
        tables = [(one._queries.rows.schema, one._relations) for one in (outer, related)]
        reference, is_parent = reference_either_way(*tables[0], *tables[1], names_in(self._via), self._is_parent)
        # The reference may name another release of the parent table, whose key has other names.
        own, others = outer._queries.rows.schema.key_fields, reference.fields
        if is_parent:
            own, others = reference.fields, related._queries.rows.schema.key_fields

        query = related._query._replace(fields=others, max_distinct=None)
        source = related._with_results(query, others[0])
        return in_query([outer._queries.types.of(field) for field in own], source, may_only_probe=True)

    def matches(self, read: Read) -> bool:
        self._refuse()

    def subjects(self) -> Iterable[Subject]:
        self._refuse()

    def _refuse(self) -> NoReturn:
        raise WrongType("Has works only in select() and in where() of its result")

    def __repr__(self) -> str:
        text = spelled_call("Has", self._related, self._via)
        return text if self._is_parent is None else f"{text[:-1]}, is_parent={self._is_parent})"
