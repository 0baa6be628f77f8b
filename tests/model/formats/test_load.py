"""Loads records, mappings, CSV and JSON lines. Bad rows are reported, and a load can be resumed after a crash."""

import dataclasses
import gzip
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.errors import IncompleteWrite, InvalidArgument, Outcome
from pytikv.model import Sequence, Table
from pytikv.model.bulk import LoadReport, load
from pytikv.proto import metapb_pb2 as metapb
from tests.support.bulk_tables import Flight, flights, made, sharded
from tests.support.cases import each_value, only
from tests.support.load_reports import load_report, stopped_load
from tests.support.table_fixtures import every_driver

HEADER = "carrier,number,day,origin,ticket,delay,unknown\n"


def stored(driver: Any, table: Table[Any] = flights) -> list[Any]:
    return driver.rows(table.select().iter(driver.db.snapshot()))


def is_sound(db: Any) -> bool:
    return bool(flights.check(db).is_sound)


def test_records_are_loaded_with_their_indexes(driver: Any) -> None:
    rows = made(200)
    seen = []
    report = driver.do(
        load(driver.db, flights, rows, max_bytes=4000, on_progress=lambda report: seen.append(report.rows))
    )
    assert (report.rows, report.acknowledged, report.errors, report.is_complete) == (200, 200, [], True)
    assert len(seen) > 5
    assert seen == sorted(seen)
    key = lambda row: (row.carrier, row.number)  # noqa: E731
    assert stored(driver) == sorted(rows, key=key)
    assert driver.do(flights.by(driver.begin(), ticket="T000123")).number == 123
    assert driver.do(flights.check(driver.db)).is_sound
    assert driver.do(flights.check(driver.db)).entries == 600


@only("driver", "blocking")
def test_existing_rows_are_replaced_and_the_last_duplicate_is_kept(driver: Any) -> None:
    driver.do(load(driver.db, flights, made(60)))
    changed = [dataclasses.replace(row, origin="LHR") for row in made(60)]
    doubled = [*made(60), *changed]
    report = driver.do(load(driver.db, flights, doubled, max_bytes=2000, keep_last=True))
    assert report.is_complete
    assert {row.origin for row in stored(driver)} == {"LHR"}
    found = driver.do(flights.check(driver.db))
    assert (found.is_sound, found.rows, found.entries) == (True, 60, 180)


def test_rows_before_damaged_input_are_kept(driver: Any) -> None:
    def cut_short() -> Iterator[Any]:
        yield from made(300)
        raise InvalidArgument("the file is incomplete")

    with pytest.raises(IncompleteWrite) as caught:
        driver.do(load(driver.db, flights, cut_short(), max_bytes=10_000))
    report = caught.value.result
    assert str(report.error) == "the file is incomplete"
    assert (report.rows, report.acknowledged, report.is_complete) == (300, 300, False)


def test_the_columns_of_a_file_without_a_header_need_an_order(db, tmp_path):
    (tmp_path / "in.csv").write_text("X,1,2013-02-03,JFK,T1\n")
    with pytest.raises(pytikv.WrongType, match="a set has no order"):
        load(db, flights, tmp_path / "in.csv", columns={"carrier", "number", "day", "origin", "ticket"})


def test_mappings_are_converted_by_the_class(db: Any) -> None:
    rows = [{"carrier": "X", "number": 1, "day": "2013-02-03", "origin": "JFK", "ticket": "T1", "more": 5}]
    assert load(db, flights, rows, drop_columns=["more"]).rows == 1
    with db.begin() as txn:
        found = flights.get(txn, ("X", 1))
    assert found is not None
    assert found.day.isoformat() == "2013-02-03"
    report = stopped_load(
        db, flights, [{"carrier": "X", "number": "one", "day": "2013-02-03", "origin": "", "ticket": ""}]
    )
    assert report.errors[0].line == 1
    assert "number" in report.errors[0].reason


