"""Conditions on the value of one field, and whether a value meets them. No I/O.

`columns` makes them from expressions. It converts the values first, so all values here are `comparable` and have the
type of their field.
"""

import contextlib
import dataclasses
import decimal
import functools
import operator
from abc import abstractmethod
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from typing import Final, cast

from pytikv._support.dates import datetime
from pytikv.model.errors import shown
from pytikv.model.queries.language.conditions import Condition, Read, RowValues
from pytikv.model.queries.language.values import is_nan
from pytikv.model.records.values import NUMBERS, Subject, comparable

_BELOW: Final = cast("dict[bool, Callable[[object, object], bool]]", {False: operator.lt, True: operator.le})
"""The comparison with a bound, by whether the range includes the bound."""
_OR_EQUAL: Final = {False: "", True: "="}
SIMPLE: Final = frozenset({int, str, bytes})
"""The most common classes of constants. Their values need no conversion, and cannot be NaN."""
_ADDRESS_MODULES: Final = ("ipaddress", "pydantic.networks")


_COMPARED_AS_THEY_ARE: Final = frozenset({type(None), bool, int, float, str, bytes})


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Leaf(Condition):
    """A condition on the value of one field."""

    subject: Subject

    @abstractmethod
    def accepts(self, value: object) -> bool:
        """Return True if `value`, which must be in its `comparable` form, meets the condition."""

    def matches(self, read: Read) -> bool:
        return self.accepts(comparable(read(self.subject.field)))

    def subjects(self) -> Iterable[Subject]:
        return (self.subject,)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class TypedLeaf(Leaf):
    """A leaf that Python can evaluate only for values of some classes. Any other value is a *type mismatch*."""

    @abstractmethod
    def is_mismatch(self, value: object) -> bool:
        """Return True if `value`, which is not None, fails the condition only because it has the wrong class."""


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class OneOf(Leaf):
    """The value equals one of `values`."""

    values: Collection[object]

    def accepts(self, value: object) -> bool:
        try:
            return value in self.values
        except TypeError:  # it has no hash
            return value in tuple(self.values)

    def accepts_each(self, column: Sequence[object]) -> Iterable[bool]:
        """Return for each value in `column` whether it meets the condition. The values need not be `comparable`."""
        if _COMPARED_AS_THEY_ARE.issuperset(map(type, column)):
            return map(self.values.__contains__, column)
        return map(self.accepts, map(comparable, column))

    def constant(self) -> bool | None:
        if self.values:
            return None
        return False

    def list_subject(self) -> Subject:
        return self.subject

    @classmethod
    def of_chain(cls, terms: Sequence[Condition], depth: int) -> Condition:
        lists = cast("Sequence[OneOf]", terms)
        return one_of(lists[0].subject, [value for term in lists for value in term.values])

    def identity(self) -> object:
        """Return the sorted reprs of the values. Stored cursors and named jobs depend on this form."""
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
    """Return the condition that the field `subject` equals one of `values`."""
    kept = tuple(values)
    if not SIMPLE.issuperset(map(type, kept)):
        # NaN equals nothing, but `in` would find the same object.
        kept = tuple([value for value in kept if not is_nan(value)])
        # A validator may have turned a URL or an IP address into its text, as `AfterValidator(str)` does.
        kept += tuple([str(value) for value in kept if type(value).__module__ in _ADDRESS_MODULES])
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
class Between(TypedLeaf):
    """The value lies between `low` and `high`, where None is an open end. Without any bound, None matches too."""

    low: object
    high: object
    includes_low: bool = True
    includes_high: bool = False

    def accepts(self, value: object) -> bool:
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
        """Raise RowError if the failure to compare `value` with the bounds is an error, and not just "no match".

        It is an error if both have the same class, as datetimes with and without a time zone do, or if the field has no
        type to check the bounds against. A string never matches a number, and gives no error.
        """
        bound = self._bound()
        text = f"has the value {shown(value)}, not comparable with {shown(bound)}"
        if isinstance(value, datetime.datetime) and isinstance(bound, datetime.datetime):
            raise self.subject.error(f"{text}: give both a time zone, or neither") from error
        if type(value) is type(bound) or (self.subject.is_untyped and not are_texts_or_numbers(value, bound)):
            raise self.subject.error(text) from error

    def is_mismatch(self, value: object) -> bool:
        """Return True if Python cannot compare `value` with the bounds. A string against a number is just False."""
        bound = self._bound()
        if are_texts_or_numbers(value, bound):
            return False
        try:
            _BELOW[False](bound, value)
        except TypeError:
            return True
        except decimal.InvalidOperation:  # NaN within a list
            return False
        return False

    def _bound(self) -> object:
        if self.low is None:
            return self.high
        return self.low

    def constant(self) -> bool | None:
        if self.low is None and self.high is None:
            return True
        return None

    def __repr__(self) -> str:
        name = f"c.{self.subject.field}"
        low = f"{name} >{_OR_EQUAL[self.includes_low]} {self.low!r}"
        high = f"{name} <{_OR_EQUAL[self.includes_high]} {self.high!r}"
        if self.high is None:
            return low
        if self.low is None:
            return high
        return f"({low}) & ({high})"


