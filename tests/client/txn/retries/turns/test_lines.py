"""The lines of a client and the anchors of ranges, on generated inputs."""

from __future__ import annotations

import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.client.txn.retries import turns
from pytikv.client.txn.retries.lines import Lines, Ticket
from pytikv.client.txn.serializable.anchors import anchor_of, changed_ranges
from pytikv.client.txn.serializable.stretches import Kind, Stretch
from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.writes import retry_locks
from pytikv.rt.shared import SharedFuture
from tests.support.crowds import in_simulation

KEYS = [b"a", b"b", b"c"]
keys = st.binary(max_size=3).map(lambda key: bytes(b"\x00\x01a\xff"[byte % 4] for byte in key))


@given(st.randoms(use_true_random=False))
def test_each_line_is_in_order_and_its_first_waiter_is_awake(rng):
    lines, tickets = Lines(), [Ticket() for _ in range(6)]
    for now in range(60):
        ticket, firsts = rng.choice(tickets), {line.waiting[0] for line in lines.by_key.values() if line.waiting}
        waiting = {one for one in tickets if one.waits_at is not None}
        for one in tickets:
            one.alarm = SharedFuture()

        if ticket.held:
            lines.leave(ticket, now, used=rng.choice([None, (), KEYS]))
        elif rng.random() < 0.3:
            lines.take(ticket, rng.sample(KEYS, 2), now, insists=rng.random() < 0.5)
        else:
            ticket.needs, ticket.may_go_free = [rng.choice(KEYS)], rng.random() < 0.5
            lines.join(ticket, ticket.needs[0], now)

        for key, line in lines.by_key.items():
            assert key in line.holder.held
            assert line.holder.waits_at is None
            assert line.waiting == sorted((one for one in tickets if one.waits_at == key), key=lambda one: one.rank)
            assert all(first in {ticket, *firsts} or first.alarm.done() for first in line.waiting[:1])
        assert all(one.alarm.done() for one in waiting - {ticket} if one.waits_at is None)
    for ticket in tickets:
        lines.leave(ticket, 60)
    assert not lines.by_key


@pytest.mark.long(after=1)
@pytest.mark.parametrize("seed", range(6))
@in_simulation
async def test_transfers_between_few_rows_all_commit_with_tiny_limits(sim, monkeypatch, seed):
    rng, rows = random.Random(seed), [b"%d" % at for at in range(5)]
    for module, name in (turns, "MAX_TURNS"), (turns, "MAX_MOVES"), (retry_locks, "MAX_STORE_MOVES"):
        monkeypatch.setattr(module, name, rng.choice([1, 2, 3]))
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

    stretches = [
        Stretch(Kind(keys_only, False), start, end, pairs := scan(before, start, end), len(pairs), frozenset())
        for start, end in itertools.pairwise(borders)
    ]
    whole = borders[0], borders[-1]
    is_changed = scan(before, *whole) != scan(after, *whole)
    assert list(changed_ranges(stretches[::-1], buffer)) == [whole] * is_changed


def test_ranges_with_a_common_border_share_their_anchor():
    whole = anchor_of(b"job/", b"job0")
    assert anchor_of(b"job/", b"job/7\0") == anchor_of(b"job/7", b"job0") == anchor_of(b"job/", b"") == whole
    assert whole == b"job/\0pytikv/turn"
    assert anchor_of(b"job/1", b"job/5") != anchor_of(b"job/5", b"job/9")


def test_long_ranges_have_short_anchors_of_their_own():
    anchors = {anchor_of(b"k" * 7000 + last, b"") for last in (b"a", b"b")}
    assert [len(anchor) < 300 for anchor in anchors] == [True, True]


def test_keys_are_passed_on_in_the_order_of_their_taking():
    """A simulation needs a fixed order for its replay, and the order of a set differs between processes."""
    lines, holder, keys, woken = Lines(), Ticket(), [b"%d" % n for n in range(20)], []
    lines.take(holder, keys[:5], 0, insists=False)
    lines.take(holder, keys[5:10], 0, insists=False)
    for key in keys[10:]:
        lines.join(holder, key, 0)
    for key in keys:
        waiter = Ticket()
        waiter.wake = lambda key=key: woken.append(key)
        lines.join(waiter, key, 0)
    lines.leave(holder, 0)
    assert woken == keys
