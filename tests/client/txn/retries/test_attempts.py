"""When a transaction is retried, and how `attempts` finds out whether its loop continues."""

from __future__ import annotations

import asyncio
import random
import sys
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.retries.attempts import CAP_S, Attempts, falls_through, may_retry
from pytikv.errors import Outcome
from pytikv.settings.client_config import ClientConfig
from tests.support.txn_world import simulated


class Clock:
    """A runtime whose clock the test sets."""

    def __init__(self, now: float = 0.0) -> None:
        self.time = now
        self.rng = random.Random(5)

    def now(self) -> float:
        return self.time


def attempts(count: int | None, *, clock: Any = None, timeout: float = 10.0, is_pessimistic: bool = False) -> Attempts:
    return Attempts(clock or Clock(), count, ClientConfig(timeout=timeout), is_pessimistic=is_pessimistic)


# --- the rules --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "outcome", "again"),
    [
        (pytikv.WriteConflict("x"), Outcome.NOT_APPLIED, True),
        (pytikv.WriteConflict("x"), None, True),
        (ExceptionGroup("", [ExceptionGroup("", [pytikv.WriteConflict("x")])]), Outcome.NOT_APPLIED, True),
        (ExceptionGroup("", [pytikv.WriteConflict("x"), ValueError()]), Outcome.NOT_APPLIED, False),
        (ExceptionGroup("", [pytikv.WriteConflict("x")]), Outcome.UNDETERMINED, False),
        (pytikv.Deadlock("x"), Outcome.NOT_APPLIED, True),
        (pytikv.ConnectionFailed("x"), Outcome.NOT_APPLIED, True),
        (pytikv.KeyExists("x"), Outcome.NOT_APPLIED, False),
        (pytikv.CommitUndetermined("x"), Outcome.UNDETERMINED, False),
        (pytikv.ConnectionFailed("x", outcome=Outcome.UNDETERMINED), Outcome.UNDETERMINED, False),
        (pytikv.ConnectionFailed("x", outcome=Outcome.UNDETERMINED), Outcome.NOT_APPLIED, False),
        (pytikv.WriteConflict("x"), Outcome.APPLIED, False),
        (pytikv.WriteConflict("x"), Outcome.UNDETERMINED, False),
        (ValueError("x"), Outcome.NOT_APPLIED, False),
        (KeyboardInterrupt(), None, False),
    ],
)
def test_errors_that_allow_a_retry(error: BaseException, outcome: Outcome | None, again: bool) -> None:
    assert may_retry(error, outcome) is again


def test_waits_grow_and_are_bounded() -> None:
    tries = attempts(1000)
    waits = []
    while tries.begin() and tries.failed(pytikv.WriteConflict("x"), None):
        waits.append(tries.wait_s)
    assert len(waits) == 999
    assert max(waits[:3]) <= 0.016
    assert max(waits) <= CAP_S
    assert max(waits[8:]) > CAP_S / 2
    assert len(set(waits)) == 999


def test_the_last_error_is_raised_to_the_caller() -> None:
    tries = attempts(2)
    assert tries.begin()
    assert tries.failed(pytikv.WriteConflict("1"), None)
    assert tries.begin()
    assert not tries.failed(pytikv.WriteConflict("2"), None)
    assert not tries.begin()


def test_success_ends_the_loop() -> None:
    tries = attempts(5)
    assert tries.begin()
    tries.end()
    assert not tries.begin()


@pytest.mark.parametrize("count", [5, None])
def test_no_attempt_begins_after_the_ambient_deadline(count: int | None) -> None:
    with pytikv.deadline(0.0):
        tries = attempts(count, clock=Clock(1e12))
        assert tries.begin()
        assert not tries.failed(pytikv.WriteConflict("x"), None)


def test_attempts_continue_until_the_timeout_by_default() -> None:
    clock = Clock(100.0)
    tries = attempts(None, clock=clock, timeout=10.0)
    begun = []
    while tries.begin():
        clock.time += tries.wait_s
        begun.append(clock.time - 100.0)
        clock.time += 0.01
        tries.failed(pytikv.WriteConflict("x"), None)
    assert len(begun) > 30
    assert 9.95 < begun[-1] < 10.0


def test_a_given_number_of_attempts_ignores_the_timeout() -> None:
    clock = Clock()
    tries = attempts(3, clock=clock, timeout=0.1)
    made = 0
    while tries.begin():
        made += 1
        clock.time += 60.0
        tries.failed(pytikv.WriteConflict("x"), None)
    assert made == 3


