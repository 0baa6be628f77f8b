"""Describe the fields of a dataclass, a msgspec struct or a pydantic model. No I/O.

The libraries' own JSON Schemas would not do: they describe what a class accepts and not what a table stores, and they
change with the versions of the libraries.
"""

from __future__ import annotations

import dataclasses
import enum
import typing
from collections import abc
from typing import Any, Final

import msgspec

from pytikv.model.description.field_types import NULL, REFERENCE, Schema, union
from pytikv.model.description.stored_form import object_schema
from pytikv.model.description.value import FieldDescription
from pytikv.model.records.fields import CONSTANT_FACTORIES, classes_of
from pytikv.model.records.hints import arms, class_of, is_model, is_record, member_hints, unstored_fields
from pytikv.model.records.plain import Plain, has_nan
from pytikv.model.records.pydantic_values import model_form
from pytikv.model.records.scalars import scalar_of

__all__ = ["ClassTypes"]

_TEXT_MODULES: Final = ("pathlib", "ipaddress", "zoneinfo")


class ClassTypes:
    """Describes the types within one table's class, and collects the `definitions` of the nested records."""

    def __init__(self, cls: type) -> None:
        self.definitions: dict[str, Schema] = {}
        self._names: dict[Any, str] = {}
        self._encode = Plain("json", cls).encode

    def fields(self, cls: Any) -> list[FieldDescription]:
        """Describe the stored fields of a record or a typed dict."""
        hints = _written_hints(cls)
        stored_names = dict(zip(hints, getattr(cls, "__struct_encode_fields__", ()), strict=False))
        unstored = unstored_fields(cls) if dataclasses.is_dataclass(cls) else ()
        # A serializer decides what is stored for such a field, so its declared type says nothing.
        encoded = model_form(cls, False).encoded if is_model(cls) else ()
        defaults = _defaults(cls)
        return [
            FieldDescription(
                name,
                stored_names.get(name, name),
                {} if name in encoded else self.schema(hint),
                name not in defaults,
                () if name in encoded else self._json(*defaults.get(name, ())),
            )
            for name, hint in hints.items()
            if name not in unstored
        ]

    def schema(self, hint: Any, within: tuple[Any, ...] = ()) -> Schema:
        """Describe a type. `within` has the enclosing types: an alias that contains itself allows any value there."""
        own = [arm for arm in arms(hint) if arm is not msgspec.UnsetType]
        if any(arm in within for arm in own):
            return {}
        found = [self._arm(arm, (*within, arm)) for arm in own]
        return union([part for arm in found for part in arm.get("anyOf", [arm])] or [{}])

    def _arm(self, arm: Any, within: tuple[Any, ...]) -> Schema:
        if typing.get_origin(arm) is typing.Literal:
            return self._choice(typing.get_args(arm))
        origin: Any = typing.get_origin(arm) or arm
        if is_model(origin) and origin.__pydantic_root_model__:
            return self.schema(member_hints(origin)["root"], within)
        if isinstance(origin, type) and (is_record(origin) or hasattr(origin, "__required_keys__")):
            return self._reference(origin)
        classes = classes_of(arm)
        # Stored descriptions allow any value for a type with several classes, such as `IPvAnyAddress`.
        if class_of(arm) is None or not classes or (len(classes) > 1 and arm is not float):
            return {}
        cls = next(iter(classes))
        if issubclass(cls, enum.Enum):
            return self.schema(int) if issubclass(cls, enum.Flag) else self._choice([one.value for one in cls])
        return self._of_class(cls, arm, within)

    def _of_class(self, cls: type, arm: Any, within: tuple[Any, ...]) -> Schema:
        if cls is type(None):
            return NULL
        if scalar := scalar_of(bytes if issubclass(cls, bytearray) else cls):
            return scalar.schema
        if cls.__module__.partition(".")[0] in _TEXT_MODULES:
            return self.schema(str)
        arguments = typing.get_args(arm) or tuple(_written_hints(cls).values())
        inner = [self.schema(one, within) for one in arguments if one is not ...]
        if issubclass(cls, abc.Mapping):
            keys, values = inner if len(inner) == 2 else (self.schema(str), {})
            named = {} if keys == self.schema(str) else {"x-keys": keys}
            return {"type": "object", "additionalProperties": values, **named}
        if issubclass(cls, tuple) and arguments and ... not in arguments:
            return {"type": "array", "prefixItems": inner}
        if not issubclass(cls, abc.Collection):
            return {}
        array: dict[str, Any] = {"type": "array", "items": inner[0] if inner else {}}
        if issubclass(cls, (abc.Set, tuple)):
            array["x-tuple" if issubclass(cls, tuple) else "uniqueItems"] = True
        return array

    def _choice(self, values: abc.Iterable[Any]) -> Schema:
        """Describe the values of an Enum or a Literal. Those that JSON has no type for are described by their class."""
        plain = [value.value if isinstance(value, enum.Enum) else value for value in values]
        listed = [value for value in plain if type(value) in (bool, int, float, str) and not has_nan(value)]
        others = [self.schema(type(value)) for value in plain if not any(value is one for one in listed)]
        return union([*others, {"enum": listed}] if listed else others or [{}])

    def _reference(self, cls: Any) -> Schema:
        if cls not in self._names:
            name = cls.__name__
            while name in self.definitions:
                name += "_"
            self._names[cls] = name
            self.definitions[name] = {}  # takes the name, since the class may contain itself
            fields = self.fields(cls)
            config = getattr(cls, "__struct_config__", None)
            if config is not None and config.tag is not None:
                fields.insert(0, FieldDescription(config.tag_field, config.tag_field, {"enum": [config.tag]}, True))
            if config is not None and config.array_like:
                self.definitions[name] = {"type": "array", "prefixItems": [field.schema for field in fields]}
            else:
                self.definitions[name] = object_schema(fields)
        return {"$ref": REFERENCE + self._names[cls]}

    def _json(self, *default: Any) -> tuple[Any, ...]:
        """Return a default as JSON has it, or nothing if JSON cannot store it."""
        try:
            return tuple(msgspec.json.decode(self._encode(one)) for one in default if not has_nan(one))
        except Exception:  # a default can be any object, and its serializer may raise anything
            return ()


