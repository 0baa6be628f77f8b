"""Guards react to a store's trouble only, and never leave the outcome of a commit open. In simulated time."""

import collections
import contextlib

import pytest

from pytikv import (
    AsyncRawClient,
    AsyncTransactionClient,
    CircuitOpen,
    CommitUndetermined,
    RegionUnavailable,
    TikvError,
    deadline,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.sim import World
from tests.simulation.fleet import URL, Fleet

GUARDS = {"breaker": True, "bulkhead": 64, "adaptive_limit": True, "retry_budget": 0.1}
each_guard = pytest.mark.parametrize(
    "options", [*({name: value} for name, value in GUARDS.items()), GUARDS], ids=[*GUARDS, "all"]
)
# The breaker refuses first, which could hide what the others do.
breaker_and_others = pytest.mark.parametrize(
    "options", [GUARDS, {**GUARDS, "breaker": None}], ids=["all", "no breaker"]
)
KEYS = [b"%03d" % number for number in range(40)]
PROTOCOLS = {"1pc": {}, "async": {"one_pc": False}, "2pc": {"one_pc": False, "async_commit": False}}


@pytest.fixture
def fleet():
    with World(1) as world:
        fleet = Fleet(world)
        fleet.start()
        yield fleet


@pytest.fixture
def rt(fleet):
    return fleet.world.process("main")


def run(fleet, rt, kind, options, use):
    async def main():
        async with await kind._open(rt, URL, {"api_version": 1, **options}) as client:
            return await use(client)

    return fleet.world.run(main())


# --- commits ----------------------------------------------------------------------------------------------------------


async def commit_during_an_outage(fleet, rt, db, protocol, down_s):
    """The store dies while the requests that decide eight commits are under way."""
    txns = [await db.begin(**PROTOCOLS[protocol]) for _ in range(8)]
    for key, txn in zip(KEYS, txns, strict=False):
        await txn.get(key)
        await txn.put(key, b"v")

    async def restart():
        await rt.sleep(0.3 if protocol == "2pc" else 0.1)
        fleet.crash(1)
        fleet.trouble(1).heal()
        await rt.sleep(down_s)
        fleet.revive(1)

    fleet.trouble(1).delay_seconds = 0.2
    await rt.gather(restart(), *(txn.commit() for txn in txns))


@pytest.mark.long
@breaker_and_others
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_commit_that_is_under_way_outlasts_a_restart(fleet, rt, options, protocol):
    run(fleet, rt, AsyncTransactionClient, options, lambda db: commit_during_an_outage(fleet, rt, db, protocol, 3))


@pytest.mark.long
def test_such_a_commit_ends_at_its_deadline_and_new_calls_still_fail_at_once(fleet, rt):
    async def use(db):
        began = rt.now()
        with pytest.raises(CommitUndetermined):
            await commit_during_an_outage(fleet, rt, db, "1pc", 100)
        assert 4 < rt.now() - began < 5.1
        began = rt.now()
        with pytest.raises(TikvError):
            await db.snapshot().get(b"000")
        assert rt.now() - began < 1

    run(fleet, rt, AsyncTransactionClient, {**GUARDS, "timeout": 5}, use)


# --- clean-up ---------------------------------------------------------------------------------------------------------


@pytest.mark.long
@breaker_and_others
def test_locks_of_a_rollback_during_an_outage_go_soon_after_it(fleet, rt, options):
    async def give_up(txn):
        with contextlib.suppress(TikvError), deadline(0.5):
            await txn.get(b"price")
        with deadline(0.5):
            await txn.rollback()

    async def use(db):
        txns = [await db.begin(pessimistic=True) for _ in KEYS]
        for key, txn in zip(KEYS, txns, strict=True):
            await txn.lock_keys([key])
        assert len(await db.list_locks()) == len(KEYS)
        fleet.crash(1)
        await rt.gather(*map(give_up, txns))
        await rt.sleep(2)
        fleet.revive(1)
        await rt.sleep(12)
        assert await db.list_locks() == []

    run(fleet, rt, AsyncTransactionClient, options, use)


@each_guard
def test_an_own_async_commit_does_not_refuse_a_lock_without_waiting(fleet, rt, options):
    async def slow_commits(rpc, proceed):
        if rpc.name == "KvCommit":
            await rt.sleep(1)
        return await proceed(rpc)

    async def use(db):
        async with db.begin(one_pc=False) as txn:
            await txn.put(b"seat", b"held")
        async with db.begin(pessimistic=True) as txn:
            assert await txn.get_for_update(b"seat", wait=0) == b"held"

    run(fleet, rt, AsyncTransactionClient, options | {"interceptors": (slow_commits,)}, use)


# --- a healthy cluster ------------------------------------------------------------------------------------------------


class Moved:
    """An interceptor. Each region is not found for the next `times` requests."""

    def __init__(self):
        self.times, self.asked = 0, collections.Counter()

    async def __call__(self, rpc, proceed):
        region = kvrpcpb.RawBatchGetRequest.FromString(rpc.request).context.region_id
        if self.asked[region] >= self.times:
            return await proceed(rpc)
        self.asked[region] += 1
        error = {"region_not_found": {"region_id": region}}
        return kvrpcpb.RawBatchGetResponse(region_error=error).SerializeToString()


def read_moved_regions(fleet, rt, options, times):
    moved = Moved()
    for key in KEYS:
        fleet.split(key)

    async def use(kv):
        await kv.batch_get(KEYS)
        moved.times = times
        return await kv.batch_get(KEYS)

    return run(fleet, rt, AsyncRawClient, {**options, "interceptors": (moved,)}, use)


@breaker_and_others
def test_a_batch_finds_many_regions_that_have_moved(fleet, rt, options):
    assert read_moved_regions(fleet, rt, options, times=1) == {}


def test_regions_that_stay_missing_use_the_budget(fleet, rt):
    with pytest.raises(RegionUnavailable, match="the retry budget is empty"):
        read_moved_regions(fleet, rt, {"retry_budget": 0.1}, times=1000)


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "hold_s"),
    [
        ({"adaptive_limit": {"initial": 4}}, 0.2),
        ({"bulkhead": 16}, 0.2),
        (GUARDS, 0.2),
        ({"breaker": {"slow_rate": 0.2}}, 1.5),
    ],
)
def test_waits_for_a_lock_do_not_count_against_the_store(fleet, rt, options, hold_s):
    async def vote(txn):
        await txn.get_for_update(b"poll")
        await rt.sleep(hold_s)
        await txn.put(b"poll", b"v")

    async def use(db):
        async def voter():
            while rt.now() < end:
                await db.run(vote, pessimistic=True, attempts=1)

        async def reader():
            while rt.now() < end:
                await db.snapshot().get(b"other")
                await rt.sleep(0.2)

        end = rt.now() + 10
        await rt.gather(reader(), *(voter() for _ in range(16)))

    run(fleet, rt, AsyncTransactionClient, options, use)


