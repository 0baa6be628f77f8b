"""The types of fields, as JSON Schemas (draft 2020-12) of the values that the codec JSON stores. No I/O.

{}                                                any value
{"type": "null"}, {"type": "integer"}, ...        None, and the entries of `scalars`
{"enum": [...]}                                   an Enum or a Literal, by its values
{"anyOf": [...]}                                  a union
{"type": "array", "items": ...}                   a list; a set has "uniqueItems", and a tuple "x-tuple"
{"type": "array", "prefixItems": [...]}           a tuple of fixed length
{"type": "object", "additionalProperties": ...}   a dict; "x-keys" has the type of keys that are no str
{"$ref": "#/$defs/Address"}                       a record, defined with "properties" and "required"
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from pytikv.model.records.scalars import SCALARS, Scalar

__all__ = ["NULL", "REFERENCE", "Schema", "alternatives", "scalar_in", "type_text", "union"]

Schema = Mapping[str, Any]

NULL: Final[Schema] = {"type": "null"}
REFERENCE: Final = "#/$defs/"

_TELLING: Final = ("type", "format", "contentEncoding")


def union(arms: list[Schema]) -> Schema:
    """Return the type that allows the values of all `arms`, whatever their order."""
    distinct = {json.dumps(arm, sort_keys=True): arm for arm in arms}
    if "{}" in distinct:
        return {}
    ordered = [distinct[text] for text in sorted(distinct, key=lambda text: (distinct[text] == NULL, text))]
    return ordered[0] if len(ordered) == 1 else {"anyOf": ordered}


def alternatives(schema: Schema, definitions: Mapping[str, Schema]) -> list[Schema]:
    """Return the alternatives of a type, with the definition in place of each reference."""
    if "$ref" in schema:
        return [definitions.get(schema["$ref"].removeprefix(REFERENCE), {})]
    if "anyOf" in schema:
        return [arm for part in schema["anyOf"] for arm in alternatives(part, definitions)]
    return [schema]


def scalar_in(arm: Schema) -> Scalar | None:
    """Return the scalar type of one alternative, or None if it is something else."""
    telling = {name: arm[name] for name in _TELLING if name in arm}
    return next((scalar for scalar in SCALARS if scalar.schema == telling), None)


def type_text(schema: Schema) -> str:
    """Return a type as Python writes it.

    >>> type_text({"anyOf": [{"type": "array", "items": {"type": "string", "format": "uuid"}}, NULL]})
    'list[UUID] | None'
    """
    if "$ref" in schema:
        return str(schema["$ref"]).removeprefix(REFERENCE)
    if "anyOf" in schema:
        return " | ".join(map(type_text, schema["anyOf"]))
    if "enum" in schema:
        return f"Literal[{', '.join(map(repr, schema['enum']))}]"
    if schema.get("type") == "array":
        return _array_text(schema)
    if schema.get("type") == "object":
        keys = schema.get("x-keys", {"type": "string"})
        return f"dict[{type_text(keys)}, {type_text(schema.get('additionalProperties', {}))}]"
    scalar = scalar_in(schema)
    return "None" if schema.get("type") == "null" else scalar.name if scalar else "Any"


def _array_text(schema: Schema) -> str:
    if "prefixItems" in schema:
        return f"tuple[{', '.join(map(type_text, schema['prefixItems']))}]"
    items = type_text(schema.get("items", {}))
    if schema.get("x-tuple"):
        return f"tuple[{items}, ...]"
    return f"{'set' if schema.get('uniqueItems') else 'list'}[{items}]"
