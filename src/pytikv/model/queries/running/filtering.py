"""Drop the loaded rows that the ranges of a query could not exclude.

In a field with several classes, Python may be unable to evaluate a condition, such as `c.value.startswith("a")` for 5.
A row with such a *type mismatch* does not meet the condition, just as an index does not find it. The program may mean
that, so a read only warns. A write raises if the client is strict, or if a negation would let it change the row.
"""

from __future__ import annotations

import dataclasses
import functools
import traceback
from collections.abc import Iterable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from pytikv.client.txn.for_tables.access import is_strict
from pytikv.model.errors import RowError, shown
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation, Read, RowValues
from pytikv.model.queries.language.field_comparisons import FieldComparison
from pytikv.model.queries.language.leaves import Leaf, Partial
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query, QueryWarning
from pytikv.model.queries.language.subqueries import subqueries_of
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.loading import RowBatch
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.semi_join import SemiJoin
from pytikv.model.queries.running.steps import Fields, RowErrors, reader_of_fields
from pytikv.model.records.classes import Records
from pytikv.model.records.values import Subject, comparable
from pytikv.settings.strictness import Hazard, report

C = TypeVar("C", bound=Condition)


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


# --- type mismatches --------------------------------------------------------------------------------------------------


def watched(conditions: Sequence[Condition], records: Records[Any], query: Query, *, strict: bool) -> list[Condition]:
    """Return conditions with the same results, which report type mismatches. They serve for one run of a query."""
    rules = _Rules(records, strict, query.changes_rows)
    return [_watched(condition, rules, query.is_negated, is_nested=False) for condition in conditions]


class _Rules(NamedTuple):
    records: Records[Any]
    strict: bool
    changes_rows: bool


def _watched(condition: Condition, rules: _Rules, is_negated: bool, is_nested: bool) -> Condition:
    raises = rules.changes_rows and (rules.strict or is_negated)
    if isinstance(condition, FieldComparison):
        paths = (condition.left, condition.right)
        if not any(path.members or rules.records.type_of(path.root.field).is_loose for path in paths):
            return condition
        return _WatchedComparison(condition, raises=raises)
    if isinstance(condition, Leaf):
        if isinstance(condition, Partial) and (is_nested or rules.records.type_of(condition.subject.field).is_loose):
            return _WatchedLeaf(condition, raises=raises)
    elif isinstance(condition, (AllOf, AnyOf)):
        parts = [_watched(part, rules, is_negated, is_nested) for part in condition.parts]
        return type(condition)(tuple(parts), condition.depth)
    elif isinstance(condition, Negation):
        return Negation(_watched(condition.inner, rules, not is_negated, is_nested), condition.depth)
    elif isinstance(condition, Nested):
        return dataclasses.replace(condition, inner=_watched(condition.inner, rules, is_negated, is_nested=True))
    return condition


class _Watched(Condition, Generic[C]):
    """A condition that raises RowError for a type mismatch, or warns of the first one."""

    __slots__ = ("_has_warned", "_inner", "_raises")

    def __init__(self, inner: C, *, raises: bool) -> None:
        self._inner = inner
        self._raises = raises
        self._has_warned = False

    def _report(self, subject: Subject, found: str) -> None:
        error = subject.error(
            f"has a value of class {found}, for which Python cannot evaluate {shown(self._inner)}: put a "
            "condition that excludes such rows before it, or pass a function of the record instead"
        )
        report(Hazard.TYPE_MISMATCH, error, strict=self._raises, category=QueryWarning)
        self._has_warned = True

    def subjects(self) -> Iterable[Subject]:
        return self._inner.subjects()


class _WatchedLeaf(_Watched[Partial]):
    __slots__ = ()

    def matches(self, read: Read) -> bool:
        leaf = self._inner
        value = comparable(read(leaf.subject.field))
        if leaf.accepts(value):
            return True
        if value is not None and not self._has_warned and leaf.is_mismatch(value):
            self._report(leaf.subject, type(value).__name__)
        return False


class _WatchedComparison(_Watched[FieldComparison]):
    __slots__ = ()

    def matches(self, read: Read) -> bool:
        comparison = self._inner
        left, right = comparison.values(read)
        if comparison.accepts(left, right):
            return True
        if not self._has_warned and comparison.is_mismatch(left, right):
            self._report(comparison.left.root, f"{type(left).__name__} beside one of class {type(right).__name__}")
        return False