@each_guard
def test_a_large_call_does_not_open_the_breaker_by_itself(fleet, rt, options):
    fleet.trouble(1).delay_seconds = 1.2

    async def use(kv):
        await kv.batch_put({b"0%d" % number: b"v" for number in range(150)})
        assert await kv.get(b"00") == b"v"

    run(fleet, rt, AsyncRawClient, {**options, "batch_keys": 1}, use)


def test_many_slow_calls_with_several_parts_open_the_breaker(fleet, rt):
    fleet.trouble(1).delay_seconds = 1.2

    async def use(kv):
        await rt.gather(*(kv.batch_get(KEYS[:3]) for _ in range(20)))
        with pytest.raises(CircuitOpen):
            await kv.get(b"000")

    run(fleet, rt, AsyncRawClient, {"breaker": True, "batch_keys": 1}, use)


# --- views ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("after", "slow_from"), [(5, 0), ("p95", 90)])
def test_views_share_the_times_and_the_ratio_of_hedged_reads(fleet, rt, after, slow_from):
    sent = []

    async def link(rpc, proceed):
        sent.append(rpc.address)
        await rt.sleep(0.1 if len(sent) > slow_from else 0)
        return await proceed(rpc)

    async def use(kv):
        for _ in range(100):
            await kv.with_options(timeout=1).get(b"000")

    run(fleet, rt, AsyncRawClient, {"hedge_after_ms": after, "interceptors": (link,)}, use)
    assert 5 <= len(sent) - 100 <= 11
