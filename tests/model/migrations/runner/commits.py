"""Observe the commits of a run, and copy the database as it was after one of them."""

import pytikv
from pytikv.client.handover import put_all
from pytikv.client.txn.for_tables.access import has_writes
from pytikv.client.txn.transaction import AsyncTransaction


def at_commits(patch, callback):
    """Call a function before each commit that writes, and the function that it returns afterwards."""
    commit = AsyncTransaction.commit

    async def noting(txn):
        after = callback(txn) if has_writes(txn) else None
        await commit(txn)
        if after:
            after()

    patch.setattr(AsyncTransaction, "commit", noting)


def store_with(stored):
    db = pytikv.connect("embedded://:memory:")
    db.run(lambda txn: put_all(txn, stored))
    return db
