"""The types of fields, as JSON Schemas (draft 2020-12) of the values that the codec JSON stores. No I/O.

{}                                                any value
{"type": "null"}, {"type": "integer"}, ...        None, and the entries of `scalars`
{"enum": [...]}                                   an Enum or a Literal, by its values
{"anyOf": [...]}                                  a union
{"type": "array", "items": ...}                   a list; a set has "uniqueItems", and a tuple "x-tuple"
{"type": "array", "prefixItems": [...]}           a tuple of fixed length
{"type": "object", "additionalProperties": ...}   a dict; "x-keys" has the type of keys that are no str
{"$ref": "#/$defs/Address"}                       a record, defined with "properties" and "required"

The members that begin with "x-" say what stored values mean; see the constants below.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from pytikv.model.records.scalars import SCALARS, Scalar

Schema = Mapping[str, Any]

NULL: Final[Schema] = {"type": "null"}
REFERENCE: Final = "#/$defs/"

MEMBERS: Final = "x-members"
"""The key for the values of an enumeration's members, or for the field positions of a record stored as a list."""
LIMITS: Final = "x-limits"
"""The key for a type's constraints, under the names that pydantic and msgspec give them."""
CLASS: Final = "x-class"
"""The key for the name of a library's class that the JSON Schema does not identify, such as a path."""

TOP: Final = ""
"""The record name that is used for the table's own class."""

_TELLING: Final = ("type", "format", "contentEncoding")
_SCALARS: Final = {tuple(map(scalar.schema.get, _TELLING)): scalar for scalar in SCALARS}


def union(arms: list[Schema]) -> Schema:
    """Return the type that allows the values of all `arms`, whatever their order. Without any, it allows all."""
    distinct = {json.dumps(arm, sort_keys=True): arm for arm in arms}
    if "{}" in distinct or not distinct:
        return {}
    ordered = [distinct[text] for text in sorted(distinct, key=lambda text: (distinct[text] == NULL, text))]
    return ordered[0] if len(ordered) == 1 else {"anyOf": ordered}


def record_name(arm: Schema) -> str:
    """Return the name of the definition that `arm` refers to with `$ref`, or "" if it is no reference."""
    return str(arm.get("$ref", "")).removeprefix(REFERENCE)


def alternatives(schema: Schema, definitions: Mapping[str, Schema]) -> list[Schema]:
    """Return the alternatives of a type, with the definition in place of each reference."""
    if "$ref" in schema:
        return [definitions.get(record_name(schema), {})]
    if "anyOf" in schema:
        return [arm for part in schema["anyOf"] for arm in alternatives(part, definitions)]
    return [schema]


def tags_of(record: Schema) -> dict[str, Any]:
    """Return the tags of a record definition: the fields that allow only one value, each with that value."""
    members = record.get("properties", {})
    return {name: member["enum"][0] for name, member in members.items() if len(member.get("enum", ())) == 1}


def has_other_tag(stored: Mapping[str, Any], tags: Mapping[str, Any]) -> bool:
    """Return True if the record `stored` has another value for one of `tags`, so that it is of another class."""
    return any(stored.get(name, tag) != tag for name, tag in tags.items())


def scalar_in(arm: Schema) -> Scalar | None:
    """Return the scalar type of one alternative, or None if it is something else."""
    return _SCALARS.get(tuple(map(arm.get, _TELLING)))


def type_text(schema: Schema) -> str:
    """Return a type as Python writes it.

    >>> type_text({"anyOf": [{"type": "array", "items": {"type": "string", "format": "uuid"}}, NULL]})
    'list[UUID] | None'
    """
    if "$ref" in schema:
        return record_name(schema)
    if "anyOf" in schema:
        return " | ".join(map(type_text, schema["anyOf"]))
    if "enum" in schema:
        return f"Literal[{', '.join(map(repr, schema['enum']))}]"
    if schema.get("type") == "array":
        return _array_text(schema)
    if schema.get("type") == "object":
        keys = schema.get("x-keys", {"type": "string"})
        return f"dict[{type_text(keys)}, {type_text(schema.get('additionalProperties', {}))}]"
    if schema.get("type") == "null":
        return "None"
    scalar = scalar_in(schema)
    return scalar.name if scalar else "Any"


def _array_text(schema: Schema) -> str:
    if "prefixItems" in schema:
        return f"tuple[{', '.join(map(type_text, schema['prefixItems']))}]"
    items = type_text(schema.get("items", {}))
    if schema.get("x-tuple"):
        return f"tuple[{items}, ...]"
    return f"{'set' if schema.get('uniqueItems') else 'list'}[{items}]"
