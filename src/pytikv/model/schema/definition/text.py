"""Print the types, fields, keys, indexes and foreign keys of a schema as Python, for migrations and messages."""

import re
from collections.abc import Sequence
from typing import Any, Final

from pytikv.model.expressions.nodes import Expression
from pytikv.model.records.terms import Term
from pytikv.model.schema.definition.field_types import MEMBERS
from pytikv.model.schema.definition.fields import Field, Record
from pytikv.model.schema.definition.limits import typed_limits
from pytikv.model.schema.definition.schema import Reference
from pytikv.model.schema.definition.source import (
    QUOTED,
    Source,
    call,
    is_plain_name,
    listed,
    literal,
    one_line,
    with_double_quotes,
)
from pytikv.model.schema.definition.types import (
    ANY,
    Type,
    arms_of,
    inner_types,
    is_nullable,
    kind_of,
    outline,
    record_name,
)
from pytikv.model.schema.definition.values import as_json, typed, with_field_names
from pytikv.model.schema.definition.wire_types import WELL_KNOWN, wire_type_of
from pytikv.model.storage.table_schema import IndexSchema, Part, index_name


def type_text(type_: Type) -> str:
    """Return a type in one line, without the fields of its records.

    >>> print(type_text({"anyOf": [{"type": "integer", "x-limits": {"ge": 0}}, {"type": "null"}]}))
    Annotated[int, Limits(ge=0)] | None
    """
    return one_line(type_source(outline(type_)))


def type_source(type_: Type) -> Source:
    """Return the source of the type hint that `hints.type_of` translates to `type_`."""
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
    if "$ref" in arm or record_name(arm).startswith(WELL_KNOWN):
        return call("Record", literal(record_name(arm)))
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
    if "enum" in arm or wire_type_of(arm) == "enum":
        return call("Enum", title, literal(members))
    return call("Flag" if "mask" in typed_limits(arm) else "IntFlag", title, literal(members))


def dropped_option(record: Record) -> dict[str, Source]:
    """Return the keyword argument `dropped=` for the dropped fields of `record`, or `{}` if it has none."""
    names = [tuple(filter(None, one)) for one in record.dropped]
    return {"dropped": literal(names)} if names else {}


def field_source(field: Field) -> Source:
    """Return the source of the `Field(...)` call that declares `field` in a migration."""
    options = field_options(field)
    if field.missing == (None,) and is_nullable(field.type):
        options.pop("missing", None)
    return call("Field", literal(field.name), type_source(field.type), **options)


def field_options(field: Field) -> dict[str, Source]:
    """Return the source of the keyword arguments that declare `field` in a `Field` or `AddField` call."""
    options = {}
    if field.missing and not field.number:
        options["missing"] = literal(file_value(field.type, field.missing[0]))
    if field.stored_name != field.name and not field.number:
        options["stored_name"] = literal(field.stored_name)
    for name in ("number", "oneof", "older_stored_names", "retired_names", "may_be_absent", "group"):
        if value := getattr(field, name):
            options[name] = literal(value)
    return options


def file_value(type_: Type, value: Any) -> Any:
    """Convert the JSON `value` for use in a migration: with field names, and dates and Decimals where lossless."""
    found = typed(type_, value)
    return with_field_names(type_, found if as_json(found) == value else value)


# --- rule text --------------------------------------------------------------------------------------------------------
# Write keys, indexes, conditions and references as Python, for migration files and messages.

_MODULE: Final = r"(?<![\w.])(?:datetime\.timezone\.utc|(?:datetime|decimal|uuid)\.)"


def expression_source(expression: Expression | Term) -> str:
    """Return the source of `expression`, such as `c.age > 3`, with constants as `source.literal` writes them."""

    def replace(match: re.Match[str]) -> str:
        if match[0].endswith(("'", '"')):
            return with_double_quotes(match[0])
        return "UTC" if match[0].endswith("utc") else ""

    spelled = _spelled(expression) if isinstance(expression, Term) else expression.with_terms(_spelled)
    return re.sub(f"{QUOTED}|{_MODULE}", replace, repr(spelled))


class _TermInBrackets(Term):
    """A term that prints as `c["unit price"]`, because its field name is not a valid attribute."""

    __slots__ = ()

    def __repr__(self) -> str:
        return self._spelled(f"c[{self.field!r}]", repr)


def _spelled(term: Term) -> Term:
    if is_plain_name(term.field) and not term.field.startswith(("__", "_Columns__")):
        return term
    return _TermInBrackets(term.field, term.members, term.functions)


def _part_source(part: Part) -> Source:
    term = Term.parse(part.field)
    source = literal(part.field) if term.is_field else expression_source(term)
    return call("Desc", source) if part.is_descending else source


def key_source(parts: Sequence[Part]) -> Source:
    """Return the source of a key or an index: one field, or a tuple of several."""
    if len(parts) == 1:
        return _part_source(parts[0])
    return call("", *map(_part_source, parts))


def index_arguments(index: IndexSchema) -> tuple[list[Source], dict[str, Source]]:
    """Return the source of the positional and keyword arguments of `Index(...)`, other than `unique`."""
    options: dict[str, Source] = {}
    if index.covering:
        options["covering"] = literal(list(index.covering))
    if index.condition is not None:
        options["where"] = expression_source(index.condition)
    if index.each is not None:
        options["each"] = _part_source(Part(index.each))
    if index.name != index_name(index.fields):
        options["name"] = literal(index.name)
    return list(map(_part_source, index.parts)), options


def names_source(fields: Sequence[str]) -> Source:
    """Return the source of `fields`: one quoted name, or a tuple of several."""
    return key_source(list(map(Part, fields)))


def reference_arguments(ref: Reference) -> tuple[list[Source], dict[str, Source]]:
    """Return the source of the positional and keyword arguments of `Reference(...)` in a migration."""
    changed = [name for name, default in ref._field_defaults.items() if getattr(ref, name) != default]
    return [names_source(ref.fields), literal(ref.parent)], {name: literal(getattr(ref, name)) for name in changed}
