"""The steps of a walk: their pace, their spans, and their size after a failure."""

import dataclasses
import math

import pytest

from pytikv.client.txn.batches.step_size import STEP_BYTES, StepTooLarge
from pytikv.errors import CommitUndetermined, InvalidArgument, TransactionTooLarge, WriteConflict, WrongType
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.jobs import Jobs, Pace, Stepped, behind, up_to
from pytikv.model.storage.walk import Progress, Steps, Walk, batches, until_determined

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
    assert behind(SPANS, None) == up_to(SPANS, None) == SPANS
    assert up_to(SPANS, b"e") == [(b"a", b"d"), (b"e", b"e\0")]
    assert behind(SPANS, b"e") == [(b"e\0", b"h")]
    assert behind([(b"e", b"e\0")], b"e") == []


def test_batches_reach_across_spans(letters):
    async def read(core, size):
        return [keys_of(found) async for _, found in batches(core, SPANS, size)]

    assert in_client(letters, read, 4) == [b"abce", b"fg"]
    assert in_client(letters, read, 3) == [b"abc", b"efg", b""]


def test_a_resumed_walk_looks_at_earlier_rows_last_and_keeps_its_position(letters):
    steps, reports = [], []

    async def step(txn, found, position):
        steps.append((keys_of(found), position))
        return len(found)

    end = in_client(letters, lambda core: Walk(core, Pace(2), reports.append).run(SPANS, step, b"c", step))
    assert steps == [(b"ef", b"f"), (b"g", None), (b"ab", None), (b"c", None)]
    assert (reports[0], reports[-1]) == (Progress(2, 2, b"f"), Progress(3, 6, None))
    with pytest.raises(dataclasses.FrozenInstanceError):
        end.rows = 0


def test_each_job_gets_whole_batches(letters):
    seen = []

    async def look(snapshot, found):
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

    async def look(snapshot, found):
        positions.append(keys_of(found))

    in_client(letters, lambda core: Walk(core, Pace(4)).look(SPANS, look, positions.append))
    assert positions == [b"abce", b"e", b"fg", None]


def test_several_jobs_take_each_row_once_and_store_no_position_with_it(letters):
    steps = []

    async def step(txn, found, position):
        if found:
            steps.append((keys_of(found), position))
        return 2 * len(found)

    assert in_client(letters, lambda core: Walk(core, Pace(1, jobs=2)).run(SPANS, step)) == Progress(6, 12, None)
    assert sorted(steps) == [(bytes([letter]), None) for letter in b"abcefg"]


def test_after_a_failure_the_position_before_its_batch_is_stored(letters):
    saved = []

    async def step(txn, found, position):
        if keys_of(found) == b"ce":
            raise ZeroDivisionError
        saved.append(position)
        return 0

    with pytest.raises(ZeroDivisionError):
        in_client(letters, lambda core: Walk(core, Pace(2, jobs=2)).run(SPANS, step))
    assert saved[-1] == b"b"


def test_the_limits_of_a_batch_are_inclusive():
    for fitting, beyond in [(1, 0), (10_240, 10_241)]:
        Steps(None, fitting)
        with pytest.raises(InvalidArgument, match="batch"):
            Steps(None, beyond)


def test_a_single_job_takes_the_spans_whole_and_several_divide_them(letters):
    async def given_spans(core, pace):
        async def step(spans):
            seen.append(list(spans))
            return Stepped(0, None)

        async def after_step(): ...

        seen, jobs = [], Jobs(core, SPANS, None, pace, step)
        assert jobs.position == b""
        await jobs.run(after_step)
        return sorted(seen)

    assert in_client(letters, given_spans, Pace(5)) == [SPANS]
    assert in_client(letters, given_spans, Pace(5, jobs=2)) == [up_to(SPANS, b"f"), behind(SPANS, b"f")]
