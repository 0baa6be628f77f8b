"""Fences: the locks with which an optimistic retry keeps writers away from the rows at which it keeps losing.

A fence is a lock like that of a turn (`store_locks`), but on the row itself, so it also stops writers that take no
turns. A commit that writes the row would wait for its own fence, and so opens it first. The fence of a row that is only
read stays until the commit has checked that row.

Every writer of the row waits for a fence. So only short attempts get fences, and all those of one call together last no
longer than one lock.

The writers of a row do not expect a conflict with its readers, so a reader gets much less: its attempt must be very
short, and its fence expires soon. An older commit waits for such a brief lock instead of failing (`prewrite`). The
expiry also ends a deadlock between the reader's commit and a transaction that waits for the fence.
"""

from __future__ import annotations

import operator
from collections.abc import Awaitable, Container, Sequence
from typing import Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.retries.turns.needs import Turn
from pytikv.client.txn.retries.turns.store_locks import MAX_LOCKS, TTL_MS, StoreLocks

_LONGEST_ATTEMPT_S: Final = 1.0
"""The other writers cannot pass a fence when their deadlines are near."""
_LONGEST_READER_S: Final = 0.1
_BRIEF_WAIT_S: Final = 0.25
"""The wait of a reader, and of a call that has a fence already.

Another call's fence protects a reader too, and a line of readers would lock the writers out for long. The owner of a
further row may be waiting for the first fence, and a store does not see that deadlock.
"""


class Fences:
    """The fences of one call. Belongs to one task or thread, which must call `drop` in the end."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        self._locks: dict[bytes, StoreLocks] = {}
        self.planned: dict[bytes, bool] = {}
        """The rows for the next attempt, and whether the last one has written each."""
        self.left_s = TTL_MS / 1000

    def plan(self, rows: Sequence[bytes], written: Container[bytes], attempt_s: float) -> None:
        """Choose the rows for the next attempt. It gets none if it cannot have the first, or would need too many."""
        planned = {row: row in written for row in rows if row in written or attempt_s < _LONGEST_READER_S}
        if rows[0] in planned and attempt_s < min(_LONGEST_ATTEMPT_S, self.left_s) and len(planned) <= MAX_LOCKS:
            self.planned = planned
            self.left_s -= attempt_s

    async def take(self, until: float, patience_s: float) -> None:
        """Lock the planned rows, as far as that is possible in time. Raises no TikvError."""
        # All calls lock in this order, so that none waits for another in a circle.
        for row, is_written in sorted(self.planned.items()):
            is_patient = is_written and not self._locks
            end = until if is_patient else min(until, self._backend.rt.now() + _BRIEF_WAIT_S)
            self._locks[row] = StoreLocks(self._backend, [Turn(row)], operator.attrgetter("start"))
            await self._locks[row].take(end, patience_s, lambda: True, is_brief=not is_written)

    def open_for(self, written: Container[bytes]) -> Awaitable[None] | None:
        """Return the release of the rows that a commit writes, which it must await. None if there are none."""
        rows = [row for row in self._locks if row in written]
        return self._release(rows) if rows else None

    async def release(self) -> None:
        """Release all rows."""
        await self._release(list(self._locks))

    async def _release(self, rows: list[bytes]) -> None:
        # One after another would let a waiting writer into the first row.
        if rows:
            await self._backend.rt.gather(*(self._locks[row].release() for row in rows))
        for row in rows:
            del self._locks[row]

    def drop(self) -> None:
        """Release all rows in the background. May be called again."""
        while self._locks:
            self._locks.popitem()[1].release_later()
