"""Convert a stored schema or a declaration to a description, and apply the schema to reflected rows. No I/O."""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from pytikv.model.binding.message_classes import message_of
from pytikv.model.binding.structs import declaration_of
from pytikv.model.binding.translation import Context, Members, RecordTranslation
from pytikv.model.records.classes import Records
from pytikv.model.schema.definition.declared import schema_of_fields
from pytikv.model.schema.definition.description import Description, FieldDescription, IndexDescription, RefDescription
from pytikv.model.schema.definition.field_types import REFERENCE
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.fit import fit
from pytikv.model.schema.definition.message_types import described
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.types import Type, is_record, map_records, record_name
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema

_OPTIONS = (
    *("name", "prefix", "keys", "key", "shards", "codec", "compress", "has_extras", "groups"),
    *("expires", "version", "revision", "updated", "ids"),
)


def description_of(schema: StoredSchema) -> Description:
    """Return the description of `schema`. Nested fields have their current names, as `translation_of` gives them."""
    definitions: dict[str, Type] = {}
    fields = {
        name: FieldDescription(
            name, one.stored_name, _described(one.type, definitions, {}), one.is_required, one.missing
        )
        for name, one in schema.fields.items()
    }
    indexes = _indexes_of(schema.indexes)
    options = {name: getattr(schema, name) for name in _OPTIONS}
    if schema.codec == "protobuf":
        return Description(indexes=indexes, **described(message_of(schema, schema.fields)[0].view), **options)
    return Description(fields=fields, definitions=definitions, indexes=indexes, **options)


def declared_description(table: DeclaredTable, records: Records[Any], options: Mapping[str, Any]) -> Description:
    """Describe a declaration, given the arguments of its `Table`. It has no fields if no schema can express them."""
    schema = schema_of_fields(table, records, options)
    refs = [
        RefDescription(fields, getattr(ref.parent, "name", ref.parent), ref.on_delete)
        for fields, ref in options["refs"].items()
    ]
    of_fields = Description(name=table.name, key=table.key, fields={}) if schema is None else description_of(schema)
    return dataclasses.replace(
        of_fields,
        prefix=table.prefix,
        keys=table.place.keys,
        shards=table.shards,
        codec=options["codec"] or records.default_codec,
        indexes=_indexes_of(table.indexes),
        groups=table.groups,
        expires=table.expires,
        version=options["version"],
        revision=options["revision"],
        updated=options["updated"],
        refs=tuple(sorted(refs)),
        ids=options["ids"] and options["ids"].blocks.name,
    )


def _indexes_of(indexes: Mapping[str, IndexSchema]) -> dict[str, IndexDescription]:
    return {
        name: IndexDescription(name, one.parts, one.is_unique, one.covering, one.each, one.where is not None)
        for name, one in indexes.items()
    }


def _described(type_: Type, definitions: dict[str, Type], around: dict[str, str]) -> Type:
    """Return `type_` with its records moved to `definitions`. `around` maps enclosing records to their names there."""

    def reference(arm: Type) -> Type:
        name = record_name(arm)
        if not is_record(arm):
            return {"$ref": REFERENCE + around[name]}
        # Each use of a nested class has its own record, because migrations may have changed them differently.
        while name in definitions:
            name += "_"
        definitions[name], within = {}, around | {record_name(arm): name}
        fields = [
            Field(one.name, one.name, _described(one.type, definitions, within), may_be_absent=not one.is_required)
            for one in Record.of(arm).fields.values()
        ]
        definitions[name] = Record("", by_name(fields)).type
        return {"$ref": REFERENCE + name}

    return map_records(type_, reference)


def translation_of(schema: StoredSchema) -> Callable[[Members], Members]:
    """Return a function that adds the stored defaults to the members of a row, and removes the dropped fields."""
    library: Any = msgspec.json if schema.codec == "json" else msgspec.msgpack
    context = Context(library, shows_unknown=True, open_records=(), translations={})
    translation = RecordTranslation(fit(declaration_of(schema, schema.fields), schema).record, context)
    stored_names = {field.stored_name for field in schema.fields.values()}

    def translated(members: Members) -> Members:
        shown = translation.shown(members)
        if schema.has_extras:
            return shown
        return {name: value for name, value in shown.items() if name in stored_names}

    return translated


def require_fit(description: Description, table: DeclaredTable, schema: StoredSchema) -> None:
    """Raise SchemaError if `schema` no longer has the fields, indexes or expiry that the table was reflected with."""
    found = [(one, schema.record.find(name)) for name, one in description.fields.items()]
    names = {one.name: field.name for one, field in found if field and field.stored_name == one.identity}
    indexes = [(one, schema.indexes[name]) for name, one in table.indexes.items() if name in schema.indexes]
    is_same = all((one.renamed(names).parts, one.is_unique) == (now.parts, now.is_unique) for one, now in indexes)
    if len(names) < len(found) or not is_same or names.get(description.expires or "") != schema.expires:
        raise schema.error("a migration has changed its fields, indexes or expiry: reflect it again")
