"""Loading data frames, Arrow streams and the Parquet files of other programs."""

import dataclasses
import datetime
import decimal
import enum
import sys
import uuid
from typing import Any

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from pytikv.errors import ConfigError, IncompleteWrite, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.formats.sources.arrow_input import _of_batches, arrow_values, open_frame
from tests.support.load_reports import stopped_load

NOON = datetime.datetime(2026, 3, 4, 12, tzinfo=datetime.UTC)


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


@dataclasses.dataclass
class Place:
    city: str
    since: datetime.datetime | None = None


@dataclasses.dataclass
class Row:
    id: int
    name: str = "?"
    count: int | None = None
    ratio: float | None = None
    price: decimal.Decimal | None = None
    size: Size | None = None
    at: datetime.datetime | None = None
    day: datetime.date | None = None
    lasts: datetime.timedelta | None = None
    token: uuid.UUID | None = None
    tags: list[str] = dataclasses.field(default_factory=list)
    stock: dict[str, int] | None = None
    place: Place | None = None
    other: Any = None


@pytest.fixture
def table():
    return Table("row", Row, key="id")


@pytest.fixture
def loaded(db, table):
    def loaded(source, **options):
        report = load(db, table, source, **options)
        assert (report.errors, report.error, report.is_complete) == ([], None, True)
        return table.select().all(db.snapshot())

    return loaded


def test_pandas_with_its_index_and_missing_values(loaded):
    frame = pd.DataFrame(
        {
            "ID": [1, 2],
            "name": ["", None],
            "count": [5, None],
            "size": pd.Categorical(["s", None]),
            "at": pd.to_datetime([NOON, None]).as_unit("ns"),
            "day": pd.to_datetime(["2026-03-04", None]),
            "stock": [{"a": 1}, {"b": 2}],
            "other": [1, "x"],
            "unused": [object(), 1j],
        }
    )
    assert loaded(frame.set_index("ID"), drop_columns=["unused"]) == [
        Row(1, "", 5, size=Size.SMALL, at=NOON, day=NOON.date(), stock={"a": 1}, other=1),
        Row(2, stock={"b": 2}, other="x"),
    ]


@pytest.mark.parametrize("way", ["frame", "parquet"])
def test_an_index_that_pandas_keeps_as_a_range(loaded, tmp_path, way, monkeypatch):
    monkeypatch.setattr("pytikv.model.formats.sources.arrow_input._CHUNK_ROWS", 8)
    frame = pd.DataFrame({"name": "a"}, index=pd.RangeIndex(10, 50, 2, name="id"))
    frame.to_parquet(tmp_path / "a.parquet")
    assert [row.id for row in loaded(frame if way == "frame" else tmp_path / "a.parquet")] == list(frame.index)


def test_a_range_index_is_not_trusted_in_a_stream_that_may_be_a_part_of_the_frame(db, table):
    whole = pa.Table.from_pandas(pd.DataFrame({"name": ["a", "b"]}, index=pd.RangeIndex(2, name="id")))
    with pytest.raises(InvalidArgument, match="needs the column 'id'"):
        load(db, table, whole.slice(1))


def test_maps_that_pandas_has_turned_into_pairs(loaded):
    maps = pa.array([[("a", 1)], []], pa.map_(pa.string(), pa.int64()))
    assert [row.stock for row in loaded(pa.table({"id": [1, 2], "stock": maps}).to_pandas())] == [{"a": 1}, {}]


def test_maps_become_dicts_at_any_depth(loaded):
    inner = pa.map_(pa.string(), pa.int8())
    outer = pa.map_(pa.string(), pa.struct({"maps": pa.list_(inner)}))
    value = {"a": {"maps": [{"b": 1}, None]}, "c": None}
    assert loaded(pa.table({"id": [1], "other": pa.array([value], outer)}))[0].other == value


