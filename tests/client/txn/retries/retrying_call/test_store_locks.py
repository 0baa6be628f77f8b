"""The locks with which a retry extends its turn to other clients: who waits for them, and how they end."""

import pytest

import pytikv
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.writes import retry_locks
from pytikv.client.txn.writes.retry_locks import TTL_MS
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.client.txn.retries.retrying_call.holders import Call, hold_locks
from tests.support.crowds import TRIP_S, add_one, in_simulation, take_seat
from tests.support.rivals import as_rival
from tests.support.waiting import until_async

TTL_S = TTL_MS / 1000
SHORT_S = 0.07
"""A holder ends within the first wait of a request in the store's queue, which then gets the lock."""


async def remote_holder(sim, seconds):
    """Return a client in the process `remote`, and its call that has locked its seat and their range lock key."""
    rt = sim.world.process("remote")
    opening = Call(rt, sim.connect(rt))
    await until_async(lambda: opening.ended, rt=sim.rt)
    holder = await hold_locks(sim, opening.outcome, take_seat, seconds, rt)
    assert sim.locks() == 2
    return holder


def crowd_of(clients, first=0):
    return [db.run(take_seat, first + guest) for guest, db in enumerate(clients * 4)]


@in_simulation
async def test_a_client_waits_for_the_holder_in_another_client(sim):
    here, there = await sim.connect(), await sim.connect()
    holder = await hold_locks(sim, there, take_seat, 0.4)
    waiter = await hold_locks(sim, here, take_seat, 0)
    await sim.rt.sleep(0.2)
    assert waiter.ended is None
    await until_async(lambda: waiter.ended, rt=sim.rt)
    assert waiter.outcome == holder.outcome + 1
    assert waiter.ended - holder.ended < 15 * TRIP_S
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("fate", ["killed", "lost", "stuck"])
@in_simulation
async def test_a_holder_that_is_gone_costs_at_most_the_time_of_its_lock(sim_with_deaths, fate):
    sim = sim_with_deaths
    clients = [await sim.connect() for _ in range(3)]
    await remote_holder(sim, 600)
    if fate != "stuck":
        sim.world.crash("remote", silent=fate == "lost")
    began = sim.rt.now()
    assert sorted(await sim.rt.gather(*crowd_of(clients))) == list(range(12))
    assert 1 < sim.rt.now() - began < TTL_S + 0.5

    await sim.rt.sleep(max(0.0, began + TTL_S - sim.rt.now()))
    assert await sim.seconds_of(*crowd_of(clients, 20)) < 12 * 12 * TRIP_S
    # Nobody else has wanted the holder's own seat.
    left = await clients[0].list_locks()
    assert len(left) == 1
    await clients[0].run(lambda txn: txn.batch_delete([lock.key for lock in left]))
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_call_that_is_cancelled_while_it_waits_at_the_store_leaves_no_lock(sim):
    here, there = await sim.connect(), await sim.connect()
    holder = await hold_locks(sim, there, take_seat, SHORT_S)
    waiter = await hold_locks(sim, here, take_seat, 0)
    assert waiter.ended is None
    waiter.task.cancel()
    await until_async(lambda: holder.ended, rt=sim.rt)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_client_that_is_closed_while_it_waits_at_the_store_leaves_no_lock(sim):
    here, there = await sim.connect(), await sim.connect()
    holder = await hold_locks(sim, there, take_seat, SHORT_S)
    waiter = await hold_locks(sim, here, take_seat, 0)
    assert waiter.ended is None
    await here.close()
    await until_async(lambda: holder.ended and waiter.ended, rt=sim.rt)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_request_whose_response_nobody_reads_leaves_no_lock(sim):
    async def interrupt(rpc, proceed):
        if rpc.name != "KvPessimisticLock":
            return await proceed(rpc)
        # The request stays in the store's queue, as after Ctrl-C in a blocking client.
        sim.rt.spawn(proceed(rpc), name="request")
        await sim.rt.sleep(TRIP_S)
        raise pytikv.ServerError("planted")

    async def work(txn):
        await take_seat(txn, 1)
        raise pytikv.WriteConflict("planted", key=b"seat/001")

    here, there = await sim.connect(interceptors=(interrupt,)), await sim.connect()
    await hold_locks(sim, there, take_seat, SHORT_S)
    with pytest.raises(pytikv.WriteConflict):
        await here.run(work, attempts=3)
    await sim.rt.sleep(0.25)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_closing_a_client_releases_the_lock_of_its_last_turn(sim):
    db = await sim.connect()
    holder = await hold_locks(sim, db, take_seat, 0.1)
    while holder.ended is None:
        await sim.rt.sleep(TRIP_S / 10)
    await db.close()
    assert sim.locks() == 0


