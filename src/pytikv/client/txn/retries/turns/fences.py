"""Fences: the locks with which an optimistic retry keeps writers away from the rows at which it keeps losing.

A fence is a lock like that of a turn (`store_locks`), but on the row itself, so it also stops writers that take no
turns. The commit would wait for its own fences, and so opens them first.

Every writer of the row waits for a fence. So only short attempts get fences, and all those of one call together last no
longer than one lock. A row that the attempt only reads gets none, because a reader must never make a writer fail.

Among equal rivals, fences fail, because each takes the row that another has just opened. Several fences would then only
slow all calls down. Two rules prevent that:

* A call that loses at changing rows probably has equal rivals, and will soon win by chance. It gets fences
  only when it is starving (`losses`).
* A call that has lost at a fenced row gets only one fence from then on.
"""

from __future__ import annotations

import operator
from collections.abc import Awaitable, Sequence
from typing import Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.retries.turns.needs import Turn
from pytikv.client.txn.retries.turns.store_locks import MAX_LOCKS, TTL_MS, StoreLocks

_LONGEST_ATTEMPT_S: Final = 1.0
"""The other writers cannot pass a fence when their deadlines are near."""
_FURTHER_WAIT_S: Final = 0.25
"""The owner of a further row may be waiting for the call's first fence, and a store does not see that deadlock."""


class Fences:
    """The fences of one call. Belongs to one task or thread, which must call `drop` in the end."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        self._locks: list[StoreLocks] = []
        self.planned: set[bytes] = set()
        """The rows to lock before the next attempt."""
        self.left_s = TTL_MS / 1000
        self._has_failed = False

    def note_conflict(self, key: bytes | None) -> bool:
        """End the plan of an attempt that has lost at `key`. Return whether that attempt had planned fences."""
        fenced, self.planned = self.planned, set()
        self._has_failed |= key in fenced
        return bool(fenced)

    def plan(self, rows: Sequence[bytes], attempt_s: float, is_starving: bool) -> None:
        """Choose the rows to lock before the next attempt, if any. `rows` has those with the most conflicts first."""
        most = MAX_LOCKS if is_starving and not self._has_failed else 1
        if attempt_s < min(_LONGEST_ATTEMPT_S, self.left_s) and (is_starving or len(rows) == 1):
            self.planned = set(rows[:most])
            self.left_s -= attempt_s

    async def take(self, until: float, patience_s: float) -> None:
        """Lock the planned rows, as far as that is possible in time. Raises no TikvError."""
        # All calls lock in this order, so that none waits for another in a circle.
        for row in sorted(self.planned):
            began, is_further = self._backend.rt.now(), bool(self._locks)
            end = min(until, began + _FURTHER_WAIT_S) if is_further else until
            locks = StoreLocks(self._backend, [Turn(row)], operator.attrgetter("start"))
            self._locks.append(locks)
            await locks.take(end, patience_s, lambda: True)
            # The earlier rows were locked during this wait.
            if is_further:
                self.left_s -= self._backend.rt.now() - began

    def open(self) -> Awaitable[None] | None:
        """Return an awaitable that releases all fences before a commit, or None if the call holds no fence."""
        return self.release() if self._locks else None

    async def release(self) -> None:
        """Release all rows."""
        # If the rows were released one by one, a waiting writer could take the first before the commit.
        if self._locks:
            await self._backend.rt.gather(*(locks.release() for locks in self._locks))
            self._locks.clear()

    def drop(self) -> None:
        """Release all rows in the background. May be called again."""
        while self._locks:
            self._locks.pop().release_later()
