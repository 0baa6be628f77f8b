"""Within one call, a job changes a row once, and disturbs no other thread or job."""

import threading
from concurrent.futures import BrokenExecutor, Executor, Future

import pytest

from pytikv.backup import backup, restore
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.jobs import JobCancelled, WorkerFailed, fence, pools, worker
from pytikv.jobs.checkpoints import RESERVED
from pytikv.jobs.stored import cancel_job
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.backup.running import command
from tests.jobs.counting import call, stored_jobs
from tests.jobs.order_jobs import backfill, elsewhere, filled, place, raised, served
from tests.jobs.orders import ROWS, Order, orders, raise_by_one, some_orders
from tests.support.executors import Elsewhere
from tests.support.table_parts import index_range_of

__all__ = ["filled", "place", "served"]


class Losing(Elsewhere):
    """Gives up each turn, as Dask does after several deaths. The test runs the turns later."""

    def __init__(self, error=RuntimeError):
        super().__init__()
        self.turns, self.error = [], error

    def submit(self, function, /, *args):
        if function is not worker.pytikv_slice:
            (self.parcel,) = args
            return super().submit(function, *args)
        self.turns.append((self.parcel, args[1]))
        future = Future()
        future.set_exception(self.error("the worker was killed"))
        return future


@pytest.mark.long
@pytest.mark.parametrize("error", [RuntimeError, BrokenExecutor])
@pytest.mark.parametrize("job", ["unnamed", "named", "load"])
def test_a_lost_task_writes_nothing_after_its_call_and_only_a_safe_repeat_is_advised(
    served, tmp_path, monkeypatch, job, error
):
    source, executor = tmp_path / "in.jsonl", Losing(error)
    source.write_text('{"id": 0, "customer": 0, "tags": [], "raised": 1}\n')
    calls = {
        "unnamed": lambda: backfill(served, executor=executor),
        "named": lambda: backfill(served, executor=executor, name="raise"),
        "load": lambda: load(served, orders(), source, executor=executor),
    }
    with monkeypatch.context() as patch:
        patch.setattr(fence, "LEASE_S", 0)
        with pytest.raises(WorkerFailed) as caught:
            calls[job]()
    assert caught.value.retryable == ("call again" in str(caught.value)) == (job != "unnamed")
    parcel, order = executor.turns[0]
    worker.pytikv_slice(parcel, order)
    worker.release(parcel)
    assert (raised(served), len(stored_jobs(served))) == ([0] * ROWS, job != "unnamed")


@pytest.mark.long
@pytest.mark.parametrize("name", [None, "nightly"])
def test_a_check_whose_call_has_ended_repairs_nothing(served, monkeypatch, name):
    table, executor = orders(index=["customer"]), Losing()
    table.build_index(served, "customer")
    entries = [key for key, _ in served.snapshot().scan(*index_range_of(table, "customer"))]
    served.run(lambda txn: txn.batch_delete(entries))
    before = served.current_timestamp()
    with monkeypatch.context() as patch:
        patch.setattr(fence, "LEASE_S", 0)
        with pytest.raises(WorkerFailed):
            table.check(served, repair=True, executor=executor, name=name)
    parcel, order = executor.turns[0]
    with monkeypatch.context() as patch:
        # The task has taken its snapshot before the call ended.
        patch.setattr(AsyncTransactionClient, "snapshot", lambda db: snapshot_at(backend_of(db), before))
        ended = worker.pytikv_slice(parcel, order)
    worker.release(parcel)
    assert (type(ended.error), table.check(served).found) == (JobCancelled, ROWS)


class Repeating(Elsewhere):
    """Runs each task twice and returns the second result, as Dask does if it retires a worker. It keeps the turns."""

    def __init__(self):
        super().__init__(times=2)
        self.turns = []

    def submit(self, function, /, *args):
        if function is worker.pytikv_slice:
            self.turns.append(args[1])
        else:
            (self.parcel,) = args
        return super().submit(function, *args)


def test_a_task_that_runs_again_changes_no_count_and_spares_later_rows(served, monkeypatch):
    table, executor = orders(), Repeating()
    # A call that succeeds does not wait for tasks.
    monkeypatch.setattr(pools._ExecutorPool, "_wait_for_tasks", None)
    progress = table.select().allow_scan().delete_in_steps(served, batch=30, executor=executor)
    assert (progress.changed, raised(served), stored_jobs(served)) == (ROWS, [], [])
    table.put_many(served, some_orders())
    for order in executor.turns:
        worker.pytikv_slice(executor.parcel, order)
    worker.release(executor.parcel)
    assert len(raised(served)) == ROWS


def test_a_failed_delete_with_workers_leaves_no_job_and_may_be_repeated(served, monkeypatch):
    monkeypatch.setattr(fence, "LEASE_S", 0)
    with pytest.raises(WorkerFailed, match="call again"):
        orders().select().allow_scan().delete_in_steps(served, executor=Losing(BrokenExecutor))
    assert stored_jobs(served) == []


class NeverRunning(Executor):
    """Runs each task in a thread. As in Dask, its future can be cancelled until the task has ended."""

    def __init__(self):
        self.threads, self.futures = [], []

    def submit(self, function, /, *args):
        future = Future()
        self.futures.append(future)
        self.threads.append(threading.Thread(target=lambda: future.set_result(function(*args))))
        self.threads[-1].start()
        return future