@pytest.mark.long(on_tikv=True)
def test_frames_of_dask(loaded):
    import dask.dataframe

    frame = dask.dataframe.from_pandas(pd.DataFrame({"id": [1, 2], "count": [7, 8]}).set_index("id"), npartitions=2)
    with dask.config.set(scheduler="synchronous"):
        assert loaded(frame) == [Row(1, count=7), Row(2, count=8)]


def test_polars_with_string_views_and_categories(loaded):
    frame = pl.DataFrame(
        {
            "id": [1, 2],
            "name": ["a text of more than twelve bytes", "NULL"],
            "size": pl.Series(["l", None], dtype=pl.Categorical),
            "tags": [["a"], None],
            "place": [{"city": "Oslo", "since": NOON}, None],
        }
    ).with_columns(pl.col("place").cast(pl.Struct({"city": pl.String, "since": pl.Datetime("ns", "UTC")})))
    wanted = [Row(1, frame["name"][0], size=Size.LARGE, tags=["a"], place=Place("Oslo", NOON)), Row(2, "NULL")]
    assert loaded(frame) == wanted
    assert loaded(frame.lazy()) == wanted


def test_a_relation_of_duckdb(loaded):
    token = uuid.uuid4()
    query = f"""select 1::hugeint as id, 1.50 as price, 0.25 as ratio, interval 30 hours as lasts,
        map(['a'], [1]) as stock, '{token}'::uuid as token,
        's'::enum('s', 'l') as size, timestamp '2026-03-04 13:00' as "at" """
    with duckdb.connect() as sql:
        (row,) = loaded(sql.sql(query), time_zone="+01:00")
    hours = datetime.timedelta(hours=30)
    assert row == Row(1, "?", None, 0.25, decimal.Decimal("1.5"), Size.SMALL, NOON, None, hours, token, stock={"a": 1})
    assert str(row.price) == "1.50"


@pytest.mark.parametrize(
    ("name", "values", "reason"),
    [
        ("at", pa.array([1000, 1001], pa.timestamp("ns", "UTC")), "no nanoseconds"),
        ("at", pa.array([1000, 1001], pa.timestamp("ns")).dictionary_encode(), "no nanoseconds"),
        ("at", pa.array([0, 2**62], pa.timestamp("us")), "Python cannot hold it"),
        ("lasts", pa.array([1000, 1], pa.duration("ns")), "no nanoseconds"),
        ("lasts", pa.array([(0, 1, 0), (1, 0, 0)], pa.month_day_nano_interval()), "no fixed length"),
        ("day", pa.array([0, 1], pa.timestamp("s")), "it has a time"),
        ("day", pa.array([0, 1], pa.date64()), "whole number of days"),
        ("name", pa.array([0, 86400], pa.time32("s")), "not within"),
        ("tags", pa.array([[], [86400 * 10**9]], pa.list_(pa.time64("ns"))), "not within"),
        ("count", pa.array([1.0, 1.5]), "not a whole number"),
        ("count", pa.array([1.0, 2.0**53]), "lost digits"),
        ("count", pa.array([1.0, float("nan")]), "whole number"),
        ("ratio", pa.array([2**60, 2**60 + 1]), "cannot hold all its digits"),
        ("stock", pa.array([[("a", 1)], [("a", 1), ("a", 2)]], pa.map_(pa.string(), pa.int8())), "a duplicate key"),
        ("size", pa.array(["s", "m"]), "one of s, l"),
        ("name", pa.array([b"a", b"\xff"]), "utf-8"),
        ("id", pa.array([1, None]), "is not nullable"),
    ],
)
def test_a_value_that_does_not_fit_makes_its_row_bad(db, table, name, values, reason):
    report = load(db, table, pa.table({"id": [1, 2], name: values}), max_errors=1)
    assert (report.rows, [line for line, _ in report.errors]) == (1, [2])
    assert f"field {name!r}" in report.errors[0].reason
    assert reason in report.errors[0].reason


