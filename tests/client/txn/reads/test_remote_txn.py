"""The network backend with encoded messages: contexts, the fast path, lost responses, replicas, PD's safe points."""

from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

import pytikv
from pytikv.client.connections import rpcs
from pytikv.client.regions.cache import RegionCache
from pytikv.client.regions.loader import RegionLoader
from pytikv.client.regions.stores import StoreCache
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.cluster import Cluster
from pytikv.client.requests.sender import RegionStale
from pytikv.client.resilience.admission import StillQueued
from pytikv.client.resilience.guard import Refused
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, GcState, RequestContext
from pytikv.client.txn.gc.pd_gc import PdGc
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.options import ReadOptions
from pytikv.client.txn.reads.snapshot_reader import SnapshotReader
from pytikv.client.txn.remote.backend import RemoteTxn
from pytikv.codec import api
from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.errors import (
    ConnectionFailed,
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    ServerError,
    TikvError,
    UnsupportedByServer,
)
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import etcdserverpb_pb2 as etcdserverpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.clock import ambient_clock
from pytikv.server.pd.store_service import VERSION
from pytikv.settings.client_config import ClientConfig
from pytikv.types import Store
from pytikv.wire.errors import RpcError, Status
from tests.support import model_cluster

pytestmark = pytest.mark.protobuf_runtime

RESOLVE = kvrpcpb.ResolveLockRequest(start_version=5)


@pytest.fixture
def make() -> Iterator[Callable[..., Any]]:
    """Create an in-memory cluster and a backend for it. Ambient deadlines use its clock."""
    model_cluster.SLOTS.update({1: "KvGet", 2: "KvScan", 7: "KvBatchGet", 9: "KvScanLock", 10: "KvResolveLock"})
    model_cluster.SLOTS[23] = "KvPessimisticLock"
    kinds = ("Get", "Scan", "BatchGet", "ScanLock", "ResolveLock", "PessimisticLock")

    class TxnModel(model_cluster.Model):
        def serve(self, address: str, name: str, data: bytes, deadline: float) -> bytes:
            self.deadlines.append(deadline - self.rt.now())
            for kind in (*kinds, "UnsafeDestroyRange", "MvccGetByKey"):
                setattr(kvrpcpb, f"Kv{kind}Request", getattr(kvrpcpb, f"{kind}Request"))
                setattr(kvrpcpb, f"Kv{kind}Response", getattr(kvrpcpb, f"{kind}Response"))
            try:
                return super().serve(address, name, data, min(deadline, self.rt.now() + 5.0))
            finally:
                for kind in kinds:
                    delattr(kvrpcpb, f"Kv{kind}Request")
                    delattr(kvrpcpb, f"Kv{kind}Response")

        def region_error(self, address: str, request: Any) -> Any:
            if not request.context.region_id:
                return None
            error = super().region_error(address, request)
            if error is not None and error.HasField("not_leader") and request.context.stale_read:
                return None
            return error

        async def get_all_stores(self, deadline: float) -> list[Store]:
            return [Store(i, f"store{i}:20160", labels=self.labels.get(i, ()), version=VERSION) for i in self.store_ids]

        async def get_store(self, store_id: int, deadline: float) -> Store:
            return Store(store_id, f"store{store_id}:20160", labels=self.labels.get(store_id, ()), version=VERSION)

        def KvGet(self, request: Any) -> Any:
            assert self.inside(request, request.key)
            value = self.data.get(request.key)
            commit_ts = 7 if request.need_commit_ts else 0
            return kvrpcpb.GetResponse(value=value or b"", not_found=value is None, commit_ts=commit_ts)

        def KvBatchGet(self, request: Any) -> Any:
            pairs = [kvrpcpb.KvPair(key=key, value=self.data[key]) for key in request.keys if key in self.data]
            return kvrpcpb.BatchGetResponse(pairs=pairs)

        def KvScanLock(self, request: Any) -> Any:
            return kvrpcpb.ScanLockResponse()

        def KvResolveLock(self, request: Any) -> Any:
            return kvrpcpb.ResolveLockResponse()

        def KvPessimisticLock(self, request: Any) -> Any:
            return kvrpcpb.PessimisticLockResponse()

        def UnsafeDestroyRange(self, request: Any) -> Any:
            return kvrpcpb.UnsafeDestroyRangeResponse()

        def MvccGetByKey(self, request: Any) -> Any:
            return kvrpcpb.MvccGetByKeyResponse()

        def last(self) -> Any:
            return self.calls[-1][2].context

    def build(*, version: int = 1, stores: int = 3, **options: Any) -> tuple[Any, RemoteTxn]:
        codec = api.v2(0, is_raw=False) if version == 2 else api.txn_v1()
        model = TxnModel(stores, codec=codec)
        model.deadlines = []
        model.labels = options.pop("labels", {})
        caches = StoreCache(model.rt, model, model)
        for store_id in model.store_ids:
            caches.put(
                Store(store_id, f"store{store_id}:20160", labels=model.labels.get(store_id, ()), version=VERSION)
            )
        regions = RegionCache(caches.entry, model.rt.rng)
        pd: Any = model_cluster._Pd(model)
        loader = RegionLoader(model.rt, model, regions)
        cluster = Cluster(model.rt, model, pd, caches, regions, loader, model_cluster._Configs())
        ambient_clock.set(model.rt.now)
        return model, RemoteTxn(cluster, ClientConfig(api_version=version, **options), codec, {})

    before = ambient_clock.set(ambient_clock.get())
    yield build
    ambient_clock.reset(before)


