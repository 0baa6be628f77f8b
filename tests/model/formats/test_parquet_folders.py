"""The names of folders are columns of the Parquet files in them."""

import dataclasses
import datetime
import decimal

import pyarrow as pa
import pytest
from pyarrow import parquet

from pytikv.errors import InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.model.formats.notes import notes_of
from tests.support.load_reports import stopped_load
from tests.support.windows import posix_only


@dataclasses.dataclass
class Sale:
    id: int
    country: str | None = "US"
    year: int = 0


@pytest.fixture
def sales():
    return Table("sale", Sale, key="id")


def rows_of(db, table):
    return table.select().all(db.snapshot())


def write(path, **columns):
    path.parent.mkdir(parents=True, exist_ok=True)
    parquet.write_table(pa.table(columns), path)
    return path


def by_pyarrow(data, folder, names):
    parquet.write_to_dataset(data, folder, partition_cols=names)


def by_polars(data, folder, names):
    import polars

    polars.from_arrow(data).write_parquet(folder, partition_by=names)


def by_duckdb(data, folder, names):
    import duckdb

    with duckdb.connect() as connection:
        connection.from_arrow(data).write_parquet(str(folder), partition_by=names)


@dataclasses.dataclass
class Event:
    id: int
    label: str | None
    count: int | None
    share: float
    price: decimal.Decimal
    is_open: bool
    day: datetime.date
    at: datetime.datetime


@pytest.mark.parametrize("writer", [by_pyarrow, by_polars, by_duckdb])
@posix_only("Windows forbids a folder whose name ends with a dot")
def test_values_of_every_type_come_back_from_nested_folders(db, tmp_path, writer):
    labels = ["007", "a/b=c", "50% + more", "%41", "Київ 😀", " x ", "_x", "..", "1.234", None]
    day, at = datetime.date(2026, 3, 4), datetime.datetime(2026, 3, 4, 9, 30, 15, 250)
    events = [
        Event(id, label, id - 3 or None, 1.234, decimal.Decimal("1.500"), id > 4, day, at)
        for id, label in enumerate(labels)
    ]
    data, table = pa.Table.from_pylist(list(map(dataclasses.asdict, events))), Table("event", Event, key="id")
    writer(data, tmp_path / "events", data.column_names[1:])
    report = load(db, table, tmp_path / "events")
    assert (report.errors, notes_of(report), report.is_complete) == ([], [], True)
    assert rows_of(db, table) == events
    assert report.done_bytes == report.size_bytes > 0


@pytest.mark.parametrize("part", ["year=2026", "year=2026/more", "year=2026/more/a.parquet"])
def test_a_part_gets_the_columns_of_its_path(db, sales, tmp_path, monkeypatch, part):
    write(tmp_path / "run=7/Country=NO/year=2026/more/a.parquet", id=[1])
    monkeypatch.chdir(tmp_path / "run=7/Country=NO")
    report = load(db, sales, part)
    assert rows_of(db, sales) == [Sale(1, "NO", 2026)]
    assert notes_of(report) == [
        "column 'Country' is 'NO' in all rows, from the name of their folder",
        "column 'year' is '2026' in all rows, from the name of their folder",
    ]


def test_the_key_may_be_in_the_names_alone(db, sales, tmp_path):
    write(tmp_path / "id=5/run=1/a", other=[0])
    assert "the source has 'other', 'run', which" in str(stopped_load(db, sales, tmp_path).error)
    assert notes_of(load(db, sales, tmp_path, drop_columns=["other", "run"])) == []
    assert rows_of(db, sales) == [Sale(5)]


def test_a_column_of_the_file_wins_and_a_difference_is_reported(db, sales, tmp_path):
    write(tmp_path / "year=01/a.parquet", id=[1], year=[1])
    write(tmp_path / "year=2/a.parquet", id=[2, 3, 4], year=[2, 3, 4])
    notes = notes_of(load(db, sales, tmp_path))
    assert [row.year for row in rows_of(db, sales)] == [1, 2, 3, 4]
    assert notes == [
        "column 'year' of year=2/a.parquet differs from the name of its folder: the value in the file is loaded"
    ]


def test_a_column_that_some_files_lack_is_reported(db, sales, tmp_path):
    write(tmp_path / "country=NO/a.parquet", year=[1], id=[1])
    write(tmp_path / "old.parquet", id=[2], year=[2])
    notes = notes_of(load(db, sales, tmp_path))
    assert rows_of(db, sales) == [Sale(1, "NO", 1), Sale(2, "US", 2)]
    assert notes == ["column 'country' gets its default in files that lack it, such as old.parquet"]


def test_markers_and_unfinished_files_are_skipped(db, sales, tmp_path):
    write(tmp_path / "country=/000000_0", id=[1])
    write(tmp_path / "_temporary/0/a.parquet", id=[2])
    for name in ("_SUCCESS", "_metadata", ".a.crc", "country=_$folder$"):
        (tmp_path / name).touch()
    assert notes_of(load(db, sales, tmp_path)) == []
    assert rows_of(db, sales) == [Sale(1, "")]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("z/rows.csv", r"rows\.csv is not a complete Parquet file"),
        ("_delta_log/0.json", "Delta Lake"),
        ("z/.hoodie/0.commit", "Hudi"),
        ("metadata/v1.metadata.json", "Iceberg"),
    ],
)
def test_a_folder_with_other_data_is_refused(db, sales, tmp_path, name, message):
    write(tmp_path / "a.parquet", id=[1])
    (tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name).write_text("id\n2\n")
    with pytest.raises(InvalidArgument, match=message):
        load(db, sales, tmp_path)


def test_an_empty_folder_a_loop_and_a_file_without_the_key_are_refused_at_once(db, sales, tmp_path):
    with pytest.raises(InvalidArgument, match="has no Parquet, CSV or JSON files"):
        load(db, sales, tmp_path)
    write(tmp_path / "a.parquet", id=[1])
    write(tmp_path / "b.parquet", year=[1])
    with pytest.raises(InvalidArgument, match=r"b\.parquet: table 'sale' needs the column 'id'"):
        load(db, sales, tmp_path, max_bytes=1)
    (tmp_path / "loop").symlink_to(tmp_path)
    with pytest.raises(InvalidArgument, match="twice"):
        load(db, sales, tmp_path)
    assert rows_of(db, sales) == []


def test_a_bad_row_names_its_file_and_a_load_resumes_only_in_the_same_files(db, sales, tmp_path):
    folder, state = tmp_path / "sales", tmp_path / "state"
    write(folder / "year=1/a.parquet", id=[1, 2])
    write(folder / "year=x/a.parquet", id=[3])
    write(folder / "year=y/country=%FF/year=3/a.parquet", id=[4])
    [(line, reason)] = stopped_load(db, sales, folder, checkpoint=state, max_bytes=1).errors
    assert (line, reason.split(": ")[0]) == (3, "row 1 of year=x/a.parquet")
    added = write(folder / "year=0/a.parquet", id=[0])
    with pytest.raises(InvalidArgument, match="belongs to an import of"):
        load(db, sales, folder, checkpoint=state)
    added.unlink()
    report = load(db, sales, folder, checkpoint=state, max_errors=2)
    assert (report.skipped, [line for line, _ in report.errors], report.is_complete) == (2, [3, 4], True)


def test_an_export_in_parts_loads_back(db, sales, tmp_path):
    sales.put(db, Sale(1, None, 5))
    export(db, sales, tmp_path, format="parquet")
    copy = Table("copy", Sale, key="id")
    assert load(db, copy, tmp_path).is_complete
    assert rows_of(db, copy) == [Sale(1, None, 5)]
