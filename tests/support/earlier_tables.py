"""Turns a table into one without a schema, as pytikv 0.1 to 0.6 left them, in states that no stored sample has."""

import json

from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.definition.stored_description import checksum, object_schema, part_texts
from tests.support.direct_writes import write_pairs

_OF_SCHEMA = ("schema", "protobuf_schema", "automatic", "new_fields")


def remove_schema(db, table, description=None, **members):
    """Delete the automatic schema of a table, and add `members` to its catalog row.

    The table gets a `description` from `description_of` if one is given. The first releases stored none.
    """
    place = table.schema.place
    stored = json.loads(db.snapshot().get(place.catalog_key))
    row = {name: member for name, member in stored.items() if name not in (*_OF_SCHEMA, "description")}
    pairs = {place.schema_key: None, place.description_key: None}
    if description is not None:
        row["description"] = checksum(json.dumps(description).encode())
        pairs[place.description_key] = json.dumps(description | {"digest": row["description"]}).encode()
    write_pairs(db, pairs | {place.catalog_key: json.dumps(row | members).encode()})
    Leases.of(backend_of(core_of(db)), place.catalog_key).revoke()


def add_code(db, table, index):
    """Like `remove_schema`, and make the catalog say that a function was the condition of a partial index."""
    forms = json.loads(db.snapshot().get(table.schema.place.catalog_key))["forms"]
    forms[index] = {word: value for word, value in forms[index].items() if word != "expressions"} | {"partial": True}
    remove_schema(db, table, forms=forms)


def description_of(table, **members):
    """Return the stored description of a table, with further `members`. Its nested records have no defaults."""
    one = table.description
    indexes = {
        name: {"fields": part_texts(index.parts), "unique": index.is_unique} for name, index in one.indexes.items()
    }
    options = {name: getattr(one, name) for name in ("shards", "codec", "version", "groups", "expires", "revision")}
    fields = object_schema(one.fields.values()) | {"$defs": dict(one.definitions)}
    held = {"format": 1, "key": part_texts(one.key), "fields": fields, "indexes": indexes, "meanings": True}
    return held | options | members
