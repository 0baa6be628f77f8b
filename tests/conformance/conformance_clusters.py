"""The clusters that run the scenarios: in this process, and over the network."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from pytikv.codec.address import split_address
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.rt.aio import AioRuntime
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.config import PdProcessConfig
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.services import pd_routes
from pytikv.server.pd_process import PdProcess
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.serve import ServeConfig, Server
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.tikv import AsyncKvService
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.store import open_store
from pytikv.server.store_config import StoreServerConfig
from pytikv.server.store_server import StoreServer
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Unary
from tests.support.performing import handle

TSO = "/pdpb.PD/Tso"
TIMEOUT_S = 10.0
# In BatchCommands, KvGet is called `Get`, and so on.
_SLOTS = {
    prefix + field.name: field.number
    for field in tikvpb.BatchCommandsRequest.Request.DESCRIPTOR.fields
    for prefix in ("", "Kv", "KV")
}


class ShiftedRuntime(AioRuntime):
    """A runtime whose wall clock can be moved, so that tests need not wait for a TTL."""

    def __init__(self) -> None:
        super().__init__()
        self.shift_s = 0.0
        real = self.time
        self.time = lambda: real() + self.shift_s


class _OneAnswer:
    """A stream for a single response."""

    def __init__(self, rt: AioRuntime) -> None:
        self.future: Any = rt.create_future()

    def send(self, message: bytes) -> None:
        self.future.set_result(message)

    def finish(self, status: int = 0, message: str = "") -> None:
        if not self.future.done():
            self.future.set_exception(RpcError(status or Status.INTERNAL, message))


class InProcess:
    """Calls the servers' handlers directly, without sockets."""

    def __init__(self, rt: ShiftedRuntime, engine: Engine, api_version: ApiVersion) -> None:
        self._rt = rt
        pd = PdServer(EngineMeta(engine), time=rt.time, getrandbits=rt.rng.getrandbits)
        store = open_store(
            engine, pd, api_version, meta=lambda id: metapb.Store(id=id, address="in-process:1"), now_s=rt.time
        )
        self.cluster_id = pd.cluster_id
        self._routes = pd_routes(rt, pd)
        self._service = AsyncKvService(rt, KvService(store))

    async def store(self, rpc: str, request: bytes, *, unary: bool) -> bytes:
        answer = handle(self._service, rpc, request)
        return answer if isinstance(answer, bytes) else await answer

    async def pd(self, path: str, request: bytes) -> bytes:
        route = self._routes[path.encode()]
        if isinstance(route, Unary):
            answer = route.handler(request, CallInfo(path.encode(), [], None))
            return answer if isinstance(answer, bytes) else await answer
        stream: Any = _OneAnswer(self._rt)
        route.factory(stream).on_message(request)
        result: bytes = await self._rt.wait(stream.future, self._rt.now() + TIMEOUT_S)
        return result

    async def sleep(self, seconds: float) -> None:
        self._rt.shift_s += seconds

    def time(self) -> float:
        return self._rt.time()


class OverTheWire:
    """A real server on real sockets. `batch` uses BatchCommands for all commands that it supports."""

    def __init__(self, rt: ShiftedRuntime, cluster_id: int, addresses: tuple[str, str], *, batch: bool) -> None:
        """`addresses`: those of PD and the store."""
        self._rt = rt
        self._addresses = addresses
        self.cluster_id = cluster_id
        self._batch = batch
        self._pd = ClientChannel(rt, address="pd")
        self._store = ClientChannel(rt, address="store")

    async def connect(self) -> None:
        for channel, address in zip((self._pd, self._store), self._addresses, strict=True):
            await channel.connect(*split_address(address), self._deadline())

    async def close(self) -> None:
        await self._pd.close()
        await self._store.close()

    def _deadline(self) -> float:
        return self._rt.now() + TIMEOUT_S

    async def store(self, rpc: str, request: bytes, *, unary: bool) -> bytes:
        if self._batch and not unary and rpc in _SLOTS:
            return await self._store.batch(_SLOTS[rpc], request, self._deadline())
        return await self._store.unary(f"/tikvpb.Tikv/{rpc}", request, deadline=self._deadline())

    async def pd(self, path: str, request: bytes) -> bytes:
        if path != TSO:
            return await self._pd.unary(path, request, deadline=self._deadline())
        stream = self._pd.stream(path, deadline=self._deadline())
        stream.send(request)
        answer = await stream.recv(self._deadline())
        stream.end()
        while await stream.recv(self._deadline()) is not None:
            pass
        assert answer is not None
        return answer

    async def sleep(self, seconds: float) -> None:
        self._rt.shift_s += seconds

    def time(self) -> float:
        return self._rt.time()


