"""The locks that a feed still counts after they were removed. This imitates a fault of TiKV 8.5.

TiKV's feed ignores the removal of a lock, and forgets the lock when it sees the transaction's record for that key. But
a range delete writes no record, and neither does an unprotected rollback if another transaction has committed the key
at exactly this start_ts. The *lost* lock then holds the resolved timestamp back until a protected rollback writes the
record, another transaction locks the key, or the region's last subscription ends. All subscriptions of a region share
the count, also later ones.

Source: TiKV components/cdc/src/delegate.rs (sink_data, push_lock, pop_lock).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pytikv.server.engine.interface import CF_LOCK, CF_WRITE, DELETE, DELETE_RANGE, PUT, Modify
from pytikv.server.feed.rows import CHANGING_LOCKS
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key
from pytikv.server.mvcc.records import decode_lock
from pytikv.types import KeyRange


class LostLocks:
    """Follows the writes of one place."""

    def __init__(self) -> None:
        self._present: dict[bytes, bytes] = {}
        """The locks that will put or delete their keys."""
        self._lost: dict[bytes, int] = {}
        """The start_ts of each lost lock."""

    def oldest(self, bounds: KeyRange) -> int:
        """Return the lowest start_ts of the lost locks in a range, or TS_MAX."""
        return min((ts for key, ts in self._lost.items() if bounds.contains(key)), default=TS_MAX)

    def note_lock(self, key: bytes, data: bytes) -> None:
        """Note a lock that may be older than the first write."""
        if data[:1] in CHANGING_LOCKS:
            self._present.setdefault(key, data)

    def note_write(self, modifies: Sequence[Modify], is_watched: Callable[[bytes], bool]) -> None:
        """Note a write. `is_watched` tells whether the region of a key has a subscription."""
        removed: dict[bytes, bytes] = {}
        for kind, cf, key, data in modifies:
            if cf != CF_LOCK:
                continue
            if kind == DELETE_RANGE:
                inside = [locked for locked in self._present if key <= locked and (not data or locked < data)]
                removed.update((locked, self._present.pop(locked)) for locked in inside)
            elif kind == PUT and data[:1] in CHANGING_LOCKS:
                self._present[key] = data
                self._lost.pop(key, None)
            elif (lock := self._present.pop(key, None)) is not None and kind == DELETE:
                removed[key] = lock
        if not removed and not self._lost:
            return
        for stored in [key for kind, cf, key, _ in modifies if cf == CF_WRITE and kind == PUT]:
            key = stored[:-TS_BYTES]
            removed.pop(key, None)
            if key in self._lost and stored == data_key(key, self._lost[key]):
                del self._lost[key]
        self._lost.update((key, decode_lock(lock).start_ts) for key, lock in removed.items() if is_watched(key))

    def keep(self, is_watched: Callable[[bytes], bool]) -> None:
        """Forget the lost locks of the regions that have no subscription."""
        self._lost = {key: ts for key, ts in self._lost.items() if is_watched(key)}
