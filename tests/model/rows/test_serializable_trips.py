"""What the check costs in round trips, and that transactions go on under contention. Both in virtual time."""

import dataclasses

import pytest

from tests.support.round_trips import KINDS, TRIP_S, User, filled, simulate, trips_of

KEYS = [b"k%04d" % number for number in range(1000)]


async def only_reads(txn):
    await txn.batch_get(KEYS)
    assert [pair async for pair in txn.scan(b"k", b"l")]


async def writes_what_it_read(txn):
    await txn.batch_put(await txn.batch_get(KEYS[:3]))


async def reads_keys(txn):
    await txn.batch_get(KEYS)
    await txn.put(b"out", b"")


async def scans_all_regions(txn):
    assert len([pair async for pair in txn.scan(b"k", b"l", reverse=True)]) == len(KEYS)
    await txn.put(b"out", b"")


async def reads_many_ranges(txn):
    for key in KEYS[::2]:
        assert [pair async for pair in txn.scan_prefix(key)]
    await txn.batch_get(KEYS[1::2])
    await txn.put(b"out", b"")


@pytest.mark.long
@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_check_costs_two_trips_however_much_was_read(pessimistic):
    async def work(db, rt):
        await db.run(lambda txn: txn.batch_put(dict.fromkeys(KEYS, b"value")))
        await db.split(KEYS[100::100])
        await db.run(only_reads)
        more = {}
        for body in (only_reads, writes_what_it_read, reads_keys, scans_all_regions, reads_many_ranges):
            trips = []
            for isolation in ("SI", "serializable"):
                txn = await db.begin(pessimistic, isolation=isolation)
                await body(txn)
                trips.append(await trips_of(rt, txn.commit()))
            more[body] = trips[1] - trips[0]
        return list(more.values())

    assert simulate(work) == [0, 0, 2, 2, 2]


def test_a_lock_that_meets_a_newer_version_of_the_same_value_needs_no_check():
    async def work(db, rt):
        await db.run(lambda txn: txn.put(b"k", b"same"))
        txn = await db.begin(pessimistic=True, isolation="serializable")
        await txn.get(b"k")
        await db.run(lambda other: other.put(b"k", b"same"))
        await txn.put(b"k", b"own")
        return await trips_of(rt, txn.commit())

    assert simulate(work) == 2


@pytest.mark.parametrize("kind", KINDS)
def test_a_row_that_is_read_and_put_back_needs_no_check(kind):
    async def work(db, rt):
        users = await filled(db, kind, rows=20, cities=5)
        txn = await db.begin(isolation="serializable")
        await users.put(txn, dataclasses.replace(await users.by(txn, email="u7"), visits=1))
        await users.update(txn, 8, email="u8", visits=1)
        return await trips_of(rt, txn.commit())

    assert simulate(work) == 2


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_one_line_calls_by_key_cost_no_further_trip(kind):
    async def work(db, rt):
        users = await filled(db, kind, rows=20, cities=5)
        calls = {
            "get": lambda: users.get(db, 1),
            "insert": lambda: users.insert(db, User(None, "new", 1)),
            "put of a new row": lambda: users.put(db, User(900, "newer", 1)),
            "put of the same": lambda: users.put(db, User(900, "newer", 1, revision=int(kind == "everything"))),
            "update": lambda: users.update(db, 2, visits=1),
            "update of a unique field": lambda: users.update(db, 3, email="other"),
            "update of a group": lambda: users.update(db, 4, photo=b"photo"),
            "update of a missing row": lambda: users.update(db, 901, visits=1),
            "delete": lambda: users.delete(db, 5),
            "delete_many": lambda: users.delete_many(db, [6, 902]),
        }
        return {name: await trips_of(rt, call()) for name, call in calls.items()}

    assert simulate(work, isolation="serializable") == simulate(work)


@pytest.mark.long
@pytest.mark.parametrize("pessimistic", [False, True])
def test_workers_that_count_a_range_and_insert_into_it_all_finish_beside_readers(pessimistic):
    async def work(db, rt):
        await db.split([b"k08"])
        left = set(range(16))

        async def count_and_insert(txn, number):
            count = len([pair async for pair in txn.scan(b"k", b"l")])
            await txn.put(b"k%02d" % number, b"%d" % count)

        async def worker(number):
            await db.run(count_and_insert, number, isolation="serializable", pessimistic=pessimistic)
            left.remove(number)

        async def reader():
            while left:
                assert len([pair async for pair in db.snapshot().scan(b"k", b"l")]) <= 16

        began = rt.now()
        await rt.gather(*map(worker, range(16)), *(reader() for _ in range(4)))
        return rt.now() - began, [int(value) async for _, value in db.snapshot().scan(b"k", b"l")]

    seconds, counts = simulate(work)
    assert sorted(counts) == list(range(16))
    assert seconds < 10_000 * TRIP_S
