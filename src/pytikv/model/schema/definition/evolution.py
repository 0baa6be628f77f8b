"""Check that a schema is consistent, and that a change of it cannot alter the meaning of stored values. No I/O."""

import itertools
from collections.abc import Iterator, Mapping
from typing import Final

from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.messages import faults_of_messages
from pytikv.model.schema.definition.paths import resolved, visits
from pytikv.model.schema.definition.rules import Path
from pytikv.model.schema.definition.schema import Reference, StoredSchema
from pytikv.model.schema.definition.subtypes import conflict
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.types import (
    ANY,
    TEXT,
    Type,
    arms_of,
    arms_within,
    inner_types,
    is_nullable,
    is_record,
    kind_of,
)
from pytikv.model.schema.definition.wire_types import PROTOBUF, wire_conflict

NEW_FIELD: Final = """Convert it in three releases:
  1. Add a new field, write both, and add a Backfill of the new one to `after`.
  2. Read the new field, and still write both. Add an empty migration (make --empty), so that apply cannot skip this.
  3. Drop the old field.
If all applications can stop meanwhile, one migration can do it all, with pytikv schema apply --stopped."""

NEW_TABLE: Final = """Move the rows to a new table in three releases:
  1. Declare the new table, write both, and add a Run step that copies the rows to `after`.
  2. Read the new table, and still write both. Add an empty migration (make --empty), so that apply cannot skip this.
  3. Drop the old table.
If all applications can stop meanwhile, one migration can do it all, with pytikv schema apply --stopped."""

_OPTION_KINDS: Final = {"revision": "int", "updated": "datetime", "expires": "datetime"}


def conversion_reason(schema: StoredSchema, path: Path, old: Type, new: Type) -> str:
    """Return why the field at `path` cannot change from `old` to `new` in place, with advice, or "" if it can."""
    for changed, kept in lookalikes(old, new):
        return (
            f"the field {'.'.join(path)!r} cannot gain or lose {changed}, whose values could be read as a {kept}. "
            + _tag_advice(kept)
        )
    reason = wire_conflict(old, new) if schema.codec == PROTOBUF else ""
    reason = reason or conflict(old, new) or next(misreadings(old, new), "")
    if not reason and _kinds_within(old) != _kinds_within(new):
        # The index entry of a value depends on its type: 1 has another key than 1.0, and a date than its string.
        in_keys: list[Path] = [(name,) for name in schema.key_fields]
        in_keys += [one for index in schema.indexes.values() for one in rules.index_paths(index)]
        if any(one[0] == path[0] and path[-1] in one for one in in_keys):
            reason = "the key or an index has encoded the values with the old type"
    if not reason:
        return ""
    recipe = NEW_TABLE if path[0] in schema.key_fields else NEW_FIELD
    if new == ANY:
        recipe = f"If a pydantic serializer is the cause, give it when_used='json' instead of migrating. {recipe}"
    return f"the field {'.'.join(path)!r} cannot change from {type_text(old)} to {type_text(new)}: {reason}. {recipe}"


def check_unions(old: StoredSchema, new: StoredSchema) -> None:
    """Raise SchemaError if the changes from `old` to `new` make the records of a union harder to distinguish."""
    for one, other in new_lookalikes(old.record.type, new.record.type):
        raise new.error(
            f"with these fields, a {one} could be read as a {other} in their union. {_tag_advice(other)}. Change the "
            "fields in a later release"
        )


def check_reads(old: StoredSchema, new: StoredSchema) -> None:
    """Raise SchemaError if an index or check that both schemas have would read other values from existing rows.

    A rule names a field for all records of a union, but a step changes only one of them.
    """
    before, after = _read_fields(old), _read_fields(new)
    for rule, name in sorted(before.keys() & after.keys()):
        (earlier, was_read), (record, is_read) = before[rule, name], after[rule, name]
        if not was_read <= is_read or not is_read <= was_read | _without_values(earlier, record):
            raise new.error(
                f"{rule} would read other values in each stored {name}, because it reads all records of the union. "
                "Remove it one release earlier. Or give a new field the default None and backfill it, or rename the "
                "field in all records"
            )


