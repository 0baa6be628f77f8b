"""Extend an automatic schema by the fields and indexes that a class adds. No I/O."""

import dataclasses
import functools
from collections.abc import Collection, Mapping

from pytikv.model.binding.automatic.legacy import has_computed_default
from pytikv.model.binding.codec import records_within
from pytikv.model.errors import SchemaError
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.evolution import check_schema
from pytikv.model.schema.definition.field_types import TOP
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.fit import FieldFit, RecordFit, fit, in_names_of
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.types import Type, is_record, map_records, record_name


def extended(
    stored: StoredSchema, declared: StoredSchema, earlier_names: Mapping[str, Collection[str]]
) -> StoredSchema:
    """Return `stored` with the new fields and indexes of `declared`. Raises SchemaError if a migration is needed.

    `earlier_names` has the names of removed fields for each record. Old rows may still have values under them.
    """
    schema = stored
    if (view := _view_of_class(stored, declared)) is not None:
        _check_new_fields(stored, view, earlier_names)
        schema = stored.with_record(_with_new_fields(stored, view, {}))

    for name, index in in_names_of(declared, schema).indexes.items():
        if rules.same_index(index, schema.indexes):
            continue
        if name in schema.indexes:
            raise stored.error(f"the index {name!r} is declared differently from the stored one")
        schema = schema.replace(indexes={**schema.indexes, name: index})
    fit(declared, schema)
    check_schema(schema)
    return schema


def with_key_defaults(stored: StoredSchema, declared: StoredSchema) -> StoredSchema:
    """Return `stored` with the defaults of the key that a struct with `omit_defaults` has left out of its rows.

    The schemas of pytikv 0.7.0 lack them, so only the struct itself could read those rows.
    """
    fields = dict(stored.fields)
    for name in stored.key_fields:
        own = declared.fields.get(name)
        if own and own.type == fields[name].type and not fields[name].missing:
            fields[name] = dataclasses.replace(fields[name], missing=own.missing)
    return stored.replace(fields=fields)


def changed_fields(stored: StoredSchema, schema: StoredSchema) -> list[str]:
    """Return the stored names of the top-level fields that are new in `schema`, or have gained a nested field."""
    return [field.stored_name for name, field in schema.fields.items() if field != stored.fields.get(name)]


def _view_of_class(stored: StoredSchema, declared: StoredSchema) -> RecordFit | None:
    """Return the fit of `stored` as a view of the class, or None if the class adds no field.

    The sides are swapped: `declared` of the result is the stored record, and `omitted` lists the class's new fields.
    """
    try:
        fit(without_rules(declared), stored)
    except SchemaError as error:
        misfit = error
    else:
        return None
    try:
        # A renamed field looks like one that is omitted and one that is added, and would read its default. So only a
        # class with all stored fields may add any: the stored schema must be a subset of that class.
        view = fit(without_rules(stored), declared).record
    except SchemaError:
        raise misfit from None
    # Only the declared fields know their kind of default.
    return RecordFit(stored.record, declared.record, view.fields)


def _check_new_fields(stored: StoredSchema, view: RecordFit, earlier_names: Mapping[str, Collection[str]]) -> None:
    renamed = [name for field in stored.fields.values() for name in field.older_stored_names]
    for record in records_within([view]):
        for field in record.omitted:
            if record is view and field.stored_name in renamed:
                raise stored.error(f"the new field {field.name!r} has a name under which rows store a renamed field")
            if reason := _needs_migration(field, earlier_names.get(record.declared.name or TOP, ())):
                raise stored.error(f"the new field {field.name!r} {reason}")


def without_rules(schema: StoredSchema) -> StoredSchema:
    """Return `schema` without its indexes and constraints, for a comparison of only the fields and the key."""
    return schema.replace(indexes={}, checks={}, refs=(), revision=None, updated=None, expires=None, ids=None)


def _needs_migration(field: Field, earlier_names: Collection[str]) -> str:
    if field.is_required or has_computed_default(field):
        return "has no constant default for the stored rows"
    if field.older_stored_names:
        return "has an old name in renamed="
    if field.stored_name in earlier_names:
        return "has the name of a removed field, whose values old rows may still have"
    return ""


def _with_new_fields(stored: StoredSchema, view: RecordFit, outer: Mapping[str, RecordFit]) -> Record:
    """Return the stored record of `view` with the fields that the class adds at its path, at any depth.

    Two fields with the same stored record may get different fields. `outer` has the enclosing records by their names.
    """
    outer = {**outer, view.declared.name: view}

    def extended_arm(field: FieldFit, arm: Type) -> Type:
        name = record_name(arm)
        fits = [one for one in field.records if one.declared.name == name]
        if is_record(arm):
            types = [_with_new_fields(stored, one, outer).type for one in fits] or [arm]
            if all(one == types[0] for one in types):
                return types[0]
        elif all(one.omitted == outer[name].omitted for one in fits):
            return arm
        # A record in a tuple, or one that contains itself, has one definition for all its uses.
        raise stored.error(f"the records {name!r} of the field {field.declared.name!r} get different new fields")

    fields = []
    for field in view.fields:
        type_ = map_records(field.declared.type, functools.partial(extended_arm, field))
        fields.append(dataclasses.replace(field.declared, type=type_))
    return dataclasses.replace(view.declared, fields=by_name([*fields, *view.omitted]))
