"""Protobuf tables that begin without migrations, and messages with rare features."""

import json
import pickle

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from pytikv.client.handover import put_all
from pytikv.model import CheckViolation, Index, SchemaError, Table
from pytikv.model.binding.automatic.legacy_messages import message_differences, narrower_message_fields
from pytikv.model.binding.binding import rows_of
from pytikv.model.records.fields import view_of
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.message_types import described
from tests.support.messages import Proto, message
from tests.support.table_parts import catalog_key_of


def test_a_class_with_all_fields_adds_more_and_the_old_one_keeps_them(db, releases):
    rule = lambda c: {"checks": {"named": c.name != ""}}  # noqa: E731
    old = releases.table("string name = 2; Part part = 3; oneof how bool a = 4", rule, Part="bool x = 1")
    old.put(db, old.cls(id=1, name="a"))
    fields = "string name = 2; Part part = 3; oneof how bool a = 4; oneof how bool b = 5"
    new = releases.table(fields, Part="bool x = 1; bool y = 2")
    new.put(db, new.cls(id=1, name="a", part={"y": True}, b=True))
    old.put(db, old.cls(id=1, name="b", part={"x": True}))
    assert new.get(db, 1) == new.cls(id=1, name="b", part={"x": True, "y": True}, b=True)
    with pytest.raises(CheckViolation):
        new.put(db, new.cls(id=2))


@pytest.mark.parametrize("fields", ["int32 age = 2", "sint32 credit = 2", "int32 credit = 3"])
def test_a_class_that_would_misread_a_number_is_refused(db, releases, fields):
    old = releases.table("int32 credit = 2")
    old.put(db, old.cls(id=1, credit=5))
    with pytest.raises(SchemaError, match="needs a migration"):
        releases.table(fields).get(db, 1)


@pytest.mark.long
def test_messages_that_all_contain_each_other_get_a_schema_of_their_upper_levels(db, tuples, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.definition.messages.MAX_RECORDS", 45)

    def table(count, more=""):
        nested = "; ".join(f"Node{n} n{n} = {n + 2}" for n in range(count)) + "; repeated Node0 many = 99"
        return tuples.table(nested + more, **{f"Node{n}": f"int32 x = 1; {nested}" for n in range(count)})

    old = table(5)
    row = old.put(db, old.cls(id=1, n0={"n1": {"n0": {"n1": {"x": 7}, "many": [{"x": 8}]}}}))
    tuples.deploy(old)
    new = tuples.deploy(table(5, "; optional string name = 100"))
    tuples.write('def fill(row):\n    return {"n0": row["n0"] | {"x": 1}}\nbefore = [Backfill("user", fill)]')
    tuples.migrations.apply(db)
    row.n0.x = 1
    assert new.get(db, 1).SerializeToString() == row.SerializeToString()
    # The schema of this smaller class has more levels than the stored one.
    small = table(2)
    assert small.put(db, small.get(db, 1)).n0.n1.n0.n1.x == 7


def proto2_message():
    """Return a class with a required field, a custom default and a group, and an extension of it."""
    file = descriptor_pb2.FileDescriptorProto(name="old.proto", package="old", syntax="proto2")
    row = file.message_type.add(name="Row", extension_range=[{"start": 100, "end": 200}])
    row.field.add(name="id", number=1, type=Proto.TYPE_INT64, label=Proto.LABEL_REQUIRED)
    row.field.add(name="size", number=2, type=Proto.TYPE_INT32, label=Proto.LABEL_OPTIONAL, default_value="5")
    row.field.add(name="box", number=3, type=Proto.TYPE_GROUP, label=Proto.LABEL_OPTIONAL, type_name=".old.Row.Box")
    row.nested_type.add(name="Box").field.add(name="x", number=4, type=Proto.TYPE_INT32, label=Proto.LABEL_OPTIONAL)
    file.extension.add(name="more", number=100, type=Proto.TYPE_INT32, label=Proto.LABEL_OPTIONAL, extendee=".old.Row")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("old.Row")), pool.FindExtensionByName("old.more")


def test_groups_and_extensions_of_proto2_survive_other_writers(db, tuples):
    cls, extension = proto2_message()
    users = tuples.deploy(Table("user", cls, key="id", index=["size"]))
    row = cls(id=1, box={"x": 2})
    for value in (3, 4):
        row.Extensions[extension] = value
        users.put(db, row)
    view = Table("user", message("optional int64 id = 1"), key="id")
    view.put(db, view.cls(id=1))
    tuples.write('def fill(row):\n    return {"size": 6}\nbefore = [Backfill("user", fill)]')
    tuples.migrations.apply(db)
    row.size = 6
    assert users.get(db, 1) == row
    assert users.check(db).is_sound