def test_nanoseconds_of_pandas_are_not_rounded(db, table):
    moments = pd.to_datetime(["2026-03-04 12:00:00.000001000", "2026-03-04 12:00:00.000001001"])
    for column in (moments, moments.astype(object)):
        report = load(
            db, table, pd.DataFrame({"id": [1, 2], "at": pd.Series(column, dtype=column.dtype)}), max_errors=1
        )
        assert [line for line, _ in report.errors] == [2]


@pytest.mark.parametrize("is_nested", [False, True])
def test_int96_times_neither_overflow_nor_lose_nanoseconds(db, table, tmp_path, is_nested):
    def load_int96(times):
        name, values = ("place", pa.StructArray.from_arrays([["a"] * len(times), times], ["city", "since"]))
        source = pa.table({"id": range(len(times)), **({name: values} if is_nested else {"at": times})})
        pq.write_table(source, tmp_path / "a.parquet", use_deprecated_int96_timestamps=True, store_schema=False)
        report = load(db, table, tmp_path / "a.parquet", max_errors=9)
        return report.errors, [row.place.since if is_nested else row.at for row in table.select().iter(db.snapshot())]

    errors, _ = load_int96(pa.array([1000, None, -1001, 2000, 2001], pa.timestamp("ns")))
    assert [(line, "no nanoseconds" in reason) for line, reason in errors] == [(3, True), (5, True)]
    far = [datetime.datetime.max, datetime.datetime.min] * 3
    assert load_int96(pa.array(far)) == ([], far)


def test_types_that_arrow_lacks_are_read_as_their_texts(loaded):
    query = f"""select {2**128 - 1}::uhugeint as id, '12:00:00+02'::timetz as name, 7::bignum as "count" """
    with duckdb.connect() as sql:
        assert loaded(sql.sql(query)) == [Row(2**128 - 1, "12:00:00+02", 7)]
    assert loaded(pl.DataFrame({"id": pl.Series([2**100], dtype=pl.Int128)}))[0] == Row(2**100)


def test_a_period_of_pandas_is_not_taken_for_its_number(db, table, tmp_path):
    frame = pd.DataFrame({"id": [1], "name": pd.period_range("2026-03", periods=1, freq="M")})
    frame.to_parquet(tmp_path / "a.parquet")
    # A process that has not imported pandas sees only the numbers, with a remark in their field.
    marked = pa.field("name", pa.int64(), metadata={"ARROW:extension:name": "pandas.period"})
    unregistered = _of_batches(pa.schema([marked]), lambda _: [(pa.record_batch({"name": [674]}), None)], "", None)
    assert "period" in next(unregistered.read([0]))[0][0].reason
    for source in (frame, tmp_path / "a.parquet"):
        assert "convert the periods" in stopped_load(db, table, source).errors[0].reason


def test_columns_are_checked_before_anything_is_written(db, table):
    with pytest.raises(InvalidArgument, match=r"needs the column 'id', but the columns are name$"):
        load(db, table, pa.table({"name": ["a"]}))
    with pytest.raises(InvalidArgument, match="the column 'id' twice"):
        load(db, table, pa.table([[1], [2]], names=["id", "id"]))
    with pytest.raises(IncompleteWrite, match="the source has 'x', which"):
        load(db, table, pa.table({"id": [1], "x": [1]}))
    assert table.select().all(db) == []


def test_a_stream_that_fails_or_is_used_up_is_not_a_complete_load(db, table):
    batch = pa.record_batch({"id": [1, 2]})

    def batches():
        yield batch
        raise OSError("the disk is gone")

    report = stopped_load(db, table, pa.RecordBatchReader.from_batches(batch.schema, batches()))
    assert (report.rows, report.is_complete) == (2, False)
    assert "the disk is gone" in str(report.error)
    with pytest.raises(InvalidArgument, match="split reads the rows twice"):
        load(db, table, pa.RecordBatchReader.from_batches(batch.schema, [batch]), split=2)


