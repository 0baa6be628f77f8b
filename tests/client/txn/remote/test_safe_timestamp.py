"""`safe_timestamp`: the newest timestamp that every replica can serve."""

import asyncio
from functools import partial

import pytest

import pytikv
from pytikv.client.txn.remote import backend
from pytikv.cluster import LocalCluster
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.services.kv_service import KvService
from pytikv.testing.sim import World
from tests.simulation.fleet import URL, Fleet
from tests.support import served_stores
from tests.support.places import leave_locks, place
from tests.support.waiting import until, until_async

__all__ = ["leave_locks", "place"]

SHARED_CLUSTER = pytest.mark.own_server("the locks that other tests leave in a real cluster stop its safe timestamp")


@pytest.fixture(autouse=True)
def short_pause(monkeypatch):
    monkeypatch.setattr(backend, "_PAUSE_S", 0.02)


@SHARED_CLUSTER
def test_it_passes_a_commit_and_stops_at_a_lock(place, leave_locks):
    with place.connect(timeout=60) as db:
        with db.begin() as txn:
            txn.put(b"a", b"1")
        start_ts = leave_locks(db, [b"b"])
        until(lambda: db.safe_timestamp() >= txn.commit_ts, 60)
        assert db.safe_timestamp() <= start_ts
        snapshot = db.snapshot(db.safe_timestamp(), stale_read=True)
        assert (snapshot.get(b"a"), snapshot.get(b"b")) == (b"1", None)


@SHARED_CLUSTER
def test_closing_an_asyncio_client_ends_the_background_work(place):
    async def main():
        async with await pytikv.AsyncTransactionClient.connect(place.url, timeout=60, **place.options) as db:
            first = await db.with_options(timeout=50).safe_timestamp()
            assert isinstance(first, pytikv.Timestamp)
            assert first <= await db.safe_timestamp() < await db.current_timestamp()
        await until_async(lambda: len(asyncio.all_tasks()) == 1)
        with pytest.raises(pytikv.ClientClosed):
            await db.safe_timestamp()

    asyncio.run(main())


def simulate(test, monkeypatch, reported):
    """Run `test(db, fleet, asked)` with stores that report `reported[id]`. `asked` lists the stores that were asked."""
    asked = []

    def respond(service, data):
        asked.append(service.store.id)
        return kvrpcpb.StoreSafeTSResponse(safe_ts=reported[service.store.id]).SerializeToString()

    monkeypatch.setattr(KvService, "_get_store_safe_ts", respond)
    monkeypatch.setattr(backend, "_PAUSE_S", 1.0)
    with World(1) as world:
        fleet = Fleet(world)
        fleet.start()

        async def main():
            async with await pytikv.AsyncTransactionClient._open(world.process("main"), URL, {}) as db:
                await test(db, fleet, asked)

        world.run(main())


def wait(db, seconds):
    return db._backend.rt.sleep(seconds)


@pytest.mark.parametrize("silent", [False, True])
def test_a_store_that_is_down_is_left_out_and_cannot_take_it_back(monkeypatch, silent):
    reported = {1: 30, 2: 10, 3: 20}

    async def test(db, fleet, asked):
        assert await db.safe_timestamp() == 10
        fleet.crash(2, silent=silent)
        await wait(db, 5)
        assert await db.safe_timestamp() == 20
        fleet.revive(2)
        asked.clear()
        await until_async(lambda: 2 in asked, rt=db._backend.rt)
        await wait(db, 5)
        assert await db.safe_timestamp() == 20

    simulate(test, monkeypatch, reported)


def test_tiflash_tombstones_and_empty_stores_do_not_count(monkeypatch):
    async def test(db, fleet, asked):
        tiflash = fleet._meta(2)
        tiflash.labels.add(key="engine", value="tiflash")
        fleet.pd.put_store(tiflash)
        fleet.pd.put_store(metapb.Store(id=9, address="store-2:9", state=metapb.Tombstone))
        assert await db.safe_timestamp() == 30
        assert sorted(asked) == [1, 3]

    simulate(test, monkeypatch, {1: 30, 2: 10, 3: 0})


def test_it_is_never_below_the_gc_safe_point(monkeypatch):
    async def test(db, fleet, asked):
        point = await db.current_timestamp()
        await db._backend.advance_txn_safe_point(point, db._deadline())
        assert await db.safe_timestamp() == point

    simulate(test, monkeypatch, {1: 30, 2: 10, 3: 20})


