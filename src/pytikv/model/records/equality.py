"""Decides whether a value has survived a round trip through a codec.

This is `==`, with these differences:

* Records are compared field by field, whatever their own `__eq__` ignores. Only `__post_init__` of a dataclass may
  give another value to a field with `compare=False`.
* NaN equals NaN, and two times are equal if they are the same instant, also in an hour that clocks repeat or skip.
* A time of day differs from a naive one even if its zone gives it no offset, as a `ZoneInfo` does.
* A value that did not have its declared type may have been converted to it, if no part was lost. Strings and bytes
  must have the same content in UTF-8.

Throughout, `given` is the value before encoding, and `back` is the value after decoding.
"""

import copy
import decimal
import enum
import operator
import typing
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Any, Final, NamedTuple

from pytikv._support.dates import datetime
from pytikv.introspection.libraries import pydantic_extras, pydantic_private
from pytikv.model.records.hints import (
    arms,
    class_of,
    dataclass_fields,
    is_record,
    member_hints,
    per_class,
    reachable,
    stored_hints,
    stored_value,
    unstored_fields,
)
from pytikv.model.records.libraries import library_of

_SEQUENCES: Final = (list, tuple, deque)
_UNORDERED: Final = (*_SEQUENCES, set, frozenset)
"""The classes that pydantic converts to a set, and a set to."""
_BYTES: Final = (bytes, bytearray, memoryview)
_MISSING: Final = object()
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


class Change(NamedTuple):
    """A field whose value `given` was decoded as the different value `back`."""

    name: str
    given: Any
    back: Any


class Comparer:
    """Compares a record of one class with the result of its round trip."""

    def __init__(self, cls: type) -> None:
        self.hints = member_hints(cls)
        library = library_of(cls)
        self._is_validated = library.has_form
        fields, unstored = dataclass_fields(cls), unstored_fields(cls)
        self._private = [one.name for one in fields if one.compare and one.name in unstored]
        self._recomputed = {one.name for one in fields if not one.compare and hasattr(cls, "__post_init__")}
        for name in unstored:
            del self.hints[name]
        self.by_stored_name = dict(zip(library.stored_names(cls, ()), self.hints, strict=False))
        """The fields by their stored names. Empty if the class cannot rename fields."""
        self._nested = {name: hint for name, hint in self.hints.items() if _eq_may_ignore_parts(hint)}
        simple = [name for name in self.hints if name not in self._nested]
        self._simple = _getter(simple)
        hidden = library.hidden_members or self._private
        self._all_but_nested = _getter([*simple, *hidden])
        self._comparers: dict[type, Comparer] = {}

    def is_equal(self, given: Any, back: Any) -> bool:
        """Return True if a fast check finds the decoded record `back` equal to `given`. False only means "unknown"."""
        try:
            old, new = self._all_but_nested(given), self._all_but_nested(back)
            # pydantic also converts between values that are equal, such as True and 1.
            if old != new or (self._is_validated and list(map(type, old)) != list(map(type, new))):
                return False
            for name in self._nested:
                if not self._is_equal_part(getattr(given, name), getattr(back, name)):
                    return False
        except AttributeError, ArithmeticError:  # a field that was never set, or a signaling NaN
            return False
        return True

    def _is_equal_part(self, given: Any, back: Any) -> bool:
        kind = type(back)
        if type(given) is not kind:
            return False
        if (comparer := self._comparers.get(kind)) is not None:
            return comparer.is_equal(given, back)
        if kind is list or kind is tuple:
            return len(given) == len(back) and all(map(self._is_equal_part, given, back))
        if kind is dict and datetime.time not in map(type, back):
            return given.keys() == back.keys() and all(self._is_equal_part(given[key], back[key]) for key in given)
        if given is back or not is_record(kind):
            return given is back or (kind in (str, int, float) and given == back)
        self._comparers[kind] = comparer_of(kind)
        return self._is_equal_part(given, back)

    def change(self, given: Any, back: Any) -> Change | None:
        """Return the first field in which the decoded record `back` differs from `given`, or None."""
        try:
            doubtful = self._nested if self._simple(given) == self._simple(back) else self.hints
        except AttributeError, ArithmeticError:  # a field that was never set, or a signaling NaN
            doubtful = self.hints
        for name, hint in doubtful.items():
            old, new = getattr(given, name, _MISSING), getattr(back, name, _MISSING)
            if old is _MISSING or is_kept(old, new, hint):
                continue
            if name not in self._recomputed or not _is_replaced_by_hook(back, name, old):
                return Change(name, old, new)
        if self._is_validated and (pydantic_extras(given) or pydantic_private(given)):
            return _undeclared_change(given, back)
        if self._private:
            old, new = ({name: getattr(one, name, None) for name in self._private} for one in (given, back))
            return _private_change(old, new)
        return None


