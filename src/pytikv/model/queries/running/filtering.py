"""Drop the loaded rows that the ranges of a query could not exclude, and give the others their form. No I/O."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, cast

from pytikv.client.txn.for_tables.access import Reader, is_strict
from pytikv.model.queries.language.conditions import AllOf, RowValues
from pytikv.model.queries.language.misfits import watched
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.shortcuts import Needs
from pytikv.model.queries.running.loading import Loaded
from pytikv.model.records.classes import Records


class Filter:
    """The filters and the fields of one query."""

    __slots__ = ("_filters", "_needs", "_plan", "_query", "read")

    def __init__(self, records: Records[Any], plan: Plan, query: Query, needs: Needs, txn: Reader) -> None:
        self._filters = plan.filters and watched(plan.filters, records, query, strict=is_strict(txn))
        self._plan = plan
        self._query = query
        self._needs = needs
        self.read = cast("Callable[[object, str], object]", records.get if needs.fields is None else dict.__getitem__)
        """Takes a field from a loaded row."""

    def matching(self, page: Loaded) -> Loaded:
        """Return the rows that meet the conditions that the ranges do not."""
        read = self.read
        filters = self._filters
        if self._plan.has_many_terms():
            # A row's values are prepared once for all conditions, since there may be thousands of both.
            everything = AllOf(tuple(filters))
            page = page.only([everything.matches(RowValues(functools.partial(read, row))) for row in page.rows])
        else:
            for condition in filters:
                page = page.only([condition.matches(functools.partial(read, row)) for row in page.rows])
        if self._query.where is not None:
            page = page.only(map(self._query.where, page.rows))
        return page

    def in_form(self, rows: Sequence[object]) -> Sequence[object]:
        """Return records as they are, and otherwise dicts of exactly the fields that the caller wants."""
        wanted = self._query.fields
        if wanted is None or wanted == self._needs.fields:
            return rows
        read = self.read
        return [{field: read(row, field) for field in wanted} for row in rows]
