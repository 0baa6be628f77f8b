"""The queue of docs/howto/job-queue.md does not age, and takes late jobs in time. The tests run the page's own code."""

import contextvars
import datetime
import itertools
import random
import types

import pytest

import pytikv
from tests.project.docs.examples import blocks
from tests.support.deleted_keys import skipped
from tests.support.paths import ROOT

__all__ = ["skipped"]

PAGE = ROOT / "docs/howto/job-queue.md"
START = datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC)
# The page promises these delays.
OVERLAP_S, LATE_S, WORK_S = 1, 60, 300


def at(seconds):
    return START + datetime.timedelta(seconds=seconds)


class Queue:
    """The page's queue, with tiny pages and the virtual time `now`."""

    def __init__(self, db):
        self.db, self.now = db, 0.0
        self.guide = types.ModuleType(__name__)
        block = blocks(PAGE, "python")[0]
        source = "\n" * (block.line - 1) + block.text
        exec(compile(source, PAGE, "exec", dont_inherit=True), vars(self.guide))
        self.guide.datetime = types.SimpleNamespace(now=lambda zone: at(self.now))
        self.guide.time = types.SimpleNamespace(monotonic=lambda: self.now)
        self.guide.PAGE_SIZE = 3
        self.jobs = self.guide.jobs

    def worker(self):
        return self.guide.Worker(self.db)

    def add(self, due, count=1, txn=None):
        made = self.jobs.insert_many(txn or self.db, [self.guide.Job("work", at(due)) for _ in range(count)])
        return [job.id for job in made]

    def add_finished(self, due, count):
        self.jobs.delete_many(self.db, self.add(due, count))

    def finish(self, worker):
        """Take and delete one job, and return its id."""
        job = worker.take()
        assert self.jobs.delete(self.db, job.id)
        return job.id


@pytest.fixture
def queue():
    with pytikv.connect("embedded://:memory:") as db:
        yield Queue(db)


def test_an_idle_worker_skips_finished_jobs_only_once_a_minute(queue, skipped):
    queue.add_finished(-5, 50)
    worker, slow = queue.worker(), {}
    for queue.now in range(0, 130, 10):
        assert worker.take() is None
        if count := skipped.take():
            slow[queue.now] = count
    assert slow == {0: 50, 60: 50, 120: 50}


def test_an_idle_worker_leaves_the_entries_of_a_burst_behind(queue, skipped):
    worker = queue.worker()
    queue.add(0, 5)
    for _ in range(5):
        queue.finish(worker)
    # The entries that hid the jobs during their work lie in the future.
    for moment in (2, WORK_S + 2):
        queue.now = moment
        assert worker.take() is None
        assert skipped.take() >= 5
        assert (worker.take(), skipped.take()) == (None, 0)


@pytest.mark.long
@pytest.mark.parametrize("count", [1, 5])
def test_workers_do_not_go_back_over_jobs_with_the_same_time(queue, skipped, count):
    ids, workers = queue.add(0, 60), [queue.worker() for _ in range(count)]
    for id, worker in zip(ids, itertools.cycle(workers)):
        assert queue.finish(worker) == id
        assert skipped.take() < count


@pytest.mark.long
@pytest.mark.parametrize("pause_s", [0, 3, None])
def test_a_job_that_always_fails_holds_back_neither_the_position_nor_other_jobs(queue, skipped, pause_s):
    (failing,), worker = queue.add(-100), queue.worker()
    for queue.now in range(0, 50, 2):
        (id,) = queue.add(queue.now)
        for job in filter(None, (worker.take() for _ in range(2))):
            if job.id != failing:
                queue.jobs.delete(queue.db, job.id)
            elif pause_s is not None:
                queue.jobs.update(queue.db, failing, due=at(queue.now + pause_s))
        assert not queue.jobs.exists(queue.db, id)
        assert skipped.take() <= 6
    queue.now = WORK_S
    assert worker.take().id == failing


def test_back_dated_jobs_overtake_a_backlog_and_cost_one_scan_of_the_history(queue, skipped):
    queue.add_finished(-50, 50)
    backlog, worker = queue.add(0, 5), queue.worker()
    assert queue.finish(worker) == backlog[0]
    late = queue.add(-10_000_000, 5)
    queue.now = LATE_S
    skipped.take()
    assert [queue.finish(worker) for _ in range(9)] == late + backlog[1:]
    assert skipped.take() == 51


@pytest.mark.parametrize(("commit_s", "taken_s"), [(OVERLAP_S, OVERLAP_S), (OVERLAP_S + 1, LATE_S)])
def test_a_job_that_commits_behind_the_position_is_taken_in_time(queue, commit_s, taken_s):
    worker, txn = queue.worker(), queue.db.begin()
    (id,) = queue.add(0, txn=txn)
    queue.now = commit_s
    assert worker.take() is None
    txn.commit()
    queue.now = taken_s
    assert worker.take().id == id


