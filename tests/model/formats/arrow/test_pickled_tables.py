"""A table can be pickled, so that the workers of Dask or of a process pool can be given one."""

import dataclasses
import datetime
import enum
import inspect
import pickle

import cloudpickle

from pytikv.model import Desc, Index, Sequence, Table, columns
from tests.support.table_parts import row_value_of


@dataclasses.dataclass
class Old:
    id: int
    name: str


@dataclasses.dataclass
class New:
    id: int
    title: str
    photo: bytes = b""
    until: datetime.datetime | None = None
    rev: int = 0
    changed: datetime.datetime | None = None


def shout(row):
    return {name: value.upper() if type(value) is str else value for name, value in row.items()}


class Labelled(Table):
    def __init__(self, label):
        super().__init__("labelled", Old, key="id")
        self.label = label


def test_an_unpickled_table_has_every_option(db):
    layout = {"key": Desc("id"), "codec": "msgpack", "groups": {"apart": ["photo"]}, "shards": 2, "prefix": b"p"}
    options = layout | {"unique": ["title"], "index": Index("title", "id"), "keys": "tuple", "version": 1}
    options |= {"renamed": {"name": "title"}, "upgrade": {0: shout}, "expires": "until", "compress": True}
    options |= {"secret": b"s", "ids": Sequence("row", first=7), "revision": "rev", "refs": {}}
    options |= {"updated": "changed", "checks": {"titled": columns(New).title != ""}}
    assert {"name", "cls", *options} == set(inspect.signature(Table).parameters)
    assert pickle.loads(pickle.dumps(Table("row", New, **options))).upgrades.version == 1
    # A table with upgrades cannot be written.
    table = Table("row", New, **options | {"upgrade": None, "unique": iter(["title"])})
    stored = db.run(table.put_many, [New(1, "a"), New(2, "b")])
    first = table.select().limit(1).page(db.snapshot())

    copy = pickle.loads(pickle.dumps(table))
    assert copy.schema.fingerprint == table.schema.fingerprint
    assert len(copy.schema.indexes) == 3
    assert copy.select().limit(1).page(db.snapshot(), first.cursor).rows == [
        New(1, "a", rev=1, changed=stored[0].changed)
    ]
    third = copy.insert(db, New(None, "c"))
    assert (third.id, third.rev, third.changed >= stored[0].changed) == (7, 1, True)
    long = New(3, "c" * 500)
    assert row_value_of(copy, long) == row_value_of(table, long)
    assert copy.schema.checks == table.schema.checks != {}


def test_the_classes_of_a_script_or_notebook_are_pickled_with_the_table(db):
    size = enum.Enum("Size", {"SMALL": "s"})
    part = dataclasses.make_dataclass("Part", [("size", size)])
    table = Table("row", dataclasses.make_dataclass("Row", [("id", int | None), ("parts", list[part])]), key="id")
    record = table.cls(1, [part(size.SMALL)])
    db.run(table.put, record)
    copy = pickle.loads(cloudpickle.dumps(table))
    assert copy.get(db.snapshot(), 1) == table.get(db.snapshot(), 1) == record


def test_a_subclass_keeps_its_attributes():
    copy = pickle.loads(pickle.dumps(Labelled("x")))
    assert (type(copy), copy.name, copy.label) == (Labelled, "labelled", "x")
