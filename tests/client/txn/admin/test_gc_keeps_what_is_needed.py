"""Whoever collects garbage, a barrier keeps its data, no commit is lost, and no read is wrong."""

import logging
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.client.connections.rpcs import KV_COMMIT
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.regions.features import Feature
from pytikv.client.txn.admin import locks
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.errors import InvalidArgument, SnapshotTooOld
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.storage.txn_reads import TxnReads
from pytikv.tools.doctor import data as doctor_data
from tests.support.gc_cluster import PD, Cluster, play  # noqa: F401  # `play` is a fixture
from tests.support.serving import Serving

# ruff: noqa: F811 (the fixture)

OWN = {"gc_management_type": "keyspace_level"}


def with_own_keyspace(cluster: Cluster) -> int:
    """Create the keyspace `own`, for which PD 9 keeps separate safe points. Return its id."""
    return cluster.server.pd.create_keyspace("own", OWN).id


async def two_versions(cluster: Cluster, client: Any) -> int:
    """Write `k` twice, and return a timestamp at which it has the value `old`."""
    await cluster.put(client, k=b"old")
    moment = await client.current_timestamp()
    await cluster.put(client, k=b"new")
    await cluster.here.sleep(3)
    return moment


async def collect(cluster: Cluster, collector: str) -> Any:
    """Collect with a raw client or in a keyspace, and let the store remove the versions."""
    if collector == "raw":
        client = await AsyncRawClient._open(cluster.here, f"tikv://{PD}/b", {})
        cluster.clients.append(client)
    else:
        client = await cluster.connect(collector)
    report = await client.gc(0)
    await cluster.here.sleep(3)
    return report


# --- barriers and readers ---------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.tikv("8.5", None)
@pytest.mark.parametrize(("keyspace", "collector"), [("a", "b"), ("a", "own"), ("own", "own"), ("own", "raw")])
def test_a_barrier_keeps_its_data_and_reads_fail_without_the_barrier(
    play: Any, tikv_profile: Any, keyspace: str, collector: str
) -> None:
    async def scenario(cluster: Cluster) -> None:
        with_own_keyspace(cluster)
        client = await cluster.connect(keyspace)
        moment = await two_versions(cluster, client)
        await client.set_gc_barrier("backup", moment, 3600)
        held = await collect(cluster, collector)
        assert held.safe_point <= moment
        assert await client.snapshot(moment).get(b"k") == b"old"

        await client.delete_gc_barrier("backup")
        free = await collect(cluster, collector)
        if collector == "own" and tikv_profile is None:
            assert "keyspace_level" in held.blocker == free.blocker
            assert free.safe_point == 0
            assert await client.snapshot(moment).get(b"k") == b"old"
            return
        assert "backup" in held.blocker
        assert (free.safe_point, free.blocker) == (free.target, "")
        assert len((await client.mvcc(b"k")).versions) == 1
        with pytest.raises(SnapshotTooOld):
            await client.snapshot(moment).get(b"k")
        with pytest.raises(InvalidArgument, match="too late"):
            await client.set_gc_barrier("backup", moment, 3600)

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("is_published", [False, True])
def test_gc_stops_at_a_barrier_that_only_the_keyspace_has(play: Any, is_published: bool) -> None:
    """client-go sets such barriers. `is_published`: a collector that ignores them has begun a collection."""

    async def scenario(cluster: Cluster) -> None:
        pd, own = cluster.server.pd, with_own_keyspace(cluster)
        client = await cluster.connect("own")
        moment = await two_versions(cluster, client)
        pd.set_gc_barrier("cdc", moment, 600, own)
        if is_published:
            pd.advance_txn_safe_point(pd.get_ts())
        report = await collect(cluster, "b")
        assert report.safe_point == moment
        assert "cdc" in report.blocker
        assert f"keyspace {own}" in report.blocker
        assert len((await client.mvcc(b"k")).versions) == 2
        await cluster.here.sleep(600)
        report = await collect(cluster, "b")
        assert report.safe_point == report.target
        assert pd.gc_states_of(own).txn_safe_point == report.target, "client-go's readers look only there"

    play(scenario)


