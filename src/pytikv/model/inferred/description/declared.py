"""Describe a declared table. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pytikv.model.description.sources import function_of
from pytikv.model.description.value import Description, IndexDescription, RefDescription
from pytikv.model.inferred.description.fingerprints import fingerprint
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.fields import property_of
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.model.storage.upgrades import Upgrade, UpgradeFunction


def describer(
    schema: DeclaredTable, records: Records[Any], codec: RowCodec[Any], options: Mapping[str, Any]
) -> Callable[[], Description]:
    """Return a function that describes a table, from its checked parts and the arguments of its `Table`."""
    upgrades, ids = options["upgrade"], options["ids"]
    # Tables of protobuf messages work without msgspec.
    if records.kind == "protobuf":
        from pytikv.model.description.message_types import described
    else:
        from pytikv.model.inferred.description.class_types import described
    return lambda: Description(
        name=schema.name,
        prefix=schema.prefix,
        keys=schema.place.keys,
        key=schema.key,
        shards=schema.shards,
        codec=codec.name,
        compress=bool(options["compress"]),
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
        revision=options["revision"],
        updated=options.get("updated"),
        refs=_refs(options["refs"]),
        ids=None if ids is None else ids.blocks.name,
        changes={
            str(version): tuple(sorted(one.changes))
            for version, one in sorted(upgrades.items())
            if isinstance(one, Upgrade)
        },
        code=_code(schema, records, upgrades),
        **described(records.view, _properties(schema, records)),
    )


def _refs(refs: Mapping[tuple[str, ...], Any]) -> tuple[RefDescription, ...]:
    parents = {fields: getattr(ref.parent, "name", ref.parent) for fields, ref in refs.items()}
    return tuple(RefDescription(fields, parents[fields], refs[fields].on_delete) for fields in sorted(refs))


def _code(schema: DeclaredTable, records: Records[Any], upgrades: Mapping[int, UpgradeFunction]) -> dict[str, str]:
    """Return the fingerprints of the functions in a declaration."""
    code = {}
    for version, upgrade in upgrades.items():
        code[f"upgrade {version}"] = fingerprint(function_of(upgrade))
    for name, index in schema.indexes.items():
        properties = [property_of(records.cls, field) for field in index.fields if field not in records.fields]
        functions = [found[1] for found in properties if found is not None]
        if callable(index.where):
            functions.append(index.where)
        if functions:
            code[f"index {name}"] = fingerprint(functions, records.cls)
    return code


def _properties(schema: DeclaredTable, records: Records[Any]) -> dict[str, Any]:
    """Return the type hints of the properties in a table's indexes."""
    names = sorted({name for index in schema.indexes.values() for name in index.read_fields} - records.fields.keys())
    return {part.name: part.hint for part in map(records.part, names) if part is not None}
