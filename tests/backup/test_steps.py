"""How a follower cuts the batches of its watch into steps. The batches are given, so that no timing matters."""

import pytest

from pytikv import Change
from pytikv.backup.follow import steps
from pytikv.backup.markers import MARKER_PREFIX

MIB = 1 << 20


def change(ts, size=1000, *, old=None, key=b"k"):
    """Return a change that counts as `size` bytes: its key, its value and 300."""
    return Change(key, bytes(size - 300 - len(key)), old, ts, 0, 0, 0)


class Batches:
    """A watch from the timestamp 10. A batch is a list of changes, or the position after half a second without any."""

    start_ts = resume_ts = 10

    def __init__(self, batches, clock):
        self._batches, self._clock = list(batches), clock
        self.waits = []

    def _next_changes(self, timeout):
        if not self._batches:
            raise EOFError
        self.waits.append(timeout)
        batch = self._batches.pop(0)
        if isinstance(batch, list):
            return batch
        self.resume_ts = batch
        self._clock.sleep(0.5)
        return []

    def steps(self):
        """Return the timestamps of each step's changes, its position, and whether it is whole."""
        found = []
        with pytest.raises(EOFError):
            found.extend(steps.steps_of(self))
        return [step and ([ts for ts, _, _ in step.changes], step.position, step.is_whole) for step in found]


@pytest.fixture
def cut(clock):
    clock.install(steps)
    return lambda *batches: Batches(batches, clock).steps()


def test_an_idle_follower_moves_on_once_a_second(cut):
    assert cut(11, 12, 13, 13, 13) == [([], 11, True), None, ([], 13, True), None, None]


def test_the_last_commit_waits_until_the_watch_has_passed_it(cut):
    found = cut([change(20), change(25), change(30)], 10, [change(30)], 30)
    assert found == [([20, 25], 29, True), ([30, 30], 30, True)]


def test_reserved_keys_are_not_passed_on(cut):
    assert cut([change(20, key=MARKER_PREFIX + b"x")], 20) == [([], 20, True)]


def test_a_follower_waits_only_after_it_has_found_nothing(clock):
    watch = Batches([[change(20)], 20, 20], clock)
    watch.steps()
    assert watch.waits[1] == 0 < watch.waits[0] == watch.waits[2] < 1


def test_a_backlog_is_passed_on_whenever_it_has_2_mib(cut):
    assert cut([change(20, MIB)], [change(30, MIB - 1)]) == []
    assert cut([change(20, MIB)], [change(30, MIB)], [change(40)]) == [([20], 29, True)]


def test_a_commit_of_8_mib_comes_in_portions_and_ends_with_a_change(cut):
    assert cut([change(11, 4 * MIB), change(11, 4 * MIB - 1)], 11) == [([11, 11], 11, True)]
    assert cut([change(11, 4 * MIB)] * 2, 11) == [([11], 10, False), ([11], 11, True)]
    assert cut([change(11, 3 * MIB)] * 3, 11) == [([11, 11], 10, False), ([11], 11, True)]
    assert cut([change(11, 9 * MIB)], 11) == [([11], 11, True)]


def test_commits_are_joined_up_to_8_mib_with_the_values_that_they_replace(cut):
    old = bytes(8 * MIB - 2000)
    fitting = [change(20, old=old), change(30), change(40, old=old), change(50)]
    assert cut(fitting, 60) == [([20, 30], 39, True), ([40, 50], 60, True)]
    larger = [change(20, old=old), change(30, 1001), change(40, old=old)]
    assert cut(larger, 60) == [([20], 29, True), ([30], 39, True), ([40], 60, True)]


def test_a_step_knows_its_newest_commit():
    assert steps.FollowStep([(ts, b"k", None) for ts in (5, 6, 7)], 9).last_commit == 7
    assert steps.FollowStep([], 9).last_commit == 0
