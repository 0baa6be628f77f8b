"""Declares and calls a table as another program would."""

import dataclasses

from pytikv.model import Table
from pytikv.model.export import export
from pytikv.model.storage import registry

ID, NAME = ("id", int), ("name", str, "Ada")


def release(*fields, **options):
    """Return the table of another program."""
    registry._registered.clear()
    return Table("user", dataclasses.make_dataclass("User", [ID, *fields], kw_only=True), key="id", **options)


def write(db, table):
    required = {name: 0 for name, field in table.description.fields.items() if field.is_required}
    table.put(db, table.cls(**required | {"id": 1}))


def locked(db, table):
    with db.begin(pessimistic=True) as txn:
        table.get_for_update(txn, 1)


CALLS = {
    "get": lambda db, table: table.get(db, 1),
    "fields": lambda db, table: table.get(db, 1, fields=["id"]),
    "get_many": lambda db, table: table.get_many(db, [1]),
    "exists": lambda db, table: table.exists(db, 1),
    "get_for_update": locked,
    "query": lambda db, table: table.select().all(db),
    "count": lambda db, table: table.select().count(db),
    "first by index": lambda db, table: table.select(name="Ada").first(db),
    "page": lambda db, table: table.select().limit(1).page(db),
    "arrow": lambda db, table: table.select().arrow(db).read_all(),
    "export": lambda db, table: export(db, table, "-", format="jsonl"),
    "watch": lambda db, table: table.watch(db).close(),
    "put": write,
    "update": lambda db, table: table.update(db, 1, name="Bob"),
    "delete": lambda db, table: table.delete(db, 1),
}
