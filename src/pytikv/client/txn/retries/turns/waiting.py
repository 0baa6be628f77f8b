"""How one call gets the turns of a ticket: first in its own client's queues, then at the stores."""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from pytikv._interrupts import ignore_timeout
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.retries.turns.queues import Queues
from pytikv.client.txn.retries.turns.store_locks import Rivals, StoreLocks
from pytikv.client.txn.retries.turns.tickets import Ticket

_LAST_LOOK: Final = 1 / 8
"""The part of its time that a waiter has left when it looks at the holders for the last time."""


class Limits(NamedTuple):
    """What a call can afford when it waits."""

    until: float
    patient_until: float
    """If the queue does not move at this time, the call goes on without a turn. Usually infinite."""
    attempt_s: float
    """How long its last attempt took."""
    is_last: bool
    """Whether only one attempt is left."""


class Wait:
    """One wait. It passes a holder that has shown no progress for `patience_s`."""

    def __init__(self, backend: TxnBackend, ticket: Ticket, limits: Limits, patience_s: float) -> None:
        self._backend = backend
        self._ticket = ticket
        self._began = backend.rt.now()
        self._patient_until = limits.patient_until
        self.until = limits.until
        self.patience_s = patience_s
        self.is_interrupted = False
        """Whether the call has left the store's queue to see if it still needs its turn."""

    async def in_client(self, queues: Queues) -> bool:
        """Wait until the ticket runs or is dismissed. Return False if the time is over first."""
        rt, ticket = self._backend.rt, self._ticket
        while ticket.come is not None and ticket.near is not None and not ticket.come.done():
            now = rt.now()
            left_s = self.until - now
            if left_s <= 0:
                return False
            if now >= self._patient_until:
                self._patient_until = math.inf
                queues.dismiss_if_slow(ticket, now, (now - self._began) / 2)
            queues.pass_slower(ticket, now, left_s)
            if ticket.near.done():
                queues.pass_stalled(ticket, now, self.patience_s)
                event, pause_s = ticket.come, self.patience_s / 2
            else:
                # A line may have thousands of calls, so they look less and less often.
                event, pause_s = ticket.near, max(self.patience_s, now - self._began)
            pause_s = min(pause_s, max(left_s / 2, (self.until - self._began) * _LAST_LOOK))
            with ignore_timeout():
                await rt.wait(event, min(now + pause_s, self._patient_until, self.until))
        return True

    async def at_stores(self, rivals: Rivals, may_interrupt: bool) -> None:
        """Take or inherit the locks of those turns that other clients want too."""
        now, ticket = self._backend.rt.now, self._ticket
        earlier, alone = ticket.locks, ticket.needs.alone
        if earlier is not None and earlier.serves(alone, now()):
            earlier.uses_left -= 1
            return
        wanted = rivals.among(alone, now())
        if earlier is not None:
            wanted = wanted or [turn for turn in earlier.turns if turn in alone]
            await earlier.release()
            ticket.locks = None
        if not wanted:
            return
        ticket.locks = locks = StoreLocks(self._backend, wanted)
        await self._take(locks, rivals, may_interrupt and earlier is None)
        if earlier is not None and not locks.rivals_met:
            # Nobody else has asked for the locks during a whole cohort.
            locks.turns, locks.uses_left = [], 0

    async def _take(self, locks: StoreLocks, rivals: Rivals, may_interrupt: bool) -> None:
        now = self._backend.rt.now
        interrupt_at = now() + self.patience_s

        def keeps_waiting() -> bool:
            self._ticket.active_at = now()
            rivals.note(locks.turns, now())
            # A store does not tell whether the holders use their turns.
            self.is_interrupted = may_interrupt and locks.rivals_met > 1 and now() >= interrupt_at
            return not self.is_interrupted

        # The holders may be much slower than this call, which then has the other half of its time to overtake them.
        await locks.take(min((now() + self.until) / 2, self._patient_until), self.patience_s, keeps_waiting)
        locks.uses_left -= 1
        if locks.is_unreachable:
            rivals.note_outage(now())
            self._ticket.locks = None
            locks.release_later()
        elif locks.rivals_met:
            rivals.note(locks.turns, now())
        else:
            rivals.forget(locks.turns)
