"""The schema of a protobuf message, its migration files, and the changes that are refused. No store is needed."""

import dataclasses
from pathlib import Path

import pytest
from google.protobuf import descriptor_pb2, type_pb2

from pytikv.model import SchemaError, Table
from pytikv.model.binding.message_classes import class_of
from pytikv.model.migrations.files import load, replay
from pytikv.model.migrations.steps.tables import CreateTable
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import fit
from pytikv.model.schema.definition.stored_form import decode, digest_of, encode
from tests.model.binding.messages.releases import Releases

SCALARS = "double float int32 int64 uint32 uint64 sint32 sint64 fixed32 fixed64 sfixed32 sfixed64 bool string bytes"
LEVEL = {"NONE": 0, "LOW": 1, "HIGH": 3}
EVERYTHING = (
    "; ".join(f"{name} a_{name} = {number}" for number, name in enumerate(SCALARS.split(), 2))
    + "; optional string note = 20; repeated sint32 marks = 21; map<int32, Node> nodes = 22; Node root = 23"
    + "; oneof contact string mail = 24; oneof contact Node from = 25; Level level = 26; repeated Level levels = 27"
    + "; google.protobuf.Timestamp at = 28; google.protobuf.Struct extra = 29; Nothing nothing = 30; Row twin = 31"
    + "; map<string, google.protobuf.Duration> waits = 536870911"
)
OTHERS = {"Node": "string name = 1; repeated Node children = 2", "Level": LEVEL, "Nothing": ""}


@pytest.fixture
def folder(tmp_path):
    return Releases(None, tmp_path / "migrations", "tuple")


@pytest.mark.parametrize("syntax", ["proto2", "proto3"])
def test_a_file_and_the_store_keep_every_kind_of_field(folder, syntax):
    table = folder.table(EVERYTHING, syntax=syntax, **OTHERS)
    folder.make(table)
    schema = schema_of(table)
    assert replay(load(folder.path)) == {"user": schema}
    assert decode(encode(schema), schema.place) == schema


def test_the_generated_class_stores_the_same_bytes(folder):
    table = folder.table(EVERYTHING, **OTHERS)
    numbers = {f"a_{name}": -7 if name[0] in "is" else 7 for name in SCALARS.split()[:-3]}
    row = table.cls(id=1, note="", marks=[-1], level=9, levels=[3], at={"seconds": 5}, twin={"mail": ""}, **numbers)
    row.nodes[-2].children.add(name="x")
    row.extra.update({"a": [1, {"b": None}]})
    body = row.SerializeToString(deterministic=True)
    generated = class_of(schema_of(table).record).FromString(body)
    generated.DiscardUnknownFields()
    assert generated.SerializeToString(deterministic=True) == body


@pytest.mark.parametrize("cls", [type_pb2.Type, descriptor_pb2.FieldDescriptorProto])
def test_messages_of_protoc_get_a_file(folder, cls):
    assert 'codec="protobuf"' in folder.make(Table("real", cls, key="name"))


