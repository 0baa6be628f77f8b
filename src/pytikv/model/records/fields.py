"""The fields that a class declares, with the types of their values and their defaults."""

from __future__ import annotations

import dataclasses
import enum
import functools
import inspect
import types
import typing
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from pytikv.model.errors import SchemaError, shown
from pytikv.model.records.hints import unstored_fields
from pytikv.model.records.scalars import BY_CLASS, PYDANTIC_TYPES

__all__ = ["Field", "classes_of", "declared_fields", "is_flat", "property_of"]

_KINDS: Final = "a dataclass, a msgspec Struct, a pydantic model or a generated protobuf message"


class Field(NamedTuple):
    """One field of a class.

    `classes`: the possible classes of its values, or None if unknown. `default`: returns the value if none was stored;
    None if the field is required. `is_argument`: the constructor takes it; false for a dataclass's `init=False`.
    """

    name: str
    hint: Any
    classes: tuple[type, ...] | None
    default: Callable[[], Any] | None
    is_argument: bool = True

    @property
    def is_required(self) -> bool:
        """Whether no record can be created without a value for the field."""
        return self.default is None and self.is_argument


def declared_fields(cls: Any, table: str) -> tuple[str, tuple[Field, ...]]:
    """Return the kind of a class (dataclass, struct, pydantic or protobuf) and its fields. Raises SchemaError."""
    if not isinstance(cls, type):
        raise SchemaError(f"table {table!r}: cls must be {_KINDS}, not {shown(cls)}")
    found: Any = cls
    if dataclasses.is_dataclass(cls):
        return "dataclass", _dataclass_fields(cls)
    if hasattr(cls, "__struct_fields__"):
        if found.__struct_config__.array_like:
            raise SchemaError(f"table {table!r}: {cls.__name__} is array_like, but tables store fields by name")
        return "struct", _struct_fields(cls)
    if hasattr(cls, "model_fields") and hasattr(cls, "model_validate"):
        if not found.__pydantic_complete__:
            found.model_rebuild(raise_errors=False)  # it names a class that was defined after it
        return "pydantic", tuple(
            Field(name, info.annotation, classes_of(info.annotation), _pydantic_default(info))
            for name, info in found.model_fields.items()
        )
    if hasattr(cls, "DESCRIPTOR") and hasattr(cls, "SerializeToString"):
        return "protobuf", tuple(
            Field(one.name, None, _message_classes(one), lambda: None) for one in found.DESCRIPTOR.fields
        )
    raise SchemaError(f"table {table!r}: {cls.__name__} is not {_KINDS}")


def property_of(cls: type, name: Any) -> tuple[Field, Callable[[Any], Any]] | None:
    """Return a property of a class as a field, and the function that computes it. Return None for other names."""
    found = inspect.getattr_static(cls, name, None) if isinstance(name, str) else None
    if not isinstance(found, property) or found.fget is None:
        return None
    try:
        hint = typing.get_type_hints(found.fget, include_extras=True).get("return", Any)
    except (NameError, TypeError):
        hint = Any  # a name that only type checkers import
    return Field(name, hint, classes_of(hint), None), found.fget


def _message_classes(field: Any) -> tuple[type, ...] | None:
    """Return the possible classes of a protobuf field's values. None for repeated fields and messages."""
    kinds = {field.CPPTYPE_STRING: bytes if field.type == field.TYPE_BYTES else str, field.CPPTYPE_BOOL: bool}
    kinds |= dict.fromkeys((field.CPPTYPE_DOUBLE, field.CPPTYPE_FLOAT), float)
    is_repeated = field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED
    if is_repeated or field.cpp_type == field.CPPTYPE_MESSAGE:
        return None
    kind = kinds.get(field.cpp_type, int)
    classes = (float, int) if kind is float else (kind,)
    return (*classes, type(None)) if field.has_presence else classes


def _hints(cls: type) -> dict[str, Any]:
    try:
        return typing.get_type_hints(cls, include_extras=True)
    except (NameError, TypeError) as error:
        raise SchemaError(f"class {cls.__name__}: cannot read its type hints: {error}") from error


def _dataclass_fields(cls: type) -> tuple[Field, ...]:
    hints, unstored = _hints(cls), unstored_fields(cls)
    return tuple(
        Field(one.name, hints[one.name], classes_of(hints[one.name]), _dataclass_default(one), one.init)
        for one in dataclasses.fields(cls)
        if one.name not in unstored
    )


def _dataclass_default(field: dataclasses.Field[Any]) -> Callable[[], Any] | None:
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory
    value = field.default
    return None if value is dataclasses.MISSING else lambda: value


def _struct_fields(cls: Any) -> tuple[Field, ...]:
    import msgspec

    hints = _hints(cls)
    found = []
    for one in msgspec.structs.fields(cls):
        default: Callable[[], Any] | None = None
        if one.default_factory is not msgspec.NODEFAULT:
            default = one.default_factory
        elif one.default is not msgspec.NODEFAULT:
            default = functools.partial(lambda value: value, one.default)
        found.append(Field(one.name, hints[one.name], classes_of(hints[one.name]), default))
    return tuple(found)


def _pydantic_default(field: Any) -> Callable[[], Any] | None:
    return None if field.is_required() else functools.partial(field.get_default, call_default_factory=True)


def classes_of(hint: Any) -> tuple[type, ...] | None:
    """Return the possible classes of a type's values, or None if unknown."""
    if hint is None:
        return (type(None),)
    if hint is float:
        return (float, int)
    if isinstance(hint, type) and not isinstance(hint, types.GenericAlias):
        if hint.__module__ in ("pydantic.types", "pydantic.networks"):
            return None if hint.__name__ == "Json" else (PYDANTIC_TYPES.get(hint.__name__, hint),)
        is_open = hint in (Any, object) or hasattr(hint, "__required_keys__") or getattr(hint, "_is_protocol", False)
        return None if is_open else (hint,)
    alias = getattr(hint, "__supertype__", None) or getattr(hint, "__value__", None)  # NewType; a `type` statement
    if alias is not None:
        return classes_of(alias)
    origin = typing.get_origin(hint)
    if origin is typing.Annotated:
        return classes_of(typing.get_args(hint)[0])
    if origin in (typing.Union, types.UnionType):
        parts = [classes_of(part) for part in typing.get_args(hint)]
        return None if any(part is None for part in parts) else tuple(one for part in parts if part for one in part)
    if origin is typing.Literal:
        return tuple({value.__class__ for value in typing.get_args(hint)})
    return (origin,) if isinstance(origin, type) else None


def is_flat(hint: Any) -> bool:
    """Tell whether the class of a value is enough to check it: plain classes, enums, and unions of them."""
    if hint is None:
        return True
    if isinstance(hint, type) and not isinstance(hint, types.GenericAlias):
        return hint in BY_CLASS or hint is type(None) or issubclass(hint, enum.Enum)
    if typing.get_origin(hint) in (typing.Union, types.UnionType):
        return all(is_flat(part) for part in typing.get_args(hint))
    return False
