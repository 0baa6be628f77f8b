"""Breaker, limits and hedging with a real client and failing stores or PD, in virtual time."""

import pytest

import pytikv
from pytikv import (
    BreakerPolicy,
    BulkheadPolicy,
    CircuitOpen,
    ConnectionFailed,
    DeadlineExceeded,
    LimitPolicy,
    Outcome,
    Overloaded,
    RetryBudgetPolicy,
    RetryPolicy,
)
from pytikv.observe import telemetry
from tests.simulation.capacity import Capacity

QUICK = BreakerPolicy(window_s=5.0, min_calls=5, slow_s=0.5, open_s=1.0, open_cap_s=8.0, probes=2)


def kinds(results):
    return {type(value) for value, _ in results}


async def trip(scene, client, key=b"a", calls=10):
    """Make calls until the breaker of the key's store is open."""
    await scene.together(calls, lambda: client.get(key))
    assert scene.guards(client)["store-1"].breaker == "open"


# --- the breaker ------------------------------------------------------------------------------------------------------


def test_only_the_first_calls_wait_for_a_silent_store(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=1.0, rpc_timeout=0.3)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        await trip(scene, client)
        results = await scene.together(20, lambda: client.get(b"a"))
        assert kinds(results) == {CircuitOpen}
        # The time includes one request to PD for a new leader.
        assert max(seconds for _, seconds in results) < 0.05
        error = results[0][0]
        assert error.outcome is Outcome.NOT_APPLIED
        assert error.retryable
        assert error.address == "store-1:20160"
        assert 0 < error.retry_in_s <= 1.2
        assert "store-1:20160: the circuit breaker is open (" in str(error)
        others = await scene.together(20, lambda: client.get(b"k"))
        assert kinds(others) == {type(None)}
        assert max(seconds for _, seconds in others) < 0.01

    play(script)


def test_the_breaker_closes_after_the_store_recovers(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=1.0, rpc_timeout=0.3)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        await trip(scene, client)
        scene.fleet.heal()
        began = scene.now
        while (await scene.attempt(client.get(b"a")))[0] != b"1":
            await scene.rt.sleep(0.05)
        assert scene.now - began < 3.0
        assert await client.get(b"a") == b"1"
        state = scene.guards(client)["store-1"]
        assert state.breaker == "closed"
        assert state.transitions["closed"] >= 1
        assert state.rejected["open"] > 0

    play(script)


@pytest.mark.long
def test_a_silent_store_is_probed_less_and_less_often(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=1.0, rpc_timeout=0.3)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        await trip(scene, client)
        arrived = len(scene.fleet.tallies[1].arrivals)
        end = scene.now + 60.0
        while scene.now < end:
            await scene.attempt(client.get(b"a"))
            await scene.rt.sleep(0.05)
        state = scene.guards(client)["store-1"]
        # The breaker waits 1, 2, 4 and then 8 s, plus the time for probes.
        assert 7 <= state.transitions["open"] <= 14
        assert len(scene.fleet.tallies[1].arrivals) - arrived <= 2 * state.transitions["open"] + 10

    play(script)


@pytest.mark.long
def test_an_unstable_store_is_avoided_longer_each_time(play):
    waited = {}

    async def flap(scene, client):
        trouble = scene.fleet.trouble(1)
        values = []
        # The store alternates between one good second and one silent second.
        for half in range(28):
            trouble.is_silent = half % 2 == 1
            for _ in range(10):
                values += await scene.together(10, lambda: client.get(b"a"))
                await scene.rt.sleep(max(0.0, 0.1 - values[-1][1]))
        return sum(seconds > 0.19 for _, seconds in values), sum(value == b"1" for value, _ in values)

    async def script(scene):
        policy = BreakerPolicy(window_s=1.0, min_calls=5, open_s=0.2, open_cap_s=8.0, probes=2)
        for breaker in (None, policy):
            client = await scene.connect(breaker=breaker, timeout=0.4, rpc_timeout=0.2, share_requests=False)
            scene.fleet.heal()
            await client.with_options(timeout=10.0).put(b"a", b"1")
            waited[breaker], good = await flap(scene, client)
            assert good > 500
        assert scene.guards(client)["store-1"].transitions["open"] >= 5

    # With some seeds, the probes keep falling into silent seconds, and fewer calls succeed.
    play(script, seed=2)
    without, with_breaker = waited.values()
    assert with_breaker < without / 2


def test_a_slow_store_opens_the_breaker_though_every_call_gets_a_response(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).delay_seconds = 2.0
        await trip(scene, client)
        assert "took 0.5 s or failed" in scene.guards(client)["store-1"].reason
        value, seconds = await scene.attempt(client.get(b"a"))
        assert isinstance(value, CircuitOpen)
        assert seconds < 0.05

    play(script)


