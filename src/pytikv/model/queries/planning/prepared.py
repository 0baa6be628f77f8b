"""Reuse the plan of an equality query for other values, like a prepared statement. No I/O.

In `select(author=7, topic=3)`, the values decide only the bounds of one key range and the operands of the filters.
The access path, the filtered fields and the need for a race are the same for all values. `PreparedPlans` keeps these
from the first plan that the optimizer makes, so a later query only binds its values.
"""

from typing import Any, Final, NamedTuple

from pytikv.model.errors import RowError
from pytikv.model.queries.language.columns import FieldTypes
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.planner import MAX_SHAPES
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.searches import equality_searches

_NO_POINTS: Final = frozenset[bytes]()


class _Prepared(NamedTuple):
    """A plan without values. `filtered` has the positions of its filters among the conditions of the query."""

    plan: QueryPlan
    filtered: tuple[int, ...]


class PreparedPlans:
    """The prepared plans of one table. Threads may share it.

    `partial_fields` are the fields in the conditions of partial indexes. Their values can change the access path.
    """

    def __init__(self, types: FieldTypes[Any], partial_fields: frozenset[str]) -> None:
        self._plain_fields = types.plain
        self._partial_fields = partial_fields
        self._by_form: dict[object, _Prepared] = {}

    def bound(self, query: Query) -> QueryPlan | None:
        """Return the prepared plan with the values of `query`, or None if the query must be planned."""
        searches = equality_searches(query.conditions, self._plain_fields)
        if searches is None or query.where is not None:
            return None
        if (prepared := self._by_form.get((*searches, query[1:]))) is None:
            return None
        plan = prepared.plan.copy()
        layout, path = plan.layout, plan.path
        values: list[object] = []
        for field in path.searched:
            values += searches[field].values
        try:
            bounds = layout.encoding.equals(plan.index, values)
        except RowError:
            # No key can hold the value. The planner knows whether another access path can filter by it.
            return None
        if path.finds_single_keys:
            plan.points = frozenset(bounds[:1])
        plan.spans = layout.groups_of(plan.index_name, (bounds,), plan.points)
        plan.conditions, plan.searches = query.conditions, searches
        plan.filters = list(map(query.conditions.__getitem__, prepared.filtered))
        return plan

    def keep(self, query: Query, plan: QueryPlan) -> None:
        """Cache `plan` for queries that differ from `query` only in their values, if it fits any values."""
        if not plan.path.has_one_value or plan.merged or plan.has_subqueries or plan.is_stand_in:
            return
        searches = equality_searches(query.conditions, self._plain_fields)
        if searches is None or query.where is not None or not self._partial_fields.isdisjoint(searches):
            return
        if len(self._by_form) >= MAX_SHAPES:
            self._by_form.clear()
        blank = plan.copy()
        blank.spans, blank.points, blank.conditions, blank.searches, blank.filters = [], _NO_POINTS, (), {}, []
        self._by_form[*searches, query[1:]] = _Prepared(blank, tuple(map(query.conditions.index, plan.filters)))
