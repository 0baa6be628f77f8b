"""A run ends with the same data after a kill at any commit, beside other runs, and after it was overtaken."""

import asyncio
import contextlib
import functools
import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.errors import DeadlineExceeded, TikvError
from pytikv.jobs.stored import StoreLedger
from pytikv.model import SchemaError, Table
from pytikv.model.migrations.runner import lock, loop
from tests.jobs.counting import stored_jobs
from tests.model.migrations.runner.commits import at_commits, store_with
from tests.model.migrations.runner.shop import (
    BACKFILL,
    ORDER,
    RAISE,
    USER,
    Order,
    User,
    column,
    fill,
    orders,
    pairs,
    texts,
    users,
)
from tests.support import model_simulation

STRIDE = 5
"""A run is suspended at every fifth commit. Set this to 1 after a change to the runner."""
COUNT = """
async def count(db):
    async def add(txn):
        await txn.put(b"calls", (await txn.get(b"calls") or b"") + b"+")

    await db.run(add)
"""


class Died(TikvError):
    """Ends a run without recording a failure of its step."""


@pytest.fixture
def history(folder):
    """A folder with every kind of work."""
    folder.write(1, f"{USER % ''}, {ORDER % ''}")
    before = 'AddIndex("user", "email", unique=True), AddIndex("user", "credit"), AddReference("order", "user", "user")'
    folder.write(2, before, f'Run(count, ["user", "order"]), {BACKFILL}', RAISE + COUNT)
    after = 'AddCheck("user", "some", c.credit > 0), DropIndex("user", "email"), DropField("user", "email", fill="")'
    return folder.write(3, "", f'{after}, DropTable("order")')


def fill_tables(db):
    fill(db, 3)
    orders().put(db, Order(1, 1))


def outcome(db):
    """Return all that is stored for the tables, except timestamps."""
    jobs = users().schema.place.jobs_head
    stored = {key: value for key, value in pairs(db).items() if key[:1] == b"\x02" and not key.startswith(jobs)}
    return {key: re.sub(rb"\d{18}", b"", value) for key, value in stored.items()}, stored_jobs(db)


STEPS = {
    "new store": f'Run(count, "user"), {BACKFILL}, DropField("user", "credit")',
    "adoption": "",
    "index": 'AddIndex("user", "email", unique=True)',
    "reference": 'AddReference("order", "user", "user")',
    "backfill": BACKFILL,
    "check": 'AddCheck("user", "some", c.credit >= 0)',
    "dropped index": 'DropIndex("order", "user")',
    "dropped field": 'DropField("user", "credit")',
    "dropped table": 'DropTable("order")',
}


@pytest.fixture(params=STEPS)
def deploy(request, folder, db):
    """Prepare the store for one kind of step, and return the call that runs it."""
    kind = request.param
    folder.write(1, USER % "" if kind == "adoption" else f"{USER % ''}, {ORDER % ''}")
    if kind not in ("new store", "adoption"):
        folder.apply(db)
    if kind != "new store":
        fill_tables(db)
    folder.write(2, "", STEPS[kind], RAISE + COUNT)
    return functools.partial(folder.apply, stopped=kind != "new store", batch=2)


@pytest.mark.long
@pytest.mark.own_server("it copies the store after each commit")
def test_a_kill_after_any_commit(deploy, db, monkeypatch):
    moments = []
    with monkeypatch.context() as patch:
        at_commits(patch, lambda txn: lambda: moments.append(txn.commit_ts))
        deploy(db)
    assert len(moments) > 5
    wanted = outcome(db)
    for number, ts in enumerate(moments):
        with store_with(dict(db.snapshot(ts).scan())) as survivor:
            deploy(survivor)
            assert outcome(survivor) == wanted, number


