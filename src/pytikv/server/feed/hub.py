"""The side of a feed that writers see: taps, the queues of subscriptions, and the quota that all queues share.

A writer only adds its changes to the queues of the subscriptions whose range it touches. Rows are made later, when a
stream asks for them (`subscription`). A source of writes has a `Tap` only while it has subscriptions.

Thread-safe. One mutex protects everything here. Its holder never waits for the engine or for a stream.
"""

import dataclasses
from collections import Counter, deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

from pytikv.errors import ConfigError
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.rt.locks import mutex
from pytikv.server.engine.interface import CF_LOCK, CF_WRITE, DELETE, DELETE_RANGE, PUT, Modify
from pytikv.server.feed import errors
from pytikv.server.feed.rows import CHANGING_LOCKS
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key
from pytikv.server.mvcc.records import decode_lock
from pytikv.types import EVERYTHING, KeyRange

_MODIFY_BYTES: Final = 150
"""The memory of a change beside its key and value."""


@dataclasses.dataclass(frozen=True, slots=True)
class FeedSettings:
    """TiKV's `cdc.min-ts-interval`, `cdc.sink-memory-quota` and `cdc.incremental-scan-concurrency-limit`."""

    min_ts_interval_s: float = 1.0
    """How often a stream gets resolved timestamps."""
    memory_quota_bytes: int = 512 << 20
    """How many bytes of writes may wait for the store's watchers."""
    scan_limit: int = 10_000
    """How many subscriptions may wait for the end of their scan."""

    def check(self) -> None:
        """Raise ConfigError if a setting is invalid."""
        if not 0.001 <= self.min_ts_interval_s <= 3600:
            raise ConfigError(f"cdc.min-ts-interval must be from 1ms to 1h, not {self.min_ts_interval_s:g}s")
        if self.memory_quota_bytes < 1 or self.scan_limit < 1:
            raise ConfigError("cdc.sink-memory-quota and cdc.incremental-scan-concurrency-limit must be positive")


class Written(NamedTuple):
    """A write that the engine has applied."""

    ticket: int
    modifies: Sequence[Modify]
    size_bytes: int


class FeedHub:
    """What all feeds of a store share."""

    def __init__(self, settings: FeedSettings | None = None) -> None:
        self.settings = settings or FeedSettings()
        self.mutex = mutex()
        self.queues: dict[Queue, None] = {}
        """One for each subscription that has not ended."""
        self.scanning: set[Queue] = set()
        """The subscriptions that have not sent INITIALIZED."""
        self.queued_bytes = 0
        self.collected_ts = 0
        """The queued commits up to this timestamp may have lost their old values to garbage collection."""
        self.sent_bytes: Counter[str] = Counter()
        """By the type of message: "event" or "resolved_ts"."""

    def keep_quota(self) -> None:
        """End the subscriptions with the longest queues until the others fit. Call this with the mutex held."""
        while self.queued_bytes > self.settings.memory_quota_bytes and self.queues:
            longest = max(self.queues, key=lambda queue: queue.size_bytes)
            longest.end(errors.congested(longest.region_id))


