"""`Select.arrow` returns what `iter` does, as a stream that can be read again, in any thread, or not to its end."""

import concurrent.futures
import dataclasses
import gc
import subprocess
import sys
import types
import weakref

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import pytikv
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import ConfigError, InvalidArgument, WrongType
from pytikv.model import Desc, RowError, Table
from pytikv.model.bulk import load
from pytikv.model.formats.arrow import rows
from pytikv.model.regions import arrow_part, regions
from tests.support.bulk_tables import flights, made, sharded

QUERIES = [
    lambda t: t.select(),
    lambda t: t.select().only("ticket", "delay"),
    lambda t: t.select(origin="JFK").only("number").order_by(Desc("number")).limit(7),
    lambda t: t.select(t.c.origin != "JFK").allow_scan(),
    lambda t: t.select(t.c.number >= 10, t.c.number < 50, carrier="AX").reverse(),
    lambda t: t.select(lambda flight: flight.delay is None).allow_scan().only("tags"),
    lambda t: t.select().limit(40),
    lambda t: t.select(carrier="none"),
]


def as_dicts(rows):
    return [row if isinstance(row, dict) else dataclasses.asdict(row) for row in rows]


@pytest.mark.long(on_tikv=True)
def test_the_rows_are_those_of_the_query(driver):
    driver.do(load(driver.db, flights, made(200)))
    driver.do(load(driver.db, sharded, made(200)))
    snapshot = driver.db.snapshot()
    for query in [*(query_of(flights) for query_of in QUERIES), sharded.select()]:
        source, wanted = query.arrow(snapshot), as_dicts(driver.rows(query.iter(snapshot)))
        assert driver.do(source.read_all()).to_pylist() == wanted, query
        assert [row for batch in driver.rows(source.batches()) for row in batch.to_pylist()] == wanted


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("limit", [None, 3999])
def test_the_small_pages_of_shards_are_joined_up_to_a_size(db, monkeypatch, limit):
    table = Table("row", dataclasses.make_dataclass("Row", [("id", int)]), key="id", shards=2)
    load(db, table, map(table.cls, range(4000)))
    source = table.select().limit(limit).arrow(db.snapshot())
    found = [batch["id"].to_pylist() for batch in source.batches()]
    assert [number for batch in found for number in batch] == list(range(4000))[:limit]
    assert len(found[0]) <= 512 < max(map(len, found))
    monkeypatch.setattr("pytikv.model.formats.arrow.batches._BATCH_BYTES", 100)
    assert max(map(len, source.batches())) <= 1024 < max(map(len, found))


@pytest.mark.long(on_tikv=True)
def test_pandas_polars_and_duckdb_read_the_same_timestamp(db):
    load(db, flights, made(100))
    source = flights.select().arrow(db.snapshot())
    load(db, flights, made(100, start=100))
    assert pa.table(source).num_rows == len(pd.DataFrame.from_arrow(source)) == len(pl.DataFrame(source)) == 100
    with duckdb.connect() as sql:
        joined = "select count(*), sum(a.number) from source a join source b using (ticket)"
        assert sql.sql(joined).fetchall() == [(100, sum(range(100)))]


def test_nothing_is_read_before_the_first_batch(db, monkeypatch):
    load(db, flights, made(3))
    scans, scan = [], AsyncSnapshot._pages
    monkeypatch.setattr(AsyncSnapshot, "_pages", lambda *arguments: scans.append(1) or scan(*arguments))
    source = flights.select().only("number").arrow(db.snapshot())
    reader = pa.RecordBatchReader.from_stream(source)
    assert pa.schema(source) == reader.schema == pa.schema([pa.field("number", pa.int64(), nullable=False)])
    assert not scans
    assert reader.read_all().num_rows == 3
    assert scans


def test_a_requested_schema_must_have_the_same_columns(db):
    source = flights.select().only("number").arrow(db.snapshot())
    assert pa.RecordBatchReader.from_stream(source, schema=pa.schema({"number": pa.int8()})).schema == source.schema
    with pytest.raises(InvalidArgument, match="the stream has the columns"):
        pa.RecordBatchReader.from_stream(source, schema=pa.schema({"other": pa.int64()}))


