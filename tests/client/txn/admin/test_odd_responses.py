"""Administration with responses that pytikv's own server never gives."""

from typing import Any
from unittest import mock

import pytest

import pytikv
from pytikv.client.txn.admin import mvcc, range_deletes, ranges
from pytikv.client.txn.admin.locks import list_locks
from pytikv.client.txn.backend.key_batches import scatter_one
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.cases import only
from tests.support.txn_world import Fault, error_of, simulated


@pytest.fixture
def answering() -> Any:
    """`answering(Request, answer)` returns an embedded client whose store responds to such requests with `answer`."""
    opened: list[pytikv.TransactionClient] = []

    def connect(kind: type, answer: Any) -> pytikv.TransactionClient:
        db = pytikv.TransactionClient.connect("embedded://:memory:", api_version=1)
        opened.append(db)
        backend: Any = db._core._backend
        send = backend.send

        async def answer_some(rpc: Any, region: Any, request: Any, *rest: Any) -> Any:
            return answer if isinstance(request, kind) else await send(rpc, region, request, *rest)

        backend.send = answer_some
        return db

    yield connect
    for db in opened:
        db.close()


def test_the_holders_of_a_shared_lock_are_named(answering: Any) -> None:
    holders = [
        kvrpcpb.LockInfo(key=b"seat", primary_lock=b"a%d" % ts, lock_version=ts, lock_type=kvrpcpb.PessimisticLock)
        for ts in (9, 7)
    ]
    shared = kvrpcpb.LockInfo(key=b"seat", lock_type=kvrpcpb.SharedLock, shared_lock_infos=holders)
    usual = kvrpcpb.LockInfo(key=b"b", primary_lock=b"b", lock_version=5)
    db = answering(kvrpcpb.ScanLockRequest, kvrpcpb.ScanLockResponse(locks=[usual, shared]))
    assert [(lock.key, lock.start_ts, lock.primary, lock.kind) for lock in db.list_locks()] == [
        (b"b", 5, b"b", "Put"),
        (b"seat", 7, b"a7", "SharedLock"),
        (b"seat", 9, b"a9", "SharedLock"),
    ]


def test_raw_data_beside_a_key(answering: Any) -> None:
    """TiKV also reads the next key. If a raw client wrote that key, TiKV reports a malformed key."""
    db = answering(kvrpcpb.MvccGetByKeyRequest, kvrpcpb.MvccGetByKeyResponse(error="bad format key(length)"))
    with pytest.raises(pytikv.ServerError, match=r"raw data.*API v1.*raw client"):
        db.mvcc(b"k")


@pytest.mark.long(on_tikv=True)
@only("place", "served v2")
def test_a_region_that_was_merged_away_is_not_scattered(place: Any, db: pytikv.TransactionClient) -> None:
    made = db.split([b"m"])
    backend: Any = db._core._backend
    backend.scatter_region = requests = mock.AsyncMock(wraps=backend.scatter_region)
    with pytest.raises(pytikv.ServerError, match=r"refused to scatter 1 of 2 regions.*region 987654321: .*not found"):
        db.scatter([987654321, *made], wait=True)
    # The client asks ten times a second, for two seconds. A slow machine makes fewer requests.
    assert 1 <= [call.args[0] for call in requests.call_args_list].count(987654321) <= 20


def test_pd_may_not_know_a_new_region_yet(place: Any, db: pytikv.TransactionClient) -> None:
    """As after a split with a real PD, which waits for the new region's leader to report it."""
    backend: Any = db._core._backend
    scatter, refusals = backend.scatter_region, iter("ab")

    async def refuse_twice(region_id: int, deadline: float) -> None:
        if next(refusals, None):
            raise pytikv.ServerError("PD failed: [PD:region:ErrRegionNotFound]region %v not found")
        await scatter(region_id, deadline)

    backend.scatter_region = refuse_twice
    assert db.split([b"m"], scatter=True, wait=True) != [] or not place.has_regions
    assert next(refusals, None) is None or not place.has_regions


@pytest.mark.parametrize(("seconds", "is_done"), [(0, True), (3, True), (60, False)])
@simulated
async def test_scattering_is_waited_for_within_the_time_of_a_call(node, seconds, is_done):
    async def is_scattered(region_id, deadline):
        return region_id == 1 or node.rt.now() >= began + seconds

    node.is_scattered, began = is_scattered, node.rt.now()
    await ranges.scatter(node, [1, 2], wait=False)
    assert node.rt.now() == began
    if is_done:
        await ranges.scatter(node, [1, 2], wait=True)
        assert seconds <= node.rt.now() - began <= seconds * 1.05
    else:
        assert "still scattering 1 of 2" in str(await error_of(ranges.scatter(node, [1, 2], wait=True)))
        assert 9.8 < node.rt.now() - began <= 10


@pytest.mark.parametrize(("text", "seconds"), [("region not found", 2), ("empty region", 2), ("no", 0)])
@simulated
async def test_only_an_unknown_region_is_offered_to_pd_again(node, caplog, text, seconds):
    async def scatter_region(region_id, deadline):
        if region_id == 1:
            raise pytikv.ServerError(text)
        return region_id != 2

    node.scatter_region = scatter_region
    for call in (scatter_one(node, 1, node.rt.now() + 10), ranges.scatter(node, [1, 2, 3, 4], wait=False)):
        began = node.rt.now()
        error = await error_of(call)
        assert seconds - 0.15 < node.rt.now() - began <= seconds
    assert "refused to scatter 1 of 4" in str(error)
    assert "PD has not moved 1 of 4" in caplog.text


