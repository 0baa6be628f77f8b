"""A slow transaction can add to a counter that quick ones keep changing. Time is virtual."""

import contextlib

import pytikv
from pytikv.codec.tuples import encode
from pytikv.model.patterns import Counter
from tests.support.crowds import in_simulation, sim
from tests.support.rivals import as_rival

__all__ = ["sim"]


@in_simulation
async def test_a_retry_keeps_its_shard_and_so_can_lock_it(sim):
    db, rival, counter = await sim.connect(), await sim.connect(), Counter("c", shards=4)

    async def slow(txn):
        await counter.add(txn, 5)
        # This stands for quick additions to all shards that are not locked.
        for shard in range(4):
            with as_rival(), contextlib.suppress(pytikv.KeyLocked):
                async with rival.begin(pessimistic=True) as other:
                    await other.lock_keys([encode(("~counter", "c", shard))], wait=0)

    await db.run(slow, attempts=4)
    assert await counter.value(db) == 5
