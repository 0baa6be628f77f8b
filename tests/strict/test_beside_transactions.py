"""Inside a transaction's block, a strict client cannot stand in for the transaction."""

import asyncio
from dataclasses import dataclass

import pytest

from pytikv import AsyncTransactionClient, InvalidArgument
from pytikv.model import Sequence, Table
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.patterns import Counter, Lease


@dataclass
class Seat:
    id: int
    guest: str = ""


seats = Table("beside_seat", Seat, key="id")


@pytest.fixture
def db(new_place):
    with new_place().connect(strict=True) as client:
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
    lambda db: seats.count(db),
    lambda db: list(seats.query(db)),
    lambda db: seats.select(id=1).all(db),
    lambda db: seats.select(id=1).count(db),
    lambda db: multi_get(db, {seats: [1]}),
]
WRITES = [
    batch,
    lambda db: load(db, seats, [Seat(2)]),
    lambda db: seats.select(id=1).delete_in_steps(db),
    lambda db: seats.select(id=1).backfill(db, lambda seat: {"guest": "a"}),
    lambda db: seats.update_where(db, {"guest": "a"}, id=1),
    lambda db: seats.delete_where(db, id=1),
    lambda db: seats.truncate(db),
    lambda db: seats.migrate(db),
    lambda db: seats.check(db, repair=True),
]


def test_reads_need_the_transaction_or_a_snapshot(db):
    for read in READS:
        with db.begin() as txn:
            with pytest.raises(InvalidArgument, match=r"pass the transaction, or db\.snapshot\(\)"):
                read(db)
            inside = [read(txn), read(db.snapshot()), read(db.with_options(strict=False))]
        assert inside == [read(db)] * 3


def test_jobs_that_write_are_refused(db):
    for write in WRITES:
        with pytest.raises(InvalidArgument, match="a rollback would not undo it"):
            db.run(lambda txn, write=write: write(db))
    assert seats.select().all(db) == [Seat(1)]


def test_patterns_and_reports_may_use_the_client(db):
    counter, lease = Counter("beside"), Lease("beside", ttl_s=600)
    with db.begin():
        counter.add(db, 2)
        assert counter.value(db) == 2
        assert Sequence("beside").next(db) == 1
        assert lease.acquire(db)
        lease.release(db)
        assert not seats.needs_migration(db)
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


def test_a_task_belongs_to_the_block_only_while_that_waits_for_it():
    async def main():
        async with await AsyncTransactionClient.connect("embedded://:memory:", strict=True) as db:
            done = asyncio.Event()

            async def helper(call, argument):
                try:
                    await call(db, argument)
                finally:
                    done.set()

            for wait in WAITS:
                for call in [(seats.get, 1), (seats.put, Seat(1))]:
                    with pytest.raises(InvalidArgument, match="inside a transaction"):
                        async with db.begin():
                            await wait(helper(*call))
            done.clear()
            async with asyncio.TaskGroup() as background, db.begin():
                background.create_task(helper(seats.put, Seat(2)))
                await done.wait()
            assert await seats.select().all(db) == [Seat(2)]

    asyncio.run(main())