def test_parquet_is_recognized_resumed_and_checked(db, table, tmp_path):
    path, state = tmp_path / "rows.data", tmp_path / "state"
    pq.write_table(pa.table({"id": [1, 2, None, 4]}), path, row_group_size=1)
    assert stopped_load(db, table, path, checkpoint=state, max_bytes=1).acknowledged == 2
    report = load(db, table, path, checkpoint=state, max_errors=1)
    assert (report.skipped, report.rows, report.errors[0].line, report.done_bytes) == (2, 1, 3, report.size_bytes)
    (tmp_path / "cut.parquet").write_bytes(path.read_bytes()[:-9])
    with pytest.raises(InvalidArgument, match=r"the Parquet file .*cut.parquet cannot be read"):
        load(db, table, tmp_path / "cut.parquet")


def test_without_the_extra_the_error_names_the_format_and_the_extra(db, table, tmp_path, monkeypatch):
    pq.write_table(pa.table({"id": [1]}), tmp_path / "a.parquet")
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConfigError, match=r"Parquet files need .*pytikv\[arrow\]"):
        load(db, table, tmp_path / "a.parquet")


def test_a_duration_within_a_day_loads_as_a_time_of_day(db):
    cls = dataclasses.make_dataclass("Shop", [("id", int), ("opens", datetime.time)])
    table = Table("shop", cls, key="id")
    load(db, table, pa.table({"id": [1], "opens": [datetime.timedelta(hours=9, minutes=30)]}))
    assert table.get(db, 1).opens == datetime.time(9, 30)


def test_nanoseconds_become_microseconds_at_any_depth():
    nanos, micro = pa.duration("ns"), datetime.timedelta(microseconds=1)
    for kind, values, expected in [
        (pa.time64("ns"), [1000], [datetime.time(microsecond=1)]),
        (pa.map_(pa.string(), pa.list_(nanos)), [{"a": [1000]}], [{"a": [micro]}]),
        (pa.month_day_nano_interval(), [None, (0, 0, 10**9)], [None, datetime.timedelta(seconds=1)]),
        (pa.decimal128(38, 9), [None, 100, decimal.Decimal("1.50")], [None, *map(decimal.Decimal, ("100", "1.5"))]),
    ]:
        assert repr(arrow_values(pa.array(values, kind))) == repr(expected)
    assert "nanoseconds" in arrow_values(pa.array([(0, 0, 1)], pa.month_day_nano_interval()))[0].reason
    values = arrow_values(pa.array([1000] * 5 + [1] + [1000] * 5, nanos))
    assert [value == micro for value in values] == [True] * 5 + [False] + [True] * 5


def test_objects_of_pandas_and_numpy_become_those_of_python():
    micro = datetime.timedelta(microseconds=1)
    exact = [pd.Timedelta(1000), np.int8(1), np.array([1, 2]), np.timedelta64(1, "us"), np.array([1000], "m8[ns]")]
    too_fine = [pd.Timedelta(1), np.array([1000, 1], "m8[ns]")]
    with open_frame(pd.DataFrame({"a": pd.Series(exact + too_fine, dtype=object)})) as frame:
        (columns,) = frame.read([0])
    assert repr(columns[0][:5]) == repr([micro, 1, [1, 2], micro, [micro]])
    assert all("nanoseconds" in value.reason for value in columns[0][5:])


def test_an_empty_array_of_numpy_times_is_an_empty_list():
    with open_frame(pd.DataFrame({"a": [np.array([], "M8[us]"), None]})) as frame:
        assert list(frame.read([0])) == [{0: [[], None]}]


def test_each_named_level_of_an_index_is_a_column(loaded):
    frame = pd.DataFrame({"id": [1], "count": [2], "name": ["a"]}).set_index(["count", "id"])
    assert loaded(frame.set_index("name", drop=False, append=True)) == [Row(1, "a", 2)]


def test_a_text_in_a_frame_is_null_only_if_the_caller_says_so(loaded):
    frame = pa.table({"id": [1, 2], "other": ["NULL", "NA"]})
    assert [row.other for row in loaded(frame)] == ["NULL", "NA"]
    assert [row.other for row in loaded(frame, null="NA")] == ["NULL", None]
