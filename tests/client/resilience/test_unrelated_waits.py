"""Nothing waits for something unrelated, and nothing gives up while it could still succeed. In simulated time."""

import collections
import contextlib

import pytest

from pytikv import AsyncRawClient, AsyncTransactionClient, ConnectionFailed, TikvError
from pytikv.codec import memcomparable
from pytikv.testing.sim import World
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Unary
from tests.simulation.fleet import PD, URL, Fleet, pd_routes, store_name


@pytest.fixture
def world():
    with World(1) as world:
        yield world


@pytest.fixture
def rt(world):
    return world.process("main")


def start_fleet(world, **options) -> Fleet:
    fleet = Fleet(world, **options)
    fleet.start()
    return fleet


# --- requests that take long ------------------------------------------------------------------------------------------


async def listed(pairs):
    return [pair async for pair in pairs]


SLOW_CALLS = {
    "RawScan": lambda client: listed(client.scan()),
    "RawDeleteRange": lambda client: client.delete_range(b"a", b"b"),
    "RawChecksum": lambda client: client.checksum(b"a", b"b"),
}


class SlowStore:
    """An interceptor. The store needs `seconds` for each request with this name, or only one store does."""

    def __init__(self, rt, name: str, seconds: float, store: str = "") -> None:
        self.rt, self.name, self.seconds, self.store = rt, name, seconds, store
        self.attempts = 0

    async def __call__(self, rpc, proceed):
        if rpc.name == self.name and rpc.address.startswith(self.store):
            self.attempts += 1
            await self.rt.sleep(min(self.seconds, rpc.deadline - self.rt.now()))
            if self.rt.now() >= rpc.deadline - 0.001:
                raise RpcError(Status.DEADLINE_EXCEEDED, "no response within the deadline")
        return await proceed(rpc)


@pytest.mark.parametrize(
    ("replica_read", "seconds", "attempts"), [("leader", 28, 1), ("mixed", 12, 1), ("mixed", 28, 2)]
)
@pytest.mark.parametrize("name", SLOW_CALLS)
def test_a_request_over_a_range_may_use_the_time_of_its_call(world, rt, name, replica_read, seconds, attempts) -> None:
    start_fleet(world)
    slow = SlowStore(rt, name, seconds)

    async def main() -> None:
        options = {"api_version": 1, "interceptors": (slow,), "replica_read": replica_read}
        async with await AsyncRawClient._open(rt, URL, options) as client:
            await SLOW_CALLS[name](client)

    world.run(main())
    assert slow.attempts == (1 if name == "RawDeleteRange" else attempts)


@pytest.mark.long
def test_a_compare_and_swap_may_use_the_time_of_its_call(world, rt) -> None:
    start_fleet(world)

    async def main() -> bool:
        options = {"api_version": 1, "atomic": True, "interceptors": (SlowStore(rt, "RawCompareAndSwap", 28),)}
        async with await AsyncRawClient._open(rt, URL, options) as client:
            return (await client.compare_and_swap(b"a", None, b"1")).swapped

    assert world.run(main())


async def put_one(txn) -> None:
    await txn.put(b"a", b"1")


OTHER_CALLS = {
    "RawGet": lambda kv: kv.get(b"a"),
    "RawPut": lambda kv: kv.put(b"a", b"1"),
    "RawBatchGet": lambda kv: kv.batch_get([b"a", b"b", b"c", b"d"]),
    "RawBatchPut": lambda kv: kv.batch_put({b"a": b"1", b"b": b"2"}),
    "KvPrewrite": lambda db: db.run(put_one),
}


def open_for(rt, name: str, *interceptors):
    kind = AsyncRawClient if name.startswith("Raw") else AsyncTransactionClient
    return kind._open(rt, URL, {"api_version": 1, "interceptors": interceptors, "retry_lost_writes": True})