def send(
    model: Any, backend: RemoteTxn, rpc: Any = rpcs.KV_RESOLVE_LOCK, request: Any = RESOLVE, **options: Any
) -> Any:
    async def body() -> Any:
        call = options.pop("call", None) or backend.call()
        while True:
            try:
                return await backend.send(rpc, await backend.find(b"k", call), request, call, **options)
            except RegionStale:
                continue

    return model.rt.run(body())


def fails(work: Callable[[], Any]) -> TikvError:
    with pytest.raises(TikvError) as caught:
        work()
    return caught.value


# --- reads ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [1, 2])
def test_get(make: Any, version: int) -> None:
    model, backend = make(version=version)
    wire = backend.codec.encode_key(b"k")
    model.data[wire] = b"v"
    model.split(backend.codec.encode_key(b"c"))
    run = model.rt.run
    # The first round needs a region look-up, and the second round takes the fast path.
    for _ in range(2):
        assert run(backend.get(wire, 9, None)) == b"v"
        assert run(backend.get(backend.codec.encode_key(b"b"), 9, None)) is None
    request = model.calls[-2][2]
    assert (request.key, request.version, request.need_commit_ts) == (wire, 9, False)
    assert request.context.api_version == (kvrpcpb.V2 if version == 2 else kvrpcpb.V1)
    assert request.context.keyspace_id == (0 if version == 2 else NULL_KEYSPACE_ID)
    answer = run(backend.get(wire, 9, None, need_commit_ts=True))
    assert (answer.value, answer.commit_ts) == (b"v", 7)
    assert run(backend.get(wire, 9, None, need_commit_ts=True)).commit_ts == 7


def test_get_survives_splits_new_leaders_and_failures(make: Any) -> None:
    """The fast path and the general loop both survive splits, new leaders, cut connections and refusals."""
    model, backend = make()
    model.data = {b"a": b"1", b"k": b"2"}
    run = model.rt.run
    assert run(backend.get(b"k", 9, None)) == b"2"
    model.split(b"c")
    assert run(backend.get(b"k", 9, None)) == b"2"
    model.at(backend.codec.region_key(b"k")).leader = 2
    assert run(backend.get(b"k", 9, None)) == b"2"
    faults: list[Any] = [RpcError(Status.UNAVAILABLE, "connection reset"), errorpb.Error(server_is_busy={})]
    model.fault = lambda address, name, request: faults.pop(0) if faults else None
    assert run(backend.get(b"k", 9, None)) == b"2"
    assert run(backend.get(b"a", 9, backend.call())) == b"1"
    locked = kvrpcpb.GetResponse(error=kvrpcpb.KeyError(locked=kvrpcpb.LockInfo(key=b"k", lock_version=3)))
    model.fault = lambda address, name, request: locked.SerializeToString()
    for call in (None, backend.call()):
        assert run(backend.get(b"k", 9, call)).error.locked.lock_version == 3
    model.fault = lambda address, name, request: RpcError(Status.DEADLINE_EXCEEDED, "silence")
    with pytikv.deadline(1.0):
        error = fails(lambda: run(backend.get(b"k", 9, None)))
    assert isinstance(error, ConnectionFailed | DeadlineExceeded)
    assert error.outcome is Outcome.NOT_APPLIED


def test_batch_get(make: Any) -> None:
    model, backend = make()
    model.data = {b"k%d" % n: b"v%d" % n for n in range(5)}

    async def read(keys: list[bytes]) -> Any:
        call = backend.call()
        return await backend.batch_get(await backend.find(b"k", call), keys, 9, call)

    assert model.rt.run(read([b"k0", b"k3", b"x"])) == ([b"k0", b"k3"], [b"v0", b"v3"])
    model.data[b"k3"] = b"longer"
    assert model.rt.run(read([b"k0", b"k3"])) == ([b"k0", b"k3"], [b"v0", b"longer"])
    model.data[b"k3"] = b""
    answer = model.rt.run(read([b"k0", b"k3"]))
    assert [pair.value for pair in answer.pairs] == [b"v0", b""]


# --- contexts ---------------------------------------------------------------------------------------------------------

FULL = RequestContext(
    isolation=kvrpcpb.RC,
    priority="normal",
    not_fill_cache=True,
    request_source="mine",
    resource_group_tag=b"tag",
    task_id=77,
    txn_source=3,
    disk_full_opt=kvrpcpb.AllowedOnAlmostFull,
    resolved_locks=(1, 1 << 60),
    committed_locks=(3,),
)


def test_contexts_say_more_than_the_options(make: Any) -> None:
    model, backend = make(priority="high", request_source="option", resource_group="rg")
    for _ in range(2):
        model.rt.run(backend.get(b"k", 9, None, FULL))
        said = model.last()
        assert (said.priority, said.isolation_level, said.not_fill_cache) == (kvrpcpb.Normal, kvrpcpb.RC, True)
        assert (said.request_source, said.resource_group_tag, said.task_id) == ("mine", b"tag", 77)
        assert (said.txn_source, said.disk_full_opt) == (3, kvrpcpb.AllowedOnAlmostFull)
        assert (list(said.resolved_locks), list(said.committed_locks)) == ([1, 1 << 60], [3])
        assert said.resource_control_context.resource_group_name == "rg"
        assert 0 < said.max_execution_duration_ms <= 5000
    for context in (DEFAULT_CONTEXT, RequestContext(), RequestContext(not_fill_cache=True)):
        for _ in range(2):
            model.rt.run(backend.get(b"k", 9, None, context))
            said = model.last()
            assert (said.priority, said.request_source) == (kvrpcpb.High, "option")
            assert said.not_fill_cache == context.not_fill_cache
            assert not said.resolved_locks
    send(model, backend, context=FULL)
    assert model.last().txn_source == 3