@pytest.mark.long
def test_it_stays_fresh_without_pd_and_rests_when_unused(monkeypatch):
    reported = dict.fromkeys((1, 2, 3), 10)

    async def test(db, fleet, asked):
        await wait(db, 100)
        assert not asked
        await db.safe_timestamp()
        fleet.world.crash("pd", silent=True)
        for value in range(11, 40):
            reported.update(dict.fromkeys(reported, value))
            await wait(db, 4)
            began = db._backend.rt.now()
            assert await db.safe_timestamp() == value
            assert db._backend.rt.now() == began
        await wait(db, 70)
        asked.clear()
        await wait(db, 100)
        assert not asked
        reported.update(dict.fromkeys(reported, 50))
        assert await db.safe_timestamp() == 50

    simulate(test, monkeypatch, reported)


@pytest.mark.long
def test_the_error_says_why_there_is_none(monkeypatch):
    async def test(db, fleet, asked):
        with pytest.raises(pytikv.DeadlineExceeded, match=r"resolved-ts\.enable"):
            await db.safe_timestamp()
        for number in fleet.numbers:
            fleet.crash(number)
        with pytest.raises(pytikv.ConnectionFailed, match="store-3:20160"):
            await db.safe_timestamp()

    simulate(test, monkeypatch, dict.fromkeys((1, 2, 3), 0))


async def safe_ts_of(store):
    async with served_stores.calls(store) as call:
        return (await call("GetStoreSafeTS", kvrpcpb.StoreSafeTSRequest(), kvrpcpb.StoreSafeTSResponse)).safe_ts


async def reaches(ts, ask):
    async with asyncio.timeout(20):
        while await ask() < ts:  # noqa: ASYNC110 - the stores give no signal
            await asyncio.sleep(0.02)


@pytest.mark.long
@pytest.mark.own_server("cuts the links of a store")
def test_a_store_that_has_lost_the_others_stops_it_and_still_serves_it(tmp_path):
    async def test(cluster):
        ((leader, _),) = cluster.leaders()
        follower = next(store for store in cluster.stores if store is not leader)
        (peer,) = follower.raft.peers.values()
        async with (
            await pytikv.AsyncTransactionClient.connect(cluster.url) as db,
            served_stores.calls(follower) as call,
        ):
            of_follower, of_leader = partial(safe_ts_of, follower), partial(safe_ts_of, leader)
            async with db.begin() as txn:
                await txn.put(b"a", b"1")
            await reaches(txn.commit_ts, of_follower)
            follower.transport.faults.cut = None
            cut_ts = await db.current_timestamp()
            await reaches(cut_ts, of_leader)
            stopped = await of_follower()
            assert stopped <= cut_ts

            context = kvrpcpb.Context(region_id=peer.region_id, region_epoch=peer.region.region_epoch, peer=peer.meta)
            context.stale_read = True
            request = kvrpcpb.GetRequest(context=context, key=b"a", version=stopped)
            assert (await call("KvGet", request, kvrpcpb.GetResponse)).value == b"1"

            follower.transport.faults.cut = frozenset()
            await reaches(cut_ts, db.safe_timestamp)

    served_stores.run(test, tmp_path)


@pytest.mark.real_server
def test_on_real_stores_it_advances_while_one_is_cut_off(real_binaries, leave_locks):
    config = {"resolved-ts": {"advance-ts-interval": "200ms"}}
    cluster = LocalCluster(3, 2, real_binaries, store_config=config, proxies=True)
    with cluster, pytikv.TransactionClient.connect(cluster.url, forwarding=True) as db:
        db.safe_timestamp()
        cluster.stores[0].cut_off()
        with db.begin() as txn:
            txn.put(b"a", b"1")
        start_ts = leave_locks(db, [b"b"])
        locked_ts = db.current_timestamp()
        until(lambda: db.safe_timestamp() >= start_ts)
        assert db.safe_timestamp() < locked_ts
        snapshot = db.snapshot(db.safe_timestamp(), stale_read=True)
        assert (snapshot.get(b"a"), snapshot.get(b"b")) == (b"1", None)


def test_only_real_timestamps_count():
    assert backend.lowest([0, 1, 7]) == 1
    assert backend.lowest([0, 2**64 - 1]) == 0


def test_it_waits_for_the_first_one_and_then_asks_once_a_second_despite_failures(monkeypatch):
    reported = dict.fromkeys((1, 2, 3), 0)

    async def test(db, fleet, asked):
        rt = db._backend.rt
        began = rt.now()
        rt.call_at(began + 0.5, lambda: reported.update({1: 10}))
        assert await db.safe_timestamp() == await db.safe_timestamp() == 10
        assert rt.now() - began < 1
        asked.clear()
        reported[1] = 0
        await wait(db, 3.5)
        assert asked.count(1) == 3
        assert await db.safe_timestamp() == 10
        await wait(db, 3)
        with pytest.raises(pytikv.DeadlineExceeded, match="no store has"):
            await db.with_options(timeout=0.3).safe_timestamp()

    simulate(test, monkeypatch, reported)