comparer_of: Final = per_class(Comparer)


def _is_replaced_by_hook(record: Any, name: str, value: Any) -> bool:
    """Return True if `__post_init__` overwrites the field `name` when it holds `value`."""
    trial = copy.copy(record)
    object.__setattr__(trial, name, copy.deepcopy(value))
    try:
        trial.__post_init__()
    except AttributeError, LookupError, TypeError, ValueError:
        return False
    return not is_kept(value, getattr(trial, name))


def _getter(names: list[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Return a function that returns the attributes `names` of a record as a tuple, for comparisons."""
    if not names:
        return lambda record: ()
    if len(names) == 1:
        return operator.attrgetter(names[0], names[0])
    return operator.attrgetter(*names)


def _eq_may_ignore_parts(hint: Any) -> bool:
    """Return True if `==` may ignore a part of a value: a field of a nested record, or the zone of a time of day."""
    return any(is_record(cls) or cls is datetime.time for cls in map(class_of, reachable(hint)))


def _undeclared_change(given: Any, back: Any) -> Change | None:
    """Compare the extra fields and the private attributes of pydantic models."""
    extra = pydantic_extras(back) or {}
    for name, value in (pydantic_extras(given) or {}).items():
        if not is_kept(value, extra.get(name, _MISSING)):
            return Change(name, value, extra.get(name))
    return _private_change(pydantic_private(given) or {}, pydantic_private(back) or {})


def _private_change(given: Mapping[str, Any], back: Mapping[str, Any]) -> Change | None:
    for name, value in given.items():
        is_data = value is None or _has_equality(type(value))  # not a lock or a connection
        if is_data and not is_kept(value, back.get(name, _MISSING)):
            return Change(name, value, back.get(name))
    return None


def _has_equality(cls: Any) -> bool:
    return cls.__eq__ is not object.__eq__


def is_kept(given: Any, back: Any, hint: Any = Any) -> bool:
    """Return True if the decoded value `back` equals `given`, allowing for a conversion to the type `hint`."""
    if given is back:
        return True
    kind: type = type(back)
    if type(given) is kind:
        if is_record(kind):
            return comparer_of(kind).change(given, back) is None
        return _same_parts(given, back, hint)
    if back is _MISSING:
        return False
    if _may_convert(given, back, hint):
        return _converted(given, back, hint)
    if is_record(kind) or not _is_of_same_kind(given, back):
        return False
    return _same_parts(given, back, hint)


def is_exact(given: Any, back: Any, hint: Any = Any) -> bool:
    """Return True if the decoded `back` equals `given`, including the digits of Decimals and the offsets of times."""
    return is_kept(given, back, hint) and sorted(_exact_strings(given)) == sorted(_exact_strings(back))


def _exact_strings(value: Any) -> list[str]:
    """Return the string forms of all Decimals and times within `value`, which show digits and offsets."""
    if isinstance(value, decimal.Decimal):
        return [str(value)]
    if isinstance(value, (datetime.datetime, datetime.time)):
        return [value.isoformat()]
    if is_record(type(value)):
        value = _field_values(value)
    if isinstance(value, Mapping):
        value = list(value.items())
    if isinstance(value, _UNORDERED):
        return [text for part in value for text in _exact_strings(part)]
    return []


def _is_of_same_kind(given: Any, back: Any) -> bool:
    """Return True if both values are the same kind of container, or neither is one. A tuple is not a list."""
    return all(isinstance(given, kind) == isinstance(back, kind) for kind in (*_SEQUENCES, Set))


def _may_convert(given: Any, back: Any, hint: Any) -> bool:
    """Return True if `given` does not have the declared type `hint`, so that a conversion to `back` is allowed."""
    if back is None:
        return False  # JSON writes null for NaN
    declared = arms(hint)
    classes = [class_of(arm) for arm in declared if typing.get_origin(arm) is not typing.Literal]
    if None in classes:
        return False
    if isinstance(given, enum.Enum) and given.value == back:
        # pydantic's use_enum_values declares the enum and holds its values.
        return type(given) in classes and type(back) not in classes
    if any(given in typing.get_args(arm) for arm in declared if typing.get_origin(arm) is typing.Literal):
        return False
    return not any(_is_instance(given, cls) for cls in classes)


def _is_instance(value: Any, cls: type | None) -> bool:
    """Like isinstance, but also for classes that refuse to be checked, such as protocols."""
    if cls is None or cls.__module__ != "collections.abc":
        return cls in type(value).__mro__
    return isinstance(value, cls)


def _converted(given: Any, back: Any, hint: Any) -> bool:
    """Return True if converting `given` to `back`, which has another class, has lost no data."""
    if _has_fields(back):
        return _converted_to_record(given, back)
    if _has_fields(given) and isinstance(back, Mapping):
        # A struct may leave out its defaults, so only the members that were written count.
        members = {stored: getattr(given, name) for stored, name in _stored_fields(type(given))}
        given = {name: value for name, value in members.items() if name in back}
        back = {name: back[name] for name in given}
    for kinds in (_SEQUENCES, Mapping):
        if isinstance(given, kinds) and isinstance(back, kinds):
            return _same_parts(given, back, hint)
    if isinstance(given, _UNORDERED) and isinstance(back, _UNORDERED):
        return _contents(given) == _contents(back) or not any(map(_is_bytes, (*given, *back)))
    if _is_bytes(given) or _is_bytes(back):
        # JSON has bytes as base64, so it takes bytes and text for each other and changes their content.
        contents = _contents([given, back])
        return len(contents) == 1 or None in contents
    return True


def _converted_to_record(given: Any, back: Any) -> bool:
    if is_record(type(given)):
        given = _field_values(given)
    if not isinstance(given, Mapping):
        # A validator has made the record of another form, such as a text.
        return True
    comparer = comparer_of(type(back))
    hints, names = comparer.hints, comparer.by_stored_name
    named = ((str(names.get(name, name)), value) for name, value in given.items())
    return all(is_kept(value, getattr(back, name, _MISSING), hints.get(name, Any)) for name, value in named)


def _has_fields(value: Any) -> bool:
    """Return True if a value is a record that is stored by its fields, unlike a root model."""
    return is_record(type(value)) and not library_of(type(value)).is_root


@per_class
def _stored_fields(cls: type) -> list[tuple[str, str]]:
    """Return the stored name and the name of each field."""
    return list(zip(stored_hints(cls), member_hints(cls), strict=True))


def _field_values(record: Any) -> dict[str, Any]:
    return {name: getattr(record, name) for name in member_hints(type(record))}


def _unwrapped(value: Any) -> Any:
    """Return the value that a root model or a secret holds, or the string of a path."""
    if library_of(type(value)).is_root:
        value = value.root
    if hasattr(value, "get_secret_value"):
        return value.get_secret_value()
    if hasattr(value, "__fspath__"):
        return value.__fspath__()
    return value


def _is_bytes(value: Any) -> bool:
    return isinstance(_unwrapped(value), _BYTES)


def _contents(values: Iterable[Any]) -> set[bytes | None]:
    """Return `values` as bytes, with strings in UTF-8. Values of any other type appear as None."""
    found: set[bytes | None] = set()
    for value in map(_unwrapped, values):
        if isinstance(value, str):
            found.add(value.encode())
        elif isinstance(value, _BYTES):
            found.add(bytes(value))
        else:
            found.add(None)
    return found


def _same_parts(given: Any, back: Any, hint: Any) -> bool:
    if isinstance(given, _SEQUENCES) and isinstance(back, _SEQUENCES):
        return len(given) == len(back) and all(map(is_kept, given, back, _element_hints(hint, back)))
    if isinstance(given, Mapping) and isinstance(back, Mapping):
        return _same_items(given, back, _arm_of(hint, back))
    if isinstance(given, Set) and isinstance(back, Set):
        (element,) = typing.get_args(_arm_of(hint, back)) or (Any,)
        return _matched(given, back, element) is not None
    return _same_scalars(given, back)


def _arm_of(hint: Any, value: Any) -> Any:
    """Return the arm of `hint` that the container `value` is an instance of, or Any if that is ambiguous."""
    found = [arm for arm in arms(hint) if _is_instance(value, class_of(arm))]
    if len(found) == 1:
        return found[0]
    return Any


def _element_hints(hint: Any, sequence: Any) -> list[Any]:
    arm = _arm_of(hint, sequence)
    hints = list(member_hints(arm).values()) or [one for one in typing.get_args(arm) if one is not ...]
    # A tuple has a type for each element, and a list one for all.
    if len(hints) == len(sequence):
        return hints
    if len(hints) == 1:
        return hints * len(sequence)
    return [Any] * len(sequence)


def _same_items(given: Mapping[Any, Any], back: Mapping[Any, Any], arm: Any) -> bool:
    named, declared = member_hints(arm), typing.get_args(arm)
    key_hint: Any = Any
    value_hint: Any = Any
    # The arguments of a generic typed dict are not the types of its keys and values.
    if len(declared) == 2 and not named:
        key_hint, value_hint = declared
    pairs = _matched(given.keys(), back.keys(), key_hint)
    if pairs is None or (type(given) is type(back) and hasattr(given, "move_to_end") and list(given) != list(back)):
        return False
    return all(is_kept(given[old], back[new], named.get(old, value_hint)) for old, new in pairs)


def _matched(given: Set[Any], back: Set[Any], hint: Any) -> list[tuple[Any, Any]] | None:
    """Pair each element of `given` with its decoded counterpart in `back`. Return None if the sets differ."""
    if len(given) != len(back):
        return None
    equal = {one: one for one in back}
    by_text = {_text(one): one for one in back if one not in given}
    pairs = [(one, equal[one] if one in equal else by_text.pop(_text(one), _MISSING)) for one in given]
    if all(is_kept(old, new, hint) for old, new in pairs):
        return pairs
    return None


def _text(value: Any) -> str:
    """Return a string by which an element of a set is matched with its decoded form, which may have another class."""
    if isinstance(value, datetime.datetime) and value.utcoffset() is not None:
        return str(value.timestamp())
    return str(stored_value(value))


def _same_scalars(given: Any, back: Any) -> bool:
    if isinstance(given, decimal.Decimal) and isinstance(back, decimal.Decimal) and given.is_nan():
        return back.is_nan()
    if isinstance(given, datetime.time) and isinstance(back, datetime.time):
        return given == back and (given.tzinfo is None) == (back.tzinfo is None)
    if given == back:
        return True
    # NaN is unequal to itself, but has the same text.
    if isinstance(given, (float, complex)) and isinstance(back, (float, complex)):
        return str(given) == str(back)
    if isinstance(given, datetime.datetime) and isinstance(back, datetime.datetime):
        return _same_instant(given, back)
    has_no_equality = type(given) is type(back) and not _has_equality(type(given))
    return has_no_equality and hasattr(given, "__dict__") and is_kept(vars(given), vars(back))


def _same_instant(given: datetime.datetime, back: datetime.datetime) -> bool:
    """Return True if two times are the same instant. `==` can be wrong around a daylight saving change."""
    if given.utcoffset() is None or back.utcoffset() is None:
        return False
    return given - _EPOCH == back - _EPOCH
