"""The lines of one client: for each busy key, the call whose turn it is and those that wait. No I/O and no clock.

A call waits in one line, and holds at most smaller keys meanwhile. So no two calls wait for each other. Only the first
waiter of a line watches the holder and the others sleep, so a long line does not make a step slower.

Any number of threads and tasks may share the lines.
"""

from __future__ import annotations

import itertools
import operator
from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

LOCKING_TURNS: Final = 5
"""A line stops locking after this many turns without a rival, so that writers without locks get a chance.

A smaller number wastes more attempts on a rival's commits.
"""
_rank_of: Final = operator.attrgetter("rank")


class Ticket:
    """What the lines know about one call. Class attributes hold the defaults, because most commits are alone."""

    rank = 0
    """The order of arrival. A call keeps it for all its waits."""
    needs: Sequence[bytes] = ()
    attempt_s = 0.0
    """How long its last attempt took."""
    may_go_free = True
    """Whether it leaves a line whose holder has not used its turn."""
    stays_for = 0
    """How many such holders it lets pass first."""
    is_committing = False
    has_met_others = False
    held: Collection[bytes] = ()
    """The keys that it may be holding. They are ordered, so that a simulation can be replayed."""
    waits_at: bytes | None = None
    alarm: SharedFuture[None] | None = None
    """Set when it has become the first of its line, or its wait is over."""

    def wake(self) -> None:
        """Let the call look at its line."""
        if self.alarm is not None:
            self.alarm.set_result(None)


class Line:
    """The calls that want one key."""

    __slots__ = ("holder", "locking_turns", "since", "unused_turns", "waiting")

    def __init__(self, holder: Ticket, now: float) -> None:
        self.holder = holder
        self.since = now
        self.waiting: list[Ticket] = []
        self.unused_turns = 0
        self.locking_turns = 0
        """How many further holders lock their keys at once, because one has met the commit of another client."""


class Lines:
    """All lines of one client. A line exists while it has a holder."""

    def __init__(self) -> None:
        self.mutex = mutex()
        self.by_key: dict[bytes, Line] = {}
        self._ranks = itertools.count(1)

    def take(self, ticket: Ticket, keys: Collection[bytes], now: float, *, insists: bool) -> bytes | None:
        """Return the first key that another call holds. If there is none, or the call `insists`, hold the free keys."""
        by_key, busy = self.by_key, None
        with self.mutex:
            for key in keys:
                line = by_key.get(key)
                if line is not None and line.holder is not ticket:
                    ticket.has_met_others = line.holder.has_met_others = True
                    busy = key
                    break
            if busy is None or insists:
                # The ticket learns of its keys first, so that Ctrl-C loses none.
                ticket.held = dict.fromkeys([*ticket.held, *keys]) if ticket.held else keys
                for key in keys:
                    if key not in by_key:
                        by_key[key] = Line(ticket, now)
        return busy

    def join(self, ticket: Ticket, key: bytes, now: float) -> None:
        """Hold a key if it is free, or else stand in its line until `waits_at` is None again."""
        with self.mutex:
            ticket.rank = ticket.rank or next(self._ranks)
            ticket.held = dict.fromkeys([*ticket.held, key])
            line = self.by_key.setdefault(key, Line(ticket, now))
            if line.holder is ticket:
                line.since = now
            else:
                ticket.waits_at = key
                insort(line.waiting, ticket, key=_rank_of)

    def holds(self, ticket: Ticket, key: bytes) -> bool:
        """Tell whether it is a call's turn at a key."""
        line = self.by_key.get(key)
        return line is not None and line.holder is ticket

    def is_committing_at(self, key: bytes) -> bool:
        """Tell whether a commit of a key is under way."""
        line = self.by_key.get(key)
        return line is not None and line.holder.is_committing

    def contested(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return the keys whose next holders take locks without losing first."""
        return [key for key in keys if (line := self.by_key.get(key)) is not None and line.locking_turns]

    def note_contest(self, key: bytes, *, has_met_commit: bool) -> None:
        """Note whether another client has committed a key during a holder's attempt or its wait for the lock."""
        if (line := self.by_key.get(key)) is not None:
            line.locking_turns = LOCKING_TURNS if has_met_commit else max(0, line.locking_turns - 1)

    def leave(
        self, ticket: Ticket, now: float, *, keeps: bytes | None = None, used: Collection[bytes] | None = None
    ) -> None:
        """Stop waiting, and pass on all keys but `keeps`. `used`: the keys that a call has really used in its turn."""
        with self.mutex:
            if ticket.waits_at is not None:
                self._step_out(ticket, ticket.waits_at)
            for key in ticket.held:
                line = self.by_key.get(key)
                if line is None or line.holder is not ticket or key == keeps:
                    continue
                if used is not None and line.waiting:
                    _dismiss_unless_wanted(line, used)
                self._pass_on(key, now)
            ticket.held = (keeps,) if keeps is not None and keeps in ticket.held else ()

    def _step_out(self, ticket: Ticket, key: bytes) -> None:
        line = self.by_key.get(key)
        waiting = [] if line is None else line.waiting
        at = bisect_left(waiting, ticket.rank, key=_rank_of)
        # Ctrl-C may have come before the ticket was in the line.
        if waiting[at : at + 1] == [ticket]:
            del waiting[at]
        if waiting and not at:
            waiting[0].wake()
        ticket.waits_at = None

    def _pass_on(self, key: bytes, now: float) -> None:
        """Give a key to its first waiter, or free it."""
        line = self.by_key[key]
        if not line.waiting:
            del self.by_key[key]
            return
        # The first waiter is woken early, because nobody else would notice if Ctrl-C came in between.
        first = line.waiting[0]
        first.wake()
        line.holder, line.since = first, now
        self._step_out(first, key)


def _dismiss_unless_wanted(line: Line, used: Collection[bytes]) -> None:
    """Let the waiters go if the holder has not used what the next one needs, because their conflict may be over too."""
    first = line.waiting[0]
    if not first.may_go_free or any(key in used for key in first.needs):
        return
    line.unused_turns += 1
    if line.unused_turns <= first.stays_for:
        return
    line.unused_turns = 0
    free = [ticket for ticket in line.waiting if ticket.may_go_free]
    for ticket in free:
        ticket.wake()
        ticket.waits_at = None
    line.waiting = [ticket for ticket in line.waiting if not ticket.may_go_free]
