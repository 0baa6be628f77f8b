"""The running commits of one client, by the rows and ranges at which only one of them can succeed. No I/O, no clock.

A crowd that arrives all at once has no queue yet. If all of it sent prewrites, the first retry would wait behind
thousands of requests that must fail. So the first commit gets the turn, and the others stop. Most commits are alone,
and a ticket would slow them down. They only note their keys and the borders of their range here, and the next commit
with one of these takes the ticket for them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence

from pytikv.client.txn.retries.turns.needs import MAX_TURNS, Needs, Turn
from pytikv.client.txn.retries.turns.queues import Queues
from pytikv.client.txn.retries.turns.tickets import Ticket
from pytikv.client.txn.serializable.stretches import Stretch
from pytikv.rt.locks import mutex


class Commit:
    """One running commit. `written` are its sorted keys, and `rows` those of them that are noted."""

    tickets: tuple[Ticket, ...] = ()
    stretch: Stretch | None = None
    """The first range that the commit has read and writes into."""
    has_rival = False
    """Whether an earlier commit was running at one of its rows or at its range."""
    is_over = False

    def __init__(self, written: Sequence[bytes], is_optimistic: bool) -> None:
        self.written = written
        # A pessimistic commit has its locks already.
        self.rows = written[:MAX_TURNS] if is_optimistic else ()


class Commits:
    """Safe for threads. Whoever begins a commit must end it."""

    def __init__(self, queues: Queues, now: Callable[[], float]) -> None:
        self._queues = queues
        self._now = now
        self._mutex = mutex()
        self._by_row: dict[bytes, Commit] = {}
        # Windows of time differ in their start, and the heads of a queue in their end.
        self._by_start: dict[bytes, Commit] = {}
        self._by_end: dict[bytes, Commit] = {}

    def begin(self, commit: Commit, stretches: Sequence[Stretch]) -> None:
        """Note a commit that has read some ranges."""
        for key in commit.rows:
            first = self._by_row.setdefault(key, commit)
            if first is not commit:
                commit.has_rival = True
                self._give_turn(first, Turn(key))
        for stretch in stretches:
            at = bisect_left(commit.written, stretch.start)
            if at < len(commit.written) and (not stretch.end or commit.written[at] < stretch.end):
                self._note_range(commit, stretch)
                return

    def _note_range(self, commit: Commit, stretch: Stretch) -> None:
        commit.stretch = stretch
        for first in (self._by_start.setdefault(stretch.start, commit), self._by_end.setdefault(stretch.end, commit)):
            if first is not commit and first.stretch is not None:
                commit.has_rival = True
                self._give_turn(first, Turn(first.stretch.start, first.stretch.end))

    def end(self, commit: Commit) -> None:
        """Forget a commit. May be called again."""
        commit.is_over = True
        for key in commit.rows:
            if self._by_row.get(key) is commit:
                del self._by_row[key]
        if commit.stretch is not None:
            start, end = commit.stretch.start, commit.stretch.end
            if self._by_start.get(start) is commit:
                del self._by_start[start]
            if self._by_end.get(end) is commit:
                del self._by_end[end]
        for ticket in commit.tickets:
            self._queues.leave(ticket, self._now())

    def _give_turn(self, commit: Commit, turn: Turn) -> None:
        with self._mutex:
            if any(turn in ticket.needs.alone for ticket in commit.tickets):
                return
            ticket = Ticket(Needs(alone=(turn,), written=commit.written))
            ticket.is_committing = True
            commit.tickets += (ticket,)
            self._queues.claim(ticket, self._now())
        # Another thread may have ended the commit before it had the ticket.
        if commit.is_over:
            self._queues.leave(ticket, self._now())
