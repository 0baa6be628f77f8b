"""Which calls a guard reports to its adaptive limit."""

from collections.abc import Iterator

import pytest

from pytikv.client.resilience.guard import Guard
from pytikv.settings.policies import BreakerPolicy, LimitPolicy
from pytikv.testing.sim import World
from pytikv.wire.errors import RpcError, Status

TIMED_OUT = RpcError(Status.DEADLINE_EXCEEDED, "no answer within the deadline")


@pytest.fixture
def world() -> Iterator[World]:
    with World(1) as world:
        yield world


def guard_of(world: World, **breaker: float) -> Guard:
    policy = BreakerPolicy(**breaker)  # type: ignore[arg-type]  # min_calls is an int
    return Guard(world.process("client"), "store:1", breaker=policy, limit=LimitPolicy(initial=64))


def time_out(guard: Guard, world: World, calls: int, given_s: float) -> None:
    """Let calls time out after `given_s`."""
    for _ in range(calls):
        ticket = guard.admit("call", world.now)
        world.now += 0.02
        guard.leave("call")
        guard.failed(ticket, world.now, given_s, given_s, TIMED_OUT)


def answer(guard: Guard, world: World, calls: int, took_s: float) -> None:
    for _ in range(calls):
        ticket = guard.admit("call", world.now)
        world.now += 0.02
        guard.leave("call")
        guard.done(ticket, world.now, took_s)


def test_a_timeout_above_the_fastest_response_only_affects_the_limit(world: World) -> None:
    guard = guard_of(world)
    # The store was already overloaded at the first calls.
    answer(guard, world, 5, 0.2)
    time_out(guard, world, 100, 0.3)
    state = guard.snapshot()
    assert state.breaker == "closed"
    assert state.limit == 1


def test_a_timeout_below_the_fastest_response_does_not_count(world: World) -> None:
    guard = guard_of(world)
    answer(guard, world, 5, 0.2)
    time_out(guard, world, 100, 0.1)
    assert guard.snapshot().limit == 64


def test_an_opened_breaker_resets_the_limit(world: World) -> None:
    guard = guard_of(world, min_calls=5)
    answer(guard, world, 4, 0.01)
    time_out(guard, world, 4, 0.5)
    state = guard.snapshot()
    assert state.breaker == "open"
    assert state.limit == 1
