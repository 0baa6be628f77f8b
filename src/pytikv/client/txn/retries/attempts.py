"""The attempts of one call of `run`, or of one transaction that the library retries itself.

    begin -> the application's code -> admit -> commit -> end
                          `-> failed -> wait -> begin ...

`policy` decides whether there is another attempt. After a conflict the call waits for its turn (`retrying_call`), and
after any other failure it pauses. Waiting uses up no attempts. A call inside the block of another transaction never
waits for a turn, because the outer transaction may hold one.

A retry must not repeat or drop a write in silence. So this object also remembers what the earlier attempts did outside
their transactions: the inner transactions that they committed (`state.nesting`), and the iterators that they used up
(`calls.iterators`).
"""

import math
from collections.abc import Container, Sequence
from functools import partial
from typing import Final

from pytikv.calls.blocks import current_block, surrounding_transactions
from pytikv.calls.current import current_deadline, end_of_call
from pytikv.calls.iterators import UsedIterators, sources_of
from pytikv.calls.outcome import may_retry, settle
from pytikv.client.arguments import check_count
from pytikv.client.regions.features import Feature
from pytikv.client.txn.backend.interface import TxnBackend, shared_service
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.admission import Admission, Arrival
from pytikv.client.txn.retries.history import MAX_KEYS
from pytikv.client.txn.retries.plan import LONGEST_LOCKING_S, Plan
from pytikv.client.txn.retries.policy import (
    LOCK_ADVICE,
    Policy,
    add_text,
    early_start,
    has_time_to_prewrite,
    has_time_to_queue,
    is_nearly_over,
    last_start,
    never_started,
    say_conflicts,
    say_gave_up,
    slow_attempt_advice,
    snapshot_advice,
    turn_advice,
)
from pytikv.client.txn.retries.retrying_call import RetryingCall
from pytikv.client.txn.retries.scheduler import Scheduler
from pytikv.client.txn.retries.wait_queues import Waiter
from pytikv.client.txn.serializable.conflicts import must_wait
from pytikv.client.txn.serializable.read_ranges import ReadRange
from pytikv.client.txn.state import nesting
from pytikv.client.txn.state.lifecycle import FAILED
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import DeadlineExceeded, KeyLocked, ReadConflict, TransactionError, WriteConflict
from pytikv.observe.redaction import Quoting, containing, quote_error
from pytikv.observe.telemetry import gave_up
from pytikv.settings.strictness import Hazard, report
from pytikv.types import Timestamp

_MAX_ATTEMPTS: Final = 1_000_000
_FETCHED_AHEAD_BYTES: Final = 256 << 10


