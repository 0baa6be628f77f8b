"""The queues for turns within one client. Any number of threads and tasks may share them. No I/O and no clock.

A call joins the queues of all its turns at once, with a `Ticket`. It then waits only for earlier tickets, so no two
calls can wait for each other. A ticket knows only the last ones before it in each queue, so a long queue does not
make joining or leaving slower.

Ranges exclude each other only if they overlap. So the small transactions that had to wait for a large one run side by
side afterwards.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from pytikv.client.txn.retries.turns.needs import Needs, Turn
from pytikv.client.txn.retries.turns.store_locks import StoreLocks
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

MAX_TICKETS: Final = 100_000
MAX_ROW_QUEUES: Final = 100_000
MAX_RANGE_QUEUES: Final = 512
"""Each commit that writes into a range that it has read looks at all of these."""
ABANDONED_S: Final = 60.0


class Ticket:
    """A call's place in the queues of its turns."""

    __slots__ = ("after", "before", "come", "locks", "near", "needs", "number", "since", "written")

    def __init__(self, needs: Needs, written: Sequence[bytes] | None = None) -> None:
        self.needs = needs
        self.written = written
        """The sorted keys of a running commit that has got a free turn (`commits`). None for any other ticket."""
        self.number = 0
        self.before: dict[Ticket, None] = {}
        self.after: dict[Ticket, None] = {}
        self.come: SharedFuture[None] | None = None
        """Set if the call has to wait."""
        self.near: SharedFuture[None] | None = None
        """Comes earlier, when a ticket directly before this one runs. Until then, a waiter has nobody to watch."""
        self.since: float | None = None
        """When the turn came, or its holder last showed progress. None while the call waits."""
        self.locks: StoreLocks | None = None
        """The locks at the stores that the call has taken, or that the call before has passed on with the turn."""


class _Queue:
    """The tickets for one turn, each kind in the order of arrival."""

    __slots__ = ("alone", "shared")

    def __init__(self) -> None:
        self.alone: dict[Ticket, None] = {}
        self.shared: dict[Ticket, None] = {}

    def last_in_the_way(self, is_alone: bool) -> Iterator[Ticket]:
        """Yield the tickets that a new one must wait for. These in turn wait for all earlier ones."""
        last = next(reversed(self.alone), None)
        if last is not None:
            yield last
        if is_alone:
            yield from itertools.takewhile(lambda one: last is None or one.number > last.number, reversed(self.shared))

    def is_in_use(self) -> bool:
        """Tell whether the first in the queue is running, and not waiting for another turn."""
        firsts = (next(iter(self.alone), None), next(iter(self.shared), None))
        return any(first is not None and first.since is not None for first in firsts)


