"""Translate the type hints of a class or a migration into the types of a schema. No I/O.

Only declarations count. Validators and default factories are never inspected.
"""

import collections.abc
import dataclasses
import enum
import keyword
import math
import re
import typing
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from pytikv._support.dates import unfrozen
from pytikv.introspection.libraries import is_read_only, pydantic_fields
from pytikv.model.errors import SchemaError
from pytikv.model.records import fields as classes
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import aliased, arms, class_of, is_typed_dict, stored_value, tag_of, wire_names_of
from pytikv.model.records.kinds.views import is_optional_key
from pytikv.model.records.plain import record_form
from pytikv.model.records.scalars import scalar_of
from pytikv.model.schema.definition.field_types import LIMITS, MEMBERS, NULL
from pytikv.model.schema.definition.fields import MAX_RECORDS, Field, Record, by_name, tag_in
from pytikv.model.schema.definition.limits import limits_in, with_limits
from pytikv.model.schema.definition.types import (
    ANY,
    TEXT,
    Type,
    arms_of,
    choice,
    is_nullable,
    is_record,
    kind_of,
    union,
    with_inner_types,
)
from pytikv.model.schema.definition.values import as_json, fault_of, typed

_TEXT_MODULES: Final = ("pathlib", "ipaddress", "zoneinfo", "pydantic.networks")
_WRAPPERS: Final = (typing.Final, typing.Required, typing.NotRequired, typing.Union)
_OF_PYDANTIC: Final[dict[str, Any]] = {
    "AwareDatetime": {"type": "string", "format": "date-time", LIMITS: {"tz": True}},
    "NaiveDatetime": {"type": "string", "format": "date-time", LIMITS: {"tz": False}},
    "SecretStr": TEXT,
}


@dataclasses.dataclass(frozen=True, eq=False)
class Described:
    """A marker in `Annotated` that supplies the schema type directly, instead of the annotated hint."""

    type: Type


def type_of(hint: Any) -> Type:
    """Return the type of a hint.

    >>> type_of(list[int] | None)
    {'anyOf': [{'type': 'array', 'items': {'type': 'integer'}}, {'type': 'null'}]}
    """
    return _Translator().type(hint, ())


def fields_of(view: classes.ClassView) -> dict[str, Field]:
    """Return the schema fields of a table's class, with constant defaults as their stored defaults."""
    return by_name(_Translator().fields(view, ()))


def with_implied_missing(field: Field) -> Field:
    """Return `field` with None as its stored default, if it allows None and has no other default, as in SQL."""
    if field.is_required and is_nullable(field.type):
        return dataclasses.replace(field, missing=(None,))
    return field


