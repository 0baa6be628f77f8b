"""Chooses what a call does between a conflict and its next attempt. Pure.

Retry locks are the last resort, because they cost two or three round trips and block every other writer:

    the conflict                                           the plan
    -----------------------------------------------------  ------------------------------------------------
    is on a key that the retry will not need               pause
    came without a turn                                    wait for the turn
    came in the turn, on a row                             keep the turn, and pause
        and the failed attempts total `LOCK_AFTER_S`       lock the written rows, in the lock window
    came in the turn, on a range                           lock the range lock keys
    came in the turn, or again on a row that is only read
        and the call has retried for `STARVING_S`          lock all recurring keys, in the lock window
        and the call is urgent                             lock all recurring keys
    came although the call had asked for locks             pass the turn on, pause, and queue again
    came in an inner transaction, which must not queue     pause
        and the call has retried for `STARVING_S`          pause, and lock in the lock window

A call in its turn delays its waiters too, so it shares `LOCK_AFTER_S` and `STARVING_S` with them. It does not
keep its turn ahead of an urgent waiter, unless it is urgent itself.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.retries.history import History

LOCK_AFTER_S: Final = 0.1
"""Below this total of failed attempts, optimistic retries commit more than retries with locks."""
STARVING_S: Final = 0.8
"""A call locks after this time in attempts and pauses, because very short attempts take long to add up."""
LONGEST_LOCKING_S: Final = 1.0
"""A slower attempt gets no retry locks, because all writers of its keys would wait for it."""
_MOST_DOUBLINGS: Final = 16


class Situation(NamedTuple):
    """What the plan depends on, apart from the history."""

    had_turn: bool = False
    """Whether the failed attempt ran in the call's turn, so that the competing transaction is probably elsewhere."""
    had_locks: bool = False
    """Whether it had retry locks, or had waited for them as long as it could."""
    may_lock: bool = True
    """False if the transaction's options or the store's version rule out retry locks."""
    is_urgent: bool = False
    """Whether the call has used a third of its time or attempts, or is pessimistic."""
    are_queues_full: bool = False
    is_inner: bool = False
    """Whether the call runs inside the block of another transaction, which may hold the queues that it needs."""
    waiters: int = 0
    """How many calls wait behind this one, in the longest queue that it holds."""
    has_urgent_waiter: bool = False
    """Whether one of them has used a third of its time. Attempts do not count, because waiting uses up none."""


class Plan(NamedTuple):
    """The steps before the next attempt. The default is a pause without a turn."""

    longest_pause_s: float = math.inf
    """The limit of the random pause, which comes first. With 0, there is no pause."""
    queue_key: bytes | None = None
    """The most contended key. The call joins its wait queue first, unless `needed` is empty."""
    keeps_queue: bool = False
    """Whether the call remains the holder of that queue, so that it goes ahead of the waiters."""
    needed: Sequence[bytes] = ()
    """The keys whose queues make up the turn, in ascending order."""
    to_lock: Sequence[bytes] = ()
    """The keys to lock at the stores once the call has its turn, beginning with the most contended one."""
    obeys_window: bool = False
    """Whether the attempt runs without these locks if the lock window is closed."""
    unused_turns: int = 0
    """How many holders may end without writing the needed keys before this call is released from the queue."""
    only_reads: bool = False
    """Whether the call only reads `queue_key`, so that it can run while another such call has locked that key."""


def plan_retry(history: History, situation: Situation) -> Plan:
    """Return the plan for the attempt that follows the last conflict in `history`."""
    key = history.key
    if key is None or not _would_turn_help(history, situation):
        return Plan()
    queue_key = key if key in history.recurring else min(history.recurring, default=key)
    if situation.is_inner:
        return _plan_without_queues(history, situation, queue_key)
    plan = Plan(longest_pause_s=0.0, queue_key=queue_key, needed=sorted({*history.recurring, key}))
    if history.is_blocked_reader:
        plan = plan._replace(only_reads=True, unused_turns=_unused_turns(history))
    elif not situation.had_turn:
        return plan
    return _plan_against_other_clients(plan, history, situation)


def _plan_against_other_clients(plan: Plan, history: History, situation: Situation) -> Plan:
    """Add locks or a pause to the plan of a call for which a turn is not enough."""
    delayed = 1 + situation.waiters
    is_starving = _is_starving(history, delayed)
    lockable = _lockable_keys(history, situation, is_starving=is_starving)
    # Only calls that take turns check a range lock key, so its lock cannot starve other writers.
    plan = plan._replace(obeys_window=not situation.is_urgent and history.key not in history.ranges)
    if not plan.obeys_window or is_starving or delayed * history.failed_s >= LOCK_AFTER_S:
        plan = plan._replace(to_lock=sorted(lockable, key=lambda one: one != plan.queue_key))

    # If locks are impossible or have not helped, the waiters go first.
    if not lockable or situation.had_locks:
        return plan._replace(longest_pause_s=_longest_pause_s(history, delayed))
    return plan._replace(
        longest_pause_s=0.0 if plan.to_lock else _longest_pause_s(history, delayed),
        keeps_queue=situation.is_urgent or not situation.has_urgent_waiter,
    )


def _plan_without_queues(history: History, situation: Situation, contended: bytes) -> Plan:
    lockable = _lockable_keys(history, situation, is_starving=True) if _is_starving(history) else []
    if not lockable:
        return Plan(_longest_pause_s(history))
    # Only pauses keep such calls apart. The window also ends a wait for a lock that the outer transaction holds.
    return Plan(queue_key=contended, to_lock=sorted(lockable, key=lambda one: one != contended), obeys_window=True)


def _is_starving(history: History, delayed: int = 1) -> bool:
    """`delayed`: the number of calls that share `STARVING_S`."""
    return history.failed_s + history.paused_s >= STARVING_S / delayed


def _longest_pause_s(history: History, delayed: int = 1) -> float:
    """Return the limit that keeps a pause from delaying the call's locks."""
    return math.inf if _is_starving(history, delayed) else STARVING_S / delayed - (history.failed_s + history.paused_s)


def _would_turn_help(history: History, situation: Situation) -> bool:
    if situation.are_queues_full and not situation.had_turn:
        return False
    if history.key in history.recurring or history.key in history.written:
        return True
    # A call that needs locks goes on taking them while it finds further contended rows among its reads.
    return situation.had_locks and history.key in history.read_conflicts


def _lockable_keys(history: History, situation: Situation, *, is_starving: bool) -> Sequence[bytes]:
    if not situation.may_lock or history.attempt_s >= LONGEST_LOCKING_S:
        return []
    if situation.is_urgent:
        return history.recurring
    if history.key in history.ranges:
        return [key for key in history.recurring if key in history.ranges]
    if is_starving:
        return history.recurring
    if history.key in history.written:
        return [key for key in history.recurring if key in history.written]
    return []


def _unused_turns(history: History) -> int:
    # Readers do not conflict with each other, so they are released together when the row's writers may have stopped.
    # They stay twice as long after every second conflict, so that some get a turn even if the writers never stop.
    return (1 << min(len(history.read_conflicts) // 2, _MOST_DOUBLINGS)) - 1
