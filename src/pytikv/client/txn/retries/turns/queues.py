"""The queues for turns within one client. Any number of threads and tasks may share them. No I/O and no clock.

A call asks for all its turns at once, with a `Ticket`, which goes through up to three states:

    in line   It waits at one turn, behind a ticket that is next there. At its other turns it holds up nobody.
    next      It waits only for running tickets. Later ones line up behind it, so that it cannot starve.
    running   It holds its turns.

A ticket waits only for running tickets and for lower ranks, so no two calls can wait for each other. Only the head of
a line is ever examined, so a long line does not make a step slower.
"""

from __future__ import annotations

import heapq
import itertools
import operator
from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from typing import Final

from pytikv.client.txn.retries.turns.needs import Needs, Turn
from pytikv.client.txn.retries.turns.store_locks import StoreLocks
from pytikv.client.txn.retries.turns.tickets import Claims, Ticket, TurnMap
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

MAX_TICKETS: Final = 100_000
MAX_ROW_QUEUES: Final = 100_000
MAX_RANGE_QUEUES: Final = 512
"""Each commit that writes into a range that it has read may look at all of these."""
ABANDONED_S: Final = 60.0
BUSY_PATIENCE: Final = 5
"""A holder that shows progress may keep its turn so many times longer than a silent one."""
_LONGEST_SILENCE_S: Final = 3.0
_SPREAD: Final = 1.25
_LARGE_CROWD: Final = 256
_NOISE_S: Final = 0.01
_HEAD_START: Final = 1 << 60
_rank_of: Final = operator.attrgetter("rank")


