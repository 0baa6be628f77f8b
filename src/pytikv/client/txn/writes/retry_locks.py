"""The pessimistic locks that an optimistic retry takes before it reads, and that its commit takes over.

    queue for the first key -> read timestamp from PD -> lock the others without waiting -> attempt -> prewrite

The locks have the attempt's own id, so no competing transaction gets in between them and the commit. The read timestamp
is newer than all of them, so the attempt reads what it has locked. A lock that is lost only costs a conflict, because
the prewrite notices every write since the id (`plan.taking_over`).

A retry waits at a store only while it holds nothing, so it causes no deadlock. If a further key is busy, it *moves*: it
releases its locks, and queues for that key. It needs a new id for that, because an id must never have two primaries.
TiKV before 6.5.3 can otherwise roll back a part of a committed transaction.

A reader must not fail a writer. But a commit leaves a record on its primary, with which older writers of that key
conflict. So if the call only reads some of its keys, the primary is a *stand-in* beside the first key. That also tells
older writers to wait for these locks, instead of giving up (`prewrite.settle_locks`).

The locks of many clients would follow each other without a gap, and starve the writers that take none. So most retries
ask for locks only in the *lock window*, which is the first half of each second of PD's clock. A call that waits
in vain asks just before the next window, because a store serves its queue in the order of the ids.

The locks have no heartbeat, so those of a dead or stuck client expire after `TTL_MS`.
"""

import contextlib
import dataclasses
import itertools
import logging
import math
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.current import end_of_call
from pytikv.client.requests.call import RegionStale
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.locks.decisions import BASE_TTL_MS
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.serializable.range_lock_keys import stand_in_for
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.writes.cleanup import release_locks
from pytikv.client.txn.writes.lock_requests import LockSpec
from pytikv.client.txn.writes.pessimistic import PessimisticLocks
from pytikv.errors import ClientClosed, KeyLocked, LockTimeout, TikvError, TransactionAborted
from pytikv.rt.shared import SharedFuture
from pytikv.types import Timestamp

TTL_MS: Final = BASE_TTL_MS
MAX_STORE_MOVES: Final = 8
"""Two calls could keep moving to each other's keys. After this many moves, a call holds its smallest key and polls."""
_POLLING_S: Final = 0.1
PERIOD_MS: Final = 1000
WINDOW_MS: Final = 500
"""The lock window is this first part of each period. All releases that share a cluster must use the same values."""
GRACE_MS: Final = 250
"""A request stays in a store's queue after the window, as long as its attempt would end within this further time."""
_HEAD_START_MS: Final = 50
"""A call asks this much earlier for each window that it has missed. PD advances its clock in steps of this size."""
_LONGEST_HEAD_START_MS: Final = 150

logger: Final = logging.getLogger("pytikv")


def window_left_s(now_ts: Timestamp) -> float:
    """Return how long the lock window stays open, or 0 if it is closed."""
    return max(0, WINDOW_MS - now_ts.physical_ms % PERIOD_MS) / 1000


def window_closed_s(now_ts: Timestamp, missed: int) -> float:
    """Return how long a call sleeps for the next window, after it has waited in vain in `missed` windows."""
    return max(0, PERIOD_MS - now_ts.physical_ms % PERIOD_MS - _head_start_ms(missed)) / 1000


def _head_start_ms(missed: int) -> int:
    return min(missed * _HEAD_START_MS, _LONGEST_HEAD_START_MS)


