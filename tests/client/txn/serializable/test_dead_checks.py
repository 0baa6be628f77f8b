"""The locks that dead clients have left in the middle of their checks, in virtual time."""

import pytest

from tests.support.txn_world import Fault


@pytest.mark.parametrize("is_scan", [True, False], ids=["scan", "batch_get"])
def test_a_read_gets_past_the_locks_of_many_dead_checks_in_few_rounds(store, node, is_scan):
    keys = [b"k%03d" % number for number in range(31)]

    async def die(dying, key):
        dying.faults.append(Fault("KvPrewrite", "die after"))
        async with dying.begin(isolation="serializable") as txn:
            await txn.get(b"a")
            await txn.put(key, b"own")

    async def run():
        for key in keys:
            dying = store.node()
            dying.rt.spawn(die(dying, key), name="commit")
        await node.rt.sleep(4)
        assert store.locks() == len(keys)
        async with node.begin() as txn:
            assert not ([pair async for pair in txn.scan(b"k", b"l")] if is_scan else await txn.batch_get(keys))

    store.run(run(), node)
    assert len(node.requests("KvScan") + node.requests("KvBatchGet") + node.requests("KvGet")) <= 6
