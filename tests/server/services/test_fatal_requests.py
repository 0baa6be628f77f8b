"""Requests that crash a real TiKV: this store rejects them, logs an error, and changes nothing."""

import logging
import random
from typing import Any

import pytest

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.server import PdServer
from pytikv.server.services.kv_service import KvService
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.store import open_store
from pytikv.types import MAX_TIMESTAMP
from tests.support.performing import perform

NOW_S = 1e9
START = (int(NOW_S * 1000) << 18) - 1000
FUTURE = int(NOW_S * 1000 + 5000) << 18
PUT = kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=b"k", value=b"v")
MESSAGES = {"RawCompareAndSwap": "RawCAS"}


class Server:
    """A store with one locked key. RPCs are called by name."""

    def __init__(self, version: ApiVersion = ApiVersion.V1) -> None:
        engine = MemoryEngine()
        self.pd = PdServer(EngineMeta(engine), time=lambda: NOW_S, getrandbits=random.Random(1).getrandbits)
        self.store = open_store(
            engine, self.pd, version, meta=lambda id: metapb.Store(id=id, address="x:1"), now_s=lambda: NOW_S
        )
        self.service = KvService(self.store, sync=False)

    def ask(self, rpc: str, **fields: Any) -> Any:
        name = MESSAGES.get(rpc, rpc.removeprefix("Kv").removeprefix("KV"))
        region = self.store.regions.entries[0]
        context = kvrpcpb.Context(region_id=region.id, peer=region.peer, region_epoch=region.meta.region_epoch)
        if self.store.api_version is ApiVersion.V2:
            context.api_version = kvrpcpb.V2
        request = getattr(kvrpcpb, f"{name}Request")(context=context, **fields)
        return getattr(kvrpcpb, f"{name}Response").FromString(perform(self.service, rpc, request.SerializeToString()))

    def data(self) -> list[tuple[bytes, bytes]]:
        return [pair for cf in ("default", "lock", "write") for pair in self.store.engine.scan(cf)]


def errors_of(answer: Any) -> list[str]:
    """Return the errors of a response, from any of its error fields."""
    found = [str(error) for error in (*getattr(answer, "errors", ()), getattr(answer, "error", "")) if str(error)]
    return found or [str(pair.error) for pair in getattr(answer, "pairs", ()) if pair.HasField("error")]


def encoded(key: bytes) -> bytes:
    return memcomparable.encode(key) + (2**64 - 1 - START).to_bytes(8, "big")


def prewrite(*mutations: kvrpcpb.Mutation, **fields: Any) -> dict[str, Any]:
    return {"mutations": mutations, "primary_lock": b"k", "start_version": START, "lock_ttl": 3000, **fields}


