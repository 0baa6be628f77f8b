"""A resource group's budget does not hold back the owner of a lock behind its own waiters."""

import pytest

import pytikv
from pytikv.codec import memcomparable
from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.testing.sim import World
from tests.client.resource_control.groups import settings
from tests.simulation.fleet import Fleet
from tests.support.lock_holders import add, holding, run

OPTIONS = {"resource_control": True, "resource_group": "poor"}
FILL_RATE = 40


@pytest.fixture
def fleet():
    with World(1) as world:
        fleet = Fleet(world, borders=(memcomparable.encode(b"j"),))
        fleet.start()
        fleet.pd.resource_groups.add(settings("poor", FILL_RATE))
        yield fleet


def seconds_beside_a_crowd(fleet, wanted, work, **options):
    """Return how long the owner of the key `a` works while others use up the budget to lock the key `wanted`."""
    rt = fleet.world.process("main")

    async def timed(owner):
        await rt.sleep(2.5)
        began = rt.now()
        async with owner:
            await work(owner)
            return rt.now() - began

    async def wait(txn):
        # By then PD has told the client its rate.
        await rt.sleep(2.4)
        await add(txn, wanted)

    async def use(db):
        owner = await holding(db, b"a")
        crowd = [await holding(db) for _ in range(80)]
        took_s, *_ = await rt.gather(timed(owner), *map(wait, crowd))
        return took_s

    return run(fleet, rt, OPTIONS | options, use)


async def read(txn):
    await txn.get(b"b")
    await txn.batch_get([b"c", b"d"])
    assert [pair async for pair in txn.scan(b"e", b"f")] == []


async def write(txn):
    await txn.get_for_update(b"b")
    await txn.put(b"z", b"1")
    await txn.commit()


async def roll_back(txn):
    await txn.rollback()


@pytest.mark.parametrize("options", [{}, {"bulkhead": 8}], ids=["alone", "with a bulkhead"])
@pytest.mark.parametrize("work", [read, write, roll_back])
def test_the_owner_passes_its_waiters(fleet, work, options):
    assert seconds_beside_a_crowd(fleet, b"a", work, **options) < 0.2


@pytest.mark.long
def test_an_owner_without_waiters_is_limited(fleet):
    with pytest.raises(pytikv.Overloaded):
        seconds_beside_a_crowd(fleet, b"other", read)


@pytest.mark.long
def test_transactions_on_one_key_keep_to_the_budget(fleet):
    rt, seconds = fleet.world.process("main"), 60

    async def worker(db, end):
        while rt.now() < end:
            await add(await holding(db), b"a")

    async def use(db):
        await rt.gather(*(worker(db, rt.now() + seconds) for _ in range(4)))

    run(fleet, rt, OPTIONS, use)
    used = fleet.pd.resource_groups.get(NULL_KEYSPACE_ID, "poor", with_stats=True).RUStats
    assert used.w_r_u + used.r_r_u == pytest.approx(FILL_RATE * seconds, rel=0.3)
