"""How often and how long a call retries, and what its last error says. In virtual time."""

import itertools

import pytest

import pytikv
from pytikv.client.txn.retries.policy import CAP_S
from tests.support.txn_world import simulated

TIMEOUT_S = 10.0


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


@simulated
async def test_the_last_error_is_raised_to_the_caller(node):
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict, match=r"^2 \(gave up after 2 attempts"):
            await db.run(Failing(node, conflicts()), attempts=2)
        assert await db.snapshot().get(b"k") is None


@simulated
async def test_success_ends_the_attempts(node):
    work = Failing(node, [pytikv.WriteConflict("x")])
    async with await connect(node) as db:
        await db.run(work, attempts=5)
        assert await db.snapshot().get(b"k") == b"attempt 2"
    assert len(work.begun) == 2


@pytest.mark.parametrize("count", [5, None])
@simulated
async def test_no_attempt_begins_after_the_ambient_deadline(node, count):
    work = Failing(node, conflicts(), takes_s=2.0)
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict), pytikv.deadline(1.0):
            await db.run(work, attempts=count)
    assert len(work.begun) == 1


@simulated
async def test_attempts_continue_until_the_timeout_by_default(node):
    work = Failing(node, conflicts(), takes_s=0.01)
    async with await connect(node) as db:
        with pytest.raises(pytikv.WriteConflict):
            await db.run(work, attempts=None)
    assert len(work.begun) > 30
    assert TIMEOUT_S - 0.05 < work.begun[-1] < TIMEOUT_S


@simulated
async def test_a_given_number_of_attempts_ignores_the_timeout(node):
    work = Failing(node, conflicts(), takes_s=60.0)
    async with await connect(node, timeout=0.1) as db:
        with pytest.raises(pytikv.WriteConflict):
            await db.run(work, attempts=3)
    assert len(work.begun) == 3


# --- the last error ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "options", "advises"),
    [
        (pytikv.WriteConflict, {"isolation": "SI"}, True),
        (pytikv.WriteConflict, {"isolation": "SI", "pessimistic": True}, False),
        (pytikv.WriteConflict, {}, False),
        (pytikv.ConnectionFailed, {}, False),
    ],
)
@simulated
async def test_the_last_error_names_the_attempts(node, no_pauses, kind, options, advises):
    work = Failing(node, [kind("first"), kind("too late")], takes_s=0.75)
    async with await connect(node) as db:
        with pytest.raises(kind, match=r"^too late \(gave up after 2 attempts in 1\.5 s") as caught:
            await db.run(work, attempts=2, **options)
    assert ("pessimistic=True" in str(caught.value)) is advises


@simulated
async def test_other_errors_are_left_alone(node):
    work = Failing(node, [pytikv.KeyExists("there")])
    async with await connect(node) as db:
        with pytest.raises(pytikv.KeyExists, match=r"^there$"):
            await db.run(work, attempts=None)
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


@simulated
async def test_a_single_attempt_is_timed_from_its_beginning(node):
    error = pytikv.ConnectionFailed("down")
    async with await connect(node) as db:
        await node.rt.sleep(100)
        with pytest.raises(pytikv.ConnectionFailed):
            await db.run(Failing(node, [error], takes_s=2.0), attempts=1)
    assert error.args == ("down (gave up after 1 attempt in 2 s)",)


# --- misuse -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [0, -1, 1.5, True])
def test_bad_numbers(db, count):
    with pytest.raises(pytikv.InvalidArgument, match="attempts"):
        db.run(lambda txn: None, attempts=count)


@simulated
async def test_an_asyncio_client_does_not_retry_wrong_arguments(node):
    async with await connect(node) as db:
        with pytest.raises(pytikv.WrongType, match="needs an async function"):
            await db.run(7)
        with pytest.raises(pytikv.InvalidArgument, match="future"):
            await db.run(Failing(node, []), start_ts=2**63)
