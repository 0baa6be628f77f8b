"""A common view of dataclasses, msgspec structs, pydantic models and generated protobuf messages.

`Records` lists the fields with their types, reads and changes the fields of a record, and checks records. `kinds` has
its subclass for each kind of class, and `codecs` turns records into bytes.

Before a record is written, it must be of the table's class and every field must have a value of its declared type. For
plain classes and unions of them, the class of a value shows that it will be read back equal. Other types are *deep*
(containers, Any, literals, nested records, constraints), and so are classes that run code when they are read
(`__post_init__`, and all of pydantic). For these, the codec encodes the record, reads it back and compares it before it
is written. Protobuf messages check themselves.
"""

from __future__ import annotations

import copy
import datetime
import enum
import operator
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

from pytikv.errors import ConfigError
from pytikv.model.errors import RowError, shown
from pytikv.model.records.fields import Field, is_flat, property_of
from pytikv.model.records.hints import aliases_of, arms, member_hints, per_class

__all__ = ["Field", "Records", "fits", "names_of", "require_msgspec"]

R = TypeVar("R")


class Records(ABC, Generic[R]):
    """The view of one class, for one table. Immutable."""

    kind: str
    default_codec = "json"
    has_extras = False
    """Whether records may have fields that the class does not declare."""
    plain_cells: frozenset[str] = frozenset()
    """The fields of an unknown type that CSV has as plain text all the same."""

    def __init__(self, cls: type[R], table: str, fields: tuple[Field, ...]) -> None:
        self.cls = cls
        self.table = table
        self.fields = {field.name: field for field in fields}
        stored = getattr(cls, "__struct_encode_fields__", ())
        self.wire_names = {name: wire for name, wire in zip(self.fields, stored, strict=False) if name != wire}
        """The stored names of the fields that a msgspec struct renames."""
        self._properties: dict[str, tuple[Field, Callable[[Any], Any]]] = {}  # filled by `part`
        self._only_floats = {one.name for one in fields if float in arms(one.hint) and int not in arms(one.hint)}
        self._exact = [
            (one.name, frozenset(one.classes or ()) - ({int} if one.name in self._only_floats else set()))
            for one in fields
        ]
        self._moments = [one.name for one in fields if {datetime.datetime, datetime.time} & set(one.classes or ())]
        self._floats = {one.name for one in fields if one.classes is not None and float in one.classes}

    def part(self, name: Any) -> Field | None:
        """Return a field or a property, which indexes and conditions can contain, or None."""
        if name in self.fields:
            return self.fields[name]
        found = self._properties.get(name) or property_of(self.cls, name)
        if found is None:
            return None
        if name not in self._properties:
            if float in (found[0].classes or ()):
                self._floats = self._floats | {name}  # a new set, because other threads may read the old one
            self._properties[name] = found
        return found[0]

    def classes_of(self, name: str) -> tuple[type, ...] | None:
        """Return the possible classes of a field or property, or None if unknown."""
        found = self.part(name)
        return None if found is None else found.classes

    @property
    def is_deep(self) -> bool:
        """Whether a record must be encoded and read back, because `check` is not enough."""
        if hasattr(self.cls, "__post_init__") or len(member_hints(self.cls)) > len(self.fields):
            return True
        return any(not is_flat(field.hint) for field in self.fields.values())

    def check(self, record: R) -> bool:
        """Raise RowError if the record is not of this class, or if a value does not have its declared type.

        Return True if every codec keeps all values as they are. For a deep class, the result proves nothing.
        """
        is_ordinary = type(record) is self.cls or self._check_class(record)
        for name, exact in self._exact:
            value = getattr(record, name, _MISSING)
            if type(value) not in exact and not self._check_value(name, value):
                is_ordinary = False
        for name in self._moments:
            value = getattr(record, name)
            zone = getattr(value, "tzinfo", None)
            if zone is not None and zone is not datetime.UTC and not _has_ordinary_offset(value):
                is_ordinary = False
        return is_ordinary

    def _check_class(self, record: R) -> bool:
        if not isinstance(record, self.cls):
            raise self.error(f"stores records of class {self.cls.__name__}, not {type(record).__name__}")
        lost = _added_fields(type(record), self.cls) or ([] if self.has_extras else list(self.extras(record)))
        if lost:
            raise self.error(f"would be lost: {type(record).__name__} has it, but not {self.cls.__name__}", lost[0])
        return False

    def _check_value(self, name: str, value: Any) -> bool:
        field = self.fields[name]
        if value is _MISSING:
            raise self.error("is missing", name)
        if field.classes is not None and not fits(value, field.classes):
            raise self.error(f"must be {names_of(field.classes)}, not {type(value).__name__}: {shown(value)}", name)
        return type(value) is int and self.key_part(name, value) == value

    def error(self, text: str, field: str = "") -> RowError:
        """Return an error about this table or one of its fields."""
        place = f"field {field!r} of table {self.table!r}" if field else f"table {self.table!r}"
        return RowError(f"{place} {text}", table=self.table, field=field)

    def field_of(self, error: Exception) -> str:
        """Return the field that an error of msgspec or pydantic is about, or an empty text."""
        name = _place_of(error)
        if name not in self.fields or name in self.wire_names:
            name = aliases_of(self.cls).get(name, name)
        return name if name in self.fields else ""

    def get(self, record: R, name: str) -> Any:
        """Return the value of a field or property. `record` may be an object with the main fields."""
        if name not in self._properties:
            return getattr(record, name)
        try:
            return self._properties[name][1](record)
        except Exception as error:
            raise self.error(f"cannot be computed for {shown(record)}: {error!r}", name) from error

    def picker(self, names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
        """Return a function that returns these fields of a record."""
        if not self._properties.keys().isdisjoint(names):
            return lambda record: tuple([self.get(record, name) for name in names])
        if len(names) == 1:
            (only,) = names
            return lambda record: (getattr(record, only),)
        return operator.attrgetter(*names)

    def key_picker(self, names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
        """Like `picker`, in the form that keys use. The function raises RowError."""
        pick = self.picker(names)
        if self._floats.isdisjoint(names):
            return pick
        return lambda record: tuple(map(self.key_part, names, pick(record)))

    def key_part(self, name: str, value: Any) -> Any:
        """Return a value in the form that keys use: an int in a float field becomes a float. Raises RowError."""
        if type(value) is not int or name not in self._floats:
            return value
        try:
            return float(value)
        except OverflowError:
            raise self.error(f"is a float, and {shown(value)} is too large for it", name) from None

    def asked_part(self, name: str, value: Any) -> Any:
        """Check a value that a caller searches for, and return it as `key_part` does. Raises RowError."""
        classes = self.classes_of(name)
        if classes is not None and type(value) not in classes and not fits(value, classes):
            if type(value) is str and any(issubclass(one, str) and not issubclass(one, enum.Enum) for one in classes):
                return value  # keys store a subclass of str as its text
            for one in classes:  # enum members can also be found by value, since keys return them that way
                if issubclass(one, enum.Enum) and value in [member.value for member in one]:
                    return value
            raise self.error(f"is {names_of(classes)}, so it cannot be {type(value).__name__} {shown(value)}", name)
        return self.key_part(name, value)

    @abstractmethod
    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        """Return fields by name, in the form that codecs need."""

    def extras(self, record: Any) -> Mapping[str, Any]:
        """Return the fields of a record that its class does not declare."""
        return {}

    def create(self, values: dict[str, Any]) -> R:
        """Return the record with these fields. Raises what the class raises."""
        return self.cls(**values)

    @abstractmethod
    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        """Return a copy with some fields changed. Raises RowError if a name or value does not fit."""

    def with_field(self, record: R, name: str, value: object) -> R:
        """Return a shallow copy in which one field is set. Unlike `replace`, this runs none of the class's code."""
        changed = copy.copy(record)
        object.__setattr__(changed, name, value)
        return changed

    def _plain_values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        """Return fields as they will be read back: an int in a float field becomes a float."""
        values = {name: getattr(record, name) for name in names}
        for name in self._only_floats & values.keys():
            values[name] = self.key_part(name, values[name])
        return values

    def refuse_unknown(self, changes: Mapping[str, Any]) -> None:
        """Raise RowError for an unknown field."""
        for name in changes:
            if name not in self.fields:
                raise self.error(f"has no field {name!r}; it has {', '.join(self.fields)}")


_MISSING: Final = object()


@per_class
def _added_fields(subclass: type, base: type) -> list[str]:
    inherited = member_hints(base)
    return [name for name in member_hints(subclass) if name not in inherited]


def _has_ordinary_offset(moment: Any) -> bool:
    """Tell whether a time's offset is whole minutes, as ISO 8601 needs, and cannot move it beyond the calendar."""
    offset = moment.utcoffset()
    is_minutes = offset is not None and not offset.seconds % 60 and not offset.microseconds
    return is_minutes and getattr(moment, "year", None) not in (datetime.MINYEAR, datetime.MAXYEAR)


def fits(value: Any, classes: tuple[type, ...]) -> bool:
    """Like isinstance, but bool is not an int and datetime is not a date: codecs and keys distinguish them."""
    if not isinstance(value, classes):
        return False
    if isinstance(value, bool):
        return bool in classes or int not in classes
    if isinstance(value, datetime.datetime):
        return datetime.datetime in classes or datetime.date not in classes
    return True


def names_of(classes: Iterable[type]) -> str:
    """Return the names of classes, for messages."""
    return " or ".join("None" if one is type(None) else one.__name__ for one in dict.fromkeys(classes))


def require_msgspec(what: str) -> None:
    """Raise ConfigError if msgspec is not installed."""
    try:
        import msgspec  # noqa: F401
    except ImportError:
        raise ConfigError(f'{what} need msgspec: run pip install "pytikv[model]"') from None


def _place_of(error: Exception) -> str:
    """Return the name of the member that an error of msgspec or pydantic is about, or an empty text."""
    listed = getattr(error, "errors", None)
    if listed is not None:
        place = listed(include_url=False, include_input=False)[0]["loc"]
        return str(place[0]) if place else ""
    found = _PLACE.search(str(error))
    return found.group(1) if found else ""


_PLACE: Final = re.compile(r"(?:missing required field `|unknown field `|at `\$\.)(\w+)")
