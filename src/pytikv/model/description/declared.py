"""Describe a declared table. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from pytikv.model.description.value import Description, IndexDescription
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.storage.table_schema import TableSchema

__all__ = ["describer"]


def describer(
    schema: TableSchema,
    records: Records[Any],
    codec: RowCodec[Any],
    *,
    compress: bool,
    upgrades: Iterable[int],
    revision: str | None,
    ids: str | None,
) -> Callable[[], Description]:
    """Return a function that describes a table, from the checked parts of its declaration."""
    fields = _of_message(schema, records) if records.kind == "protobuf" else _of_class(schema, records)
    return lambda: Description(
        name=schema.name,
        prefix=schema.prefix,
        keys="text" if schema.is_text else "tuple",
        key=schema.key,
        shards=schema.shards,
        codec=codec.name,
        compress=compress,
        has_extras=records.has_extras,
        indexes={
            name: IndexDescription(name, one.parts, one.is_unique, one.covering, one.each, one.where is not None)
            for name, one in schema.indexes.items()
        },
        groups=schema.groups,
        expires=schema.expires,
        version=codec.version,
        upgrades=tuple(sorted(upgrades)),
        renamed=codec.renamed,
        revision=revision,
        ids=ids,
        **fields(),
    )


def _properties(schema: TableSchema, records: Records[Any]) -> dict[str, Any]:
    """Return the type hints of the properties in a table's indexes."""
    names = sorted({name for index in schema.indexes.values() for name in index.fields} - records.fields.keys())
    return {part.name: part.hint for part in map(records.part, names) if part is not None}


def _of_class(schema: TableSchema, records: Records[Any]) -> Callable[[], dict[str, Any]]:
    # The import is here because tables of protobuf messages work without msgspec. A request must not wait for it.
    from pytikv.model.description.class_types import ClassTypes

    def members() -> dict[str, Any]:
        types = ClassTypes(records.cls)
        return {
            "fields": {field.name: field for field in types.fields(records.cls)},
            "properties": {name: types.schema(hint) for name, hint in _properties(schema, records).items()},
            "definitions": types.definitions,
        }

    return members


def _of_message(schema: TableSchema, records: Records[Any]) -> Callable[[], dict[str, Any]]:
    from pytikv.model.description.message_types import MessageTypes, descriptor_set

    def members() -> dict[str, Any]:
        cls: Any = records.cls
        types = MessageTypes()
        return {
            "fields": {field.name: field for field in types.fields(cls.DESCRIPTOR)},
            "properties": {name: {} for name in _properties(schema, records)},
            "definitions": types.definitions,
            "message": cls.DESCRIPTOR.full_name,
            "descriptor": descriptor_set(cls.DESCRIPTOR),
        }

    return members
