"""Servers on free ports, with calls to their PD over sockets, and a PD with stores that only execute its orders."""

import asyncio
import json
import urllib.request
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.aio import AioRuntime
from pytikv.rt.tls import TLS
from pytikv.server.pd.config import PdProcessConfig
from pytikv.server.pd_process import PdProcess
from pytikv.server.serve import ServeConfig, Server
from pytikv.wire.channel import ClientChannel
from tests.support import loop_clock
from tests.support.waiting import until_async

ANY = "127.0.0.1:0"


class PdCalls:
    """A connection to PD's port that adds the cluster id to requests."""

    def __init__(self, server: Server, channel: ClientChannel) -> None:
        self.server = server
        self.rt = server.rt
        self.channel = channel

    @property
    def deadline(self) -> float:
        return self.rt.now() + 10

    def header(self) -> pdpb.RequestHeader:
        return pdpb.RequestHeader(cluster_id=self.server.pd.cluster_id)

    async def call(self, path: str, request: Any, response_type: Any) -> Any:
        if not request.HasField("header") and "header" in request.DESCRIPTOR.fields_by_name:
            request.header.cluster_id = self.server.pd.cluster_id
        data = await self.channel.unary(path, request.SerializeToString(), deadline=self.deadline)
        return response_type.FromString(data)

    async def pd(self, name: str, request: Any) -> Any:
        answer = {"GetPrevRegion": "GetRegion", "GetRegionByID": "GetRegion"}.get(name, name)
        return await self.call(f"/pdpb.PD/{name}", request, getattr(pdpb, f"{answer}Response"))


@pytest.fixture
def with_server() -> Callable[..., None]:
    """Run `body(calls)` with a server in memory. Keyword arguments are options of `ServeConfig`."""

    def run(body: Callable[[PdCalls], Awaitable[None]], **options: Any) -> None:
        async def main() -> None:
            rt = AioRuntime()
            server = Server(
                rt, ServeConfig(**{"addr": ANY, "pd_addr": ANY, "status_addr": ANY, **options}), splits_keyspaces=False
            )
            await server.start()
            channel = ClientChannel(rt, address=f"127.0.0.1:{server.ports['pd'].port}")
            try:
                await channel.connect("127.0.0.1", server.ports["pd"].port, rt.now() + 10)
                await body(PdCalls(server, channel))
            finally:
                await channel.close()
                await server.stop()
                await rt.close()

        asyncio.run(asyncio.wait_for(main(), 30))

    return run


@pytest.fixture
def with_tls_server() -> Callable[..., None]:
    """Run `body(rt, server)` with a server with TLS that requires a client certificate."""

    def run(body: Callable[[AioRuntime, Server], Awaitable[None]], tls: TLS) -> None:
        async def main() -> None:
            rt = AioRuntime()
            server = Server(rt, ServeConfig(addr=ANY, pd_addr=ANY, status_addr=ANY, tls=tls))
            await server.start()
            try:
                await body(rt, server)
            finally:
                await server.stop()
                await rt.close()

        asyncio.run(asyncio.wait_for(main(), 30))

    return run


