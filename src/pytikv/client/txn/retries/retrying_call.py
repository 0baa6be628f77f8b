"""A call that has had a conflict: it carries out each plan, and holds the turn and the retry locks of its attempt."""

import contextlib
from collections.abc import Collection, Sequence

from pytikv.calls.current import end_of_call
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend, recorded_work
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.history import MAX_KEYS, Conflict, History
from pytikv.client.txn.retries.plan import Plan, Situation, plan_retry
from pytikv.client.txn.retries.queue_wait import PATIENCE_S, QueueWait
from pytikv.client.txn.retries.scheduler import Scheduler
from pytikv.client.txn.retries.states import TRANSITIONS, Event, State
from pytikv.client.txn.retries.wait_queues import Waiter
from pytikv.client.txn.serializable.conflicts import shown_range
from pytikv.errors import KeyLocked, LockTimeout, ReadConflict, WriteConflict, format_key
from pytikv.observe.key_owners import Owner, owner_of, shown_owner
from pytikv.observe.telemetry import as_step
from pytikv.types import Timestamp


class RetryingCall:
    """The state machine of `states` for one call. Belongs to one task or thread, which must call `end`."""

    def __init__(self, backend: TxnBackend, scheduler: Scheduler, waiter: Waiter) -> None:
        self._backend = backend
        self._scheduler = scheduler
        self._waiter = waiter
        self._state = State.RUNNING
        self._history = History()
        self._locks: engine.RetryLocks | None = None
        self.used_keys: Collection[bytes] = ()
        """The keys and range lock keys of the commit in the current turn."""
        self.delays_others = False
        """Whether the next attempt has queued or takes locks, so that other calls are probably waiting for it."""

    @property
    def has_turn(self) -> bool:
        """Whether the other calls of the client wait for the attempt."""
        return self._state is State.IN_TURN or self._state is State.LOCKED

    @property
    def locks_first(self) -> bool:
        """Whether the attempt must call `lock` before it reads."""
        return self.has_turn and bool(self._waiter.plan.to_lock)

    def _handle(self, event: Event) -> None:
        self._state = TRANSITIONS[self._state, event]

    # --- after a failed attempt ---------------------------------------------------------------------------------------

    def conflict_of(
        self, error: WriteConflict, writes: TransactionWrites, attempt_s: float, pause_s: float
    ) -> Conflict:
        """Collect the facts about an attempt that has ended with `error`."""
        reads, read_ranges = ([], []) if writes.log is None else writes.log.used()
        return Conflict(
            key=_key_of(error),
            first_written=writes.buffer.sorted_keys()[:MAX_KEYS],
            written=writes.buffer,
            read=dict(reads),
            ranges=self._scheduler.changed_ranges(writes.buffer, read_ranges),
            lock_order=() if writes.locks is None else writes.locks.awaited(),
            attempt_s=attempt_s,
            pause_s=pause_s,
        )

    def note_conflict(self, conflict: Conflict, *, may_lock: bool, is_urgent: bool, is_inner: bool) -> Plan:
        """Plan the next attempt, and release everything that the plan does not keep."""
        waiter = self._waiter
        # An attempt outside the lock window has not shown whether locks would help.
        had_locks = self._state is State.LOCKED or (self.locks_first and not waiter.plan.obeys_window)
        self._history = self._history.after(conflict)
        # This comes first, so that a waiter on another thread either shows in the plan or finds the call pausing.
        waiter.may_be_displaced = not is_urgent
        waiters, has_urgent_waiter = self._scheduler.queues.behind(waiter)
        situation = Situation(
            had_turn=self.has_turn,
            had_locks=had_locks,
            may_lock=may_lock,
            is_urgent=is_urgent,
            are_queues_full=self._scheduler.is_full,
            is_inner=is_inner,
            waiters=waiters,
            has_urgent_waiter=has_urgent_waiter,
        )
        waiter.attempt_s = conflict.attempt_s
        waiter.may_be_released |= self._history.is_blocked_reader
        return self._back_off(plan_retry(self._history, situation))

    def note_other_failure(self) -> Plan:
        """Give up the turn, because it does not help against an error that is not a conflict."""
        return self._back_off(Plan())

    def _back_off(self, plan: Plan) -> Plan:
        self._release(keeps=plan.queue_key if plan.keeps_queue else None)
        self._waiter.plan = plan
        self._handle(Event.ATTEMPT_FAILED)
        return plan

    # --- before the next attempt --------------------------------------------------------------------------------------

    def describe_queue(self) -> str:
        """Return the key or range that the call waits for, as text."""
        key, ranges = self._waiter.plan.queue_key or b"", self._history.ranges
        name = shown_range(*ranges[key]) if key in ranges else f"key {format_key(key)}"
        return f"{name}{shown_owner(self._owner())}"

    def _owner(self) -> Owner | None:
        key, ranges = self._waiter.plan.queue_key or b"", self._history.ranges
        return owner_of(ranges[key][0] if key in ranges else key)

    async def wait(self, options: TxnOptions, until: float, urgent_at: float, *, is_last: bool) -> bool:
        """Wait for the planned turn and the first retry lock. Return False if `until` comes first."""
        self.delays_others = self._waiter.may_be_displaced = False
        key = self._waiter.plan.queue_key
        if key is None:
            self._handle(Event.QUEUE_SKIPPED)
            return True
        # Keep the final attempt queued. If it were released early and conflicted, no retry would be left.
        self._waiter.may_be_released &= not is_last
        self._handle(Event.QUEUE_JOINED)
        with self._scheduler.queues.mutex:
            self._scheduler.queued.add(self)
        queue_wait = QueueWait(self._backend.rt, self._scheduler.queues, self._waiter, until, urgent_at)
        return await recorded_work(self._backend, "txn_turn", self._recorded_wait(queue_wait, key, options))

    async def _recorded_wait(self, queue_wait: QueueWait, key: bytes, options: TxnOptions) -> bool:
        now = self._backend.rt.now
        await as_step(now, "turn", self.describe_queue(), self._wait(queue_wait, key, options), "", self._owner())
        return self.has_turn or now() < queue_wait.until

    async def _wait(self, queue_wait: QueueWait, key: bytes, options: TxnOptions) -> None:
        is_granted = not self._waiter.plan.needed or await queue_wait.get_turn(key)
        self.delays_others = queue_wait.has_waited
        if not is_granted:
            # If the next attempt conflicts, the contention was not over, and the call then waits for its turn.
            self._waiter.may_be_released = False
            self._abandon_wait()
            return
        self._handle(Event.TURN_GRANTED)
        ranges = self._history.ranges
        for lock_key in ranges.keys() & self._waiter.plan.needed:
            self._scheduler.share_queue(lock_key, ranges[lock_key], self._history.written.difference(ranges))
        # A pessimistic transaction locks its keys itself, when it begins.
        if self.locks_first and not options.pessimistic:
            self.delays_others = True
            await self._wait_for_first_lock(options, queue_wait.until, queue_wait.urgent_at)

    async def _wait_for_first_lock(self, options: TxnOptions, until: float, urgent_at: float) -> None:
        plan = self._waiter.plan
        is_reader = not self._history.written.issuperset(plan.to_lock)
        self._handle(Event.LOCK_REQUESTED)
        self._locks = engine.RetryLocks(
            self._backend,
            options,
            plan.to_lock,
            until,
            is_reader=is_reader,
            obeys_window=plan.obeys_window,
            attempt_s=self._history.attempt_s,
            urgent_at=urgent_at,
        )
        self._waiter.may_be_displaced = plan.obeys_window
        is_granted = not self._scheduler.is_closed and await self._locks.queue(plan.to_lock[0])
        self._waiter.may_be_displaced = False
        if is_granted:
            self._handle(Event.LOCK_GRANTED)
            if plan.only_reads:
                self._scheduler.queues.release_readers(self._waiter, plan.to_lock[0])
        elif self._backend.rt.now() < until:
            self._locks = None
            self._handle(Event.LOCK_MISSED)
        else:
            self._abandon_wait()

    def _abandon_wait(self) -> None:
        self._release()
        self._handle(Event.WAIT_ABANDONED)

    async def lock(self, writes: TransactionWrites, now_ts: Timestamp) -> Timestamp:
        """Give a beginning attempt as many of the planned locks as possible. Return its read timestamp."""
        if writes.locks is not None:
            return await self._lock_pessimistically(writes.locks, now_ts)
        if self._locks is not None:
            writes.held, now_ts = await self._locks.complete(now_ts)
        return now_ts

    async def _lock_pessimistically(self, locks: engine.PessimisticLocks, now_ts: Timestamp) -> Timestamp:
        backend = self._backend
        # The call may have become pessimistic since its wait, and must not wait for its own retry locks.
        self.release_locks()
        # The commit leaves a record on each locked key, which would fail the writers of a row that it only reads.
        contended = next((key for key in self._waiter.plan.to_lock if key in self._history.written), None)
        if contended is None:
            return now_ts
        with contextlib.suppress(KeyLocked, LockTimeout):
            for key, wait_s in _in_application_order(self._history.lock_order, contended):
                await locks.lock([key], engine.LockSpec(wait_s), backend.call())
        read_ts = await backend.timestamp(end_of_call(backend.rt.now(), backend.config))
        locks.advance_to(read_ts)
        return read_ts

    # --- the end of a turn --------------------------------------------------------------------------------------------

    def release_locks(self) -> None:
        """Release the retry locks in the background. Any thread may call this."""
        if (locks := self._locks) is not None:
            locks.release()

    def _release(self, keeps: bytes | None = None, used: Collection[bytes] | None = None) -> None:
        queues = self._scheduler.queues
        self.release_locks()
        queues.leave(self._waiter, self._backend.rt.now(), keeps=keeps, used=used)
        with queues.mutex:
            self._scheduler.queued.discard(self)
        self._waiter.is_committing = False
        self._locks, self.used_keys = None, ()

    def end(self) -> None:
        """Pass the turn on, because no attempt follows. May be called again."""
        self._release(used=self.used_keys if self.has_turn else None)
        self._handle(Event.CALL_ENDED)


def _key_of(error: WriteConflict) -> bytes | None:
    if error.key is None and isinstance(error, ReadConflict) and error.key_range is not None:
        return error.key_range[0]
    return error.key


def _in_application_order(order: Sequence[bytes], contended: bytes) -> list[tuple[bytes, float]]:
    """Return the keys that a pessimistic retry locks, up to the contended one, and how long it waits for each.

    In any other order, the retry could deadlock with transactions that follow the application's order.
    """
    wait_s = 3 * PATIENCE_S
    if contended in order:
        return [(key, wait_s) for key in order[: order.index(contended) + 1]]
    return [*((key, wait_s) for key in order), (contended, 0 if order else wait_s)]
