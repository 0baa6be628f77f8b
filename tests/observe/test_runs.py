"""The span and the histogram of a whole `run`."""

import asyncio
import contextlib
import dataclasses

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON, Decision, ParentBased, Sampler, SamplingResult

import pytikv
from pytikv.model import Table
from pytikv.model.patterns import GroupCommit
from pytikv.observe import telemetry, tracing
from tests.observe.exporters import EMBEDDED, exporter, provider, registry
from tests.support.rivals import as_rival

__all__ = ["exporter", "provider", "registry"]


@dataclasses.dataclass
class Stock:
    id: int
    left: int


def blocking(conflicts, attempts=3):
    def work(txn):
        txn.put(b"k", b"mine")
        if remaining and remaining.pop():
            with as_rival(), db.begin() as rival:
                rival.put(b"k", b"theirs")

    remaining = [True] * conflicts
    with pytikv.connect(EMBEDDED) as db:
        db.run(work, attempts=attempts)


def with_asyncio(conflicts, attempts=3):
    async def main():
        async def work(txn):
            await txn.put(b"k", b"mine")
            if remaining and remaining.pop():
                with as_rival():
                    async with db.begin() as rival:
                        await rival.put(b"k", b"theirs")

        async with pytikv.connect_async(EMBEDDED) as db:
            await db.run(work, attempts=attempts)

    remaining = [True] * conflicts
    asyncio.run(main())


TWINS = pytest.mark.parametrize("run", [blocking, with_asyncio])


def name_of(span):
    """Return the name of a span without its table or keyspace. On real TiKV, each test has a keyspace."""
    return span.name.partition(" ")[0]


def named(exporter, name):
    return [span for span in exporter.get_finished_spans() if name_of(span) == name]


def children(exporter, parent):
    spans = exporter.get_finished_spans()
    return [span for span in spans if span.parent is not None and span.parent.span_id == parent.context.span_id]


def failed(exporter):
    spans = exporter.get_finished_spans()
    return [name_of(span) for span in spans if not span.status.is_ok or "error.type" in span.attributes]


def conflicts_of(span):
    return [event.attributes["tikv.conflict"] for event in span.events if event.name == "conflict"]


@TWINS
def test_a_run_is_one_span_with_a_child_for_each_attempt(provider, exporter, run):
    with provider.get_tracer("app").start_as_current_span("request") as request:
        run(conflicts=2)
        assert trace.get_current_span() is request
    (whole,) = children(exporter, request)
    assert (whole.name, whole.attributes["tikv.attempts"]) == ("txn_run", 3)
    attempts = [span for span in children(exporter, whole) if name_of(span) != "txn_turn"]
    assert [(name_of(span), span.attributes["tikv.attempt"]) for span in attempts] == [
        ("txn_attempt", n) for n in (1, 2, 3)
    ]
    assert [conflicts_of(span) for span in attempts] == [["WriteConflict"], ["WriteConflict"], []]
    assert [name_of(span) for span in children(exporter, attempts[2])] == ["txn_begin", "txn_commit"]
    assert failed(exporter) == []


@TWINS
@pytest.mark.usefixtures("short_retry_locks")
def test_only_the_span_of_a_run_that_gives_up_has_the_error(exporter, run):
    with pytest.raises(pytikv.WriteConflict):
        run(conflicts=3)
    assert failed(exporter) == ["txn_run"]
    assert named(exporter, "txn_run")[0].attributes["error.type"] == "WriteConflict"


def test_a_conflict_without_a_retry_is_an_error(exporter, db):
    txn = db.begin()
    txn.put(b"k", b"mine")
    db.run(lambda other: other.put(b"k", b"theirs"))
    with pytest.raises(pytikv.WriteConflict):
        txn.commit()
    assert failed(exporter) == ["txn_commit"]


@pytest.mark.parametrize("kind", [ValueError, KeyboardInterrupt])
def test_an_exception_of_the_function_fails_both_spans_without_its_text(exporter, db, kind):
    def work(txn):
        raise kind("secret")

    with pytest.raises(kind):
        db.run(work)
    assert failed(exporter) == ["txn_attempt", "txn_run"]
    assert not any("secret" in span.to_json() for span in exporter.get_finished_spans())
    assert trace.get_current_span() is trace.INVALID_SPAN