@only("driver", "asyncio")
def test_csv_and_json_lines(driver: Any, tmp_path: Path) -> None:
    csv = tmp_path / "rows.csv.gz"
    csv.write_bytes(gzip.compress((HEADER + "A,1,2013-01-01,JFK,T1,NA,x\nA,2,2013-01-02,EWR,T2,-1.5,y\n").encode()))
    report = driver.do(load(driver.db, flights, csv, null="NA", drop_columns=["unknown"]))
    assert (report.rows, report.is_complete) == (2, True)
    assert report.size_bytes == csv.stat().st_size
    assert [row.delay for row in stored(driver)] == [None, -1.5]
    lines = tmp_path / "rows.jsonl"
    record = {"carrier": "B", "number": 3, "day": "2013-01-03", "origin": "LGA", "ticket": "T3", "tags": ["x"]}
    lines.write_text(json.dumps(record) + "\n\n" + json.dumps({**record, "number": 4, "ticket": "T4"}) + "\n")
    assert driver.do(load(driver.db, flights, str(lines))).rows == 2
    assert [row.tags for row in stored(driver)] == [[], [], ["x"], ["x"]]


def test_bad_rows_are_reported_with_their_lines(db: Any, tmp_path: Path) -> None:
    path = tmp_path / "rows.csv"
    path.write_text(
        HEADER
        + "A,1,2013-01-01,JFK,T1,,\n"
        + "A,two,2013-01-01,JFK,T2,,\n"
        + "A,3,2013-01-01\n"
        + "A,4,2013-02-30,JFK,T4,,\n"
        + "A,5,2013-01-01,JFK,T1,,\n"
        + "A,6,2013-01-01,JFK,T6,,\n"
    )
    report = load(db, flights, path, max_errors=4, drop_columns=["unknown"])
    assert report.is_complete
    assert report.rows == 2
    assert [line for line, _ in report.errors] == [3, 4, 5, 6]
    for error, word in zip(
        report.errors,
        ("'number'", "3 fields, but the header has 7", "'day'", "unique index 'ticket'"),
        strict=True,
    ):
        assert word in error.reason
    assert is_sound(db)
    stopped = stopped_load(db, flights, path, max_errors=2, drop_columns=["unknown"])
    assert stopped.rows == 1
    assert stopped.acknowledged == 3
    assert len(stopped.errors) == 3


def test_columns_must_fit_the_class(db: Any, tmp_path: Path) -> None:
    path = tmp_path / "rows.csv"
    path.write_text("carrier,number\nA,1\n")
    with pytest.raises(InvalidArgument, match="needs the column 'day'"):
        load(db, flights, path)
    path.write_text("")
    with pytest.raises(InvalidArgument, match="empty"):
        load(db, flights, path)
    with pytest.raises(InvalidArgument, match="cannot tell the format"):
        load(db, flights, "rows.txt")
    with pytest.raises(FileNotFoundError):
        load(db, flights, tmp_path / "none.csv")
    with pytest.raises(InvalidArgument, match="an iterable"):
        load(db, flights, 5)  # type: ignore[call-overload]
    with pytest.raises(InvalidArgument, match="twice"):
        load(db, flights, iter([]), split=2)


class Killed(Exception):
    """The process is killed here."""


@each_value(pytest.mark.parametrize("after", [1, 3, 7]), every_driver)
def test_a_killed_load_is_resumed_from_its_checkpoint(driver: Any, tmp_path: Path, after: int) -> None:
    path, state = tmp_path / "rows.jsonl", tmp_path / "state"
    rows = made(400)
    path.write_text(
        "".join(json.dumps(dataclasses.asdict(row), default=lambda day: day.isoformat()) + "\n" for row in rows)
    )
    waves = 0

    def kill(report: Any) -> None:
        nonlocal waves
        waves += 1
        if waves == after:
            raise Killed

    options = {"checkpoint": state, "max_bytes": 6000, "concurrency": 2}
    with pytest.raises(Killed):
        driver.do(load(driver.db, flights, path, on_progress=kill, **options))
    assert state.is_file()
    with pytest.raises(InvalidArgument, match="belongs to an import of"):
        driver.do(load(driver.db, sharded, path, **options))
    report = driver.do(load(driver.db, flights, path, **options))
    assert report.is_complete
    assert 0 < report.skipped < 400
    assert report.rows + report.skipped == 400
    assert not state.exists()
    assert len(stored(driver)) == 400
    assert driver.do(flights.check(driver.db)).is_sound


