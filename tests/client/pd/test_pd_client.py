"""PdClient with fake PDs on sockets, on asyncio and in the calling thread: members, failover, look-ups, errors."""

import contextlib
import socket

import pytest

from pytikv.client.connections.pool import PoolSettings
from pytikv.client.pd.keyspaces import load_keyspace
from pytikv.errors import ConfigError, ConnectionFailed, DeadlineExceeded, RegionUnavailable
from pytikv.proto import metapb_pb2 as metapb
from tests.support.fake_pd import in_virtual_time
from tests.support.ports import free_port
from tests.support.waiting import until


def test_connects_and_learns_the_members(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.leader = 2

    async def main(pd, rt):
        assert pd.cluster_id == 7
        assert pd.header.cluster_id == 7
        assert pd.endpoints[0] == cluster.members[2].address
        assert sorted(pd.endpoints) == sorted(cluster.endpoints)

    with_pd([cluster.endpoints[0]], main)


@pytest.mark.parametrize("form", ["{}", "http://{}", "http://{}/"])
def test_endpoint_forms(fakes, with_pd, form) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        assert pd.cluster_id == 7

    with_pd([form.format(cluster.endpoints[0])], main)


def test_region_lookups(fakes, with_pd) -> None:
    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"m"), fakes.region(2, b"m", b"", leader=3)]

    async def main(pd, rt):
        until = rt.now() + 5
        region = await pd.get_region(b"x", until)
        assert (region.id, region.start_key, region.end_key, region.leader.store_id) == (2, b"m", b"", 3)
        assert (region.version, region.conf_ver, len(region.peers)) == (1, 1, 3)
        assert (await pd.get_prev_region(b"x", until)).id == 1
        assert await pd.get_prev_region(b"a", until) is None
        assert [r.id for r in await pd.scan_regions(b"", b"", 10, until)] == [1, 2]
        assert [r.id for r in await pd.scan_regions(b"", b"m", 10, until)] == [1]

    with_pd(cluster.endpoints, main)


@pytest.mark.parametrize("has_query_region", [True, False])
def test_region_lookups_joined_on_a_stream(fakes, with_pd, has_query_region) -> None:
    cluster = fakes.cluster(2)
    cluster.has_query_region = has_query_region
    cluster.regions = [fakes.region(1, b"", b"m"), fakes.region(2, b"m", b"", leader=3)]

    async def main(pd, rt):
        until = rt.now() + 5
        for _ in range(2):
            found = await rt.gather(
                *(pd.get_region(b"%d" % i, until) for i in range(50)),
                pd.get_region(b"x", until),
                pd.get_prev_region(b"x", until),
                pd.get_prev_region(b"a", until),
            )
            assert [one and one.id for one in found] == [1] * 50 + [2, 1, None]
            assert found[50].leader.store_id == 3
        if has_query_region:
            assert cluster.count("GetRegion") == 0
            assert cluster.count("QueryRegion") <= 6
        cluster.leader = 1
        assert (await pd.get_region(b"x", until)).id == 2
        assert (await pd.get_region(b"y", until)).id == 2

    with_pd(cluster.endpoints, main, use_query_region=True)


