"""A client that found no store while it connected sends no request before a store has confirmed its API version.

Stores with API v2 accept requests of API v1 for keys that begin with `m` or `t`, which they take for TiDB's.
"""

import asyncio
import contextlib
import urllib.parse

import pytest

import pytikv
from pytikv.backup import backup
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.regions.store_config import StoreConfigs
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.testing.sim import World
from pytikv.testing.sim_network import Link
from tests.simulation.fleet import URL, Fleet, store_name
from tests.support.every_call import CALLS, Clients, done, inside, run_now

OUTAGE = (pytikv.ConnectionFailed, pytikv.DeadlineExceeded, pytikv.RegionUnavailable)
ADVICE = r"no store responded while the client connected.*API v2.*connect again.*api_version=2"


@contextlib.contextmanager
def no_store_responds():
    async def unknown(*_):
        raise pytikv.ConnectionFailed("no store has reported its API version")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StoreConfigs, "ask_stores", unknown)
        yield


def test_a_write_is_not_acknowledged_outside_the_keyspace(new_place, caplog):
    cluster = urllib.parse.urlsplit(new_place("served v2").url)._replace(path="")
    with no_store_responds():
        db = pytikv.TransactionClient.connect(cluster.geturl())
    assert "the client assumes API v1, because no store has reported its API version" in caplog.text
    with db:
        with pytest.raises(pytikv.ConfigError, match=ADVICE) as raised:
            db.run(lambda txn: txn.put(b"token", b"v"))
        assert raised.value.outcome is pytikv.Outcome.NOT_APPLIED
        with pytest.raises(pytikv.ConfigError, match=ADVICE):
            db.snapshot().get(b"mail")


@pytest.mark.parametrize("client", [pytikv.RawClient, pytikv.TransactionClient])
@pytest.mark.parametrize(("mode", "options"), [("2", {}), ("1", {"api_version": 2})])
def test_gc_neither_reports_nor_moves_a_safe_point_with_the_wrong_version(serving, mode, options, client):
    with serving(mode) as server:
        with no_store_responds():
            wrong = client.connect(server.url, **options)
        with wrong, pytest.raises(pytikv.ConfigError, match=f"the stores have API v{mode}"):
            wrong.gc(0, timeout=30)
        with pytikv.TransactionClient.connect(server.url) as db:
            assert db.gc_state().txn_safe_point == 0


@pytest.mark.long
def test_a_backup_does_not_take_the_assumed_version_for_that_of_the_stores(serving, tmp_path):
    with serving("2") as server, no_store_responds(), pytest.raises(OUTAGE):
        backup(f"{server.url}?timeout=0.5", tmp_path / "saved")
    assert not (tmp_path / "saved").exists()


async def watch(clients):
    async with inside(clients.db.watch(b"t")) as changes:
        await done(changes.poll(30))


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "asyncio"])
@pytest.mark.parametrize(("mode", "options"), [("2", {}), ("1", {"api_version": 2})])
def test_no_call_sends_a_request_with_the_wrong_version(serving, mode, options, is_async):
    sent = set()
    destroy = {"unsafe_destroy_range": lambda clients: done(clients.db.unsafe_destroy_range(b"t", b"y"))}

    async def note(rpc, proceed):
        sent.add(rpc.name)
        return await proceed(rpc)

    async def main(url, raw, transactional):
        with no_store_responds():
            kv = await done(raw.connect(url, interceptors=note, **options))
            db = await done(transactional.connect(url, interceptors=note, **options))
        async with inside(kv), inside(db):
            for use in (CALLS | destroy).values():
                with contextlib.suppress(pytikv.TikvError):
                    await use(Clients(kv, db))
            with pytest.raises(pytikv.TikvError, match="the stores have API v1" if options else "needs API v2"):
                await watch(Clients(kv, db))

    with serving(mode) as server:
        if is_async:
            asyncio.run(main(server.url, pytikv.AsyncRawClient, pytikv.AsyncTransactionClient))
        else:
            run_now(main(server.url, pytikv.RawClient, pytikv.TransactionClient))
    assert not sent


def with_all_stores_down(world, mode, is_silent):
    """Return the client's runtime, and a coroutine function that brings the stores back after three seconds."""
    fleet = Fleet(world, api_version=mode)
    fleet.start()
    for number in fleet.numbers:
        fleet.crash(number, silent=is_silent)
    rt = world.process("main")

    async def revive():
        await rt.sleep(3)
        fleet.heal()

    return rt, revive


@pytest.mark.parametrize("is_silent", [False, True], ids=["refusing", "silent"])
@pytest.mark.parametrize(("mode", "options"), [("1", {}), ("2", {"api_version": 2})])
def test_a_client_with_the_right_version_works_once_the_stores_are_back(mode, options, is_silent):
    with World(1) as world:
        rt, revive = with_all_stores_down(world, mode, is_silent)

        async def main():
            async with await AsyncTransactionClient._open(rt, URL, options) as db:
                began = rt.now()
                assert await db.region_ranges()
                with pytest.raises(OUTAGE):
                    await db.with_options(timeout=8).snapshot().get(b"k")
                assert rt.now() - began < 8.1
                await rt.gather(revive(), db.run(lambda txn: txn.put(b"k", b"v")))
                assert await db.snapshot().get(b"k") == b"v"
                assert db._backend._cluster.pool is db._backend._cluster.connections

        world.run(main())


@pytest.mark.parametrize("is_silent", [False, True], ids=["refusing", "silent"])
def test_gc_waits_for_a_store_that_confirms_the_version(is_silent):
    with World(1) as world:
        rt, revive = with_all_stores_down(world, "1", is_silent)

        async def main():
            async with await AsyncRawClient._open(rt, URL, {}) as kv:
                began = rt.now()
                with pytest.raises(OUTAGE, match="no store has reported its API version"):
                    await kv.gc(timeout=8)
                assert rt.now() - began < 8.1
                _, report = await rt.gather(revive(), kv.gc())
                assert "API v1" in report.blocker

        world.run(main())


@pytest.mark.parametrize("is_silent", [False, True], ids=["refusing", "silent"])
@pytest.mark.parametrize("busy", [1, 2, 3])
def test_one_busy_store_is_enough_to_learn_the_version(busy, is_silent):
    with World(1) as world:
        fleet = Fleet(world, api_version="2")
        fleet.start()
        for number in set(fleet.numbers) - {busy}:
            fleet.crash(number, silent=is_silent)
        rt = world.process("main")
        world.network.set_link(Link(0.5, 0.5), "main", store_name(busy))

        async def main():
            async with await AsyncRawClient._open(rt, URL, {}) as kv:
                assert kv.config.api_version == 2

        world.run(main())
