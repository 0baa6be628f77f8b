"""With forwarding, requests for PD's leader go through a follower while the leader cannot be reached."""

import asyncio

import pytest

import pytikv
from pytikv.client.connections.rpcs import _PD_WRITES
from pytikv.client.pd import client as pd_client
from pytikv.client.pd.keyspaces import load_keyspace
from pytikv.client.pd.members import Answer, Members, Way
from pytikv.client.pd.stream import PdStream
from pytikv.client.pd_http import ask_pd
from pytikv.cluster import LocalCluster
from pytikv.errors import ConnectionFailed, DeadlineExceeded, ServerError
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.wire.errors import RpcError, Status
from tests.support.fake_pd import in_virtual_time
from tests.support.older_tikv import KEYSPACES
from tests.support.waiting import until

pytestmark = pytest.mark.breaks_connections

ALL = ("a:1", "b:1", "c:1")


def named_by(follower):
    return Answer(follower, 7, ALL, "a:1")


def test_only_a_leader_that_did_not_respond_is_reached_through_a_follower():
    members = Members(ALL, uses_tls=True)
    members.take(named_by("b:1"), avoid=["c:1"])
    assert members.way == Way("a:1", "a:1")
    members.take(named_by("b:1"), avoid=["a:1"])
    assert members.way == Way("a:1", "b:1", (("pd-forwarded-host", "https://a:1"),))


def test_a_late_failure_of_the_direct_way_does_not_end_the_detour():
    members = Members(ALL, uses_tls=False)
    members.take(named_by("b:1"), avoid=["a:1"])
    members.leader_failed("a:1")
    assert members.way.address == "b:1"


def test_a_follower_that_failed_to_forward_is_asked_last():
    members = Members(ALL, uses_tls=False)
    members.take(named_by("b:1"), avoid=["a:1"])
    members.leader_failed("b:1")
    assert members.way is None
    assert members.candidates() == ["a:1", "c:1", "b:1"]


@pytest.mark.parametrize("silently", [False, True])
def test_requests_take_the_detour_and_return(fakes, with_pd, monkeypatch, silently):
    monkeypatch.setattr(pd_client, "_PROBE_S", 0.01)
    monkeypatch.setattr("pytikv.client.pd.status._FAIR_S", 0.0)
    cluster = fakes.cluster(3)
    leader, broken, follower = cluster.members
    broken.forwards = False

    async def main(pd, rt):
        stamps = [await pd.tso.get(rt.now() + 20)]
        if silently:
            leader.hangs = True
        else:
            leader.stop()
        stamps.append(await pd.tso.get(rt.now() + 20))
        assert await pd.get_all_stores(rt.now() + 20) == []
        assert (follower.index, "Tso") in cluster.calls
        assert (follower.index, "GetAllStores") in cluster.calls

        leader.hangs = False
        if not silently:
            leader.start()
        cluster.calls.clear()
        end = rt.now() + 20
        while (leader.index, "Tso") not in cluster.calls:
            stamps.append(await pd.tso.get(end))
            await rt.sleep(0.005)
        assert stamps == sorted(set(stamps))

    with_pd(cluster.endpoints, main, forwarding=True, timeout_s=0.3)


OUTDATED = 'forwarded host "http://old:2379" is not a client URL of the PD leader: pd is not leader of cluster'


@in_virtual_time
@pytest.mark.parametrize(
    ("method", "refusal"),
    [
        ("Tso", (Status.INVALID_ARGUMENT, OUTDATED)),
        ("GetAllStores", (Status.INVALID_ARGUMENT, OUTDATED)),
        *(("GetAllStores", (status, "a refusal of a future PD")) for status in range(1, 17)),
    ],
)
def test_any_failure_of_a_detour_leads_to_the_new_leader(fakes, with_pd, monkeypatch, method, refusal):
    monkeypatch.setattr("pytikv.client.pd.status._FAIR_S", 0.0)
    cluster = fakes.cluster(3)
    for member in cluster.members:
        member.refusal = refusal

    async def main(pd, rt):
        ask = pd.tso.get if method == "Tso" else pd.get_all_stores
        cluster.members[0].stop()
        await pd.get_all_stores(rt.now() + 20)
        assert pd.detour
        cluster.leader = 2
        await ask(rt.now() + 20)
        assert cluster.calls[-1] == (2, method)

    with_pd(cluster.endpoints, main, forwarding=True)


