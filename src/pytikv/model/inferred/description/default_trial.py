"""Try the constant default of a field: is it the value that a row has once it is stored? No I/O.

No library validates a default, so a row that lacks the field gets it as it is written in the class. The next write
stores it, and from then on it is read like any other value.

This runs the validators of the field, so it is done only for a new field, when two releases are compared.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from pytikv._interrupts import pass_interrupt
from pytikv.introspection.libraries import has_pydantic_schema, pydantic_fields
from pytikv.model.description.value import DefaultFault
from pytikv.model.inferred.description.defaults import factory_of, is_constant
from pytikv.model.records.equality import is_kept
from pytikv.model.records.fields import ClassView, Field, has_records
from pytikv.model.records.hints import arms
from pytikv.model.records.plain import Plain
from pytikv.model.records.pydantic_schemas import field_schemas, nodes_of, settings_of, traits_of

_CODECS: Final = ("json", "msgpack")
_REFUSED: Final = object()


def default_fault(views: Mapping[str, ClassView], record: str, name: str) -> DefaultFault | None:
    """Return what is wrong with the constant default of a field, or None. `views` has the records by their names."""
    view = views[record]
    field = next((one for one in view.fields if one.name == name), None)
    try:
        if field is None or not (constant := _constant(view.cls, field)):
            return None
        schema = field_schemas(view.cls).get(name) if has_pydantic_schema(view.cls) else None
        if schema is not None:
            return _of_validated(view.cls, field, constant[0], schema)
        return _unfit(field, constant[0], list(_decoded(view.cls, field, constant[0])))
    except Exception:  # a type or a value that only the whole record can encode, or that no write can
        pass_interrupt()
        return None


def _constant(cls: type, field: Field) -> tuple[Any, ...]:
    if msgspec.UnsetType in arms(field.hint):
        return ()
    factory = factory_of(cls, field)
    if factory is not None and is_constant(factory):
        return (factory(),)
    return field.constant


def _decoded(cls: type, field: Field, default: Any) -> Iterator[Any]:
    """Yield what each codec reads from the stored default."""
    for codec in _CODECS:
        plain = Plain(codec, cls)
        yield _result(plain.decoder(field.hint, strict=False), plain.encode(default))


def _of_validated(cls: Any, field: Field, default: Any, schema: Any) -> DefaultFault | None:
    """Try the default of a field that pydantic validates."""
    traits = traits_of(schema)
    if traits.is_encoded:
        return None  # only its serializer knows the stored form
    settings = settings_of(cls) or {}
    is_validated = pydantic_fields(cls)[field.name].validate_default
    if is_validated is None:
        is_validated = bool(settings.get("validate_default"))

    results = list(map(_validator(schema, settings), _stored_forms(cls, field, default)))
    sees_others = traits.has_validator and any(map(_gets_info, nodes_of(schema["schema"])))
    if is_validated and traits.has_validator:
        if sees_others or _unfit(field, default, results):
            fault = "has a default that its validator computes, so old rows get it anew at each read"
            return DefaultFault(True, f"{fault}: remove validate_default, and backfill the field")
        return None
    # Without the other fields, the failure of a validator that gets them proves nothing.
    if sees_others and all(one is _REFUSED for one in results):
        results = list(_decoded(cls, field, default))
    elif is_validated and any(one is not _REFUSED for one in results):
        return None
    return _unfit(field, default, results)


def _gets_info(node: Any) -> bool:
    return bool(node["type"].startswith("function") and node["function"]["type"] == "with-info")


def _validator(schema: Any, settings: Mapping[str, object]) -> Callable[[Any], Any]:
    import pydantic_core

    # These settings are not in the schema of a field.
    config: Any = {name: one for name, one in settings.items() if name.startswith(("str_", "coerce_", "regex_"))}
    validate = pydantic_core.SchemaValidator(schema, config).validate_python
    return lambda form: _result(lambda one: validate(one, strict=False, by_name=True, by_alias=False), form)


def _stored_forms(cls: type, field: Field, default: Any) -> Iterator[Any]:
    """Yield the forms in which the validators of a field may get its stored default."""
    # pydantic takes an instance of a record without a look at its fields.
    if not has_records(field.hint):
        yield default
    for codec in _CODECS:
        plain = Plain(codec, cls)
        yield plain.library.decode(plain.encode(default))


def _result(read: Callable[[Any], Any], form: Any) -> Any:
    try:
        return read(form)
    except Exception:  # validators may raise anything
        pass_interrupt()
        return _REFUSED


def _unfit(field: Field, default: Any, results: list[Any]) -> DefaultFault | None:
    """Return the fault of a default unless one of its stored forms is read as an equal value."""
    read = [one for one in results if one is not _REFUSED]
    if any(is_kept(default, one) for one in read):
        return None
    declared = f"{field.name}: {_hint_text(field.hint)}"
    if read:
        fault = f"would be stored as {_value_text(read[0])}, so old rows have another value than written ones"
        advice = f"write `{declared} = {_value_text(read[0])}`"
    else:
        fault = "is not a valid value, so no old row could be updated"
        advice = f"write `{declared} | None = None`, or choose a valid default"
        if type(None) in arms(field.hint):
            advice = "let its validator accept None" if default is None else f"write `{declared} = None`"
    return DefaultFault(False, f"is new, and its default {_value_text(default)} {fault}: {advice}")


def _hint_text(hint: Any) -> str:
    if isinstance(hint, type):
        return hint.__name__
    return re.sub(r"(?:[\w<>]+\.)+(?=[A-Za-z_])", "", str(hint))


def _value_text(value: Any) -> str:
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    return repr(value)
