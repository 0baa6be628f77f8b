"""How long a transaction of `Adaptive` waits for its turn."""

from __future__ import annotations

import asyncio

import pytest

import pytikv
from pytikv.model.patterns import Adaptive
from pytikv.rt.turns import Turns
from tests.support import loop_clock


def burst(buyers, work):
    """Run `work` for buyers of one key at once. Return how often it ran, and what was sold."""
    calls = []

    async def buy(txn):
        calls.append(txn)
        sold = int(await txn.get_for_update(b"sold") or b"0")
        await work(len(calls))
        await txn.put(b"sold", b"%d" % (sold + 1))

    async def main():
        async with pytikv.AsyncTransactionClient.connect("embedded://:memory:", timeout=60) as db:
            adaptive = Adaptive(db)
            await asyncio.gather(*(adaptive.run(buy, keys=[b"sold"]) for _ in range(buyers)))
            return len(calls), int(await db.snapshot().get(b"sold"))

    return loop_clock.run(main())


def test_transactions_wait_while_the_queue_moves(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("pytikv.rt.turns._MAX_STALL_S", 0.3)
    assert burst(40, lambda _: asyncio.sleep(0.02)) == (40, 40)


def test_a_transaction_that_is_stuck_is_passed(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("pytikv.rt.turns._MAX_STALL_S", 0.02)
    has_passed = asyncio.Event()

    async def work(call):
        if call == 1:
            await has_passed.wait()
        has_passed.set()

    assert burst(2, work) == (3, 2)


def test_a_queue_moves_if_the_queue_that_its_head_waits_in_moves():
    turns = Turns()
    first, second, both, last = (turns.join(keys) for keys in ([b"a"], [b"a"], [b"a", b"b"], [b"b"]))
    assert turns.running_before(last) == {first, both}
    turns.leave(first)
    assert turns.running_before(last) == {second, both}
