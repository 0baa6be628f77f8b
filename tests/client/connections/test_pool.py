"""The connection pool: shared and leased channels, limits, idle connections, and addresses that do not respond."""

import asyncio
import dataclasses
import socket
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

from pytikv.client.connections.pool import ConnectionPool, PoolSettings
from pytikv.client.pd.client import PdClient
from pytikv.errors import ClientClosed, ConfigError, ConnectionFailed, Overloaded
from pytikv.rt.aio import AioRuntime
from pytikv.rt.caller import CallerRuntime
from pytikv.settings.url import split_endpoint
from pytikv.wire.channel import ChannelConfig, ClientChannel
from pytikv.wire.http2.frames import ErrorCode
from tests.support.fake_pd import in_virtual_time
from tests.support.waiting import until, until_async

GET_MEMBERS = b"/pdpb.PD/GetMembers"


class Blocking:
    """A pool whose calls run in the calling thread."""

    def __init__(self, settings: PoolSettings) -> None:
        self.rt = CallerRuntime()
        self.pool = ConnectionPool(self.rt, settings)

    def call(self, main: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        return self.rt.run(main())

    def ping(self, address: str) -> ClientChannel:
        async def main() -> ClientChannel:
            channel = await self.pool.channel(address, self.rt.now() + 20)
            await channel.unary(GET_MEMBERS, b"", deadline=self.rt.now() + 20)
            return channel

        return self.rt.run(main())

    def close(self) -> None:
        self.rt.run(self.pool.close())
        self.rt.close()


@pytest.fixture
def blocking() -> Iterator[Callable[..., Blocking]]:
    made: list[Blocking] = []

    def make(**options: Any) -> Blocking:
        made.append(Blocking(PoolSettings(**options)))
        return made[-1]

    yield make
    for one in made:
        one.close()


def on_aio(main: Callable[[Any, ConnectionPool], Coroutine[Any, Any, Any]], **options: Any) -> Any:
    async def start() -> Any:
        rt = AioRuntime()
        pool = ConnectionPool(rt, PoolSettings(**options))
        try:
            return await main(rt, pool)
        finally:
            await pool.close()
            await asyncio.sleep(0)

    return asyncio.run(start())


async def ask(rt: Any, channel: ClientChannel) -> bytes:
    return await channel.unary(GET_MEMBERS, b"", deadline=rt.now() + 20)


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize(
    ("address", "parts"), [("h:1", ("h", 1)), ("10.0.0.1:20160", ("10.0.0.1", 20160)), ("[::1]:5", ("::1", 5))]
)
def test_addresses(address, parts) -> None:
    assert split_endpoint(address, default_port=None) == parts


@pytest.mark.parametrize("address", ["", "h", "h:", ":1", "h:0", "h:x", "::1:5", "h:-1"])
def test_invalid_addresses(address) -> None:
    with pytest.raises(ConfigError):
        split_endpoint(address, default_port=None)


# --- leased -----------------------------------------------------------------------------------------------------------


def test_a_call_keeps_its_channel_and_the_next_call_reuses_the_channel(fakes, blocking) -> None:
    address = fakes.cluster().endpoints[0]
    one = blocking()

    async def main() -> tuple[ClientChannel, ClientChannel]:
        first = await one.pool.channel(address, one.rt.now() + 20)
        await ask(one.rt, first)
        return first, await one.pool.channel(address, one.rt.now() + 20)

    first, again = one.call(main)
    assert first is again
    assert one.ping(address) is first
    assert one.pool.open_connections == 1


def test_parts_of_a_call_share_one_channel(fakes, blocking) -> None:
    address = fakes.cluster().endpoints[0]
    one = blocking()

    async def part() -> ClientChannel:
        channel = await one.pool.channel(address, one.rt.now() + 20)
        await ask(one.rt, channel)
        return channel

    async def main() -> list[ClientChannel]:
        return await one.rt.gather(*(part() for _ in range(10)))

    assert len(set(one.call(main))) == 1
    assert one.pool.open_connections == 1


def test_threads_have_a_channel_each(fakes, blocking) -> None:
    cluster = fakes.cluster()
    one = blocking()
    gate = threading.Barrier(4)

    def work() -> None:
        async def main() -> None:
            channel = await one.pool.channel(cluster.endpoints[0], one.rt.now() + 5)
            gate.wait()
            await ask(one.rt, channel)

        for _ in range(5):
            one.call(main)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert one.pool.open_connections == 4
    assert len(cluster.members[0].connections) == 4


def test_a_part_waits_for_the_channel_of_another_only_until_its_own_deadline(fakes, blocking, monkeypatch) -> None:
    cluster = fakes.cluster()
    address = cluster.endpoints[0]
    one, connect, errors = blocking(connect_timeout_s=20), ClientChannel.connect, []

    async def connect_late(*args) -> None:
        await until_async(lambda: errors, rt=one.rt)
        await connect(*args)

    async def part(seconds: float) -> None:
        try:
            await one.pool.channel(address, one.rt.now() + seconds)
        except ConnectionFailed as error:
            errors.append(str(error))

    async def main() -> None:
        await one.rt.gather(part(20), part(0.001))

    monkeypatch.setattr(ClientChannel, "connect", connect_late)
    one.call(main)
    assert errors == [f"{address}: could not connect in time"]
    # asyncio leaks a connection that it is still accepting when its server closes.
    until(lambda: cluster.members[0].connections)


def test_the_channel_of_a_cancelled_call_is_not_reused(fakes, blocking) -> None:
    cluster = fakes.cluster()
    one = blocking()
    address = cluster.endpoints[0]
    first = one.ping(address)

    async def give_up() -> None:
        channel = await one.pool.channel(address, one.rt.now() + 20)
        channel.stream(b"/pdpb.PD/Tso", deadline=None).send(b"")

    one.call(give_up)
    assert not first.usable
    assert one.pool.open_connections == 0
    assert one.ping(address) is not first


@pytest.mark.breaks_connections
def test_a_connection_that_ended_while_idle_is_replaced(fakes, blocking) -> None:
    cluster = fakes.cluster()
    one = blocking()
    first = one.ping(cluster.endpoints[0])
    cluster.members[0].cut()
    # Idle connections are checked after a tenth of a second.
    threading.Event().wait(0.15)
    assert one.ping(cluster.endpoints[0]) is not first
    assert one.pool.open_connections == 1


def test_leased_connections_are_closed_after_a_time_without_use(fakes, blocking) -> None:
    cluster = fakes.cluster()
    one = blocking(idle_timeout_s=0.05)
    one.ping(cluster.endpoints[0])
    until(lambda: one.pool.open_connections == 0)
    one.ping(cluster.endpoints[0])


def test_callers_wait_above_the_limit(fakes, blocking) -> None:
    address = fakes.cluster().endpoints[0]
    one = blocking(max_connections=1)
    held, release = threading.Event(), threading.Event()

    def hold() -> None:
        async def main() -> None:
            await one.pool.channel(address, one.rt.now() + 5)
            held.set()
            release.wait(100)

        one.call(main)

    holder = threading.Thread(target=hold)
    holder.start()
    assert held.wait(100)

    async def hurried() -> None:
        await one.pool.channel(address, one.rt.now() + 0.05)

    with pytest.raises(Overloaded, match="max_connections"):
        one.call(hurried)
    timer = threading.Timer(0.05, release.set)
    timer.start()
    one.ping(address)
    holder.join()
    timer.join()
    assert one.pool.open_connections == 1


def test_at_the_limit_an_idle_connection_makes_way_for_a_new_connection(fakes, blocking) -> None:
    addresses = [fakes.cluster().endpoints[0] for _ in range(3)]
    one = blocking(max_connections=2)
    for _ in range(2):
        for address in addresses:
            one.ping(address)
            assert one.pool.open_connections <= 2


def test_forgetting_an_address_during_a_call(fakes, blocking) -> None:
    address = fakes.cluster().endpoints[0]
    one = blocking()
    old = one.ping(address)

    async def main() -> ClientChannel:
        assert await one.pool.channel(address, one.rt.now() + 20) is old
        one.pool.forget(address)
        fresh = await one.pool.channel(address, one.rt.now() + 20)
        await ask(one.rt, fresh)
        return fresh

    fresh = one.call(main)
    assert fresh is not old
    assert not old.usable
    assert one.ping(address) is fresh
    assert one.pool.open_connections == 1


def test_the_pool_works_after_ctrl_c(fakes, blocking) -> None:
    address = fakes.cluster().endpoints[0]
    one = blocking()

    async def interrupted() -> None:
        await one.pool.channel(address, one.rt.now() + 20)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        one.call(interrupted)
    one.ping(address)
    assert one.pool.open_connections == 1


# --- shared -----------------------------------------------------------------------------------------------------------


def test_waiting_callers_share_the_first_channel(fakes) -> None:
    cluster = fakes.cluster()

    async def main(rt, pool) -> None:
        async def part() -> ClientChannel:
            channel = await pool.channel(cluster.endpoints[0], rt.now() + 20)
            await ask(rt, channel)
            return channel

        assert len(set(await rt.gather(*(part() for _ in range(50))))) == 1
        assert pool.open_connections == 1

    on_aio(main)


def test_more_channels_are_opened_when_the_shared_channels_are_busy(fakes) -> None:
    cluster = fakes.cluster()

    async def main(rt, pool) -> None:
        cluster.members[0].hangs = True
        used: set[ClientChannel] = set()

        async def hang() -> None:
            channel = await pool.channel(cluster.endpoints[0], rt.now() + 20)
            used.add(channel)
            await ask(rt, channel)

        tasks = []
        for _ in range(20):
            tasks.append(asyncio.create_task(hang()))
            await asyncio.sleep(0.005)
        assert len(used) == 3
        assert pool.open_connections == 3
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    on_aio(main, busy_in_flight=2, grpc_concurrency=3)


@pytest.mark.breaks_connections
def test_a_broken_channel_is_replaced(fakes) -> None:
    cluster = fakes.cluster()

    async def main(rt, pool) -> None:
        first = await pool.channel(cluster.endpoints[0], rt.now() + 20)
        await ask(rt, first)
        await asyncio.to_thread(cluster.members[0].cut)
        await until_async(lambda: not first.usable)
        second = await pool.channel(cluster.endpoints[0], rt.now() + 20)
        await ask(rt, second)
        assert second is not first
        assert pool.open_connections == 1

    on_aio(main)


def test_shared_connections_are_closed_after_a_time_without_use(fakes) -> None:
    cluster = fakes.cluster()

    async def main(rt, pool) -> None:
        channel = await pool.channel(cluster.endpoints[0], rt.now() + 20)
        await ask(rt, channel)
        await until_async(lambda: not pool.open_connections)
        assert not channel.usable
        assert pool.open_connections == 0
        await ask(rt, await pool.channel(cluster.endpoints[0], rt.now() + 20))

    on_aio(main, idle_timeout_s=0.2)


@in_virtual_time
def test_a_channel_remembers_only_its_latest_abandoned_requests(fakes, with_pool) -> None:
    [member] = fakes.cluster().members
    member.hangs = True

    async def main(rt, pool) -> None:
        channel = await pool.channel(member.address, rt.now() + 20)
        channel.engine.config = dataclasses.replace(channel.engine.config, remembered_resets=2)
        for _ in range(3):
            with pytest.raises(TimeoutError):
                await rt.with_deadline(ask(rt, channel), rt.now() + 0.1)
        assert list(channel.engine._reset_ids) == [3, 5]

    with_pool(main)


def test_forgetting_a_shared_address(fakes) -> None:
    cluster = fakes.cluster()

    async def main(rt, pool) -> None:
        old = await pool.channel(cluster.endpoints[0], rt.now() + 20)
        pool.forget(cluster.endpoints[0])
        pool.forget("nobody:1")
        fresh = await pool.channel(cluster.endpoints[0], rt.now() + 20)
        assert fresh is not old
        await ask(rt, fresh)
        await until_async(lambda: not old.usable)
        assert pool.open_connections == 1

    on_aio(main)


# --- both -------------------------------------------------------------------------------------------------------------


@pytest.fixture
def with_pool(run) -> Callable[..., Any]:
    def start(main: Callable[[Any, ConnectionPool], Coroutine[Any, Any, Any]], **options: Any) -> Any:
        async def body(rt: Any) -> Any:
            pool = ConnectionPool(rt, PoolSettings(**options))
            try:
                return await main(rt, pool)
            finally:
                await pool.close()

        return run(body)

    return start


def test_nobody_listens(with_pool) -> None:
    address = free_address()

    async def main(rt, pool) -> None:
        for _ in range(3):
            with pytest.raises(ConnectionFailed, match=f"^{address}: connection refused$") as failed:
                await pool.channel(address, rt.now() + 20)
            assert failed.value.retryable
        assert pool.open_connections == 0

    with_pool(main)


@in_virtual_time
def test_a_dead_address_is_tried_less_and_less(with_pool, monkeypatch) -> None:
    address = free_address()
    tries = []
    connect = ClientChannel.connect

    async def counting(self, *args) -> None:
        tries.append(self.rt.now())
        await connect(self, *args)

    monkeypatch.setattr(ClientChannel, "connect", counting)

    async def main(rt, pool) -> None:
        end = rt.now() + 0.5
        while rt.now() < end:
            with pytest.raises(ConnectionFailed):
                await pool.channel(address, rt.now() + 20)
            await rt.sleep(0.002)
        assert 2 <= len(tries) <= 5

    with_pool(main)


def test_an_address_that_works_again(fakes, with_pool) -> None:
    cluster = fakes.cluster()
    member = cluster.members[0]
    member.stop()

    async def main(rt, pool) -> None:
        with pytest.raises(ConnectionFailed):
            await pool.channel(member.address, rt.now() + 20)
        member.start()
        for _ in range(200):
            try:
                await ask(rt, await pool.channel(member.address, rt.now() + 20))
                return
            except ConnectionFailed:
                await rt.sleep(0.01)
        raise AssertionError("never")

    with_pool(main)


def test_a_silent_address_ends_with_the_deadline(with_pool, monkeypatch) -> None:
    """With a full backlog, the connection is never accepted and TCP does not respond."""
    listener = socket.socket()
    listener.bind(("127.0.0.1", 0))
    listener.listen(0)
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    fill = []
    for _ in range(4):
        one = socket.socket()
        one.setblocking(False)
        one.connect_ex(("127.0.0.1", listener.getsockname()[1]))
        fill.append(one)
    connect, deadlines = ClientChannel.connect, []

    async def note_deadline(channel, host, port, deadline, tls) -> None:
        deadlines.append(deadline)
        await connect(channel, host, port, deadline, tls)

    monkeypatch.setattr(ClientChannel, "connect", note_deadline)
    # On a slow machine, this second timer could end the call first.
    monkeypatch.setattr("pytikv.client.connections.shared_loads._GRACE_S", 20.0)

    async def main(rt, pool) -> None:
        end = rt.now() + 0.05
        with pytest.raises(ConnectionFailed, match="timed out"):
            await pool.channel(address, end)
        assert deadlines == [end]
        assert rt.now() - end < 2.7

    try:
        with_pool(main)
    finally:
        for one in fill:
            one.close()
        listener.close()


def test_health(fakes, with_pool) -> None:
    cluster = fakes.cluster()
    dead = free_address()

    async def main(rt, pool) -> None:
        # The check also works without a health service.
        assert await pool.is_alive(cluster.endpoints[0], rt.now() + 20)
        assert not await pool.is_alive(dead, rt.now() + 20)

    with_pool(main)


def test_after_close(fakes, with_pool) -> None:
    address = fakes.cluster().endpoints[0]

    async def main(rt, pool) -> None:
        channel = await pool.channel(address, rt.now() + 20)
        await ask(rt, channel)
        await pool.close()
        await pool.close()
        with pytest.raises(ClientClosed):
            await pool.channel("127.0.0.1:1", rt.now() + 20)
        if not rt.exclusive_connections:
            assert not channel.usable
            with pytest.raises(ClientClosed):
                await pool.channel(address, rt.now() + 20)

    with_pool(main)


def test_abandon(fakes, with_pool) -> None:
    address = fakes.cluster().endpoints[0]

    async def main(rt, pool) -> None:
        channel = await pool.channel(address, rt.now() + 20)
        await ask(rt, channel)
        pool.abandon()
        with pytest.raises(ClientClosed):
            await pool.channel("127.0.0.1:1", rt.now() + 20)
        # A leased channel stays open until its call ends.
        assert channel.usable == rt.exclusive_connections

    with_pool(main)


def test_an_ill_formed_address(with_pool) -> None:
    async def main(rt, pool) -> None:
        with pytest.raises(ConfigError):
            await pool.channel("nonsense", rt.now() + 20)

    with_pool(main)


# --- pings ------------------------------------------------------------------------------------------------------------


@pytest.mark.breaks_connections
def test_an_address_that_ends_pinged_connections_is_pinged_less(fakes, run) -> None:
    """grpc-go and grpc-core send a GOAWAY after too many pings."""
    cluster = fakes.cluster()
    member = cluster.members[0]

    async def end_for_pings() -> None:
        for connection in member.connections:
            connection.engine.goaway(ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")
            connection.transport.write(connection.engine.data_to_send())
            connection.transport.close()
        member.connections.clear()

    async def main(rt: Any) -> None:
        pool = ConnectionPool(rt, PoolSettings(channel=ChannelConfig(keepalive=2.0)))
        seen = []
        for _ in range(3):
            channel = await pool.open_dedicated(member.address, rt.now() + 20)
            await channel.unary(GET_MEMBERS, b"", deadline=rt.now() + 20)
            seen.append((channel.config.keepalive, channel.config.http2.sends_probes))
            member._do(end_for_pings())
            while channel.usable:
                await rt.sleep(0.001)
            pool.close_dedicated(channel)
        assert seen == [(2.0, True), (4.0, False), (8.0, False)]
        await pool.close()

    run(main)


def test_pd_is_never_pinged_more_often_than_pd_allows(fakes, run) -> None:
    cluster = fakes.cluster(2)

    async def main(rt: Any) -> None:
        pool = ConnectionPool(rt, PoolSettings(channel=ChannelConfig(keepalive=2.0)))
        pd = PdClient(rt, pool, cluster.endpoints[:1])
        try:
            await pd.connect(rt.now() + 5)
            for address in cluster.endpoints:
                assert (await pool.channel(address, rt.now() + 20)).config.keepalive == 10.0
        finally:
            pd.close()
            await pool.close()

    run(main)


@pytest.mark.breaks_connections
@pytest.mark.parametrize("frozen_s", [50, 61])
@pytest.mark.parametrize("has_stream", [False, True])
def test_a_shared_connection_past_idle_timeout_is_not_used_although_no_timer_has_run(fakes, frozen_s, has_stream):
    address = fakes.cluster().endpoints[0]

    async def main() -> None:
        rt = AioRuntime()
        pool = ConnectionPool(rt)
        old = await pool.channel(address, rt.now() + 20)
        await ask(rt, old)
        if has_stream:
            old.stream(b"/pdpb.PD/Tso", deadline=None)
        rt.now = lambda: time.monotonic() + frozen_s
        channel = await pool.channel(address, rt.now() + 20)
        assert (channel is old, pool.open_connections) == (frozen_s < 60, 1)
        await ask(rt, channel)
        pool.abandon()
        await rt.close()

    asyncio.run(main())


@pytest.mark.parametrize("frozen_s", [50, 61])
def test_a_leased_connection_past_idle_timeout_is_not_used_although_no_timer_has_run(fakes, blocking, frozen_s):
    address = fakes.cluster().endpoints[0]
    one = blocking()
    one.pool._channels._tending = True
    old = one.ping(address)
    one.rt.now = lambda: time.monotonic() + frozen_s
    assert (one.ping(address) is old, one.pool.open_connections) == (frozen_s < 60, 1)
