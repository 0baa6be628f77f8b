"""Notice the rows for which Python could not evaluate a condition, such as `c.value.startswith("a")` for 5. No I/O.

Only a field that may hold several classes has such a type mismatch. The row does not meet the condition, just as an
index does not find it. That may be what the program means, so a read only warns. A write raises if the client is
strict, or if the condition is negated, because it would then change or delete the row.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from pytikv.model.errors import shown
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation, Read
from pytikv.model.queries.language.field_comparisons import FieldComparison
from pytikv.model.queries.language.leaves import Leaf, Partial
from pytikv.model.queries.language.nested import Nested
from pytikv.model.queries.language.query import Query, QueryWarning
from pytikv.model.records.classes import Records
from pytikv.model.records.values import Subject, comparable
from pytikv.settings.strictness import Hazard, report

C = TypeVar("C", bound=Condition)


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