@simulated
async def test_a_split_sends_a_limited_number_of_keys_in_a_request(node, monkeypatch):
    monkeypatch.setattr(ranges, "KEYS_A_REQUEST", 2)
    await ranges.split(node, [node.codec.encode_key(key) for key in (b"a", b"b", b"c")])
    assert {len(one.split_keys) for one in node.requests("SplitRegion")} == {1, 2}
    node.known = list(node.store.places)
    node.respond("SplitRegion", kvrpcpb.SplitRegionResponse(errors=[{"abort": "first"}, {"abort": "second"}]))
    assert str(await error_of(ranges.split(node, [node.codec.encode_key(b"d")]))) == "first"


@simulated
async def test_destroying_a_range_names_the_stores_that_failed(node):
    async def send_to_all_stores(rpc, request, call):
        assert call.backoffer.deadline - node.rt.now() == pytest.approx(5 * 60, abs=0.1)
        response = kvrpcpb.UnsafeDestroyRangeResponse
        return [("one", response()), ("two", response(error="full")), ("three", pytikv.ConnectionFailed("down"))]

    node.send_to_all_stores = send_to_all_stores
    with pytest.raises(pytikv.ServerError, match=r"2 of 3 stores .*\(two: full; three: down\)") as caught:
        await range_deletes.unsafe_destroy_range(node, b"a", b"b")
    assert (caught.value.outcome, caught.value.retryable) == (pytikv.Outcome.UNDETERMINED, True)


@simulated
async def test_removing_an_empty_range_sends_nothing(node):
    for remove in (range_deletes.delete_range, range_deletes.unsafe_destroy_range):
        await remove(node, b"a", b"a")
    assert not node.steps


def destroy_on(node):
    async def send_to_all_stores(rpc, request, call):
        node.steps.append((rpc.name, request))
        return [("one", kvrpcpb.UnsafeDestroyRangeResponse())]

    node.send_to_all_stores = send_to_all_stores
    return range_deletes.unsafe_destroy_range(node, b"a", b"b")


@simulated
async def test_destroying_a_range_fails_only_if_its_followers_cannot_be_stopped_beforehand(node):
    node.faults = [Fault("KvScan", "drop request")]
    assert (await error_of(destroy_on(node))).outcome is pytikv.Outcome.NOT_APPLIED
    node.steps, node.faults = [], [Fault("KvScan", "fail", 1)]
    await destroy_on(node)
    announcement = ["KvPrewrite", "KvScan"]
    sent = [name for name in node.names() if name != "timestamp"]
    assert sent == ["KvScanLock", *announcement, "UnsafeDestroyRange", *announcement]


@simulated
async def test_a_range_stays_if_its_note_cannot_be_written(node):
    node.faults = [Fault("KvPrewrite", "fail")]
    assert (await error_of(destroy_on(node))).outcome is pytikv.Outcome.NOT_APPLIED
    assert "UnsafeDestroyRange" not in node.names()


@simulated
async def test_mvcc_joins_records_and_values_and_lists_the_rest_newest_first(node):
    writes = [{"start_ts": 1, "commit_ts": 2, "has_gc_fence": True, "gc_fence": 4}, {"type": "Del", "commit_ts": 4}]
    values = [{"start_ts": ts, "value": b"at %d" % ts} for ts in (1, 5, 6, 9)]
    info = kvrpcpb.MvccInfo(lock={"start_ts": 9}, writes=writes, values=values)
    node.respond("MvccGetByKey", kvrpcpb.MvccGetByKeyResponse(info=info))
    found = await mvcc.mvcc_by_key(node, b"k")
    assert [(one.value, one.gc_fence) for one in found.versions] == [(None, None), (b"at 1", 4)]
    assert (found.lock.value, found.orphans) == (b"at 9", (6, 5))
    node.respond("MvccGetByKey", kvrpcpb.MvccGetByKeyResponse(info=info))
    assert await mvcc.mvcc_by_key(node, b"k") in {found}


@simulated
async def test_refusals_of_inspections_are_raised(node):
    node.respond("MvccGetByKey", kvrpcpb.MvccGetByKeyResponse(error="no"))
    node.respond("MvccGetByStartTs", kvrpcpb.MvccGetByStartTsResponse(error="no"))
    node.respond("KvScanLock", kvrpcpb.ScanLockResponse(error={"abort": "no"}))
    for call in (mvcc.mvcc_by_key(node, b"k"), mvcc.mvcc_by_start_ts(node, 1), list_locks(node, b"", b"", None, None)):
        assert str(await error_of(call)) == "no"


@pytest.mark.parametrize(("limit", "pages"), [(2, 1), (3, 2), (None, 3)])
@simulated
async def test_locks_are_listed_only_until_the_limit_is_reached(node, monkeypatch, limit, pages):
    monkeypatch.setattr("pytikv.client.txn.admin.locks.PAGE", 2)
    keys = [b"a", b"b", b"c", b"d"]
    async with node.begin(pessimistic=True) as txn:
        await txn.lock_keys(keys)
        found = await list_locks(node, *node.codec.encode_range(b"", b""), None, limit)
    assert [lock.key for lock in found] == keys[:limit]
    assert len(node.requests("KvScanLock")) == pages
