"""Metrics, spans and log lines of table operations."""

import asyncio
import dataclasses
import inspect
import logging

import pyarrow
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import CollectorRegistry

import pytikv
from pytikv.model import RowExists, Table
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.observe import metrics, slow_log, tracing
from pytikv.observe.log_lines import FACTS
from pytikv.observe.metrics.sink import MAX_TABLES, OTHER_TABLES
from pytikv.observe.slow_log import RateLimit
from pytikv.observe.telemetry import Telemetry
from tests.support.scraping import counts, samples
from tests.support.serving import Serving

URL = "embedded://:memory:"


@dataclasses.dataclass
class Sale:
    id: int
    shop: int
    state: str


sales = Table("observed_sale", Sale, key="id", index=["shop"])
SALES = [Sale(at, at % 2, "paid" if at < 190 else "new") for at in range(200)]
OPEN = sales.select(sales.c.state != "paid", shop=1)

IN_TRANSACTION = {
    "get": ([1], {}),
    "get_many": ([[1]], {}),
    "get_for_update": ([1], {}),
    "get_many_for_update": ([[1]], {}),
    "exists": ([1], {}),
    "by": ([], {"id": 1}),
    "by_for_update": ([], {"id": 1}),
    "put": ([SALES[0]], {}),
    "put_many": ([SALES[:1]], {}),
    "insert": ([Sale(-1, 0, "")], {}),
    "insert_many": ([[Sale(-2, 0, "")]], {}),
    "update": ([1], {"state": "x"}),
    "update_many": ([{1: {"state": "y"}}], {}),
    "upsert": ([SALES[0]], {}),
    "upsert_many": ([SALES[:2]], {}),
    "delete": ([1], {}),
    "delete_many": ([[2]], {}),
}
READS_OF_SELECT = {
    "query": lambda txn: next(OPEN.iter(txn)),
    "first": OPEN.first,
    "count": OPEN.count,
    "page": sales.select().limit(2).page,
    "explain": OPEN.explain,
}
JOBS_OF_SELECT = {
    "backfill": lambda db: sales.select(id=1).backfill(db, lambda _: {"state": "moved"}),
    "delete_in_steps": sales.select(id=1).delete_in_steps,
}
WITH_CLIENT = {
    "build_index": (["shop"], {}),
    "check": ([], {}),
    "index_states": ([], {}),
    "index_report": ([], {}),
    "truncate": ([], {}),
    "drop_index": (["gone"], {}),
}


@pytest.fixture
def db():
    with pytikv.TransactionClient.connect(URL) as client:
        client.run(sales.put_many, SALES)
        yield client


@pytest.fixture
def registry():
    registry = CollectorRegistry()
    metrics.install(registry)
    yield registry
    metrics.uninstall(registry)


@pytest.fixture
def slow_lines(caplog, monkeypatch):
    monkeypatch.setattr(slow_log._sink, "_limit", RateLimit(10_000))
    return lambda: [record for record in caplog.records if record.name == "pytikv.slow"]


def test_the_tests_know_every_method_of_a_table():
    methods = {name for name, _ in inspect.getmembers(Table, inspect.isfunction) if not name.startswith("_")}
    assert methods - {"sweep", "watch", "reflect", "select"} == {*IN_TRANSACTION, *WITH_CLIENT}


def test_the_endings_of_select_are_counted_with_their_table(db, registry):
    one = sales.select(id=1)
    for ending in (one.all, one.one, one.count, one.exists):
        ending(db)
    one.update(db, state="x")
    one.delete(db)
    found = counts(registry, "tikv_table_operation_duration_seconds")
    assert found == {(name, "ok", sales.name): 1 for name in ("all", "one", "count", "exists", "update", "delete")}


