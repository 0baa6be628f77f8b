"""A lease has one holder, which sees the writes of the one before and keeps the lease when it acquires it again."""

import contextlib
import itertools
import random
from types import SimpleNamespace

import pytest

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import CommitUndetermined, WriteConflict
from pytikv.model.patterns import Lease, LeaseLost
from tests.support.places import EMBEDDED
from tests.support.txn_world import Fault

TTL_S = 3.0


def client_of(node, stall_s=lambda name: 0.0):
    """Return a client of a simulated node. Each request, and then its response, is delayed by `stall_s(name)`."""
    step = node._step

    async def stalled(name, *args):
        await node.rt.sleep(stall_s(name))
        response = await step(name, *args)
        await node.rt.sleep(stall_s(name))
        return response

    node._step = stalled
    db = AsyncTransactionClient(SimpleNamespace(add=lambda client: None), node, is_owner=False)
    db._observe(None)
    return db


@pytest.mark.parametrize("call", ["acquire", "renew"])
@pytest.mark.parametrize("stalled", range(10))
def test_a_call_that_succeeds_after_a_stall_holds_the_lease(store, call, stalled):
    node, other, moments = store.node(), store.node(), itertools.count()
    db = client_of(node, lambda name: TTL_S + 1 if next(moments) == stalled else 0.0)
    quick, lease = client_of(other), Lease("l", ttl_s=TTL_S)

    async def run():
        if call == "acquire":
            assert await lease.acquire(db)
        else:
            assert await other.do(lease.acquire(quick))
            try:
                await lease.renew(db)
            except LeaseLost:
                return
        assert not await other.do(Lease("l").acquire(quick))

    store.run(run(), node)


def test_a_lease_that_is_shorter_than_every_commit_is_not_acquired(store):
    node, lease = store.node(), Lease("l", ttl_s=0.1)
    assert not store.run(lease.acquire(client_of(node, lambda name: 0.1)), node)
    assert lease.token == 0


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_holders_take_turns_under_random_stalls(store, seed):
    """Each holder counts the entries of a log and adds one under a key of its own, so only the lease orders them."""
    rng, driver = random.Random(seed), store.node()

    async def append(db, lease):
        async with db.begin(pessimistic=rng.random() < 0.7) as txn:
            if await lease.acquire(db):
                await lease.guard(txn)
                count = len([pair async for pair in txn.scan_prefix(b"log")])
                await txn.put(b"log %03d" % lease.token, b"%d" % count)
        await lease.release(db)

    async def work(node):
        db = client_of(node, lambda name: rng.choices([0.0, 0.1, TTL_S + 1], [60, 10, 1])[0])
        lease = Lease("l", ttl_s=TTL_S)
        for _ in range(25):
            with contextlib.suppress(LeaseLost, WriteConflict):
                await append(db, lease)

    async def run():
        nodes = [store.node(timeout=600) for _ in range(3)]
        await driver.rt.gather(*(node.do(work(node)) for node in nodes))
        async with driver.begin() as txn:
            return [int(value) async for _, value in txn.scan_prefix(b"log")]

    counts = store.run(run(), driver)
    assert counts == list(range(len(counts))) != []


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("kind", [pytest.param("embedded", marks=EMBEDDED), "served"])
def test_a_transaction_must_begin_after_the_previous_holder_has_left(new_place, kind, pessimistic):
    lease, rival = Lease("l", ttl_s=3600), Lease("l", ttl_s=3600)
    with new_place(kind).connect() as db:
        assert lease.acquire(db)
        with db.begin(pessimistic=pessimistic) as txn:
            assert lease.acquire(db)
            lease.guard(txn)
        with db.begin(pessimistic=pessimistic) as txn:
            lease.release(db)
            assert rival.acquire(db)
            rival.release(db)
            assert lease.acquire(db)
            with pytest.raises(LeaseLost, match="after this transaction began") as lost:
                lease.guard(txn)
            assert lost.value.retryable


@pytest.mark.parametrize(
    ("before", "after", "is_accepted"),
    [
        ("", "", True),
        ("acquire release", "", True),
        ("acquire expire", "", True),
        ("acquire", "release", False),
        ("acquire", "expire", False),
        ("", "acquire release", False),
    ],
)
def test_a_pessimistic_transaction_may_acquire_a_lease_that_was_free_since_it_began(store, before, after, is_accepted):
    node, lease, rival = store.node(), Lease("l", ttl_s=TTL_S), Lease("l", ttl_s=TTL_S)
    db = client_of(node)

    async def let_rival(steps):
        for step in steps.split():
            await (node.rt.sleep(TTL_S + 1) if step == "expire" else getattr(rival, step)(db))

    async def run():
        await let_rival(before)
        async with db.begin(pessimistic=True) as txn:
            await let_rival(after)
            assert await lease.acquire(db)
            with contextlib.nullcontext() if is_accepted else pytest.raises(LeaseLost):
                await lease.guard(txn)

    store.run(run(), node)


@pytest.mark.parametrize("slow", ["KvPrewrite", "KvGet"])
def test_the_holders_calls_succeed_while_it_acquires_again(store, slow):
    node, lease = store.node(), Lease("l", ttl_s=600)
    db = client_of(node, lambda name: 0.1 if name == slow else 0.0)

    async def later(delay_s, call):
        await node.rt.sleep(delay_s)
        await call

    async def run():
        assert await lease.acquire(db)
        for delay_s in (0.05, 0.15, 0.35):
            await node.rt.gather(
                lease.acquire(db), later(delay_s, db.run(lease.guard)), later(delay_s, lease.renew(db))
            )

    store.run(run(), node)


@pytest.mark.parametrize("then", ["acquire", "renew", "release"])
def test_the_holder_keeps_its_lease_if_the_response_to_another_acquire_is_lost(store, then):
    node, lease = store.node(timeout=1), Lease("l", ttl_s=600)
    db = client_of(node)

    async def run():
        assert await lease.acquire(db)
        node.faults.append(Fault("KvCommit", "drop answer"))
        with pytest.raises(CommitUndetermined):
            await lease.acquire(db)
        node.faults.clear()
        assert await getattr(lease, then)(db) is not False
        assert await Lease("l").acquire(db) == (then == "release")

    store.run(run(), node)
