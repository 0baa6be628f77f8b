"""Several copies of `maintain` on a simulated cluster, where a collection waits its 100 s at no cost."""

import datetime
import itertools
import math

import pytest

from pytikv.client.base import client_config
from pytikv.client.txn.gc import pd_gc
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.testing.sim import World
from pytikv.tools.doctor.findings import Finding, Kind, Severity
from pytikv.tools.doctor.scope import Scope
from pytikv.tools.maintain.maintainer import RENEW_S, TTL_S, MaintenancePlan, Pauses, maintain, maintain_once
from pytikv.tools.maintain.status import Status
from pytikv.types import Timestamp
from tests.support.gc_cluster import PD, Cluster

PAST = datetime.datetime(1971, 1, 1, tzinfo=datetime.UTC)


class Copy:
    """A copy of `maintain` in a process of its own."""

    def __init__(self, cluster, name, tables, keyspace="a", life_time_s=600.0):
        self.name, self.rt, self.events = name, cluster.world.process(name), []
        self.status = Status(name, self.events.append)
        scope = Scope(tables={table.name: table for table in tables}, life_time_s=life_time_s)
        self.plan = MaintenancePlan(*client_config(f"tikv://{PD}/{keyspace}", {}), scope, Pauses(20, 20))

    def start(self, how=maintain):
        self.task = self.rt.spawn(how(self.rt, self.plan, self.status), name="maintain")
        return self

    def did(self, name):
        return [event.facts for event in self.events if event.name == name]


@pytest.fixture
def play():
    def run(scenario, seed=1):
        async def ending(cluster):
            await scenario(cluster, lambda *given: copies.append(Copy(cluster, *given)) or copies[-1])
            for copy in copies:
                copy.task.cancel()

        copies = []
        with World(seed) as world:
            world.run(Cluster(world).run(ending), 3600)

    return run


def active(*copies):
    return [copy for copy in copies if copy.status.is_active]


@pytest.mark.long
def test_one_copy_works_and_another_takes_over(play, tables):
    async def scenario(cluster, new):
        db, sleep = await cluster.connect(), cluster.here.sleep
        await tables.logins.put(db, tables.Login(1, PAST))
        copies = [new(name, [tables.logins]).start() for name in "xyz"]
        await sleep(110)
        (first,) = active(*copies)
        assert [copy for copy in copies if copy.did("gc") or copy.did("sweep")] == [first]
        assert first.did("sweep") == [{"table": "login", "deleted": 1}]
        age_s = (
            (await db.current_timestamp()).physical_ms - Timestamp((await db.gc_state()).gc_safe_point).physical_ms
        ) / 1000
        assert 700 < age_s < 720

        # A copy that ends hands over at once, and one that hangs when its turn expires.
        copies.remove(first)
        first.task.cancel()
        await sleep(RENEW_S + 2)
        (second,) = active(*copies)
        copies.remove(second)
        cluster.world.pause(second.name)
        await tables.logins.put(db, tables.Login(2, PAST))
        await sleep(TTL_S - 2 * RENEW_S)
        assert active(*copies) == []
        await sleep(3 * RENEW_S + 2)
        assert copies[0].did("sweep") == [{"table": "login", "deleted": 1}]
        cluster.world.resume(second.name)
        await sleep(1)
        assert active(second, *copies) == copies

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_of_copies_that_cron_starts_at_once_exactly_one_works(play, seed):
    async def scenario(cluster, new):
        copies = [new(name, []).start(maintain_once) for name in "wxyz"]
        await cluster.here.sleep(110)
        assert sorted(len(copy.did("gc")) for copy in copies) == [0, 0, 0, 1]
        assert [(copy.task.done(), copy.status.failures()) for copy in copies] == [(True, {})] * 4
        assert cluster.server.pd.gc_states.barriers(0) == []

    play(scenario, seed)


def test_copies_with_other_tables_or_keyspaces_all_work(play, tables):
    async def scenario(cluster, new):
        copies = [new("x", [tables.logins]), new("y", []), new("z", [tables.logins], "b")]
        for copy in copies:
            copy.start()
        await cluster.here.sleep(3)
        assert active(*copies) == copies

    play(scenario)


@pytest.mark.long
def test_a_copy_that_is_cut_off_stops_before_another_begins(play):
    async def scenario(cluster, new):
        first = new("x", []).start()
        await cluster.here.sleep(1)
        second = new("y", []).start()
        cluster.world.network.partition(["x"], ["pd"])
        turns = []
        for _ in range(2 * TTL_S):
            await cluster.here.sleep(1)
            turns.append(active(first, second))
        assert [turn for turn, _ in itertools.groupby(turns)] == [[first], [], [second]]

    play(scenario)


