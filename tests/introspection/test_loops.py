"""Whether the next iteration of a loop follows directly after a `with` block."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from pytikv.introspection.loops import falls_through, position_of_block, resumes_loop


class Probe:
    """A context manager that records, on exit, whether the loop around it continues directly."""

    def __init__(self) -> None:
        self.seen: list[bool] = []

    def __enter__(self) -> Probe:
        return self

    def __exit__(self, *_: object) -> None:
        self.seen.append(falls_through(*position_of_block()))

    async def __aenter__(self) -> Probe:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.sleep(0)
        self.seen.append(falls_through(*position_of_block()))

    async def __aiter__(self) -> Any:
        yield 1


def ends_the_body(probe: Probe) -> None:
    for _ in (1,):
        with probe:
            len("x")


def ends_a_branch(probe: Probe) -> None:
    for number in (1,):
        if number:
            with probe:
                len("x")
        else:
            len("y")


def continues(probe: Probe) -> None:
    for number in (1,):
        with probe:
            if number:
                continue
            len("x")


def continues_in_a_loop_of_its_own(probe: Probe) -> None:
    for _ in (1,):
        with probe:
            for number in (1, 2):
                if number == 1:
                    continue
                len("x")


def returns(probe: Probe) -> int:
    for _ in (1,):
        with probe:
            return len("x")
    return 0


def returns_nothing(probe: Probe) -> None:
    for _ in (1,):
        with probe:
            return


def breaks(probe: Probe) -> None:
    for _ in (1,):
        with probe:
            break


def breaks_into_a_loop(probe: Probe) -> None:
    for _ in (1,):
        for _ in (1,):
            with probe:
                break


def goes_on(probe: Probe) -> int:
    count = 0
    for _ in (1,):
        with probe:
            len("x")
        count += 1
    return count


def has_no_loop(probe: Probe) -> None:
    with probe:
        len("x")


def is_long(probe: Probe) -> int:
    total = 0
    for _ in (1,):
        with probe:
            total += sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2))
            total += sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2))
            total += sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2))
            total += sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2, 3)) + sum((1, 2))
    return total


@pytest.mark.parametrize("function", [ends_the_body, ends_a_branch, continues, continues_in_a_loop_of_its_own, is_long])
def test_a_loop_that_continues_is_recognized(function: Any) -> None:
    probe = Probe()
    function(probe)
    assert probe.seen == [True]


@pytest.mark.parametrize("function", [returns, returns_nothing, breaks, breaks_into_a_loop, goes_on, has_no_loop])
def test_other_code_is_not_taken_for_a_continuing_loop(function: Any) -> None:
    probe = Probe()
    function(probe)
    assert set(probe.seen) == {False}


async def async_ends_the_body(probe: Probe) -> None:
    async for _ in probe:
        async with probe:
            await asyncio.sleep(0)


async def async_continues(probe: Probe) -> None:
    async for number in probe:
        async with probe:
            if number:
                continue
            await asyncio.sleep(0)


async def async_returns(probe: Probe) -> object:
    async for _ in probe:
        async with probe:
            return await asyncio.sleep(0)
    return None


async def async_breaks(probe: Probe) -> None:
    async for _ in probe:
        async with probe:
            break


async def async_breaks_into_a_loop(probe: Probe) -> None:
    for _ in (1,):
        async for _ in probe:
            async with probe:
                break


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (async_ends_the_body, True),
        (async_continues, True),
        (async_returns, False),
        (async_breaks, False),
        (async_breaks_into_a_loop, False),
    ],
)
def test_continuing_loops_are_recognized_in_coroutines(function: Any, expected: bool) -> None:
    probe = Probe()
    asyncio.run(function(probe))
    assert probe.seen == [expected]


@pytest.mark.parametrize("judge", [falls_through, resumes_loop])
def test_a_position_that_cannot_be_read_is_no_continuing_loop(judge: Any) -> None:
    assert not judge(ends_the_body.__code__, -1)
