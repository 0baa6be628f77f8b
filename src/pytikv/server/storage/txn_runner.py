"""Runs changes of transactional data in two steps.

*Decide*, under the latches of the keys: a function reads the present state and adds changes to its `Work`, which are
written in one batch. *Finish*, when readers see the changes: remove memory locks, report released and new locks to the
lock wait queues, release the latches, carry out the effects on waiters. An engine in the process shows changes at once.
In a cluster, the group must replicate them first (`raftstore.serving`).

As the queues are only used under latches, a waiter never misses the release of a lock that it has seen. Effects may
resume requests, which run one after the other in this thread. After a failure, memory locks and latches are removed
too.

*Timers*: other waiters are woken after a delay (`lock_waiting`). `use_timers` sets the function for that; it may be
called from any thread. Without such a function, the waiters are woken at once.

Thread-safe. Source: TiKV src/storage/txn/scheduler.rs.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, Protocol

from pytikv.server.engine.interface import CF_WRITE, CommandEngine, Modify, WriteBatch
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, LockType
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.model import CHECK_NOT_EXISTS, INSERT, TransactionProperties
from pytikv.server.storage.actions.plain import SimpleMutations, are_free, changed_keys, commit_records
from pytikv.server.storage.concurrency import ConcurrencyManager
from pytikv.server.storage.latches import Hold, Latches
from pytikv.server.storage.limits import check_entry
from pytikv.server.storage.lock_waiting import WAKE_UP_DELAY_S, Delay, Effect, LockWaitQueues
from pytikv.server.storage.request_cost import RequestCost
from pytikv.server.storage.txn_status import TxnStatusCache
from pytikv.server.storage.txn_writes import Work

_MANY_KEYS: Final = 8
CallLater = Callable[[float, Callable[[], None]], object]
Validate = Callable[[int], int | None]
"""Takes the lowest possible commit_ts of a transaction. Returns its commit_ts, or None if it must not commit."""


class WriteTap(Protocol):
    """Tells the watchers of changes about writes; see `feed.hub.Tap`."""

    def wrote(self, ticket: int, modifies: Sequence[Modify]) -> None:
        """Report a write that readers can see."""

    def collects(self, safe_point: int) -> None:
        """Report that garbage collection is about to remove versions."""

    def end(self) -> None:
        """End all subscriptions, because they may have missed a write."""


class TxnRunner:
    """What all transactional commands of a store share, and how they change data."""

    def __init__(self, engine: CommandEngine, concurrency: ConcurrencyManager, now_s: Callable[[], float]) -> None:
        self.engine = engine
        self._first = engine.seeker(CF_WRITE)
        self.concurrency = concurrency
        self.now_s = now_s
        self.latches = Latches()
        self.queues = LockWaitQueues(wake_up_delay_s=0.0)
        self.statuses = TxnStatusCache()
        self.tap: WriteTap | None = None
        """Set while somebody watches. A `RegionEngine` has none, because its writes are only proposals."""
        self._call_later: CallLater | None = None

    def use_timers(self, call_later: CallLater) -> None:
        """Use `call_later(seconds, callback)` for delayed wake-ups. Call this before the first request."""
        self._call_later = call_later
        self.queues.wake_up_delay_s = WAKE_UP_DELAY_S

    def take(self, keys: Sequence[bytes], cost: RequestCost | None = None) -> Hold:
        """Take the latches of `keys` (encoded), for several steps. `cost` gets the times.

        Raises DeadlineExceeded, and KeysBusy if latches do not block.
        """
        if cost is None:
            return self.latches.take(keys)
        since = cost.now()
        hold = self.latches.take(keys)
        try:
            cost.latched(since)
        except BaseException:
            hold.release()
            raise
        return hold

    def run[T](
        self,
        keys: Sequence[bytes],
        start_ts: int,
        decide: Callable[[Work], T],
        cost: RequestCost | None = None,
        hold: Hold | None = None,
    ) -> tuple[T, int]:
        """Change `keys` (encoded). Return the result of `decide` and the ticket, or 0 if nothing was written.

        A given `hold` has the latches, and is released. Raises like `take`, also RaftEntryTooLarge, StorageError, and
        the errors of `decide`, after which nothing is written.
        """
        held = hold or self.take(keys, cost)
        try:
            try:
                txn = MvccTxn(start_ts)
                work = Work(txn, MvccReader(self.engine, self._first), self.concurrency, self.statuses)
                result = decide(work)
                ticket = 0
                if txn.batch.modifies:
                    check_entry(txn.batch)
                    ticket = self.write(txn.batch, cost)
                self.engine.when_visible(ticket, self._finish, held, work)
            except BaseException:
                self._end(held)
                raise
        except BaseException:
            # Ctrl-C may have interrupted that `_end`.
            self._end(held)
            raise
        return result, ticket

    def _finish(self, hold: Hold, work: Work) -> None:
        """Carry out the consequences of a change that is visible now."""
        for committed in work.committed:
            self.statuses.note_committed(*committed)
        effects = self._update_queues(work.txn) if len(self.queues) else []
        self._end(hold)
        if effects:
            self.carry_out(effects)

    def _end(self, hold: Hold) -> None:
        """Remove the memory locks of the latched keys, and release the latches. Idempotent."""
        self.concurrency.retract(hold.keys)
        self.latches.release(hold)

    def write(self, batch: WriteBatch, cost: RequestCost | None = None) -> int:
        """Write to the engine and tell the watchers. Return the ticket."""
        try:
            if cost is None:
                ticket = self.engine.write(batch)
            else:
                since = cost.now()
                ticket = self.engine.write(batch)
                cost.wrote(since)
            # A subscription that begins after this check finds the write in its snapshot.
            if (tap := self.tap) is not None:
                tap.wrote(ticket, batch.modifies)
            return ticket
        except BaseException:
            # After Ctrl-C or a failure of the disk, the write may be visible.
            if (tap := self.tap) is not None:
                tap.end()
            raise

    def commit_at_once(
        self,
        props: TransactionProperties,
        mutations: SimpleMutations,
        cost: RequestCost | None = None,
        hold: Hold | None = None,
        *,
        validate: Validate | None = None,
        is_limited: bool = True,
    ) -> tuple[int, int] | None:
        """Commit a simple transaction in one step (1PC), see `actions.plain`. Return its commit_ts and the ticket.

        Return None, without changes, if a prewrite must decide. A given `hold` is then kept for it. `is_limited`:
        refuse more than a Raft entry can hold. `validate` is called while the memory locks make readers wait, and
        before anything is written. Raises like `run`.
        """
        keys, ops = mutations.keys, mutations.ops
        start_ts = props.start_ts
        held = hold or self.take(keys, cost)
        try:
            # An insert is also a read.
            if INSERT in ops or CHECK_NOT_EXISTS in ops:
                self.concurrency.update_max_ts(start_ts)
            first = self._first if len(keys) < _MANY_KEYS else self.engine.steady_seeker(CF_WRITE)
            reader = MvccReader(self.engine, first)
            if are_free(reader, start_ts, mutations):
                mutations = mutations.without(CHECK_NOT_EXISTS)
                keys = changed_keys(mutations)
                lock = Lock(LockType.PUT, props.primary, start_ts, props.lock_ttl_ms)
                lock.min_commit_ts = max(props.min_commit_ts, start_ts + 1)
                lock.use_one_pc = True
                least_ts = self.concurrency.publish(keys, lock)
                commit_ts = least_ts if validate is None else validate(least_ts)
                if commit_ts is not None and not 0 < props.max_commit_ts < commit_ts:
                    batch = commit_records(reader, mutations, start_ts, commit_ts, props.txn_source)
                    if is_limited:
                        check_entry(batch)
                    ticket = self.write(batch, cost)
                    self.engine.when_visible(ticket, self._committed, held, start_ts, commit_ts)
                    return commit_ts, ticket
                self.concurrency.retract(keys)
            if hold is None:
                held.release()
        except BaseException:
            self._end(held)
            raise
        return None

    def _committed(self, hold: Hold, start_ts: int, commit_ts: int) -> None:
        self.statuses.note_committed(start_ts, commit_ts)
        self.concurrency.retract(hold.keys)
        self.latches.release(hold)

    def _update_queues(self, txn: MvccTxn) -> list[Effect]:
        """Report released and new locks to the queues."""
        now_s = self.now_s()
        effects: list[Effect] = []
        for released in txn.released:
            effects += self.queues.release(released.key, released.start_ts, released.commit_ts)
        for key in txn.new_locks:
            lock = MvccReader(self.engine).load_lock(key)
            # The lock is missing if it was not written because the region's leadership has ended.
            if lock is not None:
                effects += self.queues.acquire(key, lock.info(wire_key(key)), now_s)
        return effects

    def carry_out(self, effects: Iterable[Effect]) -> None:
        """Carry out effects on waiters, and their further effects, in order."""
        self.latches.follow_ups.run([partial(self._carry_out, effect) for effect in effects])

    def _carry_out(self, effect: Effect) -> None:
        if isinstance(effect, Delay):
            assert self._call_later is not None, "queues without timers do not delay"
            key, number, after_s = effect
            self._call_later(after_s, lambda: self.carry_out(self.queues.wake_delayed(key, number)))
        else:
            # The owner is a `txn_waits.Waiting`.
            self.carry_out(effect.waiter.owner.carry_out(effect))
