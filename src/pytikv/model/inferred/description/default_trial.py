"""Try the constant default of a field: is it the value that a row has once it is stored? No I/O.

No library validates a default, so a row that lacks the field gets it as it is written in the class. The next write
stores it, and from then on it is read like any other value.

This runs the validators of the field, so it is done only for a new field, when two releases are compared.
"""

from __future__ import annotations

import collections
import copy
import datetime
import enum
import functools
import re
import types
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from pytikv._support.interrupts import pass_interrupt
from pytikv.introspection.functions import UNKNOWN, has_effects, is_enclosed, needs_arguments, references
from pytikv.introspection.libraries import (
    has_pydantic_post_init,
    has_pydantic_schema,
    pydantic_decorators,
    pydantic_fields,
)
from pytikv.model.description.value import DefaultFault
from pytikv.model.inferred.description.fingerprints import TYPES
from pytikv.model.records.equality import is_kept
from pytikv.model.records.fields import CONSTANT_FACTORIES, ClassView, Field, has_records, view_of
from pytikv.model.records.hints import arms
from pytikv.model.records.plain import Plain
from pytikv.model.records.pydantic_schemas import field_schemas, nodes_of, settings_of, traits_of
from pytikv.model.records.scalars import BY_CLASS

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


# --- defaults ---------------------------------------------------------------------------------------------------------
# Decide whether a default factory always returns the same value.
#
# Calling a factory twice would prove nothing, as `date.today` shows, and would advance a counter. So a factory is
# constant only if all that it uses is on a short list.

_PURE: Final = (
    *CONSTANT_FACTORIES,
    *BY_CLASS,
    *(bytearray, range, sorted, copy.copy, copy.deepcopy),
    *(collections.Counter, collections.OrderedDict, collections.defaultdict),
)
_PURE_ATTRIBUTES: Final = (".copy", ".split", ".value")
_MAX_DEPTH: Final = 8


def factory_of(cls: Any, field: Field) -> Any:
    """Return the program's function that computes the default of a field, or None."""
    if field.constant:
        return None
    info = pydantic_fields(cls).get(field.name)
    return field.default if info is None else info.default_factory


def is_constant(factory: Any, depth: int = 0) -> bool:
    """Tell whether a function or class returns equal values for equal arguments, and has no effects."""
    if depth > _MAX_DEPTH:
        return False
    if any(factory is one for one in _PURE):
        return True
    if isinstance(factory, functools.partial):
        arguments = [*factory.args, *factory.keywords.values()]
        return is_constant(factory.func, depth + 1) and all(_is_fixed(one, depth) for one in arguments)
    if isinstance(factory, type):
        return issubclass(factory, enum.Enum) or _is_constant_record(factory, depth)
    if isinstance(factory, types.FunctionType):
        return _is_constant_function(factory, depth)
    if isinstance(factory, types.BuiltinMethodType):
        return factory.__name__ == "copy" and TYPES.is_data(factory.__self__)
    return False


def _is_fixed(value: Any, depth: int) -> bool:
    return TYPES.is_data(value) or isinstance(value, datetime.timezone) or is_constant(value, depth + 1)


def _is_constant_record(cls: type, depth: int) -> bool:
    view = view_of(cls)
    if view is None:
        return False
    if getattr(cls, "__post_init__", None) or has_pydantic_post_init(cls):
        return False
    decorators = pydantic_decorators(cls)
    if decorators is not None and (decorators.model_validators or decorators.field_validators):
        return False
    factories = [factory_of(cls, field) for field in view.fields]
    return all(factory is None or is_constant(factory, depth + 1) for factory in factories)


def _is_constant_function(function: types.FunctionType, depth: int) -> bool:
    # pydantic passes the other fields to a factory that has an argument.
    if needs_arguments(function) or has_effects(function):
        return False
    for name, value in references(function):
        if value is UNKNOWN:
            if name not in _PURE_ATTRIBUTES:
                return False
        elif not _is_fixed(value, depth):
            return False
        elif TYPES.is_data(value) and not is_enclosed(function, name) and "." not in name and not name.isupper():
            # The program may assign to a global variable.
            return False
    return all(_is_fixed(one, depth) for one in function.__defaults__ or ())
