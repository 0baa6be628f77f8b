"""A copy finishes only after its source has been quiet for a while. The tests move the clock past that time."""

import pytest
import time_machine

from pytikv.backup import BackupError, copy, unfinished
from pytikv.backup.follow import mirror
from tests.backup.following import at_once, running

pytestmark = [pytest.mark.usefixtures("no_waits"), pytest.mark.own_server("the test moves the clock of the store")]

HOUR = 3600.0


@pytest.fixture
def clock(no_quiet_time, monkeypatch):
    monkeypatch.setattr(mirror, "QUIET_S", HOUR)
    with time_machine.travel(1_800_000_000) as traveller:
        yield traveller


def goes_on(follower):
    """Fail if the follower has ended. It has noticed its stop, and reached that moment, after three rounds."""
    for _ in range(3):
        assert follower.catch_up() <= follower.position


def test_a_slow_writer_fails_the_copy(data, clock):
    source, target = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, target) as follower:
        clock.shift(2 * HOUR)
        data.put(source, {b"orders": b"1"})
        follower.follow.stop()
        clock.shift(0.9 * HOUR)
        goes_on(follower)
        data.put(source, {b"orders": b"2"})
        with pytest.raises(BackupError, match="still writing"):
            follower.result()
    assert unfinished(target)
    # The next run counts from the last commit too.
    with running(copy, source, target, at_once()) as follower:
        clock.shift(0.9 * HOUR)
        goes_on(follower)
        clock.shift(0.1 * HOUR)
        follower.result()
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])


def test_without_commits_the_quiet_time_counts_from_the_snapshot(data, clock):
    source, target = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, target, at_once()) as follower:
        goes_on(follower)
        clock.shift(HOUR)
        follower.result()
    assert unfinished(target) == []


def test_a_source_that_was_quiet_before_the_stop_causes_no_wait(data, clock):
    source, target = data.filled(txn=5, raw=0), data.new()
    with running(copy, source, target) as follower:
        clock.shift(HOUR)
        follower.stop()
    assert unfinished(target) == []
