"""The jobs of a table end with the data of a plain run, whatever interrupts them and wherever they run."""

import asyncio
import contextlib
import dataclasses
import functools
import gc
import pickle
import signal
import subprocess
import sys
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

import pytikv
from pytikv.client.handover import put_all
from pytikv.errors import CommitUndetermined, DeadlineExceeded, InvalidArgument, WrongType
from pytikv.jobs import stored
from pytikv.jobs.errors import JobCancelled, WorkerFailed
from pytikv.jobs.stored import cancel_job
from pytikv.model import Index, Migrations, Progress, Table, UniqueViolation
from pytikv.model.schema.catalog.row import CatalogRow
from tests.jobs.counting import call, process_pool, stored_jobs
from tests.jobs.order_jobs import elsewhere, filled, interrupted, place, raised, served
from tests.jobs.orders import (
    ROWS,
    Customer,
    Order,
    die_once_at_70,
    fail_at_70,
    orders,
    raise_by_one,
    some_orders,
    with_reference,
)
from tests.support.dropped_tables import drop_stored_table
from tests.support.executors import Elsewhere
from tests.support.paths import ROOT
from tests.support.table_parts import catalog_key_of, inner_table, layout_of, row_key_of
from tests.support.waiting import until
from tests.support.windows import posix_only

__all__ = ["filled", "place", "served"]


# --- builds -----------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("strict", [True, False])
def test_a_continued_build_does_not_read_its_earlier_rows(filled, strict):
    table = orders(index=["customer"])
    db = filled.with_options(strict=strict)
    interrupted(functools.partial(table.build_index, db, "customer"), 110)
    (job,) = stored_jobs(db)
    assert (job.label.name, job.label.table) == ("build:order.customer", "order")
    assert table.build_index(db, "customer") == Progress(10, 10, None)
    assert (table.check(db).problems, stored_jobs(db)) == ([], [])


@pytest.mark.long(on_tikv=True)
def test_the_parts_of_a_build_are_void_if_its_index_was_out_of_use(filled):
    table, db = orders(index=["customer"]), filled
    interrupted(functools.partial(table.build_index, db, "customer"), 50)
    orders().drop_index(db, "customer")
    assert stored_jobs(db) == []
    orders().update(db, 3, customer=6)
    assert table.build_index(filled, "customer").rows == ROWS
    assert table.check(db).problems == []


@pytest.mark.long(on_tikv=True)
def test_a_build_continues_at_the_position_that_version_0_3_keeps_in_the_catalog(filled):
    table, db = orders(index=["customer"]), filled
    build = functools.partial(table.build_index, db, "customer")
    interrupted(build, 50)
    call(db, cancel_job, stored_jobs(db)[0].label.name)
    with db.begin() as txn:
        row = CatalogRow.decode(txn.get(catalog_key_of(table)))
        row.work["build customer"] = row_key_of(table, 49)
        put_all(txn, {catalog_key_of(table): row.encode()})
    assert build(jobs=2) == Progress(70, 70, None)
    assert table.check(db).problems == []
    assert CatalogRow.decode(db.snapshot().get(catalog_key_of(table))).work == {}


def test_a_cancelled_build_starts_again_and_a_failed_one_leaves_no_job(filled):
    table = orders(index=["customer"])
    with pytest.raises(JobCancelled):
        table.build_index(
            filled,
            "customer",
            batch=10,
            on_progress=lambda _: elsewhere(call, filled, cancel_job, "build:order.customer"),
        )
    assert table.build_index(filled, "customer").rows == ROWS
    with pytest.raises(UniqueViolation):
        orders(index=["customer"], unique=[("raised", "customer")]).build_index(filled, "raised_customer", batch=5)
    assert stored_jobs(filled) == []


@pytest.mark.long(on_tikv=True)
def test_a_restore_voids_the_positions_of_the_restored_table(filled, tmp_path):
    backup = pytest.importorskip("pytikv.backup")
    table, db = orders(index=["customer"]), filled
    build = functools.partial(table.build_index, db, "customer")
    interrupted(build, 10)
    backup.backup(db, str(tmp_path / "saved"))
    interrupted(build, 80)
    backup.restore(str(tmp_path / "saved"), db, tables=["order"], replace=True)
    assert build().rows == ROWS
    assert table.check(db).problems == []


