"""Groups the changes from a follower's watch into batches of bounded size, called steps."""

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
"""A commit that is larger than this is split across several steps."""
JOINED_BYTES: Final = step_size.STEP_BYTES // 2
"""The limit for commits that are combined into one step, which becomes one transaction in a standby.

It must suit a watch of the standby, which also holds the old values.
"""
WAIT_S: Final = 0.2
IDLE_EVERY_S: Final = 1.0

_commit_ts: Final = itemgetter(0)


class FollowStep(NamedTuple):
    """A batch of changes in commit order. After it, the target has all changes up to `position`.

    If `is_whole` is false, the batch holds only some changes of the next commit after `position`.
    """

    changes: list[Write]
    position: int
    is_whole: bool = True
    restored: Sequence[Span] = ()
    """The spans in which a restore or copy into the source has begun or finished since the previous step."""
    source_holds: str = ""
    """The restores and copies into the source that are unfinished at `position`."""

    @property
    def last_commit(self) -> int:
        """The timestamp of the newest change, or 0."""
        return self.changes[-1][0] if self.changes else 0


def size_of(changes: list[Write]) -> int:
    """Estimate the memory that `changes` use, in bytes."""
    return sum(step_size.CHANGE_BYTES + len(key) + len(value or b"") for _, key, value in changes)


def _whole_steps(changes: list[Write], position: int, replaced: Counter[int]) -> Iterator[FollowStep]:
    """Group complete commits into steps, and pop the size of their old values from `replaced`."""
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
    """Yield steps from `watch` forever. Yield None whenever a wait produces no step, so that the caller can react."""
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
