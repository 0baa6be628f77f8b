"""Decide whether a declaration would misread the rows of a stored description. No I/O.

Most unsafe changes make a read raise RowError, and a rollback must go on with the rows that it can read. So this names
only what gives wrong values in silence. The catalog row has what decides about keys and groups (`Declaration.moved`).
"""

from __future__ import annotations

from typing import Final

from pytikv.model.description.field_differences import has_upgrade, same_fields
from pytikv.model.description.field_types import NULL, Schema, scalar_in
from pytikv.model.description.value import Description

__all__ = ["MISREAD_ADVICE", "misread"]

MISREAD_ADVICE: Final = "declare the table as before, or raise its version if the stored values do have these types"

_WIRE_FORMS: Final = {
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "bool", "enum"), "varint"),
    **dict.fromkeys(("sint32", "sint64"), "zigzag"),
    **dict.fromkeys(("fixed32", "sfixed32"), "fixed32"),
    **dict.fromkeys(("fixed64", "sfixed64"), "fixed64"),
    **dict.fromkeys(("string", "bytes", "message"), "bytes"),
}
"""The protobuf types that read each other's values (protobuf.dev, "Updating A Message Type")."""


def misread(stored: Description, declared: Description) -> str:
    """Return why a program with the `declared` description would misread the rows, or an empty text."""
    if stored.shards != declared.shards:
        return f"shards: {stored.shards or 'none'}, now {declared.shards or 'none'}"
    if stored.codec != declared.codec or has_upgrade(stored, declared) != has_upgrade(declared, stored):
        return ""  # another codec raises RowError, and an upgrade may convert anything
    if declared.version > stored.version:
        return ""  # a release in between may have converted the rows, without storing its description
    for old, new in same_fields(stored, declared):
        if new.number and old.name != new.name and old.name in declared.fields and new.name in stored.fields:
            return f"number {new.number}: the field {old.name}, now {new.name}"
        before, after = _stored_form(stored, old.schema), _stored_form(declared, new.schema)
        if before and after and before != after:
            return f"type of {new.name}: {before}, now {after}"
    return ""


def _stored_form(description: Description, schema: Schema) -> str:
    """Return how the values of a type are stored, if a type that is stored otherwise would accept them."""
    arms = [arm for arm in description.alternatives(schema) if arm != NULL]
    if len(arms) != 1:
        return ""
    if "items" in arms[0]:
        return _stored_form(description, arms[0]["items"])
    if description.codec == "protobuf":
        wire_type = str(arms[0].get("x-protobuf", "message"))
        return _WIRE_FORMS.get(wire_type, wire_type)
    # JSON stores bytes as a text in base64.
    scalar = scalar_in(arms[0])
    return scalar.name if description.codec == "json" and scalar and scalar.cls in (str, bytes) else ""
