"""Describe the fields of a dataclass, a msgspec struct or a pydantic model, from the view of the class. No I/O.

The libraries' own JSON Schemas would not do: they describe what a class accepts and not what a table stores, and they
change with the versions of the libraries.
"""

from __future__ import annotations

import enum
import functools
import types
import typing
from collections import abc
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from pytikv._dates import unfrozen
from pytikv._interrupts import pass_interrupt
from pytikv.introspection.code_texts import is_library
from pytikv.introspection.libraries import is_read_only, is_root_model
from pytikv.model.description.field_types import (
    CLASS,
    CODE,
    DECLARED,
    MEMBERS,
    NULL,
    REFERENCE,
    Schema,
    ranked,
    union,
    with_words,
)
from pytikv.model.description.matching import TOP
from pytikv.model.description.stored_form import object_schema, without_empty
from pytikv.model.description.value import FieldDescription
from pytikv.model.inferred.description import class_traits
from pytikv.model.inferred.description.default_trial import default_fault
from pytikv.model.inferred.description.defaults import factory_of, is_constant
from pytikv.model.inferred.description.fingerprints import fingerprint
from pytikv.model.records.fields import ClassView, Field, classes_of, is_optional_key, view_of
from pytikv.model.records.hints import aliased, arms, class_of, is_model, stored_value, wire_names_of
from pytikv.model.records.plain import Plain, has_nan, model_form
from pytikv.model.records.scalars import scalar_of

_TEXT_MODULES: Final = ("pathlib", "ipaddress", "zoneinfo")
_WRAPPERS: Final = (typing.Final, typing.Required, typing.NotRequired)


class _Within(NamedTuple):
    """The context of a type: the records and types that enclose it."""

    owner: type
    extra: str = "ignore"
    """What the enclosing pydantic model does with unknown members."""
    types: tuple[Any, ...] = ()
    """The enclosing types up to the next named record. A type that contains itself allows any value there."""


def described(view: ClassView, properties: abc.Mapping[str, Any]) -> dict[str, Any]:
    """Return the attributes of a `Description` that come from a class. `properties` has the hints of properties."""
    words = _code_words(view.cls)
    if (tag := _tag_field(view.cls)) is not None:
        words["x-tag"] = {tag.name: tag.schema["enum"][0]}
    known = _ClassTypes(view.cls)
    within = _Within(view.cls, class_traits.extra_setting(view.cls, "ignore"))
    fields = {field.name: field for field in known.fields(view, within)}
    computed = {name: known.schema(hint, _Within(view.cls)) for name, hint in properties.items()}
    return {
        "fields": fields,
        "class_words": words,
        "properties": computed,
        "definitions": known.definitions,
        "try_default": functools.partial(default_fault, {**known.views, TOP: view}),
    }


