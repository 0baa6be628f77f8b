"""Read the metadata of a table. If it has no schema or description, guess one from its catalog row and first rows."""

import contextlib
import dataclasses
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.codec.tuples import Desc, decode, prefix_range
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.records.framing import BODY, codec_of
from pytikv.model.records.scalars import BY_CLASS, SCALARS
from pytikv.model.reflection.dicts import DictCodec, DictRecords, Row
from pytikv.model.reflection.from_schema import description_of
from pytikv.model.reflection.rows import Reflection, key_shape
from pytikv.model.schema.catalog.row import CatalogRow, is_catalog
from pytikv.model.schema.catalog.stored_description import read_stored
from pytikv.model.schema.catalog.stored_schema import read_schema
from pytikv.model.schema.definition.description import Description, FieldDescription, RefDescription
from pytikv.model.schema.definition.field_types import NULL, TOP, Schema, union
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.stored_description import parts_of
from pytikv.model.storage.location import GROUPS, TableLocation
from pytikv.model.storage.table_schema import Part, check_name

_SAMPLE: Final = 256
_ENDS: Final = 16
_ADVICE: Final = "The next write by its application stores a schema"


async def find(db: AsyncTransactionClient, name: str, prefix: bytes) -> Reflection:
    """Return the `Reflection` of the table with this `name` and `prefix`. Raises SchemaError if there is none."""
    check_name(name)
    if not isinstance(prefix, bytes):
        raise WrongType(f"prefix must be bytes, not {type(prefix).__name__}")
    snapshot = await db.snapshot()
    # With text keys, a name with '_' would stand for the key of something else.
    for is_text in (False,) if "_" in name else (False, True):
        if (found := await _at(snapshot, TableLocation(name, prefix, is_text))) is not None:
            return found
    raise SchemaError(
        f"the database has no table {name!r}{f' with the prefix {prefix!r}' if prefix else ''}: pytikv table ls lists "
        "its tables and their prefixes"
    )


async def _at(snapshot: AsyncSnapshot, place: TableLocation) -> Reflection | None:
    value = await snapshot.get(place.catalog_key)
    catalog = CatalogRow.decode(value if is_catalog(value) else None)
    if catalog.schema and (schema := await read_schema(snapshot, place)):
        description = dataclasses.replace(description_of(schema), refs=_present_refs(schema, catalog))
        # Applications in other languages may store fields that the schema lacks.
        has_others = schema.codec == "protobuf" and await _shows_others(snapshot, place.rows_head, description)
        return Reflection(description, catalog, has_others=has_others, schema=schema)
    stored = await read_stored(snapshot, place)
    head = place.rows_head
    if stored is not None and _is_current(stored, catalog):
        description = dataclasses.replace(stored, refs=_refs(place, catalog))
        has_others = _remembers_others(description, catalog) or await _shows_others(snapshot, head, description)
        return Reflection(description, catalog, has_others=has_others)
    if place.is_text and not is_catalog(value):
        return None
    pairs = [(key[len(head) :], row) async for key, row in snapshot.scan(*prefix_range(head), limit=_SAMPLE)]
    if not pairs and not is_catalog(value):
        return None
    groups = {} if place.is_text else await _groups(snapshot, place)
    return _guessed(place, catalog, pairs, groups)


def _refs(place: TableLocation, catalog: CatalogRow) -> tuple[RefDescription, ...]:
    """Return the foreign keys in the catalog row. Those in a description may be outdated, as in a restored copy."""
    links = catalog.links_of(place)
    return tuple(sorted(RefDescription(link.fields, link.target.place.name, link.on_delete) for link in links))


def _present_refs(schema: StoredSchema, catalog: CatalogRow) -> tuple[RefDescription, ...]:
    """Return the foreign keys of `schema` that the catalog row has, with the current names of their fields."""
    parents = {link.target.place.name for link in catalog.links_of(schema.place)}
    return tuple(RefDescription(ref.fields, ref.parent, ref.on_delete) for ref in schema.refs if ref.parent in parents)


def _remembers_others(description: Description, catalog: CatalogRow) -> bool:
    """Return True if the catalog row records that a release has written fields that `description` lacks."""
    retired, undescribed = catalog.stored_memory.get("retired", {}), catalog.stored_memory.get("undescribed", {})
    known = {*(field.identity for field in description.fields.values()), *description.renamed}
    # Nested members stay within their field, except in protobuf.
    if description.codec == "protobuf" and {*retired, *undescribed} - {TOP}:
        return True
    return not known.issuperset([*retired.get(TOP, ()), *undescribed.get(TOP, ())])


async def _shows_others(snapshot: AsyncSnapshot, head: bytes, description: Description) -> bool:
    """Return True if the first or last rows have fields that `description` lacks. Early versions record none."""
    for reverse in (False, True):
        pairs = snapshot.scan(*prefix_range(head), limit=_ENDS, reverse=reverse)
        rows = _decoded(description, [value async for _, value in pairs])
        if any(row.keys() - description.fields.keys() for row in rows):
            return True
    return False


def _is_current(description: Description, catalog: CatalogRow) -> bool:
    """Return True if the rows still have the described key. An older release may have redefined the empty table."""
    directions = [part.is_descending for part in description.key]
    return not catalog.rows or key_shape(catalog.rows) == (directions, description.shards)