@pytest.mark.long(on_tikv=True)
def test_threads_may_take_turns_and_drop_a_stream(server_url):
    with pytikv.TransactionClient.connect(server_url) as db:
        load(db, flights, made(450), split=3)
        source = flights.select().arrow(db.snapshot())
        wanted = pa.table(source)

        def in_new_thread(function):
            with concurrent.futures.ThreadPoolExecutor(1) as pool:
                return pool.submit(function).result()

        reader, batches = pa.RecordBatchReader.from_stream(source), []
        while batch := in_new_thread(lambda: next(reader, None)):
            batches.append(batch)
        assert len(batches) > 2
        assert pa.Table.from_batches(batches) == wanted

        dropped = [pa.RecordBatchReader.from_stream(source)]
        assert next(dropped[0]).num_rows + next(dropped[0]).num_rows < 450
        in_new_thread(dropped.clear)
        gc.collect(0)
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            assert list(pool.map(pa.table, [source] * 3)) == [wanted] * 3

        parts = regions(db, flights)
        assert len(parts) > 1
        assert pa.concat_tables(pa.table(arrow_part(db, flights, part)) for part in parts) == wanted


def test_a_stream_that_has_failed_does_not_look_complete(db):
    load(db, flights, made(3))
    reader = pa.RecordBatchReader.from_stream(flights.select(lambda _: 1 / 0).allow_scan().arrow(db.snapshot()))
    for _ in range(2):
        with pytest.raises(pa.ArrowException, match="division by zero"):
            reader.read_all()


READING_AT_EXIT = """
import dataclasses, pyarrow as pa, pyarrow.dataset, pytikv
from pytikv.model import Table

db = pytikv.TransactionClient.connect("embedded://:memory:")
table = Table("row", dataclasses.make_dataclass("Row", [("id", int)]), key="id")
db.run(table.put_many, list(map(table.cls, range(1000))))
slow = table.select(lambda row: row.id < 32 or sum(range(20_000))).allow_scan().arrow(db.snapshot())
reader = pyarrow.dataset.Scanner.from_batches(pa.RecordBatchReader.from_stream(slow)).to_reader()
reader.read_next_batch()
"""


@pytest.mark.long
@pytest.mark.process
def test_a_program_exits_while_a_library_reads_ahead_in_its_own_thread():
    done = subprocess.run([sys.executable, "-c", READING_AT_EXIT], capture_output=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


SHARING_ONE_THREAD = """
import dataclasses, os, pyarrow as pa, pyarrow.compute as pc, pyarrow.dataset, pytikv, warnings
from pytikv.model import Table

def count():
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        db.run(table.put_many, [table.cls(number, "x" * 50_000) for number in range(100)])
        streams[:] = [table.select().arrow(db.snapshot())]
        scanned = pyarrow.dataset.Scanner.from_batches(pa.RecordBatchReader.from_stream(streams[0])).to_table()
        call = pc.Expression._call("rows", [pc.field("x")])
        in_pool = pyarrow.dataset.dataset(pa.table({"x": [1]})).to_table({"n": call})
        assert in_pool["n"].to_pylist() == [scanned.num_rows]
        return streams[0].read_all().num_rows

def rows(context, x):
    return pa.array([streams[0].read_all().num_rows])

streams = []
pc.register_scalar_function(rows, "rows", {"summary": "", "description": ""}, {"x": pa.int64()}, pa.int64())
pa.set_cpu_count(1)
table = Table("row", dataclasses.make_dataclass("Row", [("id", int), ("text", str)]), key="id")
assert count() == 100
warnings.simplefilter("ignore", DeprecationWarning)
if not os.fork():
    os._exit(count() != 100)
assert os.wait()[1] == 0
"""


@pytest.mark.long
@pytest.mark.process
def test_a_stream_can_be_read_inside_and_outside_of_pyarrows_only_thread_also_after_a_fork():
    subprocess.run([sys.executable, "-c", SHARING_ONE_THREAD], timeout=60, check=True)


def test_a_part_takes_fields_and_a_function(driver):
    driver.do(load(driver.db, flights, made(10)))
    (part,) = driver.do(regions(driver.db, flights))
    source = arrow_part(driver.db, flights, part, fields=["number"], where=lambda flight: flight.delay is None)
    assert driver.do(source.read_all()).to_pydict() == {"number": [0, 5]}
    with pytest.raises(InvalidArgument, match="was made for table 'flight'"):
        arrow_part(driver.db, sharded, part)


def test_a_stream_can_be_loaded_with_the_same_client(db):
    load(db, flights, made(100))
    assert load(db, sharded, flights.select().arrow(db.snapshot())).rows == 100
    assert sharded.select().all(db.snapshot()) == flights.select().all(db.snapshot())


def test_only_a_snapshot_with_one_timestamp_is_accepted(driver):
    txn = driver.begin()
    with pytest.raises(WrongType, match=r"db.snapshot\(txn.start_ts\)"):
        flights.select().arrow(txn)
    driver.do(txn.rollback())
    for snapshot in (driver.db.snapshot(isolation="RC"), driver.db.snapshot(2**64 - 1)):
        with pytest.raises(InvalidArgument, match="one timestamp"):
            flights.select().arrow(snapshot)


@pytest.mark.parametrize("driver", ["asyncio"], indirect=True)
def test_an_asyncio_snapshot_says_how_to_read_it(driver):
    with pytest.raises(WrongType, match="read_all"):
        pa.table(flights.select().arrow(driver.db.snapshot()))


def test_bad_arguments_are_refused_at_once(db, monkeypatch):
    with pytest.raises(RowError, match="has no field 'nope'"):
        flights.select().only("nope").arrow(db.snapshot())
    for options, error, text in [
        ({"types": {"nope": "string"}}, RowError, "has no field 'nope'"),
        ({"types": {"delay": "float32"}}, RowError, "would change its values"),
        ({"types": {"delay": "real"}}, RowError, "cannot have the type 'real'"),
        ({"types": ["delay"]}, WrongType, "must be a dict"),
    ]:
        with pytest.raises(error, match=text):
            flights.select().arrow(db.snapshot(), **options)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConfigError, match=r"pytikv\[arrow\]"):
        flights.select().arrow(db.snapshot())


