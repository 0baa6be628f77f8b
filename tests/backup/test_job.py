"""The threads, the rate and the reports that all four operations share."""

import dataclasses
import math
import threading

import pytest

from pytikv import InvalidArgument
from pytikv.backup import Follow, Report, job
from pytikv.backup.format.parts import BackupPart
from pytikv.backup.job import Amount, Job, time_left
from pytikv.backup.spans import Span
from pytikv.errors import WrongType

ALL = Span("txn", b"", b"")


@pytest.fixture
def seen():
    return []


@pytest.fixture
def start(clock, seen):
    """Return a function that starts a job on the test's clock. Its reports go to `seen`."""
    clock.install(job, at=100.0)

    def start(rate=None):
        started = Job(1, rate, lambda report: seen.append(dataclasses.replace(report)))
        started._stop.wait = clock.sleep
        return started

    return start


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((0, None, None), InvalidArgument),
        ((65, None, None), InvalidArgument),
        ((1, 0.99, None), InvalidArgument),
        ((1, math.inf, None), InvalidArgument),
        ((1, math.nan, None), InvalidArgument),
        ((1, True, None), WrongType),
        ((1, "5", None), WrongType),
        ((1, None, "print"), WrongType),
    ],
)
def test_arguments_outside_their_limits_are_refused(arguments, error):
    with pytest.raises(error):
        Job(*arguments)


def test_a_run_at_the_limits_begins_with_an_empty_report():
    assert not any(dataclasses.astuple(Job(64, 1, print).report))


def test_a_misspelt_field_of_a_report_is_refused():
    with pytest.raises(AttributeError):
        Report().pair = 1


def test_each_follow_stops_only_its_own_call():
    one, other = Follow(hold_gc=1), Follow(hold_gc=1)
    assert len({one, other}) == 2
    with pytest.raises(InvalidArgument, match="at least 1 second"):
        Follow(hold_gc=0.99)
    with pytest.raises(TypeError):
        Follow(60)
    for flag in ("is_stopped", "is_paused"):
        with pytest.raises(TypeError):
            Follow(**{flag: True})


def test_one_job_stays_in_the_callers_thread_and_two_work_at_once():
    threads = []
    Job(1, None, None).run(lambda _: threads.append(threading.current_thread()), "ab")
    assert threads == [threading.current_thread()] * 2
    both = threading.Barrier(2, timeout=60)
    Job(2, None, None).run(lambda _: both.wait(), "ab")


def test_the_first_error_ends_a_task_that_waits_for_the_rate():
    has_reported, went_on = threading.Event(), []
    slow = Job(2, 1, lambda _: has_reported.set())

    def work(task):
        if task == "fail":
            has_reported.wait(60)
            raise KeyError(task)
        slow.advance("txn", 1, 60)
        went_on.append(task)

    with pytest.raises(KeyError):
        slow.run(work, ["wait", "fail"])
    assert not went_on


def test_after_a_pause_the_rate_makes_up_for_one_second(start, clock):
    run = start(rate=10)
    clock.sleep(50)
    run.advance("txn", 1, 5)
    assert clock.now == 150
    run.advance("raw", 1, 35)
    assert clock.now == 153


def test_a_short_run_reports_its_time_and_rate(start, clock):
    run = start()
    assert run.finish().rate == 0
    clock.sleep(0.5)
    run.advance("txn", 2, 10)
    assert run.finish() == Report(txn_pairs=2, bytes=10, seconds=0.5, rate=20, seconds_left=0)


def test_a_step_reports_once_a_second_and_counts_no_written_pairs(start, clock, seen):
    step = start().step("deleting")
    for _ in range(5):
        clock.sleep(0.5)
        step.advance("txn", 3, 0)
    assert [(one.step, one.step_pairs, one.pairs) for one in seen] == [("deleting", 6, 0), ("deleting", 12, 0)]


@pytest.mark.parametrize(("span", "expiring", "left"), [(ALL, 0, 6), (ALL, 1, None), (Span("txn", b"k", b""), 0, None)])
def test_only_whole_parts_without_expiry_tell_the_time_left(start, clock, span, expiring, left):
    run = start()
    clock.sleep(30)
    run.expect([(BackupPart("file", ALL, 0, "", 4, 40, expiring), span)])
    clock.sleep(2)
    run.advance("txn", 1, 10)
    assert run.report.seconds_left == left


@pytest.mark.parametrize(
    ("whole", "left"), [((1000, 1000), 99), ((1001, 1000), None), ((20, 30), 1.5), ((20, 31), None), ((5, 5), 0)]
)
def test_an_estimate_needs_a_hundredth_of_the_work_and_guesses_that_agree(whole, left):
    assert time_left(1, Amount(10, 10), Amount(*whole), Amount(*whole)) == left