class RetryLocks:
    """The locks for one attempt. One task uses the object, and any thread may `release` it."""

    def __init__(
        self,
        backend: TxnBackend,
        options: TxnOptions,
        keys: Sequence[bytes],
        until: float,
        *,
        is_reader: bool,
        obeys_window: bool,
        attempt_s: float,
        urgent_at: float,
    ) -> None:
        """Prepare to lock `keys`, of which the most contended comes first. All waits end at the time `until`.

        `is_reader` says that the attempt only reads some of the keys. `attempt_s` is the expected duration of the
        attempt. After `urgent_at`, the call waits for no further window.
        """
        self._backend = backend
        self._options = dataclasses.replace(options, pessimistic=True, fair_locking=True, lock_ttl_ms=TTL_MS)
        self._keys = keys
        self._is_reader = is_reader
        self._obeys_window = obeys_window
        # An attempt that is longer than the window could otherwise begin outside the window every time.
        self._waits_for_window = obeys_window and attempt_s >= WINDOW_MS / 1000
        self._grace_s = max(0.0, GRACE_MS / 1000 - attempt_s)
        self._until = until
        self._urgent_at = urgent_at
        self._locks: HeldKeys | None = None
        self._is_released = False

    async def queue(self, first: bytes) -> bool:
        """Take a new id, and wait for the lock on one key. Return whether it was granted. Raises no TikvError."""
        try:
            if await self._queue_in_windows(first):
                return True
        except TikvError as error:
            logger.debug("a retry goes on without its locks: %s", error.code)
        self.release()
        return False

    async def _queue_in_windows(self, first: bytes) -> bool:
        """Queue in one window after another, for as long as the lock keeps changing its owner."""
        owner, missed = 0, 0
        while True:
            window_s = await self._wait_for_window(missed) if missed or self._waits_for_window else 0.0
            try:
                return await self._queue_once(first, window_s)
            except LockTimeout as error:
                if not self._obeys_window or error.lock_ts == owner or self._backend.rt.now() >= self._urgent_at:
                    raise
                owner, missed = error.lock_ts, missed + 1
            assert self._locks is not None
            self._locks.release()

    async def _wait_for_window(self, missed: int) -> float:
        """Sleep if the window is closed and time allows. Return how long it is then open, or 0 without a sleep."""
        rt, now_ts = self._backend.rt, await self._backend.timestamp(self._until)
        closed_s = window_closed_s(now_ts, missed)
        if window_left_s(now_ts) or rt.now() + closed_s >= self._until:
            return 0.0
        await rt.sleep(closed_s)
        return (WINDOW_MS + _head_start_ms(missed)) / 1000

    async def _queue_once(self, first: bytes, window_s: float) -> bool:
        """`window_s` is the result of `_wait_for_window`. With 0, the new id says whether the window is open."""
        backend = self._backend
        begun_s = backend.rt.now()
        own_id = await backend.timestamp(self._until)
        self._locks = locks = HeldKeys(backend, self._options, own_id, begun_s)
        if self._is_reader:
            locks.primary = backend.codec.encode_key(stand_in_for(first))
        left_s = (window_s or window_left_s(own_id)) if self._obeys_window else math.inf
        if not left_s or self._is_released:
            return False
        await self._wait_for(locks, first, left_s + self._grace_s)
        return True

    async def _wait_for(self, locks: HeldKeys, key: bytes, window_s: float) -> None:
        """Wait for the lock on `key` for as long as its owner keeps changing, or once for `window_s`."""
        owner = 0
        while True:
            try:
                await locks.take([key], min(window_s, TTL_MS / 2000), self._until)
                return
            except LockTimeout as error:
                # No retry keeps a lock through two such waits. The commit decides whether to wait for this owner.
                if error.lock_ts == owner or self._obeys_window:
                    raise
                owner = error.lock_ts

    async def complete(self, now_ts: Timestamp) -> tuple[HeldKeys | None, Timestamp]:
        """Lock the other keys, after `queue` and a new timestamp. Return the locks, if any, and the read timestamp."""
        for move in itertools.count(1):
            assert self._locks is not None
            try:
                return self._locks, await self._lock_others(self._locks, now_ts, polls=move > MAX_STORE_MOVES)
            except TikvError as error:
                busy = error.key if isinstance(error, KeyLocked) and move <= MAX_STORE_MOVES else None
            self._locks.release()
            # Calls that hold their smallest keys do not wait for each other in a circle.
            is_granted = busy is not None and await self.queue(busy if move < MAX_STORE_MOVES else min(self._keys))
            now_ts = await self._timestamp()
            if not is_granted:
                break
        return None, now_ts

    async def _lock_others(self, locks: HeldKeys, read_ts: Timestamp, *, polls: bool) -> Timestamp:
        locks.advance_to(read_ts)
        assert locks.primary is not None
        wanted = dict.fromkeys([self._backend.codec.decode_key(locks.primary), *self._keys])
        if others := [key for key in wanted if key not in locks.asked]:
            await locks.take(others, None if polls else 0, end_of_call(self._backend.rt.now(), self._backend.config))
        # A lock has found a newer version. Its timestamp cannot be the read timestamp, which must be unique.
        if locks.for_update_ts > read_ts:
            read_ts = await self._timestamp()
            locks.advance_to(read_ts)
        if locks.for_update_ts > read_ts:
            raise TransactionAborted("a key has a version that is ahead of PD's clock")
        return read_ts

    async def _timestamp(self) -> Timestamp:
        return await self._backend.timestamp(end_of_call(self._backend.rt.now(), self._backend.config))

    def release(self) -> None:
        """Release the locks in the background, and take no more. May be called again."""
        self._is_released = True
        if self._locks is not None:
            self._locks.release()


