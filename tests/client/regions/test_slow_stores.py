"""Reads leave a slow store and come back, in virtual time."""

import math

import pytest
from prometheus_client import CollectorRegistry

from pytikv import metrics
from pytikv.client.regions.slowness import Pace, blames_follower, judge, needs_copy
from pytikv.testing.sim import Link
from tests.simulation.capacity import Capacity
from tests.simulation.fleet import store_name
from tests.support.cases import in_turn
from tests.support.recording_sink import recorder
from tests.support.scenes import RTT_S, play

__all__ = ["play", "recorder"]


def pace(*times, now=0.0):
    made = Pace()
    for took_s in times:
        made.add(took_s, now)
    return made


@pytest.mark.parametrize(
    ("own", "other", "is_slow"),
    [
        ([0.2] * 3, 0.001, True),
        ([0.001, 0.001, math.inf, math.inf, math.inf], 0.001, True),
        ([0.2] * 2, 0.001, False),
        ([0.001, 0.2, 0.001, 0.2, 0.001], 0.001, False),
        ([0.009] * 5, 0.0001, False),
        ([0.2] * 5, 0.1, False),
        ([math.inf] * 5, math.inf, False),
    ],
    ids=["slow", "late", "too few", "outliers", "not noticeable", "all are slow", "all are late"],
)
def test_a_store_is_slow_only_beside_a_much_faster_replica(own, other, is_slow):
    paces = [pace(*own), pace(*[other] * 5)]
    judge(paces, paces[0], 1.0)
    assert [one.is_slow for one in paces] == [is_slow, False]


def test_old_times_of_other_replicas_prove_nothing():
    own, other = pace(0.2, 0.2, 0.2, now=60.0), pace(0.001)
    judge([own, other], own, 60.0)
    assert not own.is_slow
    assert needs_copy(other, 60.0)


def test_a_stall_of_the_others_does_not_bring_reads_back():
    own, other = pace(0.2, 0.2, 0.2), pace(0.001)
    judge([own, other], own, 0.0)
    for _ in range(5):
        other.add(0.1, 1.0)
        judge([own, other], other, 1.0)
    assert own.is_avoided(1.0)
    assert not own.is_avoided(20.0)


def test_a_follower_is_not_blamed_for_the_wait_for_its_leader():
    slow, fast = pace(0.2, 0.2, 0.2), pace(0.001)
    assert [blames_follower(took_s, slow) for took_s in (0.001, 0.02, 0.2, 1.0)] == [True, True, False, True]
    assert blames_follower(0.2, fast)


async def read_for(scene, seconds, read, pause_s=0.05):
    """Read again and again, and return the durations."""
    until, durations = scene.now + seconds, []
    while scene.now < until:
        value, took_s = await scene.attempt(read())
        assert not isinstance(value, Exception)
        durations.append(took_s)
        await scene.rt.sleep(pause_s)
    return durations


def arrivals(scene):
    counts = [len(tally.arrivals) for tally in scene.fleet.tallies.values()]
    for tally in scene.fleet.tallies.values():
        tally.arrivals.clear()
    return counts


async def scan(kv):
    return [pair async for pair in kv.scan(b"a", b"b")]


READS = {"get": lambda kv: kv.get(b"a"), "batch": lambda kv: kv.batch_get([b"a", b"b", b"k"]), "scan": scan}


@pytest.mark.parametrize(
    ("read", "options", "is_slow_at_first"),
    [
        *in_turn(["get", *READS], [{"replica_read": "prefer_leader"}], [False, True]),
        ("get", {"replica_read": "mixed"}, False),
        ("get", {"replica_read": "closest", "match_labels": {"zone": "none"}}, True),
        ("get", {"hedge_after_ms": 20}, False),
        ("get", {"replica_read": "prefer_leader", "hedge_after_ms": "p95", "breaker": True, "forwarding": True}, True),
    ],
)
def test_reads_leave_a_slow_leader_and_come_back(play, read, options, is_slow_at_first):
    async def script(scene):
        kv = await scene.connect(**options)
        if not is_slow_at_first:
            await read_for(scene, 0.5, lambda: READS[read](kv))
        scene.fleet.trouble(1).delay_seconds = 0.2
        await read_for(scene, 3.0, lambda: READS[read](kv))
        arrivals(scene)
        assert max(await read_for(scene, 20.0, lambda: READS[read](kv), 0.25)) <= 2 * RTT_S + 1e-6
        # These are the copies.
        assert 15 <= arrivals(scene)[0] <= 40
        scene.fleet.heal()
        await read_for(scene, 2.5, lambda: READS[read](kv))
        arrivals(scene)
        reads = len(await read_for(scene, 2.0, lambda: READS[read](kv)))
        assert arrivals(scene)[0] >= (reads / 6 if options.get("replica_read") == "mixed" else reads)

    play(script)