@pytest.mark.long
def test_every_operation_is_counted_once_with_its_table(db, registry):
    with db.begin() as txn:
        for name, (arguments, options) in IN_TRANSACTION.items():
            getattr(sales, name)(txn, *arguments, **options)
        results = {name: read(txn) for name, read in READS_OF_SELECT.items()}
        assert results["query"].id == 191
    for job in JOBS_OF_SELECT.values():
        job(db)
    for name, (arguments, options) in WITH_CLIENT.items():
        getattr(sales, name)(db, *arguments, **options)
    found = counts(registry, "tikv_table_operation_duration_seconds")
    assert found == {
        (name, "ok", sales.name): 1 for name in (*IN_TRANSACTION, *WITH_CLIENT, *READS_OF_SELECT, *JOBS_OF_SELECT)
    }
    assert not [method for method, _ in counts(registry, "tikv_request_duration_seconds") if "table" in method]


def test_asyncio_operations_and_their_rows(registry):
    async def main():
        async with await pytikv.AsyncTransactionClient.connect(URL) as db:
            await db.run(sales.put_many, SALES)
            snapshot = await db.snapshot()
            assert len([row async for row in sales.select(sales.c.id >= 180, state="new").iter(snapshot)]) == 10
            assert (await sales.select(shop=0).limit(5).page(snapshot)).cursor
            assert await sales.select(shop=0).count(snapshot) == 100
            assert (await OPEN.explain(snapshot)).rows_returned == 5
            with pytest.raises(RowExists):
                await db.run(sales.insert, SALES[0])

    asyncio.run(main())
    found = counts(registry, "tikv_table_operation_duration_seconds")
    assert found["query", "ok", sales.name] == found["insert", "RowExists", sales.name] == 1
    read, returned = (samples(registry, f"tikv_table_rows_{what}_total") for what in ("read", "returned"))
    assert {name: (read[name, table], returned[name, table]) for name, table in read} == {
        "query": (20, 10),
        "page": (6, 5),
        "count": (100, 100),
    }


@pytest.mark.long
def test_operations_of_other_modules(db, registry, tmp_path):
    export(db, sales, tmp_path / "sales.jsonl")
    load(db, sales, tmp_path / "sales.jsonl")
    multi_get(db.snapshot(), {sales: [1]})
    assert pyarrow.table(sales.select().arrow(db.snapshot())).num_rows == len(SALES)
    found = counts(registry, "tikv_table_operation_duration_seconds")
    assert set(found) == {(name, "ok", sales.name) for name in ("export", "load", "multi_get", "arrow")}
    assert samples(registry, "tikv_table_rows_returned_total") == {("arrow", sales.name): len(SALES)}


@pytest.mark.long
def test_the_number_of_table_labels_is_bounded(db, registry):
    snapshot = db.snapshot()
    for at in range(MAX_TABLES + 5):
        Table(f"tenant{at}", Sale, key="id").get(snapshot, 1)
    found = counts(registry, "tikv_table_operation_duration_seconds")
    assert len(found) == MAX_TABLES + 1
    assert found["get", "ok", OTHER_TABLES] == 5


def test_a_span_names_table_index_and_rows(db):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with tracing.enable(provider):
        OPEN.count(db.snapshot())
    *inner, span = [one for one in exporter.get_finished_spans() if one.name != "snapshot_begin"]
    assert span.name == "table_count observed_sale"
    wanted = {"db.collection.name": sales.name, "tikv.index": "shop", "tikv.rows_read": 100}
    assert span.attributes.items() >= (wanted | {"db.response.returned_rows": 5}).items()
    assert {one.name for one in inner if one.parent == span.context} == {"snapshot_scan", "snapshot_batch_get"}