def _written_hints(cls: Any) -> dict[str, Any]:
    """Return the types of a record's members without the arguments of generic bases.

    Stored descriptions allow any value for a type variable, so `plan` would report its argument as a changed type.
    """
    return member_hints(cls, lambda same: typing.get_type_hints(same, include_extras=True))


def _defaults(cls: Any) -> dict[str, tuple[Any, ...]]:
    """Return the fields that need not be stored, each with its default, or with nothing if a function computes it."""
    if is_model(cls):
        infos = {name: info for name, info in cls.model_fields.items() if not info.is_required()}
        return {name: _default(info.default, info.default_factory) for name, info in infos.items()}
    if hasattr(cls, "__required_keys__"):
        return dict.fromkeys(cls.__optional_keys__, ())
    is_dataclass = dataclasses.is_dataclass(cls)
    unset: Any = dataclasses.MISSING if is_dataclass else msgspec.NODEFAULT
    declared: Any = dataclasses.fields(cls) if is_dataclass else msgspec.structs.fields(cls)
    found: dict[str, tuple[Any, ...]] = {}
    for one in declared:
        if one.default_factory is not unset or one.default is not unset:
            found[one.name] = _default(one.default, None if one.default_factory is unset else one.default_factory)
        elif not getattr(one, "init", True):
            found[one.name] = ()
    return found


def _default(value: Any, factory: Any) -> tuple[Any, ...]:
    if factory is None:
        return (value,)
    return (factory(),) if factory in CONSTANT_FACTORIES else ()
