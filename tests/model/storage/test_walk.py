"""The steps of a walk: their pace, their spans, and their size after a failure."""

import contextlib
import dataclasses
import functools
import math

import pytest

from pytikv.client.txn.batches.step_size import STEP_BYTES, StepTooLarge
from pytikv.errors import CommitUndetermined, InvalidArgument, TransactionTooLarge, WriteConflict, WrongType
from pytikv.jobs.parts import Label
from pytikv.jobs.stored import StoreLedger
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.passes import Pass
from pytikv.model.storage.walk import Pace, Progress, Steps, batches, behind, until_determined

SPANS = [(b"a", b"d"), (b"e", b"h")]


@pytest.fixture
def letters(db):
    with db.begin() as txn:
        txn.batch_put({bytes([letter]): b"." for letter in b"abcdefgh"})
    return db


def keys_of(found):
    return b"".join(key for key, _ in found)


def test_a_low_rate_makes_steps_of_about_a_second():
    paces = [Pace(100), Pace(100, 2, 1000), Pace(100, 4, 50), Pace(100, 64, 1), Pace(1), Pace(10_240)]
    assert [pace.step_rows for pace in paces] == [100, 100, 12, 1, 1, 10_240]


def test_a_pace_beyond_its_limits_is_refused():
    for name, values in {"batch": [0, 10_241], "jobs": [0, 65], "rate": [0.9, math.inf, math.nan]}.items():
        for value in values:
            with pytest.raises(InvalidArgument, match=name):
                Pace(**{name: value})
    with pytest.raises(WrongType, match="not bool"):
        Pace(rate=True)


def test_a_key_divides_spans_and_belongs_to_the_first_part():
    assert behind(SPANS, None) == SPANS
    assert behind(SPANS, b"e") == [(b"e\0", b"h")]
    assert behind([(b"e", b"e\0")], b"e") == []


def test_batches_reach_across_spans(letters):
    async def read(core, size):
        return [keys_of(found) async for _, found in batches(core, SPANS, size)]

    assert in_client(letters, read, 4) == [b"abce", b"fg"]
    assert in_client(letters, read, 3) == [b"abc", b"efg", b""]


class Recorded:
    """A stored walk with a pass that repeats the first one. Each call fails after so many steps."""

    def __init__(self, db, jobs=1):
        self.db, self.jobs, self.steps = db, jobs, []

    def call(self, steps, after=None):
        async def step(name, txn, found, position):
            if len(self.steps) == end:
                raise ZeroDivisionError
            self.steps.append(name + keys_of(found).decode())
            return len(found)

        async def run(core):
            again = Pass(SPANS, functools.partial(step, "again "), is_counted=False, repeats=0)
            passes, ledger = [Pass(SPANS, functools.partial(step, "")), again], StoreLedger(core, Label("w", "w"), "")
            return await Walk(core, Pace(2, self.jobs)).run_passes(ledger, passes, after=after)

        end = len(self.steps) + steps
        with contextlib.suppress(ZeroDivisionError):
            return in_client(self.db, run)


def test_a_walk_that_an_earlier_version_began_looks_at_earlier_rows_last(letters):
    walk = Recorded(letters)
    end = walk.call(9, after=b"c")
    assert (walk.steps, end) == (["ef", "g", "again ab", "again c"], Progress(3, 6, None))
    with pytest.raises(dataclasses.FrozenInstanceError):
        end.rows = 0


def test_a_walk_without_an_interruption_repeats_nothing(letters):
    walk = Recorded(letters)
    assert walk.call(9) == Progress(6, 6, None)
    assert walk.steps == ["ab", "ce", "fg", ""]


@pytest.mark.parametrize("jobs", [1, 3])
def test_calls_of_one_step_finish_a_walk_and_repeat_each_row_once(letters, jobs):
    walk = Recorded(letters, jobs)
    assert any(walk.call(1) for _ in range(12))
    first = [step for step in walk.steps if not step.startswith("again")]
    again = [step.removeprefix("again ") for step in walk.steps if step.startswith("again")]
    # On a cluster, parts that run side by side take their steps in any order.
    assert "".join(sorted(first)) == "".join(sorted(again)) == "abcefg"


def test_each_job_gets_whole_batches(letters):
    seen = []

    async def look(core, snapshot, found):
        seen.append(keys_of(found))

    in_client(letters, lambda core: Walk(core, Pace(4, jobs=2)).look(SPANS, look))
    assert sorted(seen) == [b"abce", b"fg"]


def test_a_step_that_is_too_large_is_halved_down_to_one_row(db):
    sizes = []

    async def work(txn, size):
        sizes.append(size)
        raise TransactionTooLarge("too large")

    with pytest.raises(TransactionTooLarge):
        in_client(db, lambda core: Steps(core, 100).run(work, most=9))
    assert sizes == [9, 4, 2, 1]


def test_a_step_with_conflicts_is_halved_and_locks_a_single_row(db):
    tried = []

    async def work(txn, size):
        tried.append((size, txn.is_pessimistic))
        if size > 1:
            raise WriteConflict("busy")

    in_client(db, lambda core: Steps(core, 4).run(work))
    assert tried == [(4, False), (4, False), (2, False), (2, False), (1, True)]


@pytest.mark.parametrize(("times", "wanted"), [(2, [80, 30, 80, 80]), (1000, [80, 1, 2, 80])])
def test_steps_shrink_to_three_quarters_of_the_limit_and_grow_again(db, times, wanted):
    sizes = []

    async def work(txn, size):
        sizes.append(size)
        if len(sizes) == 1:
            error = StepTooLarge("too large")
            error.size_bytes = times * STEP_BYTES
            raise error

    async def run(core):
        steps = Steps(core, 80)
        for _ in range(3):
            await steps.run(work)

    in_client(db, run)
    assert sizes == wanted


def test_a_commit_that_stays_undetermined_is_reported(db):
    calls = []

    async def commit():
        calls.append(1)
        raise CommitUndetermined("lost")

    with pytest.raises(CommitUndetermined):
        in_client(db, lambda _: until_determined(commit))
    assert len(calls) > 2


def test_a_look_tells_its_position_after_each_batch(letters):
    positions = []

    async def look(core, snapshot, found):
        positions.append(keys_of(found))

    in_client(letters, lambda core: Walk(core, Pace(4)).look(SPANS, look, None, positions.append))
    assert positions == [b"abce", b"e", b"fg", None]


def test_several_jobs_take_each_row_once(letters):
    steps = []

    async def step(txn, found, position):
        steps.append(keys_of(found))
        return 2 * len(found)

    assert in_client(letters, lambda core: Walk(core, Pace(1, jobs=2)).run(SPANS, step)) == Progress(6, 12, None)
    assert b"".join(sorted(steps)) == b"abcefg"


def test_the_limits_of_a_batch_are_inclusive():
    for fitting, beyond in [(1, 0), (10_240, 10_241)]:
        Steps(None, fitting)
        with pytest.raises(InvalidArgument, match="batch"):
            Steps(None, beyond)
