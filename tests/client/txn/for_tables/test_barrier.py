"""The GC barrier that a long read holds, on an embedded store in virtual time."""

import pytest

import pytikv
from pytikv.client.txn.for_tables.barrier import BARRIER_TTL_S, AsyncHeldBarrier, HeldBarrier
from pytikv.client.txn.gc.barrier_names import StoredName
from tests.support.txn_world import error_of, simulated


def connect(node):
    return pytikv.AsyncTransactionClient._open(node.rt, "embedded://:memory:", {})


async def is_held(db, ts):
    return (await db.gc(0)).safe_point <= ts


@simulated
async def test_a_barrier_outlives_its_ttl_and_a_failed_renewal(node, caplog):
    async def fail_once(*arguments):
        del db._backend.set_gc_barrier
        raise pytikv.ConnectionFailed("PD is down")

    async with await connect(node) as db:
        async with AsyncHeldBarrier(db, "test") as ts:
            db._backend.set_gc_barrier = fail_once
            await node.rt.sleep(2 * BARRIER_TTL_S)
            assert await is_held(db, ts)
        assert not await is_held(db, ts)
    assert "could not be renewed: PD is down" in caplog.text


@pytest.mark.parametrize(
    ("options", "error", "stays"),
    [({}, ValueError, False), ({}, SystemExit, True), ({"resumable": True}, ValueError, True)],
)
@simulated
async def test_a_barrier_that_stays_after_an_error_expires(node, options, error, stays):
    async with await connect(node) as db:
        with pytest.raises(error):
            async with AsyncHeldBarrier(db, "test", **options) as ts:
                raise error
        assert await is_held(db, ts) is stays
        await node.rt.sleep(BARRIER_TTL_S + 2)
        assert not await is_held(db, ts)


@simulated
async def test_a_collection_that_has_passed_the_timestamp_is_reported_at_either_end(node):
    async with await connect(node) as db:
        barrier = AsyncHeldBarrier(db, "test")
        ts = await barrier.__aenter__()
        await db.delete_gc_barrier(StoredName(f"pytikv-test-{int(ts)}"))
        await db.gc(0)
        for step in (barrier.__aexit__(None, None, None), AsyncHeldBarrier(db, "test", ts).__aenter__()):
            assert isinstance(await error_of(step), pytikv.SnapshotTooOld)


@simulated
async def test_a_barrier_for_the_present_takes_a_new_timestamp_if_a_collection_was_faster(node):
    async def collect_first(*arguments):
        del db._backend.set_gc_barrier
        await db.gc(0)
        await db._backend.set_gc_barrier(*arguments)

    async with await connect(node) as db:
        db._backend.set_gc_barrier = collect_first
        async with AsyncHeldBarrier(db, "test") as ts:
            assert await is_held(db, ts)


def test_a_blocking_barrier_ends_with_a_failed_block():
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        with pytest.raises(KeyError), HeldBarrier(db, "test") as ts:
            raise KeyError
        assert db.gc(0).safe_point > ts