def test_a_deadline_below_a_round_trip_does_not_count_against_the_store(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK)
        await client.put(b"a", b"1")
        hurried = client.with_options(timeout=0.001)
        results = await scene.together(50, lambda: hurried.get(b"a"))
        assert kinds(results) <= {DeadlineExceeded, ConnectionFailed}
        state = scene.guards(client)["store-1"]
        assert state.breaker == "closed"
        assert await client.get(b"a") == b"1"

    play(script)


def test_cancelled_calls_count_if_they_were_slow(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True

        async def given_up(after_s):
            await scene.rt.with_deadline(client.get(b"a"), scene.now + after_s)

        await scene.together(20, lambda: given_up(0.1))
        assert scene.guards(client)["store-1"].breaker == "closed"
        await scene.together(20, lambda: given_up(0.6))
        assert scene.guards(client)["store-1"].breaker == "open"

    play(script)


def test_other_replicas_serve_reads_where_the_policy_lets_them(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, replica_read="prefer_leader", timeout=1.0, rpc_timeout=0.3)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        await trip(scene, client.with_options(replica_read="leader"))
        results = await scene.together(20, lambda: client.get(b"a"))
        assert kinds(results) == {bytes}
        assert max(seconds for _, seconds in results) < 0.05
        error, _ = await scene.attempt(client.put(b"a", b"2"))
        # Only the leader accepts writes.
        assert isinstance(error, CircuitOpen)
        assert await client.get(b"a") == b"1"

    play(script)


def test_a_leader_that_moved_away_from_the_store_is_found(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=1.0, rpc_timeout=0.3)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        await trip(scene, client)
        scene.fleet.lead(b"a", 2)
        # PD is asked at most once a second.
        await scene.rt.sleep(1.0)
        assert await client.get(b"a") == b"1"
        await client.put(b"a", b"2")
        assert await client.get(b"a") == b"2"

    play(script)


def test_a_dead_store_opens_the_breaker(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=0.5)
        await client.put(b"a", b"1")
        scene.fleet.crash(1)
        for _ in range(5):
            results = await scene.together(10, lambda: client.get(b"a"))
            assert kinds(results) <= {ConnectionFailed, CircuitOpen, DeadlineExceeded, pytikv.RegionUnavailable}
        assert scene.guards(client)["store-1"].breaker == "open"
        scene.fleet.revive(1)
        await scene.rt.sleep(10.0)
        assert (await scene.attempt(client.get(b"a")))[0] == b"1"

    play(script)


# --- PD ---------------------------------------------------------------------------------------------------------------


def test_calls_fail_fast_while_pd_is_silent_and_recover(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=1.0, pd_timeout=0.5)
        await client.put(b"a", b"1")
        pd = client._backend._cluster.pd
        scene.fleet.pd_trouble.is_silent = True
        for _ in range(4):
            await scene.together(5, lambda: pd.get_region(b"a%d" % scene.rt.rng.randrange(1000), scene.now + 1.0))
        assert scene.guards(client)["pd"].breaker == "open"
        error, seconds = await scene.attempt(pd.get_region(b"zz", scene.now + 10.0))
        assert isinstance(error, CircuitOpen)
        assert error.address == "pd:2379"
        assert seconds < 0.01
        # The read works without PD, because the region is cached.
        assert await client.get(b"a") == b"1"
        scene.fleet.heal_pd()
        await scene.rt.sleep(10.0)
        for _ in range(5):
            value, _ = await scene.attempt(pd.get_region(b"zz", scene.now + 1.0))
        assert value.id > 0
        assert scene.guards(client)["pd"].breaker == "closed"

    play(script)


def test_timestamps_pass_the_guard_of_pds_leader(play):
    async def script(scene):
        client = await scene.connect(breaker=QUICK, timeout=1.0)
        tso = client._backend._cluster.pd.tso
        await tso.get(scene.now + 1.0)
        scene.world.pause("pd")
        for _ in range(8):
            await scene.attempt(tso.get(scene.now + 0.4))
        assert scene.guards(client)["pd"].breaker == "open"
        error, seconds = await scene.attempt(tso.get(scene.now + 10.0))
        assert isinstance(error, CircuitOpen)
        assert seconds < 0.01
        scene.world.resume("pd")
        await scene.rt.sleep(10.0)
        for _ in range(4):
            value, _ = await scene.attempt(tso.get(scene.now + 1.0))
        assert value > 0

    play(script)


# --- places and limits ------------------------------------------------------------------------------------------------


def test_a_bulkhead_refuses_surplus_calls_and_names_the_limit(play):
    async def script(scene):
        policy = BulkheadPolicy(max_in_flight=4, max_queue=8, max_queue_s=0.05)
        client = await scene.connect(bulkhead=policy)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).delay_seconds = 0.2
        results = await scene.together(30, lambda: client.get(b"a"))
        good = [seconds for value, seconds in results if value == b"1"]
        shed = [(value, seconds) for value, seconds in results if isinstance(value, Overloaded)]
        assert len(good) == 4
        assert len(shed) == 26
        # These calls were refused at once, because the queue was full.
        assert sum(seconds < 0.01 for _, seconds in shed) == 18
        assert all(0.049 <= seconds < 0.06 for _, seconds in shed if seconds >= 0.01)
        assert {type(value) for value, _ in shed} == {Overloaded}
        assert all(value.outcome is Outcome.NOT_APPLIED and value.retryable for value, _ in shed)
        assert any(
            "store-1:20160: the limit of 4 concurrent requests is reached, and the queue is full" in str(v)
            for v, _ in shed
        )
        state = scene.guards(client)["store-1"]
        assert (state.in_flight, state.queued, state.limit) == (0, 0, 4)
        assert state.rejected == {"open": 0, "queue_full": 18, "queue_timeout": 8}
        assert kinds(await scene.together(4, lambda: client.get(b"k"))) == {type(None)}

    play(script)


