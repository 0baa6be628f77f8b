"""Transactions that hold locks or wait for them in a simulated cluster."""

import pytikv
from tests.simulation.fleet import URL


def run(fleet, rt, options, use):
    async def main():
        async with await pytikv.AsyncTransactionClient._open(rt, URL, {"api_version": 1, **options}) as db:
            return await use(db)

    return fleet.world.run(main())


async def holding(db, *keys):
    txn = await db.begin(pessimistic=True)
    await txn.lock_keys(keys)
    return txn


async def add(txn, key):
    """Add one to a key and commit. Return the name of the outcome."""
    try:
        async with txn:
            await txn.put(key, b"%d" % (int(await txn.get_for_update(key) or 0) + 1))
    except pytikv.TikvError as error:
        return type(error).__name__
    return "committed"
