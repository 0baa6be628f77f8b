"""Garbage collection while other clients read and write."""

import contextlib
from typing import Any

import pytest

import pytikv
from pytikv.client.connections.rpcs import KV_COMMIT
from pytikv.client.txn.admin.gc import GcReport
from pytikv.client.txn.backend.interface import GcState
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.writes.committer import Committer
from pytikv.errors import ClientClosed, ConnectionFailed, SnapshotTooOld, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.pd import services
from tests.support.gc_cluster import Cluster, play
from tests.support.txn_world import error_of, simulated

__all__ = ["play"]


class Collector:
    """Lets a client of keyspace `b` collect garbage, with `gc` or with the option `gc_interval`."""

    def __init__(self, cluster: Cluster, way: str) -> None:
        self.cluster, self.way = cluster, way

    async def collect(self) -> None:
        client = await self.cluster.connect("b", **({} if self.way == "gc" else {"gc_interval": 1, "gc_life_time": 1}))
        if self.way == "gc":
            await client.gc(life_time=1)
        else:
            await self.cluster.here.sleep(110)


def die_after_the_commit_point(monkeypatch: pytest.MonkeyPatch) -> None:
    async def nothing(self: Any, keys: Any, call: Any) -> None:
        return None

    monkeypatch.setattr(Committer, "_commit_others", nothing)


