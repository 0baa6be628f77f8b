"""Loads and exports of protobuf messages."""

import json
from datetime import UTC, datetime, timedelta

import pandas as pd
import pyarrow as pa
import pytest

from pytikv import IncompleteWrite
from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release

Row = message(
    """int64 id = 1; bytes photo = 2; float stars = 3; State state = 4; repeated State history = 5;
    repeated string tags = 6; oneof contact string email = 7; oneof contact string phone = 8;
    google.protobuf.Timestamp at = 9; google.protobuf.Duration took = 10; google.protobuf.StringValue note = 11;
    google.protobuf.BoolValue paid = 12; google.protobuf.Int64Value stock = 13""",
    State={"DRAFT": 0, "PAID": 1},
)
DAY = datetime(2026, 3, 25, tzinfo=UTC)
FINE = Row(id=1, at={"seconds": 1_800_000_000, "nanos": 123_456_789}, took={"seconds": -1, "nanos": -1})

table = Table("loaded_message", Row, key="id")


def loaded(db, source, **options):
    load(db, table, source, **options)
    return table.select().all(db)


@pytest.fixture
def file(tmp_path):
    def write(name, text):
        (tmp_path / name).write_text(text, "utf-8")
        return tmp_path / name

    return write


@pytest.mark.parametrize("name", ["rows.csv", "rows.jsonl", "rows.parquet"])
def test_nanoseconds_and_empty_wrappers_survive_an_export(db, tmp_path, name):
    notes = ["", "NULL", '{"seconds":5}', '{"value":5}']
    rows = [FINE, *(Row(id=id, note={"value": note}, paid={}, stock={}) for id, note in enumerate(notes, 2))]
    table.put_many(db, rows)
    options = {"types": {"at": "string", "took": "string"}} if name.endswith("parquet") else {}
    export(db, table, tmp_path / name, **options)
    table.delete_many(db, [row.id for row in rows])
    assert loaded(db, tmp_path / name) == rows


def test_arrow_has_typed_columns_and_never_drops_nanoseconds(db):
    table.put(db, Row(id=1, at=DAY, took=timedelta(seconds=90), note={"value": "a"}, stock={"value": 0}))
    found = table.select().arrow(db).read_all().select(["at", "took", "note", "paid", "stock"])
    assert found.to_pylist() == [{"at": DAY, "took": timedelta(seconds=90), "note": "a", "paid": None, "stock": 0}]
    assert table.select().arrow(db, types={"stock": "int8"}).read_all()["stock"].to_pylist() == [0]
    table.put(db, FINE)
    for name, other in [("at", "took"), ("took", "at")]:
        with pytest.raises(RowError, match=rf"it has nanoseconds.*types=\{{'{name}': 'string'"):
            table.select().arrow(db, types={other: "string"}).read_all()


@pytest.mark.parametrize("wrap", [list, pa.Table.from_pylist])
def test_python_values_are_loaded(db, wrap):
    values = {"id": 1, "photo": b"\xff", "at": DAY, "took": timedelta(seconds=90)}
    rows = [values | {"paid": True, "note": ""}, values | {"id": 2, "paid": None, "note": "NULL"}]
    assert loaded(db, wrap(rows)) == [
        Row(**values, paid={"value": True}, note={}),
        Row(**values | {"id": 2}, note={"value": "NULL"}),
    ]


def test_a_quoted_null_marker_is_a_string_in_a_wrapper(db, file):
    found = loaded(db, file("rows.csv", 'id,note\n1,""\n2,"NULL"\n3,\n'))
    assert found == [Row(id=1, note={}), Row(id=2, note={"value": "NULL"}), Row(id=3)]


def test_an_enum_name_may_have_another_case(db):
    assert loaded(db, [{"id": 1, "state": "paid", "history": ["Paid", 0]}]) == [Row(id=1, state=1, history=[1, 0])]


@pytest.mark.parametrize("source", ["dicts", "jsonl", "csv"])
def test_a_row_that_would_lose_a_value_is_bad(db, file, source):
    cases = [
        ({"state": "REFUNDED"}, "write one of DRAFT, PAID"),
        ({"history": ["PAID", "REFUNDED"]}, "write one of DRAFT, PAID"),
        ({"email": "kim@example.org", "phone": "555"}, "can have only one"),
        ({"email": "kim@example.org", "phone": ""}, "can have only one"),
        ({"tags": "sale"}, "write it as JSON"),
        ({"stars": 1e39}, "too large"),
        ({"at": "2026-03-25T10:00:00"}, "no time zone"),
    ]
    for members, words in cases:
        row = {"id": 1} | members
        cells = [value if isinstance(value, str) else json.dumps(value) for value in row.values()]
        quoted = ",".join('"' + cell.replace('"', '""') + '"' for cell in cells)
        texts = {"jsonl": json.dumps(row), "csv": f"{','.join(row)}\n{quoted}\n"}
        with pytest.raises(IncompleteWrite, match=words):
            load(db, table, [row] if source == "dicts" else file(f"rows.{source}", texts[source]))
    assert table.select().all(db) == []


@pytest.mark.parametrize("source", ["dicts", "jsonl", "csv"])
def test_time_zone_completes_a_naive_time(db, file, source):
    row = {"id": 1, "at": "2026-03-25T01:00:00"}
    texts = {"jsonl": json.dumps(row), "csv": f"id,at\n1,{row['at']}\n"}
    given = [row] if source == "dicts" else file(f"rows.{source}", texts[source])
    assert loaded(db, given, time_zone="Europe/Berlin") == [Row(id=1, at=DAY)]


def test_a_load_keeps_nanoseconds_or_refuses_them(db, file):
    at = {"seconds": int(DAY.timestamp()), "nanos": 123_456_780}
    for text in ["2026-03-25 00:00:00.12345678Z", "2026-03-25T01:00:00.123456780+01"]:
        source = file("fine.csv", f"id,at,took\n1,{text},0.123456789\n")
        assert loaded(db, source) == [Row(id=1, at=at, took={"nanos": 123_456_789})]
    for value in ["2026-03-25T01:00:00.12345678", pd.Timestamp("2026-03-25T00:00:00.12345678Z")]:
        source = [{"id": 1, "at": value, "took": pd.Timedelta(-1001)}]
        assert loaded(db, source, time_zone="Europe/Berlin") == [Row(id=1, at=at, took={"nanos": -1001})]
    for cells in ["2026-03-25T00:00:00.123456789,", ",PT0.123456789S"]:
        with pytest.raises(IncompleteWrite, match="with nanoseconds"):
            load(db, table, file("lossy.csv", f"id,at,took\n1,{cells}\n"), time_zone="UTC")


def test_well_known_types_as_objects_with_their_fields(db, file):
    """Release 0.7.0 exported them so if it did not have the class."""
    text = 'id,at,stock\n1,"{""seconds"":5,""nanos"":7}","{""value"":3}"\n'
    assert loaded(db, file("old.csv", text)) == [Row(id=1, at={"seconds": 5, "nanos": 7}, stock={"value": 3})]
    table.delete(db, 1)
    cell = '1,"{""value"":""a""}"\n'
    with pytest.raises(IncompleteWrite, match="ends in :json"):
        load(db, table, file("unclear.csv", f"id,note\n{cell}"))
    assert loaded(db, file("clear.csv", f"id,note:json\n{cell}")) == [Row(id=1, note={"value": "a"})]
