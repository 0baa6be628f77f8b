"""The schema follows from the class, and a value that does not fit its column is an error."""

import dataclasses
import datetime
import decimal
import itertools
import pathlib
import uuid
from typing import Annotated, Any, Literal

import msgspec
import pandas as pd
import pyarrow as pa
import pydantic
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.arrow.columns import Columns
from pytikv.model.formats.arrow.shapes import hint_shape
from pytikv.model.records.kinds import records_of
from tests.support.generated_classes import Colour, Rights

D = decimal.Decimal
NOON = datetime.datetime(2026, 3, 4, 12)
numbers = itertools.count()


@dataclasses.dataclass
class Place:
    city: str
    code: uuid.UUID | None = None


@dataclasses.dataclass
class Tree:
    children: list[Tree]


def table_with(db, hint, *values, kind="dataclass"):
    cls = {
        "dataclass": lambda: dataclasses.make_dataclass("Row", [("id", int), ("value", hint)]),
        "struct": lambda: msgspec.defstruct("Row", [("id", int), ("value", hint)], rename="upper"),
        "pydantic": lambda: pydantic.create_model("Row", id=int, value=hint),
    }[kind]()
    table = Table(f"t{next(numbers)}", cls, key="id")
    db.run(table.put_many, [cls(id=at, value=value) for at, value in enumerate(values, 1)])
    return table


SAME = object()
COLUMNS = [
    (int | None, None, "int64", SAME),
    (int | float, 2, "double", SAME),
    (bytes, b"\xff", "binary", SAME),
    (D, D("-1.50"), "decimal128(38, 9)", SAME),
    (datetime.datetime, datetime.datetime.fromisoformat("2026-03-04T12:00+05:45"), "timestamp[us, tz=UTC]", SAME),
    (datetime.time, NOON.time(), "time64[us]", SAME),
    (datetime.timedelta, datetime.timedelta(-1, 0, 1), "duration[us]", SAME),
    (uuid.UUID, uuid.UUID(int=1), "string", str(uuid.UUID(int=1))),
    (Colour, Colour.RED, "string", "red"),
    (Rights, Rights(3), "int64", 3),
    (Literal["a", "b"], "b", "string", SAME),
    (frozenset[int], frozenset((8, 1)), "list<item: int64>", [1, 8]),
    (dict[str, D], {"a": D(1)}, "map<string, decimal128(38, 9)>", [("a", D(1))]),
    (list[Place], [Place("Oslo")], "list<item: struct<city: string, code: string>>", [{"city": "Oslo", "code": None}]),
    (pathlib.Path, pathlib.Path("a/b"), "string", "a/b"),
    (tuple[int, str], (1, "a"), "string", '[1,"a"]'),
    (Tree, Tree([Tree([])]), "string", '{"children":[{"children":[]}]}'),
]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", ["dataclass", "struct", "pydantic"])
def test_each_type_has_its_column(db, kind):
    for hint, value, name, held in COLUMNS:
        found = table_with(db, hint, value, kind=kind).select().arrow(db.snapshot()).read_all()
        assert (str(found["value"].type), found["value"].to_pylist()) == (name, [value if held is SAME else held])
        assert found.schema.field("value").nullable == (value is None or hint in (pathlib.Path, tuple[int, str], Tree))


@pytest.mark.parametrize("hint", [int | str | None, Any])
def test_a_union_is_json_and_its_name_says_so(db, hint):
    found = table_with(db, hint, 5, "5", None).select().only("value").arrow(db.snapshot()).read_all()
    assert found.to_pydict() == {"value:json": ["5", '"5"', None]}


@pytest.mark.parametrize(
    ("kind", "hint", "value", "name"),
    [
        ("struct", Annotated[datetime.datetime, msgspec.Meta(tz=False)] | None, NOON, "timestamp[us]"),
        ("pydantic", pydantic.NaiveDatetime, NOON, "timestamp[us]"),
        ("pydantic", Annotated[D, pydantic.Field(decimal_places=2)], D("1.5"), "decimal128(38, 2)"),
    ],
)
def test_constraints_of_the_class_choose_the_type(db, kind, hint, value, name):
    column = table_with(db, hint, value, kind=kind).select().arrow(db.snapshot()).read_all()["value"]
    assert (str(column.type), column.to_pylist()) == (name, [value])


