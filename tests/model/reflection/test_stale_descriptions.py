"""Reflection loses no field and hides no live row if the description is that of another release."""

import base64
import csv
import datetime
import json

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from pyarrow import parquet

from pytikv.model import RowError, Table
from pytikv.model.export import export
from tests.support.cases import each_value
from tests.support.deployments import deploy
from tests.support.direct_writes import write_row_only
from tests.support.earlier_tables import description_of, remove_schema
from tests.support.item_tables import message
from tests.support.table_parts import row_key_of, row_value_of
from tests.support.user_releases import NAME, filled, release

UNTIL = ("until", datetime.datetime | None, None)
PAST = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)


def exported(db, path):
    """Return what an export has for the row 20, as a text."""
    export(db, Table.reflect(db, "user"), path)
    if path.suffix == ".parquet":
        return str(parquet.read_table(path).to_pylist()[20])
    lines = path.read_text().splitlines()
    return str(list(csv.DictReader(lines))[20] if path.suffix == ".csv" else json.loads(lines[20]))


@each_value(
    pytest.mark.parametrize("suffix", ["csv", "parquet", "jsonl"]),
    pytest.mark.parametrize("memory", [None, "undescribed", "retired"]),
)
def test_an_export_keeps_a_field_that_the_description_lacks(db, tmp_path, suffix, memory):
    old, new = filled(db, release()), release(NAME)
    new.put(db, new.cls(20, "Ann"))
    if memory:
        remove_schema(db, old, description_of(old), memory={memory: {"": ["name"]}})
    assert "Ann" in exported(db, tmp_path / f"rows.{suffix}")


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_an_export_fails_for_a_field_that_nothing_has_announced(db, tmp_path, suffix):
    old, new = filled(db, release()), release(NAME)
    new.put(db, new.cls(20, "Ann"))
    # Programs with an earlier version of pytikv leave no trace in the catalog.
    remove_schema(db, old, description_of(old))
    with pytest.raises(RowError, match="stored field 'name' that is not among the table's known fields"):
        exported(db, tmp_path / f"rows.{suffix}")
    assert not list(tmp_path.glob("rows.*"))
    assert "Ann" in exported(db, tmp_path / "rows.jsonl")

    db.run(lambda txn: txn.put(row_key_of(new, 39), row_value_of(new, new.cls(39))))
    assert "Ann" in exported(db, tmp_path / f"rows.{suffix}")


def test_a_row_of_a_higher_version_stops_no_export(db, tmp_path):
    old = filled(db, release(NAME))
    remove_schema(db, old, description_of(old))
    write_row_only(db, release(NAME, version=2), 20, "Ann")
    assert exported(db, tmp_path / "rows.csv") == str({"id": "20", "name": "Ann"})


def store_as_another_language(db, table, row):
    db.run(lambda txn: txn.put(row_key_of(table, row.id), b"\x03\x00" + row.SerializeToString()))


def test_a_message_with_unknown_fields_comes_with_its_bytes(db):
    old, new = message(), message(("name", 2, "string"))
    old.put(db, old.cls(id=1))
    store_as_another_language(db, old, new.cls(id=2, name="Ann"))
    first, second = Table.reflect(db, "item").select().iter(db)
    assert (first, new.cls.FromString(second["@protobuf"]).name) == ({"id": 1}, "Ann")


def with_nested_message(*names):
    """Declare a table of messages whose `address` has these text fields."""
    file = descriptor_pb2.FileDescriptorProto(name="user.proto", syntax="proto3")
    address, user = file.message_type.add(name="Address"), file.message_type.add(name="User")
    for number, name in enumerate(names, 1):
        address.field.add(name=name, number=number, type="TYPE_STRING", label="LABEL_OPTIONAL")
    user.field.add(name="id", number=1, type="TYPE_INT64", label="LABEL_OPTIONAL")
    user.field.add(name="address", number=2, type="TYPE_MESSAGE", type_name=".Address", label="LABEL_OPTIONAL")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return Table("user", message_factory.GetMessageClass(pool.FindMessageTypeByName("User")), key="id")


def test_an_export_keeps_a_field_of_a_nested_message_that_the_schema_lacks(db, tmp_path):
    old, new = with_nested_message("city"), with_nested_message("city", "street")
    old.put_many(db, [old.cls(id=id) for id in range(21)])
    store_as_another_language(db, old, row := new.cls(id=20, address={"street": "High Street"}))
    export(db, Table.reflect(db, "user"), tmp_path / "rows.csv")
    line = list(csv.DictReader((tmp_path / "rows.csv").read_text().splitlines()))[20]
    assert new.cls.FromString(base64.b64decode(json.loads(line["model_extra:json"])["@protobuf"])) == row


@pytest.mark.parametrize(
    "trace", [{"memory": {"ignores_expiry": True}}, {"indexes": {}, "forms": {}}], ids=["write", "drop_index"]
)
def test_no_row_is_hidden_after_an_earlier_version_has_removed_the_expiry(db, trace):
    table = filled(db, release(UNTIL, expires="until"), 1, until=PAST)
    remove_schema(db, table, description_of(table))
    assert Table.reflect(db, "user").get(db, 0) is None
    remove_schema(db, table, description_of(table), **trace)
    assert Table.reflect(db, "user").get(db, 0) == {"id": 0, "until": PAST}


def test_the_expiry_hides_rows_until_a_migration_removes_it(db, migrations):
    table = filled(db, release(UNTIL, expires="until"), 1, until=PAST)
    plain = release(UNTIL)
    assert Table.reflect(db, "user").get(db, 0) is None
    deploy(db, migrations, [table])
    plain.put(db, plain.cls(9))
    assert Table.reflect(db, "user").get(db, 0) is None
    deploy(db, migrations, [plain])
    plain.put(db, plain.cls(1, PAST))
    assert Table.reflect(db, "user").get(db, 1) == {"id": 1, "until": PAST}


def test_expired_rows_stay_hidden_after_a_write_of_a_release_with_the_same_expiry(db):
    filled(db, release(UNTIL, expires="until"), 1, until=PAST)
    new = release(UNTIL, NAME, expires="until")
    new.put(db, new.cls(1))
    assert Table.reflect(db, "user").get(db, 0) is None