def test_an_interrupted_source_keeps_the_acknowledged_rows(db: Any, tmp_path: Path) -> None:
    state = tmp_path / "state"

    def rows() -> Iterator[Flight]:
        yield from made(500)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        load(db, flights, rows(), checkpoint=state, max_bytes=20_000)
    acknowledged = len(flights.select().all(db.snapshot()))
    assert 0 < acknowledged < 500
    report = load(db, flights, made(500), checkpoint=state, max_bytes=20_000)
    assert (report.skipped, report.is_complete) == (acknowledged, True)


def test_memory_is_limited_to_one_wave(db: Any) -> None:
    taken = written = 0
    most = 0

    def rows() -> Iterator[Flight]:
        nonlocal taken, most
        for row in made(1500):
            taken += 1
            most = max(most, taken - written)
            yield row

    def note(report: Any) -> None:
        nonlocal written
        written = report.rows

    assert load(db, flights, rows(), max_bytes=50_000, on_progress=note).rows == 1500
    assert most < 400


def test_an_error_of_the_store_ends_the_load(db: Any, tmp_path: Path) -> None:
    load(db, flights, made(1))
    state = tmp_path / "state"
    with pytikv.deadline(0.000001):
        report = stopped_load(db, flights, made(10), checkpoint=state)
    assert isinstance(report.error, pytikv.DeadlineExceeded)
    assert (report.is_complete, report.rows, report.acknowledged, report.errors) == (False, 0, 0, [])
    assert load(db, flights, made(10), checkpoint=state).rows == 10


def test_a_source_may_use_the_same_client(db: Any) -> None:
    load(db, flights, made(100))
    rows = (dataclasses.replace(row, ticket=row.ticket + "x") for row in flights.select().iter(db.snapshot()))
    assert load(db, sharded, rows, max_bytes=2000).rows == 100


def test_protobuf_messages(db: Any, tmp_path: Path) -> None:
    stores = Table("store", metapb.Store, key="id", index=["address"])
    path = tmp_path / "stores.csv"
    path.write_text("id,address,state,labels,physically_destroyed\n7,a:1,Offline,,true\n8,b:1,0,,false\n")
    assert load(db, stores, path).rows == 2
    with db.begin() as txn:
        found = stores.get(txn, 7)
    assert found is not None
    assert (found.state, found.physically_destroyed) == (metapb.StoreState.Offline, True)


@pytest.mark.long(on_tikv=True)
def test_regions_are_split_before_the_load(new_place) -> None:
    with new_place("served v1", unsplit=True).connect() as db:
        before = len(pieces(db))
        assert load(db, flights, made(300), split=4, max_bytes=10_500).rows == 300
        assert len(pieces(db)) >= before + 12
        assert is_sound(db)


def pieces(db: Any) -> list[Any]:
    backend = db._core._backend

    async def found() -> list[Any]:
        encode = backend.codec.encode_key
        return list(await backend.pieces(encode(b"\x02"), encode(b"\x03"), backend.call()))

    return list(db._rt.run(found()))


@pytest.mark.parametrize("max_errors", [0, 1])
def test_a_row_that_is_too_large_is_a_bad_row(max_errors):
    rows = made(3)
    rows[1] = dataclasses.replace(rows[1], tags=["x" * 7_000_000])
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        report = load_report(db, flights, rows, max_errors=max_errors)
    [(line, reason)] = report.errors
    assert (line, "max_entry_bytes" in reason) == (2, True)
    assert (report.rows, report.error, report.is_complete) == (1 + max_errors, None, bool(max_errors))


