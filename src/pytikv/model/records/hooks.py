"""Tell whether a class runs code that may change the values of a record when it is read. No I/O.

If it does not, each field can be decoded on its own. The lists here name what is known to be harmless; anything else
counts as code.
"""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Final, TypeVar, cast

from pytikv.model.records.classes import Records

if TYPE_CHECKING:
    import pydantic
    import pydantic.fields

__all__ = ["has_exact_fields"]

R = TypeVar("R")

_HARMLESS_CONFIG: Final = frozenset(
    {
        *("title", "frozen", "extra", "strict", "populate_by_name", "validate_by_name", "validate_by_alias"),
        *("alias_generator", "serialize_by_alias", "from_attributes", "validate_assignment", "json_schema_extra"),
    }
)
"""The settings of a pydantic model that do not change how its values are read."""
_CONSTRAINTS: Final = frozenset({"Gt", "Ge", "Lt", "Le", "Interval", "MultipleOf", "MinLen", "MaxLen", "Len", "Strict"})
"""The annotations that pydantic only checks."""
_MODEL_METHODS: Final = ("__get_pydantic_core_schema__", "model_validate", "__getattribute__")


def has_exact_fields(records: Records[R]) -> bool:
    """Tell whether a field that is decoded on its own surely has the value that it has in the record."""
    cls = records.cls
    if records.kind == "protobuf":
        return True
    if records.kind == "pydantic":
        return _is_plain_model(cast("type[pydantic.BaseModel]", cls))
    if hasattr(cls, "__post_init__") or inspect.isfunction(cls.__getattribute__):
        return False
    return not any(_is_descriptor(cls, name) for name in records.fields)


def _is_descriptor(cls: type, name: str) -> bool:
    found = inspect.getattr_static(cls, name, None)
    return inspect.isdatadescriptor(found) and not inspect.ismemberdescriptor(found)


def _is_plain_model(cls: type[pydantic.BaseModel]) -> bool:
    from pytikv.model.records.pydantic_values import model_form

    marks, form = cls.__pydantic_decorators__, model_form(cls, False)
    own_classes = [one for one in cls.__mro__ if one is not object and one.__module__ != "pydantic.main"]
    return not (
        (marks.validators or marks.field_validators or marks.root_validators or marks.model_validators)
        or (cls.__pydantic_post_init__ or cls.__pydantic_custom_init__ or cls.__pydantic_root_model__)
        or any(name in vars(one) for one in own_classes for name in _MODEL_METHODS)
        or not _HARMLESS_CONFIG.issuperset(cls.model_config)
        or any(form.is_custom(name) or not _is_plain_field(info) for name, info in cls.model_fields.items())
    )


def _is_plain_field(info: pydantic.fields.FieldInfo) -> bool:
    if info.validate_default or info.discriminator or getattr(info, "default_factory_takes_validated_data", False):
        return False
    return all(type(one).__name__ in _CONSTRAINTS for one in info.metadata)