@pytest.mark.parametrize(
    ("hint", "fitting", "value", "other"),
    [
        (int, 1, 2**63, "decimal(38, 0)"),
        (int, 1, -(10**40), "string"),
        (int | float, 1, 2**53 + 1, "string"),
        (D, D(1), D("1e-10"), pa.decimal128(20, 10)),
        (D, D(1), D("1e29"), "decimal(50,0)"),
        (D, D(1), D("Infinity"), "string"),
        (datetime.datetime | None, None, NOON, "timestamp[us]"),
        (datetime.time, NOON.time(), datetime.time(1, tzinfo=datetime.UTC), "string"),
        (datetime.timedelta, datetime.timedelta(), datetime.timedelta(999_999_999), "string"),
        (list[int], [], [2**64], "string"),
    ],
)
def test_a_value_that_does_not_fit_names_row_and_field(db, tmp_path, hint, fitting, value, other):
    table = table_with(db, hint, fitting, value)
    source = table.select().only("value").arrow(db.snapshot())
    with pytest.raises(RowError, match="in the row with the key 2, which does not fit") as caught:
        source.read_all()
    assert (caught.value.field, caught.value.key) == ("value", 2)
    with pytest.raises(pa.ArrowException, match=r"field 'value' .* the key 2"):
        pa.table(source)
    with pytest.raises(RowError, match="the key 2"):
        export(db, table, tmp_path / "a.parquet")
    assert list(tmp_path.iterdir()) == []

    export(db, table, tmp_path / "a.parquet", types={"value": other})
    copy = Table(f"t{next(numbers)}", table.cls, key="id")
    assert load(db, copy, tmp_path / "a.parquet").errors == []
    assert [row.value for row in copy.select().iter(db.snapshot())] == [fitting, value]


@dataclasses.dataclass
class Visit:
    at: datetime.datetime
    paid: D


@dataclasses.dataclass
class Guest:
    id: int
    born: datetime.datetime
    visits: list[Visit]
    until: datetime.datetime
    exact: Annotated[datetime.datetime, msgspec.Meta(tz=True)]


def test_one_type_serves_all_values_of_a_class(db, tmp_path):
    table, aware = Table("guest", Guest, key="id"), NOON.replace(tzinfo=datetime.UTC)
    guest = Guest(1, NOON, [Visit(NOON, D("1e-12"))], aware, aware)
    db.run(table.put, guest)
    for field in ("born", "visits"):
        with pytest.raises(RowError, match=r"types=\{'datetime': 'timestamp\[us\]'\}"):
            table.select().only(field).arrow(db.snapshot()).read_all()
    types = {"datetime": "timestamp[us]", "Decimal": "decimal(20, 12)", "until": "timestamp[us, tz=UTC]"}
    assert table.select().arrow(db.snapshot(), types=types).read_all().to_pylist() == [dataclasses.asdict(guest)]
    export(db, table, tmp_path / "a.parquet", types=types)
    copy = Table("copy", Guest, key="id")
    load(db, copy, tmp_path / "a.parquet")
    assert copy.get(db.snapshot(), 1) == guest
    with pytest.raises(RowError, match=r"cannot have the Arrow type date32.* for datetime"):
        table.select().arrow(db.snapshot(), types={"datetime": "date32"})


def test_pandas_does_not_round_integers_that_allow_none(db, tmp_path):
    table = table_with(db, int | None, 2**53 + 1, None)
    export(db, table, tmp_path / "a.parquet")
    for frame in (
        pd.DataFrame.from_arrow(table.select().arrow(db.snapshot())),
        pd.read_parquet(tmp_path / "a.parquet"),
    ):
        assert frame.to_dict("list") == {"id": [1, 2], "value": [2**53 + 1, None]}