def test_how_a_file_spells_fields(folder):
    fields = "string email = 2; optional int32 age = 3; google.protobuf.Timestamp at = 4; oneof how bool cash = 5"
    text = folder.make(folder.table(fields))
    assert 'Field("email", str, number=2)' in text
    assert 'Field("age", Annotated[int, Limits(protobuf="int32")] | None, number=3)' in text
    assert 'Field("at", Record("google.protobuf.Timestamp") | None, number=4)' in text
    assert 'Field("cash", bool | None, number=5, oneof="how")' in text


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("int64 x = 2", "int32 x = 2", "int32 would misread values that are stored as int64"),
        ("int64 x = 2", "sint64 x = 2", "sint64 would misread"),
        ("int32 x = 2", "uint32 x = 2", "uint32 would misread"),
        ("fixed32 x = 2", "fixed64 x = 2", "fixed64 would misread"),
        ("float x = 2", "double x = 2", "double would misread"),
        ("string x = 2", "bytes x = 2", "stored differently"),
        ("int32 x = 2", "bool x = 2", "stored differently"),
        ("int32 x = 2", "repeated int32 x = 2", "stored differently"),
        ("int32 x = 2", "optional int32 x = 2", "explicit presence"),
        ("optional int32 x = 2", "int32 x = 2", "explicit presence"),
        ("repeated int64 x = 2", "repeated int32 x = 2", "int32 would misread"),
        ("map<int32, bool> x = 2", "map<sint32, bool> x = 2", "sint32 would misread"),
        ("google.protobuf.Timestamp x = 2", "google.protobuf.Duration x = 2", "well-known type"),
        ("int32 x = 2", "int32 x = 3", "has the number 2, but is declared with 3"),
        ("int32 x = 2; int32 y = 3", "int32 x = 3; int32 y = 2", "A number cannot change"),
        ("optional bool x = 2; optional bool y = 3", "oneof o bool x = 2; oneof o bool y = 3", "oneof in the class"),
        ("oneof o bool x = 2; oneof o bool y = 3", "optional bool x = 2; optional bool y = 3", "oneof in the schema"),
    ],
)
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_change_that_would_misread_rows_is_refused(folder, old, new, reason, is_nested):
    old, new = (folder.table("Part part = 2", Part=one) if is_nested else folder.table(one) for one in (old, new))
    folder.make(old)
    with pytest.raises(SchemaError, match=reason):
        folder.make(new)
    with pytest.raises(SchemaError, match=reason):
        fit(schema_of(new), schema_of(old))


def test_a_stored_field_cannot_join_a_new_oneof(folder):
    folder.make(folder.table("optional bool x = 2"))
    with pytest.raises(SchemaError, match="cannot move into or out of a oneof"):
        folder.make(folder.table("oneof o bool x = 2; oneof o bool y = 3"))


def test_a_new_member_joins_the_stored_oneof_whatever_the_class_calls_it(folder):
    folder.make(folder.table("oneof old bool x = 2"))
    assert 'number=3, oneof="old"' in folder.make(folder.table("oneof new bool x = 2; oneof new bool y = 3"))


def test_enums(folder):
    def table(syntax, **members):
        return folder.table("optional Level level = 2", name=syntax, syntax=syntax, Level=members)

    folder.make(table("proto3", A=0, B=1), table("proto2", A=0, B=1))
    # An open enum keeps the numbers that it does not know, and a closed one does not.
    fit(schema_of(table("proto3", A=0)), schema_of(table("proto3", A=0, B=1)))
    with pytest.raises(SchemaError, match="closed enum"):
        folder.make(table("proto2", A=0))
    with pytest.raises(SchemaError, match="B has moved from 1 to 2"):
        folder.make(table("proto3", A=0, B=2))
    assert folder.make(table("proto3", A=0, B=1, C=2), table("proto2", A=0, B=1, C=2)).count("AlterField(") == 2


def test_another_name_for_a_number_needs_a_rename(folder):
    old, new = folder.table("int32 credit = 2"), folder.table("int32 age = 2; int32 other = 3")
    folder.make(old)
    with pytest.raises(SchemaError, match=r"number 2, which belongs to 'credit'.*--rename"):
        fit(schema_of(new), schema_of(old))
    with pytest.raises(SchemaError, match=r"renamed to age.*\n.*renames={.user.credit.: .age.}"):
        folder.make(new)
    with pytest.raises(SchemaError, match="belongs to 'credit'"):
        folder.make(new, drops=["user.credit"])
    with pytest.raises(SchemaError, match="'other' does not have its protobuf field number, 2"):
        folder.make(new, renames={"user.credit": "other"})
    assert 'RenameField("user", "credit", "age")' in folder.make(new, renames={"user.credit": "age"})


