"""Translate a keyword argument such as `age=30` into a condition. No I/O.

| keyword | condition |
|---|---|
| `age=30` | `c.age == 30` |
| `age=[30, 40]`, or a set | `c.age.in_([30, 40])` |
| `age=(18, 30)`; None is no bound | `(c.age >= 18) & (c.age < 30)` |
| `email=Prefix("a")` | `c.email.startswith("a")` |
| `age=Not(30)` | `c.age != 30`, but always as a filter |

If an index has the field as its `each`, the keyword is about elements: at least one of them must meet it, whichever
index is used. With `Not`, none of them may. None and `(None, None)` are about the field itself, as they are without the
index. Without such an index the keyword is about the whole value. If the field's type allows both meanings, a row for
which they differ causes a `QueryWarning`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import decimal
import uuid
from collections.abc import Collection, Iterable
from typing import Final, TypeVar, cast

from pytikv._support.dates import datetime
from pytikv._support.typing import deprecated
from pytikv.errors import WrongType
from pytikv.model.errors import RowError, shown
from pytikv.model.queries.language.arguments import KeywordForm
from pytikv.model.queries.language.columns import FieldTypes, checked_text, converted
from pytikv.model.queries.language.conditions import AnyOf, Condition, Read, checked_depth
from pytikv.model.queries.language.leaves import HasElement, Leaf, OneOf, StartsWith, between, one_of
from pytikv.model.queries.language.query import QueryWarning
from pytikv.model.records.values import Subject, ValueType, comparable
from pytikv.settings.strictness import Hazard, report

R = TypeVar("R")

_LISTS: Final = (list, set, frozenset)


@deprecated("Use select(table.c.field.startswith(text)).")
class Prefix(KeywordForm):
    """The keyword form of `startswith`: `email=Prefix("a")` finds str or bytes that begin with this text.

    It belongs to the earlier calls. With `select`, write `c.email.startswith("a")`.
    """

    __slots__ = ("text",)
    instead = "write c.{}.startswith(text)"

    def __init__(self, text: str | bytes) -> None:
        if not isinstance(text, (str, bytes)):
            raise WrongType(f"Prefix takes a str or bytes, not {type(text).__name__}")
        self.text = text

    def __repr__(self) -> str:
        return f"Prefix({self.text!r})"


@deprecated("Use select(table.c.field != value), or ~ before a condition.")
class Not(KeywordForm):
    """The keyword form of `~`: `status=Not("paid")` or `Not(["a", "b"])`.

    `Not("paid")` also finds the rows where the field is None. It is only a filter, so excluded rows are read too.

    It belongs to the earlier calls. With `select`, write `c.status != "paid"`.
    """

    __slots__ = ("_depth", "value")
    instead = "write c.{} != value, or ~ before a condition"

    def __init__(self, value: object) -> None:
        self._depth: int = checked_depth(getattr(value, "_depth", 0) + 1)
        self.value = value

    def __repr__(self) -> str:
        return f"Not({self.value!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Keyword(Condition):
    """A condition with the keyword's value that it was translated from. Cursors of all versions are made from that."""

    meaning: Condition
    given: object

    def matches(self, read: Read) -> bool:
        return self.meaning.matches(read)

    def subjects(self) -> Iterable[Subject]:
        return self.meaning.subjects()

    def constant(self) -> bool | None:
        return self.meaning.constant()

    def identity(self) -> object:
        return _identity(self.given)

    def searchable(self) -> Condition | None:
        if isinstance(self.given, Not):
            return None
        return self.meaning

    def __repr__(self) -> str:
        return repr(self.meaning)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class _OnWholeValue(Keyword):
    """A keyword on a field whose type does not tell whether it holds single values or collections.

    `whole` and `of_elements` are its meanings without and with an index over the elements, apart from any `Not`.
    """

    whole: Leaf
    of_elements: Condition
    strict: bool

    def matches(self, read: Read) -> bool:
        subject = self.whole.subject
        value = read(subject.field)
        read = {subject.field: value}.__getitem__
        if self._has_wanted_element(value, read) and not self.whole.matches(read):
            text = (
                f"has a row with an element that fits, but the keyword {shown(self.given)} compares the whole value: "
                f"write c.{subject.field}.contains(...) for an element, or c.{subject.field} == ... for the value"
            )
            report(Hazard.UNCLEAR_KEYWORD, subject.error(text), strict=self.strict, category=QueryWarning)
        return self.meaning.matches(read)

    def _has_wanted_element(self, value: object, read: Read) -> bool:
        if isinstance(value, (str, bytes)) or not isinstance(value, Collection):
            return False
        try:
            return self.of_elements.matches(read)
        except RowError:
            # The elements cannot be compared with the keyword's value, so they were not meant.
            return False


