"""The running commits of one client that write into a range which they have read. No I/O and no clock.

A crowd that arrives all at once has no queue yet, and must not put all its locks into the range. So the first commit
gets the range's turn. Most commits are alone, and a ticket would slow them down. They only note the borders of their
range here, and the next commit with one of these borders takes the ticket for them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence

from pytikv.client.txn.retries.turns.needs import Needs, Turn
from pytikv.client.txn.retries.turns.queues import Queues
from pytikv.client.txn.retries.turns.tickets import Ticket
from pytikv.client.txn.serializable.stretches import Stretch
from pytikv.rt.locks import mutex


class Commit:
    """One running commit. `written` are its sorted keys, of which some lie in `stretch`."""

    ticket: Ticket | None = None
    is_over = False

    def __init__(self, written: Sequence[bytes], stretch: Stretch) -> None:
        self.written = written
        self.stretch = stretch


class Commits:
    """Safe for threads. Whoever begins a commit must end it."""

    def __init__(self, queues: Queues, now: Callable[[], float]) -> None:
        self._queues = queues
        self._now = now
        self._mutex = mutex()
        # Windows of time differ in their start, and the heads of a queue in their end.
        self._by_start: dict[bytes, Commit] = {}
        self._by_end: dict[bytes, Commit] = {}

    def begin(self, written: Sequence[bytes], stretches: Sequence[Stretch]) -> Commit | None:
        """Note a commit, or return None if it writes into none of its ranges."""
        for stretch in stretches:
            at = bisect_left(written, stretch.start)
            if at < len(written) and (not stretch.end or written[at] < stretch.end):
                break
        else:
            return None
        commit = Commit(written, stretch)
        for first in (self._by_start.setdefault(stretch.start, commit), self._by_end.setdefault(stretch.end, commit)):
            if first is not commit:
                self._give_turn(first)
        return commit

    def end(self, commit: Commit) -> None:
        """Forget a commit. May be called again."""
        commit.is_over = True
        start, end = commit.stretch.start, commit.stretch.end
        if self._by_start.get(start) is commit:
            del self._by_start[start]
        if self._by_end.get(end) is commit:
            del self._by_end[end]
        if commit.ticket is not None:
            self._queues.leave(commit.ticket, self._now())

    def _give_turn(self, commit: Commit) -> None:
        with self._mutex:
            if commit.ticket is not None:
                return
            turn = Turn(commit.stretch.start, commit.stretch.end)
            commit.ticket = Ticket(Needs(alone=(turn,)))
            commit.ticket.written = commit.written
            self._queues.claim(commit.ticket, self._now())
        # Another thread may have ended the commit before it had the ticket.
        if commit.is_over:
            self._queues.leave(commit.ticket, self._now())
