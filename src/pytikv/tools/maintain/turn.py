"""Lets one of several copies of `maintain` work at a time.

The copy that has the *turn* keeps a GC barrier in the far future. Such a barrier holds nothing back, every PD can list
it, and it expires if its copy dies. A `Lease` would write to the data, and a restore or a standby needs a keyspace
that nobody else writes to.

A copy sets its barrier and then lists them all. It has the turn if it sees no rival, so of two copies that try at once,
at least one sees the other and withdraws. The turn only saves work: collections and sweeps that overlap do no harm.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
from collections.abc import Iterable
from typing import Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.errors import TikvError

TTL_S: Final = 30
RENEW_S: Final = 5.0
_MARGIN_S: Final = 2.0
"""PD counts in whole seconds, so the holder gives up a little before the barrier expires."""
_RELEASE_S: Final = 2.0
_FAR_FUTURE: Final = 1 << 62
_ATTEMPTS: Final = 5
_JITTER_S: Final = 0.3


class Turn:
    """The turn among the copies that have the same `work`. Methods raise the errors of PD."""

    def __init__(self, backend: TxnBackend, work: Iterable[bytes]) -> None:
        self._backend = backend
        self._rt = backend.rt
        digest = hashlib.sha256(repr(sorted(work)).encode()).hexdigest()[:16]
        self._prefix = f"pytikv-maintain-{digest}-"
        self._name = f"{self._prefix}{self._rt.rng.getrandbits(64):016x}"
        self._may_be_set = False
        self._until = -math.inf

    def held_until(self) -> float | None:
        """Return when the turn ends unless it is renewed, by the runtime's clock. None if it is not held."""
        return self._until if self._rt.now() < self._until else None

    async def take(self) -> bool:
        """Take the turn unless another copy has it. Return whether this copy has it now."""
        for _ in range(_ATTEMPTS):
            if await self._rivals():
                break
            until = await self._set()
            if not await self._rivals():
                self._until = until
                return True
            await self.release()
            # The rival may have withdrawn too.
            await self._rt.sleep(self._rt.rng.uniform(0, _JITTER_S))
        await self.release()
        return False

    async def renew(self) -> None:
        """Extend the turn. If it has ended or must be given up, `held_until` says so."""
        if self.held_until() is None:
            return
        until = await self._set()
        # If somebody has deleted the first copy's barrier, two copies may be working. The lower name then goes on.
        if any(rival < self._name for rival in await self._rivals()):
            return
        if self.held_until() is not None:
            self._until = until

    async def release(self) -> None:
        """Give up the turn. If PD cannot be reached, the barrier expires by itself."""
        self._until = -math.inf
        if self._may_be_set:
            with contextlib.suppress(TikvError):
                await self._backend.delete_gc_barrier(self._name, self._rt.now() + _RELEASE_S)
                self._may_be_set = False

    async def _set(self) -> float:
        """Set the barrier, and return until when it is sure to last."""
        asked = self._rt.now()
        self._may_be_set = True
        await self._backend.set_gc_barrier(self._name, _FAR_FUTURE, TTL_S, asked + RENEW_S)
        return asked + TTL_S - _MARGIN_S

    async def _rivals(self) -> list[str]:
        barriers = await self._backend.gc_barriers(self._rt.now() + RENEW_S)
        return [one.name for one in barriers if one.name.startswith(self._prefix) and one.name != self._name]