def _read_fields(schema: StoredSchema) -> dict[tuple[str, str], tuple[Record, set[str]]]:
    """Map each pair of a rule and a nested record's name to that record and the stored names that the rule reads."""
    found: dict[tuple[str, str], tuple[Record, set[str]]] = {}
    for rule, path in schema.uses():
        for names, record in visits(schema.record, path) if len(path) > 1 else ():
            _, read = found.setdefault((rule, record.name), (record, set()))
            if field := record.fields.get(names[-1]):
                read.add(field.stored_name)
    return found


def _without_values(old: Record, new: Record) -> set[str]:
    """Return the stored names of the fields added in `new` whose stored default is absent or None."""
    empty = {field.stored_name for field in new.fields.values() if field.missing in ((), (None,))}
    return empty - {field.stored_name for field in old.fields.values()}


def _tag_advice(record: str) -> str:
    return (
        f'Give each class a tag, such as kind: Literal["{record}"] = "{record}". If rows hold both classes already, '
        "first store the tags by a Backfill"
    )


def _kinds(type_: Type) -> set[str]:
    return set(map(kind_of, arms_of(type_))) - {"None"}


def _kinds_within(type_: Type) -> set[str]:
    return set(map(kind_of, arms_within(type_))) - {"None"}


def check_schema(schema: StoredSchema) -> None:
    """Raise SchemaError if the key, an index, a check, a foreign key or an option does not suit the fields."""
    for faults in (_faults_of_names, faults_of_messages, _faults_of_keys, _faults_of_options):
        for fault in faults(schema):
            raise schema.error(fault)
    for ref in schema.refs:
        for fault in _faults_of_reference(schema, ref):
            raise schema.error(f"the reference to {ref.parent!r} {fault}")


def _faults_of_names(schema: StoredSchema) -> Iterator[str]:
    for rule, path in schema.uses():
        if resolved(schema.record, path) != path:
            yield f"{rule} needs the field {'.'.join(path)!r}"


def _faults_of_keys(schema: StoredSchema) -> Iterator[str]:
    uses = [("the key", name) for name in schema.key_fields]
    for index in schema.indexes.values():
        uses += [(f"the index {index.name!r}", name) for name in index.fields if name != index.each]
    for rule, name in uses:
        if name in schema.fields and (fault := _fault_in_key(schema.fields[name])):
            yield f"{rule} cannot contain {name!r}, which {fault}"


def _fault_in_key(field: Field) -> str:
    if field.group:
        return "is in a group"
    if any(kind_of(arm) in ("record", "dict", "list") and "x-tuple" not in arm for arm in arms_of(field.type)):
        return f"has the type {type_text(field.type)}"
    return ""


def _faults_of_options(schema: StoredSchema) -> Iterator[str]:
    # The time in a protobuf message is a record; see `faults_of_messages`.
    kinds = _OPTION_KINDS | ({"updated": "record"} if schema.codec == PROTOBUF else {})
    for option, kind in kinds.items():
        if (name := getattr(schema, option)) and _kinds(schema.fields[name].type) != {kind}:
            yield f"{option}={name!r} needs a field of the type {kind}, without a serializer"
    if schema.expires and not schema.expiry_index:
        yield f"expires={schema.expires!r} needs a plain index over this field"
    if schema.keys == "text" and (schema.groups or schema.refs or schema.shards):
        yield "text keys do not support groups, references or shards"


def _faults_of_reference(schema: StoredSchema, ref: Reference) -> Iterator[str]:
    has_index = any(rules.finds_children(index, ref.fields) for index in schema.indexes.values())
    if not has_index and schema.key_fields[: len(ref.fields)] != ref.fields:
        yield f"needs a key or an index of all rows that begins with {', '.join(ref.fields)}"
    free = [schema.fields[name] for name in ref.fields if name not in schema.key_fields]
    if ref.on_delete == "set_null" and not any(is_nullable(field.type) for field in free):
        yield "has on_delete='set_null', so it needs a field that may be None and is not part of the key"


def check_parents(schemas: Mapping[str, StoredSchema]) -> None:
    """Raise SchemaError if a foreign key between two of `schemas` has the wrong types or an unsuitable parent."""
    for child in schemas.values():
        for ref in child.refs:
            parent = schemas.get(ref.parent)
            if parent is None or parent.prefix != (child.prefix if ref.parent_prefix is None else ref.parent_prefix):
                continue
            wanted = [_kinds(parent.fields[name].type) for name in parent.key_fields]
            if wanted != [_kinds(child.fields[name].type) for name in ref.fields]:
                raise child.error(f"the reference to {ref.parent!r} needs fields with the types of that table's key")
            if parent.expires or parent.keys == "text":
                raise child.error(f"it cannot refer to {ref.parent!r}, which has text keys or rows that expire")