def test_contexts_with_locks_are_not_kept(make: Any) -> None:
    model, backend = make()
    run = model.rt.run
    for number in range(40):
        run(backend.get(b"k", 9, None, RequestContext(resolved_locks=(number + 1,))))
        assert list(model.last().resolved_locks) == [number + 1]
    call = backend.call()
    region = run(backend.find(b"k", call))
    assert len(region.leader.contexts) <= 1


# --- replicas ---------------------------------------------------------------------------------------------------------


def test_replica_reads_of_one_request(make: Any) -> None:
    model, backend = make()
    model.data[b"k"] = b"v"
    run = model.rt.run
    seen = set()
    for _ in range(20):
        assert run(backend.get(b"k", 9, None, RequestContext(replica_read="follower"))) == b"v"
        seen.add(model.addresses()[-1])
        assert model.last().replica_read
    assert seen == {"store2", "store3"}
    assert run(backend.get(b"k", 9, None)) == b"v"
    assert (model.addresses()[-1], model.last().replica_read) == ("store1", False)


def test_requests_that_only_the_leader_may_serve(make: Any) -> None:
    model, backend = make(replica_read="follower")
    run = model.rt.run
    run(backend.get(b"k", 9, None, RequestContext(replica_read="leader")))
    assert model.addresses()[-1] == "store1"
    send(model, backend)
    assert (model.addresses()[-1], model.last().replica_read) == ("store1", False)
    for rpc, request in ((rpcs.KV_SCAN_LOCK, kvrpcpb.ScanLockRequest(limit=1)), (rpcs.MVCC_GET_BY_KEY, b"k")):
        if request == b"k":
            request = kvrpcpb.MvccGetByKeyRequest(key=b"k")
        send(model, backend, rpc, request)
        assert model.addresses()[-1] == "store1", "locks must be read at the leader"


@pytest.mark.parametrize(
    ("zones", "store"),
    [({2: "z1", 3: "z2"}, "store2"), ({3: "z1"}, "store3"), ({1: "z1", 2: "z1"}, None), ({}, "store1")],
)
def test_closest(make: Any, zones: dict[int, str], store: str | None) -> None:
    """Read from a replica in the same zone, or from the leader if there is none."""
    labels = {store_id: (("zone", zone),) for store_id, zone in zones.items()}
    model, backend = make(labels=labels, match_labels={"zone": "z1"})
    seen = set()
    for _ in range(20):
        model.rt.run(backend.get(b"k", 9, None, RequestContext(replica_read="closest")))
        seen.add(model.addresses()[-1])
        assert model.last().replica_read == (model.addresses()[-1] != "store1")
    assert seen == ({store} if store else {"store1", "store2"})
    model.refused.add(f"{store}:20160" if store else "store1:20160")
    model.rt.run(backend.get(b"k", 9, None, RequestContext(replica_read="closest")))


def test_stale_reads(make: Any) -> None:
    """Any replica may respond. If a replica does not have the data yet, the leader serves a normal read."""
    model, backend = make()
    model.data[b"k"] = b"v"
    stale = RequestContext(stale_read=True)
    seen = set()
    for _ in range(30):
        assert model.rt.run(backend.get(b"k", 9, None, stale)) == b"v"
        seen.add(model.addresses()[-1])
        assert (model.last().stale_read, model.last().replica_read) == (True, False)
    assert seen == {"store1", "store2", "store3"}
    model.calls.clear()

    def fault(address: str, name: str, request: Any) -> Any:
        return errorpb.Error(data_is_not_ready={}) if request.context.stale_read else None

    model.fault = fault
    for _ in range(10):
        assert model.rt.run(backend.get(b"k", 9, None, stale)) == b"v"
        assert (model.addresses()[-1], model.last().stale_read) == ("store1", False)


# --- lost responses ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("loss", ["lost", "undetermined", "stale"])
def test_a_request_of_a_transaction_is_sent_again(make: Any, loss: str) -> None:
    model, backend = make(retry_lost_writes=False)
    send(model, backend)
    model.calls.clear()
    losses = {
        "lost": model_cluster.LOST,
        "undetermined": errorpb.Error(undetermined_result={}),
        "stale": errorpb.Error(stale_command={}),
    }
    faults = [losses[loss]] * 2
    model.fault = lambda address, name, request: faults.pop(0) if faults else None
    call = backend.call()
    send(model, backend, call=call)
    first, *others = (request.context.is_retry_request for _, _, request in model.calls)
    assert not first
    assert len(others) >= 2
    assert all(others)
    assert not call.is_in_doubt, "an answer settles the doubt"


def test_the_outcome_stays_undetermined_after_a_region_change(make: Any) -> None:
    model, backend = make()
    faults: list[Any] = [RpcError(Status.UNAVAILABLE, "connection reset")]

    def fault(address: str, name: str, request: Any) -> Any:
        if faults:
            model.split(b"c")
            return faults.pop()
        return None

    model.fault = fault
    call = backend.call()
    send(model, backend, call=call)
    assert [request.context.is_retry_request for _, _, request in model.calls][-1]


