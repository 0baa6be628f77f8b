"""Within one call, a job changes a row once, with the caller's code, and disturbs no other thread or job."""

import contextlib
import functools
import importlib
import sys
import threading
import types
from concurrent.futures import Executor, Future
from pathlib import Path

import pytest

from pytikv.backup import backup, restore
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of, snapshot_at
from pytikv.errors import InvalidArgument
from pytikv.jobs import JobCancelled, WorkerFailed, fence, worker
from pytikv.jobs.parts import Part
from pytikv.jobs.releases import Release
from pytikv.jobs.slots import RECEIPTS, RESERVED, Slot
from pytikv.jobs.stored import cancel_job
from pytikv.model import Index
from pytikv.model.bulk import load
from pytikv.model.catalog.leases import Leases
from pytikv.model.export import export
from pytikv.model.storage import walk
from tests.jobs.counting import call, stored_jobs
from tests.jobs.orders import ROWS, Order, orders, raise_by_one
from tests.jobs.test_engine import Inline
from tests.jobs.test_table_jobs import elsewhere, filled, place, raised, served

__all__ = ["filled", "place", "served"]


def backfill(db, function=raise_by_one, **options):
    return orders().select().allow_scan().backfill(db, function, batch=30, **options)


def test_a_step_whose_commit_seemed_lost_is_not_done_again(filled, monkeypatch):
    async def twice(run):
        await run()
        return await run()

    monkeypatch.setattr(walk, "until_determined", twice)
    assert (backfill(filled).changed, raised(filled)) == (ROWS, [1] * ROWS)
    assert list(filled.snapshot().scan_prefix(RESERVED.head)) == []


def test_a_backfill_removes_old_receipts_and_does_not_pass_over_recent_runs(filled):
    old, recent = (Slot("", run, 0, RECEIPTS).key for run in (1, filled.current_timestamp()))
    filled.run(lambda txn: txn.batch_put(dict.fromkeys([old, recent], RECEIPTS.encode_part(Part(0)))))
    backfill(filled)
    assert [key for key, _ in filled.snapshot().scan_prefix(RESERVED.head)] == [recent]
    filled.run(lambda txn: txn.delete(recent))
    assert orders().select(id=1).backfill(filled, raise_by_one).changed == 1
    assert list(filled.snapshot().scan_prefix(RESERVED.head)) == []


class Losing(Inline):
    """Gives up each turn, as Dask does after several deaths. The test runs the turns later."""

    def __init__(self):
        super().__init__()
        self.turns = []

    def submit(self, function, /, *args):
        if function is not worker.pytikv_turn:
            return super().submit(function, *args)
        self.turns.append(args)
        future = Future()
        future.set_exception(RuntimeError("the worker was killed"))
        return future


@pytest.mark.long
@pytest.mark.parametrize("job", ["unnamed", "named", "load"])
def test_a_lost_task_writes_nothing_after_its_call_and_only_a_safe_repeat_is_advised(
    served, tmp_path, monkeypatch, job
):
    source, executor = tmp_path / "in.jsonl", Losing()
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
    worker.pytikv_turn(parcel, order)
    worker.release(parcel)
    assert (raised(served), len(stored_jobs(served))) == ([0] * ROWS, job != "unnamed")


@pytest.mark.long
@pytest.mark.parametrize("name", [None, "nightly"])
def test_a_check_whose_call_has_ended_repairs_nothing(served, monkeypatch, name):
    table, executor = orders(index=["customer"]), Losing()
    table.build_index(served, "customer")
    entries = [key for key, _ in served.snapshot().scan(*table.rows.layout.index_range("customer"))]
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
        ended = worker.pytikv_turn(parcel, order)
    worker.release(parcel)
    assert (type(ended.error), table.check(served).found) == (JobCancelled, ROWS)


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
def test_other_threads_read_the_table_while_the_condition_of_an_index_waits(served):
    def is_wanted(order):
        return order.id % 10 or elsewhere(raised, served) is not None

    table = orders(index=[Index("customer", where=is_wanted)])
    table.build_index(served, "customer", batch=10, jobs=4)
    assert table.check(served, batch=10, jobs=4).entries == ROWS
    # A step then renews its view of the catalog, with requests that all threads share.
    Leases.of(backend_of(core_of(served)), table.schema.place.catalog_key).revoke()
    assert table.select().allow_scan().delete_in_steps(served, batch=10, jobs=4, name="all").changed == ROWS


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


