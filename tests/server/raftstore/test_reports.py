"""What the stores of a cluster tell PD and their logs, and which clusters they refuse to join."""

import logging

import pytest

from pytikv.errors import ConfigError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server import store_server
from pytikv.server.raftstore import pd_worker
from pytikv.server.store_server import StoreServer
from tests.support.served_stores import Cluster, calls, run
from tests.support.waiting import until_async


@pytest.mark.long
def test_the_resolved_timestamp_follows_the_clock_and_stops_at_a_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(pd_worker, "_REPORT_EVERY_S", 0.02)
    monkeypatch.setattr(pd_worker, "_REST", 0)
    monkeypatch.setattr(store_server, "_BACKGROUND_S", 0.02)

    async def test(cluster: Cluster) -> None:
        pd, ((store, peer),) = cluster.pd.pd, cluster.leaders()
        context = kvrpcpb.Context(region_id=peer.region_id, peer=peer.meta, region_epoch=peer.region.region_epoch)
        start_ts, held = int(pd.get_ts()), []
        await until_async(lambda: pd.resolved.read()[0] > start_ts)
        async with calls(store) as call:
            start_ts = int(pd.get_ts())
            lock = kvrpcpb.PrewriteRequest(context=context, primary_lock=b"k", start_version=start_ts, lock_ttl=60_000)
            lock.mutations.add(key=b"k", value=b"v")
            assert not (await call("KvPrewrite", lock, kvrpcpb.PrewriteResponse)).errors
            locked_ts = pd.get_ts()
            with monkeypatch.context() as patch:
                patch.setattr(pd.resolved, "report", lambda store_id, ts: held.append(ts))
                await until_async(lambda: len(held) > 5)
            assert held[-1] == start_ts
            rollback = kvrpcpb.BatchRollbackRequest(context=context, start_version=start_ts, keys=[b"k"])
            await call("KvBatchRollback", rollback, kvrpcpb.BatchRollbackResponse)
        await until_async(lambda: pd.resolved.read()[0] > locked_ts)
        assert list(pd.resolved.read()[1]) == [store.store_id]

    run(test, tmp_path)


@pytest.mark.long
def test_logs_tell_of_lost_stores_and_elections(tmp_path, caplog):
    caplog.set_level(logging.INFO, "pytikv.server")

    def logged(text):
        return any(text in message for message in caplog.messages)

    async def test(cluster: Cluster) -> None:
        ((old, peer),) = cluster.leaders()
        caplog.clear()
        old.transport.faults.cut = None
        await until_async(lambda: logged(f"region {peer.region_id}: this store was elected leader in term"))
        await until_async(
            lambda: logged(f"store {old.store_id} is unreachable: no message for") and logged("is the leader in term")
        )
        assert not logged("is back")
        old.transport.faults.cut = frozenset()
        await until_async(lambda: logged(f"store {old.store_id} is back"))

    run(test, tmp_path)


@pytest.mark.long
def test_a_new_store_refuses_to_join_real_stores(tmp_path):
    async def test(cluster: Cluster) -> None:
        pd, member = cluster.pd.pd, cluster.stores[0]
        pd.put_store(metapb.Store(id=pd.alloc_id(), address="127.0.0.1:1", version="8.5.0"))
        with pytest.raises(ConfigError, match=r"127\.0\.0\.1:1 is a real TiKV.*another format"):
            await StoreServer(member.rt, member.config).start()
        assert len(pd.stores.all()) == 4
        await store_server.check_other_stores(member._pd, member.store_id, store_server.ApiVersion.V1)

    run(test, tmp_path)


@pytest.mark.long
def test_a_store_is_not_dialled_at_an_address_that_only_pds_disk_has(tmp_path):
    """After a cluster's folder was copied, the store of the original listens there, with the same id."""

    async def test(cluster: Cluster) -> None:
        pd, (first, second, _) = cluster.pd.pd, cluster.stores
        pd.put_store(metapb.Store(id=999, address="127.0.0.1:1"))
        with pytest.raises(TimeoutError, match="has not reported"):
            await first.transport.dial(999)
        await (await first.transport.dial(second.store_id)).close()

    run(test, tmp_path)