# --- backfills --------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("how", ["jobs", "threads", "repeated turns"])
def test_a_named_backfill_changes_each_row_once_despite_splits_and_writers(place, served, how):
    table = orders(index=["customer"])
    query = table.select(table.c.customer >= 0)

    def disturb(progress):
        # Waiting here would hold up the steps whose locks the writer needs.
        at = progress.rows % ROWS
        rivals.append(rival.submit(place.split, row_key_of(table, at)))
        rivals.append(rival.submit(table.update, served, (at + 7) % ROWS, customer=at))

    rivals = []
    interrupted(functools.partial(query.backfill, served, raise_by_one, name="raise"), 30)
    with ThreadPoolExecutor(3) as pool, ThreadPoolExecutor(1) as rival:
        options = {"jobs": {"jobs": 3}, "threads": {"executor": pool}}.get(how, {"executor": Elsewhere(times=2)})
        done = query.backfill(served, raise_by_one, name="raise", batch=10, on_progress=disturb, **options)
    assert [one.exception() for one in rivals if one.exception()] == []
    assert (done, raised(served)) == (Progress(90, 90, None), [1] * ROWS)
    assert query.backfill(served, raise_by_one, name="raise").changed == ROWS


def test_a_name_belongs_to_one_query_until_its_job_ends(filled):
    table = orders()
    query = table.select(customer=3).allow_scan()
    interrupted(functools.partial(query.delete_in_steps, filled, name="old"), 30)
    for other in (
        lambda: table.select(customer=4).allow_scan().delete_in_steps(filled, name="old"),
        lambda: query.backfill(filled, raise_by_one, name="old"),
    ):
        with pytest.raises(InvalidArgument, match="job 'old' is unfinished"):
            other()
    for name, error in (("a:b", InvalidArgument), ("", InvalidArgument), (1, WrongType)):
        with pytest.raises(error, match="name"):
            query.delete_in_steps(filled, name=name)
    assert query.delete_in_steps(filled, name="old") == Progress(90, 13, None)

    interrupted(functools.partial(query.delete_in_steps, filled, name="old"), 30)
    drop_stored_table(filled, table)
    assert stored_jobs(filled) == []


def test_a_job_with_a_name_refuses_a_function_as_a_condition(filled):
    query = orders().select(lambda order: order.id < 5).allow_scan()
    for job in (
        functools.partial(query.backfill, filled, raise_by_one),
        functools.partial(query.delete_in_steps, filled),
    ):
        with pytest.raises(InvalidArgument, match="cannot have a function as a condition"):
            job(name="few")
        assert job().changed == 5


def test_a_name_belongs_to_the_values_in_its_conditions_and_to_its_rows(filled):
    def below(end):
        return table.select(table.c.id < end)

    table = orders()
    interrupted(functools.partial(below(ROWS).backfill, filled, raise_by_one, name="raise"), 30)
    with pytest.raises(InvalidArgument, match="job 'raise' is unfinished"):
        below(5).backfill(filled, raise_by_one, name="raise")
    table.truncate(filled)
    table.put_many(filled, some_orders())
    assert below(ROWS + 1).backfill(filled, raise_by_one, name="raise").changed == ROWS


def test_an_error_in_the_last_report_does_not_let_a_named_job_start_again(filled):
    def fail_at_the_end(progress):
        if progress.position is None:
            raise InterruptedError

    query = orders().select().allow_scan()
    with pytest.raises(InterruptedError):
        query.backfill(filled, raise_by_one, name="raise", on_progress=fail_at_the_end)
    assert query.backfill(filled, raise_by_one, name="raise").changed == 0
    assert stored_jobs(filled) == []


@pytest.mark.parametrize(("is_lost", "is_applied"), [(True, True), (True, False), (False, False)])
def test_an_error_in_freeing_a_name_leads_to_no_second_change(filled, monkeypatch, caplog, is_lost, is_applied):
    errors = [CommitUndetermined("lost")] * is_lost + [DeadlineExceeded("the store is gone")]
    run_own, returned = stored.run_own, []

    async def failing(db, work, **options):
        if is_applied:
            await run_own(db, work, **options)
        raise errors.pop(0)

    def break_at_the_end(progress):
        if progress.position is None:
            patch.setattr(stored, "run_own", failing)

    backfill = functools.partial(orders().select().allow_scan().backfill, filled, raise_by_one, name="raise")
    with monkeypatch.context() as patch, contextlib.suppress(DeadlineExceeded):
        assert backfill(on_progress=break_at_the_end).changed == ROWS
        returned.append(True)
    assert bool(returned) == is_lost
    assert ("job 'raise' has finished, but its checkpoints may" in caplog.text) == is_lost
    assert len(stored_jobs(filled)) == (not is_applied)
    if not is_applied:
        assert backfill().changed == 0
    assert (raised(filled), stored_jobs(filled)) == ([1] * ROWS, [])


