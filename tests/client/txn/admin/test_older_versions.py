"""With an older TiKV, a call does what it promises or raises UnsupportedByServer."""

import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

import pytikv
from pytikv.client.connections import rpcs
from pytikv.client.regions.features import Feature
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.types import MAX_TIMESTAMP
from tests.support.gc_cluster import Cluster, play  # noqa: F401  # `play` is a fixture
from tests.support.older_tikv import MAIN_RELEASES, MAIN_TESTS
from tests.support.serving import Serving

OLD = ("6.5", "7.5", "8.5")


@pytest.fixture
def url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    with Serving("2") as server:
        yield server.url


@pytest.fixture
def db(url: str) -> Iterator[pytikv.TransactionClient]:
    with pytikv.TransactionClient.connect(url) as client:
        yield client


def locks_after_background_work(db: pytikv.TransactionClient) -> list[bytes]:
    backend = db._core._backend
    assert db._rt.run(Background.of(backend).drain(backend.rt.now() + 20))
    return [lock.key for lock in db.list_locks()]


async def release(backend: Any, start_ts: int, key: bytes) -> None:
    """Remove a pessimistic lock behind the back of its transaction."""
    wire = backend.codec.encode_key(key)
    request = kvrpcpb.PessimisticRollbackRequest(start_version=start_ts, for_update_ts=MAX_TIMESTAMP, keys=[wire])
    await send_to_key(backend, rpcs.KV_PESSIMISTIC_ROLLBACK, wire, request, backend.call())


@pytest.mark.long
def test_the_main_tests_run_under_each_profile(pytestconfig: pytest.Config) -> None:
    """`MAIN_TESTS` names files, fixtures and tests by text, so a rename could end these runs unnoticed."""
    files = [f"tests/{name}" for name in MAIN_TESTS]
    command = [sys.executable, "-m", "pytest", "--collect-only", "--long", "--verbosity=-1", "-p", "no:cacheprovider"]
    done = subprocess.run(
        [*command, *files], cwd=pytestconfig.rootpath, capture_output=True, text=True, timeout=120, check=True
    )
    for file in files:
        found = "\n".join(line for line in done.stdout.splitlines() if line.startswith(file))
        assert [release for release in MAIN_RELEASES if f"tikv {release}" in found] == list(MAIN_RELEASES), file


# --- stores -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("feature", "version", "git_hash", "lacks"),
    [
        (Feature.FORCE_LOCK, "7.1.6", "abc", True),
        (Feature.FORCE_LOCK, "v7.2.0", "abc", False),
        (Feature.PIPELINED, "7.6.0", "abc", True),
        (Feature.PIPELINED, "10.0.0", "abc", False),
        (Feature.SHARED_LOCKS, "8.5.5-20260101-abc", "abc", True),
        (Feature.SHARED_LOCKS, "8.5.10", "abc", False),
        (Feature.SHARED_LOCKS, "9.0.0-beta.2", "abc", True),
        (Feature.SHARED_LOCKS, "9.0.0-beta.2", "", False),
        (Feature.CAS_DELETE, "9.0.0-beta.1", "abc", True),
        (Feature.CAS_DELETE, "9.0.0-beta.2", "abc", False),
        (Feature.REGION_ROLLBACK, "7.6.0-alpha", "abc", True),
        (Feature.REGION_ROLLBACK, "8.0.0-alpha", "abc", False),
    ],
    ids=lambda value: getattr(value, "name", None),
)
def test_versions_that_lack_a_feature(feature: Feature, version: str, git_hash: str, lacks: bool) -> None:
    assert feature.is_missing_in(version, git_hash) is lacks


@pytest.mark.parametrize("change", ["upgraded", "removed"])
def test_an_old_store_that_gets_no_requests_stops_counting(play: Any, change: str) -> None:  # noqa: F811
    async def scenario(cluster: Cluster) -> None:
        pd, idle = cluster.server.pd, metapb.Store(id=99, address="idle:20160", version="7.0.0")
        pd.put_store(idle)
        stores = (await cluster.connect())._backend._cluster.stores
        assert Feature.FORCE_LOCK.missing_at(stores).id == 99
        if change == "upgraded":
            idle.version = "8.5.7"
            pd.put_store(idle)
        else:
            pd.bury_stores([99])
        for _ in range(2):
            await cluster.here.sleep(20)
            missing = Feature.FORCE_LOCK.missing_at(stores)
        assert missing is None

    play(scenario)


@pytest.mark.tikv(*OLD)
@pytest.mark.parametrize("cas_delete", [False, True])
def test_a_deletion_by_compare_and_swap_is_refused(url: str, cas_delete: bool) -> None:
    with pytikv.RawClient.connect(url, cas_delete=cas_delete) as kv:
        assert kv.compare_and_swap(b"k", None, b"old") == (True, None)
        assert kv.compare_and_swap(b"k", b"other", b"new") == (False, b"old")
        with pytest.raises(pytikv.UnsupportedByServer, match="compare_and_swap") as caught:
            kv.compare_and_swap(b"k", b"old", None)
        assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
        assert kv.get(b"k") == b"old"


