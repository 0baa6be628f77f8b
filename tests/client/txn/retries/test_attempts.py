"""How often and how long a call retries, and what its last error says. In virtual time."""

from __future__ import annotations

import contextlib
import itertools

import pytest

import pytikv
from pytikv.client.txn.retries.policy import CAP_S
from tests.support.txn_world import simulated

TIMEOUT_S = 10.0


async def by_run(db, work, count, **options):
    await db.run(work, attempts=count, **options)


async def by_loop(db, work, count, **options):
    async for txn in db.attempts(count, **options):
        async with txn:
            await work(txn)


both_ways = pytest.mark.parametrize("retry", [by_run, by_loop])


async def connect(node, timeout=TIMEOUT_S):
    return await pytikv.AsyncTransactionClient._open(node.rt, "embedded://:memory:", {"timeout": timeout})


class Failing:
    """The body of a transaction that takes some time, and raises the next error while there is one."""

    def __init__(self, node, errors, takes_s=0.0):
        self.begun = []
        self._rt = node.rt
        self._made_at = node.rt.now()
        self._errors = iter(errors)
        self._takes_s = takes_s

    async def __call__(self, txn):
        self.begun.append(self._rt.now() - self._made_at)
        await txn.put(b"k", b"attempt %d" % len(self.begun))
        await self._rt.sleep(self._takes_s)
        error = next(self._errors, None)
        if error is not None:
            raise error


def conflicts():
    return (pytikv.WriteConflict(str(number)) for number in itertools.count(1))


@pytest.fixture
def no_pauses(node, monkeypatch):
    monkeypatch.setattr(node.rt.rng, "random", lambda: 0.0)


# --- limits -----------------------------------------------------------------------------------------------------------


@simulated
async def test_pauses_are_random_and_grow_up_to_a_cap(node):
    work = Failing(node, conflicts())
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict):
            await db.run(work, attempts=100)
    pauses = [later - earlier for earlier, later in itertools.pairwise(work.begun)]
    assert len(set(pauses)) == 99
    assert max(pauses[:3]) <= 0.016
    assert CAP_S / 2 < max(pauses) <= CAP_S


@both_ways
@simulated
async def test_the_last_error_is_raised_to_the_caller(node, retry):
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict, match=r"^2 \(gave up after 2 attempts"):
            await retry(db, Failing(node, conflicts()), 2)
        assert await db.snapshot().get(b"k") is None


@both_ways
@simulated
async def test_success_ends_the_attempts(node, retry):
    work = Failing(node, [pytikv.WriteConflict("x")])
    async with await connect(node) as db:
        await retry(db, work, 5)
        assert await db.snapshot().get(b"k") == b"attempt 2"
    assert len(work.begun) == 2


@both_ways
@pytest.mark.parametrize("count", [5, None])
@simulated
async def test_no_attempt_begins_after_the_ambient_deadline(node, retry, count):
    work = Failing(node, conflicts(), takes_s=2.0)
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict), pytikv.deadline(1.0):
            await retry(db, work, count)
    assert len(work.begun) == 1


@both_ways
@simulated
async def test_attempts_continue_until_the_timeout_by_default(node, retry):
    work = Failing(node, conflicts(), takes_s=0.01)
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict):
            await retry(db, work, None)
    assert len(work.begun) > 30
    assert TIMEOUT_S - 0.05 < work.begun[-1] < TIMEOUT_S


@both_ways
@simulated
async def test_a_given_number_of_attempts_ignores_the_timeout(node, retry):
    work = Failing(node, conflicts(), takes_s=60.0)
    async with await connect(node, timeout=0.1) as db:
        with pytest.raises(pytikv.WriteConflict):
            await retry(db, work, 3)
    assert len(work.begun) == 3


