"""An export of a protobuf table loads back as the same rows, with or without the class, or is refused."""

import json
import math

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format
from pyarrow import parquet

from pytikv import IncompleteWrite, TikvError
from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.model.reflection.well_known import SINGULAR, VALUE_FIELDS, table_with
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release

each_format = pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])


def stored(db, table):
    return [row.SerializeToString(deterministic=True) for row in table.select().all(db)]


def assert_loads_back(db, table, source, path):
    before = stored(db, table)
    export(db, source, path)
    table.select().allow_scan().delete(db)
    load(db, table, path)
    assert stored(db, table) == before


@each_format
@pytest.mark.parametrize("name", SINGULAR)
def test_well_known_types_without_the_class(db, tmp_path, name, suffix):
    table, rows = table_with(name)
    table.put_many(db, rows)
    assert_loads_back(db, table, Table.reflect(db, "row"), tmp_path / f"rows.{suffix}")


@each_format
@pytest.mark.parametrize("name", ["Any", "Struct", "Value", "FieldMask"])
def test_values_that_protobufs_json_lacks_with_the_class(db, tmp_path, name, suffix):
    table, rows = table_with(name)
    table.put_many(db, rows)
    assert_loads_back(db, table, table, tmp_path / f"rows.{suffix}")


@each_format
def test_scalars_and_maps_without_the_class(db, tmp_path, suffix):
    cls = message(
        "int64 id = 1; double x = 2; float y = 3; bytes data = 4; map<bool, bytes> flags = 5; Level level = 6; "
        "map<string, double> scores = 7; optional string note = 8; map<bool, google.protobuf.Value> any = 9",
        Level={"LOW": 0, "HIGH": 1},
    )
    table = Table("row", cls, key="id")
    first = cls(id=0, x=math.nan, y=4.7, data=b"\xff", flags={True: b""}, level=1, note="")
    first.any[False].string_value = "x"
    table.put_many(db, [first, cls(id=1, x=-math.inf, level=7, scores={"": math.nan}), cls(id=2)])
    assert_loads_back(db, table, Table.reflect(db, "row"), tmp_path / f"rows.{suffix}")


NULLABLE = "oneof kind google.protobuf.NullValue none = 2; oneof kind string data = 3"


@each_format
def test_a_null_value_in_a_oneof(db, tmp_path, suffix):
    cls = message(f"int64 id = 1; {NULLABLE}; Nick nick = 4", Nick=NULLABLE)
    table = Table("row", cls, key="id")
    table.put_many(db, [cls(id=1, none=0, nick={"none": 0}), cls(id=2, data="x", nick={}), cls(id=3)])
    for source in (table, Table.reflect(db, "row")):
        assert_loads_back(db, table, source, tmp_path / f"rows.{suffix}")


def test_null_beside_another_member_of_its_oneof_is_unset(db):
    cls = message(f"int64 id = 1; {NULLABLE}")
    table = Table("row", cls, key="id")
    load(db, table, [{"id": 1, "none": None, "data": "x"}, {"id": 2, "none": None, "data": None}])
    assert table.select().all(db) == [cls(id=1, data="x"), cls(id=2)]


def test_both_exports_are_protobufs_json(db, tmp_path):
    table, rows = table_with("Struct")
    table.put(db, rows[2])
    for source in (table, Table.reflect(db, "row")):
        export(db, source, tmp_path / "rows.jsonl")
        assert json.loads((tmp_path / "rows.jsonl").read_text())["one"] == {"a": 1, "b": [None, "x", {"c": True}]}


@pytest.mark.parametrize("key", ["one", "datetime"])
def test_parquet_without_the_class_has_typed_times_on_request(db, tmp_path, key):
    table, rows = table_with("Timestamp")
    table.put(db, rows[1])
    export(db, Table.reflect(db, "row"), tmp_path / "rows.parquet", types={key: "timestamp[us, tz=UTC]"})
    assert str(parquet.read_schema(tmp_path / "rows.parquet").field("one").type) == "timestamp[us, tz=UTC]"


def test_a_string_that_looks_like_its_wrapper(db, tmp_path):
    table, _ = table_with("StringValue")
    table.put(db, table.cls(id=1, one={"value": '{"value":"a"}'}))
    for suffix in ("csv", "jsonl"):
        assert_loads_back(db, table, Table.reflect(db, "row"), tmp_path / f"rows.{suffix}")
    with pytest.raises(RowError, match=r"'one'.* key 1.*use the format csv"):
        export(db, table, tmp_path / "rows.parquet")


# --- files that pytikv 0.7.0 has exported without the class -----------------------------------------------------------

OLD_VALUE = VALUE_FIELDS | {"number_value": 1.0}


