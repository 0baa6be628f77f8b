"""Group commits of real threads and asyncio tasks."""

import asyncio
import contextlib
import dataclasses
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import errors
from pytikv.model import Sequence, Table
from pytikv.model.patterns import GroupCommit, group_commit
from tests.support.crowds import add_one
from tests.support.waiting import until


@dataclasses.dataclass
class Order:
    guest: int
    id: int | None = None


@pytest.fixture(autouse=True)
def _endless_patience(monkeypatch):
    monkeypatch.setattr(group_commit.pattern, "MAX_DELAY_S", 60)


@pytest.fixture
def place(new_place):
    return new_place("served v2")


@contextlib.contextmanager
def queued_threads(db, functions):
    """Yield the futures of calls that wait behind a first one. That one ends with the block."""
    sales, gate = GroupCommit(db, max_seconds=10), threading.Event()
    with ThreadPoolExecutor(len(functions) + 1) as pool:
        pool.submit(sales.run, lambda txn: gate.wait(20))
        until(lambda: sales._queues)
        [queue] = sales._queues.values()
        calls = [pool.submit(lambda fn=fn: sales.run(fn, threading.get_ident())) for fn in functions]
        until(lambda: len(queue.waiting) == len(functions))
        try:
            yield calls
        finally:
            gate.set()


def count_up(txn, caller):
    assert threading.get_ident() == caller
    count = int(txn.get(b"row") or 0)
    txn.put(b"row", b"%d" % (count + 1))
    return count, txn.start_ts


@pytest.mark.parametrize("is_served", [False, True])
def test_each_thread_runs_its_own_function_in_one_transaction(place, is_served):
    def fail(txn, caller):
        count_up(txn, caller)
        raise KeyError(caller)

    def interrupt(txn, caller):
        count_up(txn, caller)
        raise KeyboardInterrupt

    with pytikv.connect(place.url, **place.options) if is_served else pytikv.connect("embedded://:memory:") as db:
        with queued_threads(db, [fail, interrupt, add_one, *[count_up] * 5]) as calls:
            pass
        assert [type(call.exception()) for call in calls[:3]] == [KeyError, KeyboardInterrupt, errors.WrongType]
        counts, timestamps = zip(*(call.result() for call in calls[3:]), strict=True)
        assert (sorted(counts), len(set(timestamps)), db.snapshot().get(b"row")) == (list(range(5)), 1, b"5")


def test_a_transaction_that_outlives_its_function_writes_nothing():
    kept = []

    def keep_and_use_earlier(txn, caller):
        kept.append(txn)
        kept[0].put(b"row", b"%d" % len(kept))

    with pytikv.connect("embedded://:memory:") as db:
        with queued_threads(db, [keep_and_use_earlier] * 2) as calls:
            pass
        assert {type(call.exception()) for call in calls} == {type(None), errors.InvalidArgument}
        assert db.snapshot().get(b"row") == b"1"


def test_closing_the_client_ends_the_waiting_calls(place):
    db = pytikv.connect(place.url, **place.options)
    with queued_threads(db, [count_up] * 3) as calls:
        db.close()
        assert [type(call.exception(20)) for call in calls] == [errors.ClientClosed] * 3


def run_in_one_group(place, *functions):
    """Return how each function ends, and the stored pairs whose keys begin with `row`."""

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            sales = GroupCommit(db, max_seconds=10)
            calls = [sales.run(lambda txn: txn.get(b"first")), *(sales.run(fn, db) for fn in functions)]
            ends = await asyncio.gather(*calls, return_exceptions=True)
            return ends[1:], {key: value async for key, value in db.snapshot().scan_prefix(b"row")}

    return asyncio.run(main())


@pytest.mark.usefixtures("recorder")
def test_a_function_may_overlap_its_own_calls(place):
    orders = Table("order", Order, key="id", ids=Sequence("order"))

    async def overlap(txn, db):
        await asyncio.gather(txn.get(b"%d" % id(asyncio.current_task())), orders.insert(txn, Order(1)), add_one(txn))
        return await orders.select().count(txn), txn.start_ts

    ends, stored = run_in_one_group(place, overlap, overlap)
    assert (ends, stored) == ([(1, ends[0][1]), (2, ends[0][1])], {b"row": b"2"})


@pytest.mark.parametrize("is_reading", [False, True])
def test_a_task_that_outlives_a_failed_function_writes_nothing(place, is_reading):
    tasks = []

    async def late(txn):
        await (txn.get(b"uncached") if is_reading else asyncio.sleep(0))
        await txn.put(b"row of the task", b"1")

    async def fail(txn, db):
        tasks.append(asyncio.create_task(late(txn)))
        await asyncio.sleep(0)
        raise KeyError

    async def follow(txn, db):
        await asyncio.wait(tasks)
        return await add_one(txn)

    ends, stored = run_in_one_group(place, fail, follow)
    assert (type(ends[0]), ends[1], stored) == (KeyError, 0, {b"row": b"1"})
    # A call that is running may still write, into the savepoint that is then undone.
    assert all(isinstance(task.exception(), errors.TikvError) or is_reading for task in tasks)


def test_a_call_that_is_cancelled_before_the_commit_writes_nothing(place):
    tasks = []

    async def cancelled(txn, db):
        tasks.append(asyncio.current_task())
        await add_one(txn)

    async def cancel(txn, db):
        tasks[0].cancel()
        await asyncio.wait(tasks)
        return await add_one(txn)

    ends, stored = run_in_one_group(place, cancelled, cancel)
    assert (type(ends[0]), ends[1], stored) == (asyncio.CancelledError, 0, {b"row": b"1"})


def test_the_client_is_refused_in_place_of_the_transaction(place):
    orders = Table("order", Order, key="guest")
    [end], _ = run_in_one_group(place, lambda txn, db: orders.insert(db, Order(1)))
    assert "was given the client inside a transaction" in str(end)


@pytest.mark.parametrize(
    ("use", "text"),
    [
        (lambda db: GroupCommit("db"), "transaction client"),
        (lambda db: GroupCommit(db, max_calls=0), "max_calls"),
        (lambda db: GroupCommit(db, max_bytes="1"), "max_bytes"),
        (lambda db: GroupCommit(db, max_seconds=0), "max_seconds"),
        (lambda db: GroupCommit(db).run(None), "needs a function"),
        (lambda db: GroupCommit(db).run(count_up, 1, key=(1, [1])), "key must be hashable.*'list'"),
    ],
)
def test_bad_arguments_are_named(use, text):
    with pytikv.connect("embedded://:memory:") as db, pytest.raises(errors.InvalidArgument, match=text):
        use(db)