@pytest.mark.long
@pytest.mark.own_server("it suspends a call within the process")
@pytest.mark.parametrize("deaths", [0, 1, 2])
def test_a_suspended_run_that_has_lost_the_lock_changes_nothing(deploy, db, monkeypatch, deaths):
    """The other run ends, or dies before it records its work, or then dies again after it has begun the job anew."""

    async def die_before_record(*arguments):
        raise Died

    async def die_after_begin(*arguments, begin=StoreLedger.begin):
        await begin(*arguments)
        raise Died

    def overtake(txn):
        # A pessimistic transaction would keep the other run waiting until its locks expire.
        may_pause = threading.current_thread() is threading.main_thread() and not txn.is_pessimistic
        if not may_pause or next(commits) != suspended_at:
            return
        for attempt in range(max(deaths, 1)):
            lock._in_process.clear()
            with monkeypatch.context() as patch, contextlib.suppress(Died):
                if deaths:
                    patch.setattr(loop, "commit", die_before_record)
                if attempt:
                    patch.setattr(StoreLedger, "begin", die_after_begin)
                pool.submit(deploy, store).result()

    start, commits, suspended_at = pairs(db), itertools.count(), -1
    at_commits(monkeypatch, overtake)
    deploy(db)
    wanted_data, wanted_jobs = outcome(db)
    count = next(commits)
    stride = 1 if deaths else STRIDE
    with ThreadPoolExecutor(1) as pool:
        for suspended_at in range(stride - 1, count, stride):
            commits = itertools.repeat(None)
            with store_with(start) as store:
                commits = itertools.count()
                deploy(store)
                data, jobs = outcome(store)
                assert data == wanted_data, suspended_at
                # The job that the other run has begun anew may stay unfinished.
                assert jobs == wanted_jobs or deaths == 2, suspended_at


@pytest.mark.long(on_tikv=True)
def test_ten_replicas_do_each_step_once(history, db):
    fill_tables(db)
    start = threading.Barrier(10)

    def replica(_):
        start.wait(60)
        return texts(history.apply(db, stopped=True, batch=2)), column(db)

    with ThreadPoolExecutor(10) as pool:
        results = list(pool.map(replica, range(10)))
    steps = [step for done, _ in results for step in done]
    assert (len(steps), db.snapshot().get(b"calls")) == (len(set(steps)), b"+")
    assert [credits for _, credits in results] == [[1, 2, 3]] * 10


def test_a_replica_waits_only_for_the_steps_that_it_needs(shop, db):
    def replica():
        with pytest.raises(DeadlineExceeded), pytikv.deadline(0.05):
            shop.finish(db)
        return shop.apply(db)

    def meanwhile(step, progress):
        if not results:
            results.append(pool.submit(replica).result())

    results = []
    shop.write(2, "", BACKFILL, RAISE).apply(db)
    with ThreadPoolExecutor(1) as pool:
        shop.finish(db, batch=2, on_progress=meanwhile)
    assert (results, column(db)) == ([[]], [1, 2, 3, 4, 5])


class Replicas(model_simulation.Work):
    def __init__(self, folder):
        self.folder = folder

    async def prepare(self, db):
        await users().put_many(db, [User(at, str(at), at) for at in range(5)])
        await orders().put(db, Order(1, 1))

    async def client(self, db, name, rt, rng):
        try:
            await self.folder.apply(db, stopped=True, batch=2)
        except SchemaError:
            raise
        except TikvError:
            return

    async def finish(self, db):
        await self.folder.apply(db, stopped=True)
        found = await (await Table.reflect(db, "user")).select().order_by("credit").all(db)
        assert found == [{"id": at, "credit": at + 1} for at in range(5)]


@pytest.mark.long
@pytest.mark.parametrize("seed", [3])
def test_replicas_that_die_in_a_cluster_with_faults(history, seed):
    assert model_simulation.run(seed, Replicas(history))


def test_an_asyncio_caller_runs_both_kinds_of_function(folder, new_place):
    async def main():
        async with await pytikv.connect_async(new_place().url) as db:
            with pytest.raises(ZeroDivisionError):
                await folder.write(1, USER % "", steps, code + "; 1 / 0").apply(db)
            await folder.write(1, USER % "", steps, code).apply(db)
            return await db.snapshot().batch_get([b"calls", b"plain"]), (await folder.status(db))[0].state

    steps = 'Run(count, "user"), Run(plain, "user")'
    code = COUNT + "def plain(db): db.run(lambda txn: txn.put(b'plain', b'+'))"
    assert asyncio.run(main()) == ({b"calls": b"+", b"plain": b"+"}, "finished")
