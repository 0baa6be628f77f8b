"""Puts calls into one group in a known order, and reports how each ends."""

import contextlib
import dataclasses

import pytikv
from pytikv.model.patterns import GroupCommit
from tests.support.crowds import add_one


class Refused(Exception):
    pass


@dataclasses.dataclass
class Order:
    guest: int
    id: int | None = None


async def ending_of(call, deadline=None):
    try:
        with contextlib.nullcontext() if deadline is None else pytikv.deadline(deadline):
            return await call
    except Exception as error:
        return error.with_traceback(None)


async def in_order(sim, *calls):
    """The simulation starts the tasks of one moment in random order."""
    return await sim.rt.gather(*(sim.after(number * 1e-5, call) for number, call in enumerate(calls)))


async def among_others(sim, db, odd_one, deadline=None):
    """Return how a function ends in the middle of a group, and check that the other calls each count once."""
    sales = GroupCommit(db)
    calls = [sales.run(add_one) for _ in range(8)]
    calls.insert(4, ending_of(sales.run(odd_one), deadline))
    ends = await in_order(sim, *calls)
    odd_end = ends.pop(4)
    counts = sorted([*ends, odd_end] if isinstance(odd_end, int) else ends)
    assert counts == list(range(int(await db.snapshot().get(b"row"))))
    await sim.rt.sleep(0.01)
    assert not sales._queues
    return odd_end
