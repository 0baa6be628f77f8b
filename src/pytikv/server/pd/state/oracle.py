"""The timestamp oracle with disk and clock: makes `tso.TsoAllocator` durable and thread-safe.

It uses two mutexes. `writer` orders the writes, so that a lower bound never replaces a higher bound. The allocator's
own is never held during a write, so that timestamps are available meanwhile.
"""

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager

from pytikv.rt.locks import mutex
from pytikv.server.pd.state.storage import TSO_KEY, MetaStorage, load_number
from pytikv.server.pd.state.tso import MAX_STALL_MS, BoundReached, TsoAllocator
from pytikv.types import Timestamp

_log = logging.getLogger("pytikv.server")


class TimestampOracle:
    """Allocates timestamps. `time`: the wall clock in Unix seconds. `step_ms`: see `TsoAllocator`."""

    def __init__(
        self, storage: MetaStorage, writer: AbstractContextManager[object], time: Callable[[], float], step_ms: int = 1
    ) -> None:
        self._storage = storage
        self._writer = writer
        self._time = time
        self._mutex = mutex()
        self._tso = TsoAllocator(load_number(storage.get(TSO_KEY)), step_ms)
        self._is_ahead = False
        self.saves = 0
        """The number of persisted bounds."""

    @property
    def physical_ms(self) -> int:
        """The physical part of the last timestamp, in Unix milliseconds."""
        return self._tso.physical_ms

    @property
    def last(self) -> Timestamp:
        """The last timestamp. Until the first allocation, this is above all timestamps of earlier runs."""
        with self._mutex:
            return Timestamp.compose(*self._tso.last)

    def try_take(self, count: int) -> tuple[int, int]:
        """Allocate `count` timestamps without writing to disk. Return `(physical_ms, last_logical)`.

        Raises BoundReached if `save_bound` must be called first, ValueError for an invalid count.
        """
        with self._mutex:
            return self._tso.allocate(count, int(self._time() * 1000))

    def try_take_one(self) -> Timestamp:
        """Allocate one timestamp. Raises BoundReached like `try_take`."""
        with self._mutex:
            physical_ms, logical = self._tso.allocate(1, int(self._time() * 1000))
        return Timestamp.compose(physical_ms, logical)

    def bound_due(self) -> bool:
        """Return whether `save_bound` should be called now, so that timestamps need not wait for the disk later."""
        with self._mutex:
            return self._tso.next_bound(int(self._time() * 1000)) is not None

    def save_bound(self) -> None:
        """Persist a new bound if it is due. Writes to disk."""
        with self._writer:
            with self._mutex:
                bound_ms = self._tso.next_bound(int(self._time() * 1000))
            if bound_ms is None:
                return
            self._storage.write({TSO_KEY: bound_ms.to_bytes(8, "big")}, sync=True)
            with self._mutex:
                self._tso.bound_saved(bound_ms)
            self.saves += 1
            self._warn_if_ahead()

    def _warn_if_ahead(self) -> None:
        ahead_ms = self._tso.physical_ms - int(self._time() * 1000)
        if ahead_ms > MAX_STALL_MS and not self._is_ahead:
            _log.warning(
                "the clock is %d s behind PD's timestamps. They advance at half speed for about %d s, "
                "so locks take twice as long to expire",
                ahead_ms // 1000,
                ahead_ms // 500,
            )
        self._is_ahead = ahead_ms > MAX_STALL_MS

    def get(self, count: int = 1) -> Timestamp:
        """Allocate `count` timestamps (1 to 2^18 - 1) and return the last. Writes to disk about every 1.5 s."""
        while True:
            try:
                return Timestamp.compose(*self.try_take(count))
            except BoundReached:
                self.save_bound()