class HeldKeys(PessimisticLocks):
    """The retry locks under one id. They stay out of the write buffer, because the application did not ask for them."""

    has_heartbeat = False

    def __init__(self, backend: TxnBackend, options: TxnOptions, start_ts: Timestamp, begun_s: float) -> None:
        super().__init__(backend, options, start_ts, begun_s, WriteBuffer(options.max_entry_bytes, None))
        self.id = start_ts
        self.gives_way_after_s = _POLLING_S
        self.asked: frozenset[bytes] = frozenset()
        """The user keys that are locked or may be."""
        self.existing: set[bytes] = set()
        """The locked keys that have a value."""
        self._committed: Collection[bytes] = ()
        self._taking: SharedFuture[None] | None = None
        self._is_released = False

    async def take(self, keys: Sequence[bytes], wait_s: float | None, until: float) -> None:
        """Lock keys. Raises like `lock`."""
        self.asked = self.asked.union(keys)
        self._taking = taking = SharedFuture[None]()
        try:
            if self._has_ended:
                raise ClientClosed("the client was closed")
            found = await self.lock(keys, LockSpec(wait_s, checks_existence=True), self._backend.call(until))
            self.existing.update(key for key in keys if found[key].exists)
        finally:
            self._taking = None
            taking.set_result(None)

    def wire_locks(self) -> dict[bytes, int]:
        """Return each wire key with the for_update_ts that its prewrite must expect, or 0."""
        return {self._backend.codec.encode_key(key): self.expected.get(key, 0) for key in self.asked}

    def note_commit(self, wire_keys: Collection[bytes]) -> None:
        """Note that a successful commit has taken over the locks among these keys."""
        self._committed = wire_keys

    def release(self) -> None:
        """Release in the background what no commit has taken over. May be called again."""
        if self._is_released:
            return
        self.refuse()
        if keys := sorted(set(self.wire_locks()).difference(self._committed)):
            background = Background.of(self._backend)
            # If the client is closed or has too many jobs, the locks expire.
            with contextlib.suppress(ClientClosed):
                background.start(background.job(partial(self._release_asked, keys), "release of a retry's locks"))
        # This comes last, so that a call after Ctrl-C still does the work.
        self._is_released = True

    async def _release_asked(self, keys: Sequence[bytes]) -> None:
        taking = self._taking
        await release_locks(self._backend, keys, self.id, self._context)
        # A request that is still in a store's queue may get its lock later.
        if taking is not None or self._in_doubt:
            await self._wait_for_answers(taking)
            await release_locks(self._backend, keys, self.id, self._context)

    async def _wait_for_answers(self, taking: SharedFuture[None] | None) -> None:
        rt = self._backend.rt
        until = rt.now() + TTL_MS / 1000
        if taking is not None:
            with ignore_timeout():
                await rt.wait(taking, until)
        for _, response in self._abandoned:
            with contextlib.suppress(TikvError, RegionStale), ignore_timeout():
                await rt.wait(response, until)
        # Nobody reads the response to a request that Ctrl-C has interrupted.
        if taking is None and not self._abandoned:
            await rt.sleep(max(0.0, self._queued_until - rt.now()))
