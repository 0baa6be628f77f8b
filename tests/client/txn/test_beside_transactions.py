"""Inside a transaction's block, the client cannot stand in for the transaction."""

import asyncio
import contextvars
from dataclasses import dataclass
from datetime import datetime

import anyio
import pytest

from pytikv import AsyncTransactionClient, InvalidArgument
from pytikv.model import Sequence, Table
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.patterns import Counter, Lease
from pytikv.model.patterns.sweeper import Sweeper

pytestmark = pytest.mark.python_version


@dataclass
class Seat:
    id: int
    guest: str = ""


seats = Table("beside_seat", Seat, key="id")


@pytest.fixture
def db(new_place):
    with new_place().connect() as client:
        seats.put(client, Seat(1))
        yield client


def batch(db):
    with db.batch() as writer:
        writer.put(seats, Seat(2))


READS = [
    lambda db: seats.get(db, 1),
    lambda db: seats.get_many(db, [1]),
    lambda db: seats.exists(db, 1),
    lambda db: seats.by(db, id=1),
    lambda db: list(seats.select().iter(db)),
    lambda db: seats.select(id=1).all(db),
    lambda db: seats.select(id=1).count(db),
    lambda db: multi_get(db, {seats: [1]}),
]
WRITES = [
    batch,
    lambda db: load(db, seats, [Seat(2)]),
    lambda db: seats.select(id=1).delete_in_steps(db),
    lambda db: seats.select(id=1).backfill(db, lambda seat: {"guest": "a"}),
    lambda db: seats.truncate(db),
    lambda db: seats.check(db, repair=True),
]


def test_reads_need_the_transaction_or_a_snapshot(db):
    for read in READS:
        with db.begin() as txn:
            with pytest.raises(InvalidArgument, match=r"pass the transaction, or db\.snapshot\(\)"):
                read(db)
            inside = [read(txn), read(db.snapshot())]
            with pytest.warns(UserWarning, match="misses the transaction's writes"):
                inside.append(read(db.with_options(strict=False)))
        assert inside == [read(db)] * 3


def test_jobs_that_write_are_refused(db):
    for write in WRITES:
        with pytest.raises(InvalidArgument, match="a rollback would not undo it"):
            db.run(lambda txn, write=write: write(db))
    assert seats.select().all(db) == [Seat(1)]


@pytest.mark.parametrize("begins_strictly", [False, True])
def test_without_strict_a_write_warns_at_its_line_and_survives_the_rollback(db, begins_strictly):
    lenient = db.with_options(strict=False)
    with db.with_options(strict=begins_strictly).begin() as txn:
        for write in (lambda: seats.put(lenient, Seat(3)), lambda: batch(lenient)):
            with pytest.warns(UserWarning, match="a rollback will not undo it") as caught:
                write()
            assert {warning.filename for warning in caught} == {__file__}
        txn.rollback()
    assert seats.select().all(db) == [Seat(1), Seat(2), Seat(3)]


def test_patterns_and_reports_may_use_the_client(db):
    counter, lease = Counter("beside"), Lease("beside", ttl_s=600)
    with db.begin():
        db.run(counter.add, 2)
        assert counter.value(db.snapshot()) == 2
        assert Sequence("beside").next(db) == 1
        assert lease.acquire(db)
        lease.release(db)
        assert seats.index_states(db) == {}
        assert not seats.check(db).problems


async def in_group(work):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(work)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


WAITS = [
    asyncio.create_task,
    asyncio.gather,
    in_group,
    lambda work: asyncio.wait_for(work, 60),
    lambda work: asyncio.wait_for(asyncio.gather(asyncio.wait_for(work, 60)), 60),
]


CALLS = [(seats.get, 1), (seats.put, Seat(1))]


async def helper(db, call, argument):
    await call(db, argument)


def with_client(test):
    async def main():
        async with await AsyncTransactionClient.connect("embedded://:memory:") as db:
            await test(db)

    asyncio.run(main())


@pytest.mark.parametrize("wait", WAITS, ids=["task", "gather", "group", "wait_for", "nested"])
def test_a_task_that_the_block_is_seen_to_await_is_refused(wait):
    async def test(db):
        for call in CALLS:
            with pytest.raises(InvalidArgument, match="inside a transaction"):
                async with db.begin():
                    await wait(helper(db, *call))
        assert await seats.select().all(db) == []

    with_client(test)


async def as_completed(work):
    for one in asyncio.as_completed([work]):
        await one


async def in_anyio_group(work):
    async def wrapper():
        await work

    async with anyio.create_task_group() as group:
        group.start_soon(wrapper)


async def by_event(work):
    is_done, task = asyncio.Event(), asyncio.create_task(work)
    task.add_done_callback(lambda _: is_done.set())
    await is_done.wait()
    await task


@pytest.mark.parametrize("wait", [as_completed, in_anyio_group, by_event])
def test_any_other_task_of_an_open_block_is_refused_or_warned(wait):
    async def test(db):
        async def reported(call, remedy):
            with pytest.raises(InvalidArgument, match=f"given the client in .*task.* still open.* use .*{remedy}"):
                await helper(db, *call)
            assert await seats.select().all(db.snapshot()) == []
            with pytest.warns(UserWarning, match=f"given the client in .*task.* still open.* use .*{remedy}"):
                await helper(db.with_options(strict=False), *call)

        for call, remedy in zip(CALLS, ["db.snapshot", "db.run"], strict=True):
            async with db.begin():
                await wait(reported(call, remedy))
        assert await seats.select().all(db) == [Seat(1)]

    with_client(test)


def test_each_remedy_of_the_error_avoids_it():
    async def test(db):
        async def own_transactions():
            await db.run(seats.put, Seat(1))
            assert await seats.get(db.snapshot(), 1) == Seat(1)

        started_outside = asyncio.create_task(helper(db, seats.put, Seat(2)))
        async with db.begin():
            await by_event(own_transactions())
            await started_outside
            await asyncio.create_task(helper(db, seats.put, Seat(3)), context=contextvars.Context())
        assert await seats.select().all(db) == [Seat(1), Seat(2), Seat(3)]

    with_client(test)


def test_a_task_is_free_after_the_block_or_with_another_client():
    async def test(db):
        async with await AsyncTransactionClient.connect("embedded://:memory:") as other, db.begin():
            await by_event(helper(other, seats.put, Seat(1)))
            has_ended = asyncio.Event()

            async def later():
                await has_ended.wait()
                await seats.put(db, Seat(2))

            task = asyncio.create_task(later())
        has_ended.set()
        await task
        assert await seats.select().all(db) == [Seat(2)]

    with_client(test)


def test_a_task_is_refused_in_a_block_of_its_own():
    async def test(db):
        async def own_block():
            with pytest.raises(InvalidArgument, match="inside a transaction"):
                await db.run(lambda txn: seats.put(db, Seat(1)))

        async with db.begin():
            await by_event(own_block())

    with_client(test)


@dataclass
class Hold:
    id: int
    until: datetime


holds = Table("beside_hold", Hold, key="id", expires="until")


def test_a_sweeper_does_not_belong_to_the_block_that_starts_it():
    async def test(db):
        reads = asyncio.Queue()
        sweeper = Sweeper(db, [holds], on_sweep=lambda *_: reads.put_nowait(seats.get(db, 1)))
        await seats.put(db, Seat(1))
        async with db.begin(), sweeper:
            assert await (await asyncio.wait_for(reads.get(), 60)) == Seat(1)

    with_client(test)
