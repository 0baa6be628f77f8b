"""Queues of requests that wait for locks, and which of them to wake.

A pessimistic lock request that finds another transaction's lock becomes a `Waiter` in the queue of its key. The methods
return *effects*, which the owner of the queues must carry out.

* *A lock is released*: the waiter with the smallest start_ts is woken. In normal mode, the waiter only gets a write
  conflict (PessimisticRetry), and its client tries again with a newer for_update_ts. Because the client might not try
  again, the other waiters are woken `WAKE_UP_DELAY_S` after the last release. In force-lock mode, the waiter is
  *resumed*: the owner retries its request, and the next waiter is woken when that lock is released. A delayed wake-up
  stops at the first resumed waiter. Adjacent waiters for shared locks are woken together.
* *Another transaction takes the lock*: the remaining waiters now wait for that transaction, which may close a cycle.
* *A wait that would close a cycle* ends at once as a deadlock. A transaction's first lock cannot close a cycle.
  As in TiKV 8.5.7, a wait for a key with shared locks is not followed, so a cycle through it ends by a deadline.
* *The deadline passes*: the waiter gets the lock that it waited for, and how long ago its owner changed.

States of a waiter: NEW -> WAITING -> ENDED; in force-lock mode also WAITING -> RESUMED -> WAITING or ENDED. A waiter
that expires while it is resumed ends when it would have to wait again. A waiter is in its key's queue exactly while it
is WAITING, and gets exactly one effect that ends it. There are no empty queues.

The owner must hold the latch of the key while it reads the lock and calls `push`, and also for `release`, so that no
wake-up is lost. One mutex protects everything. The caller passes the time. Limits: MAX_WAITERS waiters, MAX_WAIT_S for
each wait.

Sources: TiKV src/storage/lock_manager/lock_waiting_queue.rs, src/server/lock_manager/waiter_manager.rs.
"""

import dataclasses
import enum
import itertools
from bisect import insort
from typing import Any, Final, NamedTuple

from pytikv.codec.farmhash import fingerprint64
from pytikv.proto import deadlock_pb2 as deadlockpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.locks import mutex
from pytikv.server.mvcc.errors import DeadlockError
from pytikv.server.storage.deadlock import Detector

MAX_WAIT_S: Final = 1.0
"""The default and the maximum waiting time: TiKV's wait-for-lock-timeout."""

WAKE_UP_DELAY_S: Final = 0.02
MAX_WAITERS: Final = 10_000


def wait_limit_s(wait_timeout_ms: int) -> float | None:
    """Return how long a request with that `wait_timeout` may wait, or None if the request must not wait."""
    if wait_timeout_ms < 0:
        return None
    return min(wait_timeout_ms / 1000, MAX_WAIT_S) if wait_timeout_ms else MAX_WAIT_S


class WaiterState(enum.Enum):
    """The state of a waiter. A waiter is in its key's queue only while it is WAITING."""

    NEW = "new"
    WAITING = "waiting"
    RESUMED = "resumed"
    ENDED = "ended"


@dataclasses.dataclass(slots=True, eq=False)
class Waiter:
    """One request that waits for one key. `owner` is any object that the owner of the queues needs."""

    key: bytes
    """The encoded key."""
    wire_key: bytes
    start_ts: int
    owner: Any = None
    is_resumable: bool = False
    """Whether the request uses force-lock mode."""
    is_first_lock: bool = False
    wants_shared: bool = False
    resource_group_tag: bytes = b""
    # The queues manage the following fields.
    state: WaiterState = WaiterState.NEW
    lock: kvrpcpb.LockInfo = dataclasses.field(default_factory=kvrpcpb.LockInfo)
    """The latest state of the lock."""
    holders: tuple[int, ...] = ()
    """The transactions that this waiter has edges to in the deadlock graph."""
    key_hash: int = 0
    changed_s: float | None = None
    """When the lock changed its owner during the wait."""
    wake_number: int = 0
    number: int = 0
    is_expired: bool = False

    def edge_to(self, holder: int) -> deadlockpb.WaitForEntry:
        """Return the wait for the transaction `holder` as an edge of the deadlock graph."""
        return deadlockpb.WaitForEntry(
            txn=self.start_ts,
            wait_for_txn=holder,
            key_hash=self.key_hash,
            key=self.wire_key,
            resource_group_tag=self.resource_group_tag,
        )