def test_a_read_that_needs_a_hedge_counts_against_the_leader(play):
    """Three slow reads are enough. A hedged one counts too, although the leader's response is never timed."""

    async def script(scene):
        kv = await scene.connect(hedge_after_ms=20)
        await read_for(scene, 0.5, lambda: READS["get"](kv))
        scene.fleet.trouble(1).delay_seconds = 0.2
        durations = await read_for(scene, 1.0, lambda: READS["get"](kv))
        assert 0.02 < durations[0] < 0.2
        assert max(durations[3:]) <= 2 * RTT_S + 1e-6

    play(script)


@pytest.mark.long
def test_reads_leave_a_loaded_leader(play):
    async def script(scene):
        writer, reader = await scene.connect(), await scene.connect(replica_read="prefer_leader")

        async def write():
            await scene.together(30, lambda: read_for(scene, 3.0, lambda: writer.put(b"b", b"1"), 0.0))

        async def read():
            await read_for(scene, 1.5, lambda: reader.get(b"a"))
            assert max(await read_for(scene, 1.5, lambda: reader.get(b"a"))) < 0.015

        await scene.rt.gather(write(), read())

    play(script, capacity=Capacity(workers=1, service_seconds=0.004))


def test_reads_at_the_leader_stay_there(play):
    async def script(scene):
        kv = await scene.connect()
        scene.fleet.trouble(1).delay_seconds = 0.2
        await read_for(scene, 1.5, lambda: kv.with_options(replica_read="prefer_leader").get(b"a"))
        assert min(await read_for(scene, 1.0, lambda: kv.get(b"a"))) > 0.2

    play(script)


def test_a_healthy_cluster_gets_no_copies_and_a_distant_one_few(play):
    async def script(scene):
        kv = await scene.connect(replica_read="prefer_leader")
        arrivals(scene)
        reads = len(await read_for(scene, 6.0, lambda: kv.get(b"a")))
        assert arrivals(scene) == [reads, 0, 0]
        scene.world.network.set_link(Link(0.03, 0.04))
        reads = len(await read_for(scene, 19.0, lambda: kv.get(b"a")))
        assert arrivals(scene) == [reads, 4, 4]

    play(script)


def test_large_reads_do_not_count(play):
    async def script(scene):
        kv = await scene.connect(replica_read="prefer_leader")
        await kv.put(b"a", bytes(20_000))
        scene.fleet.trouble(1).delay_seconds = 0.05
        await read_for(scene, 1.0, lambda: kv.get(b"a"))
        assert arrivals(scene)[1:] == [0, 0]

    play(script)


def test_an_idle_client_sends_no_copies(play):
    async def script(scene):
        kv = await scene.connect(replica_read="prefer_leader")
        scene.fleet.trouble(1).delay_seconds = 0.2
        await read_for(scene, 2.0, lambda: kv.get(b"a"))
        arrivals(scene)
        await scene.rt.sleep(30.0)
        assert arrivals(scene) == [0, 0, 0]

    play(script)


def test_of_two_slow_stores_reads_choose_the_faster_if_the_third_is_down(play):
    async def script(scene):
        kv = await scene.connect(replica_read="prefer_leader")
        scene.fleet.trouble(1).delay_seconds, scene.fleet.trouble(2).delay_seconds = 0.5, 0.05
        await read_for(scene, 4.0, lambda: kv.get(b"a"))
        scene.fleet.crash(3)
        await kv.get(b"a")
        assert max(await read_for(scene, 2.0, lambda: kv.get(b"a"))) < 0.25

    play(script)


@pytest.mark.parametrize("reason", ["slow", "unreachable"])
def test_a_diverted_read_is_a_step_that_names_the_avoided_store(play, recorder, reason):
    async def script(scene):
        kv = await scene.connect(replica_read="prefer_leader", forwarding=True)
        await kv.get(b"a")
        assert "divert" not in [step.kind for _, step in recorder.steps]
        if reason == "slow":
            scene.fleet.trouble(1).delay_seconds = 0.2
        else:
            scene.world.network.refuse(["client"], [store_name(1)])
        await read_for(scene, 2.0, lambda: kv.get(b"a"))
        first, second = recorder.ended[-1].steps
        assert (first.kind, first.name, first.store) == ("divert", reason, "store-1:20160")
        assert second.store != first.store

    play(script)


def test_metrics_count_diverted_reads_and_forwarded_requests(play):
    registry = CollectorRegistry()

    def count(name):
        samples = [sample for family in registry.collect() for sample in family.samples if sample.name == name]
        return {sample.labels["store"]: sample.value for sample in samples}

    async def script(scene):
        kv = await scene.connect(replica_read="prefer_leader", forwarding=True)
        scene.world.network.refuse(["client"], [store_name(1)])
        await kv.put(b"a", b"1")
        metrics.install(registry)
        try:
            await scene.together(3, lambda: kv.put(b"a", b"1"))
            await scene.together(5, lambda: kv.get(b"a"))
            assert count("tikv_forwarded_requests_total") == {"store-1:20160": 3}
            assert count("tikv_diverted_reads_total") == {"store-1:20160": 5}
        finally:
            metrics.uninstall(registry)

    play(script)