@pytest.mark.parametrize("max_errors", [0, 1, 2])
def test_rows_that_the_table_refuses_count_as_errors(db, tmp_path, max_errors):
    rows = [dataclasses.replace(row, ticket=ticket) for row, ticket in zip(made(5), "aabbc", strict=True)]
    report = load_report(db, flights, rows, max_errors=max_errors, max_bytes=1, checkpoint=tmp_path / "state")
    assert [line for line, _ in report.errors] == [2, 4][: max_errors + 1]
    assert (report.rows, report.acknowledged) == (max_errors + 1, 2 * max_errors + 1)
    assert report.is_complete == (max_errors == 2) != (tmp_path / "state").exists()


def test_a_report_counts_duplicates_and_time(db):
    began, seen = time.monotonic(), []
    report = load(db, flights, made(2) * 2, keep_last=True, on_progress=lambda report: seen.append(report.seconds))
    assert 0 <= seen[0] <= report.seconds <= time.monotonic() - began
    assert (report.duplicates, report.skipped, report.done_bytes, report.size_bytes) == (2, 0, 0, None)
    assert report.notes == []
    assert (LoadReport(rows=6, seconds=2).rows_per_second, LoadReport(rows=6).rows_per_second) == (3, 0)


def test_a_load_that_fails_at_once_reports_no_progress(db):
    with pytikv.deadline(0.000001):
        report = stopped_load(db, flights, made(2))
    assert (report.rows, report.duplicates, report.error.outcome) == (0, 0, Outcome.NOT_APPLIED)


def test_a_source_that_fails_before_its_first_row_raises(db):
    def rows():
        raise InvalidArgument("unreadable")
        yield

    with pytest.raises(InvalidArgument, match="unreadable"):
        load(db, flights, rows())
    assert load(db, flights, [], split=1024).is_complete
    assert load(db, flights, []).is_complete


def test_wrong_arguments_of_a_load(db):
    for name, value in [("max_errors", -1), ("split", -1), ("split", 1025), ("max_bytes", 0)]:
        with pytest.raises(InvalidArgument, match=name):
            load(db, flights, [], **{name: value})
    with pytest.raises(InvalidArgument, match="must be a transaction client"):
        load(db.snapshot(), flights, [])
    with pytest.raises(InvalidArgument, match="decimal mark must be"):
        load(db, flights, "rows.csv", decimal="dot")
    with pytest.raises(InvalidArgument, match="not a workbook"):
        load(db, flights, "rows.csv", sheet="1")


@dataclasses.dataclass
class Price:
    id: int
    amount: float = 0


def test_rows_after_one_that_is_no_object_decide_the_form_and_are_loaded(db, tmp_path):
    table, path = Table("price", Price, key="id"), tmp_path / "rows.json"
    path.write_text('[{"id":1,"amount":"1.250"},\n5,\n{"id":2,"amount":"2,5"},{"id":"3","amount":1.250}]', "utf-16")
    report = load(db, table, path, max_errors=1, encoding="utf-16")
    assert (report.errors, report.notes) == ([(2, "not a JSON object")], [])
    assert [row.amount for row in table.select().iter(db)] == [1250, 2.5, 1.25]


def test_rows_after_a_broken_line_of_csv_decide_the_form(db, tmp_path):
    table, path = Table("price", Price, key="id"), tmp_path / "rows.csv"
    path.write_text("id;;amount\n1;;1.250\n1;2;3;4\n2;;2,5\n")
    assert load(db, table, path, max_errors=1).notes == []
    assert [row.amount for row in table.select().iter(db)] == [1250, 2.5]


