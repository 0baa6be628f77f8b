"""A call that gets a turn and then keeps it, in the simulation."""

from __future__ import annotations

from pytikv import TikvError
from tests.support.crowds import add_one, take_seat

ROW_AND_RANGE = {"argnames": "work", "argvalues": [lambda txn, _: add_one(txn), take_seat], "ids": ["row", "range"]}
"""The arguments of `parametrize` for functions of a transaction and a guest. Each returns how many came before."""


class Call:
    """A call that runs beside the test. `outcome` is its result or its TikvError, and `ended` its time in the world."""

    def __init__(self, rt, call):
        self.outcome = self.ended = None
        self._rt = rt
        self.task = rt.spawn(self._run(call), name="call")

    async def _run(self, call):
        try:
            self.outcome = await call
        except TikvError as error:
            self.outcome = error.with_traceback(None)
        self.ended = self._rt.world.now


async def hold_turn(sim, db, work, seconds, rt=None):
    """Return a call whose first attempt has failed, and whose second one now takes `seconds` in its turn.

    `rt`: the process of `db`. At a range, the call has the turn's lock too, because its rival was another client.
    """
    rt, rival, attempts = rt or sim.rt, await sim.connect(), []

    async def slow(txn):
        attempts.append(await work(txn, 900))
        await rt.sleep({1: 0.02, 2: seconds}.get(len(attempts), 0.0))
        return attempts[-1]

    call = Call(rt, db.run(slow))
    await sim.rt.sleep(0.005)
    await rival.run(work, 901 + int(sim.world.now * 100))
    await sim.rt.sleep(0.04)
    assert len(attempts) >= 2 or not seconds
    return call