class PdCluster:
    """A PD, and stores without data that execute its orders."""

    def __init__(self, rt: AioRuntime, **config) -> None:
        self.rt = rt
        self.config = PdProcessConfig(client_urls=(f"http://{ANY}",), **config)
        self.regions: dict[int, metapb.Region] = {}
        self.leaders: dict[int, int] = {}
        self.streams = {}
        self.tasks = []

    async def start(self) -> None:
        self.process = PdProcess(self.rt, self.config)
        await self.process.start()
        host, port = self.process.urls[0].removeprefix("http://").split(":")
        self.channel = ClientChannel(self.rt, address=f"{host}:{port}")
        await self.channel.connect(host, int(port), self.rt.now() + 10)
        self.cluster_id = (await self.call("GetMembers")).header.cluster_id

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        self.tasks, self.streams = [], {}
        await self.channel.close()
        await self.process.stop()

    async def call(self, name: str, **fields):
        header = pdpb.RequestHeader(cluster_id=getattr(self, "cluster_id", 0))
        request = getattr(pdpb, f"{name}Request")(header=header, **fields)
        data = await self.channel.unary(f"/pdpb.PD/{name}", request.SerializeToString(), deadline=self.rt.now() + 10)
        return getattr(pdpb, f"{name}Response").FromString(data)

    async def http(self, path: str, method: str = "GET", body: object = None):
        def fetch():
            data = None if body is None else json.dumps(body).encode()
            request = urllib.request.Request(f"{self.process.urls[0]}/pd/api/v1/{path}", data, method=method)
            try:
                with urllib.request.urlopen(request, timeout=10) as answer:
                    return answer.status, json.load(answer)
            except urllib.error.HTTPError as error:
                with error:
                    return error.code, json.load(error)

        return await asyncio.to_thread(fetch)

    # --- stores -------------------------------------------------------------------------------------------------------

    def store(self, store_id: int, start: int = 100) -> metapb.Store:
        return metapb.Store(id=store_id, address=f"127.0.0.1:{store_id}", start_timestamp=start)

    async def join(self) -> int:
        store_id = (await self.call("AllocID")).id
        if not (await self.call("IsBootstrapped")).bootstrapped:
            region = metapb.Region(id=(await self.call("AllocID")).id, region_epoch={"conf_ver": 1, "version": 1})
            region.peers.add(id=(await self.call("AllocID")).id, store_id=store_id)
            assert not (await self.call("Bootstrap", store=self.store(store_id), region=region)).header.HasField(
                "error"
            )
            self.regions[region.id], self.leaders[region.id] = region, store_id
        assert not (await self.call("PutStore", store=self.store(store_id))).header.HasField("error")
        await self.beat(store_id)
        self.listen(store_id)
        await self.until_reported()
        return store_id

    async def beat(self, store_id: int):
        return await self.call("StoreHeartbeat", stats=pdpb.StoreStats(store_id=store_id, start_time=100, capacity=9))

    def listen(self, store_id: int) -> None:
        stream = self.streams[store_id] = self.channel.stream("/pdpb.PD/RegionHeartbeat", deadline=None)
        self.tasks.append(asyncio.ensure_future(self._obey(stream)))
        self.report(store_id)

    def report(self, store_id: int) -> None:
        for region_id, leader in self.leaders.items():
            if leader == store_id:
                region = self.regions[region_id]
                request = pdpb.RegionHeartbeatRequest(region=region, leader=self.peer(region_id, leader), term=6)
                request.header.cluster_id = self.cluster_id
                self.streams[store_id].send(request.SerializeToString())

    def peer(self, region_id: int, store_id: int) -> metapb.Peer:
        return next(peer for peer in self.regions[region_id].peers if peer.store_id == store_id)

    async def _obey(self, stream) -> None:
        while (message := await stream.recv(None)) is not None:
            order = pdpb.RegionHeartbeatResponse.FromString(message)
            region = metapb.Region.FromString(self.regions[order.region_id].SerializeToString())
            assert order.region_epoch == region.region_epoch
            assert order.target_peer.store_id == self.leaders[region.id]
            if order.HasField("transfer_leader"):
                self.leaders[region.id] = order.transfer_leader.peer.store_id
            else:
                peer, kind = order.change_peer.peer, order.change_peer.change_type
                kept = [one for one in region.peers if one.id != peer.id]
                del region.peers[:]
                region.peers.extend(kept if kind == eraftpb.RemoveNode else [*kept, peer])
                region.region_epoch.conf_ver += 1
                self.regions[region.id] = region
            self.report(self.leaders[region.id])

    async def until(self, is_so) -> None:
        """Wait for a state of the stores, and until PD has processed their reports of it."""
        await until_async(lambda: is_so() and all(map(self._is_known, self.regions.values())), self.regions)

    async def until_reported(self) -> None:
        await self.until(lambda: True)

    def _is_known(self, region: metapb.Region) -> bool:
        known = self.process.pd.regions.get(region.id)
        if known is None or known.leader is None:
            return False
        return known.meta == region and known.leader.store_id == self.leaders[region.id]


@pytest.fixture
def run(tmp_path):
    """Run `body(cluster)`. Keyword arguments are options of `PdProcessConfig`."""

    def with_cluster(body, **config) -> None:
        async def main() -> None:
            rt = AioRuntime()
            cluster = PdCluster(rt, data_dir=str(tmp_path / "pd"), **config)
            await cluster.start()
            try:
                await body(cluster)
            finally:
                await cluster.stop()
                await rt.close()

        loop_clock.run(asyncio.wait_for(main(), 30))

    return with_cluster
