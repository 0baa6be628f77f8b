"""The thresholds at which a range of keys changes its strategy. A block has 32 transactions."""

import pytest

from pytikv.model.patterns.estimate import Range


def run_until_change(key_range, took_s=1.0, retries=0, waiting=0):
    """Run transactions with pauses between them. Return after how many the strategy changed, or None."""
    before = key_range.is_pessimistic
    for count in range(1, 2000):
        key_range.end(100.0 * count + took_s, key_range.begin(100.0 * count), retries, waiting)
        if key_range.is_pessimistic is not before:
            return count
    return None


def test_two_retries_or_four_waiting_transactions_start_locks():
    assert [run_until_change(Range(), retries=count) for count in (1, 2, 63, 64)] == [None, 32, 2, 1]
    assert [run_until_change(Range(), waiting=count) for count in (3, 4)] == [None, 32]


def test_each_block_counts_from_zero():
    key_range = Range()
    for _ in range(2):
        assert run_until_change(key_range, retries=21) == 4
        assert run_until_change(key_range) == 20 * 4


@pytest.mark.parametrize(("turn_s", "locked"), [(1.25, 32), (1.5, 32 + 20 * (32 + 48))])
def test_locks_stay_only_if_turns_take_over_a_quarter_longer(turn_s, locked):
    key_range = Range()
    run_until_change(key_range, turn_s, waiting=4)
    assert run_until_change(key_range) == locked


def test_slow_locks_are_tried_again_only_after_twenty_times_the_measurement():
    key_range = Range()
    assert [run_until_change(key_range, waiting=4) for _ in range(3)] == [32, 32, 20 * 64 + 32]


def test_attempts_lock_until_the_last_locking_transaction_has_ended():
    key_range = Range(is_pessimistic=True)
    assert key_range.must_lock
    straggler = key_range.begin(0.0)
    run_until_change(key_range)
    assert key_range.must_lock
    key_range.end(10_000.0, straggler, 1000, 0)
    assert not key_range.must_lock