@pytest.mark.parametrize("way", ["gc", "gc_interval"])
def test_commits_of_other_keyspaces_stay(play: Any, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        a = await cluster.connect("a")
        await a.split([b"k2"])
        with monkeypatch.context() as patch:
            die_after_the_commit_point(patch)
            async with a.begin(async_commit=False, one_pc=False) as txn:
                await txn.put(b"k1", b"one")
                await txn.put(b"k2", b"two")
        await cluster.put(a, k1=b"newer")
        await cluster.here.sleep(2)
        await Collector(cluster, way).collect()
        await cluster.here.sleep(10)
        assert len((await a.mvcc(b"k1")).versions) == 1
        fresh = await cluster.connect("a")
        assert await fresh.snapshot().get(b"k2") == b"two"

    play(scenario)


def test_commits_of_other_keyspaces_stay_in_an_embedded_store(leave_locks: Any) -> None:
    url = "embedded://:memory:shared"
    with (
        pytikv.TransactionClient.connect(url, keyspace="a") as a,
        pytikv.TransactionClient.connect(url, keyspace="b") as b,
    ):
        start_ts = leave_locks(a, [b"k1", b"k2"])
        backend = a._core._backend
        primary = backend.codec.encode_key(b"k1")
        commit = kvrpcpb.CommitRequest(start_version=start_ts, keys=[primary], commit_version=a.current_timestamp())
        assert not a._rt.run(send_to_key(backend, KV_COMMIT, primary, commit, backend.call())).HasField("error")
        with a.begin() as txn:
            txn.put(b"k1", b"newer")
        b.gc(0)
        assert len(a.mvcc(b"k1").versions) == 1
        assert a.snapshot().get(b"k2") == b"left"


@pytest.mark.long
@pytest.mark.parametrize("pd", ["new", "old", "away"])
def test_an_old_snapshot_reads_its_data_or_fails(play: Any, monkeypatch: pytest.MonkeyPatch, pd: str) -> None:
    if pd == "old":
        monkeypatch.setattr(services, "add_gc_routes", lambda maker, pd: None)

    async def no_answer(deadline: float) -> GcState:
        raise ConnectionFailed("PD is away")

    async def scenario(cluster: Cluster) -> None:
        reader, other = await cluster.connect(), await cluster.connect()
        await cluster.put(other, k=b"old", gone=b"old")
        await cluster.here.sleep(10)
        snapshot = reader.snapshot(cache=False)
        assert await snapshot.get(b"k") == b"old"
        await cluster.here.sleep(1)
        assert await snapshot.get(b"k") == b"old"
        await cluster.put(other, k=b"new")
        async with other.begin() as txn:
            await txn.delete(b"gone")
        if pd == "away":
            reader._backend.gc_state = no_answer
        collecting = cluster.here.spawn(other.gc(life_time=0), name="gc")
        failures: set[type] = set()
        for _ in range(240):
            await cluster.here.sleep(0.5)
            for key in (b"k", b"gone"):
                try:
                    assert await snapshot.get(key) == b"old"
                except TikvError as error:
                    failures.add(type(error))
        assert failures == {ConnectionFailed if pd == "away" else SnapshotTooOld}
        assert collecting.done()
        assert len((await other.mvcc(b"k")).versions) == 1

    play(scenario)


# --- the wait ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", ["timeout", "ambient"])
def test_what_does_not_fit_into_the_time_is_left_to_the_next_call(play: Any, way: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        client = await cluster.connect()

        async def collect() -> GcReport:
            if way == "timeout":
                return await client.gc(life_time=0, timeout=30)
            with pytikv.deadline(30):
                return await client.gc(life_time=0)

        reports = []
        for _ in range(8):
            began = cluster.here.now()
            reports.append(await collect())
            assert cluster.here.now() - began < 30
            await cluster.here.sleep(30 - (cluster.here.now() - began))
        first = reports[0]
        assert first.safe_point == 0 < first.target
        assert "call again in 100 s" in first.blocker
        assert [report.safe_point for report in reports[:3]] == [0, 0, 0]
        assert "call again in 40 s" in reports[2].blocker
        assert reports[3].safe_point == first.target, "the wait continues"
        assert reports[-1].safe_point == reports[3].target
        state = await client.gc_state()
        assert state.gc_safe_point == reports[-1].safe_point < state.txn_safe_point

    play(scenario)


@pytest.mark.parametrize("timeout", [40, 100, 101, 120, 140])
def test_regular_calls_collect_if_the_timeout_allows_the_search_for_locks(play: Any, timeout: int) -> None:
    """The search takes 30 s, so some timeouts allow for the wait or for the search, but not for both."""

    async def scenario(cluster: Cluster) -> None:
        async def slow(rpc: Any, proceed: Any) -> bytes:
            if rpc.name == "KvScanLock" and kvrpcpb.ScanLockRequest.FromString(rpc.request).start_key == b"":
                await cluster.here.sleep(30)
            return await proceed(rpc)

        client = await cluster.connect(interceptors=[slow], timeout=60)
        for _ in range(2):
            with contextlib.suppress(TikvError):
                await client.gc(life_time=0, timeout=timeout)
            await cluster.here.sleep(100)
        assert cluster.server.pd.gc_safe_point > 0

    play(scenario)


def test_gc_without_a_new_safe_point_returns_at_once(play: Any) -> None:
    async def scenario(cluster: Cluster) -> None:
        client = await cluster.connect()
        moment = await client.current_timestamp()
        await client.set_gc_barrier("backup", moment, 3600)
        first = await client.gc(life_time=0)
        began = cluster.here.now()
        again = await client.gc(life_time=0)
        assert cluster.here.now() - began < 1
        assert first.safe_point == again.safe_point == moment
        assert "backup" in again.blocker

    play(scenario)


def test_a_safe_point_of_others_is_waited_for_too(play: Any) -> None:
    async def scenario(cluster: Cluster) -> None:
        client, other = await cluster.connect(), await cluster.connect()
        await other.gc(life_time=0, timeout=1)
        began = cluster.here.now()
        report = await client.gc(life_time=600)
        assert 100 <= cluster.here.now() - began < 110
        assert report.safe_point == (await client.gc_state()).txn_safe_point > report.target

    play(scenario)


def test_a_client_that_is_closed_waits_no_longer(play: Any) -> None:
    async def scenario(cluster: Cluster) -> None:
        client = await cluster.connect()
        began = cluster.here.now()

        async def close() -> None:
            await cluster.here.sleep(20)
            await client.close()

        cluster.here.spawn(close(), name="close")
        with pytest.raises(ClientClosed):
            await client.gc(life_time=0)
        assert cluster.here.now() - began < 30

    play(scenario)


def test_a_transaction_that_began_at_the_safe_point_continues() -> None:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        txn = db.begin(pessimistic=True)
        txn.get_for_update(b"k")
        db.set_gc_barrier("mine", txn.start_ts, 60)
        assert db.gc(0).safe_point == txn.start_ts
        txn.put(b"k", b"1")
        txn.commit()
        assert db.snapshot().get(b"k") == b"1"


@pytest.mark.parametrize(
    "options",
    [{}, {"one_pc": False, "async_commit": False}, {"pessimistic": True}, {"pipelined": True, "isolation": "SI"}],
    ids=str,
)
def test_a_transaction_from_before_the_safe_point_commits_nothing(options: dict[str, Any]) -> None:
    """Garbage collection removes the deletion, so the conflict with it would go unnoticed."""
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        db.run(lambda txn: txn.put(b"k", b"1"))
        old = db.begin(**options)
        assert old.get(b"k") == b"1"
        db.run(lambda txn: txn.delete(b"k"))
        db.gc(0)
        old.put(b"k", b"12")
        with pytest.raises(SnapshotTooOld):
            old.commit()
        assert old.outcome is pytikv.Outcome.NOT_APPLIED
        assert db.snapshot().get(b"k") is None
        # This succeeds only if no lock was left.
        db.run(lambda txn: txn.put(b"k", b"3"), pessimistic=True)


def embedded_at(node, **options):
    return pytikv.AsyncTransactionClient._open(node.rt, "embedded://:memory:", options)


@simulated
async def test_the_target_is_the_present_minus_a_life_time_of_up_to_ten_years(node):
    ten_years = 3650 * 86_400
    async with await embedded_at(node) as db:
        for seconds, arguments in ((ten_years, [ten_years]), (600, []), (100, [100])):
            now, report = await db.current_timestamp(), await db.gc(*arguments)
            assert now.physical_ms - report.target.physical_ms == pytest.approx(seconds * 1000, abs=50)
            assert report in {GcReport(report.target, report.target, "", 1, 0)}
        with pytest.raises(pytikv.InvalidArgument, match="life_time"):
            await db.gc(ten_years + 1)


@simulated
async def test_a_call_without_time_to_wait_says_when_to_come_back(node):
    async with await embedded_at(node) as db:
        Visibility.of(db._backend).notice_s = 100.0
        first = await db.gc(0, timeout=1)
        await node.rt.sleep(60)
        second = await db.gc(0, timeout=1)
        assert second.blocker.endswith(f"safe point {int(first.target)} yet: call again in 40 s")
        assert (second.safe_point, second.regions, second.resolved_locks) == (0, 0, 0)
        began = node.rt.now()
        assert (await db.gc(0, timeout=50)).safe_point == first.target
        assert node.rt.now() - began == pytest.approx(40, abs=0.1)


@simulated
async def test_regular_collections_go_on_after_a_failure_and_mention_a_barrier(node, caplog):
    async def fail_once(deadline):
        del db._backend.gc_state
        raise pytikv.ConnectionFailed("PD is down")

    caplog.set_level("INFO", "pytikv")
    async with await embedded_at(node, gc_interval=1000) as db:
        await db.set_gc_barrier("report", await db.current_timestamp(), 2500)
        db._backend.gc_state = fail_once
        await node.rt.sleep(3500)
    assert [(one.levelname, one.message) for one in caplog.records if "garbage" in one.message] == [
        ("WARNING", "garbage collection failed and will be retried in 1000 s: PD is down"),
        ("INFO", "garbage collection is held back by report@DEFAULT"),
    ]


@simulated
async def test_the_lowest_and_highest_timestamps_of_administration(node):
    async with await embedded_at(node) as db:
        assert await db.list_locks(max_ts=0) == await db.list_locks(max_ts=2**64 - 1) == []
        await db.set_gc_barrier("last", 2**64 - 2, 1)
        for call in (db.list_locks(max_ts=-1), db.list_locks(limit=0), db.set_gc_barrier("beyond", 2**64 - 1, 1)):
            assert " must be " in str(await error_of(call))


def test_raw_data_in_api_v1_needs_no_collection():
    with pytikv.RawClient.connect("embedded://:memory:?api_version=1") as kv:
        report = kv.gc()
    assert (report.safe_point, report.target, report.regions, report.resolved_locks) == (0, 0, 0, 0)