class Queue:
    """What a subscription has still to process, in order: writes, and timestamps up to which it may resolve."""

    def __init__(self, hub: FeedHub, region_id: int, wake: Callable[[], None]) -> None:
        """`wake` is called with the hub's mutex held, when there is a new item or an error."""
        self._hub = hub
        self._wake = wake
        self._items: deque[Written | int] = deque()
        self._taps: list[Tap] = []
        self.region_id = region_id
        self.bounds = self.region_bounds = EVERYTHING
        self.size_bytes = 0
        self.error: cdcpb.Error | None = None
        """Why the subscription has ended."""
        with hub.mutex:
            hub.queues[self] = None
            hub.scanning.add(self)

    def __len__(self) -> int:
        return len(self._items)

    def listen(self, place: Tapped) -> None:
        """Get the writes that pass `place` from now on."""
        with self._hub.mutex:
            if self.error is None:
                tap = place.tap or Tap(self._hub, place)
                tap.queues[self] = None
                self._taps.append(tap)
                place.tap = tap

    def add(self, item: Written | int) -> None:
        """Add a write, or a timestamp.

        A timestamp promises that every transaction that will commit at or below it is in the queue already, or was
        before, with its locks or its commits.
        """
        with self._hub.mutex:
            if self.error is None:
                if isinstance(item, int):
                    item = min([item, *(tap.lost_locks.oldest(self.bounds) for tap in self._taps)])
                self._items.append(item)
                self._count(item, 1)
                self._wake()

    def note_lock(self, key: bytes, data: bytes) -> None:
        """Report a lock that the region had when the subscription began."""
        with self._hub.mutex:
            for tap in self._taps:
                tap.lost_locks.note_lock(key, data)

    def pop(self) -> Written | int | None:
        """Remove and return the oldest item, or None."""
        with self._hub.mutex:
            if not self._items:
                return None
            item = self._items.popleft()
            self._count(item, -1)
            return item

    def _count(self, item: Written | int, sign: int) -> None:
        if not isinstance(item, int):
            self.size_bytes += sign * item.size_bytes
            self._hub.queued_bytes += sign * item.size_bytes

    def end(self, error: cdcpb.Error | None = None) -> None:
        """End the subscription and drop the items. The default error is region_not_found. Only the first end counts."""
        hub = self._hub
        with hub.mutex:
            if self.error is not None:
                return
            self.error = errors.region_not_found(self.region_id) if error is None else error
            self._items.clear()
            del hub.queues[self]
            hub.scanning.discard(self)
            hub.queued_bytes -= self.size_bytes
            self.size_bytes = 0
            for tap in self._taps:
                tap.remove(self)
            self._wake()
            # The callback forms a reference cycle with the subscription.
            self._wake = lambda: None


class Tapped(Protocol):
    """A source of writes. It reports each write to its `Tap`, if it has one."""

    tap: Any


class Tap:
    """The subscriptions of one place."""

    def __init__(self, hub: FeedHub, place: Tapped) -> None:
        self._hub = hub
        self._place = place
        self.queues: dict[Queue, None] = {}
        self.lost_locks = LostLocks()

    def _is_watched(self, key: bytes) -> bool:
        return any(queue.region_bounds.contains(key) for queue in self.queues)

    def remove(self, queue: Queue) -> None:
        """Forget a subscription. The last one takes the tap away. Call this with the hub's mutex held."""
        del self.queues[queue]
        self.lost_locks.keep(self._is_watched)
        if not self.queues:
            self._place.tap = None

    def wrote(self, ticket: int, modifies: Sequence[Modify]) -> None:
        """Report a write that readers can see, before its latches and memory locks are released."""
        if not modifies:
            return
        kinds, _, keys, values = zip(*modifies, strict=True)
        lowest, highest, has_range = min(keys), max(keys), DELETE_RANGE in kinds
        size_bytes = sum(map(len, keys)) + sum(map(len, values)) + _MODIFY_BYTES * len(keys)
        written = Written(ticket, modifies, size_bytes)
        with self._hub.mutex:
            self.lost_locks.note_write(modifies, self._is_watched)
            for queue in list(self.queues):
                start, end = queue.bounds
                if has_range or (start <= highest and (not end or lowest < end)):
                    queue.add(written)
            self._hub.keep_quota()

    def collects(self, safe_point: int) -> None:
        """Report that garbage collection is about to remove versions."""
        with self._hub.mutex:
            self._hub.collected_ts = max(self._hub.collected_ts, safe_point)

    def end(self, error: cdcpb.Error | None = None) -> None:
        """End all subscriptions. See `Queue.end`."""
        with self._hub.mutex:
            for queue in list(self.queues):
                queue.end(error)


# --- lost locks -------------------------------------------------------------------------------------------------------
# The locks that a feed still counts after they were removed. This imitates a fault of TiKV 8.5.
#
# TiKV's feed ignores the removal of a lock, and forgets the lock when it sees the transaction's record for that key.
# But a range delete writes no record, and neither does an unprotected rollback if another transaction has committed the
# key at exactly this start_ts. The *lost* lock then holds the resolved timestamp back until a protected rollback writes
# the record, another transaction locks the key, or the region's last subscription ends. All subscriptions of a region
# share the count, also later ones.
#
# Source: TiKV components/cdc/src/delegate.rs (sink_data, push_lock, pop_lock).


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