@pytest.mark.parametrize("stores", [1, 3])
@pytest.mark.parametrize("name", OTHER_CALLS)
def test_a_late_request_gets_the_rest_of_its_calls_time(world, rt, name, stores) -> None:
    start_fleet(world, stores=stores)
    # A late read of several keys is repeated in two halves.
    slow = SlowStore(rt, name, 11 if name == "RawBatchGet" else 22, store_name(1))

    async def main() -> None:
        async with await open_for(rt, name, slow) as client:
            await OTHER_CALLS[name](client)

    world.run(main())
    assert slow.attempts == (3 if name == "RawBatchGet" else 2)


@pytest.mark.parametrize("name", ["RawGet", "RawBatchPut"])
def test_a_late_request_follows_a_new_leader(world, rt, name) -> None:
    """The old leader responds to pings, as a store does whose disk has stalled."""
    fleet = start_fleet(world)

    async def elect() -> None:
        await rt.sleep(12)
        fleet.lead(b"a", 2)

    async def main() -> float:
        async with await open_for(rt, name, SlowStore(rt, name, 1000, store_name(1))) as client:
            began = rt.now()
            await rt.gather(OTHER_CALLS[name](client), elect())
            return rt.now() - began

    assert world.run(main()) < 17


@pytest.mark.parametrize(
    ("call", "options", "limit_s"),
    [
        (lambda client: client.get(b"a"), {}, 6),
        (lambda client: client.batch_get([b"a", b"b"]), {}, 6),
        (SLOW_CALLS["RawScan"], {}, 17),
        (SLOW_CALLS["RawScan"], {"timeout": 2, "rpc_timeout": 0.2, "replica_read": "prefer_leader"}, 1.5),
    ],
    ids=["get", "batch_get", "scan, by keepalive", "scan of any replica"],
)
def test_reads_leave_a_frozen_store(world, rt, call, options, limit_s) -> None:
    fleet = start_fleet(world)

    async def main() -> float:
        async with await AsyncRawClient._open(rt, URL, {"api_version": 1, **options}) as client:
            await call(client)
            world.pause(store_name(1))
            fleet.lead(b"a", 2)
            began = rt.now()
            await call(client)
            return rt.now() - began

    assert world.run(main()) < limit_s


def test_a_call_outlasts_a_store_that_drops_requests_for_a_while(world, rt) -> None:
    trouble = start_fleet(world).trouble(1)

    async def heal() -> None:
        await rt.sleep(8)
        trouble.is_silent = False

    async def main() -> float:
        async with await open_for(rt, "RawPut") as client:
            await client.get(b"a")
            trouble.is_silent, began = True, rt.now()
            await rt.gather(client.put(b"a", b"1"), heal())
            return rt.now() - began

    assert world.run(main()) < 13


# --- connect ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("refused", [b"/pdpb.PD/GetMembers", b"/pdpb.PD/GetAllStores"])
@pytest.mark.parametrize(("election_s", "succeeds"), [(15, True), (40, False)])
def test_connect_waits_for_an_election_once_a_member_has_responded(
    world, rt, monkeypatch, refused, election_s, succeeds
) -> None:
    def with_election(pd_rt, pd):
        routes = pd_routes(pd_rt, pd)
        usual = routes[refused].handler

        def handle(request, info):
            if rt.now() < over:
                raise RpcError(Status.UNAVAILABLE, "not leader")
            return usual(request, info)

        return {**routes, refused: Unary(handle)}

    over = rt.now() + election_s
    monkeypatch.setattr("tests.simulation.fleet.pd_routes", with_election)
    start_fleet(world)
    took_s, error = world.run(time_of_connect(rt))
    assert (error is None) is succeeds
    assert took_s == pytest.approx(min(election_s, 30), abs=3)


@pytest.mark.parametrize(("is_silent", "seconds"), [(False, 2), (True, 10)], ids=["refused", "silent"])
def test_connect_gives_up_early_if_nobody_responds(world, rt, is_silent, seconds) -> None:
    if is_silent:
        start_fleet(world).pd_trouble.is_silent = True
    else:
        world.process(PD)
    took_s, error = world.run(time_of_connect(rt))
    assert isinstance(error, ConnectionFailed)
    assert took_s == pytest.approx(seconds, abs=0.6)


