"""The adaptive limit with a model of a server that has some workers and a queue."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.client.resilience.budgets import Limiter
from pytikv.settings.policies import LimitPolicy


def serve(limiter: Limiter, now: float, seconds: float, *, workers: int, service_s: float) -> float:
    """Use the whole limit for a while. Above `workers` requests, latency grows with the queue (Little's law)."""
    until = now + seconds
    while now < until:
        took_s = service_s * max(1.0, limiter.limit / workers)
        for _ in range(10):
            limiter.on_sample(now, took_s, limiter.limit)
        now += max(took_s, 0.02)
    return now


def test_the_limit_grows_to_the_capacity_of_the_server() -> None:
    limiter = Limiter(LimitPolicy(initial=8, min=4, max=1000))
    serve(limiter, 0.0, 120.0, workers=50, service_s=0.01)
    # A tolerance of 2 allows as many queued requests as running requests.
    assert 50 <= limiter.limit <= 150


def test_the_limit_shrinks_when_the_server_loses_workers() -> None:
    limiter = Limiter(LimitPolicy(initial=8, min=4, max=1000))
    now = serve(limiter, 0.0, 60.0, workers=100, service_s=0.01)
    before = limiter.limit
    serve(limiter, now, 20.0, workers=10, service_s=0.01)
    assert limiter.limit < before / 3


def test_the_limit_adapts_to_a_permanently_slower_server() -> None:
    limiter = Limiter(LimitPolicy(initial=8, min=4, max=1000))
    now = serve(limiter, 0.0, 60.0, workers=100, service_s=0.01)
    serve(limiter, now, 300.0, workers=100, service_s=0.05)
    assert limiter.limit >= 80


def test_latency_does_not_creep() -> None:
    limiter = Limiter(LimitPolicy(initial=8, min=4, max=10_000))
    serve(limiter, 0.0, 600.0, workers=50, service_s=0.01)
    assert limiter.limit <= 150


def test_a_sign_of_overload_reduces_the_limit() -> None:
    limiter = Limiter(LimitPolicy(initial=100, min=4, max=1000))
    for _ in range(8):
        limiter.on_sample(1.0, 0.01, 10)
    limiter.on_overload(1.0)
    assert limiter.on_overload(1.1)
    assert limiter.limit == 80
    for _ in range(1000):
        # This comes within 0.1 s of the last reduction.
        limiter.on_overload(1.15)
    assert limiter.limit == 80
    limiter.on_overload(1.25)
    # The limit is at most halved.
    assert limiter.limit == 40
    limiter.on_overload(2.3)
    # A single sign of overload reduces the limit only slightly.
    assert limiter.limit == 36


def test_an_idle_client_does_not_raise_the_limit() -> None:
    limiter = Limiter(LimitPolicy(initial=32, min=4, max=1000))
    for step in range(10_000):
        limiter.on_sample(step * 0.01, 0.001, 2)
    assert limiter.limit == 32


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(
    st.lists(
        st.tuples(
            st.floats(-10.0, 100.0),
            st.floats(0.0, 1e6, allow_nan=False),
            st.integers(0, 5000),
            st.booleans(),
        ),
        max_size=200,
    )
)
def test_the_limit_stays_within_its_bounds(steps: list[tuple[float, float, int, bool]]) -> None:
    limiter, now = Limiter(LimitPolicy(initial=10, min=5, max=50)), 0.0
    for pause, took_s, in_flight, is_overload in steps:
        now += pause
        before = limiter.limit
        changed = limiter.on_overload(now) if is_overload else limiter.on_sample(now, took_s, in_flight)
        assert changed is (limiter.limit != before)
        assert 5 <= limiter.limit <= 50
        assert math.isfinite(limiter._estimate)
