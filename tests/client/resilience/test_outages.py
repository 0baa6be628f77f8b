"""One of three stores has a fault, followed by a storm of retries: the effect on users, with protection and without."""

import pytest

from pytikv.errors import TikvError
from tests.simulation.capacity import Capacity
from tests.simulation.overload import LoadRun
from tests.support.cases import in_turn
from tests.support.load_runs import within
from tests.support.outages import OutageOptions, Phases, StoreFault, StormOptions, run_outage, run_storm

USUAL_P99_S = 0.012
"""The latency of reads without faults: a round trip of at most 4 ms, 4 ms of work, and a short queue."""


def assert_unchanged(others: Phases) -> None:
    """Reads of other regions are not affected: their median rises by at most 5 %.

    P99 is the seventh slowest of 700 reads. It differs by a sixth from seed to seed, so its bound is wider.
    """
    for phase in (others.during, others.after):
        assert phase.good_share == 1.0
        assert phase.p50 <= 1.05 * others.before.p50
        assert phase.p99 <= 1.25 * others.before.p99


@pytest.mark.long
@pytest.mark.parametrize("fault", [StoreFault.SLOW, StoreFault.SILENT, StoreFault.DEAD])
def test_without_protection_only_the_regions_of_the_failed_store_suffer(fault: StoreFault) -> None:
    outage = run_outage(1, fault)
    assert_unchanged(outage.others)
    assert outage.own.before.p99 < USUAL_P99_S
    assert outage.own.during.p99 >= 2.0
    assert outage.own.after.good_share == 1.0


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "after"),
    in_turn([StoreFault.SLOW, StoreFault.SILENT, StoreFault.DEAD, StoreFault.FLAPPING], ["p95", 20.0]),
)
def test_hedging_limits_the_latency_of_a_failed_store(fault: StoreFault, after: float | str) -> None:
    """The limit is the delay plus a normal read from a replica.

    A store that is always late gets only a few test reads. Ten hedged reads per hundred, the default, are therefore
    enough for a third of all regions.
    """
    outage = run_outage(1, fault, {"hedge_after_ms": after})
    assert outage.own.during.good_share == 1.0
    assert outage.own.during.p99 <= 0.020 + USUAL_P99_S
    # The client makes fifty reads a second.
    assert outage.attempts < 12
    assert outage.own.after.p99 <= USUAL_P99_S + 0.005
    assert_unchanged(outage.others)


FREQUENT = OutageOptions(
    clients=1,
    per_second=450,
    trouble_at=3,
    healed_at=11,
    seconds=16.5,
    settle_seconds=4,
    capacity=Capacity(workers=8, service_seconds=0.004),
)
BREAKER = {"window_s": 2.0, "min_calls": 20, "open_s": 2.0, "open_cap_s": 2.0}


@pytest.mark.long
@pytest.mark.parametrize("fault", [StoreFault.SLOW, StoreFault.SILENT, StoreFault.DEAD])
def test_a_breaker_fails_fast(fault: StoreFault) -> None:
    """Everything except a few test requests is refused immediately. After the fault, all is as before."""
    outage = run_outage(1, fault, {"breaker": BREAKER}, FREQUENT)
    during = outage.own.during
    assert during.errors["CircuitOpen"] > 0.9 * during.calls
    assert during.p99 < 0.05
    assert outage.attempts < 3
    assert outage.own.after.good_share == 1.0
    assert_unchanged(outage.others)


@pytest.mark.long
def test_a_breaker_sends_reads_to_replicas() -> None:
    """If replicas may serve reads, none is refused."""
    outage = run_outage(1, StoreFault.SLOW, {"breaker": BREAKER, "replica_read": "prefer_leader"})
    assert outage.own.during.good_share == 1.0
    assert outage.own.during.p99 < 2 * USUAL_P99_S
    assert_unchanged(outage.others)


@pytest.mark.long
def test_a_flapping_store_costs_only_its_downtime() -> None:
    """The store is silent for 40 % of the time.

    With a short rpc_timeout and a breaker, calls quickly succeed or fail.
    """
    options = {"timeout": 1.0, "rpc_timeout": 0.2, "breaker": True}
    outage = run_outage(1, StoreFault.FLAPPING, options)
    assert outage.own.during.p99 <= 1.0
    assert outage.own.during.good_share > 0.3
    assert outage.own.after.good_share == 1.0
    assert_unchanged(outage.others)


def test_many_calls_at_half_open_breakers() -> None:
    """Two hundred calls arrive whenever the breaker becomes half-open.

    Only three are sent while the store is silent. When it has recovered, their responses close the breaker for all.
    """
    arrived: list[int] = []
    good: list[int] = []

    async def crowd(run: LoadRun) -> None:
        client, rt = run.clients["client-0"], run.world.process("client-0")
        results: list[bool] = []

        async def call() -> None:
            try:
                await client.get(b"a1")
                results.append(True)
            except TikvError:
                results.append(False)

        before = len(run.arrivals(1))
        for _ in range(200):
            rt.spawn(call(), name="call")
        while len(results) < 200:
            await rt.sleep(0.01)
        arrived.append(len(run.arrivals(1)) - before)
        good.append(sum(results))

    async def script(run: LoadRun) -> None:
        await within(run, "client-0", run.clients["client-0"].get(b"a1"))
        run.fleet.trouble(1).is_silent = True
        await within(run, "client-0", crowd(run))
        for _ in range(5):
            await run.until(run.now + 2.0)
            await within(run, "client-0", crowd(run))
        run.fleet.heal()
        for _ in range(2):
            await run.until(run.now + 2.0)
            await within(run, "client-0", crowd(run))

    breaker = {"min_calls": 20, "open_s": 1.0, "open_cap_s": 1.0}
    options = {"timeout": 0.5, "rpc_timeout": 0.5, "breaker": breaker, "share_requests": False}
    LoadRun(1, clients=1, per_second=0.001, seconds=0.001, options=options).play(script)
    first, *probing, closing, closed = arrived
    assert first >= 200
    assert probing == [3] * 5
    # Calls that were looking for a leader are sent too.
    assert closing == good[6] >= 3
    assert closed == good[7] == 200
    assert good[:6] == [0] * 6


@pytest.mark.long
def test_outages_replay_exactly() -> None:
    short = OutageOptions(clients=2, per_second=60, trouble_at=1.5, healed_at=6, seconds=8, settle_seconds=1)
    first, second = (run_outage(4, StoreFault.SLOW, {"breaker": BREAKER}, short) for _ in range(2))
    assert first == second


# --- the storm ---


@pytest.mark.long
def test_hundreds_of_clients_with_a_retry_budget() -> None:
    """Each client makes a call every four seconds, so its budget is small: at most two attempts for each call."""
    storm = run_storm(1, {"retry_budget": {"burst": 2}}, StormOptions(clients=280))
    assert all(attempts < 2 * calls for attempts, calls in zip(storm.attempts, storm.offered, strict=True))
    assert storm.recovered_after is not None
    assert storm.recovered_after <= 2.0
    assert storm.good[-2:] == storm.offered[-2:]


@pytest.mark.long
def test_hundreds_of_clients_without_a_retry_budget() -> None:
    """The store gets more requests, but it recovers, too: while its health is unknown, followers are asked first."""
    storm = run_storm(1, options=StormOptions(clients=280))
    assert storm.good[:3] == storm.offered[:3]
    assert storm.amplification > 2.0
    assert storm.recovered_after is not None
    assert storm.recovered_after <= 2.0
    assert storm.good[-2:] == storm.offered[-2:]