# --- ambiguity --------------------------------------------------------------------------------------------------------
# Changes of a type after which a stored value would be taken for something else.
#
# A row does not say which alternative of a union a value has. So no scan could find these values: they all fit.

_WITHOUT_TYPE: Final = ("any", "None", "bool", "int", "float", "str", "list", "dict")
"""The kinds of values that decode to the same Python value without their declared type."""
_STORED_ALIKE: Final = ({"record", "dict"}, {"tuple", "list"})


def misreadings(old: Type, new: Type) -> Iterator[str]:
    """Yield each reason why values stored with the type `old` could be misread under the type `new`."""
    for before, after in _type_pairs(old, new):
        if after == ANY and _needs_type(before):
            yield "the stored values cannot be decoded without the old type"
        texts, new_texts = _stored_as_text(before), _stored_as_text(after)
        for kind, other in itertools.product(sorted(texts), sorted(new_texts - texts)):
            yield f"a stored {kind} could be read as a {other}, since both are stored as text"
        kinds, new_kinds = ({kind_of(arm) for arm in arms_of(one)} for one in (before, after))
        for kind, other in itertools.product(sorted(kinds), sorted(new_kinds - kinds)):
            if {kind.split()[0], other.split()[0]} in _STORED_ALIKE:
                yield f"a stored {kind} could be read as a {other}, since both are stored alike"


def lookalikes(old: Type, new: Type) -> Iterator[tuple[str, str]]:
    """Yield (changed, kept) for each record that a union gains or loses and that could be decoded as a kept one."""
    for place in _type_pairs(old, new):
        before, after = map(_records, place)
        records = before | after
        for changed in sorted(before.keys() ^ after.keys()):
            for kept in sorted(before.keys() & after.keys()):
                if _passes_for(records[changed], records[kept]):
                    yield changed, kept


def new_lookalikes(old: Type, new: Type) -> Iterator[tuple[str, str]]:
    """Yield the names of two records of a union, at any depth, if the first is now easier to mistake for the second."""
    for place in _type_pairs(old, new):
        before, after = map(_records, place)
        kept = sorted(before.keys() & after.keys())
        for name in kept:
            types = {field.stored_name: field.type for field in before[name].fields.values()}
            # The stored values lack the new fields, so a new tag does not tell them apart.
            stored = Record(name, by_name(one for one in after[name].fields.values() if one.stored_name in types))
            for other in kept:
                likeness = max(_likeness(one, after[other]) for one in (stored, after[name]))
                if likeness > _likeness(before[name], before[other]):
                    yield name, other
            for field in stored.fields.values():
                yield from new_lookalikes(types[field.stored_name], field.type)


def _records(type_: Type) -> dict[str, Record]:
    return {arm.get("$id", ""): Record.of(arm) for arm in arms_of(type_) if is_record(arm)}


def _likeness(record: Record, other: Record) -> tuple[bool, bool]:
    """Return whether a value of `record` is valid as `other`, and whether it is so without any extra field."""
    passes = _passes_for(record, other)
    return passes, passes and record.fields.keys() <= other.fields.keys()


def _type_pairs(old: Type, new: Type) -> Iterator[tuple[Type, Type]]:
    """Yield (`old`, `new`), and then the pairs of element types of their matching containers, at any depth."""
    yield old, new
    for one, other in itertools.product(arms_of(old), arms_of(new)):
        if kind_of(one) == kind_of(other):
            for inner in zip(inner_types(one), inner_types(other), strict=True):
                yield from _type_pairs(*inner)


def _needs_type(type_: Type) -> bool:
    for arm in arms_of(type_):
        if kind_of(arm) not in _WITHOUT_TYPE or arm.get("x-keys", TEXT) not in (TEXT, ANY):
            return True
        if any(map(_needs_type, inner_types(arm))):
            return True
    return False


def _stored_as_text(type_: Type) -> set[str]:
    return {kind_of(arm) for arm in arms_of(type_) if arm.get("type") == "string"}


def _passes_for(record: Record, other: Record) -> bool:
    for name, field in other.fields.items():
        own = record.fields.get(name)
        if own is None and field.is_required:
            return False
        if own is not None and conflict(own.type, field.type):
            return False
    return True
