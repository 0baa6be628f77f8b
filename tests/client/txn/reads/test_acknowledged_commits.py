"""A read sees every commit that was acknowledged before the read began, although secondary locks remain."""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest

import pytikv
from pytikv import AsyncRawClient, AsyncTransactionClient
from pytikv.client.connections import rpcs
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import World
from pytikv.types import MAX_TIMESTAMP
from tests.support.cases import in_turn

TWO_PC = {"async_commit": False, "one_pc": False}


class Cluster:
    """A real server in virtual time."""

    def __init__(self, server: Any, stack: contextlib.AsyncExitStack) -> None:
        self.server = server
        self.rt = server.rt
        self._stack = stack

    async def connect(self, *interceptors: Any, kind: Any = AsyncTransactionClient, **options: Any) -> Any:
        client = await kind._open(self.rt, "tikv://main:2379", {"interceptors": interceptors, **options})
        self._stack.push_async_callback(client.close)
        return client


def simulate(test: Callable[[Cluster], Awaitable[None]], api_version: str = "2") -> None:
    async def main(world: World) -> None:
        addresses = {"pd_addr": "main:2379", "addr": "main:20160", "status_addr": "main:20180"}
        server = Server(world.process("main"), ServeConfig(**addresses, api_version=api_version, insecure=True))
        await server.start()
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(server.stop)
            await test(Cluster(server, stack))

    with World(1) as world:
        world.run(main(world), 1000)