FATAL: dict[str, tuple[str, dict[str, Any]]] = {
    # Raw writes to column families of transactions.
    "delete a lock": ("RawDelete", {"key": b"k", "cf": "lock"}),
    "put a lock": ("RawPut", {"key": b"k", "value": b"v", "cf": "lock"}),
    "put locks": ("RawBatchPut", {"pairs": [kvrpcpb.KvPair(key=b"k", value=b"v")], "cf": "lock"}),
    "delete locks": ("RawBatchDelete", {"keys": [b"k"], "cf": "lock"}),
    "swap a lock": ("RawCompareAndSwap", {"key": b"k", "value": b"v", "previous_not_exist": True, "cf": "lock"}),
    "delete a range of locks": ("RawDeleteRange", {"start_key": b"a", "end_key": b"z", "cf": "lock"}),
    "delete a range of records": ("RawDeleteRange", {"start_key": b"a", "end_key": b"z", "cf": "write"}),
    "put what reads as a record": ("RawPut", {"key": b"a long key", "value": b"Python", "cf": "write"}),
    "put a record of a transaction": ("RawPut", {"key": encoded(b"k"), "value": b"v", "cf": "write"}),
    "delete a record of a transaction": ("RawDelete", {"key": encoded(b"k"), "cf": "write"}),
    "put keys that differ in what is read as a timestamp": (
        "RawBatchPut",
        {"pairs": [kvrpcpb.KvPair(key=b"user0000%d" % n, value=b"v") for n in range(2)], "cf": "write"},
    ),
    "ask for a TTL": ("RawGetKeyTTL", {"key": b"k"}),
    # Keys.
    "prewrite nothing": ("KvPrewrite", prewrite()),
    "prewrite without actions": ("KvPrewrite", prewrite(PUT, for_update_ts=START)),
    "prewrite a key twice": ("KvPrewrite", prewrite(PUT, PUT)),
    "flush a key twice": (
        "KvFlush",
        {"mutations": [PUT, PUT], "primary_key": b"k", "start_ts": START, "generation": 1, "lock_ttl": 3000},
    ),
    "commit nothing": ("KvCommit", {"start_version": START, "commit_version": START + 1}),
    "commit a key twice": ("KvCommit", {"keys": [b"x", b"x"], "start_version": START, "commit_version": START + 1}),
    "roll back nothing": ("KvBatchRollback", {"start_version": START}),
    "roll a key back twice": ("KvBatchRollback", {"keys": [b"x", b"x"], "start_version": START}),
    "resolve a key twice": ("KvResolveLock", {"keys": [b"x", b"x"], "start_version": START}),
    "resolve keys of no transaction": ("KvResolveLock", {"keys": [b"x"]}),
    "lock nothing": ("KvPessimisticLock", prewrite(for_update_ts=START)),
    "check no secondaries": ("KvCheckSecondaryLocks", {"start_version": START}),
    "destroy everything": ("UnsafeDestroyRange", {"start_key": b"a"}),
    # Operations.
    "prewrite a pessimistic lock": (
        "KvPrewrite",
        prewrite(kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=b"x")),
    ),
    "prewrite a rollback": ("KvPrewrite", prewrite(kvrpcpb.Mutation(op=kvrpcpb.Op.Rollback, key=b"x"))),
    "lock by a put": ("KvPessimisticLock", prewrite(PUT, for_update_ts=START)),
    "read what was flushed from a pessimistic lock": ("KvBufferBatchGet", {"keys": [b"held"], "version": START}),
    # Timestamps.
    "list locks of the future": ("KvScanLock", {"max_version": FUTURE}),
    "ask for a status from the future": (
        "KvCheckTxnStatus",
        {"primary_key": b"held", "lock_ts": START, "caller_start_ts": FUTURE, "current_ts": START},
    ),
    "ask for secondaries of the future": ("KvCheckSecondaryLocks", {"keys": [b"x"], "start_version": FUTURE}),
    "clean up in the future": ("KvCleanup", {"key": b"x", "start_version": FUTURE}),
    "read far in the future": ("KvGet", {"key": b"x", "version": FUTURE + (60_000 << 18)}),
    "commit behind the last timestamp": (
        "KvPrewrite",
        prewrite(PUT, start_version=MAX_TIMESTAMP, use_async_commit=True),
    ),
    "flush at the last timestamp": (
        "KvFlush",
        {"mutations": [PUT], "primary_key": b"k", "start_ts": MAX_TIMESTAMP, "generation": 1, "lock_ttl": 3000},
    ),
}


@pytest.mark.parametrize("name", FATAL)
def test_fatal_request_is_rejected_and_logged(name: str, caplog: pytest.LogCaptureFixture) -> None:
    server = Server()
    held = kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=b"held")
    assert errors_of(server.ask("KvPessimisticLock", **prewrite(held, for_update_ts=START))) == []
    before = server.data()
    rpc, fields = FATAL[name]
    answer = server.ask(rpc, **fields)
    assert errors_of(answer) or answer.HasField("region_error"), answer
    assert server.data() == before
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
    assert "would crash a real TiKV" in caplog.text


def test_raw_writes_to_record_families_are_accepted_like_in_tikv() -> None:
    server = Server()
    for key, value in ((b"a long key", b"value"), (b"k", b"w")):
        assert errors_of(server.ask("RawPut", key=key, value=value, cf="write")) == []
        assert server.ask("RawGet", key=key, cf="write").value == value
        assert errors_of(server.ask("RawDelete", key=key, cf="write")) == []
        assert server.ask("RawGet", key=key, cf="write").not_found
    assert server.ask("RawGet", key=b"k", cf="lock").not_found


def test_api_v2_has_no_choice_of_families() -> None:
    answer = Server(ApiVersion.V2).ask("RawPut", key=b"r\0\0\0k", value=b"v", cf="lock")
    assert "cf is deprecated" in answer.error