def test_the_rows_of_a_schema_reach_the_workers_of_a_job(tuples):
    schema = schema_of(tuples.table("string name = 2", index=["name"]))
    assert pickle.loads(pickle.dumps(rows_of(schema))).stored_schema == schema


@pytest.mark.parametrize("index", [[], [Index("tags", each="tags")]], ids=["scan", "index"])
def test_the_elements_of_a_repeated_field_are_searched_with_and_without_an_index(db, tuples, index):
    users = tuples.table("repeated string tags = 2", index=index)
    users.put_many(db, [users.cls(id=1, tags=["green", "red"]), users.cls(id=2, tags=["blue"])])
    tags = users.c.tags
    for condition in (tags.contains("red"), tags.contains_prefix("gr"), tags.contains_range("c", "h")):
        assert users.select(condition).allow_scan().values("id").all(db) == [1]


def test_an_index_over_repeated_numbers_takes_ints_and_floats(db, tuples):
    users = tuples.table("repeated double marks = 2", index=[Index("marks", each="marks")])
    users.put_many(db, [users.cls(id=1, marks=[2, 2.5]), users.cls(id=2, marks=[7])])
    for condition in (users.c.marks.contains(2), users.c.marks.contains(2.0), users.c.marks.contains_range(1, 2.25)):
        assert users.select(condition).values("id").all(db) == [1]


@pytest.mark.parametrize(
    ("fields", "later", "difference"),
    [
        ("string email = 2; int64 n = 3", None, None),
        ("string mail = 2; sint64 n = 3", None, "the field 'n' has the type"),
        ("string name = 2; int64 n = 3; string mail = 4", None, "the field 'mail' has the number 2"),
        ("string mail = 2; optional int64 n = 3", "string mail = 2", "the field 'n' has the type"),
        ("string mail = 2; optional int64 n = 3", "optional int64 n = 3", None),
    ],
)
def test_a_message_is_compared_with_the_classes_of_an_earlier_version(tuples, fields, later, difference):
    views = [view_of(tuples.table(one).cls) for one in ("string mail = 2; int64 n = 3", later) if one]
    classes = [Description(name="user", key=(), codec="protobuf", **described(view)) for view in views]
    found = list(message_differences(schema_of(tuples.table(fields)), classes))
    assert [text[: len(difference or "")] for text in found] == ([difference] if difference else [])


def test_a_message_is_narrower_if_any_class_of_an_earlier_version_allows_more(tuples):
    narrow, wide = (tuples.table("Part part = 2", Part=f"{kind} size = 1") for kind in ("int32", "int64"))
    classes = [Description(name="t", key=(), codec="protobuf", **described(view_of(one.cls))) for one in (wide, narrow)]
    assert list(narrower_message_fields(schema_of(wide), classes)) == []
    assert "'part.size' allows fewer values" in next(narrower_message_fields(schema_of(narrow), classes))


def test_an_index_that_an_earlier_version_has_added_stops_writes_until_it_is_dropped(new_place, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    cls, place = message("int64 id = 1; string city = 2"), new_place("served v2")
    table = Table("t", cls, key="id")
    with place.connect() as db:
        table.put(db, cls(id=1))
        with db.begin() as txn:
            row = json.loads(txn.get(catalog_key_of(table)))
            put_all(txn, {catalog_key_of(table): json.dumps(row | {"indexes": {"city": "ready"}}).encode()})
    with place.connect() as db:
        with pytest.raises(SchemaError, match="has added the index 'city'"):
            table.put(db, cls(id=2))
        table.drop_index(db, "city")
        table.put(db, cls(id=2))


def test_an_index_on_a_value_of_a_map_serves_ranges(db):
    cls = message("int64 id = 1; map<string, int32> meta = 2")
    table = Table("t", cls, key="id", index=[Index('meta["floor"]', name="floor")])
    table.put_many(db, [cls(id=1, meta={"floor": 1}), cls(id=2, meta={"floor": 3}), cls(id=3)])
    assert [row.id for row in table.select(table.c.meta["floor"] >= 2).using("floor").all(db)] == [2]
