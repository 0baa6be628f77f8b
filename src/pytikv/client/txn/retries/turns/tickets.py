"""A call's ticket for its turns, and the tables in which the queues find tickets. No I/O, no clock and no mutex."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from pytikv.client.txn.retries.turns.needs import Needs, Turn
from pytikv.client.txn.retries.turns.store_locks import StoreLocks
from pytikv.rt.shared import SharedFuture

T = TypeVar("T")

UNUSED_S: Final = 0.05
"""Unused turns that take less time than this cost less than another attempt of all waiters."""


class Ticket:
    """A call's place in the queues of its turns. `attempt_s`: how long its last attempt took."""

    rank = 0
    """The lower rank is served first."""
    line: Turn | None = None
    """The turn in whose line the ticket stands, until it is next."""
    come: SharedFuture[None] | None = None
    """Exists if the call has to wait, and gets its result when the wait is over."""
    near: SharedFuture[None] | None = None
    """Gets its result when the ticket is next. From then on, the call watches the holders."""
    is_running = False
    began = 0.0
    """When the turn came."""
    active_at = 0.0
    """When the holder last showed progress."""
    was_too_slow = False
    """Whether the holder has lost its turn to a quicker call that could not wait."""
    unused_limit = 1
    unused_limit_s = UNUSED_S
    """After so many unused turns in a row, which have taken so long, the call stops waiting."""
    unused: tuple[int, float] = (0, 0.0)
    """How many turns directly before this one were unused, and how many seconds they took."""
    locks: StoreLocks | None = None
    """The locks at the stores that the call has taken, or that the call before has passed on with the turn."""
    footprint = Needs()
    """Where the call's last attempt has changed something, also outside its turns."""
    is_committing = False
    """Whether the ticket stands for a running commit that has got a free turn (`commits`)."""

    def __init__(self, needs: Needs, attempt_s: float = 0.0) -> None:
        self.needs = needs
        self.attempt_s = attempt_s

    def wake(self) -> None:
        """End the call's wait."""
        if self.come is not None and self.near is not None:
            self.come.set_result(None)
            self.near.set_result(None)


class TurnMap(Generic[T]):
    """A value for each of some turns."""

    def __init__(self) -> None:
        self._rows: dict[Turn, T] = {}
        self._ranges: dict[Turn, T] = {}

    def table_of(self, turn: Turn) -> dict[Turn, T]:
        """Return the table for turns of this kind."""
        return self._rows if turn.end is None else self._ranges

    def meeting(self, turn: Turn) -> list[tuple[Turn, T]]:
        """Return the entry of a row, or those of all ranges that overlap a range."""
        if turn.end is not None:
            return [entry for entry in self._ranges.items() if entry[0].overlaps(turn)]
        return [(turn, self._rows[turn])] if turn in self._rows else []


class Claims:
    """A set of tickets that finds those which exclude a transaction."""

    def __init__(self) -> None:
        self._alone: TurnMap[dict[Ticket, None]] = TurnMap()
        self._shared: TurnMap[dict[Ticket, None]] = TurnMap()

    def add(self, ticket: Ticket) -> None:
        """Enter a ticket at all its turns."""
        for turn, is_alone in ticket.needs.each():
            self._table_of(turn, is_alone).setdefault(turn, {})[ticket] = None

    def discard(self, ticket: Ticket) -> None:
        """Remove a ticket if it is present."""
        for turn, is_alone in ticket.needs.each():
            table = self._table_of(turn, is_alone)
            tickets = table.get(turn, {})
            tickets.pop(ticket, None)
            if not tickets:
                table.pop(turn, None)

    def excluding(self, needs: Needs) -> Iterator[tuple[Turn, Ticket]]:
        """Yield each needed turn with each ticket that cannot run beside it."""
        for turn, is_alone in needs.each():
            entries = self._alone.meeting(turn)
            if is_alone:
                entries += self._shared.meeting(turn)
            for held, tickets in entries:
                for ticket in tickets:
                    # Two ranges may overlap only where neither transaction writes.
                    if held == turn or needs.writes_into(held) or ticket.needs.writes_into(turn):
                        yield turn, ticket

    def tickets_excluding(self, needs: Needs) -> list[Ticket]:
        """Return each ticket of `excluding` once."""
        return list(dict.fromkeys(ticket for _, ticket in self.excluding(needs)))

    def _table_of(self, turn: Turn, is_alone: bool) -> dict[Turn, dict[Ticket, None]]:
        return (self._alone if is_alone else self._shared).table_of(turn)
