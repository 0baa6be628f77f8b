"""Begins serializable transactions, and commits the writes that they may conflict with."""


async def put(node, pairs, **options):
    async with node.begin(**options) as txn:
        await txn.batch_put(pairs)
    return txn


def write(db, pairs):
    with db.begin() as txn:
        for key, value in pairs.items():
            txn.delete(key) if value is None else txn.put(key, value)


def begin(db, pessimistic=False, **options):
    return db.begin(pessimistic, isolation="serializable", **options)
