"""Encode and decode a stored schema, as JSON with a format number. No I/O.

The JSON does not contain the table's name, prefix or key style, so a copy of the table can use it as it is.
docs/reference/table-format.md describes it.
"""

import json
from typing import Any, Final

from pytikv.model.errors import SchemaError
from pytikv.model.expressions.expression_json import from_json, to_json
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fields import Record
from pytikv.model.schema.definition.schema import OPTIONS, Announced, Reference, StoredSchema
from pytikv.model.schema.definition.stored_description import checksum, part_texts, parts_of, without_empty
from pytikv.model.storage.location import TableLocation

FORMAT: Final = 1

_AS_THEY_ARE: Final = ("shards", "codec", "version", "tag", *OPTIONS)


def encode(schema: StoredSchema) -> bytes:
    """Return the value to store."""
    return json.dumps({"format": FORMAT, **members_of(schema)}, separators=(",", ":")).encode()


def digest_of(schema: StoredSchema) -> str:
    """Return 16 hex digits that identify a schema."""
    return checksum(json.dumps(members_of(schema), sort_keys=True).encode())


def decode(value: bytes, place: TableLocation) -> StoredSchema:
    """Decode the stored schema of a table. Raises SchemaError if it is damaged, or has a later format."""
    try:
        held = json.loads(value)
        if held["format"] == FORMAT:
            return _schema(held, place)
    except SchemaError:
        raise
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise SchemaError(f"table {place.name!r} has a damaged schema ({error!r}): restore a backup") from error
    raise SchemaError(f"table {place.name!r} has a schema of format {held['format']!r}: upgrade pytikv")


def members_of(schema: StoredSchema) -> dict[str, Any]:
    """Return `schema` as a JSON object, without the members that are false, 0 or empty."""
    announced = {
        "checks": list(map(to_json, schema.announced.checks)),
        "refs": list(map(reference_json, schema.announced.refs)),
        "options": schema.announced.options,
        "ending_refs": list(map(reference_json, schema.announced.ending_refs)),
    }
    members = {
        "key": part_texts(schema.key),
        **{name: getattr(schema, name) for name in _AS_THEY_ARE},
        "fields": schema.record.type,
        "indexes": {name: rules.index_json(index) for name, index in schema.indexes.items()},
        "checks": {name: to_json(check) for name, check in schema.checks.items()},
        "dropped_checks": list(map(to_json, schema.dropped_checks)),
        "refs": list(map(reference_json, schema.refs)),
        "announced": without_empty(announced),
    }
    return without_empty(members)


def _schema(held: Any, place: TableLocation) -> StoredSchema:
    record, announced = Record.of(held["fields"]), held.get("announced", {})
    return StoredSchema(
        name=place.name,
        prefix=place.prefix,
        keys=place.keys,
        key=parts_of(held["key"]),
        fields=record.fields,
        dropped=record.dropped,
        indexes={name: rules.index_of_json(name, form) for name, form in held.get("indexes", {}).items()},
        checks={name: from_json(form) for name, form in held.get("checks", {}).items()},
        dropped_checks=tuple(map(from_json, held.get("dropped_checks", ()))),
        refs=tuple(map(_reference, held.get("refs", ()))),
        announced=Announced(
            tuple(map(from_json, announced.get("checks", ()))),
            tuple(map(_reference, announced.get("refs", ()))),
            tuple((name, value) for name, value in announced.get("options", ())),
            tuple(map(_reference, announced.get("ending_refs", ()))),
        ),
        **{name: held[name] for name in _AS_THEY_ARE if name in held},
    )


def reference_json(ref: Reference) -> dict[str, Any]:
    """Return the JSON object that represents the foreign key `ref` in a stored schema."""
    form = {"fields": ref.fields, "parent": ref.parent, "on_delete": ref.on_delete}
    if ref.parent_prefix is not None:
        form["parent_prefix"] = ref.parent_prefix.hex()
    return form


def _reference(form: Any) -> Reference:
    prefix = bytes.fromhex(form["parent_prefix"]) if "parent_prefix" in form else None
    return Reference(tuple(form["fields"]), form["parent"], form["on_delete"], prefix)
