"""The options for connections have their documented effects."""

import asyncio
import threading
from typing import Any

import pytest

import pytikv
from pytikv.client.requests.contexts import ContextMaker
from pytikv.client.txn.backend.background import Background
from pytikv.codec.api import raw_v1
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.settings.client_config import ClientConfig
from tests.support.serving import Serving
from tests.support.waiting import until


@pytest.fixture(scope="module")
def server() -> Any:
    with Serving() as server:
        yield server


def pool_of(client: Any) -> Any:
    core = getattr(client, "_core", client)
    return core._connection.backend._cluster.connections


@pytest.mark.long
def test_max_connections_bounds_the_whole_pool(server: Serving) -> None:
    seen: list[int] = []
    with pytikv.RawClient.connect(server.url, max_connections=2) as kv:
        pool = pool_of(kv)

        def work(number: int) -> None:
            for step in range(20):
                kv.put(b"max/%d/%d" % (number, step), b"v")
                seen.append(pool.open_connections)

        threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    # No call failed.
    assert len(seen) == 120
    assert max(seen) <= 2


@pytest.mark.long
def test_grpc_concurrency_bounds_the_connections_of_a_loop(server: Serving) -> None:
    async def connections(most: int) -> int:
        async with await pytikv.AsyncRawClient.connect(server.url, grpc_concurrency=most) as kv:
            for _ in range(4):
                await asyncio.gather(*(kv.get(b"g%d" % number) for number in range(1500)))
            states = pool_of(kv)._addresses.values()
            return max(len(state.channels) for state in states)

    assert asyncio.run(connections(1)) == 1
    assert 1 < asyncio.run(connections(3)) <= 3


def test_idle_timeout_closes_unused_connections(server: Serving) -> None:
    with pytikv.RawClient.connect(server.url, idle_timeout=0.05) as kv:
        kv.put(b"idle", b"1")
        pool = pool_of(kv)
        assert pool.open_connections
        until(lambda: pool.open_connections == 0, 10)
        assert kv.get(b"idle") == b"1"


def test_background_worker_size_limits_the_background_requests_to_a_region(server: Serving) -> None:
    running: list[int] = []
    seen: list[int] = []

    async def count(rpc: Any, proceed: Any) -> bytes:
        running.append(1)
        seen.append(len(running))
        try:
            return await proceed(rpc)
        finally:
            running.pop()

    with pytikv.TransactionClient.connect(server.url, interceptors=(count,), **{"background-worker-size": 2}) as db:
        backend = db._core._backend

        async def submit() -> None:
            version = await backend.timestamp(backend.rt.now() + 10)
            for _ in range(8):
                await Background.of(backend).submit(lambda: backend.get(b"k", version, backend.call()), "test")

        # `close()` waits for all of this work.
        db._rt.run(submit())
    assert (len(seen), max(seen)) == (8, 2)


def test_rpc_timeout_is_sent_to_the_store() -> None:
    codec = raw_v1()

    def told_ms(**options: Any) -> int:
        maker = ContextMaker(ClientConfig(**options), codec, 1)
        return kvrpcpb.Context.FromString(maker.key).max_execution_duration_ms

    assert told_ms() == 5000
    assert told_ms(rpc_timeout="1500ms") == 1500
    assert told_ms(rpc_timeout=5.0, timeout=2.0) == 2000
