"""What travels to the processes of an executor, and how often."""

import dataclasses
import logging
import random
from concurrent.futures import Future

import pytest

import pytikv
from pytikv.calls.current import current_context, current_deadline
from pytikv.jobs import pools, releases, worker
from tests.jobs.counting import Increment, counters, fill, process_pool, run
from tests.support.executors import Elsewhere


@pytest.fixture
def served(new_place):
    with new_place("served v2").connect() as db:
        fill(db)
        yield db


class Processes(Elsewhere):
    """Runs tasks on several shelves. As in a pool, a process that has just returned a turn undone gets the next."""

    def __init__(self, monkeypatch, count, seed=0):
        super().__init__()
        self.rng, self.shelves, self.at = random.Random(seed), [worker._ParcelCache() for _ in range(count)], 0
        self.deliveries = []
        monkeypatch.setattr(worker, "_parcel_cache", lambda: self.shelves[self.at])
        monkeypatch.setattr(worker, "release", lambda parcel: [one.release(parcel.content[0]) for one in self.shelves])

    def submit(self, function, /, parcel, *args):
        if parcel.content[2]:
            self.deliveries.append(self.at)
        future = self.run(function, parcel, *args)
        if future.exception() or not isinstance(future.result(), worker.Missing):
            self.at = self.rng.randrange(len(self.shelves))
        return future

    def run(self, function, parcel, *args):
        return super().submit(function, parcel, *args)


@pytest.mark.parametrize("count", [2, 1, 3, 5])
def test_the_parcel_travels_once_to_each_process(served, monkeypatch, count):
    executor = Processes(monkeypatch, count, seed=count)
    run(served, Increment(batch=2), executor=executor, slice_s=0)
    assert counters(served) == [1] * 60
    assert len(executor.shown) > 30
    assert sorted(executor.deliveries) == list(range(count))


class LongTurn(Processes):
    """Process 0 takes the parcel that process 1 has asked for, and its turn lasts until process 1 has worked."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch, 2)
        self.held, self.outcome, self.idle_turns = Future(), None, 0

    def submit(self, function, /, parcel, *args):
        is_long = function is worker.pytikv_slice and parcel.content[2] and self.outcome is None
        self.at = 0 if is_long or function is worker.try_parcel or self.held.done() else 1
        future = self.run(function, parcel, *args)
        if is_long:
            self.outcome = future.result()
            return self.held
        if self.at == 1 and self.outcome is not None:
            self.idle_turns += 1
            if self.idle_turns == 50 or not isinstance(future.result(), worker.Missing):
                self.held.set_result(self.outcome)
        return future


def test_a_process_does_not_stay_idle_while_another_works_with_its_parcel(served, monkeypatch):
    monkeypatch.setattr(pools, "_DELIVERY_S", 0.001)
    executor = LongTurn(monkeypatch)
    run(served, executor=executor)
    assert counters(served) == [1] * 60
    assert 0 < executor.idle_turns < 50


@dataclasses.dataclass
class Nightly(Increment):
    async def work(self, time_slice):
        whose = current_context()
        assert (whose.resource_group, whose.priority, current_deadline()) == ("nightly", "low", None)
        await super().work(time_slice)


@pytest.mark.long
def test_real_processes_get_the_context_and_few_parcels(served, monkeypatch):
    with process_pool() as pool, pytikv.context(resource_group="nightly", priority="low"):
        submit, is_whole = pool.submit, []

        def noting(function, parcel, *args):
            is_whole.append(bool(parcel.content[2]))
            return submit(function, parcel, *args)

        monkeypatch.setattr(pool, "submit", noting)
        run(served, Nightly(batch=1), executor=pool, slice_s=0)
    assert counters(served) == [1] * 60
    assert sum(is_whole) < len(is_whole) / 3


def test_a_worker_with_another_patch_version_is_reported_once(served, monkeypatch, caplog):
    monkeypatch.setattr(releases, "__version__", "9.9.0")
    executor = Elsewhere(before=lambda _: monkeypatch.setattr(releases, "__version__", "9.9.1"))
    with caplog.at_level(logging.WARNING, "pytikv"):
        run(served, executor=executor)
    assert caplog.text.count("a worker has pytikv 9.9.1, but the caller has 9.9.0") == 1
    assert counters(served) == [1] * 60


def test_a_worker_with_another_minor_version_is_refused_before_it_writes(served, monkeypatch):
    monkeypatch.setattr(releases, "__version__", "9.9.0")
    executor = Elsewhere(before=lambda _: monkeypatch.setattr(releases, "__version__", "9.10.0"))
    with pytest.raises(pytikv.InvalidArgument, match=r"a worker has pytikv 9\.10\.0, but the caller has 9\.9\.0"):
        run(served, executor=executor)
    assert counters(served) == [0] * 60


def test_a_worker_that_lacks_a_class_of_the_job_is_refused_with_the_advice_to_upgrade(served, monkeypatch):
    parcel = worker.pack(Elsewhere(), [served], len)
    monkeypatch.delattr(releases, "CallerRelease")
    with pytest.raises(pytikv.InvalidArgument, match="the same version of pytikv"):
        worker.try_parcel(parcel)
