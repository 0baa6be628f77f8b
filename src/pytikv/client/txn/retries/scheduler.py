"""What the calls of one client share: the wait queues, and the range lock keys under which they queue for ranges."""

import itertools
import weakref
from collections.abc import Collection, Sequence
from typing import Final, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.retries.history import MAX_KEYS
from pytikv.client.txn.retries.wait_queues import WaitQueues
from pytikv.client.txn.serializable.range_lock_keys import (
    RangesByLockKey,
    are_alike,
    changed_ranges,
    has_any,
    range_lock_key,
)
from pytikv.client.txn.serializable.read_ranges import Range, ReadRange
from pytikv.client.txn.state.buffer import WriteBuffer

MAX_QUEUED: Final = 100_000
"""Further calls retry after pauses, without a turn."""


class QueuedCall(Protocol):
    """What this module needs of `RetryingCall`, which imports it."""

    def release_locks(self) -> None: ...


class Scheduler:
    """The turns of one client."""

    def __init__(self, backend: TxnBackend) -> None:
        self.queues = WaitQueues()
        self.queued = weakref.WeakSet[QueuedCall]()
        """The calls that wait for a turn or have one. The set is weak, because an application may abandon a task."""
        self.is_closed = False
        self._ranges: dict[bytes, tuple[Range, Sequence[bytes]]] = {}
        """For some range lock keys with a wait queue: the range, and the sorted keys that a holder wrote in it."""

    @property
    def is_full(self) -> bool:
        """Whether no further call may wait for a turn."""
        return len(self.queued) >= MAX_QUEUED

    def changed_ranges(self, buffer: WriteBuffer, read_ranges: Sequence[ReadRange]) -> RangesByLockKey:
        """Return the ranges that an attempt has both read and changed.

        If calls already queue for a similar range, the attempt's range gets the same range lock key.
        """
        ranges = itertools.islice(changed_ranges(read_ranges, buffer), MAX_KEYS)
        return {self._lock_key_of(bounds, buffer.sorted_keys()): bounds for bounds in ranges}

    def _lock_key_of(self, bounds: Range, keys: Sequence[bytes]) -> bytes:
        for lock_key, (other, other_keys) in list(self._ranges.items()):
            if lock_key not in self.queues.by_key:
                self._ranges.pop(lock_key, None)
            # If one range surrounds the other, the calls share a queue only if each writes into the other's range.
            elif are_alike(bounds, other) or (has_any(bounds, other_keys) and has_any(other, keys)):
                return lock_key
        return range_lock_key(*bounds)

    def share_queue(self, lock_key: bytes, bounds: Range, written: Collection[bytes]) -> None:
        """Let similar ranges use the wait queue of this range, for as long as that queue exists."""
        if len(self._ranges) < MAX_KEYS or lock_key in self._ranges:
            self._ranges[lock_key] = bounds, sorted(key for key in written if has_any(bounds, [key]))

    def close(self) -> None:
        """Release all retry locks, because the client is closing."""
        self.is_closed = True
        with self.queues.mutex:
            calls = list(self.queued)
        for call in calls:
            call.release_locks()
