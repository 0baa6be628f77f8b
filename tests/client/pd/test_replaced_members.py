"""A client follows PD to other machines, also if another cluster takes over the old addresses."""

import pickle

import pytest

import pytikv
from pytikv.client.connections.pool import PoolSettings
from pytikv.client.connections.tokens import TokenSource
from pytikv.client.handover import address_of
from pytikv.client.pd import client as pd_client
from pytikv.errors import ConfigError
from pytikv.wire.errors import RpcError, Status
from tests.support.fake_pd import FakeMember, in_virtual_time
from tests.support.forking import start_child
from tests.support.waiting import until

pytestmark = pytest.mark.breaks_connections

REQUESTS = {
    "region": lambda pd, deadline: pd.get_region(b"k", deadline),
    "regions": lambda pd, deadline: pd.scan_regions(b"", b"", 1, deadline),
    "timestamp": lambda pd, deadline: pd.tso.get(deadline),
}


def replace(cluster, index):
    """Put a new member in the place of an old one, which is returned and still runs."""
    old, new = cluster.members[index], FakeMember(cluster, index)
    new.start()
    cluster.members[index] = new
    return old


def give_away(member, fakes):
    """Make a member the leader of another cluster, and return that cluster."""
    other = fakes.cluster(0, cluster_id=8)
    other.members.append(member)
    member.cluster, member.index = other, 0
    return other


@in_virtual_time
@pytest.mark.parametrize("is_reused", [False, True])
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)])
def test_an_idle_client_follows_the_members(fakes, with_pd, order, is_reused):
    cluster = fakes.cluster(3)

    async def main(pd, rt):
        for index in order:
            old = replace(cluster, index)
            if is_reused:
                give_away(old, fakes)
            else:
                old.stop()
            await rt.sleep(65)
        assert await pd.tso.get(rt.now() + 5)
        pd.close()
        asked = cluster.count("GetMembers")
        await rt.sleep(200)
        assert cluster.count("GetMembers") == asked <= 9

    with_pd(cluster.endpoints, main)


@in_virtual_time
@pytest.mark.parametrize("has_streams", [False, True])
@pytest.mark.parametrize("name", REQUESTS)
def test_a_member_of_another_cluster_is_one_failed_member(fakes, with_pd, name, has_streams):
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        other = give_away(replace(cluster, 0), fakes)
        if has_streams:
            other.tso.script = lambda _: RpcError(Status.FAILED_PRECONDITION, "mismatch cluster id, need 8 but got 7")
        assert await REQUESTS[name](pd, rt.now() + 5)
        assert pd.endpoints[0] == cluster.endpoints[0]

        cluster.cluster_id, began = 9, rt.now()
        with pytest.raises(ConfigError, match="this client to cluster 7"):
            await REQUESTS[name](pd, rt.now() + 5)
        assert rt.now() - began < 1

    with_pd(cluster.endpoints, main, use_query_region=has_streams)


@in_virtual_time
@pytest.mark.parametrize("is_checked", [False, True])
def test_an_idle_client_gets_a_new_token_only_if_pd_needs_one(fakes, with_pd, is_checked):
    cluster, rt, issued_at = fakes.cluster(2), fakes.runtime(), []

    async def provider():
        issued_at.append(rt.now())
        return "token", rt.time() + 10

    def check_token(member, method):
        if is_checked and rt.now() > issued_at[-1] + 10:
            raise RpcError(Status.UNAUTHENTICATED, "expired")

    async def main(pd, rt):
        cluster.before_answer = check_token
        replace(cluster, 1).stop()
        await rt.sleep(65)
        assert cluster.endpoints[1] in pd.endpoints
        assert len(issued_at) == 1 + is_checked

    with_pd(cluster.endpoints, main, settings=PoolSettings(tokens=TokenSource(rt, provider)))


def identity(client):
    with client:
        return client.cluster_id, repr(client)


FURTHER_CLIENTS = {
    "worker": lambda kv: identity(pickle.loads(pickle.dumps(address_of(kv))).connect()),
    "second client": lambda kv: identity(pytikv.RawClient.connect(kv)),
    "fork": lambda kv: start_child(lambda: identity(kv))(),
}


@pytest.mark.parametrize("is_reused", [False, True])
@pytest.mark.parametrize("way", FURTHER_CLIENTS)
def test_a_further_client_gets_the_present_members(fakes, monkeypatch, way, is_reused):
    monkeypatch.setattr(pd_client, "_REFRESH_S", 0.02)
    cluster = fakes.cluster(2)
    with pytikv.RawClient.connect(cluster.endpoints) as kv:
        retired = [replace(cluster, index) for index in range(2)]
        until(lambda: set(cluster.endpoints) <= set(kv._core._backend.pd_members()))
        for old in retired:
            if is_reused:
                give_away(old, fakes)
            else:
                old.stop()
        assert FURTHER_CLIENTS[way](kv) == (7, repr(kv))


def test_the_url_decides_if_no_member_of_the_first_cluster_is_left(fakes):
    cluster = fakes.cluster()
    with pytikv.RawClient.connect(cluster.endpoints) as kv:
        cluster.cluster_id = 8
        with pytikv.RawClient.connect(kv) as second:
            assert second.cluster_id == 8
        with pytest.raises(ConfigError, match="another cluster"):
            address_of(kv).connect()
