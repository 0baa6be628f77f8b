"""The table `user` as different releases of a program declare it, without migration files."""

import dataclasses
import json

from pytikv.client.handover import put_all
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.model import Table
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.storage import registry
from tests.support.table_parts import catalog_key_of

NAME, CREDIT, CENTS = ("name", str, ""), ("credit", float, 0), ("cents", int, 0)


def release(*fields, members=None, **options):
    registry._registered.clear()
    cls = dataclasses.make_dataclass("User", [("id", int), *fields], namespace=members)
    return Table("user", cls, **{"key": "id", "version": 1} | options)


def filled(db, table, count=40, **values):
    table.put_many(db, [table.cls(at, **values) for at in range(count)])
    return table


def data_of(db, table):
    """Return all pairs of a store, except the two in which a table notes the classes that have used it."""
    place = table.schema.place
    return [pair for pair in db.snapshot().scan() if pair[0] not in (place.catalog_key, place.description_key)]


def edit_catalog(db, table, edit):
    """Change the stored catalog row, and let the client see that at once."""
    with db.begin() as txn:
        row = json.loads(txn.get(catalog_key_of(table)))
        edit(row)
        put_all(txn, {catalog_key_of(table): json.dumps(row).encode()})
    Leases.of(backend_of(core_of(db)), catalog_key_of(table)).revoke()