@pytest.mark.parametrize("then", ["lost", "refused", "busy"])
def test_an_outcome_that_stays_undetermined(make: Any, then: str) -> None:
    model, backend = make()
    send(model, backend)
    faults: list[Any] = [model_cluster.LOST]
    after = {"lost": model_cluster.LOST, "refused": None, "busy": errorpb.Error(server_is_busy={})}

    def fault(address: str, name: str, request: Any) -> Any:
        if faults:
            if then == "refused":
                model.refused.update(f"store{n}:20160" for n in (1, 2, 3))
            return faults.pop()
        return after[then]

    model.fault = fault
    with pytikv.deadline(3.0):
        assert fails(lambda: send(model, backend)).outcome is Outcome.UNDETERMINED


def test_a_request_that_was_not_sent_is_not_undetermined(make: Any) -> None:
    model, backend = make()
    model.refused.update(f"store{n}:20160" for n in (1, 2, 3))
    with pytikv.deadline(1.0):
        assert fails(lambda: send(model, backend)).outcome is Outcome.NOT_APPLIED


def test_parts_of_a_call_inherit_a_lost_response(make: Any) -> None:
    _, backend = make()
    call = backend.call()
    call.lost = 1
    assert call.fork().is_in_doubt


# --- ranges and stores ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [1, 2])
def test_pieces_of_a_range(make: Any, version: int) -> None:
    model, backend = make(version=version)
    codec = backend.codec
    c, m = codec.encode_key(b"c"), codec.encode_key(b"m")
    model.split(c)
    model.split(m)
    low, high = codec.encode_range(b"", b"")

    async def body() -> None:
        call = backend.call()
        pieces = await backend.pieces(low, high, call)
        assert [(piece.start_key, piece.end_key) for piece in pieces] == [(low, c), (c, m), (m, high)]
        assert all(isinstance(piece, Piece) for piece in pieces)
        first = await backend.first_piece(low, high, call)
        assert (first.start_key, first.end_key) == (low, c)
        last = await backend.first_piece(low, high, call, reverse=True)
        assert (last.start_key, last.end_key) == (m, high)
        inner = await backend.first_piece(codec.encode_key(b"a"), codec.encode_key(b"b"), call)
        assert (inner.start_key, inner.end_key) == (codec.encode_key(b"a"), codec.encode_key(b"b"))
        inner = await backend.first_piece(codec.encode_key(b"d"), codec.encode_key(b"m"), call, reverse=True)
        assert (inner.start_key, inner.end_key) == (codec.encode_key(b"d"), m)
        groups = await backend.group([m, c, low + b"a"], None, call)
        assert [list(part) for _, part in groups] == [[low + b"a"], [c], [m]]

    model.rt.run(body())


@pytest.mark.parametrize(
    ("version", "git_hash", "has_them"),
    [
        ("5.4.0", "a1", False), ("8.5.5", "a1", False), ("8.5.6", "a1", True), ("9.0.0-beta.2", "a1", False),
        ("9.0.0", "a1", True), ("9.0.0-beta.2", "", True), ("", "", False),
    ],
)  # fmt: skip
def test_a_store_without_shared_locks_gets_no_request_for_them(
    make: Any, version: str, git_hash: str, has_them: bool
) -> None:
    """The request would crash the store."""
    model, backend = make()
    # This store is not the leader, but may become the leader.
    backend._cluster.stores.put(Store(3, "store3:20160", version=version, git_hash=git_hash))
    ordinary = kvrpcpb.PessimisticLockRequest(mutations=[kvrpcpb.Mutation(op=kvrpcpb.PessimisticLock, key=b"k")])
    send(model, backend, rpcs.KV_PESSIMISTIC_LOCK, ordinary)
    shared = kvrpcpb.PessimisticLockRequest(mutations=[kvrpcpb.Mutation(op=kvrpcpb.SharedPessimisticLock, key=b"k")])
    if has_them:
        send(model, backend, rpcs.KV_PESSIMISTIC_LOCK, shared)
    else:
        with pytest.raises(pytikv.UnsupportedByServer, match=r"8\.5\.6 or later"):
            send(model, backend, rpcs.KV_PESSIMISTIC_LOCK, shared)
    assert len(model.calls) == 1 + has_them


