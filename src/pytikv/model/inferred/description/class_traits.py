"""Describe what a class does to its values besides giving them types: constraints, settings and code. No I/O.

A constraint is described by its value. All else that a read may depend on gets a fingerprint, under a label for
messages. Only what is known to have no effect on stored values is left out.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator
from typing import Any, Final

from pytikv.introspection.code_texts import attributes_of, is_library, is_of_records_library
from pytikv.introspection.libraries import pydantic_decorators, pydantic_fields
from pytikv.model.description.field_types import CODE, LIMITS
from pytikv.model.inferred.description.fingerprints import TYPES, fingerprint, helper_text, partial_fingerprint
from pytikv.model.records.hints import is_model, member_hints, notes_of
from pytikv.model.records.known import is_read_method, is_read_setting
from pytikv.model.records.pydantic_schemas import settings_of

_LIMITS: Final = (
    *("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz"),
    *("max_digits", "decimal_places", "allow_inf_nan", "uuid_version"),
)
_DOCUMENTING: Final = ("Doc", "DocInfo", "deprecated", "Examples", "SkipJsonSchema", "WithJsonSchema", "Strict")
"""Annotations that do not affect what a read returns. Tables always read in pydantic's lax mode."""
_DOCUMENTING_SETTINGS: Final = (
    *("arbitrary_types_allowed", "defer_build", "hide_input_in_errors", "ignored_types", "loc_by_alias"),
    *("protected_namespaces", "use_attribute_docstrings", "validation_error_cause", "registry"),
)
_CONVERTING_SETTINGS: Final = (
    *("str_to_lower", "str_to_upper", "str_strip_whitespace"),
    *("use_enum_values", "coerce_numbers_to_str", "validate_default"),
)
"""The settings that only a program sets. A new version of a library may set any other."""
_HOOKS: Final = ("model_post_init", "model_validate", "_missing_")
_OF_FIELDS: Final = ("validators", "field_validators", "field_serializers")
_OF_RECORDS: Final = ("root_validators", "model_validators", "model_serializers")


def field_notes(cls: Any, name: str) -> list[Any]:
    """Return the annotations that pydantic has taken out of the type of a field."""
    info = pydantic_fields(cls).get(name)
    return [] if info is None else [info]


def note_words(notes: Iterable[Any], owner: type) -> dict[str, Any]:
    """Translate the arguments of `Annotated` into keywords for `with_words`."""
    limits: dict[str, Any] = {}
    others: list[Any] = []
    counted: list[Any] = []
    portable: list[Any] = []
    for note in _flattened(notes):
        given = _given(note)
        if is_library(type(note)) and not isinstance(note, type):
            limits |= {name: _limit(given.pop(name)) for name in _LIMITS if name in given}
            given.pop("strict", None)
            if not given and (_has_limits(note) or type(note).__name__ == "Meta"):
                continue
            kind = type(note).__name__.lstrip("_")
            others.append([kind, given])
            if kind == "FieldInfoMetadata":
                continue  # SQLModel's options for SQL, which pytikv 0.2.0 has counted
            counted.append([kind, given])
            # How a library represents an annotation is its own affair, but not the functions that it is given.
            portable += [[kind, one] for one in given.values() if callable(one) and not is_of_records_library(one)]
        else:
            for listed in (others, counted, portable):
                listed.append(note)

    words = {LIMITS: dict(sorted(limits.items()))}
    if others:
        words[CODE] = {"annotations": partial_fingerprint(others, owner, counted=counted, portable=portable)}
    return words


def _flattened(notes: Iterable[Any]) -> list[Any]:
    """Return annotations without those that only document, and with the contents of each `pydantic.Field`."""
    found: list[Any] = []
    for note in notes:
        inner = [note]
        if hasattr(note, "metadata") and hasattr(note, "discriminator"):
            options = [(name, getattr(note, name)) for name in ("discriminator", "validate_default")]
            inner = [*_flattened(note.metadata), *({name: one} for name, one in options if one)]
        elif isinstance(note, str) or type(note).__name__ in _DOCUMENTING:
            continue
        # A pydantic dataclass has its annotations both in the type and in the field.
        found += [one for one in inner if not any(one is known for known in found)]
    return found


def _given(note: Any) -> dict[str, Any]:
    if type(note) is dict:
        return dict(note)
    if type(note).__name__ == "Meta" and is_library(type(note)):
        return {name: getattr(note, name) for name in _LIMITS if getattr(note, name, None) is not None}
    return {name: one for name, one in attributes_of(note).items() if not name.startswith("json_schema")}