async def time_of_connect(rt):
    began = rt.now()
    try:
        async with await AsyncRawClient._open(rt, URL, {"api_version": 1}):
            return rt.now() - began, None
    except TikvError as error:
        return rt.now() - began, error


# --- background work --------------------------------------------------------------------------------------------------


class Outage:
    """An interceptor. While it is on, requests for keys with the word "down" get no response."""

    def __init__(self, rt) -> None:
        self.rt = rt
        self.is_on = False
        self.running = collections.Counter()
        self.most = collections.Counter()

    async def __call__(self, rpc, proceed):
        if not self.is_on or b"down" not in rpc.request:
            return await proceed(rpc)
        self.running[rpc.name] += 1
        self.most |= self.running
        try:
            await self.rt.sleep(rpc.deadline - self.rt.now())
        finally:
            self.running[rpc.name] -= 1
        raise ConnectionFailed("no response")


def split_fleet(world, stores, borders) -> None:
    start_fleet(world, stores=stores, borders=[memcomparable.encode(border) for border in borders])


@pytest.mark.long
@pytest.mark.parametrize(
    ("stores", "silent_regions", "most"),
    [(1, 1, 4), (1, 3, 12), (1, 20, 20 + 24), (1, 100, 100), (2, 20, 20 + 24)],
    ids=["one region", "three regions", "20 regions", "100 regions", "another store"],
)
def test_work_for_silent_regions_is_limited_and_delays_no_other_commit(world, rt, stores, silent_regions, most) -> None:
    # The stores lead the regions in turn. With two stores, the first has "a" and "n", the second all silent keys.
    borders = [b"g", b"m", *(b"x%02d" % number for number in range(silent_regions * stores))]
    split_fleet(world, stores, borders)
    outage = Outage(rt)

    async def fail(db, number: int) -> None:
        with contextlib.suppress(TikvError):
            async with db.with_options(timeout=0.2).begin(one_pc=False, async_commit=False) as txn:
                await txn.put(b"x%02d-down-%d" % (number % silent_regions * stores, number), b"1")

    async def main() -> float:
        async with await AsyncTransactionClient._open(rt, URL, {"api_version": 1, "interceptors": (outage,)}) as db:
            outage.is_on = True
            await rt.gather(*(fail(db, number) for number in range(100)))
            await rt.sleep(1)
            began = rt.now()
            async with db.begin() as txn:
                await txn.put(b"a", b"1")
                await txn.put(b"n", b"1")
            assert await db.snapshot().get(b"n") == b"1"
            outage.is_on = False
            return rt.now() - began

    assert world.run(main()) < 0.2
    assert outage.most["KvBatchRollback"] == most


@pytest.mark.long
def test_heartbeats_to_a_silent_region_delay_no_others(world, rt) -> None:
    split_fleet(world, 1, [b"x"])
    outage, beats = Outage(rt), []

    async def note(rpc, proceed):
        if rpc.name == "KvTxnHeartBeat" and b"healthy" in rpc.request:
            beats.append(rt.now())
        return await proceed(rpc)

    async def main() -> None:
        options = {"api_version": 1, "interceptors": (note, outage)}
        async with await AsyncTransactionClient._open(rt, URL, options) as db:
            others = [await db.begin(pessimistic=True) for _ in range(20)]
            for number, other in enumerate(others):
                await other.put(b"x-down-%d" % number, b"1")
            await rt.sleep(1)
            async with db.begin(pessimistic=True) as txn:
                await txn.put(b"healthy", b"1")
                began, outage.is_on = rt.now(), True
                await rt.sleep(45)
            outage.is_on = False
            for other in others:
                await other.rollback()
            assert [round(at - began) for at in beats] == [10, 20, 30, 40]

    world.run(main())
