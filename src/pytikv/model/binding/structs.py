"""Generate a msgspec struct from a stored schema, to read and write rows without the application's class. No I/O.

The struct has the stored values with their types. A member of an enumeration is its value, and a nested record is a
dict with the current field names. The struct has no limits, so it also reads the rows that violate them.
"""

import dataclasses
import functools
import operator
import types
import typing
from collections.abc import Callable, Collection, Mapping
from typing import Any

import msgspec

from pytikv.model.binding.message_classes import message_of
from pytikv.model.records.classes import Records
from pytikv.model.records.kinds import records_of
from pytikv.model.schema.definition.field_types import scalar_in
from pytikv.model.schema.definition.fields import Field, Record, by_name, records_in
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.types import ANY, Type, arms_of, inner_types, is_record, kind_of, map_records
from pytikv.model.schema.definition.values import typed

Refine = Callable[[Type, Any], Any]
"""Takes one alternative of a schema type and its Python type hint, and returns the hint to use instead."""


def hint_of(type_: Type, refine: Refine = lambda arm, hint: hint) -> Any:
    """Return the type hint with which msgspec decodes the schema type `type_`. Raises TypeError if none exists."""
    if type_ == ANY:
        return Any
    hint = functools.reduce(operator.or_, [refine(arm, _arm_hint(arm, refine)) for arm in arms_of(type_)])
    try:
        # msgspec refuses a union whose alternatives are stored alike.
        msgspec.json.Decoder(hint)
    except NotImplementedError as error:
        raise TypeError(str(error)) from error
    return hint


def _arm_hint(arm: Type, refine: Refine) -> Any:
    if "enum" in arm:
        return type(arm["enum"][0])
    if scalar := scalar_in(arm):
        return scalar.cls
    if is_record(arm):
        return _typed_dict(Record.of(arm), refine)
    if kind_of(arm) == "None":
        return type(None)
    inner = [hint_of(one, refine) for one in inner_types(arm)]
    if not inner:
        raise TypeError("no type hint can be generated for a record that contains itself")
    if arm.get("x-tuple"):
        inner.append(...)
    return types.GenericAlias(_container_of(arm), tuple(inner))


def _container_of(arm: Type) -> type:
    if kind_of(arm) == "dict":
        return dict
    if "prefixItems" in arm or arm.get("x-tuple"):
        return tuple
    # A set cannot hold records, which have become dicts.
    if arm.get("uniqueItems") and all("enum" in one or scalar_in(one) for one in arms_of(arm["items"])):
        return set
    return list


def _typed_dict(record: Record, refine: Refine) -> Any:
    forms: Any = typing
    hints = {}
    for field in record.fields.values():
        mark = forms.Required if field.is_required else forms.NotRequired
        hints[field.stored_name] = mark[hint_of(field.type, refine)]
    return forms.TypedDict(record.name, hints)


def _by_present_names(type_: Type) -> Type:
    """Return `type_` with its nested records keyed by current field names instead of stored names, without defaults."""

    def renamed(arm: Type) -> Type:
        if not is_record(arm):
            return arm
        record = Record.of(arm)
        fields = [
            Field(name, name, _by_present_names(one.type), may_be_absent=True, is_closed=one.is_closed)
            for name, one in record.fields.items()
        ]
        return Record(record.name, by_name(fields)).type

    return map_records(type_, renamed)


def struct_of(
    schema: StoredSchema, names: Collection[str], *, is_lenient: bool = False
) -> tuple[Records[Any], StoredSchema]:
    """Generate a struct with the key and the fields `names`. Return its `Records` and its own schema.

    With `is_lenient`, a required or indexed field that a row lacks is decoded as None, so that incomplete rows can be
    read. A protobuf table gets a message class instead of a struct.
    """
    if schema.codec == "protobuf":
        return message_of(schema, names)
    declared = declaration_of(schema, names)
    fields = declared.fields
    members, untyped, used = [], {}, {path[0] for _, path in schema.uses()}
    for name, field in fields.items():
        try:
            hint = hint_of(field.type)
        except TypeError:
            hint, untyped[name] = Any, field.type
        # A typed dict would drop extra members, and a changed element of a list could not get them back.
        if not is_lenient and name not in used and _has_listed_records(field.type):
            hint, untyped[name] = Any, field.type
        members.append(_member(field, hint, is_lenient and not _stays_absent(field, schema)))
    cls = msgspec.defstruct(
        "Row",
        members,
        kw_only=True,
        rename={name: field.stored_name for name, field in fields.items()},
        namespace={"__post_init__": _typing_of(untyped)} if untyped else {},
    )
    return records_of(cls, schema.name, schema.codec), declared


def _stays_absent(field: Field, schema: StoredSchema) -> bool:
    """Return True if `field` is optional and in no index key, so that its absence can be kept distinct from None."""
    return field.may_be_absent and not any(field.name in index.fields for index in schema.indexes.values())


def _has_listed_records(type_: Type) -> bool:
    for arm in arms_of(type_):
        inner = [field.type for field in Record.of(arm).fields.values()] if is_record(arm) else inner_types(arm)
        if (kind_of(arm) == "list" and records_in(arm)) or any(map(_has_listed_records, inner)):
            return True
    return False


def declaration_of(schema: StoredSchema, names: Collection[str]) -> StoredSchema:
    """Return the schema of a generated struct that has the key and the fields `names` of `schema`."""
    chosen = [field for name, field in schema.fields.items() if name in names or name in schema.key_fields]
    layout = {option: getattr(schema, option) for option in ("name", "prefix", "keys", "key", "shards", "codec")}
    return StoredSchema(fields=by_name(map(_declared, chosen)), **layout)


def _declared(field: Field) -> Field:
    # A container cannot be a constant default, so the translation adds it.
    missing = tuple(value for value in field.missing if not isinstance(value, (list, dict)))
    return dataclasses.replace(field, type=_by_present_names(field.type), missing=missing, former_names=())


def _member(field: Field, hint: Any, is_lenient: bool) -> Any:
    if field.missing:
        return field.name, hint, typed(field.type, field.missing[0])
    if is_lenient:
        return field.name, hint, None
    if field.may_be_absent:
        return field.name, hint | msgspec.UnsetType, msgspec.UNSET
    return field.name, hint


def _typing_of(untyped: Mapping[str, Type]) -> Callable[[Any], None]:
    """Return a `__post_init__` that converts the `untyped` fields, which msgspec cannot decode to their types."""

    def give_types(row: Any) -> None:
        for name, type_ in untyped.items():
            setattr(row, name, typed(type_, getattr(row, name)))

    return give_types