@pytest.mark.long
def test_two_copies_do_not_go_on_working_after_the_barrier_was_deleted(play):
    async def scenario(cluster, new):
        db, copies = await cluster.connect(), [new(name, []).start() for name in "xy"]
        while len(active(*copies)) < 2:
            await cluster.here.sleep(0.05)
            for barrier in cluster.server.pd.gc_states.barriers(0):
                await db.delete_gc_barrier(StoredName(barrier.service_id))
        await cluster.here.sleep(TTL_S + 2 * RENEW_S)
        assert len(active(*copies)) == 1

    play(scenario)


@pytest.mark.long
def test_outages_are_survived_and_end_no_finding(play, tables):
    async def scenario(cluster, new):
        db, network, sleep = await cluster.connect(), cluster.world.network, cluster.here.sleep
        await db.set_gc_barrier("report", 1, ttl=86_400)
        network.refuse(["x"], ["pd"])
        copy = new("x", [tables.logins]).start()
        await sleep(40)
        assert list(copy.status.failures()) == ["connect"]

        network.heal()
        await sleep(40)
        assert [one["kind"] for one in copy.did("finding")] == ["gc_barrier"]
        network.partition(["x"], ["pd"])
        await sleep(120)
        assert {"turn", "check gc"} <= copy.status.failures().keys()
        assert (len(copy.status.all_findings()), copy.did("cure")) == (1, [])

        network.heal()
        await tables.logins.put(db, tables.Login(1, PAST))
        await sleep(90)
        assert (copy.status.failures(), copy.status.swept_rows) == ({}, {"login": 1})

    play(scenario)


@pytest.mark.long
def test_garbage_collection_is_left_to_tidb(play, tables, monkeypatch):
    """Our PD's etcd has only the key of the safe point, so that stands for TiDB's key."""
    monkeypatch.setattr(pd_gc, "_TIDB_SCHEMA", pd_gc._SAFE_POINT)

    async def scenario(cluster, new):
        await tables.logins.put(await cluster.connect(), tables.Login(1, PAST))
        cluster.server.pd.advance_txn_safe_point(5)
        copy = new("x", [tables.logins]).start()
        await cluster.here.sleep(110)
        states = cluster.server.pd.gc_states
        assert (states.txn_safe_point, states.gc_safe_point) == (5, 0)
        assert copy.did("skip") == [{"task": "gc", "reason": "TiDB collects the garbage of this cluster"}]
        assert copy.status.swept_rows == {"login": 1}

    play(scenario)


WEEK_S = 7 * 86_400


async def life_time_barriers(db):
    return [one for one in await db._backend.gc_barriers(math.inf) if one.name.startswith("pytikv-life-time")]


async def age_s(db, ts):
    return ((await db.current_timestamp()).physical_ms - Timestamp(ts).physical_ms) / 1000


@pytest.mark.long
@pytest.mark.parametrize("how", [maintain, maintain_once])
def test_a_longer_life_time_holds_against_other_keyspaces_also_between_two_runs(play, how):
    async def scenario(cluster, new):
        db, sleep = await cluster.connect(), cluster.here.sleep
        bank = new("x", [], "a", WEEK_S).start(how)
        await sleep(110)
        assert [one["blocker"] for one in bank.did("gc")] == [""]
        bank.task.cancel()
        blog = new("y", [], "b").start()
        await sleep(130)
        assert await age_s(db, (await db.gc_state()).txn_safe_point) > WEEK_S
        assert "pytikv-life-time-604800s" in blog.did("gc")[0]["blocker"]
        assert blog.did("finding") == []

        (left,) = await life_time_barriers(db)
        assert 86_000 < left.ttl_s < 86_400
        new("z", [], "a", WEEK_S).start(how)
        await sleep(2)
        (moved,) = await life_time_barriers(db)
        assert WEEK_S <= await age_s(db, moved.ts) < WEEK_S + 3

    play(scenario)


def test_a_longer_life_time_begins_at_the_safe_point(play):
    async def scenario(cluster, new):
        db = await cluster.connect()
        await db.gc(timeout=5)
        copies = [new("x", [], "a", WEEK_S).start(), new("y", [], "b").start()]
        await cluster.here.sleep(2)
        assert [one.ts for one in await life_time_barriers(db)] == [(await db.gc_state()).txn_safe_point]
        assert [copy.status.failures() for copy in copies] == [{}, {}]

    play(scenario)


def test_a_longer_life_time_sets_no_barrier_beside_tidb(play, monkeypatch):
    async def has_tidb(*_):
        return True

    async def scenario(cluster, new):
        copy = new("x", [], "a", WEEK_S).start()
        await cluster.here.sleep(2)
        assert (len(copy.did("skip")), await life_time_barriers(await cluster.connect())) == (1, [])

    monkeypatch.setattr(pd_gc, "has_tidb", has_tidb)
    play(scenario)


def test_findings_reach_the_log_without_keys():
    events, text = [], f"a restore from {b'user/ada@example.org/'!r}"
    status = Status("shop", events.append)
    status.note_findings("restores", [Finding(Severity.WARNING, text, (text,), text, Kind.RESTORE_STALLED, "backups")])
    status.note_findings("restores", [])
    assert len(events) == 2
    assert "ada@" not in repr(events)
