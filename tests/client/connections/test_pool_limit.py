"""At `max_connections`, calls queue. No call keeps a connection from others while it waits for something else."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import AsyncRawClient
from pytikv.client.connections.connector import Connector
from pytikv.client.connections.pool import ConnectionPool, PoolSettings
from pytikv.client.connections.slots import Owner
from pytikv.client.txn.writes.pessimistic import PessimisticLocks
from pytikv.rt.aio import AioRuntime
from pytikv.rt.caller import CallerRuntime
from pytikv.rt.shared import SharedFuture
from pytikv.testing.sim import Link, World
from pytikv.wire.channel import ClientChannel
from tests.client.watch.conftest import QUICK
from tests.simulation.fleet import URL, Fleet, store_name
from tests.support.serving import Serving
from tests.support.waiting import error_at_timeout

GET_MEMBERS = b"/pdpb.PD/GetMembers"


@contextlib.contextmanager
def blocking_pool(limit):
    rt = CallerRuntime()
    pool = ConnectionPool(rt, PoolSettings(max_connections=limit))
    try:
        yield rt, pool
    finally:
        rt.run(pool.close())
        rt.close()


async def ask(rt, pool, address) -> None:
    channel = await pool.channel(address, rt.now() + 10)
    await channel.unary(GET_MEMBERS, b"", deadline=rt.now() + 10)


@pytest.mark.parametrize("limit", [1, 2, 4])
@pytest.mark.parametrize("is_parallel", [False, True])
def test_calls_that_need_several_stores_all_end(fakes, limit, is_parallel) -> None:
    addresses = [fakes.cluster().endpoints[0] for _ in range(3)]
    with blocking_pool(limit) as (rt, pool), ThreadPoolExecutor(6) as threads:

        async def call(number: int) -> int:
            order = addresses[number % 3 :] + addresses[: number % 3]
            if is_parallel:
                await rt.gather(*(ask(rt, pool, address) for address in order))
            else:
                for address in order:
                    await ask(rt, pool, address)
            return pool.open_connections

        assert max(threads.map(lambda number: rt.run(call(number)), range(24))) <= limit
        assert pool.stats().waiting == 0
        assert pool.open_connections == sum(one.idle for one in pool.stats().connections)


async def waits_for_a_thread(rt, pool, address, over) -> None:
    await rt.wait(over, rt.now() + 20)


async def sleeps(rt, pool, address, over) -> None:
    while not over.done():
        await rt.sleep(0.01)


async def repeats_a_request(rt, pool, address, over) -> None:
    while not over.done():
        await ask(rt, pool, address)


@pytest.mark.parametrize("wait", [waits_for_a_thread, sleeps, repeats_a_request])
@pytest.mark.parametrize("in_background", [False, True])
def test_a_call_that_waits_for_another_call_gives_up_its_connection(fakes, wait, in_background) -> None:
    address = fakes.cluster().endpoints[0]
    has_connection, over, ended = threading.Event(), SharedFuture(), threading.Event()
    with blocking_pool(1) as (rt, pool), ThreadPoolExecutor(1) as threads:

        async def first() -> None:
            await ask(rt, pool, address)
            has_connection.set()
            await wait(rt, pool, address, over)
            await ask(rt, pool, address)
            ended.set()

        rt.spawn(first(), name="first") if in_background else threads.submit(rt.run, first())
        try:
            assert has_connection.wait(10)
            rt.run(ask(rt, pool, address))
        finally:
            over.set_result(None)
        assert ended.wait(10)


def test_a_connection_passes_to_the_next_call_without_a_reconnect(fakes) -> None:
    cluster = fakes.cluster()
    with blocking_pool(2) as (rt, pool), ThreadPoolExecutor(6) as threads:
        list(threads.map(lambda _: rt.run(ask(rt, pool, cluster.endpoints[0])), range(60)))
    assert len(cluster.members[0].connections) <= 2


def test_two_threads_that_serve_one_waiter_take_only_one_idle_connection() -> None:
    both_look = threading.Barrier(2)

    def pop_idle(owner):
        # The barrier breaks if the threads take turns, as they should.
        with contextlib.suppress(threading.BrokenBarrierError):
            both_look.wait(0.1)
        return idle.pop()

    with contextlib.closing(CallerRuntime()) as rt, ThreadPoolExecutor(2) as threads:
        address, owner = "127.0.0.1:20160", Owner()
        connector = Connector(rt, PoolSettings(max_connections=2), None, pop_idle)
        idle = [ClientChannel(rt, address=address) for _ in range(2)]
        for channel in idle:
            connector.slots.occupy(connector.slots.join(address, owner).slot, channel)
        waiter = connector.slots.join(address, owner)
        list(threads.map(lambda _: connector.serve_waiters(), range(2)))
    assert isinstance(waiter.slot, ClientChannel)
    assert len(idle) == 1


def test_an_event_loop_reaches_more_stores_than_it_has_connections(fakes) -> None:
    addresses = [fakes.cluster().endpoints[0] for _ in range(3)]

    async def main() -> None:
        rt = AioRuntime()
        pool = ConnectionPool(rt, PoolSettings(max_connections=1))
        try:
            await rt.gather(*(ask(rt, pool, address) for address in addresses))
        finally:
            await pool.close()

    asyncio.run(main())


@pytest.mark.long(on_tikv=True)
def test_transactions_share_one_connection_beside_the_timestamp_stream(tikv_server) -> None:
    with pytikv.TransactionClient.connect(tikv_server.url, max_connections=1) as db, ThreadPoolExecutor(4) as threads:

        def count(_: int) -> None:
            with db.begin(pessimistic=True) as txn:
                txn.put(b"limit/count", (txn.get_for_update(b"limit/count") or b"") + b"x")

        list(threads.map(count, range(12)))
        assert db.snapshot().get(b"limit/count") == b"x" * 12


@pytest.mark.parametrize("options", [{}, {"breaker": True}])
def test_a_call_queues_for_its_timeout_and_not_only_for_rpc_timeout(tikv_server, options) -> None:
    with tikv_server.client(max_connections=1, **options) as client, ThreadPoolExecutor(1) as threads:
        client.get(b"limit/missing")
        cluster, has_connection, over = client._core._backend._cluster, threading.Event(), threading.Event()

        async def hold() -> None:
            await cluster.connections.channel(tikv_server.pd_address, cluster.rt.now() + 10)
            has_connection.set()
            over.wait(100)

        def get_within(timeout: float) -> None:
            client.with_options(timeout=timeout, rpc_timeout=0.05).get(b"limit/missing")

        threads.submit(client._rt.run, hold())
        assert has_connection.wait(10)
        began = cluster.rt.now()
        try:
            error = error_at_timeout(get_within, 0.4, match="max_connections")
        finally:
            over.set()
        assert isinstance(error, pytikv.Overloaded)
        assert cluster.rt.now() - began >= 0.39


@pytest.mark.parametrize("use_query_region", [False, True])
def test_asyncio_transactions_share_one_connection_beside_the_streams_to_pd(tikv_server, use_query_region) -> None:
    key = b"limit/asyncio/%d" % use_query_region

    async def count(txn) -> None:
        await txn.put(key, (await txn.get_for_update(key) or b"") + b"x")

    async def main() -> None:
        options = {"max_connections": 1, "timeout": 10, "use_query_region": use_query_region}
        async with pytikv.AsyncTransactionClient.connect(tikv_server.url, **options) as db:
            await asyncio.gather(*(db.run(count, pessimistic=True) for _ in range(6)))
            assert await db.snapshot().get(key) == b"x" * 6
            assert db._backend._cluster.connections.open_connections <= 2

    asyncio.run(main())


@pytest.mark.parametrize("limit", [1, 2])
def test_a_shared_connection_that_is_never_idle_makes_way(limit) -> None:
    """Requests to two stores overlap all the time. A call to the third store still gets its turn."""

    async def main(world: World) -> None:
        rt = world.process("main")
        async with await AsyncRawClient._open(rt, URL, {"api_version": 1, "max_connections": limit}) as kv:
            end = rt.now() + 1.5

            async def keep_busy(key: bytes, delay_s: float) -> None:
                await rt.sleep(delay_s)
                while rt.now() < end:
                    await kv.with_options(timeout=1).get(key)

            busy = [keep_busy(key, delay_s) for key in (b"a", b"k") for delay_s in (0, 0.003, 0.007)]
            await rt.gather(*busy, keep_busy(b"z", 0.2))

    with World(1, link=Link(min_delay=0.004, max_delay=0.006)) as world:
        Fleet(world, borders=(b"j", b"q")).start()
        world.run(main(world))


def test_a_short_request_keeps_its_turn_behind_a_long_request_to_the_same_store() -> None:
    """The only connection is busy for 8 s. A scan queues for it, and a get waits for the scan's connection."""

    async def main(world: World) -> None:
        rt = world.process("main")
        async with await AsyncRawClient._open(rt, URL, {"api_version": 1, "max_connections": 1}) as kv:
            await kv.get(b"k")
            await kv.get(b"a")
            world.pause(store_name(1))

            async def after(seconds: float, call) -> None:
                await rt.sleep(seconds)
                await call()

            async def resume() -> None:
                world.resume(store_name(1))

            await rt.gather(
                kv.checksum(b"a", b"b"),
                after(0.1, lambda: kv.checksum(b"k", b"l")),
                after(0.2, lambda: kv.get(b"k")),
                after(8, resume),
            )

    with World(1) as world:
        Fleet(world, borders=(b"j", b"q")).start()
        world.run(main(world))


