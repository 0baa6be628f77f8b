"""Compare the conditions of a query with those of the table's partial indexes. No I/O.

An index takes UNSET for None, whereas a query tells them apart. So if `a` may be UNSET, a row with `a != None` need
not be in the index with that condition, and a row of the index with `a == None` need not meet it in a query.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Set
from typing import Any, Final

from pytikv.model.errors import SchemaError
from pytikv.model.expressions.evaluation import is_unset_class
from pytikv.model.expressions.implication import finds_none, implies
from pytikv.model.expressions.nodes import Expression, all_of
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.leaves import OneOf, one_of
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.rules import expression_of
from pytikv.model.records.classes import Records
from pytikv.model.records.terms import Term
from pytikv.model.storage.table_schema import TableSchema
from pytikv.settings.strictness import warn_caller

_MAX_JUDGED: Final = 256
"""The number of kinds of queries for which a table looks whether they read a whole index."""


class PartialIndexes:
    """The indexes of one table whose `where` is an expression. Threads may share it."""

    def __init__(self, schema: TableSchema, records: Records[Any]) -> None:
        self.conditions = {name: index.condition for name, index in schema.indexes.items() if index.condition}
        terms = {term for condition in self.conditions.values() for term in condition.terms}
        self.fields = frozenset(term.field for term in terms)
        self._may_be_unset = {term for term in terms if any(map(is_unset_class, records.classes_of(term.text) or ()))}
        self._last: tuple[Expression | None, frozenset[str]] = (None, frozenset())
        """The last question of `implied_by` and its answer. A query for children asks it again for each parent."""
        self._records = records
        self._judged: set[object] = set()

    def warn_of_scan(self, query: Query, index: str, can_search: Callable[[], bool]) -> None:
        """Warn once if a query that does not allow a scan filters all rows of an index, unless it `can_search`.

        The index may have nearly all rows of the table. Earlier releases ran such queries, so they are not refused.
        """
        fields = frozenset([subject.field for condition in query.conditions for subject in condition.subjects()])
        kind = (index, fields, tuple(map(type, query.conditions)), query.where is not None)
        if kind in self._judged or len(self._judged) >= _MAX_JUDGED:
            return
        self._judged.add(kind)
        stated = {field for name in self.implied_by(query) for field in self.conditions[name].fields}
        filtered = sorted({Term.parse(field).field for field in fields} - stated)
        if (not filtered and query.where is None) or can_search():
            return
        text = (
            f"has no key or index for a query by {' and '.join(filtered) or 'a function'}, so the query reads all rows "
            f"of the partial index {index!r}: add an index, or call allow_scan()"
        )
        warn_caller(str(self._records.error(text)))

    def implied_by(self, query: Query) -> frozenset[str]:
        """Return the indexes whose condition each row of a query meets."""
        stated = self._expressions(_whatever_the_anchor(query, self.fields), self.fields, is_given=True)
        if not stated:
            return frozenset()
        given = all_of(stated.values())
        asked, names = self._last
        if given != asked:
            names = frozenset([name for name, wanted in self.conditions.items() if implies(given, wanted)])
            self._last = (given, names)
        return names

    def guaranteed(self, index: str, conditions: Iterable[Condition]) -> list[Condition]:
        """Return those conditions that all rows of an index meet, so that they need no filter."""
        stated = self._expressions(conditions, self.fields, is_given=False)
        return [condition for condition, wanted in stated.items() if implies(self.conditions[index], wanted)]

    def _expressions(
        self, conditions: Iterable[Condition], fields: Set[str], *, is_given: bool
    ) -> dict[Condition, Expression]:
        """Return the conditions that read one of some fields and that an index could have, each as an expression.

        With `is_given`, each row of a condition meets its expression. Otherwise it is the other way round.
        """
        found = {}
        for condition in conditions:
            if fields.isdisjoint([subject.field for subject in condition.subjects()]):
                continue
            try:
                expression = expression_of(condition)
            except SchemaError:
                continue
            if not (self._may_be_unset and finds_none(expression, self._may_be_unset, is_negated=is_given)):
                found[condition] = expression
        return found


def _whatever_the_anchor(query: Query, fields: Set[str]) -> Sequence[Condition]:
    """Return the conditions of a query without the values of its anchor, because it is accepted before these are known.

    It is known by then whether None is among them. That is kept for those anchors that are in `fields`.
    """
    count = len(query.anchor)
    lists = [one for one in query.conditions[:count] if isinstance(one, OneOf) and one.subject.field in fields]
    not_none = [~one_of(one.subject, [None]) for one in lists if None not in one.values]
    return [*not_none, *query.conditions[count:]]