class _Translator:
    """Translates the types within one class. `around` has the hints that enclose the present one."""

    def __init__(self) -> None:
        # The arguments of a generic class need not be hashable, so the hints are not the keys.
        self._hints: dict[str, Any] = {}
        self._records = 0

    def fields(self, view: classes.ClassView, around: tuple[Any, ...]) -> list[Field]:
        return [self._field(view, field, around) for field in view.fields]

    def _field(self, view: classes.ClassView, field: classes.Field, around: tuple[Any, ...]) -> Field:
        cls, name = view.cls, field.name
        default = _constant_default(cls, field)
        if (form := record_form(cls)) and name in form.encoded:
            # A serializer decides what is stored.
            type_, default = ANY, tuple(one for one in default if one is None)
        else:
            type_ = self.type(field.hint, around, [pydantic_fields(cls).get(name)])
        missing = tuple(as_json(typed(type_, one)) for one in default if fault_of(type_, one) is None)
        may_be_absent = not missing and _may_be_absent(view, field)
        stored_name = wire_names_of(cls).get(name, name)
        found = Field(name, stored_name, type_, missing, may_be_absent=may_be_absent)
        if field.default is not None:
            found = dataclasses.replace(found, default="constant" if default or field.constant else "factory")
        return with_implied_missing(found)

    def type(self, hint: Any, around: tuple[Any, ...], notes: Sequence[Any] = ()) -> Type:
        found: list[Type] = []
        given: list[Type] = []
        for arm, of_arm in _annotated_arms(hint, tuple(notes)):
            if described := [note.type for note in of_arm if isinstance(note, Described)]:
                given += described
            elif arm is not msgspec.UnsetType:
                limits = dict(limits_in(of_arm))
                found += [with_limits(one, limits) for one in arms_of(self._arm(unfrozen(arm), around))]
        if sum(kind_of(arm) == "record" for arm in found) > 1:
            found = list(map(_with_required_tags, found))
        return union([*given, *found])

    def _arm(self, arm: Any, around: tuple[Any, ...]) -> Type:
        if typing.get_origin(arm) is typing.Literal:
            return _choice(typing.get_args(arm))
        view = view_of(arm)
        if view is not None and _has_named_fields(view):
            return self._record(arm, view, around)
        if self._is_endless(arm, around):
            return ANY
        if view is not None:
            return self._unnamed(view, (*around, arm))
        return self._of_class(arm, (*around, arm))

    def _is_endless(self, arm: Any, around: tuple[Any, ...]) -> bool:
        """Return True if `arm` contains itself with no record in between, so that no `$ref` could express it."""
        for outer in reversed(around):
            if outer == arm or outer in self._hints.values():
                return bool(outer == arm)
        return False

    def _record(self, arm: Any, view: classes.ClassView, around: tuple[Any, ...]) -> Type:
        name = re.sub(r"\W+", "_", view.cls.__name__).strip("_") or "Record"
        while self._hints.setdefault(name, arm) != arm:
            name += "_"
        if arm in around:
            return {"$ref": name}
        self._records += 1
        if self._records > MAX_RECORDS:
            raise SchemaError(
                f"records such as {name} are nested over {MAX_RECORDS} times: declare some fields as dict"
            )
        return Record(name, by_name(self._members(view, (*around, arm)))).type

    def _members(self, view: classes.ClassView, around: tuple[Any, ...]) -> list[Field]:
        tags = [Field(name, name, choice([tag])) for name, tag in tag_of(view.cls).items()]
        return [*tags, *self.fields(view, around)]

    def _unnamed(self, view: classes.ClassView, around: tuple[Any, ...]) -> Type:
        """Return the type of a class that is stored without field names, such as a named tuple or a root model."""
        if view.form in ("message", "map"):
            return ANY
        fields = self._members(view, around)
        if view.form == "root":
            return fields[0].type
        arm = {"type": "array", "prefixItems": [field.type for field in fields]}
        names = [field.name for field in fields]
        # A migration writes it as a named tuple, which does not accept every name.
        if any(not name.isidentifier() or name.startswith("_") or keyword.iskeyword(name) for name in names):
            return arm
        return {**arm, "title": view.cls.__name__, MEMBERS: {name: at for at, name in enumerate(names)}}

    def _of_class(self, arm: Any, around: tuple[Any, ...]) -> Type:
        cls, of_values = class_of(arm), classes.classes_of(arm)
        if cls is None or not of_values:
            return ANY
        if cls is type(None):
            return NULL
        if issubclass(cls, enum.Enum):
            return _enum(cls)
        if cls.__module__ == "pydantic.types" and cls.__name__ in _OF_PYDANTIC:
            return dict(_OF_PYDANTIC[cls.__name__])
        if scalar := scalar_of(bytes if issubclass(cls, bytearray) else of_values[0]):
            return scalar.schema
        if cls.__module__.startswith(_TEXT_MODULES):
            return TEXT
        if not issubclass(cls, collections.abc.Collection):
            return ANY
        arguments = typing.get_args(arm)
        inner = [self.type(one, around) for one in arguments if one is not ...]
        return _container(cls, inner, is_fixed=bool(arguments) and ... not in arguments)


