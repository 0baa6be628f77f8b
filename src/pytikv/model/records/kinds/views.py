"""Reads the fields of a record class with annotations, as a `ClassView`.

The facts come from the library that decodes the class, so they cannot differ from what a read returns: from msgspec for
dataclasses, structs, typed dicts and named tuples, and from pydantic for its models and the defaults of its
dataclasses. Nested classes are described in the same way.
"""

import dataclasses
import functools
import typing
from collections.abc import Iterable, Mapping
from typing import Any

from pytikv.introspection.libraries import (
    is_model,
    is_pydantic_complete,
    is_pydantic_dataclass,
    is_root_model,
    pydantic_fields,
)
from pytikv.model.records.fields import CONSTANT_FACTORIES, ClassView, Field, Form, classes_of
from pytikv.model.records.hints import is_typed_dict, member_hints, unstored_fields
from pytikv.model.records.kinds.protobuf.descriptors import is_message
from pytikv.model.records.libraries import Convert, Library


def kind_of(cls: Any) -> str | None:
    """Return "dataclass", "struct", "pydantic", "protobuf", "typed dict" or "named tuple", or None otherwise."""
    if not isinstance(cls, type):
        return None
    if dataclasses.is_dataclass(cls):
        return "dataclass"
    if hasattr(cls, "__struct_fields__"):
        return "struct"
    if is_model(cls):
        return "pydantic"
    if is_message(cls):
        return "protobuf"
    if is_typed_dict(cls):
        return "typed dict"
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return "named tuple"
    return None


class Annotations(Library):
    """The classes that declare their fields with annotations. Subclasses inherit the answers for structs."""

    def view(self, hint: Any) -> ClassView | None:
        cls: Any = typing.get_origin(hint) or hint
        kind = kind_of(cls)
        if kind is None:
            return None
        if kind == "pydantic" and not is_pydantic_complete(cls):
            # The model names a class that was defined after it.
            cls.model_rebuild(raise_errors=False)

        fields = {name: Field(name, one, classes_of(one)) for name, one in member_hints(hint).items()}
        return ClassView(cls, tuple(_with_defaults(kind, cls, fields)), _form_of(kind, cls))

    def stored_names(self, cls: Any, names: Iterable[str]) -> Iterable[str]:
        return getattr(cls, "__struct_encode_fields__", names)

    def wire_names(self, cls: Any) -> dict[str, str]:
        pairs = zip(getattr(cls, "__struct_fields__", ()), getattr(cls, "__struct_encode_fields__", ()), strict=True)
        return {name: stored for name, stored in pairs if name != stored}

    def tag(self, cls: Any) -> dict[str, Any]:
        config = getattr(cls, "__struct_config__", None)
        return {} if config is None or config.tag is None else {config.tag_field: config.tag}

    def omits_defaults(self, cls: Any) -> bool:
        return hasattr(cls, "__struct_config__") and bool(cls.__struct_config__.omit_defaults)

    def fixed_fields(self, cls: Any, to_plain: Convert) -> Mapping[str, Any] | None:
        return None if hasattr(cls, "__struct_config__") and cls.__struct_config__.array_like else {}


def _form_of(kind: str, cls: Any) -> Form:
    if kind == "named tuple" or (kind == "struct" and cls.__struct_config__.array_like):
        return "array"
    if kind == "pydantic" and is_root_model(cls):
        return "root"
    return "map"


def is_optional_key(view: ClassView, field: Field) -> bool:
    """Return True if `view` describes a typed dict in which the key `field` is optional."""
    if kind_of(view.cls) != "typed dict":
        return False
    hint = field.hint
    while typing.get_origin(hint) is typing.Annotated:
        hint = typing.get_args(hint)[0]
    # `__optional_keys__` does not see these marks in annotations that are texts.
    if typing.get_origin(hint) in (typing.Required, typing.NotRequired):
        return typing.get_origin(hint) is typing.NotRequired
    cls: Any = view.cls
    return field.name in cls.__optional_keys__


# --- defaults ---------------------------------------------------------------------------------------------------------


def _with_default(field: Field, value: Any, factory: Any, absent: Any) -> Field:
    """Return a field with its default. `absent` is the library's marker for a missing value or factory."""
    # Strict type checkers ask for `list[str]` in place of `list`.
    if (cls := typing.get_origin(factory) or factory) in CONSTANT_FACTORIES:
        return field._replace(default=factory, constant=(cls(),))
    if factory is not absent:
        return field._replace(default=factory)
    if value is not absent:
        return field._replace(default=lambda: value, constant=(value,))
    return field


def _with_pydantic_default(field: Field, info: Any) -> Field:
    if info.is_required():
        return field
    field = _with_default(field, info.default, info.default_factory or ..., ...)
    # pydantic copies a mutable default for each record.
    return field._replace(default=functools.partial(info.get_default, call_default_factory=True))


def _dataclass_fields(cls: Any, fields: Mapping[str, Field]) -> list[Field]:
    unstored = unstored_fields(cls)
    found = []
    for declared in dataclasses.fields(cls):
        if declared.name in unstored:
            continue
        field = fields[declared.name]._replace(is_argument=declared.init)
        if is_pydantic_dataclass(cls) and field.name in pydantic_fields(cls):
            # The standard library takes `pydantic.Field(...)` itself for the default.
            found.append(_with_pydantic_default(field, pydantic_fields(cls)[field.name]))
        else:
            # A class that cloudpickle has copied has its own copy of MISSING, which one of these two is.
            both = (declared.default, declared.default_factory)
            missing = next(one for one in both if isinstance(one, type(dataclasses.MISSING)))
            found.append(_with_default(field, declared.default, declared.default_factory, missing))
    return found


def _with_defaults(kind: str, cls: Any, fields: Mapping[str, Field]) -> list[Field]:
    """Return the stored fields of a class, each with the default that its library knows."""
    if kind == "dataclass":
        return _dataclass_fields(cls, fields)
    if kind == "pydantic":
        return [_with_pydantic_default(fields[name], info) for name, info in cls.model_fields.items()]
    if kind == "struct":
        import msgspec

        own = msgspec.structs.fields(cls)
        return [_with_default(fields[one.name], one.default, one.default_factory, msgspec.NODEFAULT) for one in own]
    # A named tuple may have defaults, and a typed dict has none.
    defaults = getattr(cls, "_field_defaults", {})
    return [_with_default(field, defaults.get(name, ...), ..., ...) for name, field in fields.items()]
