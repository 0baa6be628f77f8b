"""A crowd of transactions that count a range and insert into it, in virtual time."""

from __future__ import annotations

import contextlib

import pytest

from pytikv import ConnectionFailed, DeadlineExceeded, Outcome, ReadConflict
from pytikv.client.txn.retries.attempts import Attempts
from tests.support.txn_world import Fault


async def count_and_insert(node, number, **options):
    async with node.begin(isolation="serializable", **options) as txn:
        count = len([pair async for pair in txn.scan(b"k", b"l")])
        await txn.put(b"k%03d" % number, b"%d" % count)
    return count


async def book(node, number):
    """Retry as `run` does, and return the count that the committed attempt has seen."""
    tries = Attempts(node.rt, None, node.config, is_pessimistic=False)
    while tries.begin():
        try:
            return await count_and_insert(node, number)
        except ReadConflict as error:
            if not tries.failed(error, Outcome.NOT_APPLIED):
                raise
        await node.rt.sleep(tries.wait_s)
    raise AssertionError


@pytest.mark.parametrize("is_one_client", [True, False], ids=["tasks", "processes"])
@pytest.mark.parametrize("guests", [8, 48])
def test_a_crowd_takes_few_requests_for_each_commit(store, guests, is_one_client):
    clients = [store.node() for _ in range(1 if is_one_client else guests)]

    async def run():
        nodes = clients * guests if is_one_client else clients
        return await store.driver.gather(*[node.do(book(node, number)) for number, node in enumerate(nodes)])

    counts = store.run(run(), store.node())
    assert sorted(counts) == list(range(guests))
    # A transaction that is alone takes 6 requests.
    assert sum(len(node.steps) for node in clients) <= 50 * guests
    assert store.world.now <= 0.1 * guests


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("other_commits", [True, False])
def test_a_transaction_that_has_waited_for_a_check_prewrites_only_if_its_reads_hold(
    store, node, other_commits, pessimistic
):
    other = store.node()
    other.faults.append(Fault("timestamp", "drop request", nth=1))
    if not other_commits:
        other.faults.append(Fault("KvScan", "fail", nth=1))

    async def first():
        with contextlib.suppress(ConnectionFailed):
            await count_and_insert(other, 0)

    async def run():
        other.rt.spawn(first(), name="first")
        await node.rt.sleep(0.01)
        assert store.locks() == 1
        with pytest.raises(ReadConflict) if other_commits else contextlib.nullcontext():
            await count_and_insert(node, 1, pessimistic=pessimistic)
        await node.rt.sleep(0.1)

    store.run(run(), node)
    assert bool(node.requests("KvPrewrite")) != other_commits
    assert store.locks() == 0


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


@pytest.mark.parametrize("last", [ReadConflict, DeadlineExceeded])
def test_the_last_error_says_what_helps(node, last):
    tries = Attempts(node.rt, 2, node.config, is_pessimistic=False, would_locks_help=False)
    for error in ReadConflict("changed"), last("the end"):
        assert tries.begin()
        tries.failed(error, Outcome.NOT_APPLIED)
    assert "let each begin with get_for_update" in str(error)