def _with_required_tags(arm: Type) -> Type:
    """Remove the stored defaults from the tags of a record in a union, since the stored tag selects the class."""
    if not is_record(arm):
        return arm
    record = Record.of(arm)
    for field in record.fields.values():
        if tag_in(field):
            record = record.with_field(field.name, dataclasses.replace(field, missing=()))
    return record.type


def _has_named_fields(view: classes.ClassView) -> bool:
    # A step could not name a key with a dot, which a typed dict may have.
    if is_typed_dict(view.cls):
        return all(one.name and "." not in one.name for one in view.fields)
    return view.form == "map"


def _container(cls: type, inner: list[Type], *, is_fixed: bool) -> Type:
    if issubclass(cls, collections.abc.Mapping):
        # A Counter has only the type of its keys.
        return with_inner_types({"type": "object", "additionalProperties": ANY}, [*inner, ANY, ANY])
    if issubclass(cls, tuple) and is_fixed:
        return {"type": "array", "prefixItems": inner}
    array = {"type": "array", "items": inner[0] if inner else ANY}
    if issubclass(cls, tuple):
        return {**array, "x-tuple": True}
    if issubclass(cls, collections.abc.Set):
        return {**array, "uniqueItems": True}
    return array


def _enum(cls: type[enum.Enum]) -> Type:
    # A stored number does not show what it means, so the names are kept to notice a renumbering.
    named = {"title": cls.__name__, MEMBERS: {member.name: member.value for member in cls}}
    if issubclass(cls, enum.Flag):
        bits = sum(member.value for member in cls)
        is_closed = not issubclass(cls, int) and all(one.value | bits == bits for one in cls.__members__.values())
        return with_limits({"type": "integer", **named}, {"mask": bits} if is_closed else {})
    if {type(member.value) for member in cls} == {int}:
        return {**_choice(list(cls)), **named}
    return _choice(list(cls))


def _choice(values: Sequence[Any]) -> Type:
    """Return the type for the values of an Enum or a Literal. A non-JSON value widens it to that value's class."""
    found = []
    for value in map(stored_value, values):
        if type(value) in (bool, int, str) or (type(value) is float and math.isfinite(value)):
            found.append(choice([value]))
        else:
            found.append(type_of(type(value)))
    return union(found)


def _constant_default(cls: type, field: classes.Field) -> tuple[Any, ...]:
    """Return the JSON form of the field's default in a tuple, or `()` if it has none or a function computes it."""
    if field.constant:
        try:
            return (as_json(field.constant[0]),)
        except TypeError, ValueError:
            return ()
    info = pydantic_fields(cls).get(field.name)
    view = view_of(field.default if info is None else info.default_factory)
    if view is None or not _has_named_fields(view):
        return ()
    # The factory is a record's class, so its own defaults make up the value.
    members = tag_of(view.cls)
    for inner in view.fields:
        if not (default := _constant_default(view.cls, inner)):
            return ()
        members[wire_names_of(view.cls).get(inner.name, inner.name)] = default[0]
    return (members,)


def _may_be_absent(view: classes.ClassView, field: classes.Field) -> bool:
    return is_optional_key(view, field) or msgspec.UnsetType in arms(field.hint)


def _annotated_arms(hint: Any, notes: tuple[Any, ...]) -> Iterator[tuple[Any, tuple[Any, ...]]]:
    """Yield the alternatives of a hint, each with the arguments of the `Annotated` that enclose it."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        yield from _annotated_arms(arguments[0], (*arguments[1:], *notes))
    elif origin in _WRAPPERS or is_read_only(origin):
        for part in arguments:
            yield from _annotated_arms(part, notes)
    elif (meant := aliased(hint)) is not None:
        yield from _annotated_arms(meant, notes)
    else:
        yield type(None) if hint is None else hint, notes