# --- the last error ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "options", "advises"),
    [
        (pytikv.WriteConflict, {}, True),
        (pytikv.WriteConflict, {"pessimistic": True}, False),
        (pytikv.WriteConflict, {"isolation": "serializable"}, False),
        (pytikv.ConnectionFailed, {}, False),
    ],
)
@both_ways
@simulated
async def test_the_last_error_names_the_attempts(node, no_pauses, retry, kind, options, advises):
    work = Failing(node, [kind("first"), kind("too late")], takes_s=0.75)
    async with await connect(node) as db:
        with pytest.raises(kind, match=r"^too late \(gave up after 2 attempts in 1\.5 s") as caught:
            await retry(db, work, 2, **options)
    assert ("pessimistic=True" in str(caught.value)) is advises


@both_ways
@simulated
async def test_other_errors_are_left_alone(node, retry):
    work = Failing(node, [pytikv.KeyExists("there")])
    async with await connect(node) as db:
        with pytest.raises(pytikv.KeyExists, match=r"^there$"):
            await retry(db, work, None)
    assert len(work.begun) == 1


@pytest.mark.parametrize(("count", "words"), [(1, "1 conflict in 1 s"), (3, "3 conflicts in 3 s")])
@simulated
async def test_a_timeout_counts_only_the_conflicts_before_it(node, no_pauses, count, words):
    late = pytikv.DeadlineExceeded("late")
    errors = [*(pytikv.WriteConflict("taken") for _ in range(count)), pytikv.ConnectionFailed("down"), late]
    async with await connect(node) as db:
        await node.rt.sleep(100)
        with pytest.raises(pytikv.DeadlineExceeded):
            await db.run(Failing(node, errors, takes_s=1.0), attempts=len(errors))
    assert str(late).startswith(f"the time ran out after {words}. The last: taken. Then: late (gave up after")


@both_ways
@simulated
async def test_a_single_attempt_is_timed_from_its_beginning(node, retry):
    error = pytikv.ConnectionFailed("down")
    async with await connect(node) as db:
        await node.rt.sleep(100)
        with pytest.raises(pytikv.ConnectionFailed):
            await retry(db, Failing(node, [error], takes_s=2.0), 1)
    assert error.args == ("down (gave up after 1 attempt in 2 s)",)


# --- misuse -----------------------------------------------------------------------------------------------------------


def test_a_transaction_that_was_not_used_is_found(db):
    loop = db.attempts(5)
    unused = next(loop)
    with pytest.raises(pytikv.InvalidArgument, match="was not used"):
        next(loop)
    unused.rollback()


def returning(loop, work):
    for txn in loop:
        with txn:
            return work(txn)
    return None


def through_a_stack(loop, work):
    for txn in loop:
        with contextlib.ExitStack() as stack:
            work(stack.enter_context(txn))


@pytest.mark.parametrize("program", [returning, through_a_stack])
def test_a_failed_commit_is_raised_unless_the_loop_is_known_to_continue(db, program):
    rival = db.begin()
    rival.put(b"k", b"theirs")

    def overtaken(txn):
        txn.put(b"k", b"mine")
        rival.commit()

    loop = db.attempts(5)
    with pytest.raises(pytikv.WriteConflict) as caught:
        program(loop, overtaken)
    assert "does not continue directly after the `with` block" in caught.value.__notes__[0]
    assert list(loop) == []


@pytest.mark.parametrize("count", [0, -1, 1.5, True])
def test_bad_numbers(db, count):
    with pytest.raises(pytikv.InvalidArgument, match="attempts"):
        db.attempts(count)
    with pytest.raises(pytikv.InvalidArgument, match="attempts"):
        db.run(lambda txn: None, attempts=count)


@simulated
async def test_an_asyncio_client_does_not_retry_wrong_arguments(node):
    async with await connect(node) as db:
        with pytest.raises(pytikv.WrongType, match="needs an async function"):
            await db.run(7)
        with pytest.raises(pytikv.InvalidArgument, match="future"):
            await anext(db.attempts(start_ts=2**63))