@pytest.mark.long
def test_a_slow_operation_has_one_line_with_the_requests_of_its_calls(slow_lines, caplog):
    with Serving() as server, pytikv.TransactionClient.connect(server.url, slow_log=1e-9) as db:
        db.run(sales.put_many, SALES)
        snapshot = db.snapshot()
        sales.select(shop=0).first(snapshot)
        caplog.clear()
        OPEN.limit(200).page(snapshot)
        (line,) = [one for one in slow_lines() if "snapshot_begin" not in one.message]
        assert line.message.startswith("table_page of table 'observed_sale' took ")
        assert ": read 100 rows by index 'shop' and returned 5; " in line.message
        facts = getattr(line, FACTS)
        assert [facts[name] for name in ("table", "index", "rows_read", "rows_returned")] == [
            sales.name,
            "shop",
            100,
            5,
        ]
        assert facts["rpcs"] >= 2
        assert any(name.startswith("network") for name in facts["phases"])
        caplog.clear()
        sales.check(db)
        assert {getattr(one, FACTS).get("table") for one in slow_lines()} == {sales.name}
        assert slow_lines()[-1].message.startswith("table_check of table 'observed_sale' took ")


def test_a_query_whose_pages_are_slow_only_in_sum(slow_lines):
    clock = [0.0]

    def costs_a_second(row):
        clock[0] += 1
        return row.id % 4 == 0

    with pytikv.TransactionClient.connect(URL, slow_log=150) as db:
        db.run(sales.put_many, SALES)
        db._core._backend.shared[Telemetry]._now = lambda: clock[0]
        assert len(list(sales.select(costs_a_second).allow_scan().iter(db.snapshot()))) == 50
    assert [line.message for line in slow_lines()] == [
        "table_query of table 'observed_sale' took 200000 ms: read 200 rows by the key in 3 pages and returned 50"
    ]


def test_the_log_of_calls_names_the_table_and_repeats_nothing(db, caplog):
    with pytikv.logging.json(calls="all"):
        logging.getLogger("pytikv").addHandler(caplog.handler)
        try:
            sales.get(db.snapshot(), 1)
        finally:
            logging.getLogger("pytikv").removeHandler(caplog.handler)
    lines = [getattr(record, FACTS) for record in caplog.records if record.message != "snapshot_begin"]
    assert [(line["method"], line["table"]) for line in lines] == [("snapshot_get", sales.name)]


def test_nothing_is_recorded_while_nothing_observes(db, monkeypatch):
    for name in ("storage.dispatch.recorded", "queries.running.observing.recorded", "queries.running.observing._noted"):
        monkeypatch.setattr(f"pytikv.model.{name}", None)
    with db.begin() as txn:
        for name, (arguments, options) in IN_TRANSACTION.items():
            getattr(sales, name)(txn, *arguments, **options)
        for read in READS_OF_SELECT.values():
            read(txn)
        assert len(list(OPEN.iter(txn))) == 5


@pytest.mark.parametrize(
    "query",
    [
        sales.select(),
        sales.select(shop=1),
        sales.select(sales.c.shop.in_([0, 1])).order_by("id"),
        sales.select().limit(3),
        sales.select(id=1),
    ],
    ids=["all", "index", "merged", "limit", "key"],
)
@pytest.mark.parametrize("reader", ["snapshot", "transaction", "transaction with writes"])
def test_a_query_has_no_span_without_work(db, query, reader):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with tracing.enable(provider), db.begin() as txn:
        if reader.endswith("writes"):
            sales.put(txn, Sale(-1, 1, "new"))
        rows = list(query.iter(db.snapshot() if reader == "snapshot" else txn))
    spans = [one for one in exporter.get_finished_spans() if one.name.startswith("table_query")]
    returned = [one.attributes["db.response.returned_rows"] for one in spans]
    assert all(returned)
    assert sum(returned) == len(rows) > 0


def test_the_transactions_of_a_batch_count_for_their_tables(db, registry):
    other = Table("other_sale", Sale, key="id", unique=["state"])
    with pytest.raises(pytikv.IncompleteWrite), db.batch() as writer:  # noqa: PT012
        writer.put(sales, Sale(-1, 0, "new"))
        writer.put(other, Sale(1, 0, "new"))
        writer.flush()
        writer.put(other, Sale(2, 0, "new"))
    assert counts(registry, "tikv_table_operation_duration_seconds") == {
        ("batch", "ok", sales.name): 1,
        ("batch", "ok", other.name): 1,
        ("batch", writer.result.errors[other.name, 2].code, other.name): 1,
    }