def message_class():
    kinds = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="a.proto", package="a", dependency=[timestamp_pb2.DESCRIPTOR.name])
    file.enum_type.add(name="Kind").value.add(name="LARGE", number=3)
    part = file.message_type.add(name="Part")
    part.field.add(name="data", number=1, type=kinds.TYPE_BYTES)
    part.field.add(name="ratio", number=2, type=kinds.TYPE_FLOAT)
    whole = file.message_type.add(name="Whole")
    entry = whole.nested_type.add(name="StockEntry", options={"map_entry": True})
    entry.field.add(name="key", number=1, type=kinds.TYPE_INT32)
    entry.field.add(name="value", number=2, type=kinds.TYPE_STRING)
    whole.field.add(name="id", number=1, type=kinds.TYPE_UINT64)
    whole.field.add(name="kind", number=2, type_name=".a.Kind")
    whole.field.add(name="at", number=3, type_name=".google.protobuf.Timestamp")
    whole.field.add(name="parts", number=4, type_name=".a.Part", label=kinds.LABEL_REPEATED)
    whole.field.add(name="stock", number=5, type_name=".a.Whole.StockEntry", label=kinds.LABEL_REPEATED)
    whole.field.add(name="parent", number=6, type_name=".a.Whole")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("a.Whole"))


def test_protobuf_messages(db, tmp_path):
    cls = message_class()
    table, copy = Table("message", cls, key="id"), Table("copy", cls, key="id")
    parts = [{"data": b"\xff"}, {"ratio": 0.5}]
    full = cls(id=2**64 - 1, kind=3, at={"seconds": 1, "nanos": 1000}, parts=parts, stock={1: "a"}, parent={"kind": 3})
    db.run(table.put_many, [cls(id=1), full])
    found = table.select().arrow(db.snapshot()).read_all()
    assert found.to_pydict() == {
        "id": [1, 2**64 - 1],
        "kind": [None, 3],
        "at": [None, datetime.datetime(1970, 1, 1, 0, 0, 1, 1, datetime.UTC)],
        "parts": [[], [{"data": b"\xff", "ratio": None}, {"data": None, "ratio": 0.5}]],
        "stock": [[], [(1, "a")]],
        "parent": [None, '{"kind":"LARGE"}'],
    }
    assert table.select().only("at", "parts").arrow(db.snapshot()).read_all() == found.select(["at", "parts"])
    export(db, table, tmp_path / "a.parquet")
    assert load(db, copy, tmp_path / "a.parquet").errors == []
    assert copy.select().all(db.snapshot()) == [cls(id=1), full]
    db.run(table.put, cls(id=2, at={"nanos": 1}))
    with pytest.raises(RowError, match=r"(?s)field 'at'.*the key 2.*nanoseconds"):
        table.select().arrow(db.snapshot()).read_all()


def columns_of(hint, types=None):
    cls = msgspec.defstruct("Row", [("id", int), ("value", hint)])
    return cls, Columns(records_of(cls, "row"), ["id"], None, types)


def test_which_types_have_a_shape():
    def places(count):
        return Annotated[D, pydantic.Field(decimal_places=count)]

    for hint, name in [
        (tuple[int, ...], "list<item: int64>"),
        (dict[datetime.date, bool], "map<date32[day], bool>"),
        (Literal[1, None], "int64"),
        (places(0), "decimal128(38, 0)"),
        (places(38), "decimal128(38, 38)"),
        (places(39), "decimal128(38, 9)"),
        (Annotated[datetime.time, msgspec.Meta(tz=False)], "time64[us]"),
        (pydantic.AwareDatetime, "timestamp[us, tz=UTC]"),
        (pydantic.create_model("Inner", x=places(2)), "struct<x: decimal128(38, 2)>"),
        (msgspec.defstruct("Inner", [("x", int)], rename="upper"), "struct<X: int64>"),
    ]:
        assert str(hint_shape(hint, (), (), {}).type) == name
    for hint in [
        *(tuple[int], list, list[Any], Literal[1, "a"], Literal[b"a"], pydantic.RootModel[int]),
        *(dict, dict[float, int], dict[int | None, int], dict[str, Any], dict[Any, int]),
        msgspec.defstruct("Empty", []),
        msgspec.defstruct("Partly", [("x", int), ("y", Any)]),
        msgspec.defstruct("Array", [("x", int)], array_like=True),
        pydantic.create_model("Open", __config__={"extra": "allow"}, x=int),
        pydantic.create_model("Encoded", x=pydantic.Base64Bytes),
    ]:
        assert hint_shape(hint, (), (), {}) is None, hint