class Attempts:
    """The state of one call. Belongs to one task or thread, which must call `end` however the call ends.

    Class attributes hold the defaults, so that a call without a conflict sets only a few attributes.
    """

    made = 0
    write_conflicts = 0
    """The number of conflicts on written keys, which a lock would prevent, since the last conflict on a read."""
    likely_keys: Sequence[bytes] = ()
    """The keys that the previous attempt has read. An attempt that delays others fetches them in one round trip."""
    replaceable_keys: Container[bytes] = ()
    """The keys of the running attempt for which a retry would lock others."""
    has_free_moves = False
    """Whether a retry with other keys does not count toward the limit of attempts."""
    guesses_new_keys = False
    """Whether the caller answers KeyExists with another transaction, so that this call has not failed."""
    is_one_line = False
    """Whether the application never sees the transactions, so that they may commit under the id of another."""
    locks_first = False
    """Whether the running attempt locks keys before its reads."""
    _options: TxnOptions
    """Those of the attempt that has failed."""
    _began = 0.0
    _attempt_began = 0.0
    _attempt_s = 0.0
    _pause_s = 0.0
    _arrival: Arrival | None = None
    _waiter: Waiter | None = None
    _call: RetryingCall | None = None
    """Created at the first conflict."""
    _iterators: UsedIterators | None = None
    _conflicts: tuple[int, float, Quoting] | None = None
    """How many attempts ended with a conflict, and when and how the last of them did."""
    _advice = ""
    _inner_applied = 0
    _is_warned = False
    _inner_conflicts = nesting.Conflicts()

    def __init__(self, backend: TxnBackend, limit: int | None, is_own: bool = False) -> None:
        """`limit`: the number of attempts. None: retry for as long as a call may take.

        `is_own`: the library runs the transaction for itself, so it is never an inner transaction of the application.
        """
        if limit is not None:
            check_count("attempts", limit, high=_MAX_ATTEMPTS)
        self.is_own = is_own
        self._backend = backend
        self._limit = limit

    def enter(self) -> None:
        """Note that the loop of attempts starts. Only a recorded call needs this."""

    def note_raised(self, error: BaseException) -> None:
        """Note the error that ends the loop, before `end`. Only a recorded call needs this."""

    def start_clock(self) -> None:
        """Count the call's time from now on, because it may have to wait for its first attempt."""
        self._began = self._began or self._backend.rt.now()

    def try_start(self, fn: object, args: Sequence[object]) -> bool:
        """Return whether the first attempt of `fn(txn, *args)` may begin without `wait_for_start`."""
        backend = self._backend
        # Threads limit their own number, and other calls may be waiting for the library's or for an inner transaction.
        if backend.rt.exclusive_connections or self.is_own or (current_block() and surrounding_transactions()):
            return True
        self._arrival = arrival = Arrival(fn, args, backend.rt.now())
        return (backend.shared.get(Admission) or shared_service(backend, Admission, Admission)).try_start(arrival)

    async def wait_for_start(self) -> None:
        """Wait in the client's backlog (`admission`). Raises DeadlineExceeded if contention has used up the time."""
        assert self._arrival is not None
        backend = self._backend
        self.start_clock()
        until = end_of_call(self._began, backend.config)
        is_admitted = await backend.shared[Admission].wait(self._arrival, until)
        # A call with a number of attempts makes them also after its timeout.
        if not is_admitted and self._policy().until <= until:
            error = DeadlineExceeded(never_started(backend.rt.now() - self._began))
            gave_up(error)
            raise error

    def begin(self, txn: AsyncTransaction) -> None:
        """Count a new transaction as the next attempt."""
        if not self.made:
            self._attempt_began = self._backend.rt.now()
            self._began = self._began or self._attempt_began
            if self._arrival is not None:
                self._arrival.lifecycle = txn._lifecycle
        self.made += 1
        txn._writes.retry = self
        if self._call is not None:
            self.locks_first = self._call.locks_first
        self.recall_inner(txn)

    async def lock_first(self, writes: TransactionWrites, now_ts: Timestamp) -> Timestamp:
        """Lock the keys of the attempt's turn, and return its read timestamp. Call this only if `locks_first`."""
        assert self._call is not None
        began = self._backend.rt.now()
        read_ts = await self._call.lock(writes, now_ts)
        # The wait for others does not make the attempt a slow one.
        self._attempt_began += self._backend.rt.now() - began
        return read_ts

    def recall_inner(self, txn: AsyncTransaction) -> None:
        """Tell an attempt what the inner transactions of the earlier ones have applied."""
        if self._inner_applied:
            nest = txn._nest()
            nest.was_applied_before = not self._is_warned
            nest.earlier_conflicts = self._inner_conflicts

    def end(self) -> None:
        """Note that no attempt follows. May be called again."""
        if self._arrival is not None:
            # The first of many concurrent commits finds no queue, but one forms behind it.
            if self._waiter is not None and self._waiter.has_met_others:
                self._arrival.has_met_queue = True
            self._backend.shared[Admission].leave(self._arrival)
        if self._call is not None:
            self._call.end()
        elif self._waiter is not None:
            self._leave_queues(self._waiter)

    def _leave_queues(self, waiter: Waiter) -> None:
        self._scheduler().queues.leave(waiter, self._backend.rt.now())
        waiter.is_committing = False

    def _scheduler(self) -> Scheduler:
        scheduler: Scheduler | None = self._backend.shared.get(Scheduler)
        return scheduler or shared_service(self._backend, Scheduler, Scheduler)

    def used_iterators(self) -> UsedIterators:
        """Return the iterators that the attempts have used."""
        if self._iterators is None:
            self._iterators = UsedIterators(partial(report, Hazard.REUSED_ITERATOR, strict=self._backend.config.strict))
        return self._iterators

    def note_arguments(self, fn: object, args: Sequence[object]) -> None:
        """Note where the files and iterators in the arguments and the closure stand, before the first attempt."""
        for given, is_argument in sources_of(fn, args):
            self.used_iterators().watch(given, is_argument=is_argument)

    def is_past_half_time(self) -> bool:
        """Return True if the call has used half of its time."""
        return self._backend.rt.now() >= (self._began + self._policy().until) / 2

    def _policy(self) -> Policy:
        until = end_of_call(self._began, self._backend.config) if self._limit is None else current_deadline()
        return Policy(self._limit, math.inf if until is None else until)

    # --- before the commit --------------------------------------------------------------------------------------------

    def admit(self, writes: TransactionWrites, read_ranges: Sequence[ReadRange], start_ts: int) -> None:
        """Hold the wait queues of the commit's keys. Raises WriteConflict if the call should wait for its turn.

        Raises DeadlineExceeded if a retry has too little time left for its prewrite.
        """
        scheduler, call, now = self._scheduler(), self._call, self._backend.rt.now()
        if self.made > 1 and not has_time_to_prewrite(current_deadline(), now, now - self._attempt_began):
            raise DeadlineExceeded("too little time was left for the commit, so it was not sent")
        ranges = scheduler.changed_ranges(writes.buffer, read_ranges) if read_ranges else writes.range_locks
        # A pessimistic transaction has locked its rows already.
        keys = writes.buffer.sorted_keys()[:MAX_KEYS] if writes.locks is None else []
        if ranges:
            keys = [*ranges, *keys]
        has_turn = False
        if call is not None and call.has_turn:
            has_turn, call.used_keys = True, {*ranges, *writes.buffer.sorted_keys()}

        waiter = self._waiter = self._waiter or Waiter()
        waiter.is_committing = True
        busy = scheduler.queues.acquire(waiter, keys, now, partially=has_turn)
        if busy is not None and not has_turn:
            # A call without the time to queue tries to commit, unless it would certainly conflict.
            if self._may_queue(writes) and (self._has_time_to_queue() or scheduler.queues.is_being_committed(busy)):
                start, end = ranges.get(busy, (busy, None))
                raise must_wait(start, end, start_ts)
            scheduler.queues.acquire(waiter, keys, now, partially=True)

        # Checking a range lock key stops the commit during another client's turn. A pessimistic prewrite cannot check.
        if not ranges or writes.locks is not None:
            return
        if writes.held is not None or (self._may_queue(writes) and self._has_time_to_queue()):
            writes.range_locks = ranges

    def has_partners(self) -> bool:
        """Return True if the attempt is a one-line write that may find others with which to share a request."""
        # Only a first attempt has an arrival. A retry may fail again, or may follow the rollback of a shared request.
        return self.is_one_line and self._arrival is not None and self._backend.shared[Admission].has_several()

    def _may_queue(self, writes: TransactionWrites) -> bool:
        takes_turns = writes.pipeline is None and not _is_inner(writes)
        return takes_turns and self.made != self._limit and self._may_stop(writes)

    def can_avoid(self, writes: TransactionWrites, key: bytes) -> bool:
        """Return True if a retry without a locked key is better than a wait for that key."""
        if key not in self.replaceable_keys or not self._may_stop(writes):
            return False
        # `failed` gives this attempt back, so even the last one may stop. A call tries each key only once.
        if self.has_free_moves and self._limit is not None:
            return True
        # The retry may have to wait too, and a wait usually ends with a conflict, which needs one more attempt.
        has_attempts = self._limit is None or self.made + 2 <= self._limit
        return has_attempts and self._has_time_to_queue()

    def _may_stop(self, writes: TransactionWrites) -> bool:
        # Stopping would repeat the inner transactions.
        return writes.nest is None or writes.nest.applied == 0

    def _has_time_to_queue(self) -> bool:
        now, deadline = self._backend.rt.now(), current_deadline()
        if not self._policy().allows_another(self.made, now):
            return False
        return deadline is None or has_time_to_queue(deadline, now, now - self._attempt_began)

    # --- after a failure ----------------------------------------------------------------------------------------------

    def failed(self, error: BaseException, txn: AsyncTransaction) -> bool:
        """Note that an attempt failed. Return whether to `wait` and retry, or else to raise.

        Raises InvalidArgument if the retry would get an iterator that is used up.
        """
        now = self._backend.rt.now()
        self._attempt_s = now - self._attempt_began
        has_moved = isinstance(error, KeyLocked) and error.key is not None and error.key in self.replaceable_keys
        if has_moved and self.has_free_moves and self._limit is not None:
            self._limit += 1
        self.replaceable_keys = ()
        if self._conflicts is not None and isinstance(error, DeadlineExceeded):
            count, last_at, last = self._conflicts
            say_conflicts(error, count, last_at - self._began, last, self._advice)
            containing(error, last)
        if txn._writes.nest is not None:
            self._note_inner(error, txn, txn._writes.nest)
        if not may_retry(error, txn.outcome):
            return False

        if isinstance(error, WriteConflict):
            self.write_conflicts = 0 if isinstance(error, ReadConflict) else self.write_conflicts + 1
        self._options = txn._options
        plan = self._plan_retry(error, txn._writes)
        if self._arrival is not None:
            self._backend.shared[Admission].leave(self._arrival, must_queue=not plan.longest_pause_s)
            self._arrival = None
        self._advice = self._advice_for(error, txn)
        policy = self._policy()
        if not policy.allows_another(self.made, now) or (not has_moved and self._has_run_out_at_lock(error, txn)):
            self._give_up(error, self._advice or _lock_advice(error, txn))
            return False
        self.used_iterators().end_attempt()
        self.likely_keys = () if txn._made_reads is None else txn._made_reads.cached_keys(_FETCHED_AHEAD_BYTES)
        if isinstance(error, TransactionError):
            self._conflicts = (1 if self._conflicts is None else self._conflicts[0] + 1), now, quote_error(error)
        self._pause_s = 0.0
        if plan.longest_pause_s:
            pause_s = policy.pause_s(self.made, now, self._backend.rt.rng.random())
            self._pause_s = min(pause_s, plan.longest_pause_s)
        return True

    def _has_run_out_at_lock(self, error: BaseException, txn: AsyncTransaction) -> bool:
        """Return True if a commit has waited until just before the deadline, which would cut off another prewrite."""
        deadline = current_deadline()
        if (
            deadline is None
            or txn._lifecycle.state is not FAILED
            or not isinstance(error, (KeyLocked, DeadlineExceeded))
        ):
            return False
        return is_nearly_over(deadline, self._backend.rt.now(), self._attempt_s)

    def count_inner(self, nest: nesting.Nest) -> None:
        """Remember how many transactions inside an attempt's block are applied."""
        self._is_warned |= bool(self._inner_applied) and not nest.was_applied_before
        self._inner_applied += nest.applied

    def _note_inner(self, error: BaseException, txn: AsyncTransaction, nest: nesting.Nest) -> None:
        """Remember what the transactions inside the attempt's block have written, and which writes made it fail."""
        self.count_inner(nest)
        self._inner_conflicts = self._inner_conflicts.union(txn._inner_conflicts(error))
        # The refusal of a repeated inner commit ends the call, whose earlier attempt has left writes behind.
        if nest.earlier_conflicts.keys and isinstance(error, WriteConflict) and not error.retryable:
            add_text(error, f". {nesting.applied_text(self._inner_applied)}")
            settle(error, self._inner_applied)

    def _plan_retry(self, error: BaseException, writes: TransactionWrites) -> Plan:
        if isinstance(error, WriteConflict) and writes.pipeline is None:
            return self._plan_after_conflict(error, writes)
        if self._call is not None:
            return self._call.note_other_failure()
        if self._waiter is not None:
            self._leave_queues(self._waiter)
        return Plan()

    def _plan_after_conflict(self, error: WriteConflict, writes: TransactionWrites) -> Plan:
        backend = self._backend
        self._waiter = self._waiter or Waiter()
        self._call = self._call or RetryingCall(backend, self._scheduler(), self._waiter)
        # A given timestamp is older than any lock, and an inner transaction would wait for the locks in vain.
        may_lock = self._options.start_ts is None and not self._inner_conflicts.keys
        is_inner = _is_inner(writes)
        if writes.locks is None:
            # An older store cannot check the keys of a commit that have no lock.
            may_lock = may_lock and backend.supports(Feature.CONSTRAINT_CHECK)
        elif is_inner:
            # No lock window would end its wait for a lock of the outer transaction.
            may_lock = False
        # A pessimistic call locks its rows anyway, so it has no reason to delay its locks.
        is_urgent = writes.locks is not None or self._policy().is_urgent(self.made, self._began, backend.rt.now())
        conflict = self._call.conflict_of(error, writes, self._attempt_s, self._pause_s)
        return self._call.note_conflict(conflict, may_lock=may_lock, is_urgent=is_urgent, is_inner=is_inner)

    def _advice_for(self, error: BaseException, txn: AsyncTransaction) -> str:
        log = txn._writes.log
        if isinstance(error, ReadConflict) and log is not None:
            keys, read_ranges = log.used()
            return snapshot_advice(len(keys) + sum(one.length for one in read_ranges))
        if self._attempt_s >= LONGEST_LOCKING_S and _would_locks_help(error, txn._options):
            return slow_attempt_advice(self._attempt_s, is_serializable=txn._options.isolation == "serializable")
        return ""

    def _give_up(self, error: BaseException, advice: str) -> None:
        say_gave_up(error, self.made, self._backend.rt.now() - self._began, advice)
        if self._inner_applied:
            add_text(error, f". {nesting.applied_text(self._inner_applied)}")
        gave_up(error)

    async def wait(self, error: BaseException) -> bool:
        """Wait before the attempt that `failed` has allowed. Return False if the caller must raise `error` instead."""
        rt = self._backend.rt
        if self._pause_s:
            await rt.sleep(self._pause_s)
        if self._call is not None and not await self._wait_for_turn(self._call, error):
            return False
        if self._call is None or not self._call.delays_others or len(self.likely_keys) < 2:
            self.likely_keys = ()
        self._attempt_began = rt.now()
        return True

    async def _wait_for_turn(self, call: RetryingCall, error: BaseException) -> bool:
        now, policy, deadline = self._backend.rt.now, self._policy(), current_deadline()
        began = now()
        until = min(policy.until, end_of_call(began, self._backend.config))
        # A call with time for an attempt, but not for a queue, soon goes on without a turn.
        early = early_start(until, began, self._attempt_s) if until == deadline else math.inf
        is_cut_short = until == deadline and early == math.inf
        until = last_start(until, began, self._attempt_s) if is_cut_short else min(until, early)
        if await call.wait(self._options, until, policy.urgent_at(self._began), is_last=self.made + 1 == self._limit):
            return True
        if not is_cut_short and policy.allows_another(self.made, now()):
            return True
        self._give_up(error, turn_advice(call.describe_queue(), now() - began))
        return False


def _is_inner(writes: TransactionWrites) -> bool:
    return any(txn._writes is not writes for txn in surrounding_transactions())


def _would_locks_help(error: BaseException, options: TxnOptions) -> bool:
    """Return True if a pessimistic transaction is allowed with these options, and would avoid this error."""
    return (
        isinstance(error, WriteConflict) and options.start_ts is None and not (options.pipelined or options.pessimistic)
    )


def _lock_advice(error: BaseException, txn: AsyncTransaction) -> str:
    options = txn._options
    return LOCK_ADVICE if _would_locks_help(error, options) and options.isolation != "serializable" else ""
