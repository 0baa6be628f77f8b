"""Stores and PD on one event loop: the behaviour that clients and operators see."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

import pytikv
from pytikv.codec.memcomparable import encode
from pytikv.errors import ConfigError, ConnectionFailed
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.aio import AioRuntime
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.pd.config import PdProcessConfig
from pytikv.server.pd.errors import PdError
from pytikv.server.pd_process import PdProcess
from pytikv.server.ports import Port
from pytikv.server.store_config import StoreServerConfig
from pytikv.server.store_server import StoreServer
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError
from tests.support import loop_clock
from tests.support.waiting import until_async

ANY = "127.0.0.1:0"


class KeptEngine(MemoryEngine):
    """An engine that keeps its data when the server stops."""

    def close(self) -> None:
        self.flush()


@contextlib.asynccontextmanager
async def running_pd(rt: AioRuntime, path: Path) -> AsyncIterator[PdProcess]:
    pd = PdProcess(rt, PdProcessConfig(data_dir=str(path), client_urls=(f"http://{ANY}",)))
    await pd.start()
    try:
        yield pd
    finally:
        await pd.stop()


async def start_store(rt: AioRuntime, pd: PdProcess, engine: Engine | None = None, **options: str) -> StoreServer:
    config = StoreServerConfig(pd=pd.urls, addr=ANY, status_addr=ANY, stop_timeout=0.5, **options)
    store = StoreServer(rt, config, engine=engine)
    await store.start()
    return store


async def http(address: str, request: str) -> str:
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    writer.write(request.replace("\n", "\r\n").encode())
    answer = (await reader.readuntil(b"\r\n")).decode()
    writer.close()
    await writer.wait_closed()
    return answer.split()[1]


async def until_ready(store: StoreServer) -> None:
    """A store finds out in the background that it has caught up."""
    async with asyncio.timeout(100):
        while (status := await http(store.status_address, "GET /ready HTTP/1.1\nHost: x\n\n")) != "200":
            assert status == "503"
            await asyncio.sleep(0.01)


def run(test: Callable[[AioRuntime], Awaitable[None]]) -> None:
    async def main() -> None:
        rt = AioRuntime()
        try:
            await test(rt)
        finally:
            await rt.close()

    loop_clock.run(main())


@pytest.mark.long
def test_regions_are_replicated_and_survive_their_leader(tmp_path: Path) -> None:
    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            stores = [await start_store(rt, pd) for _ in range(3)]
            assert pd.pd is not None
            regions = pd.pd.regions

            def is_replicated() -> bool:
                peers = [region.meta.peers for region in regions]
                return all(len(each) == 3 and all(peer.role == metapb.Voter for peer in each) for each in peers)

            url = pd.urls[0].replace("http", "tikv")
            async with await pytikv.AsyncRawClient.connect(url) as db:
                await db.put(b"a", b"1")
                await until_async(is_replicated, "three replicas")
                leader = next(store for store in stores if any(peer.is_leader for peer in store.raft.peers.values()))
                await until_ready(leader)
                body = '{"isolate": "all"}'
                fault = f"POST /fault HTTP/1.1\nHost: x\nContent-Length: {len(body)}\n\n{body}"
                assert await http(leader.status_address, fault) == "200"
                assert await http(leader.status_address, fault.replace("isolate", "isolatE")) == "400"
                assert await db.get(b"a") == b"1"
                # The other two stores have elected a leader.
                await db.put(b"a", b"2")
                assert await db.get(b"a") == b"2"
            for store in stores:
                await store.stop()

    run(test)


def test_a_range_is_removed_from_the_disks_of_all_stores(tmp_path: Path) -> None:
    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            stores = [await start_store(rt, pd) for _ in range(2)]
            async with await pytikv.AsyncTransactionClient.connect(pd.urls[0].replace("http", "tikv")) as db:

                async def write(txn: pytikv.AsyncTransaction) -> None:
                    for key in (b"a", b"b1", b"b2", b"c"):
                        await txn.put(key, b"1")

                await db.run(write)
                async with asyncio.timeout(10):
                    await db.unsafe_destroy_range(b"b", b"c")
                assert [key async for key, _ in db.snapshot().scan(b"", b"")] == [b"a", b"c"]
            for store in stores:
                await store.stop()

    run(test)


@pytest.mark.long
def test_pd_splits_and_scatters_regions(tmp_path: Path) -> None:
    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            server = pd.pd
            assert server is not None
            stores = [await start_store(rt, pd) for _ in range(3)]
            host, port = pd.urls[0].removeprefix("http://").split(":")
            channel = ClientChannel(rt, address=f"{host}:{port}")
            await channel.connect(host, int(port), rt.now() + 10)

            async def split(keys: list[bytes]) -> pdpb.SplitAndScatterRegionsResponse:
                request = pdpb.SplitAndScatterRegionsRequest(split_keys=keys)
                request.header.cluster_id = server.cluster_id
                path = "/pdpb.PD/SplitAndScatterRegions"
                data = await channel.unary(path, request.SerializeToString(), deadline=rt.now() + 20)
                return pdpb.SplitAndScatterRegionsResponse.FromString(data)

            keys = [encode(key) for key in (b"g", b"p")]
            done = await split(keys)
            assert (done.split_finished_percentage, done.scatter_finished_percentage) == (100, 100)
            assert {server.regions.search(key).meta.id for key in keys} == set(done.regions_id)
            assert [region.meta.start_key for region in server.regions] == [b"", *keys]
            # Regions already begin at the last two keys.
            again = await split([encode(b"t"), *keys])
            assert (again.split_finished_percentage, len(again.regions_id)) == (34, 1)
            with pytest.raises(RpcError, match="empty region"):
                await split(keys)
            await channel.close()
            for store in stores:
                await store.stop()

    run(test)


def test_the_older_of_two_processes_with_the_same_id_stops(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            assert pd.pd is not None
            store = await start_store(rt, pd)
            other = metapb.Store()
            other.CopyFrom(pd.pd.stores.get(store.store_id).meta)
            # Pretend that a copy of the store's directory was started.
            other.start_timestamp += 60
            pd.pd.put_store(other)
            await until_async(lambda: store.raft is None, "the store has stopped")
            assert "two processes have its id" in caplog.text

    run(test)


def test_a_store_joins_if_another_one_bootstraps_the_cluster_at_the_same_time(tmp_path: Path) -> None:
    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            server = pd.pd
            assert server is not None
            create = server.bootstrap

            def lose_the_race(store: metapb.Store, region: metapb.Region) -> None:
                server.bootstrap = create  # type: ignore[method-assign]
                peer = metapb.Peer(id=902, store_id=900)
                create(metapb.Store(id=900, address="127.0.0.1:1"), metapb.Region(id=901, peers=[peer]))
                server.values.put(b"/global/config/pytikv/api-version/900", b"1")
                # What a real PD responds with until it has loaded the new cluster.
                text = "[PD:etcd:ErrEtcdTxnConflict]etcd transaction failed, conflicted and rolled back"
                raise PdError(text, type=pdpb.UNKNOWN)

            server.bootstrap = lose_the_race  # type: ignore[method-assign]
            store = await start_store(rt, pd)
            assert [one.meta.id for one in server.stores.all()] == [store.store_id, 900]
            assert not store.raft.peers
            await store.stop()

    run(test)


def test_of_two_stores_with_different_api_versions_that_start_together_one_joins(tmp_path: Path) -> None:
    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            starts = (start_store(rt, pd, api_version=version) for version in ("1", "1ttl"))
            results = await asyncio.gather(*starts, return_exceptions=True)
            assert {type(result) for result in results} == {StoreServer, ConfigError}
            await next(result for result in results if isinstance(result, StoreServer)).stop()

    run(test)


def test_a_stop_can_be_cancelled(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A second signal does this."""

    async def test(rt: AioRuntime) -> None:
        async with running_pd(rt, tmp_path) as pd:
            store = await start_store(rt, pd)
            stopping = asyncio.ensure_future(store.raft.stop())
            await asyncio.sleep(0)
            stopping.cancel()
            await store.stop()

    run(test)
    assert "failed" not in caplog.text