def test_the_spans_of_the_function_are_inside_its_attempt(provider, exporter, db):
    def work(txn):
        with provider.get_tracer("app").start_as_current_span("price"):
            txn.get(b"k")

    with pytikv.context(trace_id="ab" * 16, span_id="cd" * 8):
        db.run(work)
    (whole,), (attempt,), (price,) = (named(exporter, name) for name in ("txn_run", "txn_attempt", "price"))
    assert whole.parent.span_id == int("cd" * 8, 16)
    assert price in children(exporter, attempt)
    assert [name_of(span) for span in children(exporter, price)] == ["txn_get"]


def test_a_run_inside_a_table_operation_contains_its_calls(exporter, db):
    stock = Table("traced_stock", Stock, key="id")
    stock.put(db, Stock(1, 5))
    exporter.clear()
    stock.check(db)
    (check,) = named(exporter, "table_check")
    runs, attempts = named(exporter, "txn_run"), named(exporter, "txn_attempt")
    assert runs
    assert all(span in children(exporter, check) for span in runs)
    assert all("txn_begin" in [name_of(span) for span in children(exporter, attempt)] for attempt in attempts)


@pytest.mark.parametrize("way", ["optimistic", "pessimistic", "rows", "pessimistic rows", "one-line calls"])
def test_successful_requests_under_contention_have_no_failed_span(new_place, exporter, way):
    place = new_place("served")
    place.split(b"m")
    stock = Table("traced_stock", Stock, key="id")

    async def add(txn, keys):
        for key in keys:
            if "rows" in way:
                row = await stock.get(txn, key[0])
                await stock.put(txn, Stock(row.id, row.left + 1))
            else:
                await txn.put(key, (await txn.get(key) or b"") + b"+")

    async def request(db, keys):
        if way == "one-line calls":
            await stock.update(db, keys[0][0], left=stock.c.left + 1)
        else:
            await db.run(add, keys, pessimistic="pessimistic" in way)

    async def main():
        async with pytikv.connect_async(place.url) as db:
            await stock.put_many(db, [Stock(key, 0) for key in b"az"])
            exporter.clear()
            await asyncio.gather(*(request(db, keys) for keys in [[b"a", b"z"], [b"z", b"a"]] * 6))

    asyncio.run(main())
    assert any(map(conflicts_of, exporter.get_finished_spans()))
    assert failed(exporter) == []


def test_a_dropped_run_leaves_no_spans(db):
    class AllButRuns(Sampler):
        def should_sample(self, parent_context, trace_id, name, *args, **options):
            if name.startswith("txn_run"):
                return SamplingResult(Decision.DROP)
            return ALWAYS_ON.should_sample(None, trace_id, name)

        def get_description(self):
            return "all but runs"

    found, provider = InMemorySpanExporter(), TracerProvider(ParentBased(AllButRuns()), shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(found))
    with tracing.enable(provider):
        db.run(lambda txn: txn.put(b"k", b"v"))
    assert found.get_finished_spans() == ()


@TWINS
@pytest.mark.usefixtures("short_retry_locks")
def test_the_histogram_counts_whole_runs_and_no_other_metric_does(registry, run):
    for conflicts in (0, 2, 3):
        with contextlib.suppress(pytikv.WriteConflict):
            run(conflicts)
    samples = [sample for family in registry.collect() for sample in family.samples]
    counts = {one.labels["status"]: one.value for one in samples if one.name == "tikv_txn_run_duration_seconds_count"}
    assert counts == {"ok": 2, "WriteConflict": 1}
    assert {sample.labels.get("method") for sample in samples}.isdisjoint({"txn_run", "txn_attempt"})


@TWINS
def test_logs_and_profiles_see_no_runs(recorder, provider, run):
    with tracing.enable(provider):
        run(conflicts=1)
    assert set(recorder.methods()).isdisjoint({"txn_run", "txn_attempt"})
    assert all(record.parent is None for record in recorder.ended)


