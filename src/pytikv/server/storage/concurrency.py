"""Shared state of transactional readers and writers: max_ts and the locks in memory.

*max_ts* is the largest timestamp that any read was served at. An async commit (and a 1PC) computes its own commit_ts
above max_ts, so that no snapshot changes after it was read.

*Memory locks* protect the time between that computation and the engine's write. This order makes it safe:

* A reader first raises max_ts to its timestamp, then checks the memory locks, then reads the engine: first locks, then
  versions.
* A writer publishes its locks and reads max_ts in one step, then writes to the engine, then removes the memory locks.

So either the writer sees the reader's timestamp and commits above it, or the reader sees the lock, in memory or in the
engine. A read of one key needs no engine snapshot, because anything committed meanwhile has a larger commit_ts.

*The limit*: a timestamp far above PD's clock (`MAX_DRIFT_MS`) would raise all later async commits, and with them all
readers. Such a timestamp is rejected (`InvalidMaxTsUpdate`), after asking PD again. Requests about locks and
transactions must not be above PD's clock at all, unless they come from TiDB (`update_max_ts_exactly`). The timestamp
2**64 - 1 means "the latest" and does not change max_ts.

Thread-safe. There are at most as many memory locks as keys in running write requests.
Sources: TiKV components/concurrency_manager/src.
"""

import operator
from collections.abc import Callable, Iterable
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.locks import mutex
from pytikv.server.mvcc.keys import TS_MAX
from pytikv.server.mvcc.records import Lock
from pytikv.types import LOGICAL_BITS

MAX_DRIFT_MS: Final = 60_000
_MAX_DRIFT: Final = MAX_DRIFT_MS << LOGICAL_BITS
_TIDB: Final = kvrpcpb.RequestOrigin.RequestOriginTiDB


class InvalidMaxTsUpdate(InvalidArgument):
    """A timestamp too far above PD's. Nothing was read or written; a real TiKV would crash."""

    _quotes_values = False

    def __init__(self, ts: int, limit: int) -> None:
        super().__init__(
            f"invalid max_ts update: {ts} is above the limit {limit}; such a request would crash a real TiKV"
        )


class ConcurrencyManager:
    """max_ts and the memory locks of one store. Keys are encoded keys."""

    def __init__(
        self, current_ts: Callable[[], int], latest_ts: Callable[[], int] | None = None, *, is_new: bool = False
    ) -> None:
        """`current_ts()` returns PD's current timestamp: max_ts starts there, or at 0 if PD `is_new`.

        If that timestamp may lag behind, because PD cannot be asked at that moment, `latest_ts()` must not be below
        PD's. Requests with larger timestamps are checked against `latest_ts()`.
        """
        self._latest_ts = latest_ts or current_ts
        self._mutex = mutex()
        self.max_ts = 0 if is_new else current_ts()
        self.limit = self.max_ts + _MAX_DRIFT
        self._known_ts = self.max_ts
        """The largest timestamp received from PD."""
        self._locks: dict[bytes, Lock] = {}

    def __len__(self) -> int:
        """The number of memory locks."""
        return len(self._locks)

    def update_max_ts(self, ts: int) -> None:
        """Raise max_ts to `ts`. Raises InvalidMaxTsUpdate."""
        if ts <= self.max_ts or ts == TS_MAX:
            return
        if ts > self.limit:
            self._raise_limit(ts)
        with self._mutex:
            self.max_ts = max(self.max_ts, ts)

    def update_max_ts_exactly(self, ts: int, context: kvrpcpb.Context) -> None:
        """Raise max_ts to the timestamp of a request, which must not be above PD's. Raises InvalidMaxTsUpdate."""
        if ts > self._known_ts and ts != TS_MAX and context.request_origin != _TIDB:
            now_ts = self._latest_ts()
            with self._mutex:
                self._known_ts = max(self._known_ts, now_ts)
            if ts > now_ts:
                raise InvalidMaxTsUpdate(ts, now_ts)
        self.update_max_ts(ts)

    def _raise_limit(self, ts: int) -> None:
        # This runs outside the mutex, because PD may write to its disk.
        limit = self._latest_ts() + _MAX_DRIFT
        with self._mutex:
            self.limit = max(self.limit, limit)
        if ts > limit:
            raise InvalidMaxTsUpdate(ts, limit)

    # --- memory locks -------------------------------------------------------------------------------------------------

    def lock_of(self, key: bytes) -> Lock | None:
        """Return the memory lock of `key`. Call `update_max_ts` first."""
        return self._locks.get(key) if self._locks else None

    def locks_in(self, start_key: bytes, end_key: bytes) -> list[tuple[bytes, Lock]]:
        """Return the memory locks in `[start_key, end_key)`, in the order of their keys."""
        if not self._locks:
            return []
        with self._mutex:
            locks = list(self._locks.items())
        within = (pair for pair in locks if start_key <= pair[0] and (not end_key or pair[0] < end_key))
        return sorted(within, key=operator.itemgetter(0))

    def keys_locked_by_others(self, start_ts: int) -> list[bytes]:
        """Return the sorted keys that have a memory lock of a transaction other than `start_ts`."""
        with self._mutex:
            return sorted([key for key, lock in self._locks.items() if lock.start_ts != start_ts])

    def close_up_to(self, now_ts: int) -> int:
        """Return a timestamp at or below which only transactions with locks in the engine can still commit.

        `now_ts` is from PD. Later async commits and 1PC are above it, because max_ts is raised here.
        """
        self.update_max_ts(now_ts)
        with self._mutex:
            return min([now_ts, *(lock.start_ts for lock in self._locks.values())])

    def publish(self, keys: Iterable[bytes], lock: Lock) -> int:
        """Make `lock` visible on `keys`, raise its min_commit_ts above max_ts, and return it.

        The caller must hold the latches of `keys`, and call `retract` when readers see its write to the engine.
        """
        with self._mutex:
            lock.min_commit_ts = max(lock.min_commit_ts, self.max_ts + 1)
            self._locks.update(dict.fromkeys(keys, lock))
            return lock.min_commit_ts

    def retract(self, keys: Iterable[bytes]) -> None:
        """Remove the memory locks of `keys`, if they have any."""
        if self._locks:
            with self._mutex:
                for key in keys:
                    self._locks.pop(key, None)