async def _groups(snapshot: AsyncSnapshot, place: TableLocation) -> dict[str, bytes]:
    """Return the names of the field groups in a sample of rows, each with one stored value."""
    low, high = prefix_range(place.head + GROUPS)
    keys: dict[str, bytes] = {}
    async for key, _ in snapshot.scan(low, high, limit=_SAMPLE, keys_only=True):
        # The application's own keys may be in this range too.
        with contextlib.suppress(InvalidArgument):
            parts = decode(key[len(low) :])
            if parts and isinstance(parts[-1], str):
                keys[parts[-1]] = key
    values = await snapshot.batch_get(keys.values())
    return {group: values[key] for group, key in keys.items()}


def _guessed(
    place: TableLocation, catalog: CatalogRow, pairs: Sequence[tuple[bytes, bytes]], groups: dict[str, bytes]
) -> Reflection:
    """Guess a description from the catalog row, the sample `pairs` of rows, and one value of each field group."""
    bare = Description(
        name=place.name,
        prefix=place.prefix,
        keys=place.keys,
        key=_key(catalog, pairs, is_text=place.is_text),
        shards=catalog.rows.get("shards", 0),
        codec=_codec([value for _, value in pairs], is_text=place.is_text),
        fields={},
        refs=_refs(place, catalog),
    )
    of_groups = {group: _decoded(bare, [value]) for group, value in groups.items()}
    rows = [*_decoded(bare, [value for _, value in pairs]), *(row for one in of_groups.values() for row in one)]
    names = [*(part.field for part in bare.key), *(name for row in rows for name in row)]
    types = _text_key_types(bare, rows) if place.is_text else _types_in_keys(catalog)
    fields = {name: FieldDescription(name, name, types.get(name, {})) for name in names}
    held = {group: tuple(name for row in one for name in row if name != BODY) for group, one in of_groups.items()}
    description = dataclasses.replace(bare, fields=fields, groups=held)
    unknown = ["the types and defaults of its fields", "whether rows have expired"]
    if not catalog.rows:
        unknown.insert(0, "the names of its key and its indexes")
    if bare.codec == "protobuf":
        unknown.insert(0, f"its protobuf message (rows have its bytes in {BODY!r})")
    text = f"table {place.name!r} has no description, so values are shown as stored. Unknown are {'; '.join(unknown)}"
    return Reflection(description, catalog, f"{text}. {_ADVICE}", _seen_types([*_unnamed_keys(bare, pairs), *rows]))


def _unnamed_keys(description: Description, pairs: Sequence[tuple[bytes, bytes]]) -> list[Row]:
    """Return the decoded keys of `pairs` as dicts with placeholder names, or `[]` if the real names are known."""
    names = [part.field for part in description.key]
    if not names[0].startswith("@") or description.keys == "text":
        return []
    keys = [[part.value if isinstance(part, Desc) else part for part in decode(key)] for key, _ in pairs]
    return [dict(zip(names, parts, strict=False)) for parts in keys]


def _seen_types(rows: Sequence[Row]) -> dict[str, list[str]]:
    """Return the names of the classes that each member has in some rows, with "None" last."""
    seen: dict[str, set[str]] = {}
    for row in rows:
        for name, value in row.items():
            seen.setdefault(name, set()).add("None" if value is None else type(value).__name__)
    return {name: sorted(classes, key=lambda one: (one == "None", one)) for name, classes in seen.items()}


def _key(catalog: CatalogRow, pairs: Sequence[tuple[bytes, bytes]], *, is_text: bool) -> tuple[Part, ...]:
    if catalog.rows:
        return parts_of(catalog.rows["fields"])
    # The first release noted nothing about the key. A shard cannot be told from a part of it.
    parts = decode(pairs[0][0]) if pairs and not is_text else (None,)
    names = ["@key"] if len(parts) == 1 else [f"@key{at + 1}" for at in range(len(parts))]
    return tuple(Part(name, isinstance(part, Desc)) for name, part in zip(names, parts, strict=True))


def _codec(values: Sequence[bytes], *, is_text: bool) -> str:
    if not is_text:
        return next(filter(None, map(codec_of, values)), "json")
    # With text keys, values do not name their codec.
    for codec, library in (("json", msgspec.json), ("msgpack", msgspec.msgpack)):
        with contextlib.suppress(ValueError):
            for value in values[:1]:
                library.decode(value, type=Row)
            return codec
    return "protobuf"


def _decoded(description: Description, values: Sequence[bytes]) -> list[Row]:
    codec = DictCodec(description, DictRecords(description, has_extras=True))
    rows = []
    for value in values:
        with contextlib.suppress(RowError):  # reading the row reports it
            rows.append(codec.decode([value]))
    return rows


def _types_in_keys(catalog: CatalogRow) -> dict[str, Schema]:
    """Return the types of the fields in the key and in indexes, as far as the catalog's forms have them."""
    by_name = {scalar.key_name: scalar.schema for scalar in SCALARS if scalar.key_name}
    types: dict[str, Schema] = {}
    for form in (*catalog.forms.values(), catalog.rows):
        for field, names in zip(form.get("fields", ()), form.get("types", ()), strict=False):
            if names and not form.get("each"):
                arms = [by_name.get(one, {}) for one in names.split("|")]
                types[field.removeprefix("-")] = union(arms if form is catalog.rows else [NULL, *arms])
    return types


def _text_key_types(description: Description, rows: Sequence[Row]) -> dict[str, Schema]:
    """Return the type of each field of a text key: int or bool if the rows have that, and otherwise str."""
    types: dict[str, Schema] = {}
    for part in description.key:
        classes: set[Any] = {type(row.get(part.field)) for row in rows}
        types[part.field] = BY_CLASS[classes.pop() if classes in ({int}, {bool}) else str].schema
    return types