class _ClassTypes:
    """Describes the types within one table's class, and collects the definitions of the nested records."""

    def __init__(self, cls: type) -> None:
        self.definitions: dict[str, Schema] = {}
        self.views: dict[str, ClassView] = {}
        self._names: list[tuple[tuple[Any, str], str]] = []
        self._encode = Plain("json", cls).encode

    # --- records ------------------------------------------------------------------------------------------------------

    def fields(self, view: ClassView, within: _Within) -> list[FieldDescription]:
        """Describe the fields of a record."""
        # Unlike a pydantic model, a struct does not pass its setting on.
        if view.kind == "struct":
            within = within._replace(extra="ignore")
        renamed, within = wire_names_of(view.cls), within._replace(owner=view.cls)
        return [self._field(view, field, renamed.get(field.name, field.name), within) for field in view.fields]

    def _field(self, view: ClassView, field: Field, stored_name: str, within: _Within) -> FieldDescription:
        cls: Any = view.cls
        schema = self.schema(field.hint, within, class_traits.field_notes(cls, field.name))
        default, code = self._default(cls, field)
        if is_model(cls) and field.name in model_form(cls, False).encoded:
            # A serializer decides what is stored for such a field.
            schema = {DECLARED: schema}
            code |= {"default": fingerprint(default)} if default else {}
            default = ()
        is_required = field.is_required and not is_optional_key(view, field)
        omits_default = view.kind == "struct" and cls.__struct_config__.omit_defaults and not is_required
        may_be_absent = omits_default or is_optional_key(view, field) or msgspec.UnsetType in arms(field.hint)
        code |= class_traits.field_code(cls, field.name)
        return FieldDescription(field.name, stored_name, schema, is_required, default, 0, may_be_absent, code)

    def _default(self, cls: type, field: Field) -> tuple[tuple[Any, ...], dict[str, str]]:
        """Return a constant default as JSON has it, or else the fingerprint of the default."""
        constant, factory = field.constant, factory_of(cls, field)
        if factory is None and not constant:
            return (), {}
        try:
            if factory is not None and is_constant(factory):
                constant = (factory(),)
            if constant and not has_nan(constant[0]):
                return (self._json(constant[0]),), {}
        except Exception:  # a default can be any object, and its factory or serializer may raise anything
            pass_interrupt()
        if constant:
            return (), {"default": fingerprint(constant)}
        return (), {"factory": fingerprint(factory)}

    def _json(self, value: Any) -> Any:
        return msgspec.json.decode(self._encode(value))

    def _record(self, arm: Any, view: ClassView, within: _Within) -> Schema:
        cls: Any = view.cls
        if is_model(cls) and is_root_model(cls):
            (root,) = self.fields(view, within)
            # The serializer of a root model is not needed to read it.
            schema = root.schema.get(DECLARED, root.schema)
            return with_words(schema, {CODE: class_traits.class_code(cls) | dict(root.code)})
        if view.kind == "named tuple":
            generic = {"x-generic": True} if typing.get_args(arm) else {}
            return _positional(self.fields(view, within)) | _code_words(cls) | generic

        extra = class_traits.extra_setting(cls, within.extra)
        # The arguments of a generic class need not be hashable.
        name = next((name for key, name in self._names if key == (arm, extra)), None)
        if name is None:
            name = cls.__name__
            while name in self.definitions:
                name += "_"
            self._names.append(((arm, extra), name))
            self.views[name] = view
            self.definitions[name] = {}  # takes the name, since the class may contain itself
            self.definitions[name] = self._definition(view, extra)
        return {"$ref": REFERENCE + name}

    def _definition(self, view: ClassView, extra: str) -> Schema:
        cls: Any = view.cls
        fields = self.fields(view, _Within(cls, extra))
        if (tag := _tag_field(cls)) is not None:
            fields.insert(0, tag)
        if view.kind == "struct" and cls.__struct_config__.array_like:
            return _positional(fields) | _code_words(cls)
        schema = object_schema(fields) | _code_words(cls)
        if extra != "ignore":
            schema["additionalProperties"] = extra == "allow"
        return schema

    # --- types --------------------------------------------------------------------------------------------------------

    def schema(self, hint: Any, within: _Within, notes: abc.Sequence[Any] = ()) -> Schema:
        """Describe a type. `notes` are further arguments of `Annotated` for it."""
        own = [pair for pair in _annotated_arms(hint, tuple(notes)) if pair[0] is not msgspec.UnsetType]
        if any(arm in within.types for arm, _ in own):
            return {}
        found: list[Schema] = []
        for arm, of_arm in own:
            schema = self._arm(unfrozen(arm), within._replace(types=(*within.types, arm)))
            if schema != NULL or len(own) == 1:
                schema = with_words(schema, class_traits.note_words(of_arm, within.owner))
            found += schema.get("anyOf", [schema])
        return union(ranked(found))

    def _arm(self, arm: Any, within: _Within) -> Schema:
        if typing.get_origin(arm) is typing.Literal:
            return self._choice(typing.get_args(arm), within)
        if (view := view_of(arm)) is not None and view.kind != "protobuf":
            return self._record(arm, view, within)
        cls, classes = class_of(arm), classes_of(arm)
        if cls is None:
            return _of_unknown(arm)
        if not classes or (len(classes) > 1 and arm is not float):
            return _class_words(cls)
        if issubclass(cls, enum.Enum):
            return with_words(self._enum(cls, within), _code_words(cls))
        return self._of_class(cls, next(iter(classes)), arm, within)

    def _of_class(self, cls: type, of_values: type, arm: Any, within: _Within) -> Schema:
        if cls is type(None):
            return NULL
        if scalar := scalar_of(bytes if issubclass(of_values, bytearray) else of_values):
            if cls in (scalar.cls, bytearray):
                return scalar.schema
            return {**scalar.schema, **_class_words(cls)}
        if cls.__module__.partition(".")[0] in _TEXT_MODULES:
            return {"type": "string", **_class_words(cls)}

        arguments = typing.get_args(arm)
        inner = [self.schema(one, within) for one in arguments if one is not ...]
        if not issubclass(cls, abc.Collection):
            if inner:
                return {**_class_words(cls), DECLARED: {"type": "array", "prefixItems": inner}}
            return _class_words(cls)
        schema = _container(cls, inner, is_fixed=bool(arguments) and ... not in arguments)
        if is_library(cls):
            return schema
        return schema | _class_words(cls)

    def _enum(self, cls: type[enum.Enum], within: _Within) -> Schema:
        if not issubclass(cls, enum.Flag):
            members = {name: self._member_value(one) for name, one in cls.__members__.items()}
            return with_words(self._choice([one.value for one in cls], within), {MEMBERS: members})
        # A name for several flags, such as ALL, has no stored value of its own.
        single = sum(one.value for one in cls)
        bits = {name: one.value for name, one in cls.__members__.items()}
        members = {name: value for name, value in bits.items() if value.bit_count() == 1 or value & ~single > 0}
        return {"type": "integer", MEMBERS: members}

    def _member_value(self, member: enum.Enum) -> Any:
        try:
            return self._json(member.value)
        except (TypeError, ValueError, msgspec.EncodeError):
            return fingerprint(member.value)

    def _choice(self, values: abc.Sequence[Any], within: _Within) -> Schema:
        """Describe the values of an Enum or a Literal. Those that JSON has no type for are described by their class."""
        plain = list(map(stored_value, values))
        listed = [value for value in plain if type(value) in (bool, int, float, str) and not has_nan(value)]
        unlisted = [value for value in plain if not any(value is one for one in listed)]
        found = [self.schema(type(value), within) for value in unlisted]
        if listed:
            found.append({"enum": listed})
        words = {MEMBERS: {one.name: self._member_value(one) for one in values if isinstance(one, enum.Enum)}}
        if others := [value for value in unlisted if value is not None]:
            words[CODE] = {"values": fingerprint(others)}
        return with_words(union(found), words)


