"""The result of a query that writes tells whether a row has changed, so workers can claim rows with it."""

import dataclasses
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.model import Progress, Table
from tests.support.crowds import in_simulation, sim

__all__ = ["sim"]


@dataclasses.dataclass
class Job:
    id: int
    worker: int | None = None


def test_the_result_is_true_only_if_a_row_has_changed(driver):
    db, do, jobs = driver.db, driver.do, Table("claimed", Job, key="id")
    do(jobs.put(db, Job(1)))
    assert do(jobs.select(id=1, worker=None).backfill(db, lambda _: {"worker": 1}))
    assert not do(jobs.select(id=1, worker=None).backfill(db, lambda _: {"worker": 2}))
    assert do(jobs.select(id=1).delete_in_steps(db))
    assert not do(jobs.select(id=1).delete_in_steps(db))


CLAIMS = {
    "update": lambda db, free, worker: free.update(db, worker=worker),
    "optimistic": lambda db, free, worker: db.run(lambda txn: free.update(txn, worker=worker), pessimistic=False),
    "pessimistic": lambda db, free, worker: db.run(lambda txn: free.update(txn, worker=worker), pessimistic=True),
    "backfill": lambda db, free, worker: free.backfill(db, lambda _: {"worker": worker}),
    "backfill with locks": lambda db, free, worker: free.backfill(db, lambda _: {"worker": worker}, batch=1),
}


@pytest.mark.parametrize("claim", CLAIMS)
def test_one_of_several_racing_workers_gets_a_job(server, claim):
    jobs, start = Table("claimed", Job, key="id"), threading.Barrier(6, timeout=60)

    def work(worker):
        won = []
        for id in range(5):
            start.wait()
            if CLAIMS[claim](db, jobs.select(id=id, worker=None), worker):
                won.append(Job(id, worker))
        return won

    with server.connect() as db, ThreadPoolExecutor(6) as pool:
        jobs.put_many(db, map(Job, range(5)))
        won = [job for some in pool.map(work, range(6)) for job in some]
        assert sorted(won, key=lambda job: job.id) == jobs.select().order_by("id").all(db)


@pytest.mark.parametrize("claim", ["update", "optimistic", "pessimistic", "backfill"])
@in_simulation
async def test_workers_that_begin_at_the_same_moment_claim_each_job_once(sim, claim):
    jobs = Table("claimed", Job, key="id", index=["worker"])
    dbs = [await sim.connect() for _ in range(3)]
    await jobs.put_many(dbs[0], [Job(1), Job(2)])
    workers = range(9)
    results = await sim.rt.gather(
        *(CLAIMS[claim](dbs[worker % 3], jobs.select(id=1 + worker % 2, worker=None), worker) for worker in workers)
    )
    winners = [worker for worker, result in zip(workers, results, strict=True) if result]
    assert winners == sorted(await jobs.select().values("worker").all(dbs[0]))


def test_a_job_that_has_finished_before_is_false(db):
    jobs = Table("claimed", Job, key="id")
    jobs.put(db, Job(1))
    first, second = (jobs.select().backfill(db, lambda _: {"worker": 1}, name="all", once=True) for _ in range(2))
    assert (bool(first), first.was_finished, bool(second), second.was_finished) == (True, False, False, True)


def test_the_result_is_otherwise_a_progress_like_any_other(db):
    result, plain = Table("claimed", Job, key="id").select(id=1).delete_in_steps(db), Progress(0, 0, None)
    assert plain
    assert plain == result == plain != Progress(1, 1, None) != result
    assert (repr(result), hash(result)) == (repr(plain), hash(plain))
    assert not pickle.loads(pickle.dumps(result))
