"""A call that gets a turn and then keeps it, in the simulation."""

from pytikv import TikvError, WriteConflict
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


async def hold_turn(sim, db, work, seconds):
    """Return a call whose first attempt has failed, and whose second one now takes `seconds` in its turn."""
    rt, rival, attempts = sim.rt, await sim.connect(), []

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


async def hold_locks(sim, db, work, seconds, rt=None, limit=6):
    """Return a call that has had two conflicts, so that it now locks its keys and then takes `seconds`.

    `rt`: the process of `db`. `limit`: its number of attempts. With six, two conflicts make the call urgent.
    """
    rt, attempts, guest = rt or sim.rt, [], 900 + int(sim.world.now * 100)

    async def slow(txn):
        attempts.append(await work(txn, guest))
        if len(attempts) < 3:
            raise WriteConflict("planted", key=txn._buffer.sorted_keys()[0])
        await rt.sleep(seconds if len(attempts) == 3 else 0.0)
        return attempts[-1]

    call = Call(rt, db.run(slow, attempts=limit))
    await sim.rt.sleep(0.02)
    return call
