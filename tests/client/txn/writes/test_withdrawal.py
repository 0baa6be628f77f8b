"""A commit that may hold locks never waits for a pessimistic lock. All times are virtual."""

import pytest

from pytikv import KeyLocked, Outcome, TikvError, WriteConflict
from pytikv.client.txn.writes import prewrite
from tests.support.txn_world import Fault, simulated

AT_ONCE_S = 0.1
KINDS = {
    "async commit": ({}, 0),
    "two phases": ({"async_commit": False}, 0),
    "small check": ({"isolation": "serializable"}, 1),
    "large check": ({"isolation": "serializable"}, 1100),
}
EACH_KIND = pytest.mark.parametrize("kind", KINDS)
EACH_ORDER = pytest.mark.parametrize(
    ("held", "free"), [(b"a", b"z"), (b"z", b"a")], ids=["the primary is held", "a secondary is held"]
)


async def ending(work):
    try:
        await work
    except TikvError as error:
        return error
    return None


async def optimistic(node, kind):
    """Return an open transaction that writes `a` and `z`."""
    options, reads = KINDS[kind]
    txn = await node.begin(**options)
    await txn.batch_get([b"read %d" % number for number in range(reads)])
    await txn.batch_put({b"a": b"optimistic", b"z": b"optimistic"})
    return txn


async def holder_of(node, key, **options):
    txn = await node.begin(pessimistic=True, **options)
    await txn.lock_keys([key])
    return txn


async def waiting_commit(node, txn):
    """Start a commit, and return its task when it has had the time to meet a lock."""
    commit = node.rt.spawn(ending(txn.commit()), name="commit")
    await node.rt.sleep(0.05)
    return commit


async def result_of(node, task, seconds):
    await node.rt.sleep(seconds)
    assert task.done()
    return task.result()


@EACH_KIND
@EACH_ORDER
@pytest.mark.parametrize("regions", [1, 2])
@pytest.mark.parametrize("is_holder_older", [True, False], ids=["older holder", "younger holder"])
@simulated
async def test_a_holder_reads_and_locks_the_other_keys_of_the_commit_at_once(
    store, node, kind, held, free, regions, is_holder_older
):
    if regions == 2:
        store.split(b"m")
    if is_holder_older:
        holder, txn = await holder_of(node, held, isolation="RC"), await optimistic(node, kind)
    else:
        txn, holder = await optimistic(node, kind), await holder_of(node, held, isolation="RC")
    commit = await waiting_commit(node, txn)
    began = node.rt.now()
    assert await node.read(free) == [None]
    assert await holder.get(free) is None
    await holder.put(free, b"pessimistic")
    await holder.commit()
    assert node.rt.now() - began < AT_ONCE_S
    error = await result_of(node, commit, 0.3)
    assert (type(error), error.outcome, txn.outcome) == (WriteConflict, Outcome.NOT_APPLIED, Outcome.NOT_APPLIED)
    assert error.start_ts == txn.start_ts
    assert await node.read(held, free) == [None, b"pessimistic"]
    assert store.locks() == 0


@EACH_KIND
@EACH_ORDER
@pytest.mark.parametrize("regions", [1, 2])
@simulated
async def test_a_commit_succeeds_after_the_holder_has_rolled_back(store, node, kind, held, free, regions):
    if regions == 2:
        store.split(b"m")
    holder = await holder_of(node, held)
    txn = await optimistic(node, kind)
    commit = await waiting_commit(node, txn)
    await node.rt.sleep(4)
    assert store.locks() == 1
    await holder.lock_keys([free])
    await holder.rollback()
    assert await result_of(node, commit, 3.1) is None
    assert txn.outcome is Outcome.APPLIED
    assert await node.read(held, free) == [b"optimistic"] * 2
    # A single request holds nothing while it waits, so it keeps its id.
    assert len({request.start_version for request in node.requests("KvPrewrite")}) == regions
    assert store.locks() == 0