def test_threads_that_wait_for_a_lock_leave_connections_for_its_owner(monkeypatch) -> None:
    send, queued, counts, has_asked = PessimisticLocks._send, set(), [], threading.Semaphore(0)

    async def counted(locks, region, request, call):
        if request.wait_timeout > 1 and not call.uses_side_channel:
            queued.add(locks)
        counts.append(len(queued))
        if not hasattr(own, "has_asked"):
            own.has_asked = has_asked.release()
        try:
            return await send(locks, region, request, call)
        finally:
            queued.discard(locks)

    def add(txn) -> None:
        txn.put(b"key", b"%d" % (int(txn.get_for_update(b"key") or 0) + 1))

    own = threading.local()
    monkeypatch.setattr(PessimisticLocks, "_send", counted)
    with (
        Serving() as server,
        pytikv.TransactionClient.connect(server.url, max_connections=8, timeout=100) as db,
        ThreadPoolExecutor(16) as threads,
    ):
        with db.begin(pessimistic=True) as txn:
            add(txn)
            calls = [threads.submit(db.run, add, pessimistic=True) for _ in range(16)]
            assert all(has_asked.acquire(timeout=100) for _ in range(17))
        assert [call.result() for call in calls] == [None] * 16
        assert db.snapshot().get(b"key") == b"17"
    assert max(counts) <= 4