def test_unknown_region_is_none(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        assert await pd.get_region(b"x", rt.now() + 5) is None

    with_pd(cluster.endpoints, main)


def test_stores(fakes, with_pd) -> None:
    cluster = fakes.cluster()
    label = metapb.StoreLabel(key="zone", value="z1")
    cluster.stores = {
        1: metapb.Store(id=1, address="h1:1", labels=[label], version="8.5.0", status_address="h1:2"),
        2: metapb.Store(id=2, address="h2:1", state=metapb.Tombstone),
    }

    async def main(pd, rt):
        until = rt.now() + 5
        store = await pd.get_store(1, until)
        assert (store.address, store.status_address, store.labels) == ("h1:1", "h1:2", (("zone", "z1"),))
        assert (await pd.get_store(2, until)).state == 2
        assert await pd.get_store(3, until) is None
        assert [s.id for s in await pd.get_all_stores(until)] == [1]

    with_pd(cluster.endpoints, main)


def test_keyspaces(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        assert await load_keyspace(pd, "app", rt.now() + 5) == 42
        with pytest.raises(ConfigError, match="'nope'"):
            await load_keyspace(pd, "nope", rt.now() + 5)
        with pytest.raises(ConfigError, match="archived"):
            await load_keyspace(pd, "gone", rt.now() + 5)

    with_pd(cluster.endpoints, main)


# --- faults -----------------------------------------------------------------------------------------------------------


def test_follows_a_leader_switch(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        for leader in (1, 2, 0, 1):
            cluster.leader = leader
            assert (await pd.get_region(b"k", rt.now() + 5)).id == 1
            assert pd.endpoints[0] == cluster.members[leader].address

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_survives_the_death_of_the_leader(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        cluster.members[0].stop()
        cluster.leader = 1
        start = rt.now()
        assert (await pd.get_region(b"k", start + 5)).id == 1
        assert rt.now() - start < 2.9

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_a_leader_restarts_at_another_address(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        first = await pd.tso.get(rt.now() + 5)
        member = cluster.members[0]
        for ask in (lambda until: pd.get_region(b"k", until), pd.tso.get):
            member.stop()
            member.port = 0
            member.start()
            start = rt.now()
            await ask(start + 5)
            assert rt.now() - start < 2.9
            assert pd.endpoints[0] == member.address
        assert await pd.tso.get(rt.now() + 5) > first

    with_pd(cluster.endpoints, main)


def test_one_of_three_dead_at_connect(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.leader = 2
    cluster.members[0].stop()

    async def main(pd, rt):
        assert pd.endpoints[0] == cluster.members[2].address

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_a_leader_that_hangs_is_replaced(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        cluster.members[0].hangs = True
        cluster.leader = 1
        assert (await pd.get_region(b"k", rt.now() + 5)).id == 1

    with_pd(cluster.endpoints, main, timeout_s=0.2)


@pytest.mark.parametrize("fault", ["dead", "hung"])
def test_a_lost_leader_is_replaced_on_real_sockets(fakes, with_pd, fault) -> None:
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        if fault == "dead":
            cluster.members[0].stop()
        else:
            cluster.members[0].hangs = True
        cluster.leader = 1
        assert (await pd.get_region(b"k", rt.now() + 20)).id == 1
        assert pd.endpoints[0] == cluster.members[1].address

    # A dead leader must be noticed without a timeout.
    with_pd(cluster.endpoints, main, timeout_s=3600 if fault == "dead" else 0.2)


@in_virtual_time
@pytest.mark.long
def test_an_election_is_waited_out(fakes, with_pd) -> None:
    cluster = fakes.cluster(2)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        cluster.leader = -1
        asked = len(cluster.calls)

        def elect(member, method) -> None:
            if len(cluster.calls) - asked > 12:
                cluster.leader = 1

        cluster.before_answer = elect
        assert (await pd.get_region(b"k", rt.now() + 10)).id == 1

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_a_redirect_loop_ends_with_the_deadline(fakes, with_pd) -> None:
    cluster = fakes.cluster(2)

    async def main(pd, rt):
        for member in cluster.members:
            member.fails = {"GetRegion"}
        start = rt.now()
        with pytest.raises(ConnectionFailed, match="PD could not be reached"):
            await pd.get_region(b"k", start + 0.4)
        assert rt.now() - start < 2.9
        assert cluster.count("GetRegion") < 30

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_nobody_there(with_pd) -> None:
    ports = [free_port(), free_port()]

    async def main(pd, rt):
        with pytest.raises(ConnectionFailed) as failed:
            await pd.connect(rt.now() + 0.5)
        for port in ports:
            assert f"127.0.0.1:{port}" in str(failed.value)
        assert "refused" in str(failed.value).lower()

    with_pd([f"127.0.0.1:{port}" for port in ports], main, connect=False)


@in_virtual_time
def test_all_die_later(fakes, with_pd) -> None:
    cluster = fakes.cluster(2)

    async def main(pd, rt):
        for member in cluster.members:
            member.stop()
        start = rt.now()
        with pytest.raises((ConnectionFailed, DeadlineExceeded)) as failed:
            await pd.get_region(b"k", start + 0.5)
        assert rt.now() - start < 2.9
        assert all(address in str(failed.value) for address in cluster.endpoints)

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_no_member_responds(fakes, with_pd) -> None:
    cluster = fakes.cluster(2)
    for member in cluster.members:
        member.hangs = True

    async def main(pd, rt):
        start = rt.now()
        with pytest.raises(ConnectionFailed) as failed:
            await pd.connect(start + 0.5)
        assert rt.now() - start < 2.9
        assert all(address in str(failed.value) for address in cluster.endpoints)

    with_pd(cluster.endpoints, main, connect=False)


def test_a_port_that_speaks_http1_fails_at_once(with_pd) -> None:
    import threading

    listener = socket.create_server(("127.0.0.1", 0))

    peers = []

    def serve() -> None:
        while True:
            try:
                peer, _ = listener.accept()
            except OSError:
                return
            peers.append(peer)
            peer.recv(4096)
            peer.sendall(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
            peer.close()

    thread = threading.Thread(target=serve)
    thread.start()
    try:

        async def main(pd, rt):
            # The test would not outlast this deadline.
            with pytest.raises(ConnectionFailed, match="HTTP/1"):
                await pd.connect(rt.now() + 3600)
            assert len(peers) == 1

        with_pd([f"127.0.0.1:{listener.getsockname()[1]}"], main, connect=False)
    finally:
        # Linux needs this to end the `accept`. Other systems refuse it, and end it at the close.
        with contextlib.suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        thread.join()


# --- the cluster's id -------------------------------------------------------------------------------------------------


def test_endpoints_of_two_clusters(fakes, with_pd) -> None:
    one, other = fakes.cluster(), fakes.cluster(cluster_id=8)

    async def main(pd, rt):
        with pytest.raises(ConfigError, match="different clusters"):
            await pd.connect(rt.now() + 5)

    with_pd(one.endpoints + other.endpoints, main, connect=False)


def test_the_wrong_cluster(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        with pytest.raises(ConfigError, match="belongs to cluster 7"):
            await pd.connect(rt.now() + 5)

    with_pd(cluster.endpoints, main, connect=False, cluster_id=9)


def test_a_new_cluster_at_the_same_address(fakes, with_pd) -> None:
    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        cluster.cluster_id = 99
        with pytest.raises(ConfigError, match="cluster"):
            await pd.get_region(b"k", rt.now() + 5)

    with_pd(cluster.endpoints, main)


def test_a_response_of_another_cluster_is_not_used(fakes, with_pd) -> None:
    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        cluster.answer_cluster_id = 99
        with pytest.raises(ConfigError, match="99"):
            await pd.get_region(b"k", rt.now() + 5)

    with_pd(cluster.endpoints, main)


@in_virtual_time
def test_not_bootstrapped_is_waited_for(fakes, with_pd) -> None:
    cluster = fakes.cluster()
    cluster.bootstrapped = False

    async def main(pd, rt):
        with pytest.raises(RegionUnavailable, match="not bootstrapped"):
            await pd.get_region(b"k", rt.now() + 0.3)
        assert cluster.count("GetRegion") > 1

    with_pd(cluster.endpoints, main)


def test_a_single_member_is_reached_at_the_address_that_responded(fakes, with_pd) -> None:
    """Behind a port forward, the advertised address cannot be reached."""
    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"")]
    cluster.announce = lambda member: "http://pd-0.pd.svc:2379"

    async def main(pd, rt):
        assert (await pd.get_region(b"k", rt.now() + 5)).id == 1

    with_pd(cluster.endpoints, main)


def test_an_advertised_address_that_does_not_respond_is_skipped(fakes, with_pd) -> None:
    cluster = fakes.cluster(3)
    cluster.leader = 1
    dead = f"http://127.0.0.1:{free_port()}"
    cluster.announce = lambda member: dead if member.index == 2 else f"http://{member.address}"

    async def main(pd, rt):
        assert pd.endpoints[0] == cluster.members[1].address
        cluster.leader = 0
        assert await pd.get_region(b"k", rt.now() + 5) is None

    with_pd([cluster.endpoints[0]], main)


def test_identical_lookups_are_one_request(fakes, with_pd) -> None:
    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        found = await rt.gather(*(pd.get_region(b"k", rt.now() + 5) for _ in range(20)))
        assert {region.id for region in found} == {1}
        assert cluster.count("GetRegion") == 1

    with_pd(cluster.endpoints, main)


def test_identical_lookups_across_threads(fakes) -> None:
    import threading

    from pytikv.client.connections.pool import ConnectionPool
    from pytikv.client.pd.client import PdClient
    from pytikv.rt.caller import CallerRuntime

    cluster = fakes.cluster()
    cluster.regions = [fakes.region(1, b"", b"")]
    rt = CallerRuntime()
    pool = ConnectionPool(rt, PoolSettings())
    pd = PdClient(rt, pool, cluster.endpoints)
    rt.run(pd.connect(rt.now() + 5))
    cluster.before_answer = lambda member, method: until(lambda: found or pd.loads.waiting == 8)
    found = []

    def look() -> None:
        found.append(rt.run(pd.get_region(b"k", rt.now() + 30)).id)

    threads = [threading.Thread(target=look) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    pd.close()
    rt.run(pool.close())
    rt.close()
    assert found == [1] * 8
    assert cluster.count("GetRegion") < 8


@pytest.mark.parametrize("ask", [lambda pd, end: pd.get_region(b"k", end), lambda pd, end: pd.tso.get(end)])
def test_a_leader_that_hangs_is_replaced_although_callers_cancel_early(fakes, with_pd, ask) -> None:
    """They give up before a search for the leader turns to its second address."""
    cluster = fakes.cluster(3)
    cluster.regions = [fakes.region(1, b"", b"")]

    async def main(pd, rt):
        cluster.members[0].hangs = True
        cluster.leader = 1
        for _ in range(150):
            with contextlib.suppress(TimeoutError):
                return await rt.with_deadline(ask(pd, rt.now() + 30), rt.now() + 0.08)
        return None

    assert with_pd(cluster.endpoints, main)
