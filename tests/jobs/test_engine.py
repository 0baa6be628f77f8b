"""A job does each step once, wherever its turns run and however often it is interrupted."""

import asyncio
import contextlib
from concurrent.futures import BrokenExecutor, Future, ThreadPoolExecutor

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.errors import ClientClosed, InvalidArgument, WrongType
from pytikv.jobs import pools, worker
from pytikv.jobs.engine import Job
from pytikv.jobs.errors import JobCancelled, WorkerFailed
from pytikv.jobs.ledgers import FileLedger, MemoryLedger
from pytikv.jobs.parts import JobPart, totals
from pytikv.jobs.splitting import split_by_region
from pytikv.jobs.stored import cancel_job, limit_job
from tests.jobs.counting import LABEL, SPANS, Increment, call, counters, fill, job_of, process_pool, run, stored_jobs
from tests.support.executors import Elsewhere
from tests.support.places import place
from tests.support.waiting import until

__all__ = ["place"]


class Stop(Exception):
    pass


def stop_at(rows):
    def on_progress(tally):
        if tally.counts["rows"] >= rows:
            raise Stop

    return on_progress


@pytest.fixture
def served(new_place):
    with new_place("served v2").connect() as db:
        yield db


@pytest.mark.parametrize("how", ["alone", "jobs", "threads"])
def test_an_interrupted_job_continues_with_other_workers_and_leaves_no_keys(place, how):
    with place.connect() as db, ThreadPoolExecutor(3) as pool:
        keys = fill(db)
        place.split(keys[13], keys[40])
        with pytest.raises(Stop):
            run(db, on_progress=stop_at(20))
        (status,) = stored_jobs(db)
        assert (status.label, status.units) == (LABEL, sum(counters(db)))
        parts = run(db, **{"alone": {}, "jobs": {"jobs": 4}, "threads": {"executor": pool}}[how])
        assert counters(db) == [1] * 60
        assert totals(parts)["rows"] == 60
        assert (len(parts) > 3) == (how != "alone")
        assert [key for key, _ in db.snapshot().scan(None, None)] == keys


@pytest.mark.long(on_tikv=True)
def test_an_asyncio_client_lends_threads_a_blocking_one(served):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(served) as db:
            with ThreadPoolExecutor(2) as pool:
                await job_of(db, executor=pool).run()

    fill(served)
    asyncio.run(main())
    assert counters(served) == [1] * 60


@pytest.mark.long(on_tikv=True)
def test_a_turn_that_runs_twice_repeats_no_step(served):
    fill(served)
    run(served, executor=Elsewhere(times=2), slice_s=0)
    assert counters(served) == [1] * 60


@pytest.mark.long(on_tikv=True)
def test_two_callers_share_a_job_and_one_finishes_it(served):
    db = served
    fill(db)
    finished = []

    async def finish(parts):
        finished.append(parts)

    async def both(core):
        jobs = [job_of(core, finish=finish, jobs=jobs) for jobs in (1, 3)]
        return await runtime_of(db).gather(*(job.run() for job in jobs))

    with pytest.raises(Stop):
        run(db, on_progress=stop_at(5))
    call(db, both)
    assert counters(db) == [1] * 60
    assert finished


def test_a_finish_that_failed_is_all_that_the_next_call_does(db):
    fill(db)
    calls = []

    async def finish(parts):
        calls.append(totals(parts)["rows"])
        if len(calls) == 1:
            raise Stop

    with pytest.raises(Stop):
        run(db, finish=finish)
    run(db, finish=finish)
    assert (calls, counters(db), stored_jobs(db)) == ([60, 60], [1] * 60, [])


@pytest.mark.parametrize("threads", [0, 2])
def test_an_error_keeps_the_finished_steps(db, threads):
    keys = fill(db)
    with ThreadPoolExecutor(2) as pool, pytest.raises(ZeroDivisionError):
        run(db, Increment(fails_at=keys[32]), executor=pool if threads else None)
    assert counters(db)[32] == 0
    # The error also stops the parts of other threads, wherever they are.
    if not threads:
        assert counters(db)[:25] == [1] * 25
    run(db)
    assert counters(db) == [1] * 60


def test_a_cancelled_job_commits_no_further_step_and_starts_again(place):
    with place.connect() as db, ThreadPoolExecutor(1) as other:
        fill(db)
        with pytest.raises(JobCancelled, match="was cancelled"):
            run(db, on_progress=lambda _: other.submit(call, db, cancel_job, "count").result())
        assert (sum(counters(db)), stored_jobs(db)) == (5, [])
        run(db)
        assert sum(counters(db)) == 65


def test_a_job_with_other_arguments_is_refused_and_an_unknown_one_is_named(db):
    fill(db)
    with pytest.raises(Stop):
        run(db, on_progress=stop_at(5))
    with pytest.raises(InvalidArgument, match="pytikv jobs cancel count"):
        run(db, identity="other")
    call(db, limit_job, "count", 7)
    assert stored_jobs(db)[0].rate == 7
    for function, args in ((cancel_job, ()), (limit_job, (5,))):
        with pytest.raises(InvalidArgument, match="no unfinished job 'other'"):
            call(db, function, "other", *args)


@pytest.mark.own_server("it needs an embedded store")
def test_what_cannot_reach_a_worker_is_refused_before_anything_is_written(new_place, served):
    with process_pool() as pool:
        with new_place("embedded").connect() as db, pytest.raises(InvalidArgument, match="embedded store"):
            run(db, executor=pool)
        with pytest.raises(InvalidArgument, match="top level of a module"):
            run(served, Increment(fails_at=lambda: 0), executor=pool)
        db = pytikv.TransactionClient.connect(served, token_provider=lambda: "t")
        with db, pytest.raises(InvalidArgument, match="options of the client"):
            run(db, executor=pool)
    with pytest.raises(WrongType, match="Executor"):
        run(served, executor=4)
    assert list(served.snapshot().scan(None, None)) == []


