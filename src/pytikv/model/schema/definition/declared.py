"""Derive a schema from the declaration of a table. No I/O."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

from pytikv.model.errors import SchemaError
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import tag_of
from pytikv.model.records.libraries import library_of
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.field_types import NULL
from pytikv.model.schema.definition.fields import Field, by_name
from pytikv.model.schema.definition.hints import fields_of, with_implied_missing
from pytikv.model.schema.definition.messages import class_fields
from pytikv.model.schema.definition.schema import Reference, StoredSchema
from pytikv.model.schema.definition.types import arms_of, union
from pytikv.model.schema.definition.wire_types import PROTOBUF
from pytikv.model.storage.table_schema import DeclaredTable


def schema_of(table: Any) -> StoredSchema:
    """Return the schema of a `Table`; see `declared_schema`."""
    options = {**table._options, "version": table.version}  # noqa: SLF001 (they are no part of a table's public names)
    return declared_schema(table.schema, table.rows.records, options)


def declared_schema(table: DeclaredTable, records: Records[Any], options: Mapping[str, Any]) -> StoredSchema:
    """Return the schema of a declared table, whose `Table` was called with `options`.

    A field's constant default becomes its stored default. Raises SchemaError for what a schema cannot express.
    """
    for reason in _refusals(table, records, options):
        raise SchemaError(f"table {table.name!r} cannot have migrations, because {reason}")
    cls, codec = records.cls, options["codec"] or records.default_codec
    fields, has_extras = class_fields(cls) if codec == PROTOBUF else (fields_of(records.view), records.has_extras)
    return StoredSchema(
        name=table.name,
        prefix=table.prefix,
        keys=table.place.keys,
        key=table.key,
        shards=table.shards,
        codec=codec,
        compress=bool(options["compress"]),
        version=options.get("version", 0),
        tag=tag_of(cls),
        has_extras=has_extras,
        fields=by_name(_field(field, table, options, cls) for field in fields.values()),
        indexes=dict(table.indexes),
        checks=dict(table.checks),
        refs=tuple(sorted(_reference(names, ref, table) for names, ref in options["refs"].items())),
        revision=options["revision"],
        updated=options["updated"],
        expires=table.expires,
        ids=options["ids"] and options["ids"].blocks.name,
    )


def schema_of_fields(table: DeclaredTable, records: Records[Any], options: Mapping[str, Any]) -> StoredSchema | None:
    """Like `declared_schema`, but ignore indexes, checks and upgrades, and return None instead of raising."""
    try:
        return declared_schema(dataclasses.replace(table, indexes={}, checks={}), records, {**options, "upgrade": {}})
    except SchemaError:
        return None


def inexpressible(table: DeclaredTable, records: Records[Any], options: Mapping[str, Any]) -> str:
    """Return a message that says why no schema can express the declaration, or "" if one can."""
    return next(_refusals(table, records, options), "")


def _refusals(table: DeclaredTable, records: Records[Any], options: Mapping[str, Any]) -> Iterator[str]:
    if options["upgrade"]:
        yield "it has upgrade functions: remove upgrade=. If rows still need them, pass them to CreateTable(upgrade=)"
    for field in sorted(one for one in records.encoded_fields if one in _fields_of_rules(table)):
        yield (
            f"its key, an index or a check reads {field!r}, whose stored form only a serializer knows: give that "
            "serializer when_used='json', or store a plain copy in another field. If pytikv 0.6 has written the table, "
            "first deploy that change with 0.6.1, and run its pytikv table apply"
        )
    for name, index in table.indexes.items():
        if index.where is not None and index.condition is None:
            yield (f"its index {name!r} has a function as its condition: write one such as where=c.deleted == None")
        for field, *_ in rules.index_paths(index):
            if field not in records.fields:
                yield (
                    f"its index {name!r} needs the property {field!r}: index an expression such as c.email.lower(), "
                    "or store the value in a field"
                )


def _fields_of_rules(table: DeclaredTable) -> set[str]:
    indexed = [path[0] for index in table.indexes.values() for path in rules.index_paths(index)]
    return {*table.key_fields, *indexed}.union(*(check.fields for check in table.checks.values()))


def _field(field: Field, table: DeclaredTable, options: Mapping[str, Any], cls: Any) -> Field:
    group = next((group for group, names in table.groups.items() if field.name in names), None)
    older = tuple(old for old, new in options["renamed"].items() if new == field.name)
    if group or older:
        field = dataclasses.replace(field, group=group, older_stored_names=older)
    # A message does not store a key that is zero, and its presence is a part of its type.
    if field.name not in table.key_fields or field.number:
        return field
    if options["ids"] and field.name == table.key_fields[-1]:
        # None only asks for an id, and is never stored.
        field = dataclasses.replace(field, type=union(arm for arm in arms_of(field.type) if arm != NULL))
    elif library_of(cls).omits_defaults(cls):
        # The struct leaves a default out of its values, even in a field of the key.
        return field
    return with_implied_missing(dataclasses.replace(field, missing=()))


def _reference(fields: tuple[str, ...], ref: Any, table: DeclaredTable) -> Reference:
    if isinstance(ref.parent, str):
        return Reference(fields, ref.parent, ref.on_delete)
    parent = ref.parent.schema
    return Reference(fields, parent.name, ref.on_delete, None if parent.prefix == table.prefix else parent.prefix)
