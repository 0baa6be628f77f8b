"""The fields of a table and of the records nested in it, and their JSON Schema. No I/O."""

import dataclasses
import itertools
from collections.abc import Iterable, Mapping
from typing import Any, Final, Literal, NamedTuple

from pytikv.model.schema.definition.types import Type, arms_of, inner_types, is_record

MAX_RECORDS: Final = 1000
"""The most nested records in one class, counting each use. Classes that contain each other multiply them."""

_KEYWORDS: Final = {
    "writable": "x-writable",
    "announced": "x-announced",
    "former_names": "x-former-names",
    "retired_names": "x-retired-names",
    "older_stored_names": "x-older-stored-names",
    "may_be_absent": "x-absent",
    "group": "x-group",
    "oneof": "x-oneof",
    "is_dropping": "x-dropping",
    "is_closed": "x-closed",
}
_VALUE_KEYWORDS: Final = {"missing": "default", "fill": "x-fill"}
_OF_FIELD: Final = frozenset(("x-name", *_KEYWORDS.values(), *_VALUE_KEYWORDS.values()))


@dataclasses.dataclass(frozen=True)
class Field:
    """A field of a table or of a nested record. Its default values are given in their JSON form."""

    name: str
    stored_name: str
    """The field's name in encoded rows, such as `#2` in protobuf. It never changes, and is never reused."""
    type: Type
    """The type of the values that existing rows may have."""
    missing: tuple[Any, ...] = ()
    """The stored default, which rows without the field read as, in a tuple. Empty if there is none."""
    fill: tuple[Any, ...] = ()
    """The value that a class without the field writes until the field is dropped, in a tuple. Empty if none."""
    writable: Type | None = None
    """The narrower type that writes must have while a migration checks the existing rows. None if nested."""
    announced: Type | None = None
    """The type that `finish` will give the field. Classes may declare it, but it is not enforced yet."""
    former_names: tuple[str, ...] = ()
    """The names from before a rename, which classes may use until `finish`."""
    retired_names: tuple[str, ...] = ()
    """The names from before finished renames."""
    older_stored_names: tuple[str, ...] = ()
    """The names that an adopted table had in `renamed`, the oldest first. Its rows may still have them."""
    may_be_absent: bool = False
    """Whether a record may have no value at all, as for a key of a typed dict that is not required."""
    group: str | None = None
    default: Literal["constant", "factory"] | None = dataclasses.field(default=None, compare=False)
    """The kind of default that a table's own class declares, for the notes of `make`. It is not stored."""
    is_dropping: bool = False
    """Whether `finish` will drop the field."""
    is_closed: bool = False
    """Whether the drop has begun. No class may declare the field, but writers preserve it for older leases."""
    oneof: str | None = None
    """The name of the protobuf oneof that the field belongs to."""

    @property
    def number(self) -> int:
        """The number of a protobuf field. Otherwise 0."""
        return number_in(self.stored_name) if self.name != self.stored_name else 0

    @property
    def is_required(self) -> bool:
        """Whether every stored record must have the field."""
        return not self.missing and not self.may_be_absent

    @property
    def stored_names(self) -> tuple[str, ...]:
        """All names under which rows may have the field."""
        return (self.stored_name, *self.older_stored_names)

    @property
    def written_type(self) -> Type:
        """The type that newly written values must have."""
        return self.type if self.writable is None else self.writable


class Dropped(NamedTuple):
    """A field that was dropped."""

    name: str
    stored_name: str
    """The field's name in encoded rows. Old rows may still have values under it."""
    group: str | None = None


