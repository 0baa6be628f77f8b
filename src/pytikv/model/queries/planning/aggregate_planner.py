"""Find plans from which aggregates can be computed with fewer reads than from the query's own plan. No I/O.

Aggregates need no order and few fields. So an index that contains these fields saves reading the rows, and an index in
the order of `Min` or `Max` needs only one entry. Such an index is used only if it searches every condition that the
query's own plan searches.
"""

import dataclasses
import enum
from collections.abc import Iterator, Sequence

from pytikv.model.errors import RowError
from pytikv.model.queries.language.aggregates import Aggregate, Max, Min, field_of
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.key_ranges import KEPT_BY_KEYS
from pytikv.model.queries.planning.optimizer import Optimizer
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.projection import projection_of
from pytikv.model.records.terms import Term
from pytikv.model.records.values import ValueType
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.table_schema import IndexSchema, Part


class AggregatePlanner[R]:
    """Chooses the cheapest way to read the fields that an aggregate needs from all rows of a query.

    Args:
        rows: The table's rows.
        types: The types of the table's fields.
        planner: The table's optimizer, which plans the alternatives.
        plan: The plan that `query` would use without the aggregate, called its own plan.
        query: The query whose rows are aggregated.
        fields: The fields and properties that the aggregate reads.
        each: The collection field whose elements are counted, if any.
    """

    def __init__(
        self,
        rows: Rows[R],
        types: FieldTypes[R],
        planner: Optimizer[R],
        plan: QueryPlan,
        query: Query,
        fields: tuple[str, ...],
        each: str | None = None,
    ) -> None:
        self._rows = rows
        self._types = types
        self._planner = planner
        self._plan = plan
        self._fields = fields
        self._each = each
        if plan.pending is None:
            # The conditions of the plan have the results of the subqueries.
            query = query._replace(conditions=tuple(plan.conditions), has_results=plan.has_subqueries)
        self.query = self._reading(query, fields)
        """The query with its projection: dicts of the needed fields, or records if a property is needed."""

    def _reading(self, query: Query, fields: tuple[str, ...]) -> Query:
        has_property = not self._rows.records.fields.keys() >= set(fields)
        return query._replace(fields=None if has_property else fields)

    def kind_of(self, field: str) -> ValueType:
        """Return the type of `field`, or the type of its elements if the aggregate counts elements."""
        return self._types.of_element(field) if field == self._each else self._types.of(field)

    def is_as_narrow(self, plan: QueryPlan) -> bool:
        """Return True if `plan` searches every condition that the query's plan without the aggregate would search."""
        own = self._plan
        if plan.choices is not None:
            # The query's other access paths are candidates of its plan race.
            return True
        if own.choices is not None:
            return not plan.filters
        # A condition on a field with several classes may be searched, and yet remain a filter.
        if any(self._types.searched(field).is_loose for field in own.filtered_fields()):
            return not plan.filters
        return set(plan.filters) <= set(own.filters)

    # --- all rows -----------------------------------------------------------------------------------------------------

    def best(self) -> QueryPlan:
        """Return a plan that reads only index entries if there is one, and otherwise the query's ordinary plan.

        While the chosen index is not built, the result falls back to the ordinary plan.
        """
        best = self._plan
        if best.choices is not None:
            return self._planner.plan(self.query)
        if self.query.is_sliced or not self._fields or self.is_direct(best):
            return best
        others = list(self._by_other_indexes())
        direct = [plan for plan in others if self.is_direct(plan)]
        covering = []
        if self._each is None and not self._is_covered(best):
            covering = [plan for plan in others if self._is_covered(plan)]
        for plan in reversed(direct or covering):
            best = _before(plan, best)
        return best

    def _by_other_indexes(self) -> Iterator[QueryPlan]:
        for index in self._rows.schema.indexes.values():
            if not self._has_all_entries(index) or not {*index.fields, *index.covering}.intersection(self._fields):
                continue
            try:
                plan = self._planner.plan(self.query._replace(named=index.name))
            except RowError:
                # The index cannot search these values, but the rows can still be read.
                continue
            if self._each is not None:
                plan = dataclasses.replace(plan, has_repeats=False)
            if self.is_as_narrow(plan):
                yield plan

    def _has_all_entries(self, index: IndexSchema) -> bool:
        """Return True if `index` has exactly one entry for each row of the query, or for each counted element."""
        query = self.query
        if index.each != self._each:
            return False
        if query.named != index.name and (query.named is not None or index.where is not None):
            return False
        # With text keys, None has no entry, and the type of an element is lost.
        if self._rows.schema.is_text:
            return index.each is None and not any(self._types.of(field).allows_none for field in index.fields)
        # A condition on one element would hide the other elements of its rows.
        read = {subject.field for condition in query.conditions for subject in condition.subjects()}
        return self._each is None or read.isdisjoint([self._each, Term.parse(self._each).field])

    def _is_covered(self, plan: QueryPlan) -> bool:
        return projection_of(self._rows, plan, self.query).from_entries

    def is_direct(self, plan: QueryPlan) -> bool:
        """Return True if the aggregates can be computed from the entries of `plan` alone, without any filter."""
        index = plan.index
        if index is None or plan.choices is not None or self.query.is_sliced:
            return False
        if self._each is not None and not self._has_all_entries(index):
            return False
        if not all(self.is_in_key(index, field) or self._is_held(plan, field) for field in self._fields):
            return False
        return projection_of(self._rows, plan, self.query._replace(fields=())).keys_only

    def _is_held(self, plan: QueryPlan, field: str) -> bool:
        return field != self._each and field in plan.facts.held and field in self._rows.records.fields

    def is_in_key(self, index: IndexSchema, field: str) -> bool:
        """Return True if the exact values of `field` can be decoded from the keys of `index`."""
        kind = self.kind_of(field)
        classes = set(kind.classes or (object,)) - {type(None)}
        if field not in index.fields or (field == index.each) != (field == self._each):
            return False
        if len(classes) != 1 or kind.is_loose:
            return False
        (cls,) = classes
        if issubclass(cls, enum.Enum):
            return KEPT_BY_KEYS.issuperset(kind.key_classes or (object,))
        return cls in KEPT_BY_KEYS

    # --- one row ------------------------------------------------------------------------------------------------------

    def ends(self, aggregates: Sequence[Aggregate]) -> list[tuple[QueryPlan, Query]] | None:
        """Return a plan and query that read only the first index entry, for each `Min` and `Max` in `aggregates`.

        Return None unless every aggregate can be computed in that way.
        """
        found = []
        for aggregate in aggregates:
            query = self._query_for_end(aggregate)
            if query is None:
                return None
            try:
                plan = self._planner.plan(query)
            except RowError:
                # No key or index has this order.
                return None
            if not self.is_as_narrow(plan):
                return None
            found.append((plan, query))
        return found

    def _query_for_end(self, aggregate: Aggregate) -> Query | None:
        field, query = field_of(aggregate), self.query
        if field is None or not isinstance(aggregate, (Min, Max)) or query.is_sliced:
            return None
        kind = self._types.of(field)
        # Keys sort different classes apart, also among the members of tuples.
        if kind.is_loose or kind.may_be(tuple):
            return None
        if kind.allows_none:
            query = query._replace(conditions=(*query.conditions, ~self._types.column(field).in_([None])))
        order = (Part(field, isinstance(aggregate, Max)),)
        # `scan` is safe here: the query has been accepted, and a scan in this order only races against the paths that
        # search its conditions.
        query = query._replace(order=order, limit=1, max_sorted=None, takes_any_rows=True, scan=True)
        return self._reading(query, (field,))


def _before(plan: QueryPlan, fallback: QueryPlan) -> QueryPlan:
    return dataclasses.replace(plan, fallback=lambda: fallback)