def test_locked_jobs_are_skipped_and_taken_after_a_rollback(queue):
    *locked, free = queue.add(-10, 5)
    worker, other = queue.worker(), queue.db.begin(pessimistic=True)
    queue.jobs.get_many_for_update(other, locked)
    assert (worker.take().id, worker.take()) == (free, None)
    other.rollback()
    queue.now = LATE_S
    assert [job.id for job in iter(worker.take, None)] == locked


def test_a_job_that_another_worker_takes_during_the_claim_is_not_taken_twice(queue):
    (id,), txn = queue.add(0), queue.db.begin(pessimistic=True)
    seen = queue.jobs.get(queue.db, id)
    assert queue.worker().take().id == id
    assert queue.guide.claim(txn, seen) is None
    txn.commit()


def test_a_worker_that_loses_a_race_does_not_try_the_jobs_that_were_taken_meanwhile(queue):
    def overtaken(txn, seen):
        tried.append(seen.id)
        queue.guide.claim = claim
        while len(taken) < 2:
            taken.append(contextvars.Context().run(other.take).id)
        queue.guide.claim = overtaken
        return claim(txn, seen)

    ids, other, claim, tried, taken = queue.add(0, 3), queue.worker(), queue.guide.claim, [], []
    queue.guide.claim = overtaken
    assert (queue.worker().take().id, tried, taken) == (ids[2], [ids[0], ids[2]], ids[:2])


def test_a_retried_job_loses_its_place_in_the_page_of_another_worker(queue):
    ids, one, other = queue.add(-10, 3), queue.worker(), queue.worker()
    assert [one.take().id, other.take().id] == ids[:2]
    queue.jobs.update(queue.db, ids[1], due=at(0))
    assert [one.take().id, one.take().id] == [ids[2], ids[1]]


def test_a_claim_that_fails_does_not_move_the_position(queue):
    ids, worker, claim = queue.add(-10, 2), queue.worker(), queue.guide.claim

    def fail(txn, seen):
        claim(txn, seen)
        raise ConnectionError

    queue.guide.claim = fail
    with pytest.raises(ConnectionError):
        worker.take()
    queue.guide.claim = claim
    assert [(job.id, job.attempts) for job in iter(worker.take, None)] == [(id, 1) for id in ids]


class History:
    """Draws calls, and checks each `take` against the times of all jobs."""

    def __init__(self, queue, rng):
        self.queue, self.rng = queue, rng
        self.due, self.written = {}, {}

    def note(self, id, due):
        self.due[id], self.written[id] = due, self.queue.now

    def add(self):
        due = self.queue.now + self.rng.choice([0, 0, 0, -1, -2, -5000, 3, 100])
        for id in self.queue.add(due, self.rng.choice([1, 1, 4])):
            self.note(id, due)

    def take(self, worker):
        now, job = self.queue.now, worker.take()
        waiting = {id: due for id, due in self.due.items() if due <= now}
        overdue = [due for id, due in waiting.items() if max(due, self.written[id]) + LATE_S <= now]
        if job is None:
            assert not overdue
            assert all(self.written[id] > due + OVERLAP_S for id, due in waiting.items())
        else:
            assert waiting[job.id] <= min(overdue, default=now)
            self.work(job.id)

    def work(self, id):
        queue, outcome = self.queue, self.rng.choice(["done", "done", "done", "retry", "crash"])
        if outcome == "done":
            queue.jobs.delete(queue.db, id)
            del self.due[id]
        elif outcome == "retry":
            self.note(id, queue.now + self.rng.choice([0, 5]))
            queue.jobs.update(queue.db, id, due=at(self.due[id]))
        else:
            self.note(id, queue.now + WORK_S)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1, 5])
def test_generated_histories(queue, skipped, seed):
    rng, finished = random.Random(seed), 200
    queue.guide.PAGE_SIZE = rng.choice([1, 2, 20])
    queue.add_finished(-1000, finished)
    history, workers = History(queue, rng), [queue.worker() for _ in range(1 + seed % 3)]
    costs = []
    for _ in range(150):
        queue.now += rng.choices([0, 0.5, 2, LATE_S], [20, 20, 10, 2])[0]
        if rng.random() < 0.3:
            history.add()
        history.take(rng.choice(workers))
        costs.append(skipped.take())
    # A page looks one job ahead, so a full scan may pass the same entries twice.
    full_scans = len(workers) * (1 + queue.now // LATE_S)
    assert sum(cost > 20 for cost in costs) <= 2 * full_scans
    assert sorted(costs)[len(costs) // 2] <= 5