@in_simulation
async def test_a_range_lock_key_gets_no_value(sim):
    clients = [await sim.connect(watched=True) for _ in range(3)]
    await sim.rt.gather(*crowd_of(clients))
    assert sim.requests()["KvPessimisticLock"]
    await sim.assert_nothing_is_left()
    assert [key async for key, _ in clients[0].snapshot().scan()] == [b"seat/%03d" % guest for guest in range(12)]


@in_simulation
async def test_reads_and_watches_do_not_notice_the_lock_of_a_dead_holder(sim_with_deaths):
    sim = sim_with_deaths
    db = await sim.connect()
    await remote_holder(sim, 600)
    sim.world.crash("remote")

    async def count_all(txn):
        keys = [key async for key, _ in txn.scan()]
        await txn.put(b"count", b"%d" % len(keys))
        assert not keys

    began = sim.rt.now()
    async with db.watch() as changes:
        await db.run(count_all, attempts=1)
        change = await anext(changes)
    assert (change.key, change.value) == (b"count", b"0")
    assert sim.rt.now() - began < TTL_S - 0.5
    assert sim.locks() == 2


@in_simulation
async def test_garbage_collection_removes_the_lock_of_a_dead_holder(sim_with_deaths, monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    sim = sim_with_deaths
    db = await sim.connect()
    await remote_holder(sim, 600)
    sim.world.crash("remote")
    await sim.rt.sleep(2)
    now = await db.current_timestamp()
    report = await db.gc(life_time=1)
    assert now.physical_ms - 1100 < report.safe_point.physical_ms
    assert sim.locks() == 0
    assert await db.run(take_seat, 1) == 0


# --- several keys -----------------------------------------------------------------------------------------------------


async def add_to_both(txn, guest):
    return await add_one(txn, b"a"), await add_one(txn, b"b")


def lock_requests(sim):
    return [
        kvrpcpb.PessimisticLockRequest.FromString(rpc.request) for rpc in sim.sent if rpc.name == "KvPessimisticLock"
    ]


@in_simulation
async def test_a_retry_waits_for_a_further_key_without_locks_and_under_a_new_id(sim):
    db, other = await sim.connect(watched=True), await sim.connect()
    async with other.begin(pessimistic=True) as owner:
        await owner.put(b"b", b"10")
        with as_rival():
            retry = await hold_locks(sim, db, add_to_both, 0)
        assert retry.ended is None
        await owner.lock_keys([b"a"], wait=0)
        await owner.put(b"a", b"20")
    await until_async(lambda: retry.ended, rt=sim.rt)
    # It reads what was written during its wait, and needs no fourth attempt.
    assert retry.outcome == (20, 10)
    assert sum(rpc.name == "KvPrewrite" for rpc in sim.sent) == 1
    primaries = {(request.start_version, request.primary_lock[-1:]) for request in lock_requests(sim)}
    assert [primary for _, primary in sorted(primaries)] == [b"a", b"b"]
    await sim.assert_nothing_is_left()


@in_simulation
async def test_after_its_last_move_a_retry_holds_its_smallest_key_only_briefly(sim, monkeypatch):
    monkeypatch.setattr(retry_locks, "MAX_STORE_MOVES", 1)
    db, other = await sim.connect(), await sim.connect()
    async with other.begin(pessimistic=True) as owner:
        await owner.put(b"b", b"10")
        with as_rival():
            retry = await hold_locks(sim, db, add_to_both, 0)
        assert 0.05 < await sim.seconds_of(owner.lock_keys([b"a"])) < 0.15
    await until_async(lambda: retry.ended, rt=sim.rt)
    assert retry.outcome == (0, 10)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("key", [b"a", b"b"])
@in_simulation
async def test_a_retry_reads_a_version_that_came_just_before_its_lock(sim, key):
    async def write_first(rpc, proceed):
        if rpc.name == "KvPessimisticLock" and not written:
            request = kvrpcpb.PessimisticLockRequest.FromString(rpc.request)
            if request.mutations[0].key.endswith(key):
                with as_rival():
                    written.append(await other.run(add_one, key))
        return await proceed(rpc)

    db, other, written = await sim.connect(interceptors=(write_first,)), await sim.connect(), []
    retry = await hold_locks(sim, db, add_to_both, 0)
    await until_async(lambda: retry.ended, rt=sim.rt)
    assert retry.outcome == (key == b"a", key == b"b")
    assert sorted((await other.snapshot().batch_get([b"a", b"b"])).values()) == [b"1", b"2"]


# --- time -------------------------------------------------------------------------------------------------------------


def add_to_row(txn, guest):
    return add_one(txn)


@in_simulation
async def test_a_writer_goes_on_soon_after_a_short_lock(sim):
    db, other = await sim.connect(), await sim.connect()
    owner = await other.begin(pessimistic=True)
    await owner.lock_keys([b"row"])
    assert await sim.seconds_of(db.run(add_one), sim.after(8 * TRIP_S, owner.rollback())) < 20 * TRIP_S


@in_simulation
async def test_the_quick_looks_at_a_lock_do_not_lengthen_the_pause_at_its_commit(sim):
    async def commit_slowly(rpc, proceed):
        return await sim.after(0.1 if rpc.name == "KvCommit" else 0, proceed(rpc))

    db, other = await sim.connect(isolation="SI"), await sim.connect(isolation="SI", interceptors=(commit_slowly,))
    owner = await other.begin(pessimistic=True, one_pc=False, async_commit=False)
    await owner.put(b"row", b"")
    assert await sim.seconds_of(db.run(lambda txn: txn.put(b"row", b"")), sim.after(0.07, owner.commit())) < 0.4


@in_simulation
async def test_a_retry_that_is_cancelled_in_or_between_lock_windows_leaves_no_lock(sim):
    async def work(txn):
        await add_one(txn)
        await sim.rt.sleep(0.06)
        raise pytikv.WriteConflict("planted", key=b"row")

    db, other = await sim.connect(watched=True), await sim.connect()
    for step in range(1, 12):
        owner = await other.begin(pessimistic=True)
        await owner.lock_keys([b"row"])
        call = Call(sim.rt, db.run(work))
        await sim.rt.sleep(0.17 * step)
        call.task.cancel()
        await owner.rollback()
        await sim.assert_nothing_is_left()
    assert sim.requests()["KvPessimisticLock"] > 11


@pytest.mark.parametrize("limit", [1, 6, None], ids=["first attempt", "retry with locks", "retry with pauses"])
@in_simulation
async def test_a_call_whose_time_ends_at_a_lock_has_certainly_written_nothing(sim, limit):
    db, other, calls = await sim.connect(), await sim.connect(), []
    owner = await other.begin(pessimistic=True)
    await owner.lock_keys([b"row"])
    # Some of these deadlines come just after a pause.
    for tenths_ms in range(120, 500, 4) if limit else range(60, 200, 2):
        with pytikv.deadline(tenths_ms / 10_000):
            calls.append(
                Call(sim.rt, db.run(add_one)) if limit == 1 else await hold_locks(sim, db, add_to_row, 0, limit=limit)
            )
        await sim.rt.sleep(0.06)
    assert {call.outcome.outcome for call in calls} == {pytikv.Outcome.NOT_APPLIED}
    await owner.rollback()
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("pessimistic", [False, True])
@in_simulation
async def test_a_retry_that_is_cancelled_at_any_moment_leaves_no_lock(sim, pessimistic):
    async def work(txn, attempts):
        attempts.append(await add_to_both(txn, 0))
        if len(attempts) < 3:
            raise pytikv.ReadConflict("planted", key=b"a")

    db, most_locks = await sim.connect(), 0
    for step in range(1000):
        call = Call(sim.rt, db.run(work, [], pessimistic=pessimistic, attempts=3))
        await sim.rt.sleep(step * 0.7 * TRIP_S)
        if call.ended:
            break
        most_locks = max(most_locks, sim.locks())
        call.task.cancel()
        await sim.assert_nothing_is_left()
    assert most_locks == 2


@in_simulation
async def test_the_locks_of_a_stuck_retry_get_no_heartbeat(sim):
    db, other = await sim.connect(timeout=60, watched=True), await sim.connect()
    holder = await hold_locks(sim, db, add_to_row, 15)
    await sim.rt.sleep(12)
    assert await sim.seconds_of(other.run(add_one)) < 20 * TRIP_S
    await until_async(lambda: holder.ended, rt=sim.rt)
    assert holder.outcome == 1
    assert "KvTxnHeartBeat" not in sim.requests()


@pytest.mark.long
@pytest.mark.parametrize("step", range(8))
@in_simulation
async def test_a_retry_that_dies_during_its_commit_holds_up_its_keys_for_three_seconds(sim_with_deaths, step):
    async def book_and_add(txn, guest):
        await take_seat(txn, guest)
        return await add_one(txn)

    sim, rt = sim_with_deaths, sim_with_deaths.world.process("remote")
    db, opening = await sim.connect(), Call(rt, sim.connect(rt))
    await until_async(lambda: opening.ended, rt=sim.rt)
    await hold_locks(sim, opening.outcome, book_and_add, 0.012, rt)
    await sim.rt.sleep(step * TRIP_S)
    sim.world.crash("remote")
    assert await sim.seconds_of(db.run(book_and_add, 1), db.run(add_one, pessimistic=True)) < TTL_S + 0.5
