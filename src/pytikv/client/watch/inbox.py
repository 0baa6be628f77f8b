"""The changes that are ready for the reader. The feed adds them in the background, and the reader may be any thread.

Versions become `Change` objects only when the reader takes them, a few hundred at a time. So a large backlog does not
stop the event loop or the housekeeper's thread for long.

The buffer has these costs:

* Sorting a full buffer of 64 MiB with values of 100 bytes blocks the watch's event loop for about 0.5 s.
* If uncommitted writes alone fill the buffer, the watch tries again every 2 s until their transactions have ended.
* Besides the buffer, a watch needs memory for the messages that it is receiving, and for about a thousandth of the
  temporary file's size. With `ordered=False`, it also uses up to a quarter of `buffer_bytes` to remember the keys that
  it has delivered.
* While rows trickle in, an ordered watch reads its stream only every 20 to 100 ms, because each wake-up takes the GIL
  from other calls.
"""

import threading
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import Final, NamedTuple

from pytikv._support.signals import longest_block_s
from pytikv.client.watch.changes import RESTORE_SOURCE, Change
from pytikv.client.watch.matcher import Version, size_of
from pytikv.rt.locks import OuterMutex
from pytikv.rt.shared import SharedFuture
from pytikv.types import Timestamp

_BATCH: Final = 512
_MOST_HELD_POSITIONS: Final = 64
_commit_ts: Final = itemgetter(0)
_source: Final = itemgetter(5)


class Batch(NamedTuple):
    """Versions in the order of delivery. In an ordered watch, they include all versions of their commit timestamps."""

    versions: list[Version]
    size: int
    position: int
    """All versions up to this timestamp were in earlier batches."""


def changes_of(
    batch: Batch, prefix_bytes: int, *, ordered: bool, skip_source: int | None, hidden: bytes = b""
) -> deque[Change]:
    """Convert a batch of versions to `Change` objects.

    Versions that the store sent twice are dropped, and so are those whose wire key begins with `hidden`.
    """
    changes: deque[Change] = deque()
    add, new = changes.appendleft, tuple.__new__
    commit = start = Timestamp(0)
    before = resume = Timestamp(batch.position)
    next_key = None
    # The loop runs backwards, because only the last change of a commit timestamp moves the position there.
    for commit_ts, start_ts, key, value, old, source, _ in reversed(batch.versions):
        if source == skip_source or (hidden and key.startswith(hidden)):
            continue
        if commit_ts != commit:
            commit = Timestamp(commit_ts)
            if ordered:
                resume = commit
        elif key == next_key:
            continue
        elif ordered:
            if before != commit_ts - 1:
                before = Timestamp(commit_ts - 1)
            resume = before
        if start_ts != start:
            start = Timestamp(start_ts)
        next_key = key
        add(new(Change, (key[prefix_bytes:], value, old or None, commit, resume, start, source)))
    return changes


def _has_restored(versions: list[Version]) -> bool:
    return RESTORE_SOURCE in map(_source, versions)