class Queues:
    """All queues of one client. A queue exists while it has a ticket."""

    def __init__(self) -> None:
        self._mutex = mutex()
        self._numbers = itertools.count(1)
        self._rows: dict[bytes, _Queue] = {}
        self._ranges: dict[Turn, _Queue] = {}
        self.tickets: dict[Ticket, None] = {}

    def join(self, ticket: Ticket, now: float) -> bool:
        """Put a ticket at the end of its queues. Return False, without effect, if there is no room."""
        self._make_room(now)
        with self._mutex:
            if self._is_full():
                return False
            before = [other for _, other in self._in_the_way(ticket.needs)]
            self._add(ticket, before, now)
        return True

    def queued_rows(self, keys: Iterable[bytes]) -> list[Turn]:
        """Return the turns of those keys that have a queue."""
        return [Turn(key) for key in keys if key in self._rows]

    def is_wanted(self, turn: Turn) -> bool:
        """Tell whether any ticket is at a turn, or at a range that overlaps it."""
        with self._mutex:
            return any(self._in_the_way(Needs(alone=(turn,))))

    def busy_row(self, written: Iterable[bytes]) -> Turn | None:
        """Return the turn of a row whose holder a commit of these keys would make fail, or None."""
        with self._mutex:
            for key in filter(self._rows.__contains__, written):
                if self._rows[key].is_in_use():
                    return Turn(key)
        return None

    def busy_range(self, needs: Needs, own: Ticket | None = None) -> Turn | None:
        """Return the turn of a range at which a commit should wait for other tickets than its `own`, or None."""
        with self._mutex:
            for turn, other in self._in_the_way(needs):
                if other is not own and _would_conflict(turn, needs, other):
                    return turn
        return None

    def claim(self, ticket: Ticket, now: float) -> None:
        """Give a running commit its turns if they are free."""
        with self._mutex:
            if not self._is_full() and not any(self._in_the_way(ticket.needs)):
                self._add(ticket, (), now)

    def leave(self, ticket: Ticket, now: float) -> StoreLocks | None:
        """Take a ticket out, even one that still waits. Return its locks, unless the next call has inherited them.

        May be called again.
        """
        with self._mutex:
            due = self._remove(ticket, now)
            locks, ticket.locks = ticket.locks, None
            if due:
                due[0].locks, locks = locks, None
        _wake(due)
        return locks

    def pass_stalled(self, ticket: Ticket, now: float, patience_s: float) -> None:
        """End the turns directly before a ticket whose holders have shown no progress for `patience_s`."""
        with self._mutex:
            stalled = [other for other in ticket.before if _is_older(other, now - patience_s)]
            due = [later for other in stalled for later in self._remove(other, now)]
        _wake(due)

    def _make_room(self, now: float) -> None:
        """Drop the oldest ticket of a full table if its call was abandoned. Nobody may ever wait behind that one."""
        with self._mutex:
            oldest = next(iter(self.tickets)) if self._is_full() else None
            due = self._remove(oldest, now) if oldest is not None and _is_older(oldest, now - ABANDONED_S) else []
        _wake(due)

    # --- with the mutex -----------------------------------------------------------------------------------------------

    def _is_full(self) -> bool:
        if len(self.tickets) >= MAX_TICKETS:
            return True
        return len(self._rows) >= MAX_ROW_QUEUES or len(self._ranges) >= MAX_RANGE_QUEUES

    def _in_the_way(self, needs: Needs) -> Iterator[tuple[Turn, Ticket]]:
        for turn, is_alone in _each(needs):
            if turn.end is not None:
                queues = [queue for other, queue in self._ranges.items() if other.overlaps(turn)]
            else:
                queues = [self._rows[turn.start]] if turn.start in self._rows else []
            for queue in queues:
                for ticket in queue.last_in_the_way(is_alone):
                    yield turn, ticket

    def _add(self, ticket: Ticket, before: Sequence[Ticket], now: float) -> None:
        self.tickets[ticket] = None
        ticket.number = next(self._numbers)
        _link(before, ticket)
        if before:
            ticket.come, ticket.near = SharedFuture(), SharedFuture()
            _tell_near([ticket])
        else:
            ticket.since = now
        for turn, is_alone in _each(ticket.needs):
            table, name = self._place_of(turn)
            queue = table.get(name) or table.setdefault(name, _Queue())
            (queue.alone if is_alone else queue.shared)[ticket] = None

    def _remove(self, ticket: Ticket, now: float) -> list[Ticket]:
        """Take a ticket out, and return those whose turn has come."""
        if ticket not in self.tickets:
            return []
        for turn, _ in _each(ticket.needs):
            table, name = self._place_of(turn)
            queue = table.get(name) or _Queue()
            queue.alone.pop(ticket, None)
            queue.shared.pop(ticket, None)
            if not queue.alone and not queue.shared:
                table.pop(name, None)
        for earlier in ticket.before:
            earlier.after.pop(ticket, None)
        for later in ticket.after:
            later.before.pop(ticket, None)
            _link(ticket.before, later)
        due = [later for later in ticket.after if not later.before]
        for later in due:
            later.since = now
        for later in due:
            _tell_near(later.after)
        _tell_near(ticket.after)
        ticket.before, ticket.after = {}, {}
        del self.tickets[ticket]
        return due

    def _place_of(self, turn: Turn) -> tuple[dict[Any, _Queue], object]:
        return (self._rows, turn.start) if turn.end is None else (self._ranges, turn)


def _each(needs: Needs) -> Iterator[tuple[Turn, bool]]:
    for turn in needs.alone:
        yield turn, True
    for turn in needs.shared:
        yield turn, False


def _link(before: Iterable[Ticket], later: Ticket) -> None:
    for earlier in before:
        earlier.after[later] = None
        later.before[earlier] = None


def _tell_near(tickets: Iterable[Ticket]) -> None:
    for ticket in tickets:
        is_near = not ticket.before or any(earlier.since is not None for earlier in ticket.before)
        if is_near and ticket.near is not None:
            ticket.near.set_result(None)


def _wake(due: Iterable[Ticket]) -> None:
    for ticket in due:
        if ticket.come is not None:
            ticket.come.set_result(None)


def _is_older(ticket: Ticket, time: float) -> bool:
    return ticket.since is not None and ticket.since <= time


def _would_conflict(turn: Turn, needs: Needs, other: Ticket) -> bool:
    """Tell whether a commit that has read the range `turn` should wait for another ticket at an overlapping range."""
    if other.written is not None:
        # The other one is committing too, so its keys are known.
        return bool(turn.keys_in(other.written))
    # A commit that only reads the range cannot make the calls in its queue fail.
    return turn in needs.alone