def test_a_dropped_number_stays_reserved_also_after_a_squash(folder):
    folder.make(folder.table("int32 credit = 2; Part part = 3", Part="bool x = 1; bool y = 2"))
    folder.make(folder.table("Part part = 3", Part="bool x = 1"), drops=["user.credit", "user.part.y"])
    folder.migrations.squash("0002_change")
    for name in ("0001_change.py", "0002_change.py"):
        (folder.path / name).unlink()
    with pytest.raises(SchemaError, match="number 2, which is reserved since 'credit' was dropped"):
        folder.make(folder.table("int32 credit = 2; Part part = 3", Part="bool x = 1"))
    with pytest.raises(SchemaError, match=r"'part.z' has the number 2, which is reserved"):
        folder.make(folder.table("Part part = 3", Part="bool x = 1; bool z = 2"))
    assert "number=4" in folder.make(folder.table("Part part = 3; string credit = 4", Part="bool x = 1"))


def test_the_classes_of_two_services_are_joined_by_number(folder):
    text = folder.make(folder.table("string a = 2"), folder.table("string b = 3"))
    assert ('"a", str, number=2' in text, '"b", str, number=3' in text) == (True, True)
    with pytest.raises(SchemaError, match="differ in the name or the number of the field 'd'"):
        folder.make(folder.table("string a = 2; string b = 3; bool c = 4"), folder.table("bool d = 4"))


def test_a_table_cannot_change_its_codec(folder):
    folder.make(folder.table(""))
    with pytest.raises(SchemaError, match=r"codec='protobuf', but is declared with codec='json'. Move the rows"):
        folder.make(Table("user", dataclasses.make_dataclass("Row", [("id", int)]), key="id"))


@pytest.mark.parametrize(
    ("step", "reason"),
    [
        ('AddField("user", "x", str, missing="")', "needs number="),
        ('AddField("user", "x", str, number=0)', "not a valid field number"),
        ('AddField("user", "x", str, number=19000)', "not a valid field number"),
        ('AddField("user", "x", str, number=2)', "belongs to 'name'"),
        ('AddField("user", "x", str, number=9, missing="a")', "cannot have another missing value"),
        ('AddField("user", "x", str, number=9, stored_name="y")', "cannot have stored names"),
        ('AddField("user", "x y", str, number=9)', "a name that protobuf does not allow"),
        ('AddField("user", "x", int | str, number=9)', "a type that protobuf does not have"),
        ('AddField("user", "x", set[int], number=9)', "a type that protobuf does not have"),
        ('AddField("user", "x", list[list[int]], number=9)', "a type that protobuf does not have"),
        ('AddField("user", "x", dict[float, int], number=9)', "a type that protobuf does not have"),
        ('AddField("user", "x", Annotated[int, Limits(ge=0)], number=9)', "use a check"),
        ('AddField("user", "x", Annotated[int, Limits(protobuf="int8")], number=9)', "protobuf does not have"),
        ('AddField("user", "x", list[int] | None, number=9)', "cannot be None"),
        ('AddField("user", "x", str, number=9, oneof="o")', "must allow None"),
        ('AddField("user", "at.zone", str, number=9)', "whose fields cannot change"),
        ('DropField("user", "name", fill="x")', "leave out fill="),
        ('SetMissing("user", "name", "x")', "use a Backfill"),
        ('AlterTable("user", expires="at")', "cannot expire"),
        ('AlterTable("user", updated="name")', "needs a field of the type google.protobuf.Timestamp"),
        ('CreateTable("other", [Field("id", int, number=1)], key="id")', 'needs codec="protobuf"'),
    ],
)
def test_a_step_that_protobuf_cannot_follow_is_refused(folder, step, reason):
    folder.make(folder.table("string name = 2; google.protobuf.Timestamp at = 3"))
    folder.write(f"before = [{step}]")
    with pytest.raises(SchemaError, match=reason):
        replay(load(folder.path))


def test_the_stored_sample_fits_its_message_and_keeps_its_digests(folder):
    """The sample is never renewed. Catalog rows and the records of migrations have these digests."""
    declared = schema_of(folder.table(EVERYTHING, **OTHERS))
    stored = decode((Path(__file__).parent / "stored_schema.json").read_bytes(), declared.place)
    assert stored == declared
    assert (digest_of(stored), CreateTable.of(stored).digest) == ("9cfeff694cc7ab31", "c9709f163ace542a")