def _has_limits(note: Any) -> bool:
    return any(hasattr(note, name) for name in (*_LIMITS, "strict"))


def _limit(value: Any) -> Any:
    if type(value) in (bool, int, str):
        return value
    if type(value) is float and value.is_integer():
        return int(value)
    return str(getattr(value, "pattern", value))


def extra_setting(cls: Any, inherited: str) -> str:
    """Return what a record does with unknown members: "allow", "forbid" or "ignore".

    A class without a configuration of its own has that of the enclosing pydantic model, which is `inherited`.
    """
    if hasattr(cls, "__struct_config__"):
        return "forbid" if cls.__struct_config__.forbid_unknown_fields else "ignore"
    config = settings_of(cls)
    if config is None:
        return inherited
    return str(config.get("extra") or "ignore")


def field_code(cls: Any, name: str) -> dict[str, str]:
    """Return the fingerprints of the validators, serializers and descriptor of one field."""
    parts = _decorated(cls, _OF_FIELDS, name)
    member = inspect.getattr_static(cls, name, None)
    if hasattr(type(member), "__get__") and (isinstance(member, property) or not is_library(type(member))):
        parts["descriptor"] = [member]
    return {label: fingerprint(one, cls) for label, one in parts.items()}


def class_code(cls: Any) -> dict[str, str]:
    """Return the fingerprints of the methods and settings of a record or an enumeration that a read depends on."""
    parts = _decorated(cls, _OF_RECORDS, None)
    for name, method in _read_methods(cls):
        parts.setdefault(name, []).append(method)
    for name, value in (settings_of(cls) or {}).items():
        is_documenting = name in _DOCUMENTING_SETTINGS or name.startswith("json_schema") or "title" in name
        if is_read_setting(name) and not is_documenting:
            parts[f"setting {name}"] = [value]
    if not is_library(type(cls)):
        parts["metaclass"] = [type(cls)]
    return {label: _class_fingerprint(label, one, cls) for label, one in sorted(parts.items())}


def reading_texts(cls: type) -> dict[type, str]:
    """Return, for a class and each class nested in it, the text of the functions that a read runs and their helpers."""
    owners = [one for one in dict.fromkeys(TYPES.classes_within(cls)) if not is_library(one)]
    return {owner: helper_text(code, owner) for owner in owners if (code := _reading_functions(owner))}


def _reading_functions(cls: type) -> list[Any]:
    validators = _decorated(cls, (*_OF_FIELDS, *_OF_RECORDS), None).get("validators", [])
    notes = [note for hint in member_hints(cls).values() for note in notes_of(hint)]
    notes += pydantic_fields(cls).values()
    given = [one for note in _flattened(notes) for one in (note, getattr(note, "func", None))]
    own = [one for one in given if callable(one) and not is_library(one)]
    return [*(method for _, method in _read_methods(cls)), *validators, *own]


def _class_fingerprint(label: str, parts: list[Any], cls: type) -> str:
    kind, _, name = label.partition(" ")
    if kind == "setting" and name not in _CONVERTING_SETTINGS:
        return partial_fingerprint(parts, cls, counted=parts, portable=[])
    return fingerprint(parts, cls)


def _decorated(cls: Any, kinds: Iterable[str], field: str | None) -> dict[str, list[Any]]:
    """Return pydantic's validators and serializers of a field, or of the whole class, each with its options."""
    held = pydantic_decorators(cls)
    parts: dict[str, list[Any]] = {}
    for kind in kinds:
        label = "serializers" if kind.endswith("serializers") else "validators"
        for one in getattr(held, kind, {}).values():
            if field is None or field in one.info.fields or "*" in one.info.fields:
                options = getattr(one.info, "mode", None), getattr(one.info, "when_used", None)
                parts.setdefault(label, []).append([one.func, *options])
    return parts


def _read_methods(cls: type) -> Iterator[tuple[str, Any]]:
    for base in cls.__mro__:
        # The special methods of a named tuple are generated.
        if is_library(base) or "_field_defaults" in vars(base):
            continue
        for name, member in vars(base).items():
            # pydantic, unlike msgspec, calls the `__init__` of a class.
            is_hook = name in _HOOKS or (name == "__init__" and is_model(cls))
            if is_hook or is_read_method(base, name):
                function = inspect.unwrap(getattr(member, "__func__", member))
                if not is_library(function):
                    yield name, function