class Inbox:
    """A queue of batches from one feed to one reader. `on_empty` is called when the reader has finished the last."""

    def __init__(self, start_ts: int, on_empty: Callable[[], None], *, ordered: bool, is_log: bool = False) -> None:
        self.position = start_ts
        """All versions up to this timestamp were added."""
        self.unread = 0
        """The bytes of all batches, including the one that is being read."""
        self.error: Exception | None = None
        """What has ended the feed."""
        self.is_ended = False
        self.held: list[tuple[list[Version], int]] = []
        """The arguments of `add` that wait until the feed has looked for a restore. They count as unread."""
        self.holding: SharedFuture[None] = SharedFuture()
        """Done when `held` has an item."""
        self._on_empty = on_empty
        self._ordered = ordered
        self._is_log = is_log
        self._lock = OuterMutex()
        self._batches: deque[Batch] = deque()
        self._arrival: SharedFuture[None] | None = None
        self._is_sealed = False
        self._drained: SharedFuture[None] = SharedFuture()

    def add(self, versions: list[Version], position: int) -> None:
        """Add versions. All versions up to `position` are among them or were added before."""
        if not self._is_sealed:
            self._add_or_hold(versions, position)

    def seal(self) -> SharedFuture[None]:
        """Ignore further calls of `add`. Return a future that is done when no versions are held any more."""
        self._is_sealed = True
        self._note_drained()
        return self._drained

    def _note_drained(self) -> None:
        if self._is_sealed and not self.held:
            self._drained.set_result(None)

    def _add_or_hold(self, versions: list[Version], position: int) -> None:
        # A follower's log passes on what a restore writes.
        if not self.held and (self._is_log or not _has_restored(versions)):
            self._add(versions, position)
        elif versions or len(self.held) < _MOST_HELD_POSITIONS:
            self.held.append((versions, position))
            with self._lock:
                self.unread += size_of(versions)
            self.holding.set_result(None)

    def let_pass(self, count: int) -> None:
        """Give the first `count` items of `held` to the reader, because a look after their arrival found nothing."""
        held, self.held, self.holding = self.held, [], SharedFuture()
        for at, (versions, position) in enumerate(held):
            with self._lock:
                self.unread -= size_of(versions)
            (self._add if at < count else self._add_or_hold)(versions, position)
        self._note_drained()

    def _add(self, versions: list[Version], position: int) -> None:
        batches, low = [], 0
        while low < len(versions):
            high = low + _BATCH
            if self._ordered and high < len(versions):
                high = bisect_right(versions, versions[high - 1][0], lo=high, key=_commit_ts)
            some = versions[low:high]
            batches.append(Batch(some, size_of(some), self.position))
            low = high
        with self._lock:
            if self.is_ended:
                return
            self.position = position
            for batch in batches:
                self._batches.append(batch)
                self.unread += batch.size
        if batches:
            self._wake()

    def end(self, error: Exception | None, *, discard: bool = False) -> None:
        """End the queue. The reader gets `error` after the waiting batches, or with `discard` at once."""
        # The callback forms a reference cycle with the feed.
        self._on_empty = lambda: None
        with self._lock:
            if discard or not self.is_ended:
                self.is_ended, self.error = True, error
            if discard and self._batches:
                self.position = 0
                self._batches.clear()
        self._wake()

    def _wake(self) -> None:
        with self._lock:
            arrival, self._arrival = self._arrival, None
        if arrival is not None:
            arrival.set_result(None)

    def after(self, finished: Batch | None) -> Batch:
        """Remove the batch that the reader has finished, and return the next. If none waits, the result is empty.

        Calling this again changes nothing, so Ctrl-C cannot make the reader lose a batch.
        """
        with self._lock:
            is_finished = bool(self._batches) and self._batches[0] is finished
            if is_finished:
                self.unread -= self._batches[0].size
                self._batches.popleft()
            batch = self._batches[0] if self._batches else Batch([], 0, self.position)
        if is_finished and not batch.versions:
            self._on_empty()
        return batch

    def arrival(self) -> SharedFuture[None] | None:
        """Return a future for the next batch or the end, or None if there is no need to wait."""
        with self._lock:
            if self._batches or self.is_ended:
                return None
            if self._arrival is None:
                self._arrival = SharedFuture()
            return self._arrival

    def block(self, timeout_s: float) -> None:
        """Block the thread until the next batch, the end or the timeout. It may return earlier. Ctrl-C ends the wait.

        Waiting in an event loop takes system calls in both threads, and each of them hands the GIL over.
        """
        if (arrival := self.arrival()) is not None:
            gate = threading.Lock()
            gate.acquire()
            try:
                if arrival.add_waker(gate.release):
                    gate.acquire(timeout=min(timeout_s, longest_block_s()))
            finally:
                arrival.remove_waker(gate.release)

    def oldest(self, finished: Batch | None) -> int | None:
        """Return the commit timestamp of the first version after the finished batch, or None."""
        with self._lock:
            return next((batch.versions[0][0] for batch in self._batches if batch is not finished), None)
