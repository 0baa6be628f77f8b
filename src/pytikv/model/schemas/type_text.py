"""Write the types and fields of a schema as Python, for migration files and messages. No I/O."""

from __future__ import annotations

from typing import Any

from pytikv.model.description.field_types import MEMBERS
from pytikv.model.schemas.fields import Field, Record
from pytikv.model.schemas.limits import typed_limits
from pytikv.model.schemas.source import Source, call, listed, literal, one_line
from pytikv.model.schemas.types import ANY, Type, arms_of, inner_types, is_nullable, kind_of, outline
from pytikv.model.schemas.values import as_json, typed, with_field_names


def type_text(type_: Type) -> str:
    """Return a type in one line, without the fields of its records.

    >>> print(type_text({"anyOf": [{"type": "integer", "x-limits": {"ge": 0}}, {"type": "null"}]}))
    Annotated[int, Limits(ge=0)] | None
    """
    return one_line(type_source(outline(type_)))


def type_source(type_: Type) -> Source:
    """Return the hint from which `hints.type_of` makes this type."""
    parts: list[Source] = []
    for arm in arms_of(type_):
        source = _arm(arm)
        limits = {name: literal(value) for name, value in typed_limits(arm).items()}
        if MEMBERS in arm:
            limits.pop("mask", None)
        if limits:
            source = listed([source, call("Limits", **limits)], "Annotated")
        parts += [" | ", source]
    return tuple(parts[1:])


def _arm(arm: Type) -> Source:
    inner = list(map(type_source, inner_types(arm)))
    if MEMBERS in arm:
        return _with_members(arm, inner)
    if "enum" in arm:
        return listed(map(literal, arm["enum"]), "Literal")
    if "$ref" in arm:
        return call("Record", literal(arm["$ref"]))
    if "properties" in arm:
        record = Record.of(arm)
        return call(
            "Record", literal(record.name), *map(field_source, record.fields.values()), **dropped_option(record)
        )
    if "prefixItems" in arm:
        return listed(inner, "tuple")
    if arm.get("x-tuple"):
        return listed([*inner, "..."], "tuple")
    if inner:
        return listed(inner, "set" if arm.get("uniqueItems") else kind_of(arm))
    return "Any" if arm == ANY else kind_of(arm)


def _with_members(arm: Type, inner: list[Source]) -> Source:
    title, members = literal(arm["title"]), arm[MEMBERS]
    if "prefixItems" in arm:
        return call("NamedTuple", title, listed(call("", literal(name), inner[at]) for name, at in members.items()))
    if "enum" in arm:
        return call("Enum", title, literal(members))
    return call("Flag" if "mask" in typed_limits(arm) else "IntFlag", title, literal(members))


def dropped_option(record: Record) -> dict[str, Source]:
    """Return the keyword argument for the fields that a record once had, if there are any."""
    names = [tuple(filter(None, one)) for one in record.dropped]
    return {"dropped": literal(names)} if names else {}


def field_source(field: Field) -> Source:
    """Return a field of a table or a record."""
    options = field_options(field)
    if field.missing == (None,) and is_nullable(field.type):
        del options["missing"]
    return call("Field", literal(field.name), type_source(field.type), **options)


def field_options(field: Field) -> dict[str, Source]:
    """Return the keyword arguments of `Field` and `AddField`."""
    options = {}
    if field.missing:
        options["missing"] = literal(file_value(field.type, field.missing[0]))
    if field.stored_name != field.name:
        options["stored_name"] = literal(field.stored_name)
    for name in ("older_stored_names", "retired_names", "may_be_absent", "group"):
        if value := getattr(field, name):
            options[name] = literal(value)
    return options


def file_value(type_: Type, value: Any) -> Any:
    """Return a stored value as a file has it: with its dates and Decimals if these give the same JSON."""
    found = typed(type_, value)
    return with_field_names(type_, found if as_json(found) == value else value)
