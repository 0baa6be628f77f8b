"""No limit holds back the owner of a lock behind its waiters, and no limit hides a deadlock."""

import collections
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.client.txn.writes import lock_requests
from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.sim import World
from tests.simulation.fleet import Fleet
from tests.support.lock_holders import add, holding, run
from tests.support.places import EMBEDDED
from tests.support.waiting import until

LIMITS = {
    "guide": {"breaker": True, "bulkhead": 64, "adaptive_limit": True, "retry_budget": 0.1},
    "one slot": {"bulkhead": 1},
    "short queue": {"bulkhead": {"max_in_flight": 8, "max_queue_s": 0.01}},
    "two connections": {"max_connections": 2},
}
each_limit = pytest.mark.parametrize("options", LIMITS.values(), ids=LIMITS)


@pytest.fixture
def fleet():
    with World(1) as world:
        fleet = Fleet(world, borders=(memcomparable.encode(b"j"), memcomparable.encode(b"q")))
        fleet.start()
        yield fleet


@pytest.fixture
def rt(fleet):
    return fleet.world.process("main")


async def crowd(rt, db, count):
    """Let transactions wait for a key while its owner works at another store too. Return how long that work took."""

    async def finish():
        await rt.sleep(1.5)
        began = rt.now()
        await owner.put(b"b", b"1")
        await owner.put(b"z", b"1")
        await owner.commit()
        return rt.now() - began

    owner = await holding(db, b"a")
    waiters = [await holding(db) for _ in range(count)]
    took_s, *outcomes = await rt.gather(finish(), *(add(txn, b"a") for txn in waiters))
    assert collections.Counter(outcomes) == {"committed": count}
    assert await db.snapshot().get(b"a") == b"%d" % count
    return took_s


@pytest.mark.long
@each_limit
def test_a_crowd_at_one_key_is_served_and_does_not_delay_the_owner(fleet, rt, options):
    assert run(fleet, rt, options, lambda db: crowd(rt, db, 80)) < 0.4


def test_requests_with_streams_of_their_own_wait_outside_the_limits_too(fleet, rt):
    async def use(db):
        with pytikv.context(user_token="token"):
            return await crowd(rt, db, 6)

    assert run(fleet, rt, {"bulkhead": 2, "token_without_tls": True}, use) < 0.4


def test_waiters_beyond_the_side_channel_wait_in_the_client(fleet, rt, monkeypatch):
    monkeypatch.setattr(lock_requests, "MAX_SIDE_REQUESTS", 2)
    assert run(fleet, rt, {"bulkhead": 2}, lambda db: crowd(rt, db, 6)) < 0.4


@each_limit
def test_a_circle_of_tasks_has_one_victim(fleet, rt, options):
    async def use(db):
        keys = [b"a%d" % number for number in range(10)]
        circle = [await holding(db, key) for key in keys]
        return await rt.gather(*map(add, circle, keys[1:] + keys[:1]))

    assert collections.Counter(run(fleet, rt, options, use)) == {"Deadlock": 1, "committed": 9}


def test_a_slow_store_still_fills_the_bulkhead(fleet, rt):
    async def use(db):
        await crowd(rt, db, 3)
        fleet.trouble(1).delay_seconds = 1
        return await rt.gather(*[add(await holding(db), b"a") for _ in range(6)])

    assert run(fleet, rt, {"bulkhead": 2}, use).count("Overloaded") >= 4


def test_the_side_channel_is_replaced_when_it_breaks_and_closed_after_the_last_wait(fleet, rt):
    async def use(db):
        def side_connection():
            side, *_ = db._backend._cluster.connections._side_channels.values()
            return side._connection.opened.result()

        async def disturb():
            await rt.sleep(0.5)
            side_connection().abort("broken by the test")
            await rt.sleep(0.5)
            assert side_connection().in_flight == 4

        await rt.gather(crowd(rt, db, 4), disturb())
        await rt.sleep(3)
        assert not side_connection().usable

    run(fleet, rt, {"bulkhead": 1}, use)


def write(txn, key):
    try:
        with txn:
            txn.put(key, b"v")
    except pytikv.TikvError as error:
        return type(error).__name__
    return "committed"


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        pytest.param("embedded", {"max_connections": 2}, marks=EMBEDDED),
        ("served v2", {"max_connections": 1}),
        ("served v2", {"max_connections": 6}),
        ("served v2", {"bulkhead": {"max_in_flight": 2, "max_queue_s": 60}}),
    ],
)
def test_a_circle_of_threads_in_two_clients_is_found_behind_other_waiters(new_place, kind, options):
    place = new_place(kind)
    with place.connect(**options) as one, place.connect(**options) as two, ThreadPoolExecutor(16) as threads:
        txns = [db.begin(pessimistic=True) for db in [one, two] * 8]
        for number, txn in enumerate(txns):
            txn.put(b"%d" % number, b"v")
        # The last eight wait for each other, and the first eight for one of them.
        wanted = [b"%d" % number for number in [*[8] * 8, *range(9, 16), 8]]
        outcomes = collections.Counter(threads.map(write, txns, wanted))
    assert outcomes == {"Deadlock": 1, "committed": 15}


def test_closing_the_client_ends_a_wait_on_the_side_channel(new_place):
    async def note(rpc, proceed):
        if rpc.name == "KvPessimisticLock":
            waits_ms.append(kvrpcpb.PessimisticLockRequest.FromString(rpc.request).wait_timeout)
        return await proceed(rpc)

    place, waits_ms = new_place("served v2"), [0]
    with place.connect() as other, other.begin(pessimistic=True) as owner, ThreadPoolExecutor(1) as threads:
        owner.put(b"k", b"v")
        with place.connect(max_connections=2, interceptors=note) as db:
            outcome = threads.submit(write, db.begin(pessimistic=True), b"k")
            until(lambda: max(waits_ms) > 1)
        assert outcome.result(20) == "ClientClosed"
