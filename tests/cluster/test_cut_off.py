"""Faults that only the clients of a local cluster see."""

import asyncio
import json
import time

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.cluster.report import report
from pytikv.cluster.running import perform
from pytikv.codec.address import split_address
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.aio import AioRuntime
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError


def responds(store, *, through=None, timeout=30.0):
    """Return whether a request reaches a store, directly or through another one."""

    async def ask():
        rt = AioRuntime()
        address, deadline = (through or store).address, rt.now() + timeout
        channel = ClientChannel(rt, address=address)
        metadata = (("tikv-forwarded-host", store.address),) if through else ()
        try:
            await channel.connect(*split_address(address), deadline)
            request = kvrpcpb.RawGetRequest(key=b"a").SerializeToString()
            await channel.unary(b"/tikvpb.Tikv/RawGet", request, deadline=deadline, metadata=metadata)
        except RpcError:
            return False
        finally:
            await channel.close()
            await rt.close()
        return True

    return asyncio.run(ask())


@pytest.mark.long(on_tikv=True)
def test_a_store_is_cut_off_from_clients_but_not_from_other_stores(real_binaries):
    with LocalCluster(2, binaries=real_binaries, proxies=True) as cluster:
        store, other = cluster.stores
        pid = store.pid
        for silently in (False, True):
            said = perform(cluster, {"command": "cut_off", "server": "1", "silently": silently})
            assert said == "store-1 is cut off from clients"
            assert said in report(cluster.launcher.description).problems
            assert not responds(store, timeout=0.3)
            assert responds(store, through=other)
            cluster.heal()
            assert responds(store)
        assert store.pid == pid

        store.delay(0.2)
        began = time.monotonic()
        assert responds(store)
        assert time.monotonic() - began >= 0.2

        cluster.pd_leader().cut_off()
        with pytest.raises(pytikv.ConnectionFailed):
            cluster.client(timeout=0.3)
        assert cluster.leader().name in ("store-1", "store-2"), "the launcher still reaches PD"
        cluster.heal()
        assert "cut off" not in " ".join(report(cluster.launcher.description).problems)


@pytest.mark.long
def test_the_first_cut_restarts_a_store_behind_a_proxy_and_keeps_its_leaders(real_binaries, home_of_clusters):
    with LocalCluster(3, binaries=real_binaries, name="shop") as cluster:
        leader = cluster.leader()
        leader.cut_off()
        assert cluster.leader().name == leader.name
        assert not responds(leader)
        cluster.pd.delay(0.01)
        leader.restart()
        assert not responds(leader), "a fault lasts over a restart"
        cluster.heal()
        with cluster.client() as client:
            client.put(b"a", b"1")
    members = json.loads((home_of_clusters / "shop" / "cluster.json").read_text())["members"]
    assert not any(member["inner"] for member in members), "the next start needs no proxy"