class Queues:
    """All queues of one client. A queue exists while it has a ticket."""

    def __init__(self) -> None:
        self._mutex = mutex()
        self._ranks = itertools.count(1)
        self._running = Claims()
        self._next = Claims()
        self._lines: TurnMap[list[Ticket]] = TurnMap()
        self._lengths: TurnMap[int] = TurnMap()
        self.tickets: dict[Ticket, None] = {}

    def join(self, ticket: Ticket, now: float) -> bool:
        """Put a ticket into its queues, at the end unless it has a rank. Return False if there is no room."""
        with self._mutex:
            if not self._has_room(ticket):
                self._drop_abandoned(now)
            if not self._has_room(ticket):
                return False
            self._add(ticket, now)
        return True

    def claim(self, ticket: Ticket, now: float) -> None:
        """Give a running commit its turns if they are free."""
        with self._mutex:
            if self._has_room(ticket) and not any(self._contested(ticket.needs)):
                self._add(ticket, now)

    def contested(self, needs: Needs) -> set[Turn]:
        """Return those of some turns at which a new ticket would wait."""
        with self._mutex:
            return set(self._contested(needs))

    def has_several(self, turn: Turn) -> bool:
        """Tell whether more than one ticket needs a turn."""
        with self._mutex:
            return self._lengths.table_of(turn).get(turn, 0) > 1

    def busy_turn(self, needs: Needs, own: Sequence[Ticket]) -> Turn | None:
        """Return a turn at which a commit conflicts with a running ticket, or None."""
        with self._mutex:
            for turn, holder in self._running.excluding(needs):
                if holder not in own and _would_conflict(turn, needs, holder):
                    return turn
        return None

    def leave(self, ticket: Ticket, now: float, unused: Sequence[Turn] = ()) -> StoreLocks | None:
        """Take a ticket out, even one that still waits. Return its locks, unless the next call has inherited them.

        `unused`: the turns that the holder had alone, and at which it has changed nothing. May be called again.
        """
        with self._mutex:
            count, seconds = 0, 0.0
            if unused and ticket in self.tickets and not self._has_conflict_with_next(ticket):
                count, seconds = ticket.unused[0] + 1, ticket.unused[1] + now - ticket.began
                self._dismiss(Needs(alone=tuple(unused)), count, seconds, now)

            # The heir may wake in another thread, so it gets the locks before the turn.
            self._forget(ticket)
            locks, ticket.locks = ticket.locks, None
            heir = next(filter(self._may_run, self._next.tickets_excluding(ticket.needs)), None)
            if heir is not None:
                heir.locks, locks = locks, None
                heir.unused = count, seconds
            self._advance(ticket, now)
        return locks

    def pass_stalled(self, ticket: Ticket, now: float, patience_s: float) -> None:
        """End the turns in a waiter's way whose holders have shown no progress for `patience_s`, or never end."""
        with self._mutex:
            for holder in self._holders_before(ticket):
                is_silent = now - holder.active_at >= patience_s and not _is_on_time(holder, now)
                if is_silent or now - holder.began >= BUSY_PATIENCE * patience_s:
                    self._remove(holder, now)

    def dismiss_if_slow(self, ticket: Ticket, now: float, slow_s: float) -> None:
        """Let a waiter go without a turn if a holder in its way has been running for `slow_s`."""
        # In a large crowd the client itself is slow, and more attempts would make that worse.
        if len(self.tickets) > _LARGE_CROWD:
            return
        with self._mutex:
            if any(now - holder.began >= slow_s for holder in self._holders_before(ticket)):
                self._remove(ticket, now)
                ticket.wake()

    def pass_slower(self, ticket: Ticket, now: float, left_s: float) -> None:
        """Move a waiter to the front if a much slower call has its turn. Without turns it would win against that one.

        The holder loses its turn if the rest of its attempt takes longer than the waiter has left.
        """
        with self._mutex:
            for holder in self._holders_before(ticket):
                ran_s = now - holder.began
                if max(holder.attempt_s, ran_s) <= 2 * ticket.attempt_s + _NOISE_S:
                    continue
                if ticket.rank > 0:
                    self._unplace(ticket)
                    ticket.rank -= _HEAD_START
                    self._place(ticket, now)
                    self._advance(ticket, now)
                # A holder that is overdue is expected to be late by as much again.
                if abs(holder.attempt_s - ran_s) >= left_s:
                    holder.was_too_slow = True
                    self._remove(holder, now)

    # --- with the mutex -----------------------------------------------------------------------------------------------

    def _has_room(self, ticket: Ticket) -> bool:
        for turn, _ in ticket.needs.each():
            lengths = self._lengths.table_of(turn)
            limit = MAX_ROW_QUEUES if turn.end is None else MAX_RANGE_QUEUES
            if turn not in lengths and len(lengths) >= limit:
                return False
        return len(self.tickets) < MAX_TICKETS

    def _drop_abandoned(self, now: float) -> None:
        """Drop the oldest ticket if its call was abandoned. Nobody may ever wait behind that one and pass it."""
        oldest = next(iter(self.tickets), None)
        if oldest is not None and oldest.is_running and now - oldest.active_at >= ABANDONED_S:
            self._remove(oldest, now)

    def _contested(self, needs: Needs) -> Iterable[Turn]:
        return (turn for claims in (self._running, self._next) for turn, _ in claims.excluding(needs))

    def _holders_before(self, ticket: Ticket) -> list[Ticket]:
        if ticket.is_running or ticket not in self.tickets:
            return []
        return self._running.tickets_excluding(ticket.needs)

    def _has_conflict_with_next(self, holder: Ticket) -> bool:
        """Calls that take the next number have met at the first one, but go on conflicting at their counter."""
        return any(holder.footprint.meets(one.footprint) for one in self._next.tickets_excluding(holder.needs))

    def _dismiss(self, unused: Needs, count: int, seconds: float, now: float) -> None:
        """Let the waiters go without a turn. Like the last `count` holders, they may no longer write there."""

        def has_seen_enough(waiter: Ticket) -> bool:
            return count >= waiter.unused_limit and seconds >= waiter.unused_limit_s

        while waiters := list(filter(has_seen_enough, self._next.tickets_excluding(unused))):
            for waiter in waiters:
                self._remove(waiter, now)
                waiter.wake()

    def _add(self, ticket: Ticket, now: float) -> None:
        ticket.rank = ticket.rank or next(self._ranks)
        if not self._may_run(ticket):
            ticket.come, ticket.near = SharedFuture(), SharedFuture()
        self.tickets[ticket] = None
        self._count(ticket, 1)
        self._place(ticket, now)

    def _remove(self, ticket: Ticket, now: float) -> None:
        self._forget(ticket)
        self._advance(ticket, now)

    def _forget(self, ticket: Ticket) -> None:
        if ticket in self.tickets:
            self._unplace(ticket)
            del self.tickets[ticket]
            self._count(ticket, -1)

    def _count(self, ticket: Ticket, change: int) -> None:
        for turn, _ in ticket.needs.each():
            lengths = self._lengths.table_of(turn)
            lengths[turn] = lengths.get(turn, 0) + change
            if lengths[turn] <= 0:
                del lengths[turn]

    def _lines_for(self, ticket: Ticket) -> Iterable[Turn]:
        """Return the turns at which an earlier ticket is next."""
        return (turn for turn, other in self._next.excluding(ticket.needs) if other.rank < ticket.rank)

    def _may_run(self, ticket: Ticket) -> bool:
        return not any(self._running.excluding(ticket.needs)) and not any(self._lines_for(ticket))

    def _place(self, ticket: Ticket, now: float) -> None:
        """Give a ticket the state that the others allow."""
        turn = next(iter(self._lines_for(ticket)), None)
        if turn is not None:
            insort(self._lines.table_of(turn).setdefault(turn, []), ticket, key=_rank_of)
            ticket.line = turn
        elif any(self._running.excluding(ticket.needs)):
            self._next.add(ticket)
            assert ticket.near is not None
            ticket.near.set_result(None)
        else:
            self._running.add(ticket)
            ticket.began = ticket.active_at = now
            ticket.is_running = True
            ticket.wake()

    def _unplace(self, ticket: Ticket) -> None:
        turn, ticket.line = ticket.line, None
        if turn is None:
            self._running.discard(ticket)
            self._next.discard(ticket)
            return
        lines = self._lines.table_of(turn)
        del lines[turn][bisect_left(lines[turn], ticket.rank, key=_rank_of)]
        if not lines[turn]:
            del lines[turn]

    def _advance(self, gone: Ticket, now: float) -> None:
        """Move up the tickets that have waited for one that has left its place."""
        due = list(filter(self._may_run, self._next.tickets_excluding(gone.needs)))
        for ticket in due:
            self._unplace(ticket)
            self._place(ticket, now)
        turns = dict.fromkeys(turn for ticket in (gone, *due) for turn, _ in ticket.needs.each())
        self._advance_lines(dict(entry for turn in turns for entry in self._lines.meeting(turn)), now)

    def _advance_lines(self, lines: dict[Turn, list[Ticket]], now: float) -> None:
        """Place the heads of some lines again, lowest rank first, until each line is held up at its own turn."""
        heads = [(line[0].rank, number, line) for number, line in enumerate(lines.values())]
        heapq.heapify(heads)
        while heads:
            _, number, line = heapq.heappop(heads)
            head = line[0]
            if any(turn == head.line for turn in self._lines_for(head)):
                continue
            self._unplace(head)
            self._place(head, now)
            if line:
                heapq.heappush(heads, (line[0].rank, number, line))


def _is_on_time(holder: Ticket, now: float) -> bool:
    """Tell whether a holder should end soon, by the length of its last attempt."""
    return holder.attempt_s < _LONGEST_SILENCE_S and now - holder.began < _SPREAD * holder.attempt_s


def _would_conflict(turn: Turn, needs: Needs, holder: Ticket) -> bool:
    """Tell whether a commit and a holder that meet at a turn cannot both succeed."""
    if turn.end is None:
        return True
    if holder.is_committing:
        return holder.needs.writes_into(turn)
    if turn not in needs.alone:
        return False
    # The head of a queue has moved since the holder's last attempt, but its range keeps one border.
    if any(held.end is not None and (held.start == turn.start or held.end == turn.end) for held in holder.needs.alone):
        return True
    return any(held.end is not None and needs.writes_into(held) for held, _ in holder.needs.each())
