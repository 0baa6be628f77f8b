"""Compare the conditions of a query with those of the table's partial indexes. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Set

from pytikv.model.errors import SchemaError
from pytikv.model.expressions.implication import implies
from pytikv.model.expressions.nodes import Expression, all_of
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.rules import expression_of
from pytikv.model.storage.table_schema import TableSchema


class PartialIndexes:
    """The indexes of one table whose `where` is an expression. Immutable."""

    def __init__(self, schema: TableSchema) -> None:
        self.conditions = {name: index.condition for name, index in schema.indexes.items() if index.condition}
        self.fields = frozenset(field for condition in self.conditions.values() for field in condition.fields)

    def implied_by(self, query: Query) -> frozenset[str]:
        """Return the indexes whose condition each row of a query meets."""
        # A query with an anchor is accepted before the values of these fields are known.
        stated = _expressions(query.conditions, self.fields.difference(query.anchor))
        if not stated:
            return frozenset()
        given = all_of(stated.values())
        return frozenset([name for name, wanted in self.conditions.items() if implies(given, wanted)])

    def guaranteed(self, index: str, conditions: Iterable[Condition]) -> list[Condition]:
        """Return those conditions that all rows of an index meet, so that they need no filter."""
        stated = _expressions(conditions, self.fields)
        return [condition for condition, wanted in stated.items() if implies(self.conditions[index], wanted)]


def _expressions(conditions: Iterable[Condition], fields: Set[str]) -> dict[Condition, Expression]:
    """Return the conditions that read one of some fields and that an index could have, each as an expression."""
    found = {}
    for condition in conditions:
        if fields.isdisjoint([subject.field for subject in condition.subjects()]):
            continue
        try:
            found[condition] = expression_of(condition)
        except SchemaError:
            continue
    return found