def _annotated_arms(hint: Any, notes: tuple[Any, ...]) -> Iterator[tuple[Any, tuple[Any, ...]]]:
    """Like `arms`, each with the arguments of the `Annotated` that enclose it."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        yield from _annotated_arms(arguments[0], (*arguments[1:], *notes))
    elif origin in (*_WRAPPERS, typing.Union, types.UnionType) or is_read_only(origin):
        for part in arguments:
            yield from _annotated_arms(part, notes)
    elif (meant := aliased(hint)) is None:
        yield type(None) if hint is None else hint, notes
    elif is_library(hint) and not isinstance(hint, typing.TypeVar):
        # The annotations within an alias of a library change with its version.
        yield from ((arm, notes) for arm in arms(meant))
    else:
        yield from _annotated_arms(meant, notes)


def _of_unknown(arm: Any) -> Schema:
    """Describe a hint that is no class."""
    if arm in (Any, object) or isinstance(arm, typing.TypeVar):
        return {}
    return {CLASS: str(getattr(arm, "__forward_arg__", None) or getattr(arm, "__name__", type(arm).__name__))}


def _class_words(cls: type) -> dict[str, Any]:
    """Identify a class of a library by its name, and one of the program by its code."""
    if is_library(cls):
        return {CLASS: cls.__name__}
    return {CODE: {"class": fingerprint(cls, cls)}}


def _container(cls: type, inner: list[Schema], *, is_fixed: bool) -> dict[str, Any]:
    if issubclass(cls, abc.Mapping):
        # A Counter has only the type of its keys.
        keys, values = [*inner, {}][:2] if inner else ({"type": "string"}, {})
        named = {} if keys == {"type": "string"} else {"x-keys": keys}
        return {"type": "object", "additionalProperties": values, **named}
    if issubclass(cls, tuple) and is_fixed:
        return {"type": "array", "prefixItems": inner}
    array: dict[str, Any] = {"type": "array", "items": inner[0] if inner else {}}
    if issubclass(cls, tuple):
        array["x-tuple"] = True
    elif issubclass(cls, abc.Set):
        array["uniqueItems"] = True
    return array


def _positional(fields: list[FieldDescription]) -> dict[str, Any]:
    """Describe a record that is stored as a list."""
    items = []
    for field in fields:
        code = dict(field.code)
        if field.default:
            code["default"] = fingerprint(field.default)
        items.append(with_words(field.schema, {CODE: code}))
    return {"type": "array", "prefixItems": items, MEMBERS: {field.name: at for at, field in enumerate(fields)}}


def _code_words(cls: type) -> dict[str, Any]:
    return without_empty({CODE: class_traits.class_code(cls)})


def _tag_field(cls: Any) -> FieldDescription | None:
    config = getattr(cls, "__struct_config__", None)
    if config is None or config.tag is None:
        return None
    return FieldDescription(config.tag_field, config.tag_field, {"enum": [config.tag]}, True)
