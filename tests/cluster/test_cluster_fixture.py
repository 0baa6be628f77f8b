"""The pytest fixture runs a cluster of pytikv's own servers, which can simulate faults."""

import asyncio

import pytest

import pytikv
from pytikv.cluster import ClusterError
from pytikv.cluster.running import perform
from pytikv.testing import pytest_plugin
from pytikv.tools.demo import outage

pytestmark = pytest.mark.process

# Only these tests use the cluster, and its idle servers would take CPU time until the end of the session.
_session_cluster = pytest.fixture(pytest_plugin._session_cluster.__wrapped__, scope="module")


@pytest.mark.long
@pytest.mark.own_server("a fault that only our stores can simulate")
def test_writes_go_on_while_a_leader_is_cut_off(tikv_cluster):
    with pytikv.RawClient.connect(tikv_cluster.url, retry_lost_writes=True) as client:
        client.put(b"cut", b"1")
        leader = tikv_cluster.leader()
        leader.isolate()
        client.put(b"cut", b"2")
        assert client.get(b"cut") == b"2"
        tikv_cluster.heal()
        assert client.get(b"cut") == b"2"


@pytest.mark.long
@pytest.mark.own_server("a fault that only our stores can simulate")
def test_the_next_test_finds_all_servers_running(tikv_cluster):
    assert perform(tikv_cluster, {"command": "kill", "server": "1"}) == "store-1 is killed"
    slow = {"command": "slow", "server": "2", "latency": 0.01}
    assert perform(tikv_cluster, slow) == "store-2 sends with a delay of 10 ms"


@pytest.mark.long
@pytest.mark.own_server("a fault that only our stores can simulate")
def test_stores_learn_their_faults_when_they_run_again(tikv_cluster):
    def simulated(store):
        return tikv_cluster.launcher.pages.ask(store.status_address, "/fault")[1]

    one, other, third = tikv_cluster.stores
    ids = tikv_cluster.launcher.ids
    one.pause()
    one.fill_disk()
    # Faults do not need PD.
    tikv_cluster.pd.kill()
    other.isolate()
    one.resume()
    assert simulated(one) == {"isolate": [ids[other.name]], "latency_ms": 0, "disk_full": True}
    with pytest.raises(ClusterError, match="needs a running PD, but pd is killed"):
        third.restart()
    assert third.state == "running"
    tikv_cluster.pd.restart()
    # The restart does not wait for the store to catch up, because the store is still isolated.
    other.restart()
    assert simulated(other)["isolate"] == sorted((ids[one.name], ids[third.name]))
    third.restart(wait=False)
    tikv_cluster.heal()
    assert [simulated(store) for store in (one, other, third)] == [
        {"isolate": [], "latency_ms": 0, "disk_full": False}
    ] * 3


@pytest.mark.long
def test_all_stores_are_killed_and_restarted_one_after_the_other(tikv_cluster):
    first = tikv_cluster.leader()
    first.kill()
    second = tikv_cluster.leader()
    assert second.name != first.name
    second.kill()
    with pytest.raises(ClusterError, match="most of its stores cannot be reached"):
        tikv_cluster.leader()
    tikv_cluster.server(next(store.name for store in tikv_cluster.stores if store.state == "running")).kill()
    for store in tikv_cluster.stores:
        store.restart()
    with pytikv.RawClient.connect(tikv_cluster.url) as client:
        client.put(b"restarted", b"1")


@pytest.mark.long(on_tikv=True)
def test_from_asyncio(async_tikv_cluster):
    assert [store.state for store in async_tikv_cluster.stores] == ["running"] * 3
    assert len({store.id for store in async_tikv_cluster.stores}) == 3
    assert all(store.pid for store in async_tikv_cluster.stores)

    async def body():
        async with await pytikv.AsyncRawClient.connect(async_tikv_cluster.url) as client:
            await (await async_tikv_cluster.leader()).kill()
            await client.put(b"async", b"1")
            await async_tikv_cluster.heal()
            assert await client.get(b"async") == b"1"

    asyncio.run(body())


@pytest.mark.long(on_tikv=True)
def test_seats_are_sold_through_an_outage(tikv_cluster, monkeypatch):
    for name, seconds in (("_KILL_S", 0.5), ("_RESTART_S", 2.5), ("_END_S", 4.0)):
        monkeypatch.setattr(outage, name, seconds)
    said = []
    report = outage.sell_through_outage(tikv_cluster, 4, said.append)
    assert report.sale.ok, report.sale.problems
    assert report.sale.sold > 0
    assert [what.split(maxsplit=1)[1] for what in said] == ["is killed", "starts again"]
    slots = outage.slots(report.sale.moments, report.events)
    assert sum(slot.booked for slot in slots) == report.sale.sold
    assert sum(len(slot.events) for slot in slots) == 3


