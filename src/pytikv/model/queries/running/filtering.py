"""Drop the loaded rows that the ranges of a query could not exclude."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import Reader, is_strict
from pytikv.model.queries.language.conditions import AllOf, Condition, RowValues
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import subqueries_of
from pytikv.model.queries.language.type_mismatches import watched
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.loading import RowBatch
from pytikv.model.queries.running.semi_join import SemiJoin
from pytikv.model.records.classes import Records


class Filter:
    """The filters of one plan. `read` takes a field from a loaded row."""

    __slots__ = ("_asking", "_filters", "_plan", "_read")

    def __init__(
        self, records: Records[Any], plan: Plan, query: Query, read: Callable[[Any, str], object], txn: Reader
    ) -> None:
        self._filters = plan.filters and watched(plan.filters, records, query, strict=is_strict(txn))
        self._asking: Sequence[Condition] = ()
        if plan.asks_subqueries:
            self._filters, self._asking = _before_and_after_asking(plan.filters, self._filters)
        self._plan = plan
        self._read = read

    def matching(self, page: RowBatch) -> RowBatch:
        """Return the rows that meet the filters that come before any subquery is asked."""
        return self._meeting(page, self._filters)

    async def confirmed(self, page: RowBatch, semi_join: SemiJoin) -> RowBatch:
        """Return the rows that meet the other filters."""
        for condition in self._asking:
            page = self._meeting(page, await semi_join.bound_for([condition], page.rows, self._read))
        return page

    def _meeting(self, page: RowBatch, filters: Sequence[Condition]) -> RowBatch:
        read = self._read
        if self._plan.has_many_terms():
            # A row's values are prepared once for all conditions, since there may be thousands of both.
            everything = AllOf(tuple(filters))
            return page.only([everything.matches(RowValues(functools.partial(read, row))) for row in page.rows])
        for condition in filters:
            page = page.only([condition.matches(functools.partial(read, row)) for row in page.rows])
        return page


def _before_and_after_asking(
    given: Sequence[Condition], filters: Sequence[Condition]
) -> tuple[list[Condition], list[Condition]]:
    """Divide the results of `watched`, so that subqueries are asked about as few rows as possible."""
    before: list[Condition] = []
    after: list[Condition] = []
    for plain, condition in zip(given, filters, strict=True):
        # A later condition that reports doubtful values must not see the rows that a subquery excludes.
        if subqueries_of([condition]) or (after and condition is not plain):
            after.append(condition)
        else:
            before.append(condition)
    return before, after