@dataclasses.dataclass(frozen=True)
class Record:
    """The fields of a row or of a nested record, by their names."""

    name: str
    fields: Mapping[str, Field]
    dropped: tuple[Dropped, ...] = ()

    @classmethod
    def of(cls, arm: Type) -> Record:
        """Parse `arm`, the JSON Schema of a record, into a `Record`."""
        fields = by_name(_field(name, member) for name, member in arm["properties"].items())
        return cls(arm.get("$id", ""), fields, tuple(Dropped(*one) for one in arm.get("x-dropped", ())))

    @property
    def type(self) -> Type:
        """The JSON Schema of the record, from which `of` rebuilds it."""
        arm: dict[str, Any] = {"type": "object"}
        if self.name:
            arm["$id"] = self.name
        arm["properties"] = {field.stored_name: _member(field) for field in self.fields.values()}
        arm["required"] = sorted(field.stored_name for field in self.fields.values() if field.is_required)
        if self.dropped:
            arm["x-dropped"] = list(map(list, self.dropped))
        return arm

    def find(self, name: str) -> Field | None:
        """Return the field that has this name, or had it before an unfinished rename."""
        if name in self.fields:
            return self.fields[name]
        return next((field for field in self.fields.values() if name in field.former_names), None)

    def with_field(self, name: str, field: Field | None) -> Record:
        """Return a copy in which the field `name` is set to `field`, or removed if that is None."""
        fields = {**self.fields, name: field}
        return dataclasses.replace(self, fields=by_name(filter(None, fields.values())))

    def with_dropped(self, *dropped: Dropped) -> Record:
        """Return a copy that also lists `dropped` as dropped fields."""
        # Different databases may finish the steps in different orders.
        ordered = sorted({*self.dropped, *dropped}, key=lambda one: (one.name, one.stored_name))
        return dataclasses.replace(self, dropped=tuple(ordered))

    def free_stored_name(self, wanted: str) -> str:
        """Return a stored name that no field has ever had: `wanted`, or else one such as `credit~2`."""
        taken = {one.stored_name for one in self.dropped}
        for field in self.fields.values():
            taken.update((field.stored_name, *field.older_stored_names))
        numbered = (f"{wanted}~{number}" for number in itertools.count(2))
        return next(name for name in itertools.chain([wanted], numbered) if name not in taken)


def number_in(stored_name: str) -> int:
    """Return the protobuf field number that a stored name stands for, or 0."""
    digits = stored_name[1:]
    return int(digits) if stored_name.startswith("#") and digits.isdecimal() else 0


def by_name(fields: Iterable[Field]) -> dict[str, Field]:
    """Return fields by their names."""
    return {field.name: field for field in fields}


def tag_in(field: Field) -> tuple[Any, ...]:
    """Return a tuple with the value of `field` if it is a tag, which allows only one value. Otherwise return `()`."""
    values = tuple(field.type.get("enum", ()))
    return values if len(values) == 1 else ()


def records_in(type_: Type) -> list[Record]:
    """Return the records of a type, also those in its containers, but not those within other records."""
    found = []
    for arm in arms_of(type_):
        if is_record(arm):
            found.append(Record.of(arm))
        for inner in inner_types(arm):
            found += records_in(inner)
    return found


def definitions_in(type_: Type) -> dict[str, Type]:
    """Return the records of a type at any depth, by the names that `$ref` uses."""
    found: dict[str, Type] = {}
    for record in records_in(type_):
        for field in record.fields.values():
            found |= definitions_in(field.type)
        found[record.name] = record.type
    return found


def _member(field: Field) -> dict[str, Any]:
    member = dict(field.type)
    if field.name != field.stored_name:
        member["x-name"] = field.name
    for attribute, keyword in _VALUE_KEYWORDS.items():
        if held := getattr(field, attribute):
            member[keyword] = held[0]
    for attribute, keyword in _KEYWORDS.items():
        value = getattr(field, attribute)
        # An empty dict is the type that allows any value.
        if value not in (None, (), False):
            member[keyword] = list(value) if isinstance(value, tuple) else value
    return member


def _field(stored_name: str, member: Type) -> Field:
    options: dict[str, Any] = {}
    for attribute, keyword in _VALUE_KEYWORDS.items():
        if keyword in member:
            options[attribute] = (member[keyword],)
    for attribute, keyword in _KEYWORDS.items():
        if keyword in member:
            value = member[keyword]
            options[attribute] = tuple(value) if isinstance(value, list) else value
    type_ = {keyword: value for keyword, value in member.items() if keyword not in _OF_FIELD}
    return Field(member.get("x-name", stored_name), stored_name, type_, **options)
