"""A simulated server for tests of garbage collection. The fixture `play` runs a script on it."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import SimRuntime, World

PD = "pd:2379"


class Cluster:
    """A simulated server with API v2, and its clients."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.here: SimRuntime = world.process("main")
        config = ServeConfig(
            pd_addr=PD,
            addr="pd:20160",
            status_addr="pd:20180",
            api_version="2",
            keyspaces=("a", "b"),
            insecure=True,
        )
        self.server = Server(world.process("pd"), config)
        self.clients: list[Any] = []

    async def connect(self, keyspace: str = "a", **options: Any) -> AsyncTransactionClient:
        client = await AsyncTransactionClient._open(self.here, f"tikv://{PD}/{keyspace}", options)
        self.clients.append(client)
        return client

    async def put(self, client: AsyncTransactionClient, **pairs: bytes) -> int:
        async with client.begin() as txn:
            for key, value in pairs.items():
                await txn.put(key.encode(), value)
        assert txn.commit_ts is not None
        return txn.commit_ts

    async def run(self, scenario: Callable[[Cluster], Awaitable[None]]) -> None:
        self.world.process("pd").spawn(self.server.start(), name="server")
        await self.here.sleep(1)
        try:
            await scenario(self)
        finally:
            for client in self.clients:
                await client.close()
            await self.here.sleep(10)


@pytest.fixture
def play() -> Iterator[Callable[[Callable[[Cluster], Awaitable[None]]], None]]:
    with World(1) as world:
        cluster = Cluster(world)
        yield lambda scenario: world.run(cluster.run(scenario), 3600)
