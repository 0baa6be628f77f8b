"""Drop the loaded rows that the ranges of a query could not exclude."""

from __future__ import annotations

import functools
import traceback
from collections.abc import Iterable, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import is_strict
from pytikv.model.errors import RowError
from pytikv.model.queries.language.conditions import AllOf, Condition, Read, RowValues
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import subqueries_of
from pytikv.model.queries.language.type_mismatches import watched
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.loading import RowBatch
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.semi_join import SemiJoin
from pytikv.model.queries.running.steps import Fields, RowErrors, reader_of_fields
from pytikv.model.records.classes import Records


class Filter:
    """The filters of one plan, for rows of the form `fields`.

    If a condition cannot be evaluated for a row, the row is kept unless another condition drops it; see `RowErrors`.
    """

    __slots__ = ("_asking", "_errors", "_filters", "_plan", "_read", "_semi_join")

    def __init__(
        self, reads: Reads, records: Records[Any], plan: Plan, query: Query, fields: Fields, errors: RowErrors
    ) -> None:
        self._filters = watched(plan.filters, records, query, strict=is_strict(reads.txn))
        self._asking: Sequence[Condition] = ()
        if plan.asks_subqueries:
            self._filters, self._asking = _before_and_after_asking(plan.filters, self._filters)
        self._semi_join = SemiJoin(reads, query)
        self._plan = plan
        self._read = reader_of_fields(records, fields)
        self._errors = errors

    async def matching(self, page: RowBatch) -> RowBatch:
        """Return the rows that no filter drops."""
        errors: dict[bytes, RowError] = {}
        page = self._meeting(page, self._filters, errors)
        for condition in self._asking:
            if page.rows:
                bound = await self._semi_join.bound_for([condition], page.rows, self._read)
                page = self._meeting(page, bound, errors)
        if errors:
            self._errors.add({key: errors[key] for key in page.encoded_keys() if key in errors})
        return page

    def _meeting(self, page: RowBatch, filters: Sequence[Condition], errors: dict[bytes, RowError]) -> RowBatch:
        if not filters:
            return page
        condition = filters[0] if len(filters) == 1 else AllOf(tuple(filters))
        readers: Iterable[Read] = [functools.partial(self._read, row) for row in page.rows]
        if self._plan.has_many_terms():
            # A row's values are prepared once for all conditions, since there may be thousands of both.
            readers = map(RowValues, readers)
        kept: list[bool] = []
        for read in readers:
            try:
                kept.append(condition.matches(read))
            except RowError as error:
                errors.setdefault(page.encoded_keys()[len(kept)], _without_frames(error))
                kept.append(True)
        return page.only(kept)


def _without_frames(error: RowError) -> RowError:
    """Prepare an error for being kept. Its frames, and those of its cause, would keep the whole page in memory."""
    if error.__cause__ is not None:
        error.add_note("".join(traceback.format_tb(error.__cause__.__traceback__, -1)).rstrip())
        error.__cause__.__traceback__ = None
    return error.with_traceback(None)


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