PLAIN: Final = frozenset({OneOf, Between})
"""The most common classes of conditions. They contain no subquery, and an index can search them in only one way."""


def are_texts_or_numbers(one: object, other: object) -> bool:
    """Return True if each of the two values is a string or a number."""
    return isinstance(one, (str, *NUMBERS)) and isinstance(other, (str, *NUMBERS))


def between(
    subject: Subject, low: object, high: object, *, includes_low: bool = True, includes_high: bool = False
) -> Leaf:
    """Return the condition that the field `subject` is in a range. With a bound of NaN, no row matches."""
    if is_nan(low) or is_nan(high):
        return OneOf(subject, ())
    return Between(subject, low, high, includes_low, includes_high)


def _is_text_like(value: object, text: str | bytes) -> bool:
    return isinstance(value, str if isinstance(text, str) else bytes)


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class StartsWith(TypedLeaf):
    """The value is a str or bytes that begins with `text`."""

    text: str | bytes

    def accepts(self, value: object) -> bool:
        if isinstance(self.text, str):
            return isinstance(value, str) and value.startswith(self.text)
        return isinstance(value, bytes) and value.startswith(self.text)

    def is_mismatch(self, value: object) -> bool:
        return not _is_text_like(value, self.text)

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.startswith({self.text!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class EndsWith(TypedLeaf):
    """The value is a str or bytes that ends with `text`."""

    text: str | bytes

    def accepts(self, value: object) -> bool:
        if isinstance(self.text, str):
            return isinstance(value, str) and value.endswith(self.text)
        return isinstance(value, bytes) and value.endswith(self.text)

    def is_mismatch(self, value: object) -> bool:
        return not _is_text_like(value, self.text)

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.endswith({self.text!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class FoldedStartsWith(TypedLeaf):
    """The value is a str whose `casefold()` begins with `text`."""

    text: str

    def accepts(self, value: object) -> bool:
        return isinstance(value, str) and value.casefold().startswith(self.text)

    def is_mismatch(self, value: object) -> bool:
        return not isinstance(value, str)

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.istartswith({self.text!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class FoldedContains(TypedLeaf):
    """The value is a str whose `casefold()` contains `text`."""

    text: str

    def accepts(self, value: object) -> bool:
        return isinstance(value, str) and self.text in value.casefold()

    def is_mismatch(self, value: object) -> bool:
        return not isinstance(value, str)

    def __repr__(self) -> str:
        return f"c.{self.subject.field}.icontains({self.text!r})"


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Contains(Leaf):
    """The condition `part in value`, for a string or a field without a declared type."""

    part: object

    def accepts(self, value: object) -> bool:
        try:
            # A dict or set raises TypeError for a part without a hash, which a search of its elements would not.
            if isinstance(value, (set, frozenset, dict)) and self.part in value:
                return True
            # `part` is `comparable`, so the elements must be too: an enum is searched by its value.
            if isinstance(value, (list, tuple, set, frozenset, dict)):
                return self.part in map(comparable, cast("Iterable[object]", value))
            return value is not None and self.part in cast("Container[object]", value)
        except (TypeError, ValueError) as error:  # bytes raise ValueError for an int that is no byte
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
        if isinstance(read, RowValues) and isinstance(self.inner, OneOf):
            elements = read.elements(self.subject.field)
            # A value without a hash is searched element by element.
            with contextlib.suppress(TypeError):
                if elements is not None:
                    return not elements.isdisjoint(self.inner.values)
        return Leaf.matches(self, read)

    def accepts(self, value: object) -> bool:
        if value is None:
            return False
        if not isinstance(value, Iterable) or isinstance(value, (str, bytes)):
            raise self.subject.error(f"has the value {shown(value)}, which has no elements")
        return any(self.inner.matches({self.subject.field: element}.__getitem__) for element in value)

    def list_subject(self) -> Subject:
        return self.subject

    @classmethod
    def of_chain(cls, terms: Sequence[Condition], depth: int) -> Condition:
        parts = cast("Sequence[HasElement]", terms)
        inner = functools.reduce(operator.or_, [part.inner for part in parts])
        return HasElement(parts[0].subject, inner.resolved())

    def __repr__(self) -> str:
        name = f"c.{self.subject.field}"
        if isinstance(self.inner, StartsWith):
            return f"{name}.contains_prefix({self.inner.text!r})"
        if isinstance(self.inner, Between):
            return f"{name}.contains_range({self.inner.low!r}, {self.inner.high!r})"
        if not isinstance(self.inner, OneOf) or not self.inner.values:
            return f"any({self.inner!r})"
        return " | ".join(f"{name}.contains({value})" for value in sorted(map(_text, self.inner.values)))


def operands_of(leaf: Leaf) -> Collection[object]:
    """Return the constants with which a leaf compares its value."""
    if isinstance(leaf, OneOf):
        return leaf.values
    if isinstance(leaf, Between):
        return leaf.low, leaf.high
    if isinstance(leaf, (StartsWith, EndsWith)):
        return (leaf.text,)
    if isinstance(leaf, Contains):
        return (leaf.part,)
    return ()
