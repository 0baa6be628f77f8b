"""Serializable transactions that lock a parent and then count its children wait for each other."""

import asyncio
import dataclasses

import pytest

import pytikv
from pytikv.model import Ref, Table
from tests.support.crowds import Counted, in_simulation, sim

__all__ = ["sim"]

OPTIONS = {"pessimistic": True, "isolation": "serializable"}
SEATS = 6


@dataclasses.dataclass
class Flight:
    id: int


@dataclasses.dataclass
class Seat:
    flight: int
    guest: int


flights = Table("locked_flight", Flight, key="id")
seats = Table("locked_seat", Seat, key=("flight", "guest"), refs={"flight": Ref(flights)})


def test_a_crowd_that_locks_the_parent_keeps_the_rule(new_place):
    async def book(db, guest):
        async def work(txn):
            await flights.get_for_update(txn, 1)
            if await seats.select(flight=1).count(txn) < SEATS:
                await asyncio.sleep(0)
                await seats.insert(txn, Seat(1, guest))

        await db.run(work, **OPTIONS)

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            await flights.put_many(db, [Flight(0), Flight(1)])
            await seats.put(db, Seat(0, 0))
            await asyncio.gather(*(book(db, guest) for guest in range(2 * SEATS)))
            return await seats.select(flight=1).count(db)

    assert asyncio.run(main()) == SEATS


@pytest.mark.long
@pytest.mark.parametrize("reads_first", [False, True], ids=["lock first", "read first"])
@pytest.mark.parametrize("clients", [1, 3])
@in_simulation
async def test_each_guest_needs_few_attempts_wherever_the_lock_is(sim, clients, reads_first):
    async def book(txn, guest):
        if reads_first:
            await flights.get(txn, 0)
        await flights.get_for_update(txn, 1)
        count = await seats.select(flight=1).count(txn)
        await seats.insert(txn, Seat(1, guest))
        return count

    guests, counted = 24, Counted(book)
    dbs = [await sim.connect() for _ in range(clients)]
    await flights.put_many(dbs[0], [Flight(0), Flight(1)])
    await seats.put(dbs[0], Seat(0, 0))
    counts = await sim.rt.gather(*(dbs[guest % clients].run(counted, guest, **OPTIONS) for guest in range(guests)))
    assert sorted(counts) == list(range(guests))
    # A call that conflicts with another client in its turn retries without locks first.
    assert counted.attempts <= (2.3 if clients == 1 else 3.2) * guests
    await sim.assert_nothing_is_left()
