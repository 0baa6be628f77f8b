"""Encoded requests: the hot path compared with protobuf, regions, bad input, and durability."""

import asyncio
import dataclasses
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.codec import envelope
from pytikv.errors import ConfigError, Outcome, StorageError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.rt.aio import AioRuntime
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import CLUSTER_ID_KEY, EngineMeta
from pytikv.server.pd.server import PdServer
from pytikv.server.raftstore.context import TimestampPool
from pytikv.server.services import kv_service
from pytikv.server.services.batch_commands import BatchCommands
from pytikv.server.services.errors import Blocking, Durable
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.response_metrics import VALUE_HEADS
from pytikv.server.services.tikv import AsyncKvService, tikv_routes
from pytikv.server.splits import SplitChecker, SplitLimits
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.raw import open_raw
from pytikv.server.store import Store, open_store
from pytikv.testing.sim import World
from pytikv.wire.errors import RpcError, Status
from tests.support.performing import execute, handle, perform


def new_store(engine: Engine | None = None, version: ApiVersion = ApiVersion.V1) -> Store:
    engine = engine or MemoryEngine()
    pd = PdServer(EngineMeta(engine), time=lambda: 1e9, getrandbits=random.getrandbits)
    return open_store(engine, pd, version, meta=lambda id: metapb.Store(id=id, address="x:1"), now_s=lambda: 1e9)


def context_for(store: Store, key: bytes = b"") -> kvrpcpb.Context:
    region = store.regions.search(key)
    assert region is not None
    context = kvrpcpb.Context(
        region_id=region.id, peer=region.peer, region_epoch=region.meta.region_epoch, cluster_id=store.cluster_id
    )
    if store.api_version is ApiVersion.V2:
        context.api_version = kvrpcpb.V2
    return context


def put(store: Store, key: bytes, value: bytes, **fields: Any) -> bytes:
    return kvrpcpb.RawPutRequest(context=context_for(store), key=key, value=value, **fields).SerializeToString()


def get(store: Store, key: bytes, **fields: Any) -> bytes:
    return kvrpcpb.RawGetRequest(context=context_for(store), key=key, **fields).SerializeToString()


# --- the hot path -----------------------------------------------------------------------------------------------------

bodies = st.binary(max_size=300)


@given(context=st.binary(max_size=200), key=bodies, value=bodies, cf=st.sampled_from(["", "default", "lock"]))
@settings(max_examples=60)
def test_hot_requests_are_decoded_like_protobuf(context: bytes, key: bytes, value: bytes, cf: str) -> None:
    # An unknown field gives the context any length.
    ctx = kvrpcpb.Context(resource_group_tag=context).SerializeToString()
    head = b"\x0a" + envelope.varint(len(ctx)) + ctx
    request = head + kvrpcpb.RawGetRequest(key=key, cf=cf).SerializeToString()
    assert kv_service.split_get(request) == ((ctx, key, cf.encode()) if key else None)
    request = head + kvrpcpb.RawPutRequest(key=key, value=value, cf=cf).SerializeToString()
    assert kv_service.split_put(request) == ((ctx, key, value, cf.encode()) if key else None)
    answer = kvrpcpb.RawGetResponse.FromString(VALUE_HEADS[len(value)] + value)
    assert answer == kvrpcpb.RawGetResponse(value=value)
    assert kvrpcpb.GetResponse.FromString(VALUE_HEADS[len(value)] + value) == kvrpcpb.GetResponse(value=value)


@given(context=st.binary(max_size=200), key=bodies, version=st.integers(0, (1 << 64) - 1), tail=st.binary(max_size=4))
@settings(max_examples=60)
def test_hot_snapshot_reads_are_decoded_like_protobuf(context: bytes, key: bytes, version: int, tail: bytes) -> None:
    ctx = kvrpcpb.Context(resource_group_tag=context).SerializeToString()
    head = b"\x0a" + envelope.varint(len(ctx)) + ctx
    request = kvrpcpb.GetRequest(key=key, version=version)
    data = head + request.SerializeToString()
    assert kv_service.split_kv_get(data) == ((ctx, key, version) if key and version else None)
    request.need_commit_ts = True
    assert kv_service.split_kv_get(head + request.SerializeToString()) is None
    parts = kv_service.split_kv_get(data + tail)
    if parts is not None:
        expected = kvrpcpb.GetRequest.FromString(data + tail)
        assert parts[1:] == (expected.key, expected.version)


