"""Extend an automatic schema by the fields and indexes that a class adds. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterator, Mapping, Sequence

from pytikv.model.binding.automatic.legacy import has_computed_default
from pytikv.model.errors import SchemaError
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.evolution import check_schema
from pytikv.model.schema.definition.field_types import TOP
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.fit import RecordFit, fit, in_names_of
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.types import Type, is_record, map_records


def extended(
    stored: StoredSchema, declared: StoredSchema, earlier_names: Mapping[str, Collection[str]]
) -> StoredSchema:
    """Return `stored` with the new fields and indexes of `declared`. Raises SchemaError if a migration is needed.

    `earlier_names` has the names of removed fields for each record. Old rows may still have values under them.
    """
    added = _added_fields(stored, declared)
    renamed = [name for field in stored.fields.values() for name in field.older_stored_names]
    for record, fields in added.items():
        for field in fields:
            if record == TOP and field.stored_name in renamed:
                raise stored.error(f"the new field {field.name!r} has a name under which rows store a renamed field")
            if reason := _needs_migration(field, earlier_names.get(record, ())):
                raise stored.error(f"the new field {field.name!r} {reason}")
    schema = stored.with_record(_with_fields(stored.record, added))

    for name, index in in_names_of(declared, schema).indexes.items():
        if rules.same_index(index, schema.indexes):
            continue
        if name in schema.indexes:
            raise stored.error(f"the index {name!r} is declared differently from the stored one")
        schema = schema.replace(indexes={**schema.indexes, name: index})
    fit(declared, schema)
    check_schema(schema)
    return schema


def changed_fields(stored: StoredSchema, schema: StoredSchema) -> list[str]:
    """Return the stored names of the top-level fields that are new in `schema`, or have gained a nested field."""
    return [field.stored_name for name, field in schema.fields.items() if field != stored.fields.get(name)]


def _added_fields(stored: StoredSchema, declared: StoredSchema) -> dict[str, list[Field]]:
    """Return the fields that only the class has, by the stored name of their record."""
    try:
        fit(without_rules(declared), stored)
    except SchemaError as error:
        misfit = error
    else:
        return {}
    try:
        # A renamed field looks like one that is omitted and one that is added, and would read its default. So only a
        # class with all stored fields may add any: the stored schema must be a subset of that class.
        view = fit(without_rules(stored), declared)
    except SchemaError:
        raise misfit from None
    added = {record.declared.name: record.omitted for record in _records(view.record, []) if record.omitted}
    # Only the declared fields know their kind of default.
    return added | {TOP: [declared.fields[field.name] for field in view.record.omitted]}


def without_rules(schema: StoredSchema) -> StoredSchema:
    """Return `schema` without its indexes and constraints, for a comparison of only the fields and the key."""
    return schema.replace(indexes={}, checks={}, refs=(), revision=None, updated=None, expires=None, ids=None)


def _records(record: RecordFit, seen: list[RecordFit]) -> Iterator[RecordFit]:
    if record not in seen:
        seen.append(record)
        yield record
        for field in record.fields:
            for nested in field.records:
                yield from _records(nested, seen)


def _needs_migration(field: Field, earlier_names: Collection[str]) -> str:
    if field.is_required or has_computed_default(field):
        return "has no constant default for the stored rows"
    if field.older_stored_names:
        return "has an old name in renamed="
    if field.stored_name in earlier_names:
        return "has the name of a removed field, whose values old rows may still have"
    return ""


def _with_fields(record: Record, added: Mapping[str, Sequence[Field]]) -> Record:
    def with_nested(arm: Type) -> Type:
        return _with_fields(Record.of(arm), added).type if is_record(arm) else arm

    fields = [dataclasses.replace(one, type=map_records(one.type, with_nested)) for one in record.fields.values()]
    return dataclasses.replace(record, fields=by_name([*fields, *added.get(record.name or TOP, ())]))
