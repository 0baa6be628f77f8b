"""Describe the fields of a dataclass, a msgspec struct or a pydantic model, from the view of the class. No I/O.

The libraries' own JSON Schemas would not do: they describe what a class accepts and not what a table stores, and they
change with the versions of the libraries.
"""

from __future__ import annotations

import enum
import functools
import inspect
import types
import typing
from collections import abc
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgspec

from pytikv._support.dates import unfrozen
from pytikv._support.interrupts import pass_interrupt
from pytikv.introspection.code_texts import attributes_of, is_library, is_of_records_library
from pytikv.introspection.libraries import is_read_only, is_root_model, pydantic_decorators, pydantic_fields
from pytikv.model.description.field_types import (
    CLASS,
    CODE,
    DECLARED,
    LIMITS,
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
from pytikv.model.inferred.description.default_trial import default_fault, factory_of, is_constant
from pytikv.model.inferred.description.fingerprints import TYPES, fingerprint, helper_text, partial_fingerprint
from pytikv.model.records.fields import ClassView, Field, classes_of, is_optional_key, view_of
from pytikv.model.records.hints import (
    aliased,
    arms,
    class_of,
    is_model,
    member_hints,
    notes_of,
    stored_value,
    wire_names_of,
)
from pytikv.model.records.known import is_read_method, is_read_setting
from pytikv.model.records.plain import Plain, has_nan, model_form
from pytikv.model.records.pydantic_schemas import settings_of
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
    within = _Within(view.cls, extra_setting(view.cls, "ignore"))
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
        schema = self.schema(field.hint, within, field_notes(cls, field.name))
        default, code = self._default(cls, field)
        if is_model(cls) and field.name in model_form(cls, False).encoded:
            # A serializer decides what is stored for such a field.
            schema = {DECLARED: schema}
            code |= {"default": fingerprint(default)} if default else {}
            default = ()
        is_required = field.is_required and not is_optional_key(view, field)
        omits_default = view.kind == "struct" and cls.__struct_config__.omit_defaults and not is_required
        may_be_absent = omits_default or is_optional_key(view, field) or msgspec.UnsetType in arms(field.hint)
        code |= field_code(cls, field.name)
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
            return with_words(schema, {CODE: class_code(cls) | dict(root.code)})
        if view.kind == "named tuple":
            generic = {"x-generic": True} if typing.get_args(arm) else {}
            return _positional(self.fields(view, within)) | _code_words(cls) | generic

        extra = extra_setting(cls, within.extra)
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
                schema = with_words(schema, note_words(of_arm, within.owner))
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
    return without_empty({CODE: class_code(cls)})


def _tag_field(cls: Any) -> FieldDescription | None:
    config = getattr(cls, "__struct_config__", None)
    if config is None or config.tag is None:
        return None
    return FieldDescription(config.tag_field, config.tag_field, {"enum": [config.tag]}, True)


# --- class traits -----------------------------------------------------------------------------------------------------
# Describe what a class does to its values besides giving them types: constraints, settings and code.
#
# A constraint is described by its value. All else that a read may depend on gets a fingerprint, under a label for
# messages. Only what is known to have no effect on stored values is left out.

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
