"""The values in conditions: convert them to the type of their field, and compare them with those of rows. No I/O."""

from __future__ import annotations

import collections.abc
import contextlib
import datetime
import decimal
import enum
import math
import typing
from collections.abc import Callable, Iterable
from typing import Final

from pytikv.model.errors import RowError, shown
from pytikv.model.records.classes import fits, names_of
from pytikv.model.records.fields import classes_of
from pytikv.model.records.hints import arms, class_of, member_hints

__all__ = ["Subject", "ValueType", "comparable", "equal_numbers", "is_nan", "wider_bounds"]

_NUMBERS: Final = (bool, int, float, decimal.Decimal)
"""Python compares values of these classes with each other, whereas keys keep them apart."""
_HUGE: Final = 10**400
"""Above all floats. A Decimal beyond it could take minutes to become an int."""
_PLAIN: Final = frozenset({type(None), bool, int, float, str, bytes})
_NONE: Final = type(None)


class Subject(typing.NamedTuple):
    """A field of a table."""

    table: str
    cls: type
    field: str

    def error(self, text: str) -> RowError:
        """Return an error about this field."""
        return RowError(f"field {self.field!r} of table {self.table!r} {text}", table=self.table, field=self.field)


def comparable(value: object) -> object:
    """Return the form in which a value is compared: an enum's value, and a time in UTC. Keys have this form too."""
    if type(value) in _PLAIN:
        return value
    if isinstance(value, enum.Enum):
        return value.value
    # In the hour when clocks are turned back, Python finds a time unequal to all times of other zones.
    if isinstance(value, datetime.datetime) and value.utcoffset() is not None:
        with contextlib.suppress(OverflowError):
            return value.astimezone(datetime.UTC)
    return value


def is_nan(value: object) -> bool:
    """Tell whether a value is NaN, which is neither equal to, less than nor greater than anything."""
    return value.is_nan() if isinstance(value, decimal.Decimal) else isinstance(value, float) and value != value


class ValueType:
    """The type of a field, or of its elements. Immutable.

    Attributes:
        classes: The possible classes of its values, or None if unknown.
        choices: The values of a `Literal`, or None.
        is_enumerated: Whether it contains an enum or a `Literal`.
        key_classes: The classes that its values have in keys, without None. None if unknown.
        is_rounded: Whether its ints become floats in keys, so that different values can have one key.
        is_loose: Whether keys may not sort and compare like its values, because these have several classes.
    """

    def __init__(
        self, subject: Subject, hint: object, classes: tuple[type, ...] | None, *, needs_zone: bool = False
    ) -> None:
        self.subject = subject
        self.classes = classes
        self._arms = arms(hint)
        self._needs_zone = needs_zone
        self._enums = [one for one in classes or () if issubclass(one, enum.Enum)]
        self._is_float = classes is not None and float in classes
        self.choices = _choices(self._arms)
        self.is_enumerated = bool(self._enums) or any(typing.get_origin(arm) is typing.Literal for arm in self._arms)
        self.is_rounded = self._is_float and int in self._arms
        self.key_classes = None if classes is None else _key_classes(classes)
        self.is_loose = self.key_classes is None or len(self.key_classes) > 1 or self.is_rounded

    @property
    def allows_none(self) -> bool:
        """Whether a value may be None."""
        return self.classes is None or _NONE in self.classes

    def may_be(self, *classes: type) -> bool:
        """Tell whether a value may be an instance of one of some classes."""
        return self.classes is None or any(issubclass(one, classes) for one in self.classes)

    def element(self, *, is_computed: bool) -> ValueType:
        """Return the type of the elements of a collection. `is_computed`: a property returns it."""
        hints = [hint for arm in self._arms if arm is not _NONE for hint in _element_hints(arm)]
        hint = typing.Union[tuple(hints)] if hints else object  # noqa: UP007 (`|` refuses some hints)
        found = ValueType(self.subject, hint, classes_of(hint), needs_zone=self._needs_zone)
        # Keys have elements as they are. A codec converts the ints of a list of floats, but a property may return some.
        if found.key_classes is not None and found._is_float and (is_computed or found.is_rounded):
            found.key_classes |= {int}
            found.is_loose = True
        found.is_rounded = False
        return found

    def convert(self, value: object) -> object:
        """Return a value of a condition as a `comparable` value of this type. Raises RowError if it is none."""
        classes = self.classes
        if value is None:
            return None
        if classes is not None and type(value) not in classes and not fits(value, classes):
            value = self._of_other_class(value, classes)
        if isinstance(value, enum.Enum):
            value = value.value
        if type(value) is int and self._is_float and not self.is_rounded:
            return self._float(value)
        if type(value) in _PLAIN:
            return value
        if isinstance(value, datetime.datetime) and self._needs_zone and value.utcoffset() is None:
            raise self.subject.error(
                f"contains times with a zone, but {shown(value)} has no time zone: add one, as in datetime.now(UTC) or "
                "2026-01-31T12:00:00Z"
            )
        if isinstance(value, tuple):
            return self._tuple(value)
        return comparable(value)

    def _of_other_class(self, value: object, classes: tuple[type, ...]) -> object:
        """Convert a value that stands for exactly one value of the type."""
        if type(value) is int and decimal.Decimal in classes:
            return decimal.Decimal(value)
        if type(value) is float and int in classes and value.is_integer():
            return int(value)
        for cls in classes:
            if cls in self._enums:
                if type(value) is not bool:
                    with contextlib.suppress(ValueError, TypeError):
                        return cls(value)
            elif type(value) is str and issubclass(cls, str):
                return value
        members = [repr(member.value) for cls in self._enums for member in cls]
        known = f"; the values are {', '.join(members[:10])}" if members else ""
        raise self.subject.error(f"contains {names_of(classes)}, so it cannot be {shown(value)}{known}")

    def _float(self, value: int) -> float:
        try:
            return float(value)
        except OverflowError:
            raise self.subject.error(f"is a float, and {shown(value)} is too large for it") from None

    def _tuple(self, value: tuple[object, ...]) -> tuple[object, ...]:
        """Convert the members of a tuple to their declared classes, so that keys and filters agree on them."""
        declared = [typing.get_args(arm) for arm in self._arms if typing.get_origin(arm) is tuple]
        hints = declared[0] if len(declared) == 1 else tuple(member_hints(type(value)).values())
        if hints[-1:] == (...,):
            hints = hints[:1] * len(value)
        members = [
            ValueType(self.subject, hint, classes_of(hint)).member(one) for one, hint in zip(value, hints, strict=False)
        ]
        return (*members, *value[len(members) :])

    def member(self, value: object) -> object:
        """Like `convert`, for a member of a tuple. An enum stays one, as in the tuple of a row."""
        if value is not None and self.classes is not None and not fits(value, self.classes):
            value = self._of_other_class(value, self.classes)
        return self._float(value) if type(value) is int and self._is_float and not self.is_rounded else value


