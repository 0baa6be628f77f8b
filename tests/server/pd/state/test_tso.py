"""The timestamp oracle: timestamps increase over clock jumps, crashes and restarts."""

import threading

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.pd.state.oracle import TimestampOracle
from pytikv.server.pd.state.tso import MAX_COUNT, MAX_STALL_MS, STEP_MS, WINDOW_MS, BoundReached, TsoAllocator


def test_no_timestamp_before_a_limit_is_saved():
    tso = TsoAllocator()
    with pytest.raises(BoundReached):
        tso.allocate(1, 1_000)
    bound = tso.next_bound(1_000)
    assert bound == 1_000 + WINDOW_MS
    tso.bound_saved(bound)
    assert tso.allocate(1, 1_000) == (1_000, 1)
    assert tso.allocate(10, 1_000) == (1_000, 11) == tso.last
    assert tso.next_bound(1_000) is None
    assert tso.next_bound(1_000 + WINDOW_MS) == 1_000 + 2 * WINDOW_MS


def test_timestamps_are_consecutive_between_two_steps_of_the_clock():
    tso = TsoAllocator(step_ms=STEP_MS)
    tso.bound_saved(10_000)
    stamps = [tso.allocate(1, now_ms) for now_ms in (5_000, 5_001, 5_049, 5_050, 5_099, 5_321)]
    assert stamps == [(5_000, 1), (5_000, 2), (5_000, 3), (5_050, 1), (5_050, 2), (5_321, 1)]


def test_a_server_hands_out_consecutive_timestamps_like_pd(new_place):
    with new_place("served v2").connect() as db:
        stamps = []
        while len({stamp.physical_ms for stamp in stamps}) < 4:
            stamps.append(db.current_timestamp())
    steps = sorted({stamp.physical_ms for stamp in stamps})
    # A timer that is late once is early the next time.
    assert steps[-1] - steps[0] >= STEP_MS


def test_the_counter_continues_in_the_next_millisecond():
    tso = TsoAllocator()
    tso.bound_saved(10_000)
    assert tso.allocate(MAX_COUNT, 5_000) == (5_000, MAX_COUNT)
    assert tso.allocate(1, 5_000) == (5_001, 1)
    assert tso.allocate(MAX_COUNT - 1, 5_000) == (5_001, MAX_COUNT)
    assert tso.allocate(2, 5_000) == (5_002, 2)


def test_an_overflow_at_the_limit_waits_for_a_save():
    tso = TsoAllocator()
    tso.bound_saved(5_001)
    tso.allocate(MAX_COUNT, 5_000)
    with pytest.raises(BoundReached):
        tso.allocate(1, 5_000)
    bound = tso.next_bound(5_000)
    assert bound is not None
    tso.bound_saved(bound)
    assert tso.allocate(1, 5_000) == (5_001, 1)


@pytest.mark.parametrize("count", [0, -1, MAX_COUNT + 1, 1 << 32])
def test_invalid_counts(count):
    tso = TsoAllocator()
    tso.bound_saved(10_000)
    with pytest.raises(ValueError, match="tso count"):
        tso.allocate(count, 5_000)


def test_the_limit_never_falls():
    tso = TsoAllocator(7_000)
    tso.bound_saved(6_000)
    assert tso.bound_ms == 7_000


@pytest.mark.parametrize("restarts", [False, True])
def test_time_keeps_moving_after_the_clock_is_set_back(caplog, restarts):
    storage, clock = EngineMeta(MemoryEngine()), [1_700_000_600.0]
    oracle = TimestampOracle(storage, threading.RLock(), lambda: clock[0])
    oracle.get()
    clock[0] -= 600
    if restarts:
        oracle = TimestampOracle(storage, threading.RLock(), lambda: clock[0])
    times = [oracle.get().physical_ms]
    for _ in range(1300):
        clock[0] += 1
        times.append(oracle.get().physical_ms)
    assert times[10] - times[0] == 5_000
    stall = MAX_STALL_MS // 1000 + 2
    assert all(earlier < later for earlier, later in zip(times, times[stall:], strict=False))
    assert times[-1] == clock[0] * 1000
    (warning,) = caplog.messages
    assert "half speed for about 1" in warning


def test_quick_restarts_do_not_add_up():
    storage, now_s = EngineMeta(MemoryEngine()), 1_700_000_000
    for restart in range(20):
        stamp = TimestampOracle(storage, threading.RLock(), lambda at=now_s + restart / 10: at).get()
        assert stamp.physical_ms - (now_s * 1000 + restart * 100) <= WINDOW_MS


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("take"), st.integers(1, MAX_COUNT)),
        st.tuples(st.just("clock"), st.integers(-10_000_000, 10_000_000)),
        st.tuples(st.just("tick"), st.integers(0, 5_000)),
        st.tuples(st.just("save"), st.just(0)),
        st.tuples(st.just("save unfinished"), st.just(0)),
        st.tuples(st.just("crash"), st.just(0)),
    ),
    max_size=60,
)


@pytest.mark.long
@settings(max_examples=60)
@given(STEPS)
def test_timestamps_increase_over_crashes_and_clock_jumps(steps):
    disk, now_ms, last = 0, 1_700_000_000_000, -1
    tso = TsoAllocator(disk)
    for action, number in steps:
        if action == "clock":
            now_ms = max(1, now_ms + number)
        elif action == "tick":
            now_ms += number
        elif action == "crash":
            tso = TsoAllocator(disk)
        elif action in ("save", "save unfinished"):
            bound = tso.next_bound(now_ms)
            if bound is not None:
                # The bound is on disk, even if the oracle gets an error.
                disk = bound
                if action == "save":
                    tso.bound_saved(bound)
        else:
            try:
                physical, logical = tso.allocate(number, now_ms)
            except BoundReached:
                bound = tso.next_bound(now_ms)
                assert bound is not None, "BoundReached without a bound to save"
                disk = bound
                tso.bound_saved(bound)
                physical, logical = tso.allocate(number, now_ms)
            assert physical < disk, "a timestamp above the saved bound"
            assert 0 < logical - number + 1 <= logical <= MAX_COUNT
            first = (physical << 18) + logical - number + 1
            assert first > last
            last = (physical << 18) + logical