@EACH_KIND
@pytest.mark.parametrize("change", ["put", "lock"])
@pytest.mark.parametrize("key", [b"a", b"z"], ids=["held key", "free key"])
@pytest.mark.parametrize("is_early", [True, False], ids=["before the new id", "after the new id"])
@simulated
async def test_a_commit_that_has_withdrawn_misses_no_conflict(store, node, kind, change, key, is_early):
    store.split(b"m")
    other = store.node()
    holder = await other.do(holder_of(other, b"a"))
    txn = await optimistic(node, kind)
    if is_early:
        # The commit gets no timestamp from its first prewrite until the holder has ended.
        def is_late(_):
            return node.requests("KvPrewrite") and holder.outcome is None

        node.faults.append(Fault("timestamp", "drop request", when=is_late))
    commit = await waiting_commit(node, txn)

    async def interfere():
        if key == b"z":
            async with other.begin() as third:
                await (third.put(key, b"new") if change == "put" else third.lock_keys([key]))
            await holder.rollback()
        else:
            await (holder.put(key, b"new") if change == "put" else holder.lock_keys([key]))
            await holder.commit()

    await other.do(interfere())
    error = await result_of(node, commit, 1)
    assert (type(error), error.key, error.reason) == (WriteConflict, key, "Optimistic")
    assert b"optimistic" not in await node.read(b"a", b"z")
    assert store.locks() == 0


@simulated
async def test_a_commit_that_has_withdrawn_still_checks_its_reads(store, node):
    store.split(b"m")
    holder = await holder_of(node, b"a")
    commit = await waiting_commit(node, await optimistic(node, "small check"))
    async with node.begin() as third:
        await third.put(b"read 0", b"new")
    await holder.rollback()
    assert (await result_of(node, commit, 1)).key == b"read 0"


@simulated
async def test_the_wait_ends_with_the_time_of_the_call(store, node):
    store.split(b"m")
    holder = await holder_of(node, b"a")
    txn = await optimistic(node, "async commit")
    error = await result_of(node, await waiting_commit(node, txn), node.config.timeout)
    assert (type(error), error.outcome, txn.outcome) == (KeyLocked, Outcome.NOT_APPLIED, Outcome.NOT_APPLIED)
    await holder.rollback()
    assert store.locks() == 0


@pytest.mark.parametrize("name", ["KvPrewrite", "KvBatchRollback", "KvPessimisticLock", "KvPessimisticRollback"])
@pytest.mark.parametrize("what", ["drop answer", "stale", 0.07])
@simulated
async def test_a_lost_or_late_request_does_not_fail_the_commit(store, node, name, what):
    store.split(b"m")
    other = store.node()
    holder = await other.do(holder_of(other, b"a"))
    node.faults += [Fault(name, what, nth=0), Fault(name, what, nth=1)]
    commit = await waiting_commit(node, await optimistic(node, "two phases"))
    await node.rt.sleep(0.5)
    await other.do(holder.rollback())
    assert await result_of(node, commit, 3) is None
    assert await node.read(b"a", b"z") == [b"optimistic"] * 2


@pytest.mark.parametrize(
    ("kind", "held", "free"), [*[(kind, b"a", b"z") for kind in KINDS], ("async commit", b"z", b"a")]
)
@simulated
async def test_a_holder_ends_the_commit_of_another_client_that_waits_for_it(store, node, monkeypatch, kind, held, free):
    # Such a client sees no reason to withdraw.
    monkeypatch.setattr(prewrite, "group_locks", lambda locks: [])
    store.split(b"m")
    holder = await holder_of(node, held)
    commit = await waiting_commit(node, await optimistic(node, kind))
    assert store.locks() == 2
    with pytest.raises(KeyLocked):
        await holder.lock_keys([free], wait=0)
    began = node.rt.now()
    await holder.put(free, b"pessimistic")
    await holder.commit()
    assert node.rt.now() - began < 0.2
    assert (await result_of(node, commit, 1)).retryable
    assert await node.read(held, free) == [None, b"pessimistic"]


@EACH_KIND
@simulated
async def test_neither_side_starves(store, node, kind):
    store.split(b"m")
    attempts = {"optimistic": 0, "pessimistic": 0}

    async def add(txn, key):
        await txn.put(key, b"%d" % (int(await txn.get_for_update(key) or b"0") + 1))

    async def optimist():
        options, reads = KINDS[kind]
        async with node.begin(**options) as txn:
            await txn.batch_get([b"read %d" % number for number in range(reads)])
            await add(txn, b"a")
            await add(txn, b"z")

    async def pessimist():
        async with node.begin(pessimistic=True) as txn:
            await add(txn, b"z")
            await node.rt.sleep(0.03)
            await add(txn, b"a")

    async def repeat(name, work):
        for _ in range(8):
            attempts[name] += 1
            while await ending(work()):
                attempts[name] += 1
            await node.rt.sleep(0.02)

    await node.rt.gather(repeat("optimistic", optimist), repeat("pessimistic", pessimist))
    assert await node.read(b"a", b"z") == [b"16"] * 2
    assert attempts["pessimistic"] == 8
    assert attempts["optimistic"] <= 16
    assert store.world.now < 1.5
