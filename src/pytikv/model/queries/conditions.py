"""Conditions as immutable values, and whether a row meets them. No I/O.

`columns` makes them from expressions, and `keywords` from keyword arguments. Both convert the values first, so all
values here are `comparable` and have the type of their field.

A condition means what the same Python expression means on a record, except that None is neither less nor greater than
a value. So `~(c.age < 18)` finds the rows without an age, and `c.age >= 18` does not. The same goes for a text and a
number in one field, which an index keeps apart.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import decimal
import functools
import operator
from abc import abstractmethod
from collections.abc import Callable, Collection, Container, Iterable, Iterator
from typing import Final, NoReturn, cast

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import shown
from pytikv.model.queries.values import is_nan
from pytikv.model.records.values import Subject, comparable

__all__ = [
    "MAX_DEPTH",
    "AllOf",
    "AnyOf",
    "Between",
    "Condition",
    "Contains",
    "HasElement",
    "Leaf",
    "Negation",
    "OneOf",
    "Read",
    "RowValues",
    "StartsWith",
    "between",
    "one_of",
    "too_deep",
]

Read = Callable[[str], object]
"""Returns the value of a field in one row."""

MAX_DEPTH: Final = 200
"""How deeply `&`, `|` and `~` may be nested in each other. A chain of one operator counts once."""

_BELOW: Final = cast("dict[bool, Callable[[object, object], bool]]", {False: operator.lt, True: operator.le})
"""The comparison with a bound, by whether the range includes the bound."""


# Not an ABC, because that would slow down every `isinstance` of the planner.
class Condition:
    """A condition on the rows of a table, such as `users.c.age >= 18`. Combine conditions with `&`, `|` and `~`."""

    __slots__ = ()

    @abstractmethod
    def matches(self, read: Read) -> bool:
        """Tell whether a row meets the condition. Raises RowError if values cannot be compared."""

    @abstractmethod
    def subjects(self) -> Iterable[Subject]:
        """Return the fields that the condition reads."""

    def constant(self) -> bool | None:
        """Return the result if the form of the condition makes it the same for all rows, and otherwise None."""
        return None

    def identity(self) -> object:
        """Return a value whose repr identifies the condition in every process, for cursors."""
        return repr(self)

    def resolved(self) -> Condition:
        """Return the form that the planner works on, in which each chain of `&` or `|` is one condition."""
        return self

    def __and__(self, other: Condition) -> Condition:
        return _Joined(self, _operand(other), AllOf)

    def __or__(self, other: Condition) -> Condition:
        # Values of one field become one list, which an index can search.
        form = _list_form(self)
        if form is not None and form == _list_form(_operand(other)):
            return _Joined(self, other, *form)
        return _Joined(self, _operand(other), AnyOf)

    def __invert__(self) -> Condition:
        inner = self.resolved()
        if isinstance(inner, Negation):
            return inner.inner
        return Negation(inner, _checked_depth(_depth(inner) + 1))

    def __bool__(self) -> NoReturn:
        raise WrongType(
            "a condition has no truth value: use & for `and`, | for `or`, ~ for `not` and in_() for `in`, and write "
            "`18 <= c.age < 65` as two conditions"
        )


def _operand(condition: object) -> Condition:
    if not isinstance(condition, Condition):
        raise WrongType(
            f"& and | combine conditions, not {type(condition).__name__}: put each comparison in parentheses, as in "
            "(c.age >= 18) & (c.age < 65)"
        )
    return condition


def _depth(condition: Condition) -> int:
    return getattr(condition, "depth", 0)


def _checked_depth(depth: int) -> int:
    if depth > MAX_DEPTH:
        raise too_deep()
    return depth


def too_deep() -> InvalidArgument:
    """Return the error for a condition that is nested beyond `MAX_DEPTH`."""
    return InvalidArgument(
        f"conditions can be nested at most {MAX_DEPTH} deep: join the terms with one operator, or pass a function as "
        "where="
    )


class RowValues:
    """A `Read` that makes the elements of each field a set, once for all conditions on them."""

    __slots__ = ("_elements", "_read")

    def __init__(self, read: Read) -> None:
        self._read = read
        self._elements: dict[str, frozenset[object] | None] = {}

    def __call__(self, field: str) -> object:
        """Return the value of a field."""
        return self._read(field)

    def elements(self, field: str) -> frozenset[object] | None:
        """Return the `comparable` elements of a field. None if it has no elements, or these have no hash."""
        if field not in self._elements:
            try:
                self._elements[field] = frozenset(map(comparable, cast("Iterable[object]", self._read(field))))
            except TypeError:
                self._elements[field] = None
        return self._elements[field]


# --- conditions on one value ------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Leaf(Condition):
    """A condition on the value of one field."""

    subject: Subject

    @abstractmethod
    def accepts(self, value: object) -> bool:
        """Tell whether a `comparable` value meets the condition."""

    def matches(self, read: Read) -> bool:
        """See `Condition`."""
        return self.accepts(comparable(read(self.subject.field)))

    def subjects(self) -> Iterable[Subject]:
        """See `Condition`."""
        return (self.subject,)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class OneOf(Leaf):
    """The value equals one of `values`."""

    values: Collection[object]

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        try:
            return value in self.values
        except TypeError:  # it has no hash
            return value in tuple(self.values)

    def constant(self) -> bool | None:
        """See `Condition`."""
        if self.values:
            return None
        return False

    def identity(self) -> object:
        """See `Condition`. It is that of the keyword form, so a program can change the form and keep its cursors."""
        texts = sorted(map(_text, self.values))
        if len(texts) == 1:
            return texts[0]
        return texts

    def __repr__(self) -> str:
        texts = sorted(map(_text, self.values))
        if len(texts) == 1:
            return f"c.{self.subject.field} == {texts[0]}"
        return f"c.{self.subject.field}.in_([{', '.join(texts)}])"


def one_of(subject: Subject, values: Iterable[object]) -> OneOf:
    """Return the condition that a field equals one of some values."""
    kept = tuple([value for value in values if not is_nan(value)])
    if len(kept) < 2:
        return OneOf(subject, kept)
    try:
        return OneOf(subject, frozenset(kept))
    except TypeError:
        return OneOf(subject, kept)


def _text(value: object) -> str:
    # The order of a set differs from process to process.
    if isinstance(value, (set, frozenset)):
        return "{" + ", ".join(sorted(map(_text, value))) + "}"
    return repr(value)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Between(Leaf):
    """The value is in a range. None is no bound. Without any bound, all values are in it, and so is None."""

    low: object
    high: object
    includes_low: bool = True
    includes_high: bool = False

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        low, high = self.low, self.high
        if value is None:
            return low is None and high is None
        try:
            if low is not None and not _BELOW[self.includes_low](low, value):
                return False
            return high is None or _BELOW[self.includes_high](value, high)
        except decimal.InvalidOperation:  # NaN, for which floats return False
            return False
        except TypeError as error:
            self._refuse_incomparable(value, error)
            return False

    def _refuse_incomparable(self, value: object, error: TypeError) -> None:
        """Raise RowError unless a value is of another class than the bounds, and so is simply not in the range."""
        bound = self.high if self.low is None else self.low
        text = f"has the value {shown(value)}, not comparable with {shown(bound)}"
        if isinstance(value, datetime.datetime) and isinstance(bound, datetime.datetime):
            raise self.subject.error(f"{text}: give both a time zone, or neither") from error
        if type(value) is type(bound):
            raise self.subject.error(text) from error

    def constant(self) -> bool | None:
        """See `Condition`."""
        if self.low is None and self.high is None:
            return True
        return None

    def __repr__(self) -> str:
        name = f"c.{self.subject.field}"
        low = f"{name} {'>=' if self.includes_low else '>'} {self.low!r}"
        high = f"{name} {'<=' if self.includes_high else '<'} {self.high!r}"
        if self.high is None:
            return low
        if self.low is None:
            return high
        return f"({low}) & ({high})"


def between(
    subject: Subject, low: object, high: object, *, includes_low: bool = True, includes_high: bool = False
) -> Leaf:
    """Return the condition that a field is in a range."""
    if is_nan(low) or is_nan(high):
        return OneOf(subject, ())
    return Between(subject, low, high, includes_low, includes_high)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class StartsWith(Leaf):
    """The value is a str or bytes that begins with `text`."""

    text: str | bytes

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        if isinstance(self.text, str):
            return isinstance(value, str) and value.startswith(self.text)
        return isinstance(value, bytes) and value.startswith(self.text)

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.startswith({self.text!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Contains(Leaf):
    """`part in value`, for a text or a field of unknown type."""

    part: object

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        try:
            return value is not None and self.part in cast("Container[object]", value)
        except TypeError as error:
            raise self.subject.error(
                f"has the value {shown(value)}, which cannot contain {shown(self.part)}"
            ) from error

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.contains({self.part!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class HasElement(Leaf):
    """The value is a collection, and one of its elements meets `inner`."""

    inner: Condition

    def matches(self, read: Read) -> bool:
        """See `Condition`."""
        if isinstance(read, RowValues) and isinstance(self.inner, OneOf):
            elements = read.elements(self.subject.field)
            # A value without a hash is searched element by element.
            with contextlib.suppress(TypeError):
                if elements is not None:
                    return not elements.isdisjoint(self.inner.values)
        return Leaf.matches(self, read)

    def accepts(self, value: object) -> bool:
        """See `Leaf`."""
        if value is None:
            return False
        if not isinstance(value, Iterable):
            raise self.subject.error(f"has the value {shown(value)}, which has no elements")
        return any(self.inner.matches({self.subject.field: element}.__getitem__) for element in value)

    def __repr__(self) -> str:
        name = f"c.{self.subject.field}"
        if not isinstance(self.inner, OneOf) or not self.inner.values:
            return f"any({self.inner!r})"
        return " | ".join(f"{name}.contains({value})" for value in sorted(map(_text, self.inner.values)))


# --- combinations -----------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Negation(Condition):
    """`inner` is not met."""

    inner: Condition
    depth: int = 1

    def matches(self, read: Read) -> bool:
        """See `Condition`."""
        return not self.inner.matches(read)

    def subjects(self) -> Iterable[Subject]:
        """See `Condition`."""
        return self.inner.subjects()

    def constant(self) -> bool | None:
        """See `Condition`."""
        result = self.inner.constant()
        if result is None:
            return None
        return not result

    def __repr__(self) -> str:
        return f"~({self.inner!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class _Combination(Condition):
    parts: tuple[Condition, ...]
    depth: int = 1

    def subjects(self) -> Iterator[Subject]:
        for part in self.parts:
            yield from part.subjects()

    def _constant(self, decisive: bool) -> bool | None:
        results = {part.constant() for part in self.parts}
        if decisive in results:
            return decisive
        if None in results:
            return None
        return not decisive


class AllOf(_Combination):
    """All `parts` are met."""

    __slots__ = ()

    def matches(self, read: Read) -> bool:
        """See `Condition`."""
        for part in self.parts:  # noqa: SIM110 (a generator costs more than the comparison of a row)
            if not part.matches(read):
                return False
        return True

    def constant(self) -> bool | None:
        """See `Condition`."""
        return self._constant(decisive=False)

    def __repr__(self) -> str:
        return " & ".join(f"({part!r})" for part in self.parts)


class AnyOf(_Combination):
    """One of `parts` is met."""

    __slots__ = ()

    def matches(self, read: Read) -> bool:
        """See `Condition`."""
        return any(part.matches(read) for part in self.parts)

    def constant(self) -> bool | None:
        """See `Condition`."""
        return self._constant(decisive=True)

    def __repr__(self) -> str:
        return " | ".join(f"({part!r})" for part in self.parts)


# --- chains -----------------------------------------------------------------------------------------------------------


class _Joined(Condition):
    """Two conditions joined by `&` or `|`, which will be one condition of the class `kind`.

    Copying the terms at each operator would make a long chain quadratic. So they are collected when it is first used.
    """

    def __init__(
        self, left: Condition, right: Condition, kind: type[Condition], subject: Subject | None = None
    ) -> None:
        self.sides = (left, right)
        self.kind = kind
        self.subject = subject
        """The field of a `OneOf` or `HasElement`."""
        self.depth: int = _checked_depth(max(self._depth_with(left), self._depth_with(right)))

    def _depth_with(self, side: Condition) -> int:
        # A side of the same kind will be spliced in, so it adds no level.
        if _kind(side) is self.kind:
            return _depth(side)
        return _depth(side) + 1

    def resolved(self) -> Condition:
        return self._whole

    @functools.cached_property
    def _whole(self) -> Condition:
        terms = self._terms()
        if self.kind is AllOf:
            return AllOf(tuple(terms), self.depth)
        if self.kind is AnyOf:
            return AnyOf(tuple(terms), self.depth)
        assert self.subject is not None
        if self.kind is OneOf:
            return one_of(self.subject, [value for term in cast("list[OneOf]", terms) for value in term.values])
        inner = functools.reduce(operator.or_, [term.inner for term in cast("list[HasElement]", terms)])
        return HasElement(self.subject, inner.resolved())

    def _terms(self) -> list[Condition]:
        """Return the terms from left to right. A chain is as deep as it is long, so this cannot use recursion."""
        terms: list[Condition] = []
        waiting: list[Condition] = [self]
        seen: set[Condition] = set()
        while waiting:
            node = waiting.pop()
            if _kind(node) is not self.kind:
                terms.append(node.resolved())
            elif isinstance(node, _Combination):
                terms += node.parts
            elif not isinstance(node, _Joined):
                terms.append(node)
            elif node not in seen:
                # A chain that is used twice adds nothing the second time.
                seen.add(node)
                waiting += reversed(node.sides)
        return terms

    def matches(self, read: Read) -> bool:
        return self._whole.matches(read)

    def subjects(self) -> Iterable[Subject]:
        return self._whole.subjects()

    def constant(self) -> bool | None:
        return self._whole.constant()

    def __repr__(self) -> str:
        return repr(self._whole)

    def __reduce__(self) -> tuple[object, ...]:
        # Pickling the chain itself would recurse once for each term.
        return Condition.resolved, (self._whole,)


def _kind(condition: Condition) -> type[Condition]:
    """Return the class of a condition when it is resolved."""
    if isinstance(condition, _Joined):
        return condition.kind
    return type(condition)


def _list_form(condition: Condition) -> tuple[type[Condition], Subject] | None:
    """Return the class and the field of a condition that `|` merges with others of the same form, or None."""
    if isinstance(condition, (OneOf, HasElement, _Joined)) and condition.subject is not None:
        return _kind(condition), condition.subject
    return None