def test_late_responses_are_asked_for_in_parts(make: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    model, backend = make(stores=1, timeout=30.0)
    keys = [backend.codec.encode_key(b"k%02d" % n) for n in range(40)]
    model.data.update(dict.fromkeys(keys, b"v"))

    def fault(address: str, name: str, request: Any) -> Any:
        if name != "KvBatchGet" or len(request.keys) <= 12:
            return None
        model.rt.clock += 5.0
        return RpcError(Status.DEADLINE_EXCEEDED, "no answer within the deadline")

    # The test does without PD's safe points.
    monkeypatch.setattr(Visibility, "allows", lambda *_: True)
    model.fault = fault
    reader = SnapshotReader(backend, 5, ReadOptions())
    assert len(model.rt.run(reader.batch_get([b"k%02d" % n for n in range(40)]))) == 40


def test_all_stores(make: Any) -> None:
    model, backend = make(stores=4, retry_lost_writes=True, labels={4: (("engine", "tiflash"),)})
    faults: list[Any] = [model_cluster.LOST, RpcError(Status.UNAVAILABLE, "later")]
    refusing = {"store3:20160"}

    def fault(address: str, name: str, request: Any) -> Any:
        if address in refusing:
            return RpcError(Status.PERMISSION_DENIED, "no")
        return faults.pop(0) if faults and address == "store2:20160" else None

    model.fault = fault
    request = kvrpcpb.UnsafeDestroyRangeRequest(start_key=b"a", end_key=b"b")
    call = backend.call(model.rt.now() + 300)
    found = dict(model.rt.run(backend.send_to_all_stores(rpcs.UNSAFE_DESTROY_RANGE, request, call)))
    assert sorted(found) == ["store1:20160", "store2:20160", "store3:20160"]
    assert isinstance(found["store1:20160"], kvrpcpb.UnsafeDestroyRangeResponse)
    assert isinstance(found["store2:20160"], kvrpcpb.UnsafeDestroyRangeResponse)
    assert isinstance(found["store3:20160"], TikvError)
    sent = [request.context for address, _, request in model.calls if address == "store2:20160"]
    assert [context.is_retry_request for context in sent] == [False, True, True]
    assert all(context.cluster_id == 42 and not context.region_id for context in sent)
    assert max(model.deadlines) > 100, "not limited by rpc_timeout"


# --- PD ---------------------------------------------------------------------------------------------------------------


NEW_CALLS = (
    *("GetGCState", "GetAllKeyspacesGCStates", "AdvanceTxnSafePoint", "AdvanceGCSafePoint"),
    *("SetGCBarrier", "DeleteGCBarrier"),
)


class Pd:
    """A PD with one method for each RPC. With `old`, the newer RPCs are missing."""

    def __init__(self, *, old: bool = False, own: bool = False) -> None:
        self.old, self.own = old, own
        self.calls: list[tuple[str, Any]] = []
        self.txn, self.gc, self.services = 100, 50, {"gc_worker": 0}
        self.etcd: dict[str, tuple[bytes, int]] = {}
        """The values, each with the revision of its last change."""
        self.racing: int | None = None
        """A safe point that another collector writes just before the next change."""

    async def call(self, path: str, request: Any, response: Any, deadline: float) -> Any:
        request.header.CopyFrom(pdpb.RequestHeader(cluster_id=7))
        method = path.rpartition("/")[2]
        if path.startswith("/etcdserverpb.KV/"):
            kind = getattr(etcdserverpb, f"{method}Request")
            return response(getattr(self, method)(kind.FromString(request.SerializeToString())).SerializeToString())
        self.calls.append((method, request))
        if self.old and method in NEW_CALLS:
            raise UnsupportedByServer(f"PD does not have {method}")
        return getattr(self, method)(request)

    def Range(self, request: Any) -> Any:
        first, last = request.key.decode(), request.range_end.decode()
        found = [key for key in sorted(self.etcd) if (first <= key < last if last else key == first)]
        pairs = [(key, *self.etcd[key]) for key in found[: request.limit or None]]
        return etcdserverpb.RangeResponse(
            header={"cluster_id": 1, "member_id": 2},
            kvs=[{"key": key.encode(), "value": value, "mod_revision": revision} for key, value, revision in pairs],
        )

    def Txn(self, request: Any) -> Any:
        compared, put = request.compare[0], request.success[0].request_put
        key = put.key.decode()
        if self.racing is not None:
            self.etcd[key], self.racing = (str(self.racing).encode(), 8), None
        succeeded = compared.mod_revision == self.etcd.get(key, (b"", 0))[1]
        if succeeded:
            self.etcd[key] = put.value, 9
        return etcdserverpb.TxnResponse(succeeded=succeeded)

    def GetGCState(self, request: Any) -> Any:
        is_own = self.own and request.HasField("keyspace_scope")
        return pdpb.GetGCStateResponse(
            gc_state=pdpb.GCState(txn_safe_point=self.txn, gc_safe_point=self.gc, is_keyspace_level_gc=is_own)
        )

    def GetAllKeyspacesGCStates(self, request: Any) -> Any:
        """Keyspace 5 has its own safe points if `own` is set."""
        state = pdpb.GCState(keyspace_scope={"keyspace_id": 5}, is_keyspace_level_gc=self.own)
        state.txn_safe_point, state.gc_safe_point = 120, 110
        return pdpb.GetAllKeyspacesGCStatesResponse(gc_states=[state])

    def AdvanceTxnSafePoint(self, request: Any) -> Any:
        if request.target < self.txn:
            raise ServerError("PD refused AdvanceTxnSafePoint")
        old, self.txn = self.txn, min(request.target, 150)
        return pdpb.AdvanceTxnSafePointResponse(
            old_txn_safe_point=old,
            new_txn_safe_point=self.txn,
            blocker_description="a barrier" if self.txn == 150 else "",
        )

    def AdvanceGCSafePoint(self, request: Any) -> Any:
        if not self.gc <= request.target <= self.txn:
            raise ServerError("PD refused AdvanceGCSafePoint")
        self.gc = request.target
        return pdpb.AdvanceGCSafePointResponse(new_gc_safe_point=self.gc)

    def SetGCBarrier(self, request: Any) -> Any:
        if request.barrier_ts < self.txn:
            raise ServerError("PD refused SetGCBarrier")
        return pdpb.SetGCBarrierResponse()

    def DeleteGCBarrier(self, request: Any) -> Any:
        return pdpb.DeleteGCBarrierResponse()

    def GetGCSafePoint(self, request: Any) -> Any:
        return pdpb.GetGCSafePointResponse(safe_point=self.gc)

    def UpdateGCSafePoint(self, request: Any) -> Any:
        self.gc = max(self.gc, request.safe_point)
        return pdpb.UpdateGCSafePointResponse(new_safe_point=self.gc)

    def UpdateServiceGCSafePoint(self, request: Any) -> Any:
        name = request.service_id.decode()
        lowest = min(self.services.values())
        if request.TTL <= 0:
            self.services.pop(name, None)
        elif request.safe_point >= lowest:
            self.services[name] = request.safe_point
        return pdpb.UpdateServiceGCSafePointResponse(min_safe_point=min(self.services.values()))

    def ScatterRegion(self, request: Any) -> Any:
        assert list(request.regions_id) == [7]
        return pdpb.ScatterRegionResponse()

    def GetOperator(self, request: Any) -> Any:
        return self.operator

    def names(self) -> list[str]:
        return [name for name, _ in self.calls]


SAVED = "/tidb/store/gcworker/saved_safe_point"


def run(coroutine: Any) -> Any:
    with pytest.raises(StopIteration) as stopped:
        coroutine.send(None)
    return stopped.value.value


def test_safe_points_with_the_current_api() -> None:
    pd = Pd()
    gc = PdGc(pd, NULL_KEYSPACE_ID)
    assert run(gc.state(9.0)) == GcState(100, 50)
    assert run(gc.advance_txn_safe_point(140, 9.0)) == GcState(140, 50)
    assert run(gc.advance_txn_safe_point(160, 9.0)) == GcState(150, 50, "a barrier")
    assert run(gc.advance_gc_safe_point(145, 9.0)) == GcState(150, 145)
    assert run(gc.advance_txn_safe_point(120, 9.0)) == run(gc.advance_gc_safe_point(120, 9.0)) == GcState(150, 145)
    with pytest.raises(ServerError):
        run(gc.advance_gc_safe_point(151, 9.0))
    run(gc.set_barrier("backup", 155, 60, 9.0))
    run(gc.delete_barrier("backup", 9.0))
    sent = [request for name, request in pd.calls if "Barrier" in name]
    assert (sent[0].barrier_id, sent[0].barrier_ts, sent[0].ttl_seconds) == ("backup", 155, 60)
    assert not any(request.HasField("keyspace_scope") for name, request in pd.calls if "All" not in name)
    with pytest.raises(InvalidArgument, match="150"):
        run(gc.set_barrier("backup", 149, 60, 9.0))


def test_a_keyspace_advances_the_safe_points_of_the_cluster() -> None:
    pd = Pd()
    gc = PdGc(pd, 5)
    run(gc.advance_txn_safe_point(140, 9.0))
    run(gc.advance_gc_safe_point(140, 9.0))
    assert [request.HasField("keyspace_scope") for name, request in pd.calls if "Advance" in name] == [False, False]
    assert run(gc.state(9.0)) == GcState(140, 140)


def test_safe_points_with_the_old_api() -> None:
    pd = Pd(old=True)
    gc = PdGc(pd, NULL_KEYSPACE_ID)
    assert run(gc.state(9.0)) == GcState(50, 50)
    run(gc.set_barrier("backup", 120, 60, 9.0))
    assert run(gc.advance_txn_safe_point(110, 9.0)) == GcState(110, 50)
    state = run(gc.advance_txn_safe_point(130, 9.0))
    assert (state.txn_safe_point, state.gc_safe_point) == (120, 50)
    assert "120" in state.blocker
    assert run(gc.advance_gc_safe_point(120, 9.0)) == GcState(120, 120)
    run(gc.delete_barrier("backup", 9.0))
    assert run(gc.advance_txn_safe_point(130, 9.0)).blocker == ""
    with pytest.raises(InvalidArgument, match="too late"):
        run(gc.set_barrier("backup", 100, 60, 9.0))
    assert pd.names().count("GetGCState") == 4, "only the first call and each collection look for the new calls"
    pd.old = False
    run(gc.advance_txn_safe_point(140, 9.0))
    assert pd.names()[-1] == "AdvanceTxnSafePoint"


def test_readers_of_an_old_pd_find_the_transaction_safe_point() -> None:
    pd = Pd(old=True)
    reader, collector = (PdGc(pd, NULL_KEYSPACE_ID) for _ in range(2))
    assert run(reader.state(9.0)) == GcState(50, 50)
    run(collector.advance_txn_safe_point(110, 9.0))
    assert run(reader.state(9.0)) == GcState(110, 50)
    assert pd.etcd[SAVED] == (b"110", 9)
    pd.racing = 130
    assert run(collector.advance_txn_safe_point(120, 9.0)).txn_safe_point == 130
    assert pd.etcd[SAVED] == (b"130", 8), "a safe point must never be lowered"


@pytest.mark.parametrize("old", [True, False])
@pytest.mark.parametrize("keyspace_id", [NULL_KEYSPACE_ID, 6])
@pytest.mark.parametrize(
    ("key", "holds"),
    [
        ("/tidb/server/info/1", True),
        # Only this key is left while TiDB restarts.
        ("/tidb/ddl/global_schema_version", True),
        ("/keyspaces/tidb/5/tidb/ddl/global_schema_version", False),
    ],
)
def test_tidb_manages_the_safe_point_of_its_clusters(old: bool, keyspace_id: int, key: str, holds: bool) -> None:
    pd = Pd(old=old)
    pd.etcd[key] = b"1", 1
    state = run(PdGc(pd, keyspace_id).advance_txn_safe_point(140, 9.0))
    assert ("TiDB" in state.blocker) is holds
    assert (state.txn_safe_point == 140) is not holds


@pytest.mark.parametrize("old", [True, False])
def test_the_safe_point_stays_below_the_transactions_of_a_tidb_in_a_keyspace(old: bool) -> None:
    pd = Pd(old=old)
    for server, start_ts in {"a": b"139", "b": b"130", "c": b"150", "d": b"?"}.items():
        pd.etcd[f"/tidb/server/minstartts/{server}"] = start_ts, 1
    collector = PdGc(pd, NULL_KEYSPACE_ID)
    state = run(collector.advance_txn_safe_point(120, 9.0))
    assert (state.txn_safe_point, state.blocker) == (120, "")
    for _ in range(2):
        state = run(collector.advance_txn_safe_point(140, 9.0))
        assert state.txn_safe_point == 129
        assert state.blocker == "a transaction of TiDB at 130 (/tidb/server/minstartts/b)"


def test_the_cluster_follows_tidb_in_a_keyspace_with_its_own_safe_points() -> None:
    pd = Pd(own=True)
    pd.etcd["/keyspaces/tidb/5/tidb/ddl/global_schema_version"] = b"1", 1
    state = run(PdGc(pd, NULL_KEYSPACE_ID).advance_txn_safe_point(140, 9.0))
    assert state.txn_safe_point == 110
    assert "TiDB" in state.blocker
    assert "keyspace 5" in state.blocker


def test_each_call_may_be_the_first_that_an_old_pd_lacks() -> None:
    for work in ("set_barrier('b', 120, 60, 9.0)", "delete_barrier('b', 9.0)", "advance_gc_safe_point(60, 9.0)"):
        pd = Pd(old=True)
        run(eval(f"PdGc(pd, NULL_KEYSPACE_ID).{work}"))
        assert any(name.startswith("Update") for name in pd.names())


@pytest.mark.parametrize(
    ("operator", "is_done"),
    [
        (pdpb.GetOperatorResponse(desc=b"scatter-region", status=pdpb.RUNNING), False),
        (pdpb.GetOperatorResponse(desc=b"scatter-region", status=pdpb.SUCCESS), True),
        (pdpb.GetOperatorResponse(desc=b"balance-leader", status=pdpb.RUNNING), True),
        (pdpb.GetOperatorResponse(), True),
    ],
)
def test_scattering(operator: Any, is_done: bool) -> None:
    pd = Pd()
    pd.operator = operator
    gc = PdGc(pd, NULL_KEYSPACE_ID)
    run(gc.scatter_region(7, 9.0))
    assert run(gc.is_scattered(7, 9.0)) is is_done


@pytest.mark.parametrize(("percentage", "is_accepted"), [(0, False), (100, True)])
def test_pd_may_decline_to_scatter(percentage: int, is_accepted: bool) -> None:
    pd: Any = Pd()
    pd.ScatterRegion = lambda request: pdpb.ScatterRegionResponse(finished_percentage=percentage)
    assert run(PdGc(pd, NULL_KEYSPACE_ID).scatter_region(7, 9.0)) is is_accepted


def refuse_after_a_collection(pd: Pd, method: str, safe_point: int) -> None:
    """Let another collector reach a safe point just before a request, which PD then refuses."""

    def refuse(request: Any) -> None:
        pd.txn = pd.gc = safe_point
        raise ServerError("PD refused")

    setattr(pd, method, refuse)


@pytest.mark.parametrize("kind", ["txn", "gc"])
def test_a_refusal_is_no_error_if_another_collector_has_reached_the_target(kind: str) -> None:
    pd, method = Pd(), {"txn": "AdvanceTxnSafePoint", "gc": "AdvanceGCSafePoint"}[kind]
    advance = getattr(PdGc(pd, NULL_KEYSPACE_ID), f"advance_{kind}_safe_point")
    refuse_after_a_collection(pd, method, 139)
    with pytest.raises(ServerError):
        run(advance(140, 9.0))
    refuse_after_a_collection(pd, method, 140)
    assert getattr(run(advance(140, 9.0)), f"{kind}_safe_point") == 140
    # A safe point that is at its target needs no request, and nothing holds it back.
    pd.etcd["/tidb/server/info/1"] = b"1", 1
    assert run(advance(140, 9.0)) == GcState(140, 140)
    assert pd.names().count(method) == 2


@pytest.mark.parametrize(("reached", "error"), [(140, ServerError), (141, InvalidArgument)])
def test_a_refused_barrier_is_too_late_only_if_a_collector_has_passed_it(reached: int, error: Any) -> None:
    pd = Pd()
    refuse_after_a_collection(pd, "SetGCBarrier", reached)
    with pytest.raises(error):
        run(PdGc(pd, NULL_KEYSPACE_ID).set_barrier("backup", 140, 60, 9.0))


@pytest.mark.parametrize(
    ("name", "ts", "ttl", "state", "requests"),
    [
        ("b", 130, 1, GcState(130, 50, "the barrier 'b' at 130 in keyspace 5"), 2),
        ("b", 100, 1, GcState(100, 50, "the barrier 'b' at 100 in keyspace 5"), 0),
        ("b", 140, 1, GcState(140, 50), 2),
        ("b", 130, 0, GcState(140, 50), 2),
        ("gc_worker", 130, 1, GcState(140, 50), 2),
    ],
)
def test_only_living_barriers_of_a_keyspace_hold_the_cluster_back(name, ts, ttl, state, requests) -> None:
    pd: Any = Pd()
    own = pdpb.GCState(keyspace_scope={"keyspace_id": 5}, is_keyspace_level_gc=True, txn_safe_point=100)
    own.gc_barriers.add(barrier_id=name, barrier_ts=ts, ttl_seconds=ttl)
    pd.GetAllKeyspacesGCStates = lambda request: pdpb.GetAllKeyspacesGCStatesResponse(gc_states=[own])
    assert run(PdGc(pd, NULL_KEYSPACE_ID).advance_txn_safe_point(140, 9.0)) == state
    assert pd.names().count("AdvanceTxnSafePoint") == requests


def test_a_barrier_that_a_keyspace_has_just_got_holds_the_cluster_back() -> None:
    assert run(PdGc(Pd(own=True), NULL_KEYSPACE_ID).advance_gc_safe_point(160, 9.0)) == GcState(
        150, 150, "a barrier in keyspace 5"
    )


def test_a_barrier_of_a_separate_keyspace_is_set_and_deleted_for_the_cluster_too() -> None:
    pd = Pd(own=True)
    run(PdGc(pd, 5).set_barrier("b", 140, 60, 9.0))
    run(PdGc(pd, 5).delete_barrier("b", 9.0))
    sent = [(one.keyspace_scope.keyspace_id, one.barrier_id) for name, one in pd.calls if "Barrier" in name]
    assert sent == [(5, "b"), (0, "keyspace-5-b")] * 2


def test_an_old_pd_without_a_collection_has_no_safe_point_and_keeps_the_first_for_ever() -> None:
    pd = Pd(old=True)
    pd.gc = 0
    assert run(PdGc(pd, NULL_KEYSPACE_ID).state(9.0)) == GcState(0, 0)
    run(PdGc(pd, NULL_KEYSPACE_ID).advance_txn_safe_point(140, 9.0))
    # PD refuses any other TTL for `gc_worker`.
    assert [request.TTL for name, request in pd.calls if name == "UpdateServiceGCSafePoint"] == [2**63 - 1]


@pytest.mark.parametrize(
    ("failure", "repeats", "kind", "outcome"),
    [
        (ConnectionFailed("refused"), True, ConnectionFailed, Outcome.NOT_APPLIED),
        (Refused(pytikv.Overloaded("full")), True, pytikv.Overloaded, Outcome.NOT_APPLIED),
        (RpcError(Status.UNAVAILABLE, "x", not_processed=True), False, ConnectionFailed, Outcome.NOT_APPLIED),
        (RpcError(Status.UNAVAILABLE, "x"), True, ConnectionFailed, Outcome.UNDETERMINED),
        (RpcError(Status.UNAVAILABLE, "x"), False, ConnectionFailed, Outcome.UNDETERMINED),
        (RpcError(Status.DEADLINE_EXCEEDED, "x"), False, DeadlineExceeded, Outcome.UNDETERMINED),
    ],
)
def test_the_outcome_of_a_request_to_a_store_that_keeps_failing(make, failure, repeats, kind, outcome) -> None:
    model, backend = make(stores=1, retry_lost_writes=repeats, timeout=1.0)
    model.fault = lambda *_: failure
    request = kvrpcpb.UnsafeDestroyRangeRequest(start_key=b"a", end_key=b"b")
    ((_, error),) = model.rt.run(backend.send_to_all_stores(rpcs.UNSAFE_DESTROY_RANGE, request, backend.call()))
    assert (type(error), error.outcome) == (kind, outcome)
    assert model.calls[0][2].context.max_execution_duration_ms == 1000


def test_a_pd_without_etcd_has_no_tidb() -> None:
    def refuse(request: Any) -> None:
        raise UnsupportedByServer("no etcd")

    pd: Any = Pd()
    pd.Range = refuse
    assert run(PdGc(pd, NULL_KEYSPACE_ID).advance_txn_safe_point(140, 9.0)) == GcState(140, 50)


@pytest.mark.parametrize("obstacle", [None, "doubted store", "own stream", ConnectionFailed("x"), StillQueued("x")])
def test_a_request_is_posted_only_on_a_shared_stream_to_a_healthy_store(make, obstacle) -> None:
    async def channel(address: str, deadline: float) -> Any:
        if isinstance(obstacle, Exception):
            raise obstacle
        return SimpleNamespace(post=post)

    def post(slot: int, data: bytes, deadline: float, tell: Any) -> bool:
        assert deadline - model.rt.now() == 2
        assert kvrpcpb.ResolveLockRequest.FromString(data).context.max_execution_duration_ms == 2000
        return True

    model, backend = make(rpc_timeout=2.0)
    send(model, backend)
    model.channel, call = channel, backend.call()
    region = model.rt.run(backend.find(b"k", call))
    call.needs_own_stream = obstacle == "own stream"
    if obstacle == "doubted store":
        region.leader.store.doubt()
    is_posted = model.rt.run(backend.post(rpcs.KV_RESOLVE_LOCK, region, RESOLVE, call, DEFAULT_CONTEXT, print))
    assert is_posted is (obstacle is None)
