"""The wait queues of a client and the lock keys of ranges, on generated inputs."""

import itertools
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.client.txn.retries import attempts, history, queue_wait, retrying_call, scheduler
from pytikv.client.txn.retries.plan import Plan
from pytikv.client.txn.retries.wait_queues import Waiter, WaitQueues
from pytikv.client.txn.serializable.range_lock_keys import changed_ranges, range_lock_key
from pytikv.client.txn.serializable.read_ranges import ReadRange, ScanKind
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.writes import retry_locks
from pytikv.rt.shared import SharedFuture
from tests.support.crowds import in_simulation

KEYS = [b"a", b"b", b"c"]
keys = st.binary(max_size=3).map(lambda key: bytes(b"\x00\x01a\xff"[byte % 4] for byte in key))


@given(st.randoms(use_true_random=False))
def test_each_queue_is_in_order_and_its_first_waiter_is_awake(rng):
    queues, waiters = WaitQueues(), [Waiter() for _ in range(6)]
    for now in range(60):
        waiter, firsts = rng.choice(waiters), {queue.waiters[0] for queue in queues.by_key.values() if queue.waiters}
        waiting = {one for one in waiters if one.waits_at is not None}
        for one in waiters:
            one.wakeup, one.may_be_displaced = SharedFuture(), one.waits_at is None and rng.random() < 0.2

        if waiter.waits_at is not None and rng.random() < 0.5:
            queues.promote(waiter, rng.randrange(3), now)
        elif waiter.held and rng.random() < 0.3:
            queues.release_readers(waiter, rng.choice(KEYS))
        elif waiter.held:
            queues.leave(waiter, now, used=rng.choice([None, (), KEYS]))
        elif rng.random() < 0.3:
            queues.acquire(waiter, rng.sample(KEYS, 2), now, partially=rng.random() < 0.5)
        else:
            key, waiter.may_be_released = rng.choice(KEYS), rng.random() < 0.5
            waiter.plan = Plan(queue_key=key, needed=[key], only_reads=rng.random() < 0.5)
            queues.join(waiter, key, now)

        for key, queue in queues.by_key.items():
            assert key in queue.holder.held
            assert queue.holder.waits_at is None
            assert queue.waiters == sorted((one for one in waiters if one.waits_at == key), key=lambda one: one.arrival)
            urgent = [one for one in queue.waiters if one.deadline < math.inf]
            assert queue.urgent == sorted(urgent, key=lambda one: one.deadline)
            assert all(first in {waiter, *firsts} or first.wakeup.done() for first in queue.waiters[:1])
        assert all(one.wakeup.done() for one in waiting - {waiter} if one.waits_at is None)
    for waiter in waiters:
        queues.leave(waiter, 60)
    assert not queues.by_key


@given(st.lists(st.integers(1, 20), min_size=1, max_size=8), st.integers(1, 20))
def test_endless_urgent_waiters_get_half_of_the_time(turns_s, urgent_s):
    queues, patient, now = WaitQueues(), {Waiter(): turn_s for turn_s in turns_s}, 0
    for waiter in patient:
        queues.join(waiter, b"a", now)
    while (holder := queues.by_key[b"a"].holder) is not list(patient)[-1]:
        queues.join(urgent := Waiter(), b"a", now)
        queues.promote(urgent, now + 1, now)
        now += patient.get(holder, urgent_s)
        queues.leave(holder, now)
    assert 0 <= now - 2 * sum(turns_s[:-1]) < urgent_s


@pytest.mark.parametrize("seed", range(6))
@in_simulation
async def test_transfers_between_few_rows_all_commit_with_tiny_limits(sim, monkeypatch, seed):
    rng, rows = random.Random(seed), [b"%d" % at for at in range(5)]
    most_keys = rng.choice([1, 2, 3])
    for module in attempts, history, retrying_call, scheduler:
        monkeypatch.setattr(module, "MAX_KEYS", most_keys)
    monkeypatch.setattr(queue_wait, "MAX_SWITCHES", rng.choice([1, 2, 3]))
    monkeypatch.setattr(retry_locks, "MAX_STORE_MOVES", rng.choice([1, 2, 3]))
    clients = [await sim.connect(isolation=rng.choice(["SI", "serializable"])) for _ in range(4)]

    async def count(txn, some):
        found = await txn.batch_get(some)
        await txn.batch_put({row: b"%d" % (int(found.get(row, 0)) + 1) for row in some})

    calls = [rng.sample(rows, 3) for _ in range(24)]
    await sim.rt.gather(*(rng.choice(clients).run(count, some) for some in calls))
    stored = await clients[0].snapshot().batch_get(rows)
    assert {row: int(value) for row, value in stored.items()} == {
        row: sum(row in some for some in calls) for row in rows
    }
    await sim.assert_nothing_is_left()


@given(st.sets(keys, max_size=5), st.dictionaries(keys, st.sampled_from([None, b"old", b"new"])), st.data())
def test_a_range_is_changed_if_a_scan_would_differ_however_it_was_divided(stored, writes, data):
    borders = sorted(data.draw(st.sets(keys, min_size=2, max_size=4)))
    keys_only, buffer = data.draw(st.booleans()), WriteBuffer(100, None)
    before = dict.fromkeys(stored, b"old")
    after = {key: value for key, value in (before | writes).items() if value is not None}
    for key, value in writes.items():
        buffer.delete(key) if value is None else buffer.put(key, value)

    def scan(state, start, end):
        return [(key, b"" if keys_only else state[key]) for key in sorted(state) if start <= key < end]

    read_ranges = [
        ReadRange(ScanKind(keys_only, False), start, end, pairs := scan(before, start, end), len(pairs), frozenset())
        for start, end in itertools.pairwise(borders)
    ]
    whole = borders[0], borders[-1]
    is_changed = scan(before, *whole) != scan(after, *whole)
    assert list(changed_ranges(read_ranges[::-1], buffer)) == [whole] * is_changed


def test_ranges_with_a_common_border_share_their_lock_key():
    whole = range_lock_key(b"job/", b"job0")
    assert (
        range_lock_key(b"job/", b"job/7\0")
        == range_lock_key(b"job/7", b"job0")
        == range_lock_key(b"job/", b"")
        == whole
    )
    assert whole == b"job/\0pytikv/turn"
    assert range_lock_key(b"job/1", b"job/5") != range_lock_key(b"job/5", b"job/9")


def test_long_ranges_have_short_lock_keys_of_their_own():
    lock_keys = {range_lock_key(b"k" * 7000 + last, b"") for last in (b"a", b"b")}
    assert [len(key) < 300 for key in lock_keys] == [True, True]


def test_keys_are_passed_on_in_the_order_of_their_taking():
    """A simulation needs a fixed order for its replay, and the order of a set differs between processes."""
    queues, holder, keys, woken = WaitQueues(), Waiter(), [b"%d" % n for n in range(20)], []
    queues.acquire(holder, keys[:5], 0, partially=False)
    queues.acquire(holder, keys[5:10], 0, partially=False)
    for key in keys[10:]:
        queues.join(holder, key, 0)
    for key in keys:
        waiter = Waiter()
        waiter.wake = lambda key=key: woken.append(key)
        queues.join(waiter, key, 0)
    queues.leave(holder, 0)
    assert woken == keys