class Woken(NamedTuple):
    """The waiter ends with the write conflict PessimisticRetry. The timestamps are those of the released lock."""

    waiter: Waiter
    conflict_start_ts: int
    conflict_commit_ts: int


class Resumed(NamedTuple):
    """The owner must retry the waiter's request, then call `push` or `finish`."""

    waiter: Waiter


class Deadlocked(NamedTuple):
    """The waiter ends with a deadlock."""

    waiter: Waiter
    deadlock: DeadlockError


class Expired(NamedTuple):
    """The waiter ends with the lock that it waited for."""

    waiter: Waiter
    lock: kvrpcpb.LockInfo


class Delay(NamedTuple):
    """The owner must call `wake_delayed(key, number)` after `after_s` seconds."""

    key: bytes
    number: int
    after_s: float


Effect = Woken | Resumed | Deadlocked | Expired | Delay


@dataclasses.dataclass(slots=True)
class _Queue:
    """The waiters of one key, in the order in which to wake them."""

    waiters: list[Waiter] = dataclasses.field(default_factory=list)
    wake_number: int = 0
    """The number of releases that woke waiters in normal mode. Older waiters have a smaller number."""
    conflict: tuple[int, int] = (0, 0)
    delay_number: int = 0
    """The current delayed wake-up. A later release replaces it. 0: none."""


def _order(waiter: Waiter) -> tuple[int, int]:
    return waiter.start_ts, waiter.number