@pytest.mark.long
@pytest.mark.process
def test_the_libraries_are_imported_only_when_they_are_used():
    code = (
        "import sys, pytikv.model.bulk, pytikv.model.export, pytikv.model.regions, pytikv.tools.cli.transfer\n"
        "assert not {'pyarrow', 'pandas', 'python_calamine'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def test_a_list_within_fields_is_refused(db):
    (part,) = regions(db, flights)
    for read in (
        lambda fields: arrow_part(db, flights, part, fields=fields),
        lambda fields: flights.select().only(*fields).iter(db),
        lambda fields: flights.get(db, ("AX", 0), fields=fields),
    ):
        with pytest.raises(RowError, match=r"has no field \['number'\]; it has carrier"):
            read([["number"]])


def test_the_exit_stops_unfinished_streams_also_within_a_batch(monkeypatch):
    pauses = []
    monkeypatch.setattr(rows, "_unfinished", weakref.WeakValueDictionary())
    monkeypatch.setattr(rows, "_STOP_S", 0)
    monkeypatch.setattr(rows, "time", types.SimpleNamespace(sleep=pauses.append))
    monkeypatch.setattr(rows, "monotonic", lambda: 0)
    finished = rows.ExportedBatches(iter([1]))
    assert list(finished) == [1]
    rows._stop_streams()
    assert not pauses

    def exiting():
        rows._stop_streams()
        yield 1

    for stream in (rows.ExportedBatches(exiting()), rows.ExportedBatches(iter([1]))):
        with pytest.raises(pytikv.TikvError, match="the process is exiting"):
            next(stream)
    assert (len(pauses), list(finished)) == (1, [])


def test_a_stream_shows_its_columns(db):
    assert repr(flights.select().only("number", "origin").arrow(db)) == "<ArrowRows number: int64, origin: string>"


def test_a_limit_counts_across_batches_and_leaves_none_empty(db):
    for codec in ("json", "msgpack"):
        table = Table(codec, dataclasses.make_dataclass("Row", [("id", int)]), key="id", codec=codec)
        table.put_many(db, map(table.cls, range(40)))
        for limit, sizes in [(0, []), (1, [1]), (32, [32]), (33, [32, 1]), (41, [32, 8])]:
            assert list(map(len, table.select().limit(limit).arrow(db).batches())) == sizes
