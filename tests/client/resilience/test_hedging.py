"""When a read is hedged, and which response is used."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv import Overloaded
from pytikv.client.resilience.hedging import Hedger, Percentile, race
from pytikv.testing.sim import World
from tests.simulation.overload import LoadRun, between, errors_of, percentile


@settings(max_examples=50, deadline=None)
@given(st.integers(0, 1 << 30), st.sampled_from([0.5, 0.9, 0.95, 0.99]), st.integers(32, 1000))
def test_a_percentile_is_that_of_the_last_values(seed, share, count):
    rng, percentile, values = random.Random(seed), Percentile(share), []
    for _ in range(count - count % 32):
        values.append(rng.expovariate(1.0))
        percentile.add(values[-1])
    last = sorted(values[-256:])
    assert percentile.value == last[min(len(last) - 1, int(share * len(last)))]


def test_nothing_is_hedged_before_enough_was_seen():
    hedger = Hedger("p95", 0.1)
    for number in range(31):
        assert hedger.begin("s:1", "RawGet") is None
        hedger.note("s:1", "RawGet", 0.001 * number)
    hedger.note("s:1", "RawGet", 0.031)
    assert hedger.begin("s:1", "RawGet") == pytest.approx(0.03)
    assert hedger.begin("s:1", "KvScan") is None


def test_an_unknown_store_is_hedged_by_what_the_others_need():
    hedger = Hedger("p95", 0.1)
    for _ in range(32):
        hedger.note("s:1", "RawGet", 0.002)
    assert hedger.begin("s:2", "RawGet") == pytest.approx(0.02)


@pytest.mark.long
def test_a_silent_replica_does_not_harm_reads_while_the_leader_is_slow():
    """Reads go to replicas that were never asked before, and one of them is down."""

    async def script(run: LoadRun) -> None:
        await run.until(2.0)
        run.fleet.trouble(2).is_silent = True
        run.fleet.trouble(1).delay_seconds = 0.2

    options = {"timeout": 2.0, "hedge_after_ms": "p95"}
    run = LoadRun(1, clients=2, per_second=100, seconds=8.0, regions=(b"a",), options=options).play(script)
    during = between(run.answers, 3.0, 8.0)
    assert sum(errors_of(during).values()) <= len(during) / 100
    assert percentile(during, 0.98) < 0.1


def test_hedged_reads_stay_within_their_ratio():
    hedger = Hedger(5.0, 0.05)
    made = 0
    for _ in range(10_000):
        assert hedger.begin("s:1", "RawGet") == 0.005
        made += hedger.withdraw()
    assert made == pytest.approx(500, abs=11)


def test_the_number_of_percentiles_is_limited():
    hedger = Hedger("p99", 0.1)
    for number in range(5000):
        hedger.note(f"s:{number}", "RawGet", 0.001)
    assert len(hedger._learnt) <= 1024


def test_a_slow_store_does_not_raise_the_hedging_delay():
    hedger = Hedger("p90", 0.1)
    for _ in range(64):
        hedger.note("well:1", "RawGet", 0.002)
        hedger.note("slow:1", "RawGet", 2.0)
    assert hedger.begin("slow:1", "RawGet") == pytest.approx(0.02)
    assert hedger.begin("well:1", "RawGet") == pytest.approx(0.002)


def run(case):
    """Run a race in virtual time. `case` has the duration and the outcome of both attempts.

    Returns the result of the race, its duration and a log.
    """
    world = World(1)
    rt = world.process("main")
    log = []

    async def attempt(name, seconds, outcome):
        log.append(f"{name} began")
        try:
            await rt.sleep(seconds)
        except rt.Cancelled:
            log.append(f"{name} cancelled")
            raise
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def main():
        began = rt.now()
        second = case.get("second")
        result = await race(
            rt,
            attempt("first", *case["first"]),
            (lambda: attempt("second", *second)) if second else (lambda: None),
            0.05,
            lambda met: met == "good",
        )
        return result, round(rt.now() - began, 3)

    with world:
        result, seconds = world.run(main())
    return result, seconds, log


@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ({"first": (0.01, "good"), "second": (0.01, "good")}, (("good", False), 0.01, ["first began"])),
        ({"first": (0.01, "bad"), "second": (0.01, "good")}, (("bad", False), 0.01, ["first began"])),
        (
            {"first": (1.0, "good"), "second": (0.01, "good")},
            (("good", True), 0.06, ["first began", "second began", "first cancelled"]),
        ),
        (
            {"first": (0.1, "good"), "second": (1.0, "good")},
            (("good", False), 0.1, ["first began", "second began", "second cancelled"]),
        ),
        ({"first": (0.1, "bad"), "second": (0.2, "good")}, (("good", True), 0.25, ["first began", "second began"])),
        ({"first": (0.3, "good"), "second": (0.1, "bad")}, (("good", False), 0.3, ["first began", "second began"])),
        ({"first": (0.1, "bad"), "second": (0.2, "worse")}, (("bad", False), 0.25, ["first began", "second began"])),
        (
            {"first": (0.3, "good"), "second": (0.1, Overloaded("x"))},
            (("good", False), 0.3, ["first began", "second began"]),
        ),
        ({"first": (0.3, "good")}, (("good", False), 0.3, ["first began"])),
    ],
)
def test_the_first_good_response_wins(case, expected):
    assert run(case) == expected


def test_errors_of_the_first_attempt_are_raised():
    with pytest.raises(Overloaded):
        run({"first": (0.01, Overloaded("x")), "second": (0.1, "good")})