def keyword_condition(types: FieldTypes[R], field: str, given: object, strict: bool = False) -> Keyword:
    """Translate the value of a keyword. Raises RowError if it does not fit the type."""
    if isinstance(given, Not):
        inner = keyword_condition(types, field, given.value, strict)
        return dataclasses.replace(inner, meaning=~inner.meaning, given=given)
    if field in types.by_element:
        return Keyword(_of_elements(types.of(field), types.of_element(field), given), given)
    kind = types.of(field)
    leaf = _leaf(kind, given)
    if kind.may_have_elements:
        # A value that no element can have is clearly about the whole field.
        with contextlib.suppress(RowError):
            return _OnWholeValue(leaf, given, leaf, _of_elements(kind, types.of_element(field), given), strict)
    return Keyword(leaf, given)


def _of_elements(whole: ValueType, element: ValueType, given: object) -> Condition:
    subject, leaf = whole.subject, _leaf(element, given)
    # A range without bounds excludes no row, not even one without elements.
    if leaf.constant():
        return leaf
    if not isinstance(leaf, OneOf) or not _has_none(given):
        return HasElement(subject, leaf)
    others = HasElement(subject, one_of(subject, [value for value in leaf.values if value is not None]))
    # Without this case, the query could not use the index.
    if not whole.allows_none:
        return others
    return AnyOf((one_of(subject, [None]), others))


def _has_none(given: object) -> bool:
    """Tell whether None is one of the values that a keyword names."""
    if isinstance(given, _LISTS):
        return any(value is None for value in given)
    return given is None


def _leaf(kind: ValueType, given: object) -> Leaf:
    if isinstance(given, Prefix):
        return StartsWith(kind.subject, checked_text(kind, given.text))
    if isinstance(given, tuple):
        if len(given) != 2:
            raise kind.subject.error(f"needs a range as (low, high), not {shown(given)}")
        return _range(kind.subject, *_values(kind, given))
    if isinstance(given, _LISTS):
        return one_of(kind.subject, _values(kind, given))
    return one_of(kind.subject, (converted(kind, given),))


def _values(kind: ValueType, given: Iterable[object]) -> list[object]:
    values = []
    for value in given:
        if isinstance(value, Not):
            raise kind.subject.error(f"needs Not around the whole condition, not inside {shown(given)}")
        values.append(converted(kind, value))
    return values


def _range(subject: Subject, low: object, high: object) -> Leaf:
    if type(low) is not type(high) and low is not None and high is not None:
        try:
            sorted(cast("list[int]", [low, high]))
        except decimal.InvalidOperation:  # NaN
            pass
        except TypeError as error:
            raise subject.error(f"has a range with bounds of different types: {shown((low, high))}") from error
    return between(subject, low, high)


def doubt_about(types: FieldTypes[R], field: str, given: object) -> tuple[str, bool]:
    """Explain how a keyword's value is unclear, and tell whether calls that change rows refuse it.

    The text is empty if the value is clear.
    """
    kind, value = types.searched(field), given
    while isinstance(value, Not):
        value = value.value
    if _is_unclear_pair(kind, value):
        # Ranges of texts have always been accepted, also by calls that change rows.
        return pair_advice(field, given), kind.is_enumerated
    if field not in types.by_element and _is_unclear_empty(kind, value):
        advice = f"write c.{field} == [] for rows without elements, or c.{field}.in_(values)"
        return f"is given {shown(given)}, which is a choice of no values: {advice}", True
    if field in types.by_element and type(None) in (kind.classes or ()) and _has_none(value):
        advice = f"write c.{field} == None for that, or c.{field}.contains(None) for an element"
        return f"is given None, which stands for the field itself: {advice}", True
    return "", False


def pair_advice(field: str, given: object) -> str:
    """Explain a keyword whose pair may be meant as two values."""
    advice = f"write c.{field}.in_([...]) for a choice of values, or c.{field} >= low, c.{field} < high"
    return f"is given {shown(given)}, which is a range and not two values: {advice}"


def is_pair_of_integers(given: object) -> bool:
    """Tell whether a keyword is a range whose bounds could be two ids."""
    while isinstance(given, Not):
        given = given.value
    return isinstance(given, tuple) and all(isinstance(bound, int) for bound in given)


def _is_unclear_pair(kind: ValueType, given: object) -> bool:
    """Tell whether a keyword is a range, but looks like a choice of two values."""
    if not isinstance(given, tuple):
        return False
    open_ends = sum(value is None for value in given)
    if kind.is_enumerated:
        return open_ends == 0 or (open_ends == 1 and kind.allows_none)
    # Values of these classes usually name something, unlike numbers and times.
    return open_ends == 0 and kind.classes is not None and kind.may_be(str, bytes, uuid.UUID)


def _is_unclear_empty(kind: ValueType, given: object) -> bool:
    """Tell whether a keyword is a choice of no values, but looks like the empty value of a list or set field."""
    return isinstance(given, _LISTS) and not given and kind.classes is not None and kind.may_be(*_LISTS)


def _identity(given: object) -> object:
    if isinstance(given, Not):
        return ("not", _identity(given.value))
    given = _in_utc(given)
    if isinstance(given, _LISTS):
        return sorted(map(repr, given))
    return repr(given)


def _in_utc(given: object) -> object:
    for kind in (tuple, *_LISTS):
        if isinstance(given, kind):
            return kind(map(_in_utc, given))
    if isinstance(given, datetime.datetime):
        return comparable(given)
    return given
