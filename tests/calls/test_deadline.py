"""Ambient deadlines."""

import asyncio
import contextlib
import contextvars
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.calls.current import context, current_deadline, deadline, effective, import_for_call
from pytikv.errors import InvalidArgument
from pytikv.rt.clock import ambient_clock, monotonic


def test_none_by_default() -> None:
    assert current_deadline() is None
    assert effective(5.0, 2.0) == 7.0


def test_a_deadline_limits_calls_in_its_block() -> None:
    with deadline(1000.0):
        now = monotonic()
        assert now < effective(now, 5000.0) <= now + 1000.0
        assert effective(now, 0.1) == now + 0.1
    assert current_deadline() is None


def test_nested_deadlines_only_shrink() -> None:
    with deadline(1000.0):
        outer = current_deadline()
        with deadline(5000.0):
            assert current_deadline() == outer
        with deadline(0.5):
            assert current_deadline() < outer
        assert current_deadline() == outer


def test_an_exception_ends_the_deadline() -> None:
    with pytest.raises(KeyError), deadline(1.0):
        raise KeyError
    assert current_deadline() is None


def test_follows_tasks() -> None:
    async def inner() -> float | None:
        return current_deadline()

    async def main() -> None:
        with deadline(1.0):
            assert await asyncio.create_task(inner()) == current_deadline()
        assert await asyncio.create_task(inner()) is None

    asyncio.run(main())


def test_a_simulation_has_its_own_clock() -> None:
    def inside() -> None:
        ambient_clock.set(lambda: 1000.0)
        with deadline(3.0):
            assert current_deadline() == 1003.0

    contextvars.copy_context().run(inside)


@pytest.mark.parametrize("seconds", [-1, float("nan"), "1", None, True])
def test_refuses_invalid_times(seconds) -> None:
    with pytest.raises(InvalidArgument):
        deadline(seconds)


def test_one_object_is_for_one_block() -> None:
    one = deadline(1.0)
    with one, pytest.raises(InvalidArgument), one:
        pass


def test_a_reserve_is_kept_for_the_caller() -> None:
    before = monotonic()
    with deadline(1.0, reserve=0.25):
        outer = current_deadline()
        assert before <= outer - 0.75 <= monotonic()
        with deadline(10.0, reserve=0.25):
            assert current_deadline() == outer - 0.25
        with deadline(math.inf, reserve=0.25):
            assert current_deadline() == outer - 0.25
        with deadline(math.inf):
            assert current_deadline() == outer
    with deadline(math.inf, reserve=1.0):
        assert current_deadline() is None


@pytest.mark.parametrize("reserve", [-1, float("nan"), math.inf, "1", None])
def test_refuses_invalid_reserves(reserve) -> None:
    with pytest.raises(InvalidArgument):
        deadline(1.0, reserve=reserve)


blocks = st.lists(st.tuples(st.floats(0, 100), st.floats(0, 10)), max_size=6)


@given(blocks)
def test_every_block_ends_within_its_outer_blocks(nested) -> None:
    """With a stopped clock, a block ends at the outer end or its own, whichever is earlier, minus the reserve."""

    def inside() -> None:
        ambient_clock.set(lambda: 500.0)
        with contextlib.ExitStack() as stack:
            end = math.inf
            for seconds, reserve in nested:
                stack.enter_context(deadline(seconds, reserve=reserve))
                end = min(end, 500.0 + seconds) - reserve
                assert current_deadline() == end
                assert effective(500.0, 1.0) == min(end, 501.0)
        assert current_deadline() is None

    contextvars.copy_context().run(inside)


class SlowImports:
    """A runtime and its clock. All tasks wait for one import, which takes a minute."""

    def __init__(self) -> None:
        self.now = 0.0

    async def import_module(self, name: str) -> None:
        await asyncio.sleep(0)
        self.now = 60.0


BLOCKS = {
    "shorter": lambda: deadline(5),
    "longer": lambda: deadline(50, reserve=1),
    "endless": lambda: deadline(math.inf),
    "context": lambda: context(tenant_id="acme"),
    "headers": lambda: context.from_headers({"grpc-timeout": "8S"}),
}


@given(st.lists(st.sampled_from([*BLOCKS, "tasks"]), max_size=4))
def test_an_import_counts_against_no_deadline_around_its_call(levels: list[str]) -> None:
    rt = SlowImports()

    async def descend(levels: list[str]) -> None:
        left_s = current_deadline() - rt.now
        if not levels:
            await import_for_call(rt, "slow")
        elif levels[0] == "tasks":
            await asyncio.gather(descend(levels[1:]), descend(levels[1:]))
        else:
            with BLOCKS[levels[0]]():
                await descend(levels[1:])
        assert current_deadline() - rt.now == left_s

    async def main() -> None:
        ambient_clock.set(lambda: rt.now)
        with deadline(10):
            await descend(levels)
            with deadline(2):
                assert current_deadline() == 62
        with deadline(10):
            assert current_deadline() == 70

    asyncio.run(main())
