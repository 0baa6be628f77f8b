"""Store schemas without migration files, so that a test can stop between any two steps."""

import dataclasses
import datetime

import msgspec
import pydantic

from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.model import Table
from pytikv.model.binding.binding import rows_of
from pytikv.model.migrations.runner.catalog_rows import link_of
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.stored_schema import read_schema, write_schema
from pytikv.model.schema.catalog.write_plans import initial_catalog_rows
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.storage.dispatch import in_client
from tests.support.table_parts import inner_table


def create(db, *tables):
    """Create tables by a migration, as they are declared."""
    schemas = {table.name: schema_of(table) for table in tables}
    catalogs = {name: rows_of(schema).catalog for name, schema in schemas.items()}
    for name, schema in schemas.items():
        for ref in schema.refs:
            parent = catalogs[ref.parent]
            catalogs[name].add_link(link_of(schema, ref, CatalogRow({}, {}, rows=parent.declaration.rows)), parent)

    async def store(txn):
        rows = initial_catalog_rows(
            {one.place: catalogs[name].declaration for name, one in schemas.items()}, txn.start_ts
        )
        for schema in schemas.values():
            await _store(txn, rows[schema.place], schema)

    return in_client(db, _changing, [schema.place for schema in schemas.values()], store)


def change(db, table, *changes):
    """Change the schema of a table by steps, or by functions such as their `announce`."""
    return in_client(db, change_async, table, *changes)


async def change_async(db, table, *changes):
    place = table.schema.place

    async def store(txn):
        schema = await read_schema(txn, place)
        for one in changes:
            schema = getattr(one, "apply", one)(schema)
        await _store(txn, CatalogRow.decode(await txn.get(place.catalog_key)), schema)

    await _changing(db, [place], store)


async def _store(txn, row, schema):
    await write_schema(txn, row, schema)
    await write_all(txn, {schema.place.catalog_key: row.encode()})


async def _changing(db, places, store):
    await db.run(store)
    for place in places:
        await Leases.of(backend_of(db), place.catalog_key).wait_for_expiry(backend_of(db))


def stored(db, table, key):
    """Return the members that all values of a row have in the store, without a class or a schema."""
    rows = inner_table(table)
    values = [db.snapshot().get(place) for place in rows.stored.places(rows.layout.encoded(key))]
    library = getattr(msgspec, rows.codec.name)
    parts = [library.decode(rows.codec.unframed(value)) for value in values if value is not None]
    return {name: member for part in parts for name, member in part.items()}


def _namespace(fields):
    specs = {name: spec if isinstance(spec, tuple) else (spec,) for name, spec in fields.items()}
    defaults = {name: spec[1] for name, spec in specs.items() if len(spec) > 1}
    return {"__annotations__": {name: spec[0] for name, spec in specs.items()}, "__module__": __name__, **defaults}


def dataclass(name, /, **fields):
    """Make a class. Each field is a type, or a type and its default. The other kinds below take the same."""
    return dataclasses.dataclass(kw_only=True)(type(name, (), _namespace(fields)))


def struct(name, /, **fields):
    return type(msgspec.Struct)(name, (msgspec.Struct,), _namespace(fields), kw_only=True)


def terse_struct(name, /, **fields):
    options = {"omit_defaults": True, "rename": "upper", "forbid_unknown_fields": True}
    return type(msgspec.Struct)(name, (msgspec.Struct,), _namespace(fields), kw_only=True, **options)


def model(name, /, **fields):
    return type(name, (pydantic.BaseModel,), _namespace(fields))


def validating_model(name, /, **fields):
    validator = pydantic.model_validator(mode="after")(lambda self: self)
    return type(name, (pydantic.BaseModel,), _namespace(fields) | {"_same": validator}, extra="forbid")


def pydantic_dataclass(name, /, **fields):
    return pydantic.dataclasses.dataclass(type(name, (), _namespace(fields)), kw_only=True)


KINDS = [dataclass, struct, terse_struct, model, validating_model, pydantic_dataclass]
PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)


def users(kind=dataclass, options=None, /, **fields):
    return Table("user", kind("User", id=int, **fields), key="id", **(options or {}))


def managed(db, table, *rows):
    create(db, table)
    table.put_many(db, [table.cls(id=id, **row) for id, row in enumerate(rows, 1)])
    return table