@pytest.mark.long
@given(data=st.binary(max_size=60), tail=st.binary(max_size=8), cut=st.integers(0, 60))
@settings(max_examples=300)
def test_hot_requests_are_never_misread(data: bytes, tail: bytes, cut: int) -> None:
    request = kvrpcpb.RawPutRequest(context=kvrpcpb.Context(region_id=1), key=b"key", value=data).SerializeToString()
    for broken in (data, (request + tail)[: cut + len(tail)], request + tail):
        for split, kind in (
            (kv_service.split_get, kvrpcpb.RawGetRequest),
            (kv_service.split_put, kvrpcpb.RawPutRequest),
        ):
            parts = split(broken)
            if parts is None:
                continue
            if not _is_text(parts[-1]) or not _is_context(parts[0]):
                # The hot path does not decode these two cases.
                continue
            expected = kind.FromString(broken)
            assert parts[1] == expected.key
            assert parts[-1] == expected.cf.encode()


def _is_text(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True


def _is_context(data: bytes) -> bool:
    try:
        kvrpcpb.Context.FromString(data)
    except DecodeError:
        return False
    return True


def test_hot_requests_with_huge_lengths() -> None:
    assert kv_service.split_get(b"\x0a" + b"\xff" * 1_000_000) is None
    assert kv_service.split_put(b"\x0a\x00\x12" + b"\xff" * 1_000_000) is None


@pytest.mark.parametrize("version", list(ApiVersion))
def test_hot_and_slow_paths_give_the_same_responses(version: ApiVersion) -> None:
    store = new_store(version=version)
    service = KvService(store, sync=False)
    # The first request takes the slow path, and the others use its cache.
    for _ in range(3):
        assert perform(service, "RawPut", put(store, b"rk", b"v" * 200)) == b""
        assert (
            perform(service, "RawGet", get(store, b"rk"))
            == kvrpcpb.RawGetResponse(value=b"v" * 200).SerializeToString()
        )
        assert perform(service, "RawGet", get(store, b"rnone")) == b"\x20\x01"
        assert perform(service, "RawPut", put(store, b"rempty", b"")) == b""
        assert perform(service, "RawGet", get(store, b"rempty")) == b""
    long = kvrpcpb.RawPutResponse.FromString(perform(service, "RawPut", put(store, b"r" * 9000, b"")))
    assert "max key size exceeded" in long.error
    assert (
        kvrpcpb.RawPutResponse.FromString(
            perform(service, "RawPut", put(store, b"rk", b"v" * (9 << 20)))
        ).region_error.raft_entry_too_large.entry_size
        > 9 << 20
    )
    bad_cf = kvrpcpb.RawGetResponse.FromString(perform(service, "RawGet", get(store, b"rk", cf="nope")))
    assert bad_cf.error
    if version is ApiVersion.V2:
        wrong_mode = kvrpcpb.RawGetResponse.FromString(perform(service, "RawGet", get(store, b"x")))
        assert "Key mode mismatched" in wrong_mode.error


def test_clients_retry_raw_writes_that_lack_a_timestamp() -> None:
    """With API v2, a store of a cluster runs out of timestamps while PD is down."""

    async def no_answer(count: int) -> int:
        raise TimeoutError

    with World(1) as world:
        store = new_store(version=ApiVersion.V2)
        pool = TimestampPool(world.process("store"), no_answer)
        pool._last = -1  # none is left
        raw = open_raw(store.engine, ApiVersion.V2, now_s=lambda: 1e9, causal_ts=pool.take)
        service = KvService(dataclasses.replace(store, raw=raw), sync=False)
        # The first request takes the slow path, and the others use its cache.
        for _ in range(3):
            answer = kvrpcpb.RawPutResponse.FromString(perform(service, "RawPut", put(store, b"rk", b"v")))
            assert "PD has not sent timestamps" in answer.region_error.server_is_busy.reason


def test_a_split_invalidates_cached_contexts() -> None:
    store = new_store()
    service = KvService(store, sync=False)
    for key in (b"a", b"z"):
        perform(service, "RawPut", put(store, key, key))
    old = {key: get(store, key) for key in (b"a", b"z")}
    assert [perform(service, "RawGet", old[key]) for key in old] == [b"\x1a\x01a", b"\x1a\x01z"]
    region = store.regions.search(b"a")
    assert region is not None
    split = kvrpcpb.SplitRegionRequest(context=context_for(store), split_keys=[b"m"], is_raw_kv=True)
    parts = kvrpcpb.SplitRegionResponse.FromString(perform(service, "SplitRegion", split.SerializeToString()))
    assert [(part.start_key, part.end_key) for part in parts.regions] == [(b"", b"m"), (b"m", b"")]
    assert parts.regions[1].id == region.id
    for request in old.values():
        answer = kvrpcpb.RawGetResponse.FromString(perform(service, "RawGet", request))
        current = answer.region_error.epoch_not_match.current_regions
        assert sorted((r.start_key, r.end_key) for r in current) == [(b"", b"m"), (b"m", b"")]
    assert (
        perform(
            service, "RawGet", kvrpcpb.RawGetRequest(context=context_for(store, b"z"), key=b"z").SerializeToString()
        )
        == b"\x1a\x01z"
    )


def test_regions_survive_a_restart() -> None:
    engine = MemoryEngine()
    store = new_store(engine)
    store.split(store.regions.entries[0], [b"m", b"d"])
    again = new_store(engine)
    assert again.id == store.id
    assert [entry.meta for entry in again.regions.entries] == [entry.meta for entry in store.regions.entries]
    assert [info.meta.id for info in again.pd.regions.scan(b"", b"")] == [entry.id for entry in again.regions.entries]


def test_an_empty_store_with_an_existing_cluster_is_an_error() -> None:
    engine = MemoryEngine()
    store = new_store(engine)
    with pytest.raises(StorageError, match="PD already has another store"):
        open_store(MemoryEngine(), store.pd, ApiVersion.V1, meta=lambda id: metapb.Store(id=id), now_s=lambda: 0.0)


def test_a_store_of_a_cluster_cannot_be_served_alone() -> None:
    engine = MemoryEngine()
    EngineMeta(engine).write({CLUSTER_ID_KEY: b"1"}, sync=True)
    with pytest.raises(ConfigError, match="belongs to a cluster"):
        new_store(engine)


@pytest.mark.parametrize("version", [ApiVersion.V1, ApiVersion.V2])
@pytest.mark.parametrize(
    "limits", [SplitLimits(size_bytes=20_000, keys=10**9), SplitLimits(size_bytes=10**9, keys=200)]
)
def test_large_regions_are_split(version: ApiVersion, limits: SplitLimits) -> None:
    store = new_store(version=version)
    service = KvService(store, sync=False)
    for i in range(1000):
        key = b"r%05d" % i
        region_key = service._raw.region_key(key)
        request = kvrpcpb.RawPutRequest(context=context_for(store, region_key), key=key, value=b"v" * 90)
        assert perform(service, "RawPut", request.SerializeToString()) == b""
    checker = SplitChecker(store, limits)
    while checker.due():
        checker.step()
    entries = store.regions.entries
    assert 4 <= len(entries) <= 11
    assert [entry.end_key for entry in entries[:-1]] == [entry.start_key for entry in entries[1:]]
    assert entries[0].start_key == entries[-1].end_key == b""
    for i in range(0, 1000, 37):
        key = b"r%05d" % i
        request = kvrpcpb.RawGetRequest(context=context_for(store, service._raw.region_key(key)), key=key)
        assert perform(service, "RawGet", request.SerializeToString()).endswith(b"v" * 90)


# --- bad input --------------------------------------------------------------------------------------------------------


def _status_of(service: KvService, rpc: str, data: bytes) -> int:
    try:
        perform(service, rpc, data)
    except RpcError as error:
        return error.status
    return Status.OK


def test_malformed_requests_of_every_rpc() -> None:
    service = KvService(new_store())
    generator = random.Random(7)
    for rpc in service.handlers:
        for data in (
            b"",
            b"\x0a",
            b"\xff" * 20,
            b"\x0a\xff\xff\xff\xff\x0f",
            *(generator.randbytes(n) for n in range(40)),
        ):
            assert _status_of(service, rpc, data) in (Status.OK, Status.INTERNAL, Status.INVALID_ARGUMENT)
    with pytest.raises(RpcError) as caught:
        perform(service, "KvGC", b"")
    assert caught.value.status == Status.UNIMPLEMENTED


def test_wrong_cluster() -> None:
    store = new_store()
    service = KvService(store)
    context = context_for(store)
    context.cluster_id += 1
    for rpc, request in (
        ("RawGet", kvrpcpb.RawGetRequest(context=context, key=b"k")),
        ("RawPut", kvrpcpb.RawPutRequest(context=context, key=b"k")),
        ("RawScan", kvrpcpb.RawScanRequest(context=context)),
    ):
        with pytest.raises(RpcError) as caught:
            perform(service, rpc, request.SerializeToString())
        assert caught.value.status == Status.INVALID_ARGUMENT
        assert caught.value.not_processed


def test_a_ttl_without_ttl_support_is_an_error() -> None:
    store = new_store()
    request = kvrpcpb.RawGetKeyTTLRequest(context=context_for(store), key=b"k")
    answer = kvrpcpb.RawGetKeyTTLResponse.FromString(
        perform(KvService(store), "RawGetKeyTTL", request.SerializeToString())
    )
    assert "TTL is not enabled" in answer.error


# --- what waits for the disk ------------------------------------------------------------------------------------------


def test_reads_wait_until_the_writes_they_saw_are_durable() -> None:
    store = new_store()
    service = KvService(store)
    for _ in range(2):
        written = execute(service, "RawPut", put(store, b"k", b"v"))
        assert isinstance(written, Durable)
        seen = execute(service, "RawGet", get(store, b"k"))
        assert seen == Durable(b"\x1a\x01v", written.ticket)
        assert execute(service, "RawGet", get(store, b"other")) == b"\x20\x01"
        scan = kvrpcpb.RawScanRequest(context=context_for(store), limit=5).SerializeToString()
        assert isinstance(execute(service, "RawScan", scan), Durable)
        store.engine.flush()
        service.durable(store.engine.durable_ticket)
        assert execute(service, "RawGet", get(store, b"k")) == b"\x1a\x01v"
        assert isinstance(execute(service, "RawScan", scan), bytes)
    cleared = kvrpcpb.RawDeleteRangeRequest(context=context_for(store), start_key=b"a", end_key=b"z")
    assert isinstance(execute(service, "RawDeleteRange", cleared.SerializeToString()), Durable)
    assert isinstance(execute(service, "RawGet", get(store, b"k")), Durable)


class FailingEngine(MemoryEngine):
    """An engine that counts flushes and can let them fail."""

    fails = False
    flushes = 0

    def flush(self, ticket: int | None = None) -> None:
        self.flushes += 1
        if self.fails:
            raise StorageError("the flush failed", outcome=Outcome.UNDETERMINED)
        super().flush(ticket)


def test_a_failed_flush_is_undetermined() -> None:
    engine = FailingEngine(keep_durable=True)
    store = new_store(engine)
    service = KvService(store)
    engine.fails = True
    answer = kvrpcpb.RawPutResponse.FromString(perform(service, "RawPut", put(store, b"k", b"v")))
    assert answer.region_error.HasField("undetermined_result")
    assert isinstance(answer.region_error, errorpb.Error)


def on_loop(body: Callable[[AioRuntime], Any]) -> None:
    async def main() -> None:
        rt = AioRuntime()
        try:
            await body(rt)
        finally:
            await rt.close()

    asyncio.run(asyncio.wait_for(main(), 20))


class Stream:
    """Collects the messages of a BatchCommands handler."""

    def __init__(self) -> None:
        self.answers: dict[int, tuple[int, bytes]] = {}
        self.messages = 0
        self.finished: tuple[int, str] | None = None

    def send(self, message: bytes) -> None:
        self.messages += 1
        for slot, body, ident in envelope.decode(message):
            assert ident not in self.answers, "answered twice"
            self.answers[ident] = slot, body

    def finish(self, status: int = 0, message: str = "") -> None:
        assert self.finished is None
        self.finished = status, message


SLOTS = {field.name: field.number for field in tikvpb.BatchCommandsRequest.Request.DESCRIPTOR.fields}


async def wait_for_answers(stream: Stream, count: int) -> None:
    for _ in range(500):
        if len(stream.answers) == count:
            return
        await asyncio.sleep(0.002)
    raise AssertionError(f"{len(stream.answers)} answers of {count}")


def test_batch_commands_responds_to_each_id_once_and_shares_flushes() -> None:
    async def body(rt: AioRuntime) -> None:
        engine = FailingEngine(keep_durable=True)
        store = new_store(engine)
        service = KvService(store)
        stream: Any = Stream()
        handler = BatchCommands(AsyncKvService(rt, service), stream)
        engine.flushes = 0
        delay = tikvpb.BatchCommandsEmptyRequest(test_id=9, delay_time=1).SerializeToString()
        checked = kvrpcpb.RawScanRequest(context=context_for(store), limit=5000).SerializeToString()
        commands = [(SLOTS["RawPut"], put(store, b"%d" % i, b"v"), i) for i in range(1, 41)]
        commands += [(SLOTS["RawGet"], get(store, b"none"), 50), (SLOTS["RawGet"], get(store, b"7"), 51)]
        commands += [(77, b"", 60), (255, delay, 61), (SLOTS["RawScan"], checked, 62)]
        commands += [(SLOTS["GetHealthFeedback"], b"", 63)]
        for i in range(0, len(commands), 5):
            handler.on_message(envelope.encode(commands[i : i + 5]))
        handler.on_half_close()
        assert stream.finished is None
        await wait_for_answers(stream, len(commands))
        assert engine.flushes <= 2
        assert all(stream.answers[i] == (SLOTS["RawPut"], b"") for i in range(1, 41))
        assert stream.answers[50] == (SLOTS["RawGet"], b"\x20\x01")
        assert stream.answers[51] == (SLOTS["RawGet"], b"\x1a\x01v")
        assert stream.answers[60] == (0, b"")
        assert tikvpb.BatchCommandsEmptyResponse.FromString(stream.answers[61][1]).test_id == 9
        assert len(kvrpcpb.RawScanResponse.FromString(stream.answers[62][1]).kvs) == 40
        feedback = kvrpcpb.GetHealthFeedbackResponse.FromString(stream.answers[63][1]).health_feedback
        assert feedback.store_id == store.id
        assert stream.finished == (0, "")

    on_loop(body)


def test_batch_commands_carry_health_feedback_once_a_second_and_on_request() -> None:
    async def body(rt: AioRuntime) -> None:
        store, now, sent = new_store(), [0.0], []
        service = KvService(store, sync=False, now=lambda: now[0])
        handler = BatchCommands(AsyncKvService(rt, service), SimpleNamespace(send=sent.append))
        read, ask = (SLOTS["RawGet"], get(store, b"k"), 1), (SLOTS["GetHealthFeedback"], b"", 2)
        for now[0], commands in ((0.0, [read]), (0.5, [read]), (0.6, [read, ask]), (1.5, [read]), (1.7, [read])):
            handler.on_message(envelope.encode(commands))
        messages = [tikvpb.BatchCommandsResponse.FromString(message) for message in sent]
        assert [message.HasField("health_feedback") for message in messages] == [True, False, True, False, True]
        assert [list(message.request_ids) for message in messages] == [[1], [1], [1, 2], [1], [1]]
        first, second, third = (message.health_feedback for message in messages[::2])
        assert (first.store_id, first.slow_score) == (store.id, 1)
        assert first.feedback_seq_no < second.feedback_seq_no < third.feedback_seq_no

    on_loop(body)


def test_batch_commands_when_the_disk_fails() -> None:
    async def body(rt: AioRuntime) -> None:
        engine = FailingEngine(keep_durable=True)
        store = new_store(engine)
        service = KvService(store)
        stream: Any = Stream()
        handler = BatchCommands(AsyncKvService(rt, service), stream)
        engine.fails = True
        handler.on_message(envelope.encode([(SLOTS["RawPut"], put(store, b"k", b"v"), 1)]))
        await wait_for_answers(stream, 1)
        answer = kvrpcpb.RawPutResponse.FromString(stream.answers[1][1])
        assert answer.region_error.HasField("undetermined_result")

    on_loop(body)


def test_batch_commands_rejects_malformed_messages() -> None:
    async def body(rt: AioRuntime) -> None:
        store = new_store()
        service = KvService(store)
        handler = BatchCommands(AsyncKvService(rt, service), Stream())  # type: ignore[arg-type]
        for message in (b"\xff", b"\x0a\x05", envelope.encode([(SLOTS["RawScan"], b"\xff", 1)])):
            with pytest.raises(RpcError) as caught:
                handler.on_message(message)
            assert caught.value.status == Status.INTERNAL

    on_loop(body)


def test_handle_responds_to_reads_at_once_and_writes_when_durable() -> None:
    async def body(rt: AioRuntime) -> None:
        store = new_store()
        service = AsyncKvService(rt, KvService(store))
        assert handle(service, "RawGet", get(store, b"k")) == b"\x20\x01"
        answers = [handle(service, "RawPut", put(store, b"%d" % i, b"v")) for i in range(10)]
        assert not any(isinstance(answer, bytes) for answer in answers)
        assert await asyncio.gather(*answers) == [b""] * 10  # type: ignore[arg-type]
        assert handle(service, "RawGet", get(store, b"3")) == b"\x1a\x01v"
        paths = tikv_routes(rt, service.service)
        assert {b"/tikvpb.Tikv/BatchCommands", b"/tikvpb.Tikv/RawGet", b"/tikvpb.Tikv/SplitRegion"} <= set(paths)
        assert isinstance(execute(service.service, "GetStoreSafeTS", b""), Blocking)

    on_loop(body)
