"""The part of the embedded `TxnBackend` that a cluster's PD serves: timestamps, safe points and GC barriers.

* *Time* comes from PD's oracle in the process. The oracle saves its limit about every 1.5 s of use, in another thread.
* *Garbage*: raising the GC safe point removes the versions below it at once, in another thread.
"""

# ruff: noqa: D102 (see `TxnBackend`)

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from pytikv.calls.outcome import count_writes
from pytikv.client.txn.backend.interface import GcBarrier, GcState, TxnBackend
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.embedded.store import EmbeddedView, Opened
from pytikv.errors import InvalidArgument
from pytikv.rt.interface import Runtime
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.tso import BoundReached
from pytikv.types import MAX_TIMESTAMP, Timestamp

_TXN_KEYS: Final = 8
"""A transaction takes at least as long as work on so many keys."""


class OwnVisibility(Visibility):
    """Reads the safe point directly, without a cache."""

    notice_s = 0.0

    def __init__(self, backend: TxnBackend, pd: PdServer) -> None:
        super().__init__(backend)
        self._pd = pd

    def allows(self, read_ts: int) -> bool:
        return read_ts >= self._pd.gc_states.txn_safe_point

    async def ensure(self, read_ts: int, deadline: float) -> None:
        if not self.allows(read_ts):
            self.tell(self._pd.gc_states.txn_safe_point)
            await super().ensure(read_ts, deadline)


class EmbeddedPd(EmbeddedView):
    """The base of `EmbeddedTxn` that uses the store's PD."""

    def __init__(self, rt: Runtime, opened: Opened) -> None:
        super().__init__(rt, opened)
        self._pd = opened.store.pd
        self._take = self._pd.oracle.try_take_one

    async def timestamp(self, deadline: float) -> Timestamp:
        self._check_process()
        self._turn -= _TXN_KEYS
        if self._turn < 0:
            await self._end_turn()
        try:
            return self._take()
        except BoundReached:
            # The oracle must write its limit to disk first.
            return await self.rt.run_blocking(self._pd.get_ts)

    async def low_resolution_timestamp(self, max_age_s: float, deadline: float) -> Timestamp:
        """Return a new timestamp, because the oracle is in the process."""
        return await self.timestamp(deadline)

    async def validate_read_ts(self, read_ts: int, deadline: float) -> None:
        if read_ts != MAX_TIMESTAMP and read_ts > (now := await self.timestamp(deadline)):
            raise InvalidArgument(f"the read timestamp {read_ts} is in the future: the store's time is {int(now)}")

    async def gc_state(self, deadline: float) -> GcState:
        states = self._pd.gc_states
        return GcState(states.txn_safe_point, states.gc_safe_point)

    async def advance_txn_safe_point(self, target: int, deadline: float) -> GcState:
        if target < self._pd.gc_states.txn_safe_point:
            return await self.gc_state(deadline)
        moved = await self._ask_pd(self._pd.advance_txn_safe_point, target)
        blocker = "" if moved.blocker is None else moved.blocker.service_id
        return GcState(moved.new, self._pd.gc_states.gc_safe_point, blocker)

    async def advance_gc_safe_point(self, target: int, deadline: float) -> GcState:
        """See `TxnBackend`. Returns after the versions were removed."""
        safe_point = await self._ask_pd(self._pd.update_gc_safe_point, target)
        position: bytes | None = b""
        while position is not None:
            position = await self.rt.run_blocking(self._store.txn.gc_step, safe_point, position)
        return await self.gc_state(deadline)

    async def set_gc_barrier(self, barrier_id: str, barrier_ts: int, ttl_s: int, deadline: float) -> None:
        if barrier_ts < self._pd.gc_states.txn_safe_point:
            raise InvalidArgument(
                f"the GC barrier {barrier_id!r} at {barrier_ts} is too late: the transaction safe point is already "
                f"{self._pd.gc_states.txn_safe_point}"
            )
        await self._ask_pd(self._pd.set_gc_barrier, barrier_id, barrier_ts, ttl_s)

    async def delete_gc_barrier(self, barrier_id: str, deadline: float) -> None:
        await self._ask_pd(self._pd.delete_gc_barrier, barrier_id)

    async def gc_barriers(self, deadline: float) -> list[GcBarrier]:
        now_s = int(self._pd.now_s())
        barriers = self._pd.gc_states.barriers(now_s)
        return [GcBarrier(one.service_id, one.ts, one.expires_at_s - now_s) for one in barriers]

    async def _ask_pd(self, question: Callable[..., Any], *args: object) -> Any:
        try:
            response = await self.rt.run_blocking(question, *args)
        except PdError as error:
            raise InvalidArgument(str(error)) from error
        # All these requests change a safe point or a barrier.
        count_writes()
        return response

    async def scatter_region(self, region_id: int, deadline: float) -> bool:
        """See `TxnBackend`. Does nothing."""
        return True

    async def is_scattered(self, region_id: int, deadline: float) -> bool:
        return True
