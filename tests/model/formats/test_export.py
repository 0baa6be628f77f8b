"""Exports use one snapshot and can be resumed. Other processes can read parts."""

import csv
import dataclasses
import gzip
import json
import multiprocessing
import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.errors import InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.regions import TablePart, regions, scan_part
from tests.support.bulk_tables import flights, made, sharded
from tests.support.model_drivers import DRIVERS


@pytest.fixture
def remote(server_url: str) -> Iterator[Any]:
    """A client of a server whose table of flights has several regions."""
    with pytikv.TransactionClient.connect(server_url) as db:
        load(db, flights, made(200), split=5)
        yield db


def numbers(lines: bytes) -> list[int]:
    return [json.loads(line)["number"] for line in lines.splitlines()]


BY_KEY = [*range(0, 200, 2), *range(1, 200, 2)]


def test_json_lines_round_trip(driver: Any, tmp_path: Path) -> None:
    driver.do(load(driver.db, flights, made(200)))
    target = tmp_path / "out.jsonl"
    report = driver.do(export(driver.db, flights, target))
    assert (report.rows, report.files) == (200, [target])
    assert numbers(target.read_bytes()) == BY_KEY
    assert list(tmp_path.iterdir()) == [target]
    other = Table("copy", flights.cls, key=("carrier", "number"))
    assert driver.do(load(driver.db, other, target)).rows == 200
    snapshot = driver.db.snapshot()
    assert driver.rows(other.select().iter(snapshot)) == driver.rows(flights.select().iter(snapshot))


def test_csv_round_trip(db: Any, tmp_path: Path) -> None:
    load(db, flights, made(100))
    target = tmp_path / "out.csv.gz"
    export(db, flights, target, null="NA")
    rows = list(csv.DictReader(gzip.decompress(target.read_bytes()).decode().splitlines()))
    assert len(rows) == 100
    assert rows[0]["delay"] == "NA"
    assert json.loads(rows[0]["tags"]) == ["a", "b,c"]
    other = Table("copy-of-csv", flights.cls, key=("carrier", "number"))
    assert load(db, other, target, null="NA").is_complete
    assert other.select().all(db.snapshot()) == flights.select().all(db.snapshot())


def test_standard_output(db: Any, capfdbinary: Any) -> None:
    load(db, flights, made(10))
    assert export(db, flights, "-").rows == 10
    assert len(numbers(capfdbinary.readouterr().out)) == 10


@pytest.mark.long(on_tikv=True)
def test_many_regions_give_one_ordered_file_of_one_snapshot(remote: Any, tmp_path: Path) -> None:
    ts = remote.current_timestamp()
    with remote.begin() as txn:
        flights.delete(txn, ("AX", 0))
    target = tmp_path / "out.jsonl"
    report = export(remote, flights, target, ts=ts)
    assert report.parts >= 5
    assert numbers(target.read_bytes()) == BY_KEY
    assert len(numbers(Path(export(remote, flights, target).files[0]).read_bytes())) == 199


@pytest.mark.long(on_tikv=True)
def test_several_files(remote: Any, tmp_path: Path) -> None:
    report = export(remote, flights, tmp_path, format="csv")
    assert len(report.files) == report.parts >= 5
    found = [int(row["number"]) for path in report.files for row in csv.DictReader(path.read_text().splitlines())]
    assert found == BY_KEY


@pytest.mark.long(on_tikv=True)
def test_a_killed_export_is_resumed(remote: Any, tmp_path: Path) -> None:
    target = tmp_path / "out.jsonl"
    told = 0

    class Killed(Exception):
        pass

    def kill(report: Any) -> None:
        nonlocal told
        told += 1
        if report.done_parts == 2:
            raise Killed

    with pytest.raises(Killed):
        export(remote, flights, target, concurrency=1, on_progress=kill)
    assert not target.exists()
    with remote.begin() as txn:  # after the export's timestamp, so it is not exported
        flights.delete(txn, ("AX", 0))
    with pytest.raises(InvalidArgument, match="unfinished export of other data"):
        export(remote, sharded, target)
    finished = []
    report = export(remote, flights, target, on_progress=lambda report: finished.append(report.done_parts))
    assert finished == list(range(3, report.parts + 1))
    assert report.rows == 200
    assert numbers(target.read_bytes()) == BY_KEY


