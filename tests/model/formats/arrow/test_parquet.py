"""An export as Parquet is complete or absent, and is loaded back equal."""

import itertools

import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, event, given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.errors import InvalidArgument
from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.arrow import parquet
from tests.support.bulk_tables import flights, made, sharded
from tests.support.cases import only
from tests.support.generated_classes import exposed, records
from tests.support.table_parts import inner_table

numbers = itertools.count()


@pytest.fixture(scope="module")
def shared_db(new_module_place):
    with pytikv.TransactionClient.connect(new_module_place().url) as client:
        yield client


def loosely(value):
    """Return an `exposed` value in which 2 and 2.0 are equal, since `int | float` is a column of floats."""
    if isinstance(value, dict):
        return {key: loosely(one) for key, one in value.items()}
    return list(map(loosely, value)) if isinstance(value, (list, tuple)) else float if value is int else value


@pytest.mark.long
@settings(max_examples=20, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_generated_records_come_back_equal(shared_db, tmp_path_factory, data):
    db, (cls, values, is_sure) = shared_db, data.draw(records(2))
    record, codec = data.draw(values), data.draw(st.sampled_from(["json", "msgpack"]))
    table, copy = (Table(f"t{next(numbers)}", cls, key="id", codec=codec) for _ in range(2))
    try:
        db.run(table.put, record)
    except RowError:
        return
    file, types = tmp_path_factory.mktemp("parquet") / f"{table.name}.parquet", {}
    while not file.exists():
        try:
            export(db, table, file, types=types)
        except RowError as error:
            text, name = str(error), error.field
        else:
            break
        if "does not fit the Arrow type" not in text:
            assert (is_sure, codec) == (False, "msgpack"), text
            return
        event("needs texts")
        assert name not in types
        types[name] = "string"
    report = load(db, copy, file)
    assert (report.errors, report.notes) == ([], []), pq.read_table(file)
    assert loosely(exposed(copy.get(db.snapshot(), 1))) == loosely(exposed(record)), pq.read_table(file)


@pytest.mark.long(on_tikv=True)
@only("driver", "blocking")
def test_parts_are_joined_in_row_groups_of_limited_size(driver, tmp_path, monkeypatch):
    monkeypatch.setattr(parquet, "_GROUP_BYTES", 2000)
    driver.do(load(driver.db, sharded, made(300)))
    report = driver.do(export(driver.db, sharded, tmp_path / "a.parquet"))
    assert (report.rows, report.parts, list(tmp_path.iterdir())) == (300, 4, report.files)
    assert pq.read_metadata(tmp_path / "a.parquet").num_row_groups > 3
    assert driver.do(load(driver.db, flights, tmp_path / "a.parquet")).rows == 300
    snapshot = driver.db.snapshot()
    assert driver.rows(flights.select().iter(snapshot)) == driver.rows(sharded.select().iter(snapshot))


def test_a_directory_gets_one_file_for_each_part(db, tmp_path):
    load(db, sharded, made(2))
    report = export(db, sharded, tmp_path, format="parquet")
    assert [file.name for file in report.files] == [f"0000{number}.parquet" for number in range(4)]
    assert sorted(pq.read_table(tmp_path)["number"].to_pylist()) == [0, 1]


def test_an_interrupted_export_leaves_the_old_file_and_resumes(db, tmp_path):
    load(db, sharded, made(100))
    target = tmp_path / "a.parquet"
    target.write_bytes(b"old")

    def fail(report):
        if report.done_parts == 2:
            raise OSError("no space left")

    with pytest.raises(OSError, match="no space left"):
        export(db, sharded, target, concurrency=1, on_progress=fail)
    assert target.read_bytes() == b"old"
    assert len(list(tmp_path.glob(".a.parquet.export/*/*parquet*"))) == 2
    load(db, sharded, made(10, start=100))
    with pytest.raises(InvalidArgument, match="unfinished export of other data"):
        export(db, sharded, target, types={"number": "int32"})
    assert export(db, sharded, target).rows == pq.read_metadata(target).num_rows == 100


def test_an_empty_table_has_its_schema(db, tmp_path):
    export(db, flights, tmp_path / "a.parquet")
    assert pq.read_schema(tmp_path / "a.parquet") == flights.select().arrow(db.snapshot()).schema
    assert load(db, flights, tmp_path / "a.parquet").is_complete


@pytest.mark.parametrize(
    ("name", "options", "text"),
    [
        ("a.parquet.gz", {}, "cannot be written to"),
        ("-", {"format": "parquet"}, "cannot be written to standard output"),
        ("a.xlsx", {}, "must be csv, jsonl or parquet"),
        ("a.csv", {"types": {"delay": "string"}}, "only Parquet files store column types"),
    ],
)
def test_targets_that_cannot_be_written(db, tmp_path, monkeypatch, name, options, text):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidArgument, match=text):
        export(db, flights, name, **options)


def test_a_row_group_ends_when_it_is_full_and_a_damaged_part_is_not_joined(db, tmp_path, monkeypatch):
    load(db, flights, made(2))
    (part,) = export(db, flights, tmp_path / "part.parquet").files
    files, joined = parquet.ParquetFileWriter(inner_table(flights), None), tmp_path / "joined.parquet"
    size = pq.read_table(part).nbytes
    for limit, expected in [(2 * size, [4, 4, 2]), (2 * size + 1, [6, 4])]:
        monkeypatch.setattr(parquet, "_GROUP_BYTES", limit)
        with joined.open("wb") as out:
            files.join([part] * 5, out)
        assert [group["num_rows"] for group in pq.read_metadata(joined).to_dict()["row_groups"]] == expected
    part.write_bytes(part.read_bytes().replace(b"T0", b"X0"))
    with joined.open("wb") as out, pytest.raises(OSError, match="checksum"):
        files.join([part, part], out)