def old_file(folder, suffix, value):
    text = json.dumps(value, separators=(",", ":"))
    cell = text.replace('"', '""')
    (path := folder / f"old.{suffix}").write_text(
        f'id,one\n1,"{cell}"\n' if suffix == "csv" else f'{{"id":1,"one":{text}}}\n'
    )
    return path


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Struct", {"fields": {"a": OLD_VALUE}}),
        ("Struct", {"fields": {}}),
        ("Value", OLD_VALUE),
        ("ListValue", {"values": [OLD_VALUE]}),
    ],
)
def test_an_old_document_is_refused(db, tmp_path, suffix, name, value):
    table, _ = table_with(name)
    with pytest.raises(IncompleteWrite, match="export the table again"):
        load(db, table, old_file(tmp_path, suffix, value))


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Timestamp", {"seconds": 5, "nanos": 7}),
        ("Duration", {"seconds": -5, "nanos": -7}),
        ("UInt64Value", {"value": 5}),
        ("FieldMask", {"paths": ["a_b"]}),
        ("Any", {"type_url": "x/shop.Unknown"}),
    ],
)
def test_other_old_values_load(db, tmp_path, suffix, name, value):
    table, _ = table_with(name)
    load(db, table, old_file(tmp_path, suffix, value))
    assert stored(db, table) == [table.cls(id=1, one=value).SerializeToString()]


# --- extensions -------------------------------------------------------------------------------------------------------

EXTENDABLE = """
    name: "row.proto"
    message_type {
        name: "Row"
        field { name: "id" number: 1 type: TYPE_INT64 }
        field { name: "part" number: 2 type: TYPE_MESSAGE type_name: ".Row" }
        extension_range { start: 100 end: 200 }
    }
"""
EXTENSION = 'extension { name: "more" number: 100 type: TYPE_INT32 extendee: ".Row" }'


def extendable(extension=""):
    pool = descriptor_pool.DescriptorPool()
    file = text_format.Parse(EXTENDABLE + extension, descriptor_pb2.FileDescriptorProto())
    pool.AddSerializedFile(file.SerializeToString())
    return Table("row", message_factory.GetMessageClass(pool.FindMessageTypeByName("Row")), key="id")


@pytest.fixture(params=["[more]: 3", "part { [more]: 3 }"])
def extended(request, db):
    table = extendable(EXTENSION)
    table.put_many(db, [text_format.Parse(f"id: 1 {request.param}", table.cls()), table.cls(id=2)])
    return table


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_columns_refuse_an_extension(db, tmp_path, extended, suffix):
    with pytest.raises(RowError, match=r"key 1: it has the extension more: use the format jsonl"):
        export(db, extended, tmp_path / f"rows.{suffix}")


def test_json_lines_keep_an_extension(db, tmp_path, extended):
    export(db, extended, tmp_path / "rows.jsonl")
    assert '"[more]": 3' in (tmp_path / "rows.jsonl").read_text()
    with pytest.raises(TikvError, match=r"\[more\]"):
        load(db, extended, tmp_path / "rows.jsonl")


REPEATED_EXTENSIONS = """
    message_type {
        name: "Other"
        extension { name: "id" number: 100 label: LABEL_REPEATED type: TYPE_INT64 extendee: ".Row" }
        extension { name: "part" number: 101 label: LABEL_REPEATED type_name: ".Row" extendee: ".Row" }
    }
"""


def test_a_repeated_extension_does_not_replace_the_field_of_its_name(db, tmp_path):
    table = extendable(REPEATED_EXTENSIONS)
    text = "id: 1 [Other.id]: [3, 4] part { id: 2 [Other.id]: 5 } [Other.part] { [Other.id]: 6 }"
    table.put(db, text_format.Parse(text, table.cls()))
    export(db, table, tmp_path / "rows.jsonl")
    assert json.loads((tmp_path / "rows.jsonl").read_text()) == {
        "id": "1",
        "part": {"id": "2", "[Other.id]": ["5"]},
        "[Other.id]": ["3", "4"],
        "[Other.part]": [{"[Other.id]": ["6"]}],
    }


def test_a_message_that_is_too_deep_through_its_extensions_is_refused(db):
    file = descriptor_pb2.FileDescriptorProto(name="deep.proto")
    row = file.message_type.add(name="Row", extension_range=[{"start": 100, "end": 200}])
    row.field.add(name="id", number=1, type="TYPE_INT64", label="LABEL_OPTIONAL")
    file.extension.add(name="more", number=100, type_name=".Row", label="LABEL_OPTIONAL", extendee=".Row")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    table = Table("deep", message_factory.GetMessageClass(pool.FindMessageTypeByName("Row")), key="id")
    last = record = table.cls(id=1)
    for _ in range(101):
        last = last.Extensions[pool.FindExtensionByName("more")]
    last.SetInParent()
    with pytest.raises(RowError, match="nested too deeply"):
        table.put(db, record)


@each_format
def test_an_extension_that_is_not_imported_is_refused(db, tmp_path, extended, suffix):
    with pytest.raises(RowError, match="unknown extension with the number 100"):
        export(db, extendable(), tmp_path / f"rows.{suffix}")


@each_format
def test_without_the_class_an_extension_is_kept_as_bytes_with_a_note(db, tmp_path, extended, suffix):
    report = export(db, Table.reflect(db, "row"), tmp_path / f"rows.{suffix}")
    assert ["'@protobuf'" in note for note in report.notes] == [True]
    with pytest.raises(IncompleteWrite, match="export the table again with --tables"):
        load(db, extended, tmp_path / f"rows.{suffix}")