class LockWaitQueues:
    """The queues and the deadlock detector of a store. `wake_up_delay_s` 0: wake all waiters at once."""

    def __init__(self, wake_up_delay_s: float = WAKE_UP_DELAY_S) -> None:
        self.wake_up_delay_s = wake_up_delay_s
        self._mutex = mutex()
        self._queues: dict[bytes, _Queue] = {}
        self._detector = Detector(MAX_WAIT_S)
        self._count = 0
        self._last_number = 0

    @property
    def keys(self) -> int:
        """The number of keys with waiters."""
        return len(self._queues)

    def __len__(self) -> int:
        """The number of waiters. 0 proves that nobody waits for a key whose latch the caller holds."""
        return self._count

    def waits(self) -> list[deadlockpb.WaitForEntry]:
        """Return all waits, in the order of their start_ts."""
        with self._mutex:
            waiters = sorted((w for queue in self._queues.values() for w in queue.waiters), key=_order)
            return [waiter.edge_to(holder) for waiter in waiters for holder in _holders(waiter.lock)]

    # --- waiters ------------------------------------------------------------------------------------------------------

    def push(self, waiter: Waiter, lock: kvrpcpb.LockInfo, now_s: float) -> Deadlocked | Expired | None:
        """Add `waiter` to the queue for `lock`. Or return why it cannot wait: deadlock, expired, too many waiters."""
        with self._mutex:
            waiter.lock = lock
            if waiter.is_expired or self._count >= MAX_WAITERS:
                return self._expired(waiter, now_s)
            waiter.key_hash = waiter.key_hash or fingerprint64(waiter.wire_key)
            self._forget_edges(waiter)
            deadlock = self._detect(waiter, now_s)
            if deadlock is not None:
                waiter.state = WaiterState.ENDED
                return Deadlocked(waiter, deadlock)
            queue = self._queues.setdefault(waiter.key, _Queue())
            self._last_number += 1
            waiter.number = self._last_number
            waiter.wake_number = queue.wake_number
            waiter.state = WaiterState.WAITING
            insort(queue.waiters, waiter, key=_order)
            self._count += 1
            return None

    def finish(self, waiter: Waiter) -> None:
        """Report that a resumed waiter got its response."""
        with self._mutex:
            self._forget_edges(waiter)
            waiter.state = WaiterState.ENDED

    def expire(self, waiter: Waiter, now_s: float) -> Expired | None:
        """End a wait at its deadline. Return None if it has already ended, or is resumed and will end later."""
        with self._mutex:
            waiter.is_expired = True
            if waiter.state is not WaiterState.WAITING:
                return None
            self._remove(waiter)
            return self._expired(waiter, now_s)

    # --- locks --------------------------------------------------------------------------------------------------------

    def release(self, key: bytes, start_ts: int, commit_ts: int) -> list[Effect]:
        """Report that the lock of `start_ts` on `key` was released (`commit_ts` 0: not committed)."""
        with self._mutex:
            queue = self._queues.get(key)
            if queue is None:
                return []
            queue.conflict = start_ts, commit_ts
            woken = queue.waiters[:1]
            if woken[0].wants_shared:
                woken = list(itertools.takewhile(lambda waiter: waiter.wants_shared, queue.waiters))
            effects = [self._wake(queue, waiter) for waiter in woken]
            conflicts = sum(not waiter.is_resumable for waiter in woken)
            queue.wake_number += conflicts
            if conflicts and queue.waiters:
                effects += self._delay_others(key, queue)
            return effects

    def acquire(self, key: bytes, lock: kvrpcpb.LockInfo, now_s: float) -> list[Effect]:
        """Report that `lock` now locks `key`, which was free."""
        with self._mutex:
            queue = self._queues.get(key)
            effects: list[Effect] = []
            for waiter in [] if queue is None else list(queue.waiters):
                is_changed = _holders(waiter.lock) != _holders(lock)
                waiter.lock = lock
                waiter.changed_s = now_s
                if is_changed and not waiter.is_first_lock:
                    self._forget_edges(waiter)
                    deadlock = self._detect(waiter, now_s)
                    if deadlock is not None:
                        self._remove(waiter)
                        effects.append(Deadlocked(waiter, deadlock))
            return effects

    def wake_next(self, key: bytes) -> list[Effect]:
        """Wake the next waiter, because a resumed waiter has ended without taking the lock."""
        with self._mutex:
            queue = self._queues.get(key)
            return [] if queue is None else self.release(key, *queue.conflict)

    def wake_delayed(self, key: bytes, number: int) -> list[Effect]:
        """Wake the waiters of a delayed wake-up, unless a later release has replaced that wake-up."""
        with self._mutex:
            queue = self._queues.get(key)
            if queue is None or queue.delay_number != number:
                return []
            return self._wake_all(queue)

    def _delay_others(self, key: bytes, queue: _Queue) -> list[Effect]:
        if not self.wake_up_delay_s:
            return self._wake_all(queue)
        self._last_number += 1
        queue.delay_number = self._last_number
        return [Delay(key, queue.delay_number, self.wake_up_delay_s)]

    def _wake_all(self, queue: _Queue) -> list[Effect]:
        queue.delay_number = 0
        effects: list[Effect] = []
        while queue.waiters and queue.waiters[0].wake_number < queue.wake_number:
            waiter = queue.waiters[0]
            effects.append(self._wake(queue, waiter))
            if waiter.is_resumable:
                break
        return effects

    def _wake(self, queue: _Queue, waiter: Waiter) -> Effect:
        self._remove(waiter)
        if waiter.is_resumable:
            waiter.state = WaiterState.RESUMED
            return Resumed(waiter)
        self._forget_edges(waiter)
        return Woken(waiter, *queue.conflict)

    def _remove(self, waiter: Waiter) -> None:
        queue = self._queues[waiter.key]
        place = queue.waiters.index(waiter)
        # An interrupt arrives only at a call, so the following steps happen together.
        waiter.state = WaiterState.ENDED
        del queue.waiters[place]
        if not queue.waiters:
            del self._queues[waiter.key]
        self._count -= 1

    def _expired(self, waiter: Waiter, now_s: float) -> Expired:
        self._forget_edges(waiter)
        waiter.state = WaiterState.ENDED
        lock = kvrpcpb.LockInfo()
        lock.CopyFrom(waiter.lock)
        if waiter.changed_s is not None:
            lock.duration_to_last_update_ms = max(1, int((now_s - waiter.changed_s) * 1000))
        return Expired(waiter, lock)

    # --- deadlock detection -------------------------------------------------------------------------------------------

    def _detect(self, waiter: Waiter, now_s: float) -> DeadlockError | None:
        if waiter.is_first_lock or waiter.lock.shared_lock_infos:
            return None
        holder = waiter.lock.lock_version
        deadlock = self._detector.detect(waiter.edge_to(holder), now_s)
        if deadlock is None:
            waiter.holders = (holder,)
        return deadlock

    def _forget_edges(self, waiter: Waiter) -> None:
        for holder in waiter.holders:
            self._detector.remove(waiter.start_ts, holder, waiter.key_hash)
        waiter.holders = ()


def _holders(lock: kvrpcpb.LockInfo) -> tuple[int, ...]:
    if lock.shared_lock_infos:
        return tuple([member.lock_version for member in lock.shared_lock_infos])
    return (lock.lock_version,)