async def keeps_the_lock_of_z(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
    is_secondary = rpc.name == "KvCommit" and kvrpcpb.CommitRequest.FromString(rpc.request).keys[0].endswith(b"z")
    return b"" if is_secondary else await proceed(rpc)


async def write(db: Any, value: bytes, **options: Any) -> None:
    async with db.begin(**options) as txn:
        await txn.put(b"a", value)
        await txn.put(b"z", value)


async def two_regions(cluster: Cluster) -> Any:
    db = await cluster.connect()
    await db.split([b"m"])
    await write(db, b"old")
    await cluster.rt.sleep(0.1)
    return db


@contextlib.asynccontextmanager
async def reader_of(db: Any, kind: str) -> AsyncIterator[Any]:
    if kind.endswith("transaction"):
        async with db.begin(isolation="RC", pessimistic=kind.startswith("pessimistic")) as txn:
            yield txn
    else:
        yield db.snapshot(MAX_TIMESTAMP) if kind == "latest" else db.snapshot(isolation="RC")


async def read_z(reader: Any, way: str) -> bytes:
    if way == "get":
        return await reader.get(b"z")
    if way == "batch_get":
        return (await reader.batch_get([b"a", b"z"]))[b"z"]
    return {key: value async for key, value in reader.scan(reverse=way == "reverse scan")}[b"z"]


PROTOCOLS = [TWO_PC, {}, {"causal": True}]
READS = [
    ("latest", "get"),
    *(
        (kind, way)
        for kind in ("RC transaction", "pessimistic RC transaction", "RC snapshot")
        for way in ("get", "batch_get", "scan", "reverse scan")
    ),
]


# Each protocol meets each kind of reader, and each way to read.
@pytest.mark.parametrize(
    ("read", "protocol"), [*in_turn(READS[:1], PROTOCOLS), *in_turn(READS[1:], PROTOCOLS)], ids=str
)
def test_a_read_sees_a_commit_that_still_has_locks(read: tuple[str, str], protocol: dict[str, Any]) -> None:
    kind, way = read

    async def test(cluster: Cluster) -> None:
        db, writer = await two_regions(cluster), await cluster.connect(keeps_the_lock_of_z)
        async with reader_of(db, kind) as reader:
            assert await read_z(reader, way) == b"old"
            await write(writer, b"new", **protocol)
            assert await read_z(reader, way) == b"new"

    simulate(test)


def test_an_rc_snapshot_keeps_a_given_timestamp() -> None:
    async def test(cluster: Cluster) -> None:
        db, writer = await two_regions(cluster), await cluster.connect(keeps_the_lock_of_z)
        await write(writer, b"new")
        fixed, moving = db.snapshot(await db.current_timestamp(), isolation="RC"), await db.snapshot(isolation="RC")
        first_ts = moving.ts
        assert await fixed.get(b"z") == b"new"
        await write(db, b"newer")
        assert [await fixed.get(b"a"), await moving.get(b"a")] == [b"new", b"newer"]
        assert fixed.ts < first_ts < moving.ts

    simulate(test)


def test_a_read_of_the_latest_value_does_not_use_an_older_status() -> None:
    async def test(cluster: Cluster) -> None:
        rt = cluster.rt

        async def slow_commit(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
            if rpc.name == "KvCommit":
                await rt.sleep(0.2)
            return await keeps_the_lock_of_z(rpc, proceed)

        async def slow_status(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
            response = await proceed(rpc)
            if rpc.name == "KvCheckTxnStatus":
                await rt.sleep(0.5)
            return response

        async def before_the_commit() -> bytes:
            await rt.sleep(0.1)
            return await reader.snapshot(MAX_TIMESTAMP).get(b"z")

        async def after_the_commit() -> bytes:
            await write(writer, b"new", **TWO_PC)
            return await reader.snapshot(MAX_TIMESTAMP).get(b"z")

        await two_regions(cluster)
        writer, reader = await cluster.connect(slow_commit), await cluster.connect(slow_status)
        assert await rt.gather(before_the_commit(), after_the_commit()) == [b"old", b"new"]

    simulate(test)


# --- an error for one item --------------------------------------------------------------------------------------------

KEYS = [b"k1", b"k2", b"k3"]


async def scan(reader: Any) -> Any:
    return [pair async for pair in reader.scan()]


async def read_flushed(db: Any) -> None:
    async with db.begin(pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1) as txn:
        for key in (*KEYS, b"x", b"y", b"z"):
            await txn.put(key, b"w")
        await txn.batch_get(KEYS)


READS_OF_PAIRS: dict[rpcs.Rpc, Callable[[Any], Awaitable[Any]]] = {
    rpcs.RAW_BATCH_GET: lambda kv: kv.batch_get(KEYS),
    rpcs.RAW_SCAN: scan,
    rpcs.KV_BATCH_GET: lambda db: db.snapshot().batch_get(KEYS),
    rpcs.KV_SCAN: lambda db: scan(db.snapshot()),
    rpcs.KV_BUFFER_BATCH_GET: read_flushed,
}


def items_with_errors(rpc: rpcs.Rpc) -> list[str]:
    """Return the fields of a response whose items have an error of their own."""
    fields = rpc.response.DESCRIPTOR.fields
    return [field.name for field in fields if field.message_type and "error" in field.message_type.fields_by_name]


def test_every_response_with_errors_for_items_is_tested() -> None:
    assert {rpc for rpc in rpcs._ALL if items_with_errors(rpc)} == READS_OF_PAIRS.keys()


@pytest.mark.parametrize("kind", READS_OF_PAIRS, ids=lambda rpc: rpc.name)
@pytest.mark.parametrize(("api_version", "place"), in_turn(["2", "1"], range(len(KEYS))))
def test_a_key_that_cannot_be_read_is_not_missing(kind: rpcs.Rpc, api_version: str, place: int) -> None:
    async def damage(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        data = await proceed(rpc)
        if rpc.name != kind.name:
            return data
        response = kind.read(data)
        pairs = getattr(response, items_with_errors(kind)[0])
        pairs[place].CopyFrom(kvrpcpb.KvPair(error={"abort": "block checksum mismatch"}))
        return response.SerializeToString()

    async def test(cluster: Cluster) -> None:
        if kind.name.startswith("Raw"):
            client = await cluster.connect(damage, kind=AsyncRawClient)
            await client.batch_put(dict.fromkeys(KEYS, b"v"))
        else:
            client = await cluster.connect(damage)
            async with client.begin() as txn:
                for key in KEYS:
                    await txn.put(key, b"v")
        with pytest.raises(pytikv.ServerError, match="block checksum mismatch"):
            await READS_OF_PAIRS[kind](client)

    simulate(test, api_version)


def test_a_split_reports_the_error_for_a_key() -> None:
    async def refuse(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        return kvrpcpb.SplitRegionResponse(errors=[{"abort": "no split here"}]).SerializeToString()

    async def test(cluster: Cluster) -> None:
        with pytest.raises(pytikv.ServerError, match="no split here"):
            await (await cluster.connect(refuse)).split([b"m"])

    simulate(test)


# --- another clock ----------------------------------------------------------------------------------------------------


def test_transactions_refuse_a_keyspace_with_another_clock() -> None:
    async def test(cluster: Cluster) -> None:
        for name, group in (("default-group", "0"), ("own-group", "7")):
            cluster.server.pd.create_keyspace(name, {"tso_keyspace_group_id": group})
        await write(await cluster.connect(keyspace="default-group"), b"v")
        with pytest.raises(pytikv.ConfigError, match="'own-group' gets its timestamps from keyspace group 7"):
            await cluster.connect(keyspace="own-group")
        kv = await cluster.connect(kind=AsyncRawClient, keyspace="own-group")
        await kv.put(b"k", b"the store takes the timestamps of raw data")

    simulate(test)


def test_an_rc_read_does_not_share_the_timestamp_of_a_read_that_began_before_the_commit(monkeypatch) -> None:
    async def test(cluster: Cluster) -> None:
        writer, reader = await cluster.connect(), await cluster.connect()
        await write(writer, b"old")
        snapshot, fetch = reader.snapshot(isolation="RC"), reader._backend.timestamp

        async def arrives_late(deadline: float) -> int:
            timestamp = await fetch(deadline)
            await cluster.rt.sleep(2)
            return timestamp

        async def write_and_read() -> bytes | None:
            await cluster.rt.sleep(0.5)
            await write(writer, b"new")
            return await snapshot.get(b"a")

        monkeypatch.setattr(reader._backend, "timestamp", arrives_late)
        assert await cluster.rt.gather(snapshot.get(b"a"), write_and_read()) == [b"old", b"new"]

    simulate(test)
