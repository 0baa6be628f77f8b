"""The result of `update_where` and `delete_where` tells whether a row has changed."""

import dataclasses
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.model import Progress, Table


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


@pytest.mark.long(after=1, on_tikv=True)
def test_one_of_several_racing_workers_gets_a_job(server):
    jobs = Table("claimed", Job, key="id")
    with server.connect() as db, ThreadPoolExecutor(6) as pool:
        jobs.put(db, Job(1))
        results = pool.map(
            lambda worker: jobs.select(id=1, worker=None).backfill(db, lambda _: {"worker": worker}), range(6)
        )
        assert [worker for worker, result in enumerate(results) if result] == [jobs.get(db, 1).worker]


def test_the_result_is_otherwise_a_progress_like_any_other(db):
    result, plain = Table("claimed", Job, key="id").select(id=1).delete_in_steps(db), Progress(0, 0, None)
    assert plain
    assert plain == result == plain != Progress(1, 1, None) != result
    assert (repr(result), hash(result)) == (repr(plain), hash(plain))
    assert not pickle.loads(pickle.dumps(result))