@pytest.mark.tikv("6.5", "7.5")
def test_newer_kinds_of_transactions_are_refused(db: pytikv.TransactionClient) -> None:
    txn = db.begin(pipelined=True, isolation="SI", flush_keys=1, flush_bytes=1)
    with pytest.raises(pytikv.UnsupportedByServer, match=r"TiKV 8\.0") as caught, txn:
        txn.put(b"a", b"1")
    assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
    with db.begin(pessimistic=True) as txn:
        txn.put(b"b", b"1")
        with pytest.raises(pytikv.UnsupportedByServer, match=r"TiKV 8\.5\.6"):
            txn.lock_keys([b"c"], shared=True)
    with pytest.raises(pytikv.UnsupportedByServer):
        db.snapshot().get_with_commit_ts(b"b")
    assert list(db.snapshot().scan()) == [(b"b", b"1")]
    assert locks_after_background_work(db) == []


@pytest.mark.tikv("6.5", "7.5", None)
@pytest.mark.parametrize("fair_locking", [False, True])
def test_a_late_lock_request_hides_no_lost_lock(
    url: str, db: pytikv.TransactionClient, tikv_profile: Any, fair_locking: bool
) -> None:
    sent = []

    async def keep(rpc: Any, proceed: Any) -> bytes:
        if rpc.name == "KvPessimisticLock":
            sent.append((rpc, proceed))
        return await proceed(rpc)

    with pytikv.TransactionClient.connect(url, interceptors=[keep]) as late:
        txn = late.begin(pessimistic=True, fair_locking=fair_locking)
        db.run(lambda other: other.put(b"n", b"10"))
        assert txn.get_for_update(b"n") == b"10"
        # The lock is lost, as with a change of the leader.
        backend = db._core._backend
        db._rt.run(release(backend, txn.start_ts, b"n"))
        db.run(lambda other: other.put(b"n", b"20"))
        rpc, proceed = sent[-1]
        late._rt.run(proceed(rpc))
        txn.put(b"n", b"11")
        with pytest.raises(pytikv.TransactionError):
            txn.commit()
    assert db.snapshot().get(b"n") == b"20"
    is_forced = kvrpcpb.PessimisticLockRequest.FromString(rpc.request).wake_up_mode == kvrpcpb.WakeUpModeForceLock
    assert is_forced is (tikv_profile is None or tikv_profile.release >= "7.2")


@pytest.mark.tikv("5.4", None)
@pytest.mark.parametrize(
    ("end", "written"), [("commit", None), ("commit", b"other"), ("commit", b"missing"), ("rollback", b"other")]
)
def test_only_if_exists_leaves_no_lock(db: pytikv.TransactionClient, end: str, written: bytes | None) -> None:
    txn = db.begin(pessimistic=True)
    assert txn.get_for_update(b"missing", only_if_exists=True) is None
    if written:
        txn.put(written, b"1")
    getattr(txn, end)()
    assert locks_after_background_work(db) == []
    assert list(db.snapshot().scan()) == ([(written, b"1")] if written and end == "commit" else [])


@pytest.mark.tikv("8.5", None)
def test_a_commit_that_was_rolled_back_says_so(url: str, db: pytikv.TransactionClient) -> None:
    async def roll_back_first(rpc: Any, proceed: Any) -> bytes:
        if rpc.name == "KvCommit":
            await writer._core.resolve_locks()
        return await proceed(rpc)

    with pytikv.TransactionClient.connect(url, interceptors=[roll_back_first]) as writer:
        txn = writer.begin(one_pc=False, async_commit=False)
        txn.put(b"k", b"1")
        with pytest.raises(pytikv.TransactionAborted, match="was rolled back by another client") as caught:
            txn.commit()
    assert "TxnLockNotFound" not in str(caught.value)
    assert db.snapshot().get(b"k") is None


# --- PD ---------------------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.tikv("8.5")
def test_a_barrier_holds_or_its_name_is_refused(db: pytikv.TransactionClient) -> None:
    refused = ["..", ".", "../backup", "a/../..", "a/./b", "/", "/gc_worker", "gc_worker/"]
    for name in refused:
        with pytest.raises(pytikv.InvalidArgument, match="name of a barrier"):
            db.set_gc_barrier(name, db.current_timestamp(), 60)
        with pytest.raises(pytikv.InvalidArgument, match="name of a barrier"):
            db.delete_gc_barrier(name)
    for name in ["backup/daily", "v1.2", "...", "..a", "/a/", "gc_worker/a"]:
        moment = db.current_timestamp()
        db.set_gc_barrier(name, moment, 60)
        assert db.gc(0).safe_point == moment
        db.delete_gc_barrier(name)


@pytest.mark.tikv("8.5", None)
def test_a_barrier_is_too_late_only_below_the_safe_point(db: pytikv.TransactionClient) -> None:
    earlier, first, second = (db.current_timestamp() for _ in range(3))
    db.set_gc_barrier("backup", first, 60)
    report = db.gc(0)
    assert report.safe_point == first
    assert "backup" in report.blocker
    db.delete_gc_barrier("backup")
    with pytest.raises(pytikv.InvalidArgument, match="too late"):
        db.set_gc_barrier("report", earlier, 60)
    db.set_gc_barrier("report", second, 60)
    assert db.gc(0).safe_point == second


@pytest.mark.tikv("8.5")
def test_a_barrier_is_too_late_after_a_collector_that_ignores_services(db: pytikv.TransactionClient) -> None:
    """client-go's GC only raises the GC safe point, so an old PD accepts a barrier for data that is gone."""
    moment, backend = db.current_timestamp(), db._core._backend
    db._rt.run(backend.advance_gc_safe_point(db.current_timestamp(), backend.rt.now() + 20))
    with pytest.raises(pytikv.InvalidArgument, match="too late"):
        db.set_gc_barrier("backup", moment, 60)