class WithRaft(OverTheWire):
    """A cluster with one store, whose regions have Raft logs."""

    def __init__(self, rt: ShiftedRuntime, pd: PdServer, raft: RaftStore, addresses: tuple[str, str]) -> None:
        super().__init__(rt, pd.cluster_id, addresses, batch=False)
        self._regions, self._peers = pd.regions, raft.peers

    async def ready(self) -> None:
        """Wait until PD knows all regions. The scenarios do not expect errors from outdated ones."""
        async with asyncio.timeout(TIMEOUT_S):
            while not self._peers or any(self._is_unknown(peer) for peer in self._peers.values()):  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    def _is_unknown(self, peer: Peer) -> bool:
        known = self._regions.get(peer.region_id)
        return known is None or known.meta != peer.region

    async def store(self, rpc: str, request: bytes, *, unary: bool) -> bytes:
        answer = await super().store(rpc, request, unary=unary)
        if rpc == "SplitRegion":
            await self.ready()
        return answer


class External(OverTheWire):
    """Servers in other processes, whose clock cannot be moved."""

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


@contextlib.asynccontextmanager
async def external(rt: ShiftedRuntime, addresses: tuple[str, str], *, batch: bool) -> AsyncIterator[External]:
    """Connect to a PD and a store that are running."""
    cluster = External(rt, 0, addresses, batch=batch)
    try:
        await cluster.connect()
        members = pdpb.GetMembersResponse.FromString(await cluster.pd("/pdpb.PD/GetMembers", b""))
        cluster.cluster_id = members.header.cluster_id
        yield cluster
    finally:
        await cluster.close()


@contextlib.asynccontextmanager
async def replicated(rt: ShiftedRuntime, api_version: str, path: Path) -> AsyncIterator[WithRaft]:
    """Start PD and a store with Raft, and connect to them."""
    any_port = "127.0.0.1:0"
    pd = PdProcess(rt, PdProcessConfig(data_dir=str(path), client_urls=(f"http://{any_port}",)))
    await pd.start()
    config = StoreServerConfig(
        pd=pd.urls, addr=any_port, status_addr=any_port, api_version=api_version, stop_timeout=0.5
    )
    store = StoreServer(rt, config)
    await store.start()
    assert pd.pd is not None
    assert store.raft is not None
    cluster = WithRaft(rt, pd.pd, store.raft, (pd.urls[0].removeprefix("http://"), store.address))
    try:
        await cluster.connect()
        await cluster.ready()
        yield cluster
        await cluster.close()
    finally:
        await store.stop()
        await pd.stop()


@contextlib.asynccontextmanager
async def served(rt: ShiftedRuntime, api_version: str, *, batch: bool) -> AsyncIterator[OverTheWire]:
    """Start a server in memory and connect to it."""
    any_port = "127.0.0.1:0"
    config = ServeConfig(addr=any_port, pd_addr=any_port, status_addr=any_port, api_version=api_version)
    server = Server(rt, config)
    await server.start()
    assert server.pd is not None
    addresses = f"127.0.0.1:{server.ports['pd'].port}", f"127.0.0.1:{server.port}"
    cluster = OverTheWire(rt, server.pd.cluster_id, addresses, batch=batch)
    try:
        await cluster.connect()
        yield cluster
        await cluster.close()
    finally:
        await server.stop()