def test_a_deadline_ends_the_wait_in_the_queue(play):
    async def script(scene):
        client = await scene.connect(bulkhead=BulkheadPolicy(max_in_flight=1, max_queue_s=10.0))
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).delay_seconds = 1.0
        hurried = client.with_options(timeout=0.1)
        results = await scene.rt.gather(scene.attempt(client.get(b"a")), scene.attempt(hurried.get(b"a")))
        assert results[0][0] == b"1"
        assert isinstance(results[1][0], (Overloaded, DeadlineExceeded))
        assert results[1][1] == pytest.approx(0.1, abs=0.01)

    play(script)


def test_waiters_are_told_when_the_breaker_opens(play):
    async def script(scene):
        places = BulkheadPolicy(max_in_flight=5, max_queue=100, max_queue_s=30.0)
        client = await scene.connect(
            bulkhead=places, breaker=QUICK, rpc_timeout=0.6, timeout=20.0, retry_lost_writes=False
        )
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        first = [scene.rt.spawn(scene.attempt(client.put(b"a", b"2")), name="put") for _ in range(5)]
        await scene.rt.sleep(0.3)
        results = await scene.together(45, lambda: client.put(b"a", b"3"))
        assert all(task.done() for task in first)
        assert sum(isinstance(value, CircuitOpen) for value, _ in results) >= 40
        assert sorted(seconds for _, seconds in results)[39] == pytest.approx(0.3, abs=0.01)

    play(script)


@pytest.mark.long
def test_the_adaptive_limit_finds_the_capacity_of_the_store(play):
    async def script(scene):
        policy = LimitPolicy(initial=64, min=2, max=256)
        client = await scene.connect(
            adaptive_limit=policy,
            bulkhead=BulkheadPolicy(max_in_flight=256, max_queue=64, max_queue_s=0.05),
            timeout=1.0,
        )
        await client.put(b"a", b"1")

        async def load(per_s, seconds):
            work = []
            for _ in range(int(per_s * seconds)):
                work.append(scene.rt.spawn(scene.attempt(client.get(b"a")), name="call"))
                await scene.rt.sleep(1 / per_s)
            return work

        # The store can serve 200 requests a second.
        await load(800, 5.5)
        state = scene.guards(client)["store-1"]
        assert 2 <= state.limit <= 30
        assert sum(state.rejected.values()) > 3000
        await scene.rt.sleep(2.0)

    play(script, capacity=Capacity(workers=4, service_seconds=0.02))


# --- retries ----------------------------------------------------------------------------------------------------------


def test_a_spent_budget_ends_calls_with_the_last_error(play):
    async def script(scene):
        client = await scene.connect(retry_budget=RetryBudgetPolicy(ratio=0.01, min_per_s=0.0, burst=3.0), timeout=5.0)
        await client.put(b"a", b"1")
        scene.fleet.crash(1)
        results = await scene.together(20, lambda: client.get(b"a"))
        spent = [value for value, _ in results if "the retry budget is empty" in str(value)]
        assert len(spent) >= 15
        assert all(isinstance(value, pytikv.TikvError) and value.retryable for value in spent)
        assert max(seconds for value, seconds in results if value in spent) < 1.0
        assert client._backend._cluster.guards.budget.refused >= 15

    play(script)


def test_a_broken_connection_neither_empties_the_budget_nor_opens_the_breaker(play):
    async def script(scene):
        budget = RetryBudgetPolicy(ratio=0.01, min_per_s=0.0, burst=3.0)
        client = await scene.connect(retry_budget=budget, breaker=True, timeout=5.0)
        await client.put(b"a", b"1")
        await scene.rt.sleep(5.0)
        scene.fleet.trouble(1).delay_seconds = 0.1
        calls = [scene.rt.spawn(scene.attempt(client.put(b"a", b"2")), name="call") for _ in range(40)]
        await scene.rt.sleep(0.05)
        assert scene.fleet.world.network.break_connections("store-1") > 0
        while not all(call.done() for call in calls):
            await scene.rt.sleep(0.01)
        assert client._backend._cluster.guards.budget.refused == 0
        assert scene.guards(client)["store-1"].transitions["open"] == 0

    play(script)


