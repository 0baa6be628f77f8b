"""Merge the declarations that several services have for one table. No I/O."""

import dataclasses
import itertools
from collections.abc import Collection, Mapping
from typing import Any

from pytikv.model.migrations.drafting.alignment import aligned
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fields import Field, Record, records_in
from pytikv.model.schema.definition.fit import field_for, in_names_of, layout_difference
from pytikv.model.schema.definition.messages import number_conflict
from pytikv.model.schema.definition.schema import OPTIONS, StoredSchema
from pytikv.model.schema.definition.subtypes import conflict, joined
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.types import ANY, Type, map_records
from pytikv.model.schema.definition.values import Scope
from pytikv.model.schema.definition.wire_types import has_cut_message
from pytikv.model.storage.table_schema import IndexSchema


def union_of(first: StoredSchema, second: StoredSchema) -> StoredSchema:
    """Merge two declarations of a table into a schema with the fields and rules of both. Raises SchemaError.

    Each field gets a type that allows the values of both declarations.
    """
    both = first.with_record(_records(first, first.record, second.record, {})).replace(tag=first.tag or second.tag)
    second = in_names_of(second, both)
    if difference := layout_difference(second, both):
        raise first.error(f"its declarations differ: {difference}")
    refs = ({", ".join(ref.fields): ref for ref in one.refs} for one in (first, second))
    options = ({name: getattr(one, name) for name in OPTIONS if getattr(one, name)} for one in (first, second))
    return both.replace(
        version=max(first.version, second.version),
        indexes=_indexes(first, second),
        checks=_agreed(first, "the check", first.checks, second.checks),
        refs=tuple(sorted(_agreed(first, "the reference of", *refs).values())),
        **_agreed(first, "the option", *options),
    )


def with_free_name(index: IndexSchema, taken: Collection[str]) -> IndexSchema:
    """Return `index`, with a suffix as in `email-2` if its name is in `taken`."""
    # Text keys could not tell `email_2` from `email`.
    numbered = (f"{index.name:.60}-{number}" for number in itertools.count(2))
    name = next(name for name in itertools.chain([index.name], numbered) if name not in taken)
    return dataclasses.replace(index, name=name)


def _indexes(first: StoredSchema, second: StoredSchema) -> dict[str, IndexSchema]:
    both = dict(first.indexes)
    for index in second.indexes.values():
        others = {name: other for name, other in second.indexes.items() if other is not index}
        # If one declaration has two equal indexes, its table stores both, and an adoption needs both names.
        needs_name = index.name not in both and rules.same_index(index, others)
        if needs_name or not rules.same_index(index, both):
            named = with_free_name(index, both)
            both[named.name] = named
    return both


def _agreed(table: StoredSchema, what: str, first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, Any]:
    for name, rule in first.items():
        if second.get(name, rule) != rule:
            raise table.error(f"its declarations differ in {what} {name!r}: make them equal, or leave it out of one")
    return {**first, **second}


def _records(table: StoredSchema, first: Record, second: Record, scope: Scope) -> Record:
    both, scope = first, {**scope, first.name: first.type}
    for other in second.fields.values():
        field = field_for(other, first)
        if field is None and number_conflict(other, first):
            raise table.error(f"its classes differ in the name or the number of the field {other.name!r}")
        if field is None:
            both = both.with_field(other.name, other)
            continue
        missing = field.missing or other.missing
        merged = dataclasses.replace(
            field,
            type=_types(table, field, other, scope),
            missing=missing,
            may_be_absent=not missing and (field.may_be_absent or other.may_be_absent),
            older_stored_names=field.older_stored_names or other.older_stored_names,
            group=field.group or other.group,
            oneof=field.oneof or other.oneof,
        )
        both = both.with_field(field.name, merged)
    return both


def _types(table: StoredSchema, first: Field, second: Field, scope: Scope) -> Type:
    # A class that does not say what a field holds leaves that to the others.
    if ANY in (first.type, second.type):
        return first.type or second.type
    if has_cut_message(first.type, second.type):
        return first.type
    other = aligned(second.type, first.type, scope)
    if other is None or conflict(first.type, other):
        types = f"{type_text(first.type)} and {type_text(second.type)}"
        raise table.error(f"its classes give the field {first.name!r} the types {types}, which do not fit together")
    records = {record.name: record for record in records_in(other)}

    def merge(arm: Type) -> Type:
        if arm.get("$id") not in records:
            return arm
        return _records(table, Record.of(arm), records[arm["$id"]], scope).type

    return map_records(joined(first.type, other), merge)
