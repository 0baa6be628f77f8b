"""Fences: the locks with which an optimistic retry keeps writers away from the rows at which it keeps losing.

A fence is a lock like that of a turn (`store_locks`), but on the row itself, so it also stops writers that take no
turns. The commit would wait for its own fences, and so opens them first.

Every writer of the row waits for a fence. So only short attempts get fences, and all those of one call together last no
longer than one lock. A row that the attempt only reads gets none, because a reader must never make a writer fail.

Among equal rivals, fences fail, because each takes the row that another has just opened. Several fences would then only
slow all calls down. Two rules prevent that:

* A call that loses at changing rows probably has equal rivals, and will soon win by chance. It gets its first fences
  only when it is urgent (`policy`).
* A call that has lost at a fenced row gets another fence only if one is enough.
"""

from __future__ import annotations

import operator
from collections.abc import Awaitable, Container, Iterable, Sequence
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
        self._max_rows = 1
        self._has_failed = False
        self._was_used = False

    def note_conflict(self, key: bytes | None, is_urgent: bool) -> set[bytes]:
        """End the plan of an attempt that has lost at `key`. Return the rows of that plan."""
        fenced, self.planned = self.planned, set()
        self._was_used |= bool(fenced)
        self._has_failed |= key in fenced
        self._max_rows = MAX_LOCKS if (self._was_used or is_urgent) and not self._has_failed else 1
        return fenced

    def were_put_off(self, rows: Iterable[bytes], written: Container[bytes]) -> bool:
        """Tell whether the call has had no fence yet, and needs several."""
        return not self._was_used and len({row for row in rows if row in written}) > 1

    def plan(self, rows: Sequence[bytes], written: Container[bytes], attempt_s: float) -> None:
        """Choose the written rows to lock. Choose none if the first row is not written, or if a limit is exceeded."""
        planned = {row for row in rows if row in written}
        if rows[0] in planned and attempt_s < min(_LONGEST_ATTEMPT_S, self.left_s) and len(planned) <= self._max_rows:
            self.planned = planned
            self.left_s -= attempt_s

    async def take(self, until: float, patience_s: float) -> None:
        """Lock the planned rows, as far as that is possible in time. Raises no TikvError."""
        # All calls lock in this order, so that none waits for another in a circle.
        for row in sorted(self.planned):
            end = min(until, self._backend.rt.now() + _FURTHER_WAIT_S) if self._locks else until
            locks = StoreLocks(self._backend, [Turn(row)], operator.attrgetter("start"))
            self._locks.append(locks)
            await locks.take(end, patience_s, lambda: True)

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
