"""Decide whether a declaration would misread the rows of a stored description. No I/O.

Most unsafe changes make a read raise RowError, and a rollback must go on with the rows that it can read. So this names
only what gives wrong values in silence, and another codec, whose writes nobody else could read. The catalog row has
what decides about keys and groups (`Declaration.moved`), and the rows may disprove a misread (`catalog.comparisons`).

What a program has, and the remedy if its declaration is right:

* another key, codec or number of shards: Copy the rows to a table with another name.
* a field of a group that it does not declare: Declare the group.
* another member for a stored value, or a reordered `NamedTuple`: Convert into a new field.
* swapped protobuf numbers or stored names, or a type that decodes the same bytes as another value: Raise `version` and
  run `apply`.

With JSON, a field without any value may change between `str` and `bytes`. Above 1,000 rows, run `apply` first.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from pytikv.model.description.field_types import NULL, Schema, scalar_in
from pytikv.model.description.matching import FieldMatch, Matching, has_upgrade
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.members import moves
from pytikv.model.inferred.description.memory import Memory

_COPY: Final = "declare it as before, or give the new table another name or prefix and copy the rows"
_RAISE: Final = "declare it as before. If the stored values do have the declared types, raise the table's version"
_CONVERT: Final = "declare it as before, or raise the version and convert the field with Upgrade(..., changes=[...])"
_BACKFILL: Final = "declare it as before. For other values, add a new field and backfill it"
_APPLY: Final = ". If the field has no values, run pytikv table apply"

_NO_MEMORY: Final = Memory()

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
    path: tuple[str, ...] = ()
    """The field whose stored values may disprove it; see `FieldMatch.path`. Empty: only an empty table does."""
    moved: tuple[Any, ...] | None = None
    """The values that have another meaning, unless a bare upgrade function converts them. Empty: all values have.

    None: the field changes between text and bytes, which look alike in JSON.
    """
    is_described_as_bytes: bool = False
    is_codec: bool = False
    name: str = ""
    """The field's name as `plan` prints it."""

    def text(self, table: str) -> str:
        """Return the message of the error."""
        return f"this program would misread the rows of table {table!r} ({self.reason}): {self.advice}"


def other_codec(stored: str, declared: str) -> Misread:
    """Return the misread of rows that have another codec."""
    return Misread(f"codec: {stored}, now {declared}", _COPY, is_codec=True)


def misreads(stored: Description, declared: Description, memory: Memory = _NO_MEMORY) -> list[Misread]:
    """Return why a program with the `declared` description would misread rows that have the `stored` one.

    `memory` has the upgrades and members of the releases that have not stored their description.
    """
    if stored.shards != declared.shards:
        return [Misread(f"shards: {stored.shards or 'none'}, now {declared.shards or 'none'}", _COPY)]
    if stored.codec != declared.codec:
        return [other_codec(stored.codec, declared.codec)]
    matching = Matching(stored, declared)
    found: list[Misread] = []

    # A release in between may have converted the rows, without storing its description.
    if not any(stored.version <= old < declared.version and old not in declared.upgrades for old in memory.upgrades):
        found += _of_members(matching, memory)
    is_converted = has_upgrade(stored, declared) != has_upgrade(declared, stored)
    if not is_converted and declared.version <= stored.version:
        found += _of_types(matching)
    return found


def declared_changes(stored: Description, declared: Description) -> tuple[frozenset[str], bool]:
    """Return the fields that upgrades declare to change in the stored rows, and whether one declares nothing."""
    versions = [str(version) for version in declared.upgrades if version >= stored.version]
    fields = {field.stored_name: name for name, field in declared.fields.items()} | dict(declared.renamed)
    names = frozenset(fields.get(name, name) for version in versions for name in declared.changes.get(version, ()))
    return names, any(version not in declared.changes for version in versions)


def swapped_names(field: FieldMatch) -> str:
    """Describe a field that has the stored name or number of another one, or return an empty text."""
    old, new, record = field.old, field.new, field.record
    has_old = any(one.name == old.name for one in record.new_fields.values())
    had_new = any(one.name == new.name for one in record.old_fields.values())
    if old.name == new.name or not has_old or not had_new:
        return ""
    place = f"number {new.number}" if new.number else f"stored name {new.stored_name!r}"
    return f"{place}: the field {record.name_of(old)}, now {field.name}"


def _of_members(matching: Matching, memory: Memory) -> Iterator[Misread]:
    converted, has_bare_function = declared_changes(matching.stored, matching.declared)
    for field in matching.fields:
        arms = [(memory.with_members(field, old), new) for old, new in field.arms]
        moved = [move for pair in arms for move in moves(*pair)]
        if not moved or field.path[0] in converted:
            continue
        reason = f"{field.name}: {moved[0].text}"
        if not has_bare_function:
            yield Misread(reason, _CONVERT if matching.declared.upgrades else _BACKFILL, name=field.name)
        elif all("enum" in new for old, new in arms if moves(old, new)):
            yield Misread(reason, _CONVERT, field.path, tuple(move.value for move in moved), name=field.name)
        else:
            yield Misread(reason, _CONVERT, field.path, (), name=field.name)


def _of_types(matching: Matching) -> Iterator[Misread]:
    for field in matching.fields:
        if swap := swapped_names(field):
            yield Misread(swap, _RAISE, name=field.name)
        before = _stored_form(matching.stored, field.old.schema)
        after = _stored_form(matching.declared, field.new.schema)
        if not before or not after or before == after:
            continue
        reason = f"type of {field.name}: {before}, now {after}"
        if field.new.number:
            yield Misread(reason, _RAISE, name=field.name)
        else:
            yield Misread(reason, _RAISE + _APPLY, field.path, is_described_as_bytes=before == "bytes", name=field.name)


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