@in_virtual_time
@pytest.mark.parametrize("method", _PD_WRITES)
def test_a_change_of_a_barrier_that_a_frozen_follower_holds_is_not_repeated(fakes, with_pd, monkeypatch, method):
    cluster, ways = fakes.cluster(3), []

    async def lose_the_first(way, *_):
        ways.append(way)
        if len(ways) == 1:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no response")
        return pdpb.GetAllStoresResponse()

    async def main(pd, rt):
        cluster.members[0].stop()
        await pd.get_all_stores(rt.now() + 20)
        monkeypatch.setattr(pd, "_ask", lose_the_first)
        try:
            await pd.call(f"/pdpb.PD/{method}", pdpb.GetAllStoresRequest(), None, rt.now() + 20)
        except DeadlineExceeded as error:
            return error.outcome

    outcome = with_pd(cluster.endpoints, main, forwarding=True)
    is_barrier = "Barrier" in method or "Service" in method
    assert (outcome, len(ways)) == ((pytikv.Outcome.UNDETERMINED, 1) if is_barrier else (None, 2))


def test_calls_that_pd_does_not_forward_fail_at_once_and_keep_the_detour(fakes, with_pd):
    cluster = fakes.cluster(3)

    async def main(pd, rt):
        cluster.members[0].stop()
        await pd.tso.get(rt.now() + 20)
        way = await pd.way(rt.now() + 20)
        stream = PdStream(rt, pd._connections, pd, b"/pdpb.PD/QueryRegion", is_forwarded=False)
        with pytest.raises(ConnectionFailed, match="does not forward"):
            await stream.exchange(b"", rt.now() + 20)
        with pytest.raises(ConnectionFailed, match="does not forward"):
            await pd.leader(rt.now() + 20)
        assert pd._members.way is way

    with_pd(cluster.endpoints, main, forwarding=True)


def test_a_keyspace_comes_from_a_follower_if_the_detour_begins_during_the_call(fakes, with_pd, monkeypatch):
    cluster = fakes.cluster(3)

    async def stored_keyspace(pd, name, deadline):
        return keyspacepb.KeyspaceMeta(id=7, name=name) if name == "shop" else None

    monkeypatch.setattr("pytikv.client.pd.etcd.stored_keyspace", stored_keyspace)

    async def main(pd, rt):
        cluster.members[0].stop()
        assert await load_keyspace(pd, "shop", rt.now() + 20) == 7
        with pytest.raises(ConnectionFailed, match="knows no keyspace 'other'"):
            await load_keyspace(pd, "other", rt.now() + 20)

    with_pd(cluster.endpoints, main, forwarding=True)


@in_virtual_time
def test_without_forwarding_no_follower_gets_a_request(fakes, with_pd):
    cluster = fakes.cluster(3)

    async def main(pd, rt):
        cluster.members[0].stop()
        with pytest.raises((ConnectionFailed, DeadlineExceeded)):
            await pd.tso.get(rt.now() + 0.2)
        assert cluster.count("Tso") == 0

    with_pd(cluster.endpoints, main)


def test_a_forwarded_timestamp_that_goes_back_is_refused(fakes, with_pd):
    cluster = fakes.cluster(3)

    async def main(pd, rt):
        await pd.tso.get(rt.now() + 20)
        cluster.members[0].stop()
        cluster.tso.physical -= 1
        with pytest.raises(ServerError, match="went back"):
            await pd.tso.get(rt.now() + 20)

    with_pd(cluster.endpoints, main, forwarding=True)


@pytest.mark.real_server
@pytest.mark.needs(KEYSPACES)
def test_real_followers_forward_while_the_leader_is_cut_off(real_binaries):
    config = {"keyspace": {"pre-alloc": ["shop"]}}
    with LocalCluster(1, 2, real_binaries, pds=3, pd_config=config, proxies=True) as cluster:
        url, options = cluster.url + "/shop", {"api_version": 2, "forwarding": True, "pd_timeout": 1.0}
        leader = cluster.pd_leader()
        stamps = []

        async def join():
            async with await pytikv.AsyncTransactionClient.connect(url, **options) as other:
                stamps.append(await other.current_timestamp())
                backend = other._backend
                status, _ = await ask_pd(backend._cluster, backend.config, "/pd/api/v1/stores", other._deadline())
                assert status == 200
                return await other.snapshot().get(b"key")

        with pytikv.TransactionClient.connect(url, **options) as db:
            members = db._core._backend._cluster.pd._members

            def is_direct():
                stamps.append(db.current_timestamp())
                return members.way.address == leader.address

            for silently, value in ((False, b"reset"), (True, b"silent")):
                leader.cut_off(silently=silently)
                with db.begin() as txn:
                    txn.put(b"key", value)
                assert not is_direct()
                assert asyncio.run(join()) == value, "a new client finds its keyspace and its regions"
                cluster.heal()
                until(is_direct)
        assert stamps == sorted(set(stamps))
