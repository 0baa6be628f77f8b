"""Decide whether a declaration would misread the rows of a stored description. No I/O.

Most unsafe changes make a read raise RowError, and a rollback must go on with the rows that it can read. So this names
only what gives wrong values in silence, and another codec, whose writes nobody else could read. The catalog row has
what decides about keys and groups (`Declaration.moved`), and the rows may disprove a misread (`catalog.misread_rows`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from pytikv.model.description.field_differences import has_upgrade, same_fields
from pytikv.model.description.field_types import NULL, Schema, scalar_in
from pytikv.model.description.value import Description

__all__ = ["Misread", "misreads", "other_codec"]

_COPY: Final = "declare it as before, or give the new table another name or prefix and copy the rows"
_RAISE: Final = "declare it as before. If the stored values do have the declared types, raise the table's version"
_APPLY: Final = ". If the field has no values, run pytikv table apply"

_WIRE_FORMS: Final = {
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "bool", "enum"), "varint"),
    **dict.fromkeys(("sint32", "sint64"), "zigzag"),
    **dict.fromkeys(("fixed32", "sfixed32"), "fixed32"),
    **dict.fromkeys(("fixed64", "sfixed64"), "fixed64"),
    **dict.fromkeys(("string", "bytes", "message"), "bytes"),
}
"""The protobuf types that read each other's values (protobuf.dev, "Updating A Message Type")."""


class Misread(NamedTuple):
    """One reason why a declaration would misread the rows, and the remedy."""

    reason: str
    advice: str
    field: str = ""
    """The field that changes between text and bytes, which look alike in JSON. Otherwise empty."""
    is_described_as_bytes: bool = False
    is_codec: bool = False

    def text(self, table: str) -> str:
        """Return the message of the error."""
        return f"this program would misread the rows of table {table!r} ({self.reason}): {self.advice}"


def other_codec(stored: str, declared: str) -> Misread:
    """Return the misread of rows that have another codec."""
    return Misread(f"codec: {stored}, now {declared}", _COPY, is_codec=True)


def misreads(stored: Description, declared: Description) -> list[Misread]:
    """Return why a program with the `declared` description would misread rows that have the `stored` one."""
    if stored.shards != declared.shards:
        return [Misread(f"shards: {stored.shards or 'none'}, now {declared.shards or 'none'}", _COPY)]
    if stored.codec != declared.codec:
        return [other_codec(stored.codec, declared.codec)]
    if has_upgrade(stored, declared) != has_upgrade(declared, stored):
        return []  # an upgrade may convert anything
    if declared.version > stored.version:
        return []  # a release in between may have converted the rows, without storing its description
    return list(_of_fields(stored, declared))


def _of_fields(stored: Description, declared: Description) -> Iterator[Misread]:
    for old, new in same_fields(stored, declared):
        if new.number and old.name != new.name and old.name in declared.fields and new.name in stored.fields:
            yield Misread(f"number {new.number}: the field {old.name}, now {new.name}", _RAISE)
        before, after = _stored_form(stored, old.schema), _stored_form(declared, new.schema)
        if before and after and before != after:
            reason = f"type of {new.name}: {before}, now {after}"
            yield (
                Misread(reason, _RAISE) if new.number else Misread(reason, _RAISE + _APPLY, new.name, before == "bytes")
            )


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