# --- the workers' code ------------------------------------------------------------------------------------------------

CHANGES = {
    "function": "def change(row): return {'raised': @}",
    "helper": "def helper(): return @\ndef change(row): return [helper() for _ in row]",
    "cached helper": "import functools\n@functools.cache\ndef helper(): return @\ndef change(row): return helper()",
    "constant": "from decimal import Decimal\nRATES = {'a': Decimal('@')}\ndef change(row): return RATES",
    "default": "def change(row, by=@): return by",
    "method": "class Rule:\n  def of(self): return @\nrule = Rule()\ndef change(row): return rule.of()",
    "class constant": "class Rule:\n  BY = @\ndef change(row): return Rule.BY",
    "imported constant": "from job_rates import BY\ndef change(row): return BY",
    "other module": "import job_rates\ndef change(row): return job_rates.by()",
    "inner import": "import job_rates as _\ndef change(row):\n  from job_rates import by\n  return by()",
    "object": "import datetime as d\nCUT = d.datetime(2026, 1, @, tzinfo=d.UTC)\ndef change(row): return CUT",
    "closure": "helper = (lambda by: lambda: by)(@)\ndef change(row): return helper()",
    "choice": "def f1(): return 1\ndef f22(): return 2\nchosen = f@\ndef change(row): return chosen()",
}
NO_CHANGES = {
    "comment": "# @\ndef change(row): return {1, 'a'}",
    "state": "import uuid\nRUN = uuid.uuid4().hex\ndef change(row, run=RUN): return RUN",
    "changed in place": "import uuid\nSEEN = {'a': []}\nSEEN['a'].append(uuid.uuid4())\ndef change(row): return SEEN",
}


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Imports a module anew, with a number in place of `@`, and returns its function."""

    def forget():
        for name in ("job_code", "job_rates"):
            sys.modules.pop(name, None)

    def load_release(source, number):
        forget()
        (tmp_path / "job_code.py").write_text(source.replace("@f", "\0").replace("@", number).replace("\0", "@f"))
        (tmp_path / "job_rates.py").write_text(f"BY = {number}\ndef by(): return {number}")
        importlib.invalidate_caches()
        return importlib.import_module("job_code").change

    monkeypatch.syspath_prepend(tmp_path)
    yield load_release
    forget()


def release_of(function, by_value=()):
    of_caller = Release(by_value)
    of_caller.note(function)
    return of_caller


@pytest.mark.parametrize("case", CHANGES | NO_CHANGES)
def test_the_modules_of_a_function_must_be_equal_and_their_variables_need_not(release, case):
    source = (CHANGES | NO_CHANGES)[case]
    of_caller = release_of(release(source, "1"))
    release(source, "1")
    assert of_caller.require_same(earlier=[]) == []
    release(source, "22")
    with pytest.raises(InvalidArgument, match="module job_") if case in CHANGES else contextlib.nullcontext():
        of_caller.require_same(earlier=[])


def test_a_module_that_is_sent_by_value_may_differ(release):
    of_caller = release_of(release(CHANGES["function"], "1"), by_value=["job_code"])
    release(CHANGES["function"], "22")
    assert of_caller.require_same(earlier=[]) == []


def test_a_module_that_only_the_worker_has_imported_must_equal_its_file(release, tmp_path):
    function = release("def change(row):\n  import job_rates", "1")
    of_caller = release_of(function)
    function(None)
    assert of_caller.require_same(earlier=[]) == []
    (tmp_path / "job_rates.py").write_text("BY = 22")
    with pytest.raises(InvalidArgument, match="module job_rates"):
        of_caller.require_same(earlier=sys.modules)


def test_a_difference_elsewhere_in_an_installed_package_is_only_doubted(tmp_path, monkeypatch):
    def install(name, source):
        module = types.ModuleType(name)
        module.__spec__, module.__file__ = object(), str(tmp_path / f"site-packages-{name}.py")
        Path(module.__file__).write_text(source)
        monkeypatch.setitem(sys.modules, name, module)

    for name in ("job_lib", "job_lib.rules", "job_lib.rates"):
        install(name, "BY = 1")
    of_caller = release_of(type("Rule", (), {"__module__": "job_lib.rules"}))
    install("job_lib.rates", "BY = 2")
    assert of_caller.require_same(earlier=[]) == ["job_lib.rates"]
    install("job_lib.rules", "BY = 2")
    with pytest.raises(InvalidArgument, match=r"module job_lib\.rules"):
        of_caller.require_same(earlier=[])


@pytest.mark.parametrize("case", ["function", "method"])
def test_a_function_tells_the_version_if_the_imported_file_was_replaced_unseen(release, tmp_path, case):
    of_caller = release_of(release(CHANGES[case], "1"))
    newest = (tmp_path / "job_code.py").read_text()
    release(CHANGES[case], "22")
    (tmp_path / "job_code.py").write_text(newest)
    with pytest.raises(InvalidArgument, match="module job_code"):
        of_caller.require_same(earlier=sys.modules)


@pytest.mark.long
def test_a_version_that_cannot_be_told_gives_one_warning(served, release, caplog):
    class WithOwnImport(Inline):
        def submit(self, function, /, *args):
            release(CHANGES["function"], "1")
            return super().submit(function, *args)

    assert backfill(served, release(CHANGES["function"], "1"), executor=WithOwnImport()).changed == ROWS
    assert caplog.text.count("may run another version of job_code") == 1


@pytest.mark.long
@pytest.mark.parametrize("is_condition", [False, True])
def test_a_worker_with_an_earlier_function_is_refused(served, release, is_condition):
    class WithEarlierModule(Inline):
        def submit(self, function, /, *args):
            release("def change(row): return row.id > @", "22")
            return super().submit(function, *args)

    function = release("def change(row): return row.id > @", "1")
    job = functools.partial(backfill, served, function)
    if is_condition:
        job = functools.partial(orders(index=[Index("customer", where=function)]).build_index, served, "customer")
    with pytest.raises(InvalidArgument, match="another version of module job_code"):
        job(executor=WithEarlierModule())


@pytest.mark.long
def test_a_rate_does_not_send_the_files_of_a_restore_through_the_caller(served, new_place, tmp_path, monkeypatch):
    class Watching(Inline):
        def submit(self, function, /, *args):
            if function is worker.pytikv_turn:
                carried.extend(args[1].content.part.notes.get("fetched") or ())
            return super().submit(function, *args)

    monkeypatch.setattr("pytikv.backup.format.parts.BLOCK_PAIRS", 10)
    monkeypatch.setattr("pytikv.backup.format.parts.STEP_PAIRS", 10)
    monkeypatch.setattr("pytikv.jobs.engine.TURN_S", 60)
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
    assert (export(filled, orders(), tmp_path / "out.jsonl").rows, stored_jobs(filled)) == (ROWS, [])


def test_an_export_needs_no_right_to_write(filled, tmp_path, monkeypatch):
    async def refuse(*_, **__):
        raise PermissionError

    monkeypatch.setattr("pytikv.jobs.slots.run_own", refuse)
    assert export(filled, orders(), tmp_path / "out.jsonl").rows == ROWS