def test_a_store_cannot_be_on_both_sides_of_a_partition(tikv_cluster):
    with pytest.raises(ClusterError, match="store-2 cannot be on both sides"):
        tikv_cluster.partition(tikv_cluster.stores[:2], tikv_cluster.stores[1:])
    assert not tikv_cluster.launcher.has_faults


def test_stores_are_found_by_their_ids(tikv_cluster):
    for store in tikv_cluster.stores:
        assert tikv_cluster.server(f"id:{store.id}").name == store.name
        assert tikv_cluster.server(str(store.id)).name == (store.name if store.id > 3 else f"store-{store.id}")
    with pytest.raises(ClusterError, match=r"there is no 'id:999'; the servers are pd, store-1 \(id \d+\)"):
        tikv_cluster.server("id:999")


@pytest.mark.core
def test_the_leader_of_a_new_region_is_found_and_can_be_kept_or_moved(tikv_cluster, monkeypatch):
    launcher = tikv_cluster.launcher
    pd, late = launcher.pd, [launcher.pd("regions")] * 3
    (region_id,) = tikv_cluster.split([b"new region"])
    with monkeypatch.context() as patch:
        patch.setattr(launcher, "pd", lambda path: late.pop() if late else pd(path))
        leader = tikv_cluster.leader(region_id)
    tikv_cluster.transfer_leader(region_id, leader)
    other = next(store for store in tikv_cluster.stores if store.name != leader.name)
    tikv_cluster.transfer_leader(region_id, other)
    monkeypatch.setattr("pytikv.cluster.launcher._REPORT_S", 0.0)
    with pytest.raises(ClusterError, match="there is no region 99999"):
        tikv_cluster.leader(99999)


def test_a_region_is_waited_for_while_pd_has_a_gap(tikv_cluster, monkeypatch):
    launcher = tikv_cluster.launcher
    region_id = tikv_cluster.split([b"gap 1", b"gap 2"])[-1]
    launcher.region(region_id)
    others = [region for region in launcher.pd("regions")["regions"] if region["id"] != region_id]
    pd, late = launcher.pd, [{"regions": others}] * 3
    monkeypatch.setattr("pytikv.cluster.launcher._REPORT_S", 0.0)
    monkeypatch.setattr(launcher, "pd", lambda path: late.pop() if late else pd(path))
    assert launcher.region(region_id)["id"] == region_id


@pytest.mark.parametrize("refusal", [None, "unhealthy"], ids=["dropped", "refused"])
def test_a_transfer_is_ordered_again_until_the_store_leads(tikv_cluster, monkeypatch, refusal):
    launcher = tikv_cluster.launcher
    region_id = launcher.region(None)["id"]
    pd, orders = launcher.pd, []

    def lose_the_first_order(path, *args):
        if path == "operators":
            orders.append(args)
        if path != "operators" or len(orders) > 1:
            return pd(path, *args)
        if refusal:
            raise ClusterError(refusal)
        return None

    monkeypatch.setattr(launcher, "pd", lose_the_first_order)
    # On a busy machine, an election may make the store the leader without any order.
    for _ in range(5):
        orders.clear()
        leader = tikv_cluster.leader()
        tikv_cluster.transfer_leader(region_id, next(one for one in tikv_cluster.stores if one.name != leader.name))
        if len(orders) > 1:
            break
    assert len(orders) > 1


@pytest.mark.own_server("a fault that only our stores can simulate")
def test_a_transfer_to_an_isolated_store_is_refused_at_once(tikv_cluster, monkeypatch):
    region_id = tikv_cluster.launcher.region(None)["id"]
    leader = tikv_cluster.leader()
    other = next(store for store in tikv_cluster.stores if store.name != leader.name)
    other.isolate()
    with monkeypatch.context() as patch:
        patch.setattr("pytikv.cluster.launcher.Launcher.wait", lambda _, missing: missing())
        with pytest.raises(ClusterError, match=f"store {other.id} cannot lead region {region_id}"):
            tikv_cluster.launcher.transfer_leaders([region_id], other.id)
