"""The circuit breaker compared with a model that keeps all calls, and late responses after changes of its state."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.client.resilience.breaker import REFUSED, Breaker
from pytikv.settings.policies import BreakerPolicy

POLICY = BreakerPolicy(
    window_s=10.0, min_calls=4, error_rate=0.5, slow_s=1.0, slow_rate=0.75, open_s=1.0, open_cap_s=8.0, probes=2
)


def new(policy: BreakerPolicy = POLICY, seed: int = 1) -> Breaker:
    return Breaker(policy, random.Random(seed))


def fail(breaker: Breaker, now: float, count: int = 1) -> None:
    for _ in range(count):
        breaker.on_failure(breaker.admit(now), now)


def opened(at: float = 100.0) -> Breaker:
    breaker = new()
    fail(breaker, at, 4)
    assert breaker.state == "open"
    return breaker


class Model:
    """A model of the breaker's window: a list of all calls since it last closed, with the same buckets."""

    def __init__(self) -> None:
        self.calls: list[tuple[float, bool, bool]] = []

    def add(self, now: float, failed: bool, slow: bool) -> bool:
        """Add a call. Return whether the call must open the breaker."""
        self.calls.append((now, failed, slow or failed))
        if not (failed or slow):
            return False
        width = POLICY.window_s / 10
        kept = [call for call in self.calls if int(now // width) - int(call[0] // width) < 10]
        fails, slows = sum(call[1] for call in kept), sum(call[2] for call in kept)
        if len(kept) < POLICY.min_calls:
            return False
        recent = [call for call in kept if int(now // width) - int(call[0] // width) < 2]
        has_stopped = len(recent) >= 4 and all(call[2] for call in recent)
        return has_stopped or fails >= POLICY.error_rate * len(kept) or slows >= POLICY.slow_rate * len(kept)


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(
    st.lists(
        st.tuples(st.floats(0.0, 4.0), st.sampled_from(["good", "good", "good", "slow", "bad"])),
        min_size=1,
        max_size=60,
    )
)
def test_the_window_is_that_of_a_list_of_all_calls(steps: list[tuple[float, str]]) -> None:
    breaker, model, now = new(), Model(), 50.0
    for pause, what in steps:
        now += pause
        ticket = breaker.admit(now)
        assert ticket != REFUSED
        if what == "bad":
            breaker.on_failure(ticket, now)
        else:
            breaker.on_success(ticket, now, 2.0 if what == "slow" else 0.01)
        must_open = model.add(now, what == "bad", what == "slow")
        assert (breaker.state == "open") is must_open
        if must_open:
            return


def test_earlier_successes_do_not_hide_a_stopped_store() -> None:
    breaker = Breaker(BreakerPolicy(), random.Random(1))
    for number in range(1000):
        now = 100 + number / 200
        breaker.on_success(breaker.admit(now), now, 0.001)
    for number in range(5):
        assert breaker.state == "closed"
        fail(breaker, 110 + number / 100)
    assert breaker.state == "open"
    assert "last 2 s" in breaker.reason


def test_late_responses_after_a_pause_of_the_client_do_not_open_the_breaker() -> None:
    """All responses arrive at once when a suspended process or a blocked event loop continues."""
    breaker = Breaker(BreakerPolicy(), random.Random(1))
    for number in range(1000):
        breaker.on_success(breaker.admit(number / 100), number / 100, 0.001)
    tickets = [breaker.admit(10.0) for _ in range(30)]
    for ticket in tickets:
        breaker.on_success(ticket, 16.0, 6.0)
    assert breaker.state == "closed"


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(st.randoms(use_true_random=True))
def test_invariants_hold_for_any_order_of_events(rng: random.Random) -> None:
    """Whatever the order of calls, responses and clock jumps, probes are limited and the breaker can recover."""
    breaker, now, latest = new(), 0.0, 0.0
    out: list[tuple[int, int]] = []  # calls without a response yet: ticket and epoch
    for _ in range(rng.randint(1, 80)):
        now += rng.choices([0.0, 0.01, 0.3, 1.0, 5.0, 40.0, 3600.0, -0.001, -30.0], [8, 8, 4, 2, 1, 1, 1, 1, 1])[0]
        latest = max(latest, now)
        what = rng.choice(["ask", "ask", "ask", "good", "slow", "bad", "lost"])
        if what == "ask":
            before = breaker.state
            ticket = breaker.admit(now)
            if ticket == REFUSED:
                assert before != "closed"
            else:
                out.append((ticket, breaker.epoch))
        elif out:
            ticket, epoch = out.pop(rng.randrange(len(out)))
            before, was_late = breaker.state, epoch != breaker.epoch
            if what == "bad":
                breaker.on_failure(ticket, now)
            elif what == "lost":
                breaker.on_unknown(ticket)
            else:
                breaker.on_success(ticket, now, 2.0 if what == "slow" else 0.01)
            if was_late or what == "lost":
                assert breaker.state == before, "a late answer changed the state"
        assert len(breaker._probes) <= POLICY.probes
        # This call corrects the breaker after the clock went back.
        breaker.is_refusing(now)
        assert breaker.retry_in_s(now) <= POLICY.open_cap_s * 1.2 + 1e-6
    # Successful probes close it from any state, after the longest wait plus the timeout of a probe.
    # The clock may have gone back since that probe began.
    now = latest + POLICY.open_cap_s * 1.2 + 31
    for _ in range(POLICY.probes):
        if breaker.state != "closed":
            ticket = breaker.admit(now)
            assert ticket != REFUSED
            breaker.on_success(ticket, now, 0.01)
    assert breaker.state == "closed"


def test_few_calls_do_not_open_the_breaker() -> None:
    breaker = new()
    fail(breaker, 1.0, 3)
    assert breaker.state == "closed"
    fail(breaker, 1.0)
    assert breaker.state == "open"
    assert breaker.reason == "4 of 4 requests failed in 10 s"


def test_slow_calls_open_the_breaker() -> None:
    breaker = new()
    for _ in range(4):
        breaker.on_success(breaker.admit(1.0), 1.0, 1.0)
    assert breaker.state == "open"
    assert "took 1 s or failed" in breaker.reason


def test_open_refuses_until_the_wait_is_over() -> None:
    breaker = opened(100.0)
    assert breaker.admit(100.7) == REFUSED
    assert 0.8 <= breaker.retry_in_s(100.0) <= 1.2
    assert breaker.admit(101.3) != REFUSED
    assert breaker.state == "half_open"


def test_half_open_limits_the_number_of_probes() -> None:
    breaker = opened()
    probes = [breaker.admit(102.0) for _ in range(5)]
    assert sum(ticket != REFUSED for ticket in probes) == 2
    breaker.on_success(probes[0], 102.1, 0.01)
    # One probe has succeeded, and the other probe is still running.
    assert breaker.admit(102.1) == REFUSED
    breaker.on_success(probes[1], 102.2, 0.01)
    assert breaker.state == "closed"
    assert breaker.transitions == {"closed": 1, "half_open": 1, "open": 1}


def test_a_late_response_neither_closes_nor_opens() -> None:
    breaker = new()
    early = [breaker.admit(100.0) for _ in range(6)]
    fail(breaker, 100.0, 4)
    for ticket in early[:3]:
        breaker.on_success(ticket, 101.0, 0.01)
    assert breaker.state == "open"
    probe = breaker.admit(102.0)
    for ticket in early[3:5]:
        breaker.on_success(ticket, 102.0, 0.01)
    assert breaker.state == "half_open"
    breaker.on_failure(early[5], 102.0)
    # The failed call began before the breaker opened.
    assert breaker.state == "half_open"
    breaker.on_success(probe, 102.1, 0.01)
    breaker.on_success(breaker.admit(102.1), 102.2, 0.01)
    assert breaker.state == "closed"
    # A second report has no effect.
    breaker.on_failure(probe, 102.3)
    assert breaker.state == "closed"


def test_a_probe_of_the_previous_round_does_not_count() -> None:
    breaker = opened()
    slow, bad = breaker.admit(102.0), breaker.admit(102.0)
    breaker.on_failure(bad, 102.1)
    assert breaker.state == "open"
    now = 102.1 + 3.0
    assert breaker.admit(now) != REFUSED
    breaker.on_success(slow, now, 0.5)
    assert breaker._probes_good == 0
    breaker.on_failure(slow, now)
    assert breaker.state == "half_open"


def test_a_lost_probe_frees_its_slot() -> None:
    breaker = opened()
    given_up, silent = breaker.admit(102.0), breaker.admit(102.0)
    assert breaker.admit(102.0) == REFUSED
    breaker.on_unknown(given_up)
    assert breaker.admit(102.0) != REFUSED
    assert breaker.admit(102.0) == REFUSED
    # The silent probe has timed out.
    assert breaker.admit(133.0) != REFUSED
    breaker.on_success(silent, 134.0, 0.1)
    assert breaker.state == "half_open"


def test_an_unstable_store_is_probed_later_each_time() -> None:
    breaker, now, waits = new(), 100.0, []
    for _ in range(6):
        while breaker.state != "open":
            fail(breaker, now)
        waits.append(breaker.retry_in_s(now))
        now += waits[-1] + 0.01
        for _ in range(2):
            breaker.on_success(breaker.admit(now), now, 0.01)
        assert breaker.state == "closed"
    for planned, wait in zip((1, 2, 4, 8, 8, 8), waits, strict=True):
        assert 0.8 * planned <= wait <= 1.2 * planned
    # A whole window passes without failures.
    now += 11.0
    fail(breaker, now, 4)
    assert breaker.retry_in_s(now) <= 1.2


@pytest.mark.parametrize("jump", [3600.0, 86_400.0 * 365, -3600.0, -5.0])
def test_the_clock_jumps(jump: float) -> None:
    breaker = opened(10_000.0)
    now = 10_000.0 + jump
    if jump > 0:
        assert breaker.admit(now) != REFUSED
    else:
        assert breaker.admit(now) == REFUSED
        # The wait is the same as before.
        assert breaker.admit(now + 1.3) != REFUSED
    closed = new()
    fail(closed, 10_000.0, 3)
    fail(closed, now, 1)
    if abs(jump) > 10:
        # Earlier calls are no longer in the window.
        assert closed.state == "closed"
    fail(closed, now, 3)
    assert closed.state == "open"


def test_many_breakers_do_not_come_back_at_once() -> None:
    waits = set()
    for seed in range(50):
        breaker = new(seed=seed)
        fail(breaker, 1.0, 4)
        waits.add(round(breaker.retry_in_s(1.0), 3))
    assert len(waits) > 40
    assert max(waits) - min(waits) > 0.3
