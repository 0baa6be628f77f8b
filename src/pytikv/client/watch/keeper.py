"""The GC barrier of a watch with `keep`.

The barrier stands at the last position that the program has confirmed. It is renewed while the watch is open and stays
for its time to live afterwards, so that the next run can continue.
"""

from __future__ import annotations

import logging
from typing import Final

from pytikv.client.watch.stores import History
from pytikv.errors import ClientClosed, TikvError
from pytikv.rt.interface import Runtime

MOVE_EVERY_S: Final = 1.0
"""PD writes each change of a barrier to its disk, so the barrier moves no more often."""
_RENEW_EVERY_S: Final = 60.0
_RENEWALS_PER_TTL: Final = 5

logger: Final = logging.getLogger("pytikv")


class Keeper:
    """Moves and renews one barrier, from any thread. A race can only leave the barrier too early for a while."""

    def __init__(self, rt: Runtime, history: History, name: str, ttl_s: int, position: int) -> None:
        self._rt = rt
        self._history = history
        self._name = name
        self._ttl_s = ttl_s
        self._renew_s = min(_RENEW_EVERY_S, ttl_s / _RENEWALS_PER_TTL)
        self._confirmed = self._stored = position
        self._move_at = float("-inf")
        self._is_failing = False
        self._renew_at = rt.now() + self._renew_s

    def confirm(self, position: int) -> bool:
        """Note a confirmed position. Return whether to call `store` now; otherwise `tend` moves the barrier soon."""
        self._confirmed = max(self._confirmed, position)
        # While PD is down, the reader must not wait for it after each change.
        return self._may_move() and not self._is_failing

    def _may_move(self) -> bool:
        return self._confirmed > self._stored and self._rt.now() >= self._move_at

    async def tend(self) -> None:
        """Move or renew the barrier if that is due."""
        if self._may_move() or self._rt.now() >= self._renew_at:
            await self.store()

    async def store(self) -> None:
        """Set the barrier to the confirmed position. Errors are logged: lost history is noticed when it is needed."""
        position, now = self._confirmed, self._rt.now()
        self._renew_at = now + self._renew_s
        if position > self._stored:
            self._move_at = now + MOVE_EVERY_S
        try:
            await self._history.set_barrier(self._name, position, self._ttl_s)
        except ClientClosed:
            raise
        except TikvError as error:
            self._is_failing = True
            logger.warning("the GC barrier %s could not be renewed: %s", self._name, error)
        else:
            self._stored, self._is_failing = position, False
