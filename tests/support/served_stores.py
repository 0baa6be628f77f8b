"""PD and three stores in this process, on real sockets. `run` gives them a simulated clock."""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

from pytikv.codec.address import split_address
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.aio import AioRuntime
from pytikv.server.pd.config import PdProcessConfig
from pytikv.server.pd_process import PdProcess
from pytikv.server.raftstore.peer import Peer
from pytikv.server.store_config import StoreServerConfig
from pytikv.server.store_server import StoreServer
from pytikv.wire.channel import ClientChannel
from tests.support import loop_clock
from tests.support.waiting import until_async

ANY = "127.0.0.1:0"


class Cluster:
    """PD and three stores in this process."""

    def __init__(self, pd: PdProcess, stores: list[StoreServer]) -> None:
        self.pd, self.stores = pd, stores
        self.url = pd.urls[0].replace("http", "tikv")

    def peers(self) -> list[tuple[StoreServer, Peer]]:
        return [(store, peer) for store in self.stores if store.raft for peer in store.raft.peers.values()]

    def leaders(self) -> list[tuple[StoreServer, Peer]]:
        return [(store, peer) for store, peer in self.peers() if peer.is_leader]

    async def replicated(self) -> None:
        def is_complete(peer: Peer) -> bool:
            return [other.role for other in peer.region.peers] == [metapb.Voter] * 3

        await until_async(lambda: len(self.peers()) == 3 and all(is_complete(peer) for _, peer in self.peers()))

    async def lead(self, region_id: int, store: StoreServer) -> None:
        """Move a leadership."""

        def leads() -> bool:
            for leader, peer in self.leaders():
                if peer.region_id == region_id and leader is not store and leader.admin is not None:
                    to = next(other.id for other in peer.region.peers if other.store_id == store.store_id)
                    leader.admin.transfer_leader(peer, to)
            return store.raft is not None and store.raft.peers[region_id].can_serve()

        await until_async(leads)


@contextlib.asynccontextmanager
async def calls(store: StoreServer) -> AsyncIterator[Callable[[str, Any, Any], Awaitable[Any]]]:
    """Yield a function that calls an RPC of a store, and checks that the response has no malformed part."""
    deadline = store.rt.now() + 20
    channel = ClientChannel(store.rt, address=store.address)
    await channel.connect(*split_address(store.address), deadline, None)

    async def call(rpc: str, request: Any, response_type: Any) -> Any:
        data = await channel.unary(f"/tikvpb.Tikv/{rpc}".encode(), request.SerializeToString(), deadline=deadline)
        answer = response_type.FromString(data)
        size = answer.ByteSize()
        answer.DiscardUnknownFields()
        assert answer.ByteSize() == size, f"{rpc}: {data!r}"
        return answer

    try:
        yield call
    finally:
        await channel.close()


def run(test: Callable[[Cluster], Awaitable[None]], path: Path, **options: Any) -> None:
    async def main() -> None:
        rt = AioRuntime()
        try:
            async with running(rt, path, **options) as cluster:
                await test(cluster)
        finally:
            await rt.close()

    loop_clock.run(main())


@contextlib.asynccontextmanager
async def running(rt: AioRuntime, path: Path, **options: Any) -> AsyncIterator[Cluster]:
    pd = PdProcess(rt, PdProcessConfig(data_dir=str(path), client_urls=(f"http://{ANY}",)))
    await pd.start()
    config = StoreServerConfig(pd=pd.urls, addr=ANY, status_addr=ANY, stop_timeout=0.5, **options)
    stores = [StoreServer(rt, config) for _ in range(3)]
    for store in stores:
        await store.start()
    cluster = Cluster(pd, stores)
    try:
        await cluster.replicated()
        yield cluster
    finally:
        for store in stores:
            await store.stop()
        await pd.stop()