def test_a_chosen_type_must_keep_the_values():
    for hint, given, expected in [
        (int, "uint8", pa.uint8()),
        (D, "decimal(38,2)", pa.decimal128(38, 2)),
        (D, "decimal(39,2)", pa.decimal256(39, 2)),
        (list[int], pa.list_(pa.int64()), pa.list_(pa.int64())),
    ]:
        assert columns_of(hint, {"value": given})[1].schema.field("value").type == expected
    for hint, given in [(datetime.datetime, "timestamp[ms]"), (float, "int64"), (float, "decimal(9,2)"), (Any, "int8")]:
        with pytest.raises(RowError, match="would change its values"):
            columns_of(hint, {"value": given})


def test_a_value_of_another_class_than_the_declared_one_is_not_converted():
    for hint, value, words in [
        (int, 1.5, "declared type int"),
        (Literal[1], "1", "declared type int"),
        (float, "1", "declared type float"),
        (D, 0.5, "declared type Decimal"),
        (datetime.date, NOON, "declared type date"),
        (list[str], "ab", "not a list"),
        (int, None, "not declared to allow None"),
        (Any, object(), "cannot be written as JSON"),
    ]:
        cls, columns = columns_of(hint)
        with pytest.raises(RowError, match=words) as caught:
            columns.batch([cls(7, value)])
        assert (caught.value.field, caught.value.key) == ("value", 7)


def test_zeros_and_sets_of_any_kind_fit():
    for hint, value, expected in [
        (D, D("0e100"), 0),
        (D, 5, 5),
        (set[int], {10, 9}, [9, 10]),
        (set[int | None], {None, 1}, [1, None]),
        (set[tuple[int | None, ...]], {(None,), (1,)}, [[1], [None]]),
    ]:
        cls, columns = columns_of(hint)
        assert columns.batch([cls(1, value)])["value"].to_pylist() == [expected]


def test_extra_fields_have_a_column_unless_fields_are_named():
    cls = pydantic.create_model("Row", __config__={"extra": "allow"}, id=int, path=pathlib.Path | None)
    records, row = records_of(cls, "row"), cls(id=1, path="null", other=2)
    whole = {"id": 1, "path": "null", "model_extra:json": '{"other":2}'}
    assert Columns(records, ["id"], None, None).batch([row]).to_pylist() == [whole]
    assert Columns(records, ["id"], ["path", "path"], None).batch([row]).to_pylist() == [{"path": "null"}]


def test_pandas_is_told_only_of_integers_that_allow_none():
    assert columns_of(str | None)[1].schema.metadata is None
    (column,) = columns_of(int | None, {"value": "uint8"})[1].schema.pandas_metadata["columns"]
    assert (column["name"], column["numpy_type"]) == ("value", "UInt8")


def test_a_field_called_datetime_does_not_stand_for_its_class():
    cls = msgspec.defstruct("Row", [("id", int), ("datetime", datetime.datetime), ("end", datetime.datetime)])
    columns = Columns(records_of(cls, "row"), ["id"], None, {"datetime": "timestamp[ns]"})
    with pytest.raises(RowError, match=r"types=\{'end': 'timestamp\[us\]'\}"):
        columns.batch([cls(1, NOON, NOON)])
    with pytest.raises(RowError, match=r"it has a time zone.*types=\{'datetime': 'string'\}"):
        columns.batch([cls(1, NOON.replace(tzinfo=datetime.UTC), NOON)])


def test_a_timestamp_of_a_message_keeps_every_microsecond():
    cls = message_class()
    batch = Columns(records_of(cls, "row"), ["id"], None, None).batch([cls(at={"seconds": 2, "nanos": 999_999_000})])
    assert batch["at"][0].value == 2_999_999