def test_a_collector_that_knows_only_the_cluster_is_safe_for_a_keyspace(play: Any) -> None:
    """TiDB is such a collector."""

    async def scenario(cluster: Cluster) -> None:
        pd = cluster.server.pd
        with_own_keyspace(cluster)
        client = await cluster.connect("own")
        moment = await two_versions(cluster, client)
        await client.set_gc_barrier("backup", moment, 3600)
        assert pd.advance_txn_safe_point(pd.get_ts()).new == moment
        await client.delete_gc_barrier("backup")
        safe_point = pd.advance_txn_safe_point(pd.get_ts()).new
        await cluster.here.sleep(100)
        pd.advance_gc_safe_point(safe_point)
        await cluster.here.sleep(3)
        with pytest.raises(SnapshotTooOld):
            await client.snapshot(moment).get(b"k")
        with pytest.raises(InvalidArgument, match="too late"):
            await client.set_gc_barrier("backup", moment, 3600)

    play(scenario)


def test_a_background_collection_that_can_free_nothing_warns(play: Any, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(cluster: Cluster) -> None:
        with_own_keyspace(cluster)
        await cluster.connect("own", gc_interval=10)
        await cluster.here.sleep(15)

    with caplog.at_level(logging.WARNING, "pytikv"):
        play(scenario)
    assert "keyspace_level" in caplog.text


# --- locks ------------------------------------------------------------------------------------------------------------


@pytest.mark.long
@settings(max_examples=25)
@given(holders=st.lists(st.integers(0, 7), max_size=6), page=st.integers(1, 6), way=st.sampled_from(["gc", "resolve"]))
def test_no_lock_is_missed(leave_locks: Any, holders: list[int], page: int, way: str) -> None:
    """`holders`: the number of shared locks on each key. They come before the last lock of a committed transaction."""
    with pytest.MonkeyPatch.context() as patch, pytikv.TransactionClient.connect("embedded://:memory:") as db:
        patch.setattr(locks, "PAGE", page)
        expected, txns = [], [db.begin(pessimistic=True) for _ in range(max(holders, default=0))]
        for number, txn in enumerate(txns):
            keys = [b"b%d" % number, *(b"s%d" % place for place, count in enumerate(holders) if number < count)]
            txn.lock_keys(keys[:1])
            txn.lock_keys(keys[1:], shared=True)
            expected += [(key, txn.start_ts) for key in keys]
        start_ts, backend = leave_locks(db, [b"a", b"z"]), db._core._backend
        primary = backend.codec.encode_key(b"a")
        commit = kvrpcpb.CommitRequest(start_version=start_ts, keys=[primary], commit_version=db.current_timestamp())
        db._rt.run(send_to_key(backend, KV_COMMIT, primary, commit, backend.call()))
        db.run(lambda txn: txn.put(b"a", b"newer"))

        expected = [*sorted(expected), (b"z", start_ts)]
        for limit in (None, 1, page, page + 1):
            assert [(lock.key, lock.start_ts) for lock in db.list_locks(limit=limit)] == expected[:limit]
        if way == "gc":
            db.gc(0)
        else:
            db.resolve_locks()
        assert db.list_locks() == []
        assert db.snapshot().get(b"z") == b"left"
        for txn in txns:
            txn.rollback()


@pytest.mark.parametrize("way", ["list_locks", "resolve_locks", "gc", "doctor"])
def test_a_commit_in_progress_hides_no_locks(leave_locks: Any, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    """While a store writes a 1PC or async commit, it responds to ScanLock with that key's lock as an error."""
    refusals = [kvrpcpb.KeyError(locked=kvrpcpb.LockInfo(key=b"busy", lock_version=1))] * 2
    scan = TxnReads.kv_scan_lock

    def busy(*arguments: Any) -> kvrpcpb.ScanLockResponse:
        return kvrpcpb.ScanLockResponse(error=refusals.pop()) if refusals else scan(*arguments)

    monkeypatch.setattr(TxnReads, "kv_scan_lock", busy)
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    with Serving("1") as server, pytikv.TransactionClient.connect(server.url) as db:
        leave_locks(db, [b"k"])
        found = {
            "list_locks": lambda: len(db.list_locks()),
            "resolve_locks": lambda: db.resolve_locks().items,
            "gc": lambda: db.gc(0).resolved_locks,
            "doctor": lambda: len(locks_seen_by_doctor(db)),
        }[way]()
    assert (found, refusals) == (1, [])


def locks_seen_by_doctor(db: pytikv.TransactionClient) -> tuple[Any, ...]:
    backend = db._core._backend
    site = SimpleNamespace(rt=backend.rt, need_txn=lambda: backend)
    return db._rt.run(doctor_data.locks(site, backend.rt.now() + 20)).locks


@pytest.mark.needs(Feature.SHARED_LOCKS)
def test_doctor_sees_each_holder_of_a_shared_lock(db: pytikv.TransactionClient) -> None:
    with db.begin(pessimistic=True) as first, db.begin(pessimistic=True) as second:
        for txn, own in (first, b"a"), (second, b"b"):
            txn.lock_keys([own])
            txn.lock_keys([b"shared"], shared=True)
        holders = [lock.start_ts for lock in locks_seen_by_doctor(db) if lock.key == "shared"]
        assert sorted(holders) == [first.start_ts, second.start_ts]


def test_a_limit_returns_the_first_locks_of_several_regions(
    db: pytikv.TransactionClient, monkeypatch: pytest.MonkeyPatch, leave_locks: Any
) -> None:
    monkeypatch.setattr(locks, "PAGE", 2)
    keys = [b"%02d" % number for number in range(40)]
    db.split(keys[10::10])
    leave_locks(db, keys)
    assert [lock.key for lock in db.list_locks(limit=7)] == keys[:7]


# --- raw clients ------------------------------------------------------------------------------------------------------


def test_a_raw_client_collects_like_a_transactional_client(
    place: Any, db: pytikv.TransactionClient, leave_locks: Any
) -> None:
    leave_locks(db, [b"k"])
    with pytikv.RawClient.connect(place.url, **place.options) as kv:
        report = kv.with_options(timeout=20).gc(0)
        if kv.config.api_version == 1:
            assert "API v1" in report.blocker
            assert (report.safe_point, db.gc_state().txn_safe_point, len(db.list_locks())) == (0, 0, 1)
        else:
            # A real cluster may have locks that earlier tests left in other keyspaces.
            assert report.resolved_locks >= 1 if place.is_real else report.resolved_locks == 1
            assert (report.blocker, db.list_locks()) == ("", [])
            assert report.safe_point == report.target == db.gc_state().gc_safe_point
        with pytest.raises(InvalidArgument, match="life_time"):
            kv.gc(-1)
    with pytest.raises(pytikv.ClientClosed):
        kv.gc()


def test_a_raw_client_collects_in_the_background_until_it_is_closed(play: Any) -> None:
    async def scenario(cluster: Cluster) -> None:
        pd = cluster.server.pd
        client = await AsyncRawClient._open(cluster.here, f"tikv://{PD}/a", {"gc_interval": 10, "gc_life_time": 5})
        await cluster.here.sleep(115)
        assert pd.gc_safe_point > 0
        await client.close()
        before = pd.gc_states.txn_safe_point
        await cluster.here.sleep(30)
        assert pd.gc_states.txn_safe_point == before

    play(scenario)


def test_the_next_call_of_a_raw_client_continues_the_wait(play: Any) -> None:
    async def scenario(cluster: Cluster) -> None:
        client = await AsyncRawClient._open(cluster.here, f"tikv://{PD}/a", {})
        cluster.clients.append(client)
        first = await client.gc(0, timeout=5)
        assert "call again" in first.blocker
        await cluster.here.sleep(100)
        assert (await client.with_options(timeout=9).gc(0, timeout=5)).safe_point == first.target

    play(scenario)
