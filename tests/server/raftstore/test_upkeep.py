"""What the stores of a cluster do in the background: split large regions and remove garbage."""

import asyncio
from pathlib import Path

import pytest

import pytikv
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server import store_server
from pytikv.server.engine.interface import WriteBatch
from pytikv.server.mvcc.records import WriteType, decode_write
from pytikv.server.pd_client import PdClient
from pytikv.server.raftstore import snapshots
from pytikv.server.raftstore.admin import Growth
from tests.support.served_stores import Cluster, run
from tests.support.waiting import until_async


@pytest.mark.long
@pytest.mark.parametrize("limit", [{"region_split_keys": 100}, {"region_split_size_bytes": 10_000}])
def test_a_region_that_grew_under_another_leader_is_split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit):
    async def test(cluster: Cluster) -> None:
        pairs = {b"key %06d" % number: bytes(90) for number in range(400)}
        async with pytikv.AsyncRawClient.connect(cluster.url) as db:
            with monkeypatch.context() as patch:
                patch.setattr(Growth, "step", lambda self: asyncio.sleep(0))
                await db.batch_put(pairs)
                ((leader, peer),) = cluster.leaders()
                await cluster.lead(peer.region_id, next(store for store in cluster.stores if store is not leader))
            await until_async(lambda: len(cluster.peers()) == 3 * 4)
            assert {key: value async for key, value in db.scan()} == pairs

    run(test, tmp_path, **limit)


@pytest.mark.long
def test_no_garbage_is_collected_from_half_a_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The record of a delete would be removed before the value that it hides has arrived."""
    monkeypatch.setattr(snapshots, "_CHUNK_BYTES", 1)
    monkeypatch.setattr(store_server, "_BACKGROUND_S", 0.02)

    async def test(cluster: Cluster) -> None:
        async with pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            await db.run(lambda txn: txn.put(b"a", b"1"))
            await db.run(lambda txn: txn.delete(b"a"))
            safe_point = int(await db.current_timestamp())
        late = store_server.StoreServer(cluster.stores[0].rt, cluster.stores[0].config)
        rounds, installed = [], []

        def records():
            return [decode_write(value).write_type for _, value in late.engine.scan("write")]

        async def gc_safe_point(pd):
            if pd is late._pd and (rounds or records()):
                rounds.append(None)
                return safe_point
            return 0

        def slow_install(engine, log):
            for batch in snapshots.install(engine, log):
                yield batch
                while records() and len(rounds) < 3:
                    yield WriteBatch()
            installed.append(records())

        monkeypatch.setattr(PdClient, "get_gc_safe_point", gc_safe_point)
        monkeypatch.setattr("pytikv.server.raftstore.store.install", slow_install)
        # The patch keeps the fourth replica.
        monkeypatch.setattr("pytikv.server.raftstore.pd_worker._changes", lambda order: [])
        await late.start()
        cluster.stores.append(late)
        ((leader, peer),) = cluster.leaders()
        new = metapb.Peer(id=9999, store_id=late.store_id)
        await leader.admin.change_peer(peer, pdpb.ChangePeer(peer=new, change_type=eraftpb.AddLearnerNode))
        await until_async(lambda: installed)
        assert installed == [[WriteType.DELETE, WriteType.PUT]]
        await until_async(lambda: not records())

    run(test, tmp_path)