def test_a_worker_with_another_release_of_the_class_is_refused(served, monkeypatch):
    class WithOlderClass(Elsewhere):
        def submit(self, function, /, *args):
            older = dataclasses.make_dataclass("Order", [("id", int), ("customer", int)])
            monkeypatch.setattr("tests.jobs.orders.Order", older)
            return super().submit(function, *args)

    with pytest.raises(InvalidArgument, match="a worker has other fields or types for table"):
        orders().check(served, executor=WithOlderClass())


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("name", [None, "raise"])
@pytest.mark.parametrize("executor", [None, Elsewhere()], ids=["caller", "pickled"])
def test_a_row_with_several_entries_is_changed_once_and_one_without_any_is_not(served, name, executor):
    table = orders(index=[Index("tags", each="tags")])
    table.build_index(served, "tags")
    table.select().using("tags").backfill(served, raise_by_one, batch=7, name=name, executor=executor)
    assert raised(served) == [int(bool(row.tags)) for row in some_orders()]


@pytest.mark.long(on_tikv=True)
def test_a_backfill_by_an_index_remembers_no_rows(db):
    table, held = orders(index=[("customer", "raised")]), []
    table.put_many(db, [Order(at, 0, []) for at in range(1024)])

    def measure(progress):
        gc.collect()
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/pytikv/model/*")])
        held.append(sum(one.count for one in snapshot.statistics("filename")))

    tracemalloc.start()
    try:
        assert table.select(customer=0).backfill(db, raise_by_one, on_progress=measure).changed == 1024
    finally:
        tracemalloc.stop()
    assert held[3] - held[1] < 256
    assert raised(db) == [1] * 1024


@pytest.mark.own_server("a real collection takes minutes")
def test_a_backfill_by_an_index_outlasts_a_collection(new_place):
    with new_place("embedded").connect() as db:
        table = orders(index=[("customer", "raised")])
        table.put_many(db, some_orders())
        table.select(customer=1).backfill(db, raise_by_one, batch=5, on_progress=lambda _: elsewhere(db.gc, 0.001))
        assert raised(db) == [int(row.customer == 1) for row in some_orders()]
        assert not db.gc(0.001).blocker


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("executor", [None, Elsewhere()], ids=["caller", "pickled"])
def test_the_error_of_a_function_names_its_row_and_keeps_the_finished_steps(served, executor):
    query = orders().select().allow_scan()
    with pytest.raises(ZeroDivisionError) as caught:
        query.backfill(served, fail_at_70, name="raise", batch=10, executor=executor)
    assert "the row with the key 70 of table 'order'" in caught.value.__notes__[0]
    assert raised(served)[:80] == [1] * 70 + [0] * 10
    query.backfill(served, raise_by_one, name="raise")
    assert raised(served) == [1] * ROWS


# --- other processes --------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
def test_a_job_that_workers_cannot_get_leaves_the_catalog_alone(served, filled):
    table = Table("order", dataclasses.make_dataclass("Local", Order.__annotations__.items()), key="id")
    jobs = [(served, table.select().allow_scan().delete_in_steps, "all", "top level of a module")]
    if filled.url.startswith("embedded"):
        indexed = orders(index=["customer"])
        # This write adds the index to the schema.
        indexed.update(filled, 0, customer=0)
        jobs.append((filled, indexed.select().allow_scan().delete_in_steps, "all", "embedded store"))
        jobs.append((filled, indexed.build_index, "customer", "embedded store"))
    with process_pool() as pool:
        for db, job, name, says in jobs:
            before = list(db.snapshot().scan(None, None))
            with pytest.raises(InvalidArgument, match=says):
                job(db, name=name, executor=pool)
            assert list(db.snapshot().scan(None, None)) == before


@pytest.mark.long
def test_pickled_rows_bring_the_tables_that_refer_to_them():
    customers, table = with_reference()
    pickled = pickle.dumps(inner_table(customers))
    del customers, table
    gc.collect()
    assert [one.name for one in pickle.loads(pickled).relatives] == ["customer", "order", "customer"]
    assert pickle.loads(pickle.dumps(inner_table(orders(version=3)))).codec.version == 3


def all_jobs(db, executor, folder):
    """Build an index, add a reference with migrations, change some rows, and delete with a cascade."""
    options = {"batch": 10, "executor": executor}
    customers, table = with_reference()
    migrations = Migrations(folder)
    yield customers.put_many(db, [Customer(at) for at in range(7)])
    yield orders(index=["customer"]).build_index(db, "customer", **options)
    for tables in ([customers, orders(index=["customer"])], [customers, table]):
        migrations.make(tables, "step")
        yield migrations.apply(db, **options)
        yield migrations.finish(db, **options)
    yield table.select(customer=2).backfill(db, raise_by_one, **options)
    yield customers.select(customers.c.id >= 5).delete_in_steps(db, **options)
    assert table.references


@pytest.mark.long(on_tikv=True)
def test_all_jobs_run_in_a_process_pool_with_both_kinds_of_clients(place, served, tmp_path):
    async def main(pool):
        async with pytikv.AsyncTransactionClient.connect(served) as db:
            for step in all_jobs(db, pool, tmp_path):
                await step

    place.split(row_key_of(orders(), 50))
    with process_pool() as pool:
        asyncio.run(main(pool))
        _, table = with_reference()
        left = [dataclasses.replace(row, raised=int(row.customer == 2)) for row in some_orders() if row.customer < 5]
        assert table.select().allow_scan().all(served) == left

        layout = layout_of(table)
        with served.begin() as txn:
            txn.delete(layout.entries(left[0], layout.encoded(0), (0,))[0].key)
            txn.delete(row_key_of(table, 1))
        report = table.check(served, repair=True, batch=10, executor=pool)
        assert sorted(one.kind for one in report.problems) == ["dangling", "missing"]
        assert (report.rows, report.repaired) == (len(left) - 1, 2)
        assert table.check(served, executor=pool).is_sound
        orders(prefix=b"other/").put_many(served, left)
        with pytest.raises(UniqueViolation, match="already has a row"):
            orders(prefix=b"other/", unique=["raised"]).build_index(served, "raised", executor=pool)
    assert stored_jobs(served) == []


@pytest.mark.long(on_tikv=True)
def test_a_backfill_continues_after_a_worker_was_killed(served, tmp_path):
    function = functools.partial(die_once_at_70, tmp_path / "died")
    backfill = functools.partial(orders().select().allow_scan().backfill, served, function, name="raise", batch=10)
    with process_pool() as pool, pytest.raises(WorkerFailed):
        backfill(executor=pool)
    with process_pool(1) as pool:
        assert 0 < backfill(executor=pool).rows < ROWS
    assert raised(served) == [1] * ROWS


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("job", ["build", pytest.param("backfill", marks=posix_only("it sends Ctrl-C"))])
def test_the_workers_end_with_their_caller_and_the_job_continues(served, job):
    def has_ended(process):
        with contextlib.suppress(psutil.NoSuchProcess):
            return process.status() == psutil.STATUS_ZOMBIE
        return True

    command = [sys.executable, "-m", "tests.jobs.orders", served.url, job]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as caller:
        assert any(int(line) >= 10 for line in caller.stdout)
        workers = psutil.Process(caller.pid).children()
        if job == "build":
            caller.kill()
        else:
            caller.send_signal(signal.SIGINT)
    until(lambda: all(map(has_ended, workers)))
    assert 10 <= stored_jobs(served)[0].units < ROWS
    if job == "build":
        table = orders(index=["customer"])
        assert table.build_index(served, "customer", jobs=2).rows <= ROWS - 10
        assert table.check(served).problems == []
    else:
        orders().select().allow_scan().backfill(served, raise_by_one, name="raise")
        assert raised(served) == [1] * ROWS


@pytest.mark.long
def test_the_commands_of_a_table_run_in_processes(served, tmp_path):
    module = tmp_path / "order_tables.py"
    module.write_text("from tests.jobs.orders import orders\ntable = orders(index=['customer'])\n")
    options = ["--tables", str(module), "--url", served.url, "--processes", "1"]
    command = [sys.executable, "-m", "pytikv", "table", "build-index", "order", "customer", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "index customer is ready: 120 rows seen, 120 entries written\n"