@pytest.mark.long(on_tikv=True)
def test_an_export_is_not_resumed_from_another_store(remote: Any, db: Any, tmp_path: Path) -> None:
    with pytest.raises(ZeroDivisionError):
        export(remote, flights, tmp_path / "out.jsonl", on_progress=lambda report: 1 / 0)
    with pytest.raises(InvalidArgument, match="unfinished export of other data"):
        export(db, flights, tmp_path / "out.jsonl")


@pytest.mark.long(on_tikv=True)
def test_parts_contain_every_row_once(remote: Any) -> None:
    load(remote, sharded, made(40))
    for table, count in ((flights, 200), (sharded, 40)):
        parts = regions(remote, table)
        assert len({part.ts for part in parts}) == 1
        assert pickle.loads(pickle.dumps(parts)) == parts
        found = [row.number for part in parts for row in scan_part(remote, table, part)]
        assert sorted(found) == list(range(count))
    with pytest.raises(InvalidArgument, match="whose declaration differs"):
        next(scan_part(remote, flights, parts[0]))
    part = regions(remote, flights)[0]
    assert all(row.delay for row in scan_part(remote, flights, part, where=lambda row: bool(row.delay)))


def read_parts(url: str, parts: list[TablePart]) -> list[int]:
    with pytikv.TransactionClient.connect(url) as db:
        return [row.number for part in parts for row in scan_part(db, flights, part)]


@pytest.mark.long
def test_processes_read_in_parallel_at_one_timestamp(remote: Any, server_url: str) -> None:
    parts = regions(remote, flights)
    assert len(parts) >= 5
    with remote.begin() as txn:
        flights.delete_many(txn, [("AX", n) for n in range(0, 100, 2)])
    with multiprocessing.get_context("spawn").Pool(2) as pool:
        found = pool.starmap(read_parts, [(server_url, parts[at::2]) for at in range(2)])
    assert all(found)
    assert sorted(number for one in found for number in one) == list(range(200))


@pytest.mark.long(on_tikv=True)
def test_parts_with_asyncio(remote: Any, server_url: str) -> None:
    driver = DRIVERS["asyncio"](server_url)
    parts = driver.do(regions(driver.db, flights))
    found = [row.number for part in parts for row in driver.rows(scan_part(driver.db, flights, part))]
    driver.close()
    assert sorted(found) == list(range(200))


@pytest.mark.parametrize("options", [{"delimiter": ";"}, {"null": "NA"}])
def test_an_export_is_not_resumed_in_another_form(db, tmp_path, options):
    load(db, flights, made(10))
    with pytest.raises(ZeroDivisionError):
        export(db, flights, tmp_path / "out.csv", on_progress=lambda report: 1 / 0)
    with pytest.raises(InvalidArgument, match="unfinished export of other data"):
        export(db, flights, tmp_path / "out.csv", **options)


