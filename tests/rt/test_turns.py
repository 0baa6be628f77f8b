"""How long a call waits for its turn at a key. In virtual time."""

import pytest

from pytikv.rt.turns import Turn, Turns
from tests.support.txn_world import node, simulated, store, world

__all__ = ["node", "store", "world"]


class Calls:
    """Calls that hold a turn for some time. `began` has the time at which each got its turn, or None."""

    def __init__(self, rt):
        self.began = {}
        self.turns = Turns()
        self._rt = rt
        self._start = rt.now()

    async def call(self, name, after_s, takes_s, key=b"k", timeout=60):
        rt, turn = self._rt, Turn(key)
        await rt.sleep(after_s)
        self.turns.enter(turn)
        try:
            has_come = await self.turns.wait(turn, rt, rt.now() + timeout)
            self.began[name] = round(rt.now() - self._start, 1) if has_come else None
            await rt.sleep(takes_s)
        finally:
            self.turns.leave(turn)


@simulated
async def test_calls_wait_in_order_while_the_queue_moves(node):
    calls = Calls(node.rt)
    await node.rt.gather(
        *(calls.call(number, number / 1000, 0.5) for number in range(10)), calls.call("other", 0.1, 0, b"b")
    )
    assert calls.began == {number: number / 2 for number in range(10)} | {"other": 0.1}
    assert not calls.turns._queues


@pytest.mark.parametrize(("timeout", "began"), [(60, 1.1), (1, 0.6)])
@simulated
async def test_a_call_that_is_stuck_is_passed_after_a_second_or_half_of_the_time(node, timeout, began):
    calls = Calls(node.rt)
    await node.rt.gather(calls.call("stuck", 0, 5), calls.call("second", 0.1, 0, timeout=timeout))
    assert calls.began == {"stuck": 0, "second": began}


@simulated
async def test_the_time_of_a_call_can_end_in_a_moving_queue(node):
    calls = Calls(node.rt)
    ahead = [calls.call(number, number / 1000, 0.2) for number in range(10)]
    await node.rt.gather(*ahead, calls.call("late", 0.1, 0, timeout=1))
    assert calls.began["late"] is None
    assert not calls.turns._queues
