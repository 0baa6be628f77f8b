"""Cuts the changes of a follower's watch into steps of a bounded size."""

from __future__ import annotations

import time
from bisect import bisect_right
from collections.abc import Iterator
from operator import itemgetter
from typing import Final, NamedTuple

from pytikv.backup.markers import MARKER_PREFIX
from pytikv.client.txn.step_size import CHANGE_BYTES
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change

STEP_BYTES: Final = 2 << 20
WHOLE_BYTES: Final = 8 << 20
"""The changes of one commit timestamp come in portions if they take more."""
WAIT_S: Final = 0.2
IDLE_EVERY_S: Final = 1.0

Write = tuple[int, bytes, bytes | None]
"""A commit timestamp, a key, and its new value. None: the key was deleted."""

_commit_ts: Final = itemgetter(0)


class Step(NamedTuple):
    """The next changes in commit order. With them, the target has all changes up to `position`.

    If the step is not whole, it has a portion of the next commit after `position`.
    """

    changes: list[Write]
    position: int
    is_whole: bool = True


def size_of(changes: list[Write]) -> int:
    """Return about the bytes that changes take in memory."""
    return sum(CHANGE_BYTES + len(key) + len(value or b"") for _, key, value in changes)


def steps_of(watch: Watch[Change]) -> Iterator[Step | None]:
    """Iterate without end. None comes after each wait that has led to no step."""
    pending: list[Write] = []
    size, position = 0, int(watch.start_ts)
    complete, idle_at, wait_s = position, 0.0, WAIT_S
    while True:
        taken = watch._next_changes(wait_s)
        new = [(int(one.commit_ts), one.key, one.value) for one in taken if not one.key.startswith(MARKER_PREFIX)]
        pending += new
        size += size_of(new)
        # The last commit may have more changes, unless the watch has gone past it.
        complete = max(complete, int(watch.resume_ts), taken[-1].commit_ts - 1 if taken else 0)
        wait_s = 0.0 if taken else WAIT_S
        if taken and size < STEP_BYTES:
            continue
        cut = bisect_right(pending, complete, key=_commit_ts)
        if complete > position and (pending or time.monotonic() >= idle_at):
            whole, pending = pending[:cut], pending[cut:]
            size, position, idle_at = size_of(pending), complete, time.monotonic() + IDLE_EVERY_S
            yield Step(whole, position)
        elif size >= WHOLE_BYTES and len(pending) > 1:
            # The last change stays behind, so that the commit ends with a step that has changes.
            portion, pending = pending[:-1], pending[-1:]
            size = size_of(pending)
            yield Step(portion, position, is_whole=False)
        elif not taken:
            yield None