def test_a_folder_never_has_parts_of_two_exports(db, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    load(db, flights, made(10))
    surplus = tmp_path / "00999.csv"
    surplus.touch()
    with pytest.raises(InvalidArgument, match=r"00999\.csv"):
        export(db, flights, ".", format="csv")
    assert list(tmp_path.iterdir()) == [surplus]
    surplus.unlink()
    for _ in range(2):
        assert export(db, flights, ".", format="csv").files == sorted(Path().iterdir())


@pytest.mark.parametrize("null", [",", '"', "a\nb"])
def test_a_null_that_would_need_quotes_is_refused(db, tmp_path, null):
    with pytest.raises(InvalidArgument, match="null marker"):
        export(db, flights, tmp_path / "out.csv", null=null)


def test_wrong_arguments_of_an_export(db, tmp_path):
    for options, words in [
        ({"concurrency": 0}, "concurrency"),
        ({"concurrency": 65}, "concurrency"),
        ({"types": {"number": "int8"}}, "only Parquet"),
    ]:
        with pytest.raises(InvalidArgument, match=words):
            export(db, flights, tmp_path / "out.jsonl", **options)
    assert export(db, flights, tmp_path / "out.jsonl", concurrency=64).rows == 0


def test_the_report_of_standard_output(db, capfdbinary):
    load(db, flights, [dataclasses.replace(row, origin="=1") for row in made(2)])
    ts = db.current_timestamp()
    load(db, flights, made(3))
    report = export(db, flights, "-", format="csv", ts=ts)
    assert (report.ts, report.rows, report.formulas, report.done_parts) == (ts, 2, 2, report.parts)
    assert len(capfdbinary.readouterr().out.splitlines()) == 3


def test_a_resumed_export_counts_the_rows_and_formulas_of_both_runs(db, tmp_path):
    load(db, sharded, [dataclasses.replace(row, origin="=1") for row in made(30)])
    target = tmp_path / "out.csv"
    with pytest.raises(ZeroDivisionError):
        export(db, sharded, target, concurrency=1, on_progress=lambda report: report.done_parts and 1 / 0)
    with pytest.raises(InvalidArgument, match="unfinished export of other data"):
        export(db, sharded, target, ts=db.current_timestamp())
    report = export(db, sharded, target)
    assert (report.rows, report.formulas, report.done_parts) == (30, 30, report.parts)


def test_a_working_directory_may_be_empty_but_its_manifest_must_be_valid(db, tmp_path):
    manifest = tmp_path / ".out.csv.export" / "manifest.json"
    manifest.parent.mkdir()
    for text in ("{", "{}", "[]"):
        manifest.write_text(text)
        with pytest.raises(InvalidArgument, match="not a valid export manifest"):
            export(db, flights, tmp_path / "out.csv")
    manifest.unlink()
    assert export(db, flights, tmp_path / "out.csv").formulas == 0


def test_the_first_part_after_those_of_an_export_is_a_surplus_one(db, tmp_path):
    parts = export(db, flights, tmp_path, format="csv").parts
    (tmp_path / f"{parts:05}.csv").touch()
    with pytest.raises(InvalidArgument, match="part of an earlier export"):
        export(db, flights, tmp_path, format="csv")


@pytest.mark.parametrize("is_first_release", [False, True])
@pytest.mark.parametrize("name", ["out.csv", "out"])
def test_an_export_of_an_earlier_version_is_resumed(db, tmp_path, is_first_release, name):
    load(db, sharded, made(20))
    (tmp_path / "out").mkdir()
    whole = export(db, sharded, tmp_path / "out", format="csv")
    header, *lines = whole.files[1].read_text().splitlines(keepends=True)
    expected = [path.read_text().removeprefix(header) for path in whole.files]
    parts = regions(db, sharded, ts=whole.ts)
    state = {"table": sharded.name, "fingerprint": parts[0].fingerprint, "format": "csv", "ts": whole.ts}
    state |= {"parts": [[one.head.hex(), one.start.hex(), one.end.hex()] for one in parts], "rows": {1: len(lines)}}
    if not is_first_release:
        state |= {"store": f"{db.cluster_id}/{db.config.keyspace or ''}", "formulas": 3}
    work = tmp_path / f".{name}.export"
    work.mkdir()
    (work / "manifest.json").write_text(json.dumps(state))
    # The mark shows that the finished part is not read again.
    expected[1] = "mark" + expected[1]
    (work / "00001.csv").write_text(expected[1])
    load(db, sharded, made(30))

    report = export(db, sharded, tmp_path / name, format="csv", spreadsheet=False)
    assert (report.rows, report.formulas, report.ts) == (20, 0 if is_first_release else 3, whole.ts)
    assert "".join(path.read_text().removeprefix(header) for path in report.files) == "".join(expected)
    assert not work.exists()


def test_parts_can_be_the_keys_of_a_dict(db):
    parts = regions(db, sharded)
    assert set(parts) == set(regions(db, sharded, ts=parts[0].ts))