def test_a_store_is_refused_where_it_does_not_belong(tmp_path: Path) -> None:
    async def test(rt: AioRuntime) -> None:
        engine = KeptEngine()
        async with running_pd(rt, tmp_path / "one") as pd:
            await (await start_store(rt, pd, engine)).stop()
            with pytest.raises(ConfigError, match="created with api_version 1"):
                await start_store(rt, pd, engine, api_version="2")
            with pytest.raises(ConfigError, match=r"has api_version 2, but the cluster's store at \S+ has 1"):
                await start_store(rt, pd, api_version="2")
            assert len(pd.pd.stores.all()) == 1
            await (await start_store(rt, pd)).stop()
            again = await start_store(rt, pd, engine)
            assert again.store_id == 1
            await again.stop()
        async with running_pd(rt, tmp_path / "two") as other:
            with pytest.raises(ConfigError, match="belongs to cluster"):
                await start_store(rt, other, engine)
        # This port accepts connections and closes them.
        silent = await Port.open(rt, "127.0.0.1", 0, or_any=False, tls=None)
        config = StoreServerConfig(pd=(silent.address,), addr=ANY, status_addr=ANY, pd_timeout=0.1)
        with pytest.raises(ConnectionFailed, match=f"cannot reach PD at {silent.address}"):
            await StoreServer(rt, config).start()
        await silent.close(rt, rt.now())

    run(test)
