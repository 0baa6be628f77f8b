"""The pure decisions of a retrying call: its history, its plan, and its states."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.client.txn.retries.history import MAX_KEYS, Conflict, History
from pytikv.client.txn.retries.plan import STARVING_S, Plan, Situation, plan_retry
from pytikv.client.txn.retries.policy import Policy
from pytikv.client.txn.retries.states import TRANSITIONS, Event, State
from pytikv.client.txn.writes.retry_locks import window_closed_s, window_left_s
from pytikv.types import Timestamp

RANGE = b"seat/lock"
RANGES = {RANGE: (b"seat/", b"seat0")}
ALONE, IN_TURN = Situation(), Situation(had_turn=True)
URGENT = IN_TURN._replace(is_urgent=True)
PRESSED = IN_TURN._replace(waiters=1, has_urgent_waiter=True)


def conflict(key, written=(b"a", b"b"), read=(b"r", b"s"), attempt_s=0.01, **more):
    return Conflict(key, sorted(written)[:MAX_KEYS], written, read, attempt_s=attempt_s, **more)


def history_of(*conflicts):
    history = History()
    for one in conflicts:
        history = history.after(one)
    return history


QUICK = [conflict(b"b")] * 2
SLOW = [conflict(b"b", attempt_s=0.06)] * 2
PAUSED = [conflict(b"b", pause_s=STARVING_S / 2)] * 2
READER = [conflict(b"r", attempt_s=0.06)] * 2
STARVING_READER = [conflict(b"r", pause_s=STARVING_S / 2)] * 2
BOOKING = [conflict(b"seat/7", written=[b"a", b"seat/1"], ranges=RANGES)] * 2
TOO_SLOW = [conflict(b"b", attempt_s=1.0)] * 2

# The conflicts and the situation, and then the steps before the next attempt.
CASES = {
    "no key": ([conflict(None)], IN_TURN, "pause"),
    "first conflict on a read": ([conflict(b"r")], IN_TURN, "pause"),
    "full queues": (QUICK, Situation(are_queues_full=True), "pause"),
    "full queues in the turn": (QUICK, IN_TURN._replace(are_queues_full=True), "pause, keep b"),
    "without a turn": (SLOW, ALONE, "queue b"),
    "urgent without a turn": (SLOW, Situation(is_urgent=True), "queue b"),
    "new key in each attempt": ([conflict(b"1", [b"1", b"n"]), conflict(b"2", [b"2", b"n"])], ALONE, "queue n"),
    "quick attempts": (QUICK, IN_TURN, "pause, keep b"),
    "slow attempts": (SLOW, IN_TURN, "keep b, lock b a, in the window"),
    "quick attempts and long pauses": (PAUSED, IN_TURN, "keep b, lock b a, in the window"),
    "quick attempts ahead of 3 waiters": (QUICK, IN_TURN._replace(waiters=3), "pause, keep b"),
    "quick attempts ahead of 5 waiters": (QUICK, IN_TURN._replace(waiters=5), "keep b, lock b a, in the window"),
    "ahead of an urgent waiter": (QUICK, PRESSED, "pause, queue b"),
    "slow attempts ahead of an urgent waiter": (SLOW, PRESSED, "queue b, lock b a, in the window"),
    "urgent ahead of an urgent waiter": (QUICK, PRESSED._replace(is_urgent=True), "keep b, lock b a"),
    "urgent": (QUICK, URGENT, "keep b, lock b a"),
    "locks have not helped": (SLOW, IN_TURN._replace(had_locks=True), "pause, queue b, lock b a, in the window"),
    "locks are ruled out": (SLOW, URGENT._replace(may_lock=False), "pause, queue b"),
    "attempts of a second": (TOO_SLOW, URGENT, "pause, queue b"),
    "range": (BOOKING, IN_TURN, "keep seat/lock, lock seat/lock"),
    "urgent at a range": (BOOKING, URGENT, "keep seat/lock, lock seat/lock a seat/1"),
    "reader": (READER, IN_TURN, "pause, queue r"),
    "reader ahead of 5 waiters": (READER, IN_TURN._replace(waiters=5), "pause, queue r"),
    "reader ahead of 6 waiters": (READER, IN_TURN._replace(waiters=6), "keep r, lock r a b, in the window"),
    "starving reader": (STARVING_READER, ALONE, "keep r, lock r a b, in the window"),
    "urgent reader": (READER, Situation(is_urgent=True), "keep r, lock r a b"),
    "inner transaction": (SLOW, Situation(is_inner=True, is_urgent=True), "pause"),
    "starving inner transaction": (PAUSED, Situation(is_inner=True), "pause, lock b a, in the window"),
    "further read row": ([*READER, conflict(b"s")], URGENT._replace(had_locks=True), "pause, queue a, lock a b r"),
}


def steps_of(plan: Plan) -> str:
    steps = ["pause"] if plan.longest_pause_s else []
    if plan.needed:
        steps.append(f"{'keep' if plan.keeps_queue else 'queue'} {plan.queue_key.decode()}")
    if plan.to_lock:
        steps += [f"lock {b' '.join(plan.to_lock).decode()}", *["in the window"] * plan.obeys_window]
    return ", ".join(steps)


@pytest.mark.parametrize(("conflicts", "situation", "steps"), CASES.values(), ids=CASES)
def test_the_plan_after_a_conflict(conflicts, situation, steps):
    assert steps_of(plan_retry(history_of(*conflicts), situation)) == steps


@pytest.mark.parametrize("waiters", [0, 3])
def test_a_pause_ends_when_the_call_may_lock(waiters):
    history = history_of(conflict(b"a", attempt_s=0.01, pause_s=STARVING_S / (1 + waiters) - 0.05))
    assert plan_retry(history, IN_TURN._replace(waiters=waiters)).longest_pause_s == pytest.approx(0.04)


def test_a_reader_stays_twice_as_long_after_every_second_conflict():
    plans = [plan_retry(history_of(*READER * pairs), ALONE) for pairs in (1, 2, 3)]
    assert [plan.unused_turns for plan in plans] == [1, 3, 7]


def test_a_large_transaction_remembers_the_keys_of_its_conflicts():
    written = [b"%03d" % number for number in range(2 * MAX_KEYS)]
    history = history_of(*(conflict(key, written) for key in (written[-1], written[-2], written[0])))
    assert history.recurring == written[:MAX_KEYS] + written[-2:]


keys = st.sampled_from([b"a", b"b", b"r", b"seat/1"])
conflicts = st.builds(
    conflict,
    st.none() | keys,
    st.sets(keys),
    st.sets(keys),
    st.floats(0, 1.2),
    ranges=st.sampled_from([{}, RANGES]),
    pause_s=st.floats(0, 0.5),
)
situations = st.builds(Situation, *[st.booleans()] * 6, st.integers(0, 100), st.booleans())


@given(st.lists(conflicts, min_size=1, max_size=5), situations)
def test_a_plan_locks_only_recurring_keys_and_leaves_gaps_at_rows_unless_it_is_urgent(conflicts, situation):
    history = history_of(*conflicts)
    plan = plan_retry(history, situation)
    assert set(plan.to_lock) <= set(history.recurring)
    assert not plan.needed or (plan.queue_key in plan.needed and not situation.is_inner)
    assert not plan.to_lock or (situation.may_lock and conflicts[-1].attempt_s < 1)
    assert set(plan.to_lock) <= {RANGE} or plan.obeys_window or situation.is_urgent


@pytest.mark.parametrize(
    ("policy", "made", "now", "is_urgent"),
    [
        (Policy(None, 130), 1000, 109.9, False),
        (Policy(None, 130), 1, 110, True),
        (Policy(7, math.inf), 2, 1e9, False),
        (Policy(6, math.inf), 2, 100, True),
    ],
)
def test_a_call_is_urgent_after_a_third_of_its_time_or_attempts(policy, made, now, is_urgent):
    assert policy.is_urgent(made, 100, now) is is_urgent


@pytest.mark.parametrize(("physical_ms", "left_s"), [(7000, 0.5), (7499, 0.001), (7500, 0), (7999, 0)])
def test_the_lock_window_is_the_first_half_of_a_second_in_every_release(physical_ms, left_s):
    assert window_left_s(Timestamp(physical_ms << 18)) == left_s


@pytest.mark.parametrize(("missed", "closed_s"), [(0, 0.25), (1, 0.2), (3, 0.1), (100, 0.1)])
def test_a_head_start_grows_with_the_missed_windows_but_leaves_a_gap(missed, closed_s):
    assert window_closed_s(Timestamp(7750 << 18), missed) == closed_s


def test_every_state_can_be_reached_and_can_end():
    reached = {State.RUNNING}
    for _ in State:
        reached |= {after for (before, _), after in TRANSITIONS.items() if before in reached}
    assert reached == set(State)
    assert {TRANSITIONS[state, Event.CALL_ENDED] for state in State} == {State.ENDED}
