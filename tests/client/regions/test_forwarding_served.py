"""Every public call of both twins works while the client cannot reach the store that leads all regions."""

import asyncio
import time

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.cluster.readiness import has_gap
from tests.support.every_call import CALLS, Clients, done, inside, prepare, run_now
from tests.support.recording_sink import recorder
from tests.support.waiting import until

__all__ = ["recorder"]

pytestmark = pytest.mark.long(on_tikv=True)

TWINS = {
    "blocking": (pytikv.RawClient, pytikv.TransactionClient, run_now),
    "asyncio": (pytikv.AsyncRawClient, pytikv.AsyncTransactionClient, asyncio.run),
}
OPTIONS = {"forwarding": True, "rpc_timeout": 2.0, "timeout": 60.0}


@pytest.fixture
def cluster(real_binaries):
    config = {"schedule": {"leader-schedule-limit": 0}}
    with LocalCluster(3, api_version=2, binaries=real_binaries, proxies=True, pd_config=config) as cluster:
        yield cluster


def lead_all(cluster):
    """Make the first store the leader of all regions, and return it."""
    store = cluster.stores[0]

    def leads_all():
        regions = cluster.launcher.regions()["regions"]
        others = [region for region in regions if region.get("leader", {}).get("store_id") != store.id]
        for region in others:
            cluster.transfer_leader(region["id"], store)
        return not others and not has_gap(regions)

    # PD may learn of a recent split only while the leaders move.
    until(leads_all, 60)
    return store


async def is_forwarded(kv, recorder):
    recorder.clear()
    await done(kv.get(b"a"))
    return any(step.kind == "forward" for _, step in recorder.steps)


async def use_every_call(cluster, twin, silently, recorder):
    raw, transactional, _ = TWINS[twin]
    url = cluster.url
    async with inside(raw.connect(url, **OPTIONS)) as kv, inside(transactional.connect(url, **OPTIONS)) as db:
        clients = Clients(kv, db)
        await prepare(clients)
        store = lead_all(cluster)
        store.cut_off(silently=silently)
        # The proxy still accepts connections. A swap that was sent into one could not be repeated.
        async with inside(raw.connect(url, **OPTIONS)) as new:
            assert (await done(new.compare_and_swap(b"a", b"1", b"1"))).swapped
        recorder.clear()
        for use in CALLS.values():
            # On a busy machine, the stores elect new leaders by themselves.
            lead_all(cluster)
            await use(clients)
        forwarded = [step for _, step in recorder.steps if step.kind == "forward"]
        assert len(forwarded) > len(CALLS)
        assert store.address in {step.store for step in forwarded}

        cluster.heal()
        end = time.monotonic() + 60
        while await is_forwarded(kv, recorder):
            assert time.monotonic() < end


@pytest.mark.parametrize(("twin", "silently"), [("blocking", True), ("asyncio", False)])
def test_every_call_is_forwarded_until_the_link_returns(cluster, twin, silently, recorder):
    TWINS[twin][2](use_every_call(cluster, twin, silently, recorder))


def test_a_watch_waits_for_the_link_and_misses_nothing(cluster):
    with pytikv.TransactionClient.connect(cluster.url, **OPTIONS) as db:
        store = lead_all(cluster)
        with db.watch(prefix=b"watched") as watch:
            store.cut_off()
            db.run(lambda txn: txn.put(b"watched", b"1"))
            assert not watch.poll(0.5)
            cluster.heal()
            assert watch.poll(60).value == b"1"


async def write_twice_during_a_cut(cluster, twin, recorder):
    async with inside(TWINS[twin][0].connect(cluster.url, retry_lost_writes=True, **OPTIONS)) as kv:
        store = lead_all(cluster)
        await done(kv.put(b"a", b"before"))
        store.cut_off(silently=True)
        await done(kv.put(b"a", b"first"))
        await done(kv.put(b"a", b"second"))
        cluster.heal()
        end = time.monotonic() + 60
        while await is_forwarded(kv, recorder):
            assert time.monotonic() < end
        assert await done(kv.get(b"a")) == b"second"


def test_a_put_that_was_left_in_a_silent_link_does_not_arrive_after_later_puts(cluster, recorder):
    for twin, (_, _, run) in TWINS.items():
        run(write_twice_during_a_cut(cluster, twin, recorder))
