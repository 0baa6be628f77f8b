"""Cuts the changes of a follower's watch into steps of a bounded size."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from pytikv.backup.format.logs import Write
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.spans import Span
from pytikv.client.handover import next_changes
from pytikv.client.txn.batches import step_size
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change
from pytikv.rt.clock import monotonic

STEP_BYTES: Final = 2 << 20
WHOLE_BYTES: Final = 8 << 20
"""A commit that is larger than this is passed on in portions."""
JOINED_BYTES: Final = step_size.STEP_BYTES // 2
"""A step is one transaction of a copy's target. So it joins only as many commits as suit a watch of that target, which
also holds the values that they replace."""
WAIT_S: Final = 0.2
IDLE_EVERY_S: Final = 1.0

_commit_ts: Final = itemgetter(0)


class FollowStep(NamedTuple):
    """The next changes in commit order. With them, the target has all changes up to `position`.

    If the step is not whole, it has a portion of the next commit after `position`.
    """

    changes: list[Write]
    position: int
    is_whole: bool = True
    restored: Sequence[Span] = ()
    """Where a restore or copy into the source has begun or finished since the previous step."""
    source_holds: str = ""
    """The restores and copies into the source that are unfinished at `position`."""

    @property
    def last_commit(self) -> int:
        """The timestamp of the newest change, or 0."""
        return self.changes[-1][0] if self.changes else 0


def size_of(changes: list[Write]) -> int:
    """Return about the bytes that changes take in memory."""
    return sum(step_size.CHANGE_BYTES + len(key) + len(value or b"") for _, key, value in changes)


def _whole_steps(changes: list[Write], position: int, replaced: Counter[int]) -> Iterator[FollowStep]:
    """Join whole commits into steps. This removes them from `replaced`, which has the bytes of their old values."""
    joined: list[Write] = []
    joined_size = 0
    for commit_ts, group in groupby(changes, _commit_ts):
        commit = list(group)
        size = size_of(commit) + replaced.pop(commit_ts, 0)
        if joined and joined_size + size > JOINED_BYTES:
            yield FollowStep(joined, commit_ts - 1)
            joined, joined_size = [], 0
        joined += commit
        joined_size += size
    yield FollowStep(joined, position)


def steps_of(watch: Watch[Change]) -> Iterator[FollowStep | None]:
    """Iterate without end. None comes after each wait that has led to no step."""
    pending: list[Write] = []
    replaced: Counter[int] = Counter()
    size, position = 0, int(watch.start_ts)
    complete, idle_at, wait_s = position, 0.0, WAIT_S
    while True:
        taken = next_changes(watch, wait_s)
        wanted = [one for one in taken if not one.key.startswith(MARKER_PREFIX)]
        for one in wanted:
            if one.old:
                replaced[one.commit_ts] += len(one.old)
        new = [(int(one.commit_ts), one.key, one.value) for one in wanted]
        pending += new
        size += size_of(new)
        # The last commit may have more changes, unless the watch has gone past it.
        complete = max(complete, int(watch.resume_ts), taken[-1].commit_ts - 1 if taken else 0)
        wait_s = 0.0 if taken else WAIT_S
        if taken and size < STEP_BYTES:
            continue
        cut = bisect_right(pending, complete, key=_commit_ts)
        if complete > position and (pending or monotonic() >= idle_at):
            whole, pending = pending[:cut], pending[cut:]
            size, position, idle_at = size_of(pending), complete, monotonic() + IDLE_EVERY_S
            yield from _whole_steps(whole, position, replaced)
        elif size >= WHOLE_BYTES and len(pending) > 1:
            # The last change stays behind, so that the commit ends with a step that has changes.
            portion, pending = pending[:-1], pending[-1:]
            size = size_of(pending)
            yield FollowStep(portion, position, is_whole=False)
        elif not taken:
            yield None