def fail_at_0(order):
    return {"raised": 1 // order.id}


@pytest.mark.long
def test_a_call_waits_for_tasks_whose_futures_never_count_as_running(served):
    executor = NeverRunning()
    with pytest.raises(ZeroDivisionError):
        backfill(served, fail_at_0, executor=executor)
    has_ended = [future.done() and not future.cancelled() for future in executor.futures]
    for thread in executor.threads:
        thread.join()
    assert (all(has_ended), len(has_ended) > 2) == (True, True)


@pytest.mark.long
def test_other_threads_read_the_table_while_the_function_or_on_progress_waits(served):
    def read(_=None):
        assert len(elsewhere(raised, served)) == ROWS

    def change(order):
        if order.id % 10 == 0:
            read()
        return raise_by_one(order)

    orders().select().allow_scan().backfill(served, change, batch=10, jobs=4, on_progress=read)
    assert raised(served) == [1] * ROWS


@pytest.mark.long
def test_the_lanes_of_a_backfill_read_unique_entries_at_the_same_time(place):
    under_way, counts = [], []

    async def count(rpc, proceed):
        under_way.append(rpc.name)
        counts.append(under_way.count("KvBatchGet"))
        try:
            return await proceed(rpc)
        finally:
            under_way.remove(rpc.name)

    table = orders(unique=["customer"])
    with place.connect(interceptors=[count]) as db:
        table.put_many(db, [Order(at, at, []) for at in range(ROWS)])
        counts.clear()
        table.select().allow_scan().backfill(db, lambda row: {"customer": row.id + ROWS}, batch=10, jobs=4)
    assert max(counts) > 1


@pytest.mark.long
def test_a_rate_does_not_send_the_files_of_a_restore_through_the_caller(served, new_place, tmp_path, monkeypatch):
    class Watching(Elsewhere):
        def submit(self, function, /, *args):
            if function is worker.pytikv_slice:
                carried.extend(args[1].content.part.notes.get("fetched") or ())
            return super().submit(function, *args)

    monkeypatch.setattr("pytikv.backup.format.parts.BLOCK_PAIRS", 10)
    monkeypatch.setattr("pytikv.backup.format.parts.STEP_PAIRS", 10)
    monkeypatch.setattr("pytikv.jobs.engine.SLICE_S", 60)
    # At this rate, a turn of the usual length would end within the file.
    monkeypatch.setattr("pytikv.backup.store.passes._FILE_SLICE_FACTOR", 0.001)
    carried = []
    backup(served, tmp_path / "saved")
    with new_place("served v2").connect() as target:
        restore(tmp_path / "saved", target, rate=15_000, executor=Watching())
        assert (carried, len(raised(target))) == ([], ROWS)


# --- exports and barriers ---------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.own_server("a real collection takes minutes")
@pytest.mark.parametrize("kind", ["backup", "export"])
def test_runs_at_one_moment_have_their_own_barriers_and_leave_none(filled, tmp_path, kind):
    def job(name, **options):
        if kind == "backup":
            return backup(filled, tmp_path / name, at=ts, **options)
        return export(filled, orders(), tmp_path / f"{name}.jsonl", ts=ts, **options)

    def stop(_):
        raise InterruptedError

    ts = filled.current_timestamp()
    with pytest.raises(InterruptedError):
        job("slow", on_progress=stop)
    job("quick")
    assert f"pytikv-{kind}" in filled.gc(0).blocker
    job("slow")
    assert not filled.gc(0).blocker


@pytest.mark.long
def test_an_export_is_listed_and_can_be_cancelled(filled, tmp_path, monkeypatch):
    def cancel(_):
        for job in elsewhere(stored_jobs, filled):
            assert (job.label.kind, job.label.table) == ("export", "order")
            elsewhere(call, filled, cancel_job, job.label.name)

    monkeypatch.setattr("pytikv.jobs.dispatch.POLL_EVERY_S", 0.01)
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.FIRST_PAGE", 4)
    with pytest.raises(JobCancelled):
        export(filled, orders(), tmp_path / "out.jsonl", rate=1, on_progress=cancel)
    assert list(filled.snapshot().scan_prefix(RESERVED.head)) == []
    assert (export(filled, orders(), tmp_path / "out.jsonl").rows, stored_jobs(filled)) == (ROWS, [])


def test_an_export_needs_no_right_to_write(filled, tmp_path, monkeypatch):
    async def refuse(*_, **__):
        raise PermissionError

    monkeypatch.setattr("pytikv.jobs.checkpoints.run_own", refuse)
    assert export(filled, orders(), tmp_path / "out.jsonl").rows == ROWS


@pytest.mark.long
@pytest.mark.parametrize("by", ["command", "later export"])
def test_the_record_of_an_abandoned_export_is_deleted(served, place, tmp_path, monkeypatch, by):
    with pytest.raises(ZeroDivisionError):
        export(served, orders(), tmp_path / "monday.jsonl", on_progress=lambda _: 1 // 0)
    export(served, orders(), tmp_path / "tuesday.jsonl")
    (job,) = stored_jobs(served)
    if by == "command":
        for verb in ("cancel", "forget"):
            command("jobs", verb, job.label.name, "--yes", "--url", place.url)
    else:
        monkeypatch.setattr("pytikv.jobs.stored.ABANDONED_S", 0)
        export(served, orders(), tmp_path / "wednesday.jsonl")
    assert list(served.snapshot().scan_prefix(RESERVED.head)) == []
