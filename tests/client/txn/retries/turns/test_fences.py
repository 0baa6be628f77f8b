"""A short transaction gets past the quick writers of a few rows, however it uses these rows. Time is virtual."""

from __future__ import annotations

import pytest

import pytikv
from pytikv.client.txn.retries.turns.store_locks import MAX_LOCKS
from tests.support.crowds import Counted, add_one, in_simulation
from tests.support.rivals import as_rival


async def read(txn, row):
    await txn.get(row)


async def find_and_write(txn, row):
    assert [pair async for pair in txn.scan_prefix(row)]
    await add_one(txn, row)


USES = {"r": read, "w": add_one, "q": find_and_write}


async def overtake(rival, row):
    """Write a row unless it is locked, like a client that has never lost and so takes no turns."""
    with as_rival():
        try:
            async with rival.begin(pessimistic=True) as txn:
                await txn.lock_keys([row], wait=0)
                await add_one(txn, row)
        except pytikv.KeyLocked:
            return False
    return True


@pytest.mark.long(after=3)
@pytest.mark.parametrize("uses", ["r", "ww", "q", "w", "rr", "rw", "wr", "qw", "wrwr"])
@in_simulation
async def test_a_retry_locks_the_rows_at_which_it_keeps_losing(sim, uses):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"%d/row" % at for at in range(len(uses))]
    await db.run(lambda txn: txn.batch_put(dict.fromkeys(rows, b"0")))

    async def work(txn):
        for use, row in zip(uses, rows, strict=True):
            await USES[use](txn, row)
        await txn.put(b"own", b"")
        return [await overtake(rival, row) for row in rows]

    assert not any(await db.run(work, attempts=4 + len(rows)))
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_row_that_is_only_read_stays_locked_during_the_check(sim):
    async def overtake_commit(rpc, proceed):
        if rpc.name == "KvPrewrite":
            await overtake(rival, b"row")
        return await proceed(rpc)

    db, rival = await sim.connect(interceptors=(overtake_commit,)), await sim.connect()

    async def copy(txn):
        await txn.put(b"own", await txn.get(b"row") or b"")

    await db.run(copy, attempts=4)
    assert await db.snapshot().get(b"own") == b"3"
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_reader_that_now_writes_its_row_does_not_wait_for_its_own_fence(sim):
    db, rival = await sim.connect(), await sim.connect()

    async def work(txn):
        await txn.get(b"row")
        await txn.put(b"own" if await overtake(rival, b"row") else b"row", b"0")

    assert await sim.seconds_of(db.run(work, attempts=4)) < 0.2


@pytest.mark.long
@in_simulation
async def test_a_call_that_loses_at_many_rows_stops_locking_them(sim):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"%d" % at for at in range(MAX_LOCKS + 1)]

    async def work(txn):
        await txn.batch_put(dict.fromkeys(rows, b"0"))
        passed[:] = [await overtake(rival, row) for row in rows]

    passed = []
    with pytest.raises(pytikv.WriteConflict):
        await db.run(work, attempts=4 + len(rows))
    assert all(passed)
    await sim.assert_nothing_is_left()


@pytest.mark.long
@in_simulation
async def test_a_crowd_of_readers_leaves_the_writers_their_time(sim):
    db, writer = await sim.connect(), await sim.connect()

    async def copy(txn, number):
        await txn.put(b"own/%d" % number, await sim.after(0.08, txn.get(b"row")) or b"")

    async def write():
        with pytikv.deadline(1):
            await writer.run(add_one)

    counted = Counted(copy)
    readers = [sim.after(number / 50, db.run(counted, number)) for number in range(20)]
    await sim.rt.gather(*readers, *(sim.after(number / 50, write()) for number in range(60)))
    assert counted.attempts <= 6 * 20


@pytest.mark.parametrize("get", ["get", "get_for_update"])
@in_simulation
async def test_a_slow_reader_holds_up_the_writers_only_if_it_asks_for_a_lock(sim, get):
    db, rival = await sim.connect(), await sim.connect()

    async def report(txn):
        await getattr(txn, get)(b"row")
        await sim.after(0.3, txn.put(b"own", b""))
        await overtake(rival, b"row")

    if get == "get":
        with pytest.raises(pytikv.ReadConflict, match="get_for_update"):
            await db.run(report, attempts=5)
    else:
        await db.run(report, attempts=5)


@pytest.mark.parametrize(("reader_s", "most_s"), [(0.015, 0.045), (2, 0.6)])
@in_simulation
async def test_a_reader_makes_the_only_writer_of_a_row_neither_fail_nor_wait_long(sim, reader_s, most_s):
    db, rival, due = await sim.connect(), await sim.connect(), []

    async def copy(txn):
        await txn.get(b"row")
        await txn.put(b"own", b"")
        if counted.attempts <= 3:
            await overtake(rival, b"row")
        if counted.attempts == 3:
            with as_rival():
                due.append(await rival.begin())
                await add_one(due[0])
        if counted.attempts == 4:
            await sim.rt.sleep(reader_s)

    async def feed():
        while counted.attempts < 4:
            await sim.rt.sleep(0.005)
        assert await sim.seconds_of(due[0].commit()) < most_s

    counted = Counted(copy)
    await sim.rt.gather(db.run(counted), feed())
    assert await db.snapshot().get(b"row") == b"4"


@in_simulation
async def test_two_readers_whose_commits_meet_at_their_fences_go_on_soon(sim):
    async def work(txn, rival, read_row, written_row):
        await txn.get(read_row)
        is_fenced = not await overtake(rival, read_row)
        await txn.put(written_row if is_fenced else b"own/" + read_row, b"0")
        await sim.rt.sleep(0.05)

    one, other, rival = await sim.connect(), await sim.connect(), await sim.connect()
    assert await sim.seconds_of(one.run(work, rival, b"a", b"b"), other.run(work, rival, b"b", b"a")) < 1.5
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_call_with_a_fence_waits_only_briefly_for_a_further_row(sim):
    db, rival, holders, times = await sim.connect(), await sim.connect(), [], []

    async def cart(txn):
        await txn.batch_put({b"a": b"0", b"b": b"0"})
        if counted.attempts <= 3:
            await overtake(rival, b"a")
        elif counted.attempts == 4:
            with as_rival():
                holders.append(await rival.begin(pessimistic=True))
                await holders[0].lock_keys([b"b"])
        else:
            await holders[0].rollback()
        times.append(sim.rt.now())

    counted = Counted(cart)
    await db.run(counted)
    assert times[4] - times[3] < 0.5