def test_mappings_of_another_release(db):
    table = Table("price", Price, key="id", version=2, renamed={"cost": "amount"})
    rows = [
        {"id": 1, "cost": 5, "@version": 2},
        {"id": 2, "cost": 5, "amount": 5},
        {"id": 3, "cost": 5, "amount": 6},
        {"id": 4, "@version": 1},
        {"id": 5, "@version": "x"},
    ]
    assert [line for line, _ in load(db, table, rows, max_errors=3).errors] == [3, 4, 5]
    assert table.select().all(db) == [Price(1, 5), Price(2, 5)]


def test_a_source_that_the_split_has_used_up_is_refused(db):
    rows = iter(made(2))
    with pytest.raises(InvalidArgument, match="can be read only once"):
        load(db, flights, type("Once", (), {"__iter__": lambda self: rows})(), split=2)


def test_an_error_of_the_sequence_ends_the_load(db):
    cls = dataclasses.make_dataclass("Row", [("id", int | None, None)])
    with pytikv.deadline(0.000001):
        report = stopped_load(db, Table("row", cls, key="id", ids=Sequence("row")), [cls(1)])
    assert isinstance(report.error, pytikv.DeadlineExceeded)
    assert (report.is_complete, report.rows, report.duplicates, report.done_bytes) == (False, 0, 0, 0)


def test_a_load_counts_its_bytes_and_ends_at_its_first_bad_row(db, tmp_path):
    table, path = Table("price", Price, key="id"), tmp_path / "rows.csv"
    size = path.write_bytes(b"id,amount\n1,1\nx,2\n3,3\n")
    report = stopped_load(db, table, path)
    assert (report.rows, report.acknowledged, report.is_complete, report.notes) == (1, 1, False, [])
    report = load(db, table, path, max_errors=1)
    assert (report.rows, report.acknowledged, report.done_bytes, report.size_bytes) == (2, 3, size, size)


def test_a_load_is_not_complete_while_it_runs_or_if_its_last_wave_is_refused(db):
    table, seen = Table("price", Price, key="id", unique=["amount"]), []
    load(db, table, [Price(1, 5)], on_progress=lambda report: seen.append(report.is_complete))
    report = stopped_load(db, table, [Price(2, 5)])
    assert (seen, report.is_complete, report.acknowledged) == ([False], False, 0)


def test_the_last_good_row_of_a_key_is_kept(db):
    table = Table("price", Price, key="id", unique=["amount"])
    table.put(db, Price(1, 5))
    report = load(
        db,
        table,
        [Price(2, 1), Price(2, 2), Price(2, 5), Price(2, 5), "bad", Price(3, 3)],
        max_errors=3,
        keep_last=True,
    )
    assert ([line for line, _ in report.errors], report.rows, report.is_complete) == ([3, 4, 5], 2, True)
    assert table.select().all(db) == [Price(1, 5), Price(2, 2), Price(3, 3)]


def test_new_ids_are_mentioned_only_if_a_part_of_the_rows_got_them(db):
    cls = dataclasses.make_dataclass("Row", [("size", int), ("id", int | None, None)])
    table, good, bad = Table("row", cls, key="id", ids=Sequence("row")), cls(1), cls("x")
    for rows, is_mentioned in [([good], False), ([bad], False), ([good, bad], True)]:
        assert any("new ids" in note for note in load(db, table, rows, max_errors=1).notes) == is_mentioned


def test_a_resumed_load_skips_its_rows_and_reads_no_sample(db, tmp_path):
    class Rows(list):
        readings = 0

        def __iter__(self):
            self.readings += 1
            return super().__iter__()

    table, rows = Table("price", Price, key="id"), Rows([Price(1), Price(2), "bad", Price(3)])
    stopped_load(db, table, rows, split=2, checkpoint=tmp_path / "state")
    report = load(db, table, rows, split=2, checkpoint=tmp_path / "state", max_errors=1)
    assert (report.skipped, report.rows, report.acknowledged, rows.readings) == (2, 1, 4, 3)
