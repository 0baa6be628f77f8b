"""What stores can do while PD is down."""

from pathlib import Path

import pytest

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.served_stores import Cluster, calls, run
from tests.support.waiting import until_async


@pytest.mark.long
@pytest.mark.parametrize("api_version", ["1", "2"])
def test_a_new_leader_refuses_only_writes_that_need_a_timestamp(tmp_path: Path, api_version: str) -> None:
    async def test(cluster: Cluster) -> None:
        await until_async(lambda: all(len(store.transport._links) == 2 for store in cluster.stores))
        await until_async(
            lambda: all(link._send for store in cluster.stores for link in store.transport._links.values())
        )
        await cluster.pd.stop()
        for store in cluster.stores:
            for link in store.transport._links.values():
                # The stores must connect again without asking PD for addresses.
                link.close()
        await cluster.leaders()[0][0].stop()
        await until_async(cluster.leaders)
        ((store, peer),) = cluster.leaders()
        context = kvrpcpb.Context(region_id=peer.region_id, region_epoch=peer.region.region_epoch, peer=peer.own)
        context.api_version = kvrpcpb.V2 if api_version == "2" else kvrpcpb.V1
        key, mutation = b"r\0\0\0a", kvrpcpb.Mutation(key=b"x\0\0\0a", value=b"1")
        prewrite = kvrpcpb.PrewriteRequest(
            context=context, mutations=[mutation], primary_lock=mutation.key, start_version=5, try_one_pc=True
        )
        async with calls(store) as call:
            put = await call(
                "RawPut", kvrpcpb.RawPutRequest(context=context, key=key, value=b"1"), kvrpcpb.RawPutResponse
            )
            got = await call("RawGet", kvrpcpb.RawGetRequest(context=context, key=key), kvrpcpb.RawGetResponse)
            prewritten = await call("KvPrewrite", prewrite, kvrpcpb.PrewriteResponse)
            prewrite.try_one_pc = False
            locked = await call("KvPrewrite", prewrite, kvrpcpb.PrewriteResponse)
        assert not locked.HasField("region_error")
        assert not locked.errors
        assert prewritten.region_error.HasField("max_timestamp_not_synced")
        assert put.region_error.HasField("max_timestamp_not_synced") == (api_version == "2")
        assert (got.value, got.not_found) == ((b"", True) if api_version == "2" else (b"1", False))

    run(test, tmp_path, api_version=api_version)
