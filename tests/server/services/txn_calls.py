"""Calls the transactional RPCs of a store with messages, directly or in virtual time."""

import random
from collections.abc import Awaitable, Callable
from typing import Any

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.server import PdServer
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.tikv import AsyncKvService
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.store import Store, open_store
from pytikv.testing.sim import World
from tests.support.performing import execute, handle, perform
from tests.support.txn_client import PESSIMISTIC_LOCK, PUT

encode = memcomparable.encode


class Kv:
    """A store and its service, called with messages."""

    def __init__(
        self,
        version: ApiVersion = ApiVersion.V1,
        *,
        engine: Engine | None = None,
        sync: bool = False,
        time: Callable[[], float] = lambda: 1e9,
        now: Callable[[], float] | None = None,
    ) -> None:
        self.engine = engine or MemoryEngine()
        self.pd = PdServer(EngineMeta(self.engine), time=time, getrandbits=random.Random(1).getrandbits)
        self.store: Store = open_store(
            self.engine, self.pd, version, meta=lambda id: metapb.Store(id=id, address="x:1"), now_s=time
        )
        self.service = KvService(self.store, sync=sync, now=now)

    def ts(self) -> int:
        return int(self.pd.get_ts(1))

    def context(self, key: bytes = b"", **fields: Any) -> kvrpcpb.Context:
        region = self.store.regions.search(encode(key) if key else b"")
        assert region is not None
        context = kvrpcpb.Context(region_id=region.id, peer=region.peer, region_epoch=region.meta.region_epoch)
        if self.store.api_version is ApiVersion.V2:
            context.api_version = kvrpcpb.V2
        context.MergeFrom(kvrpcpb.Context(**fields))
        return context

    def message(self, rpc: str, route: bytes = b"", **fields: Any) -> Any:
        name = rpc.removeprefix("Kv").removeprefix("KV")
        context = fields.pop("context", None) or self.context(route)
        return getattr(kvrpcpb, f"{name}Request")(context=context, **fields)

    def execute(self, rpc: str, route: bytes = b"", **fields: Any) -> Any:
        return execute(self.service, rpc, self.message(rpc, route, **fields).SerializeToString())

    def call(self, rpc: str, route: bytes = b"", **fields: Any) -> Any:
        """Call an RPC and wait, without an event loop."""
        name = rpc.removeprefix("Kv").removeprefix("KV")
        data = perform(self.service, rpc, self.message(rpc, route, **fields).SerializeToString())
        return getattr(kvrpcpb, f"{name}Response").FromString(data)

    def prewrite_fields(self, start_ts: int, values: dict[bytes, bytes], **fields: Any) -> dict[str, Any]:
        return {
            "mutations": [kvrpcpb.Mutation(op=PUT, key=key, value=value) for key, value in values.items()],
            "primary_lock": next(iter(values)),
            "start_version": start_ts,
            "lock_ttl": 3000,
            **fields,
        }

    def put(self, key: bytes, value: bytes) -> int:
        start_ts = self.ts()
        assert not self.call("KvPrewrite", key, **self.prewrite_fields(start_ts, {key: value})).errors
        commit_ts = self.ts()
        answer = self.call("KvCommit", key, keys=[key], start_version=start_ts, commit_version=commit_ts)
        assert answer.commit_version == commit_ts
        return commit_ts

    def lock_fields(self, start_ts: int, key: bytes, **fields: Any) -> dict[str, Any]:
        return {
            "mutations": [kvrpcpb.Mutation(op=PESSIMISTIC_LOCK, key=key)],
            "primary_lock": key,
            "start_version": start_ts,
            "for_update_ts": start_ts,
            "lock_ttl": 3000,
            **fields,
        }

    def split(self, *keys: bytes) -> None:
        region = self.store.regions.search(encode(keys[0]))
        assert region is not None
        self.store.split(region, [encode(key) for key in keys])


def in_world(body: Callable[[Runtime, Kv, AsyncKvService], Awaitable[None]], **options: Any) -> float:
    """Run in virtual time and return the elapsed time."""
    with World(7) as world:
        rt: Any = world.process("main")
        kv = Kv(**{"now": rt.now, **options})

        async def run() -> None:
            await body(rt, kv, AsyncKvService(rt, kv.service))

        world.run(run(), 2000.0)
        return world.now


async def ask(on_loop: AsyncKvService, kv: Kv, rpc: str, **fields: Any) -> Any:
    answer = handle(on_loop, rpc, kv.message(rpc, **fields).SerializeToString())
    data = answer if isinstance(answer, bytes) else await answer
    name = rpc.removeprefix("Kv").removeprefix("KV")
    return getattr(kvrpcpb, f"{name}Response").FromString(data)
