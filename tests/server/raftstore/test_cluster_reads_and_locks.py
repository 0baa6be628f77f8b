"""Transactions in a cluster whose regions have leaders at different stores."""

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.codec.memcomparable import encode
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.scheduling.scheduler import Order, OrderKind
from pytikv.server.pd.state.regions import RegionInfo
from pytikv.server.raft.messages import NO_ID
from pytikv.server.raftstore import on_loop
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.serving import Serving
from pytikv.server.services.txn import _RPCS, _message
from pytikv.server.store_server import StoreServer
from tests.simulation.cluster_simulation import run_cluster_txn
from tests.simulation.txn_workload import TxnRunOptions
from tests.support.served_stores import Cluster, calls, run
from tests.support.waiting import until_async


@pytest.mark.long
def test_a_deadlock_across_stores_is_found_at_once(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with await pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            await db.split([b"m"])
            await until_async(lambda: len(cluster.leaders()) == 2)
            for store, (_, peer) in zip(cluster.stores[:2], cluster.leaders(), strict=True):
                await cluster.lead(peer.region_id, store)
            one, other = await db.begin(pessimistic=True), await db.begin(pessimistic=True)
            await one.lock_keys([b"a"])
            await other.lock_keys([b"z"])
            began = cluster.pd.rt.now()
            waits = {
                asyncio.ensure_future(one.lock_keys([b"z"])): one,
                asyncio.ensure_future(other.lock_keys([b"a"])): other,
            }
            (first,), (second,) = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            assert isinstance(first.exception(), pytikv.Deadlock)
            assert cluster.pd.rt.now() - began < 0.9, "found by the detector, not after the longest wait"
            await waits[first].rollback()
            await second
            await waits[second].rollback()

    run(test, tmp_path)


@pytest.mark.long
def test_compare_and_swaps_at_the_same_time(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with await pytikv.AsyncRawClient.connect(cluster.url) as db, asyncio.timeout(20):
            for turn in range(5):
                keys = [b"%d/%d" % (turn, number) for number in range(8)]
                done = await asyncio.gather(*(db.compare_and_swap(key, None, b"1") for key in keys))
                assert all(one.swapped for one in done)
                done = await asyncio.gather(*(db.compare_and_swap(b"%d" % turn, None, key) for key in keys))
                assert sum(one.swapped for one in done) == 1, "they run one after the other"

    run(test, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("is_served", [True, False])
def test_each_raw_read_asks_one_follower_and_at_most_the_leader(tmp_path, monkeypatch, is_served) -> None:
    monkeypatch.setattr("pytikv.client.regions.slowness.is_suspicious", lambda pace: False)
    if not is_served:
        monkeypatch.setattr("pytikv.server.raftstore.on_loop._READS", {})
    asked = []

    async def note(rpc, proceed):
        asked.append(rpc.address)
        return await proceed(rpc)

    async def test(cluster: Cluster) -> None:
        options = {"replica_read": "follower", "interceptors": (note,)}
        async with await pytikv.AsyncRawClient.connect(cluster.url, **options) as kv:
            await kv.put(b"a", b"1")
            leader = asked[-1]
            for read in (partial(kv.get, b"a"), partial(kv.batch_get, [b"a", b"b"]), kv.checksum):
                asked.clear()
                await read()
                assert asked[0] != leader
                assert asked[1:] == ([] if is_served else [leader])

    run(test, tmp_path)


@pytest.mark.long
def test_followers_respond_to_stale_reads_by_themselves(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # On a loaded machine, the client might avoid a follower as slow.
    monkeypatch.setattr("pytikv.client.regions.slowness.is_suspicious", lambda pace: False)

    async def test(cluster: Cluster) -> None:
        async with await pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            async with await db.begin() as txn:
                await txn.put(b"a", b"1")
            past = await db.current_timestamp()
            for policy in ("leader", "follower", "prefer_leader", "mixed"):
                assert await db.snapshot(past, replica_read=policy).get(b"a") == b"1"
            leaders = [store for store, _ in cluster.leaders()]
            followers = [peer for store, peer in cluster.peers() if store not in leaders]
            stale = partial(db.snapshot, replica_read="follower", stale_read=True)
            async with asyncio.timeout(20):
                while not any(peer.safe_ts >= past for peer in followers):
                    assert await stale(past).get(b"a") == b"1"
                    await asyncio.sleep(0.02)

            async def unreachable(*_: object) -> Serving:
                raise TimeoutError

            refused: list[tuple[Peer, int]] = []
            monkeypatch.setattr(Leaders, "reading", unreachable)
            monkeypatch.setattr(on_loop, "data_is_not_ready", lambda *told: refused.append(told) or not_ready(*told))
            # Clients may ask one follower or both.
            for _ in range(12):
                assert await stale(past).get(b"a") == b"1"
            assert len(refused) < 12
            assert all(safe_ts < past for _, _, safe_ts, _ in refused)
            refused.clear()
            now = await db.current_timestamp()
            assert await stale(now).get(b"a") == b"1", "the leader answers what the follower cannot"
            assert refused

    not_ready = on_loop.data_is_not_ready
    run(test, tmp_path)


@pytest.mark.long
def test_pd_learns_sizes_and_a_member_far_behind_gets_a_snapshot(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        pairs = {b"key %d" % number: bytes(10_000) for number in range(400)}
        async with await pytikv.AsyncRawClient.connect(cluster.url) as db:
            await db.batch_put(pairs)
            await until_async(lambda: all(len(peer.log.log) < 300 for _, peer in cluster.peers()))
            assert cluster.pd.pd is not None
            regions = cluster.pd.pd.regions
            await until_async(lambda: all(region.approximate_keys == 400 for region in regions))
            assert [region.approximate_size_mib for region in regions] == [3]
            late = StoreServer(cluster.stores[0].rt, cluster.stores[0].config)
            await late.start()
            cluster.stores.append(late)
            (leader, peer), *_ = cluster.leaders()
            assert leader.admin is not None
            new = metapb.Peer(id=9999, store_id=late.store_id)
            await leader.admin.change_peer(peer, pdpb.ChangePeer(peer=new, change_type=eraftpb.AddLearnerNode))

            def has_all() -> bool:
                replica = late.raft and late.raft.peers.get(peer.region_id)
                return bool(replica) and replica.log.size.keys == 400 and not replica.log.snapshot_source

            await until_async(has_all)
            assert late.engine is not None
            assert dict(late.engine.scan("default")) == pairs
            assert not [key for key, _ in late.engine.scan("raft") if key[8:9] in (b"i", b"p")]

    run(test, tmp_path)


@pytest.mark.long
def test_stores_execute_changes_that_pd_orders_together(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A real PD puts one or more changes into an order of this form."""
    message = Order.message

    def in_new_form(order: Order, region: RegionInfo, cluster_id: int) -> pdpb.RegionHeartbeatResponse:
        answer = message(order, region, cluster_id)
        if answer.HasField("change_peer"):
            if order.step is OrderKind.ADD_LEARNER:
                voter = metapb.Peer(id=answer.change_peer.peer.id, store_id=answer.change_peer.peer.store_id)
                answer.change_peer_v2.changes.add().CopyFrom(answer.change_peer)
                answer.change_peer_v2.changes.add(peer=voter, change_type=eraftpb.AddNode)
            answer.ClearField("change_peer")
        return answer

    async def test(cluster: Cluster) -> None:
        assert len(cluster.peers()) == 3

    monkeypatch.setattr(Order, "message", in_new_form)
    run(test, tmp_path)


@pytest.mark.long
def test_a_leader_that_was_a_learner_is_one_of_its_regions_peers(tmp_path: Path) -> None:
    """client-java refuses a region whose leader differs from all peers, even if only in its role."""

    async def test(cluster: Cluster) -> None:
        (leader, led), *_ = cluster.leaders()
        assert leader.admin is not None
        leader.admin.transfer_leader(led, 999)
        assert led.node.raft.transferee == NO_ID, "an unknown peer gets no leadership, and neither does another one"
        for store, peer in cluster.peers():
            assert store._worker is not None
            assert store._worker._describe(peer, store.rt.now()).leader in peer.region.peers

    run(test, tmp_path)


@pytest.mark.long
def test_pd_has_no_gap_after_a_split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Some clients give up when PD knows no region for a key."""
    process, gaps = Coordinator._process, list[bytes]()

    def process_and_look(self: Coordinator, reports: Any) -> None:
        process(self, reports)
        gaps.extend(key for key in (b"", b"5", b"\xff") if self.pd.regions.search(key) is None)

    async def test(cluster: Cluster) -> None:
        assert cluster.pd.pd is not None
        regions = cluster.pd.pd.regions
        monkeypatch.setattr(Coordinator, "_process", process_and_look)
        async with await pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            for number in range(10):
                await db.split([b"%d" % number])
            await until_async(lambda: len(regions) == 11)

    run(test, tmp_path)
    assert not gaps


def test_region_errors_are_valid_messages(tmp_path: Path) -> None:
    """Some clients refuse a response with a malformed part, which Python's protobuf ignores."""

    async def test(cluster: Cluster) -> None:
        store = cluster.stores[0]
        context = kvrpcpb.Context(region_id=999, peer=metapb.Peer(store_id=store.store_id))
        async with calls(store) as call:
            for name, rpc in _RPCS.items():
                if rpc.has_region:
                    answer = await call(name, _message(name, "Request")(context=context), _message(name, "Response"))
                    assert answer.region_error.region_not_found.region_id == 999, name
            assert (await call("GetStoreSafeTS", kvrpcpb.StoreSafeTSRequest(), kvrpcpb.StoreSafeTSResponse)).safe_ts

    run(test, tmp_path)


@pytest.mark.long
def test_a_follower_tells_a_client_that_has_the_address_of_another_store(tmp_path: Path) -> None:
    """After a restart with other ports, the leader in a not_leader would lead the client to the same address."""

    async def test(cluster: Cluster) -> None:
        (_, leader), *_ = cluster.leaders()
        store, peer = next((store, peer) for store, peer in cluster.peers() if not peer.is_leader)
        async with calls(store) as call:

            async def ask(to: metapb.Peer, version: int = 0) -> errorpb.Error:
                epoch = metapb.RegionEpoch(version=version or peer.region.region_epoch.version)
                context = kvrpcpb.Context(region_id=peer.region_id, region_epoch=epoch, peer=to)
                get = kvrpcpb.RawGetRequest(context=context, key=b"a")
                return (await call("RawGet", get, kvrpcpb.RawGetResponse)).region_error

            assert (await ask(leader.own)).store_not_match.actual_store_id == store.store_id
            assert (await ask(metapb.Peer(id=1, store_id=store.store_id))).mismatch_peer_id.store_peer_id == peer.own.id
            assert (await ask(peer.own, 99)).not_leader.leader == leader.own, "the leader judges the epoch"

    run(test, tmp_path)


@pytest.mark.long
def test_an_outdated_client_gets_all_parts_of_a_split_region(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        (store, peer), *_ = cluster.leaders()
        old = kvrpcpb.Context(region_id=peer.region_id, region_epoch=peer.region.region_epoch, peer=peer.own)
        async with await pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            await db.split([b"g", b"m"])
        async with calls(store) as call:
            answer = await call("RawGet", kvrpcpb.RawGetRequest(context=old, key=b"a"), kvrpcpb.RawGetResponse)
        starts = [region.start_key for region in answer.region_error.epoch_not_match.current_regions]
        assert starts == [encode(b"m"), encode(b"g"), b""]

    run(test, tmp_path)


@pytest.mark.long
def test_stale_reads_see_one_snapshot_under_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = pytikv.AsyncTransactionClient.snapshot

    def stale(self: pytikv.AsyncTransactionClient, ts: int | None = None, **options: Any) -> Any:
        return snapshot(self, ts, **options, **({} if ts is None else {"stale_read": True, "replica_read": "mixed"}))

    monkeypatch.setattr(pytikv.AsyncTransactionClient, "snapshot", stale)
    for seed in range(2):
        outcome = run_cluster_txn(seed, TxnRunOptions.draw(seed, snapshot_share=0.6, operations=15))
        assert outcome.ok, outcome.describe()


@pytest.mark.long
def test_a_region_whose_leader_has_vanished_gets_another(tmp_path: Path) -> None:
    """Nobody notices as long as the region is not used, because the leader's store is alive."""

    async def test(cluster: Cluster) -> None:
        async with await pytikv.AsyncRawClient.connect(cluster.url, timeout=15.0) as db:
            await db.put(b"a", b"1")
            (store, peer), *_ = cluster.leaders()
            assert store.admin is not None
            await store.admin.split(peer, [b"m"], store.rt.now() + 5)
            await until_async(lambda: len(cluster.leaders()) == 2)
            await until_async(
                lambda: len({store.store_id for store, _ in cluster.leaders()}) == 2
            )  # PD has balanced them
            await until_async(lambda: all(peer.is_settled() for _, peer in cluster.leaders()))
            await asyncio.sleep(0.5)
            store, peer = next((store, peer) for store, peer in cluster.leaders() if not peer.region.start_key)
            assert store.raft is not None
            store.raft._replicas.delete(peer)
            assert await db.get(b"a") == b"1"

    run(test, tmp_path)