def test_watches_leave_all_connections_to_calls() -> None:
    with (
        Serving("2", feed=QUICK) as server,
        pytikv.TransactionClient.connect(server.url, max_connections=4) as db,
        contextlib.ExitStack() as stack,
    ):
        watches = [stack.enter_context(db.watch(prefix=b"limit/watched")) for _ in range(6)]
        db.run(lambda txn: txn.put(b"limit/watched", b"1"))
        assert [watch.poll(60).value for watch in watches] == [b"1"] * 6
        cluster, both_have_one = db._core._backend._cluster, threading.Barrier(2)

        async def hold() -> None:
            await cluster.connections.channel(server.url.removeprefix("tikv://"), cluster.rt.now() + 10)
            both_have_one.wait(10)

        with ThreadPoolExecutor(2) as threads:
            list(threads.map(lambda _: db._rt.run(hold()), range(2)))


def test_calls_in_a_long_queue_seldom_wake_up() -> None:
    """Thousands of threads that wake up would take the CPU from the calls that they wait for."""

    async def wake_ups(world: World, calls: int) -> int:
        rt, looks = world.process(f"main-{calls}"), []
        connector = Connector(rt, PoolSettings(max_connections=1), None, pop_idle=looks.append)
        state, owner = connector.address("127.0.0.1:1"), Owner()
        connector.slots.join(state.name, owner)

        async def wait() -> None:
            with pytest.raises(pytikv.Overloaded):
                await connector.connect(state, rt.now() + 1)

        await rt.gather(*(wait() for _ in range(calls)))
        return len(looks)

    with World(1) as world:
        assert world.run(wake_ups(world, 400)) < 4 * world.run(wake_ups(world, 40))