@pytest.mark.parametrize(
    ("error", "is_pessimistic", "advises"),
    [
        (pytikv.WriteConflict("too late"), False, True),
        (pytikv.WriteConflict("too late"), True, False),
        (pytikv.ConnectionFailed("too late"), False, False),
    ],
)
def test_the_last_error_names_the_attempts(error: pytikv.TikvError, is_pessimistic: bool, advises: bool) -> None:
    clock = Clock()
    tries = attempts(2, clock=clock, is_pessimistic=is_pessimistic)
    tries.begin()
    assert tries.failed(type(error)("first"), None)
    tries.begin()
    clock.time = 1.5
    assert not tries.failed(error, None)
    assert str(error).startswith("too late (gave up after 2 attempts in 1.5 s")
    assert ("pessimistic=True" in str(error)) is advises


def test_other_errors_are_left_alone() -> None:
    error = pytikv.KeyExists("there")
    tries = attempts(None)
    tries.begin()
    assert not tries.failed(error, None)
    assert str(error) == "there"


def test_a_transaction_that_was_not_used_is_found() -> None:
    tries = attempts(5)
    assert tries.begin()
    with pytest.raises(pytikv.InvalidArgument, match="was not used"):
        tries.begin()


@pytest.mark.parametrize("count", [0, -1, 1.5, True])
def test_bad_numbers(count: Any) -> None:
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        with pytest.raises(pytikv.InvalidArgument, match="attempts"):
            db.attempts(count)
        with pytest.raises(pytikv.InvalidArgument, match="attempts"):
            db.run(lambda txn: None, attempts=count)


# --- what lies behind a block -----------------------------------------------------------------------------------------


class Probe:
    """A context manager that records, on exit, whether the loop around it continues directly."""

    def __init__(self) -> None:
        self.seen: list[bool] = []

    def __enter__(self) -> Probe:
        return self

    def __exit__(self, *_: object) -> None:
        caller = sys._getframe(1)
        self.seen.append(falls_through(caller.f_code, caller.f_lasti))

    async def __aenter__(self) -> Probe:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.sleep(0)
        caller = sys._getframe(1)
        self.seen.append(falls_through(caller.f_code, caller.f_lasti))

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


def test_a_failed_commit_is_raised_if_the_loop_does_not_continue() -> None:
    tries = attempts(5)
    assert tries.begin()
    error = pytikv.WriteConflict("x")
    here = sys._getframe()
    assert not tries.commit_failed(error, None, here)
    assert "does not continue directly after the `with` block" in error.__notes__[0]
    assert not tries.begin()


# --- waits and messages -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("pick", "waits_ms"), [(max, [4, 8, 16, 32, 64, 128, 256, 500, 500]), (min, [0] * 9)])
def test_the_range_of_the_waits_doubles_up_to_its_cap(pick, waits_ms):
    clock = Clock()
    clock.rng.uniform = pick
    tries = attempts(10, clock=clock)
    assert tries.wait_s == 0
    waits = []
    while tries.begin() and tries.failed(pytikv.WriteConflict("x"), None):
        waits.append(round(tries.wait_s * 1000))
    assert waits == waits_ms


def test_the_last_wait_leaves_half_of_the_time_for_its_attempt():
    clock = Clock()
    clock.rng.uniform = max
    tries = attempts(None, clock=clock, timeout=0.004)
    tries.begin()
    assert tries.failed(pytikv.WriteConflict("x"), None)
    assert tries.wait_s == 0.002


@pytest.mark.parametrize(("count", "words"), [(1, "1 conflict in 1 s"), (3, "3 conflicts in 3 s")])
def test_a_timeout_counts_only_the_conflicts_before_it(count, words):
    clock = Clock(100.0)
    tries = attempts(10, clock=clock)
    late = pytikv.DeadlineExceeded("late")
    for error in [*(pytikv.WriteConflict("taken") for _ in range(count)), pytikv.ConnectionFailed("down"), late]:
        tries.begin()
        clock.time += 1
        tries.failed(error, None)
    assert late.args == (f"the time ran out after {words}. The last: taken. Then: late",)


def test_a_single_attempt_is_timed_from_its_beginning():
    clock = Clock(100.0)
    tries = attempts(1, clock=clock)
    error = pytikv.ConnectionFailed("down")
    tries.begin()
    clock.time += 2
    assert not tries.body_failed(error, None)
    assert error.args == ("down (gave up after 1 attempt in 2 s)",)


def test_a_commit_in_code_that_cannot_be_read_is_not_retried():
    tries = attempts(5)
    tries.begin()
    assert not tries.commit_failed(pytikv.WriteConflict("x"), None, None)
    assert not tries.begin()
    assert not falls_through(attempts.__code__, -1)


@simulated
async def test_an_asyncio_client_does_not_retry_wrong_arguments(node):
    async with await pytikv.AsyncTransactionClient._open(node.rt, "embedded://:memory:", {}) as db:
        with pytest.raises(pytikv.WrongType, match="needs an async function"):
            await db.run(7)
        with pytest.raises(pytikv.InvalidArgument, match="future"):
            await anext(db.attempts(start_ts=2**63))