def _choices(alternatives: Iterable[object]) -> tuple[object, ...] | None:
    found = [arm for arm in alternatives if arm is not _NONE]
    if not found or any(typing.get_origin(arm) is not typing.Literal for arm in found):
        return None
    return tuple(comparable(value) for arm in found for value in typing.get_args(arm))


def _key_classes(classes: Iterable[type]) -> frozenset[type]:
    found: set[type] = set()
    for cls in classes:
        found |= {type(member.value) for member in cls} if issubclass(cls, enum.Enum) else {cls}
    # The ints of a float field are stored as floats.
    return frozenset(found - {_NONE} - ({int} if float in classes else set()))


def _element_hints(arm: object) -> tuple[object, ...]:
    """Return the types of what `in` finds in a collection. `object` stands for an unknown one."""
    cls, given = class_of(arm), tuple(one for one in typing.get_args(arm) if one is not ...)
    if cls is None or not given or not issubclass(cls, collections.abc.Collection):
        return (object,)
    return given[:1] if issubclass(cls, collections.abc.Mapping) else given


# --- numbers in a field of several classes ----------------------------------------------------------------------------

_Number = int | float | decimal.Decimal


def _number_classes(kind: ValueType) -> list[type[_Number]]:
    known = kind.key_classes
    if known is None:
        return list(_NUMBERS)
    # A bool is an int, but has keys of its own.
    return [cls for cls in _NUMBERS if any(issubclass(one, cls) and (one is bool) == (cls is bool) for one in known)]


def _as_class(number: object, cls: type[_Number], rounded: Callable[[_Number], int] = math.floor) -> _Number | None:
    """Return a number of a class that is next to another number. None if that is too large, or no number."""
    if not isinstance(number, _NUMBERS):
        return None
    try:
        if cls is int:
            return rounded(number) if -_HUGE < number < _HUGE or isinstance(number, int) else None
        return cls(number)
    except OverflowError:
        return None


def equal_numbers(value: object, kind: ValueType) -> list[object]:
    """Return the keys of the values of a loose type that equal a value: 1, 1.0, True and Decimal(1) for 1."""
    if not isinstance(value, _NUMBERS):
        return [value]
    forms = [_as_class(value, cls) for cls in _number_classes(kind)]
    return [form for form in forms if form == value or (kind.is_rounded and isinstance(form, float))]


def wider_bounds(low: object, high: object, kind: ValueType) -> list[tuple[object, object, object]]:
    """Return, for each class of a loose type that a range can hold, a value of the class and two inclusive bounds."""
    sample = high if low is None else low
    if not isinstance(sample, _NUMBERS):
        return [(sample, low, high)]
    return [
        (False, None, None) if cls is bool else (cls(0), _as_class(low, cls), _as_class(high, cls, math.ceil))
        for cls in _number_classes(kind)
    ]
