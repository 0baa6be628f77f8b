"""Serializable transactions that lock a parent and then count its children wait for each other."""

import asyncio
import collections
import dataclasses

import pytest

import pytikv
from pytikv.client.txn.writes.pessimistic import PessimisticLocks
from pytikv.model import Ref, Table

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


def run(db, work):
    return db.run(work, **OPTIONS)


def loop(db, work):
    for txn in db.attempts(**OPTIONS):
        with txn:
            work(txn)


async def async_loop(db, work):
    async for txn in db.attempts(**OPTIONS):
        async with txn:
            await work(txn)


def is_free(db, key):
    try:
        db.run(lambda txn: txn.lock_keys([key], wait=0), pessimistic=True, attempts=1)
    except pytikv.KeyLocked:
        return False
    return True


@pytest.mark.parametrize("retried", [run, async_loop])
def test_each_guest_of_a_crowd_needs_at_most_two_attempts(new_place, retried):
    attempts = collections.Counter()

    async def book(db, guest):
        async def work(txn):
            attempts[guest] += 1
            await flights.get_for_update(txn, 1)
            if await seats.select(flight=1).count(txn) < SEATS:
                await asyncio.sleep(0)
                await seats.insert(txn, Seat(1, guest))

        await retried(db, work)

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(new_place().url, strict=True) as db:
            await flights.put_many(db, [Flight(0), Flight(1)])
            await seats.put(db, Seat(0, 0))
            await asyncio.gather(*(book(db, guest) for guest in range(2 * SEATS)))
            return await seats.select(flight=1).count(db)

    assert asyncio.run(main()) == SEATS
    assert max(attempts.values()) == 2


def outdated_once(db, first_step):
    """Return a function whose first attempt fails its check, and a list of whether `parent` is free at each start."""
    was_free = []

    def work(txn):
        was_free.append(is_free(db, b"parent"))
        if len(was_free) == 1:
            db.run(lambda other: other.put(b"child", b"1"))
        first_step(txn)
        txn.put(b"copy", txn.get(b"child") or b"none")

    return work, was_free


@pytest.mark.parametrize("retried", [run, loop])
def test_a_retry_begins_with_the_first_lock_of_the_attempt_before(db, retried):
    work, was_free = outdated_once(db, lambda txn: txn.get_for_update(b"parent"))
    retried(db, work)
    assert was_free == [True, False]
    assert db.snapshot().get(b"copy") == b"1"


@pytest.mark.parametrize(
    "first_step",
    [
        lambda txn: (txn.get(b"other"), txn.get_for_update(b"parent")),
        lambda txn: (list(txn.scan(b"x", b"y")), txn.get_for_update(b"parent")),
        lambda txn: (txn.get_for_update(b"other"), txn.get_for_update(b"parent")),
        lambda txn: txn.get_for_update(b"parent", wait=5),
    ],
    ids=["after a get", "after a scan", "second lock", "own wait"],
)
def test_other_locks_are_left_to_the_function(db, first_step, monkeypatch):
    lock, locked = PessimisticLocks.lock_before_start, []
    monkeypatch.setattr(PessimisticLocks, "lock_before_start", lambda *args: locked.extend(args[1]) or lock(*args))
    work, _ = outdated_once(db, first_step)
    run(db, work)
    assert b"parent" not in locked
    assert db.snapshot().get(b"copy") == b"1"


def test_a_retry_that_fails_to_begin_releases_its_lock(db, monkeypatch):
    lock = PessimisticLocks.lock_before_start

    async def lock_and_fail(*args):
        await lock(*args)
        raise pytikv.ConnectionFailed("PD is gone")

    monkeypatch.setattr(PessimisticLocks, "lock_before_start", lock_and_fail)
    work, was_free = outdated_once(db, lambda txn: txn.get_for_update(b"parent"))
    with pytest.raises(pytikv.ConnectionFailed):
        db.run(work, attempts=2, **OPTIONS)
    assert was_free == [True]
    # The lock itself would last for 20 s.
    db.run(lambda txn: txn.lock_keys([b"parent"], wait=15), pessimistic=True, attempts=1)
    assert db.snapshot().get(b"copy") is None