def test_runs_have_no_records_without_traces_and_metrics(recorder, db, monkeypatch):
    monkeypatch.delattr(telemetry.Telemetry, "run_record")
    db.run(lambda txn: txn.put(b"k", b"v"))
    assert recorder.methods() == ["txn_begin", "txn_commit"]


@pytest.mark.parametrize("way", ["update", "delete", "put_many", "group"])
def test_every_call_that_gives_up_on_a_conflict_has_a_failed_run(exporter, db, way):
    stock = Table("traced_stock", Stock, key="id")
    stock.put(db, Stock(1, 5))
    quick = db.with_options(timeout=0.05)
    calls = {
        "update": lambda: stock.update(quick, 1, left=3),
        "delete": lambda: stock.delete(quick, 1),
        "put_many": lambda: stock.put_many(quick, [Stock(1, 3)]),
        "group": lambda: GroupCommit(quick).run(lambda txn: stock.update(txn, 1, left=3)),
    }
    with db.begin(pessimistic=True) as holder:
        stock.update(holder, 1, left=4)
        exporter.clear()
        with as_rival(), pytest.raises(pytikv.TikvError):
            calls[way]()
        assert "txn_run" in failed(exporter)


def test_table_calls_that_succeed_have_no_failed_span(exporter, db):
    stock = Table("traced_stock", Stock, key="id", index=["left"])
    for left in (1, 2):
        stock.put(db, Stock(0, left))
        stock.put_many(db, [Stock(key, left) for key in range(50)])
    stock.delete(db, 1)
    assert failed(exporter) == []


@pytest.mark.own_server("it selects the version of the server")
@pytest.mark.tikv("8.5")
def test_a_request_that_an_older_server_lacks_has_no_failed_span(exporter, new_place):
    with new_place("served v2").connect() as db:
        db.gc_state()
    (probe,) = named(exporter, "pdpb.PD/GetGCState")
    assert probe.attributes["rpc.status_code"] == "UNIMPLEMENTED"
    assert failed(exporter) == []


def test_an_insert_that_is_retried_after_its_lock_has_no_failed_span(exporter, db):
    def create_if_missing(txn):
        if txn.get(b"k") is None:
            with as_rival():
                db.run(lambda rival: rival.put(b"k", b"theirs"))
            txn.insert(b"k", b"mine")

    db.run(create_if_missing, pessimistic=True)
    assert failed(exporter) == []
    with pytest.raises(pytikv.KeyExists):
        db.run(lambda txn: txn.insert(b"k", b"mine"), pessimistic=True)
    assert failed(exporter) == ["txn_attempt", "txn_run"]


def test_a_conflict_in_a_task_group_has_no_failed_span(exporter):
    async def main():
        async def work(txn):
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(txn.lock_keys([b"k"], wait=0))
                    group.create_task(txn.put(b"other", b"v"))
                    group.create_task(txn.get_for_update(b"k"))
            finally:
                if holder.is_open:
                    await holder.rollback()

        async with pytikv.connect_async(EMBEDDED) as db:
            holder = await db.begin(pessimistic=True)
            await holder.lock_keys([b"k"])
            await db.run(work, pessimistic=True)

    asyncio.run(main())
    assert [conflicts_of(span) for span in named(exporter, "txn_attempt")] == [["KeyLocked"], []]
    assert failed(exporter) == []


def test_the_histogram_reaches_beyond_the_default_timeout(registry):
    with pytikv.connect(EMBEDDED) as db:
        db.run(lambda txn: None)
        timeout = db.config.timeout
    samples = [sample for family in registry.collect() for sample in family.samples]
    bounds = [float(one.labels["le"]) for one in samples if one.name == "tikv_txn_run_duration_seconds_bucket"]
    assert bounds[-2] > timeout


def test_a_batch_that_overwrites_rows_has_no_failed_span(exporter, db):
    stock = Table("traced_stock", Stock, key="id", index=["left"])
    stock.put_many(db, [Stock(key, 1) for key in range(30)])
    with db.batch() as batch:
        for key in range(30):
            batch.put(stock, Stock(key, 2))
    assert failed(exporter) == []