def secret_token():
    return "hunter2"


@pytest.mark.long(on_tikv=True)
def test_workers_have_the_options_of_the_client_and_tasks_show_none(served):
    fill(served)
    executor = Elsewhere()

    class Checking(Increment):
        async def work(self, time_slice):
            assert (time_slice.db.config.timeout, time_slice.db.config.token_provider()) == (17, "hunter2")
            await super().work(time_slice)

    pytest.importorskip("cloudpickle")
    with pytikv.TransactionClient.connect(served, token_provider=secret_token) as db:
        run(db.with_options(timeout=17), Checking(), executor=executor)
    assert set(executor.shown) == {"try_parcel(<pytikv job>,)", "pytikv_slice(<pytikv job>, <pytikv job>)"}


@pytest.mark.long
def test_a_job_continues_after_a_worker_process_has_died(served):
    keys = fill(served)
    with process_pool() as pool, pytest.raises(WorkerFailed, match="a worker has died"):
        run(served, Increment(dies_at=keys[41]), executor=pool)
    assert 0 < sum(counters(served)) < 60
    with process_pool(1) as pool:
        run(served, executor=pool)
    assert counters(served) == [1] * 60


@pytest.mark.parametrize("jobs", [1, 3])
def test_a_blocking_work_continues_from_a_file(db, tmp_path, jobs):
    def work(time_slice):
        while not time_slice.is_over:
            line = time_slice.part.counts.get("rows", 0)
            with time_slice.clients[0].begin() as txn:
                txn.put(f"{time_slice.part.name}{line}".encode(), b"")
            time_slice.advance(time_slice.part.moved(None, is_done=line == 3, rows=1), 1, time_slice.part.name)

    async def plan():
        return [JobPart(number, name=name) for number, name in enumerate("xyz")]

    path, results = tmp_path / "state", []
    with pytest.raises(Stop):
        Job([db], FileLedger(path, LABEL, "1"), work, plan, on_progress=stop_at(6)).run_blocking()
    with path.open("a") as file:
        file.write('{"number": 1, "cut off')
    with pytest.raises(InvalidArgument, match="other arguments"):
        Job([db], FileLedger(path, LABEL, "2"), work, plan).run_blocking()
    Job([db], FileLedger(path, LABEL, "1"), work, plan, jobs=jobs, on_result=results.append).run_blocking()
    assert sorted(results) == list("yyzzzz")
    assert len(list(db.snapshot().scan(None, None))) == 12
    assert not path.exists()


@pytest.mark.own_server("a real collection takes minutes")
def test_all_parts_of_a_reading_job_see_one_timestamp_that_a_collection_spares(new_place, tmp_path):
    async def work(time_slice):
        values = [value async for _, value in time_slice.db.snapshot(time_slice.ts).scan(b"a", b"d")]
        time_slice.advance(time_slice.part.moved(None, is_done=True, rows=sum(map(int, values)) + 1), 1)

    async def plan():
        return [JobPart(number, name=name) for number, name in enumerate("xyz")]

    def read(core, **options):
        return Job([core], FileLedger(tmp_path / "state", LABEL, ""), work, plan, reads_from=core, **options).run()

    with new_place("embedded").connect() as db:
        fill(db)
        with contextlib.suppress(Stop):
            runtime_of(db).run(read(core_of(db), on_progress=stop_at(1)))
        run(db)
        assert db.gc(0.001).blocker
        assert totals(call(db, read))["rows"] == 3


def test_a_worker_shares_its_clients_among_jobs_and_closes_them_when_it_is_idle(served, monkeypatch):
    shelf, parcels = worker._ParcelCache(), [worker.pack(Elsewhere(), [served], Increment().work) for _ in range(2)]
    monkeypatch.setattr(worker, "IDLE_S", 0.01)
    with shelf.use(parcels[0]) as first:
        with shelf.use(parcels[1]) as second:
            assert first.clients is second.clients
        until(lambda: len(shelf._unpacked) == 1)
        assert first.clients[0].current_timestamp()
    until(lambda: not shelf._unpacked)
    first.timer.join()
    with pytest.raises(ClientClosed):
        first.clients[0].current_timestamp()


def test_a_job_without_parts_is_finished_at_once(db):
    core = core_of(db)
    job = Job([core], MemoryLedger(LABEL), Increment().work, lambda: split_by_region(core, SPANS[:0]), jobs=2)
    assert runtime_of(db).run(job.run()) == []


def test_the_tasks_of_a_broken_pool_are_left_to_it(db, monkeypatch):
    class Breaking(ThreadPoolExecutor):
        def submit(self, function, /, *args):
            futures.append(Future())
            if len(futures) == 2:
                futures[0].set_exception(BrokenExecutor())
            return futures[-1]

    def stop_and_fail_the_rest(crew):
        stop(crew)
        for future in futures:
            if not future.done():
                future.set_exception(BrokenExecutor())

    futures, stop = [], pools._ExecutorPool.stop
    fill(db)
    monkeypatch.setattr(pools._ExecutorPool, "stop", stop_and_fail_the_rest)
    with Breaking() as pool, pytest.raises(WorkerFailed, match="has died"):
        run(db, executor=pool)
    assert not any(future.cancelled() for future in futures)
