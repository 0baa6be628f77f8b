"""A change that a user's function makes to its record is stored or reported, at any depth."""

import dataclasses
import math
from typing import Any

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2

from pytikv import WrongType
from pytikv.model import RowError, Table
from tests.support.unstored_tables import put_unstored


@dataclasses.dataclass
class Part:
    sizes: list[int] = dataclasses.field(compare=False, repr=False)


@dataclasses.dataclass
class Plain:
    id: int
    note: str
    tags: list[str]
    marks: set[int]
    meta: dict[str, Any]
    part: Part
    weight: float


class Struct(msgspec.Struct):
    id: int
    note: str
    tags: list[str]
    marks: set[int]
    meta: dict[str, Any]
    part: Part
    weight: float


class Model(pydantic.BaseModel, extra="allow"):
    id: int
    note: str
    tags: list[str]
    marks: set[int]
    meta: dict[str, Any]
    part: Part
    weight: float


CHANGES = [
    ("tags", lambda row: row.tags.append("b")),
    ("tags", lambda row: row.tags.clear()),
    ("marks", lambda row: row.marks.add(2)),
    ("meta", lambda row: row.meta.update(new=None)),
    ("meta", lambda row: row.meta["deep"][0].update(on=True)),
    ("part", lambda row: row.part.sizes.append(2)),
    ("part", lambda row: setattr(row.part, "sizes", [])),
]


def record(cls, **extra):
    meta = {"deep": [{"on": 1}]}
    return cls(id=1, note="", tags=["a"], marks={1}, meta=meta, part=Part([1]), weight=math.nan, **extra)


def stored(db, table):
    row = table.get(db, 1)
    return repr([row.tags, row.marks, row.meta, row.part.sizes])


def returning(result, change):
    return lambda row: (change(row), result)[1]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("cls", [Plain, Struct, Model])
def test_backfill_stores_or_refuses_it(db, new_prefix, cls):
    table = Table("row", cls, key="id", codec="msgpack", prefix=new_prefix())
    every = table.select()
    for field, change in CHANGES:
        table.put(db, record(cls))
        before = stored(db, table)
        for result in (None, {}, {"note": "x"}):
            for client in (db, db.with_options(strict=False)):
                table.update(db, 1, note="")
                with pytest.raises(WrongType, match=f"{field!r} in its record or changed it in place"):
                    every.backfill(client, returning(result, change))
                assert table.get(db, 1).note == ""
        assert stored(db, table) == before
        every.backfill(db, lambda row, field=field, change=change: change(row) or {field: getattr(row, field)})
        assert stored(db, table) != before
    assert every.backfill(db, lambda row: row.tags.sort()).changed == 0


@pytest.mark.long(on_tikv=True)
def test_backfill_notices_it_in_extra_fields_and_messages(db, new_prefix):
    models = Table("model", Model, key="id", codec="msgpack", prefix=new_prefix())
    models.put(db, record(Model, more=[1]))
    files = Table("file", descriptor_pb2.FileDescriptorProto, key="name", prefix=new_prefix())
    files.put(db, descriptor_pb2.FileDescriptorProto(name="a", message_type=[{"name": "A"}]))
    for table, field, change in [
        (models, "more", lambda row: row.more.append(2)),
        (models, "other", lambda row: setattr(row, "other", 2)),
        (files, "dependency", lambda row: row.dependency.append("b")),
        (files, "message_type", lambda row: setattr(row.message_type[0], "name", "B")),
        (files, "options", lambda row: setattr(row.options, "go_package", "b")),
    ]:
        assert table.select().backfill(db, lambda row: None).changed == 0
        with pytest.raises(WrongType, match=f"has set {field!r}"):
            table.select().backfill(db, returning({}, change))


def test_an_upgrade_cannot_change_a_key_in_place(db, new_prefix):
    cell, prefix = dataclasses.make_dataclass("Cell", [("at", tuple[int, int]), ("id", int)]), new_prefix()
    put_unstored(db, Table("cell", cell, key=("id", "at"), version=1, prefix=prefix), cell((1, 2), 1))
    upgrade = {1: lambda row: row["at"].reverse() or row}
    with pytest.raises(RowError, match=r"upgrade\[1\] changes its primary key"):
        Table("cell", cell, key=("id", "at"), version=2, upgrade=upgrade, prefix=prefix).select().all(db)
