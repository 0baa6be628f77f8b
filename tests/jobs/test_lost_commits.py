"""A backfill without a name changes each row once, although the commit of a step is undetermined."""

import functools
from types import SimpleNamespace

import pytest

from pytikv import AsyncTransactionClient
from pytikv.errors import CommitUndetermined
from pytikv.model.storage import walk
from pytikv.testing.sim import World
from tests.jobs.orders import Order, orders, raise_by_one
from tests.support.txn_world import Fault, Store

PROTOCOLS = {
    "1PC": ("KvPrewrite", {}),
    "async commit": ("KvPrewrite", {"one_pc": False}),
    "2PC": ("KvCommit", {"one_pc": False, "async_commit": False}),
}


def client_of(node):
    connection = SimpleNamespace(add=lambda client: None, rt=node.rt, telemetry=None)
    db = AsyncTransactionClient(connection, node, is_owner=False)
    db._observe(None)
    return db


@pytest.fixture
def store():
    with World(1) as world:
        yield Store(world)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("batch", [1, 2])
@pytest.mark.parametrize("loss", ["drop answer", "drop request", 1.5])
def test_a_step_is_repeated_only_if_its_commit_was_not_applied(store, monkeypatch, protocol, batch, loss):
    request, options = PROTOCOLS[protocol]
    node, table = store.node(timeout=1), orders()
    db, ask, outcomes = client_of(node), walk.was_committed, []

    async def heal_and_ask(txn, lost):
        node.faults.clear()
        outcomes.append(await ask(txn, lost))
        return outcomes[-1]

    async def run():
        await table.put_many(db, [Order(at, 0, []) for at in range(5)])
        await node.rt.sleep(1)
        node.faults.append(Fault(request, loss))
        progress = await table.select().backfill(db, raise_by_one, batch=batch)
        # The delayed requests arrive meanwhile.
        await node.rt.sleep(5)
        return progress.changed, await table.select().values("raised").all(db)

    monkeypatch.setattr(walk, "exactly_once", functools.partial(walk.exactly_once, **options))
    monkeypatch.setattr(walk, "was_committed", heal_and_ask)
    assert store.run(run(), node) == (5, [1] * 5)
    assert outcomes == [loss == "drop answer"]


def test_a_step_whose_outcome_stays_unknown_ends_the_call(store):
    node, table = store.node(timeout=1), orders()
    db = client_of(node)

    async def run():
        await table.put_many(db, [Order(at, 0, []) for at in range(3)])
        node.faults += [Fault("KvPrewrite", "drop answer"), Fault("KvCheckTxnStatus", "drop request")]
        with pytest.raises(CommitUndetermined):
            await table.select().backfill(db, raise_by_one, batch=2)
        node.faults.clear()
        return await table.select().values("raised").all(db)

    assert store.run(run(), node) == [1, 1, 0]


def test_the_store_is_asked_for_the_id_under_which_the_transaction_has_committed(store):
    node = store.node(timeout=1)
    db = client_of(node)

    async def run():
        # Such a transaction has an id that differs from its start_ts, like one whose commit has withdrawn.
        txn = await db.begin(start_ts=await db.current_timestamp())
        await txn.put(b"k", b"v")
        node.faults.append(Fault("KvPrewrite", "drop answer"))
        with pytest.raises(CommitUndetermined) as lost:
            await txn.commit()
        node.faults.clear()
        return await walk.was_committed(txn, lost.value), await (await db.snapshot()).get(b"k")

    assert store.run(run(), node) == (True, b"v")