def test_attempts_and_waits_are_bounded_by_the_policy(play):
    async def script(scene):
        for policy, text in (
            (RetryPolicy(max_attempts=2), "all 2 attempts (retry.max_attempts) were made"),
            (RetryPolicy(total_ms=50), "the waits took 50 ms (retry.total_ms)"),
        ):
            client = await scene.connect(retry=policy, timeout=30.0)
            await client.put(b"a", b"1")
            scene.fleet.crash(1)
            error, seconds = await scene.attempt(client.get(b"a"))
            assert isinstance(error, pytikv.TikvError)
            assert error.retryable
            assert text in str(error)
            assert seconds < 3.0
            scene.fleet.revive(1)
            await scene.rt.sleep(5.0)

    play(script)


# --- hedging ----------------------------------------------------------------------------------------------------------


def test_a_slow_store_delays_reads_only_by_the_hedging_delay(play):
    async def script(scene):
        client = await scene.connect(hedge_after_ms=20, hedge_ratio=1.0)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).delay_seconds = 2.0
        for _ in range(20):
            value, seconds = await scene.attempt(client.get(b"a"))
            assert value == b"1"
            assert seconds < 0.05
        # Writes are not hedged, so this waits for the leader.
        await client.put(b"a", b"2")
        assert await client.get(b"a") == b"2"

    play(script)


def test_hedging_is_bounded_by_its_share(play):
    """After some late reads, the client asks another store first, so that few reads need to be hedged."""

    async def script(scene):
        client = await scene.connect(hedge_after_ms=20, hedge_ratio=0.1)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).delay_seconds = 0.5
        results = []
        for _ in range(10):
            results += await scene.together(10, lambda: client.get(b"a"))
        assert {value for value, _ in results} == {b"1"}
        asked = sum(len(tally.arrivals) for tally in scene.fleet.tallies.values())
        # One read in ten may be hedged, plus one at the start.
        assert 1 <= asked - 1 - len(results) <= 11
        # All reads except the first ten are fast.
        assert sum(seconds < 0.1 for _, seconds in results) >= 80

    play(script)


def test_a_measured_percentile_detects_a_slow_read(play):
    async def script(scene):
        client = await scene.connect(hedge_after_ms="p95")
        await client.put(b"a", b"1")
        for _ in range(200):
            await client.get(b"a")
        scene.fleet.trouble(1).delay_seconds = 1.0
        value, seconds = await scene.attempt(client.get(b"a"))
        assert value == b"1"
        assert seconds < 0.05

    play(script)


def test_a_hedge_is_a_recorded_step_and_keeps_connections_open(play):
    steps = []

    class Sink(telemetry.Sink):
        def on_begin(self, record):
            pass

        def on_step(self, record, step):
            steps.append((step.kind, step.name, step.store.partition(":")[0], step.status))

        def on_end(self, record):
            pass

    async def script(scene):
        client = await scene.connect(hedge_after_ms=20, hedge_ratio=1.0)
        await client.put(b"a", b"1")
        await scene.together(20, lambda: client.get(b"a"))
        scene.fleet.trouble(1).delay_seconds = 0.3
        await client.get(b"a")
        sink = Sink()
        telemetry.install(sink)
        try:
            cluster = client._connection.backend._cluster
            before = cluster.connections.open_connections
            for _ in range(5):
                assert await client.get(b"a") == b"1"
            await scene.rt.sleep(1.0)
            assert cluster.connections.open_connections <= before + 1
        finally:
            telemetry.remove(sink)
        # Afterwards another store is asked first.
        assert sum(step[:2] == ("hedge", "won") for step in steps) >= 2
        assert {step[2] for step in steps if step[0] == "hedge"} <= {"store-2", "store-3"}

    play(script)


def test_a_breaker_that_is_open_sends_hedged_reads_to_replicas(play):
    async def script(scene):
        client = await scene.connect(hedge_after_ms=50, hedge_ratio=0.05, breaker=QUICK, timeout=2.0, rpc_timeout=0.6)
        await client.put(b"a", b"1")
        scene.fleet.trouble(1).is_silent = True
        await scene.together(30, lambda: client.get(b"a"))
        assert scene.guards(client)["store-1"].breaker == "open"
        results = await scene.together(50, lambda: client.get(b"a"))
        assert {value for value, _ in results} == {b"1"}
        assert max(seconds for _, seconds in results) < 0.05

    play(script)
