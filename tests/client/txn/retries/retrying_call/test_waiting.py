"""Who waits for a turn, how the wait ends, and what it leaves behind. Time is virtual."""

import pytest

import pytikv
from pytikv import ClientClosed, Outcome, WriteConflict
from pytikv.client.txn.retries import policy, scheduler
from pytikv.client.txn.retries.queue_wait import PATIENCE_S
from pytikv.client.txn.writes.retry_locks import TTL_MS
from tests.client.txn.retries.retrying_call.holders import ROW_AND_RANGE, Call, hold_turn
from tests.support.crowds import TRIP_S, Counted, add_one, in_simulation, queued_calls_of
from tests.support.waiting import until_async

each_work = pytest.mark.parametrize(**ROW_AND_RANGE)
AT_ONCE_S = 15 * TRIP_S


async def without_retry(db, work, guest):
    async with db.begin() as txn:
        return await work(txn, guest)


# --- who waits --------------------------------------------------------------------------------------------------------


@each_work
@in_simulation
async def test_a_newcomer_stops_before_its_prewrite_and_waits_for_the_holder(sim, work):
    db, counted = await sim.connect(watched=True), Counted(work)
    holder = await hold_turn(sim, db, work, 0.3)
    sim.requests()
    assert await db.run(counted, 1) == holder.outcome + 1
    assert counted.attempts == 2
    assert sim.requests()["KvPrewrite"] == 2
    await sim.assert_nothing_is_left()


@each_work
@pytest.mark.parametrize(
    "once",
    [lambda db, *args: db.run(*args, attempts=1), without_retry],
    ids=["attempts=1", "begin"],
)
@in_simulation
async def test_a_transaction_that_cannot_be_retried_is_not_stopped(sim, work, once):
    db, counted = await sim.connect(), Counted(work)
    holder = await hold_turn(sim, db, work, 0.3)
    assert await sim.seconds_of(once(db, counted, 1)) < AT_ONCE_S
    assert counted.attempts == 1

    # The holder has lost an attempt, but nothing else.
    await until_async(lambda: holder.ended, rt=sim.rt)
    assert holder.outcome == 2
    await sim.assert_nothing_is_left()


@each_work
@in_simulation
async def test_with_one_attempt_the_function_runs_once_also_in_a_crowd(sim, work):
    db, counted = await sim.connect(), Counted(work)
    calls = [Call(sim.rt, db.run(counted, guest, attempts=1)) for guest in range(6)]
    await until_async(lambda: all(call.ended for call in calls), rt=sim.rt)
    assert counted.attempts == 6
    assert [call.outcome for call in calls if not isinstance(call.outcome, WriteConflict)] == [0]
    await sim.assert_nothing_is_left()


@each_work
@in_simulation
async def test_waiting_uses_up_no_attempts(sim, work):
    db = await sim.connect()

    async def slow(txn, guest):
        count = await work(txn, guest)
        await sim.rt.sleep(0.2)
        return count

    # The last guests wait much longer than a holder may be silent, but their queue moves.
    counts = await sim.rt.gather(*(db.run(slow, guest, attempts=2) for guest in range(16)))
    assert sorted(counts) == list(range(16))
    assert sim.world.now > 3 * PATIENCE_S


@each_work
@in_simulation
async def test_a_call_inside_the_block_of_another_transaction_waits_for_no_turn(sim, work, recorder):
    db, counted = await sim.connect(), Counted(work)
    await hold_turn(sim, db, work, 0.3)
    recorder.clear()
    async with db.begin() as outer:
        await outer.put(b"outer", b"")
        assert await sim.seconds_of(db.run(counted, 1)) < AT_ONCE_S
        assert counted.attempts == 1
        # Even after conflicts with each other, these only pause.
        await sim.rt.gather(*(db.run(counted, guest) for guest in range(2, 5)))
    assert counted.attempts > 4
    assert "txn_turn" not in recorder.methods()
    await sim.rt.sleep(0.5)
    await sim.assert_nothing_is_left()


# --- the end of a wait ------------------------------------------------------------------------------------------------


async def slowly(txn, sim, work, guest):
    count = await work(txn, guest)
    await sim.rt.sleep(0.1)
    return count


async def slow_queue(sim, db, work, guests):
    """Return calls that have queued, and of which each keeps its turn for 0.1 s."""
    calls = [Call(sim.rt, db.run(slowly, sim, work, guest)) for guest in range(guests)]
    await sim.rt.sleep(0.15)
    return calls


async def assert_all_are_served(sim, db, work, calls):
    """Check that the calls end without a gap in their queue, and that nobody else has committed."""
    await until_async(lambda: all(call.ended for call in calls), rt=sim.rt)
    assert sorted(call.outcome for call in calls) == list(range(len(calls)))
    ends = sorted(call.ended for call in calls)
    assert ends[-1] - ends[0] < len(calls) * (0.1 + AT_ONCE_S)
    await sim.assert_nothing_is_left()
    assert await db.run(work, 99) == len(calls)


@each_work
@pytest.mark.parametrize("by_option", [False, True], ids=["deadline", "timeout"])
@in_simulation
async def test_a_wait_ends_at_the_deadline_with_an_error_that_names_the_turn(sim, monkeypatch, work, by_option):
    # An urgent call would overtake the queue.
    monkeypatch.setattr(policy, "_URGENT_DIVISOR", 1)
    db = await sim.connect()
    calls = await slow_queue(sim, db, work, 8)
    began = sim.rt.now()
    text = r"waited 0\.\d+ s for its turn at (key b'row'|the range from b'seat/')"
    with pytest.raises(WriteConflict, match=text) as caught, pytikv.deadline(60 if by_option else 0.6):
        await db.with_options(timeout=0.6 if by_option else None).run(slowly, sim, work, 50)
    assert caught.value.outcome is Outcome.NOT_APPLIED
    # A deadline would interrupt an attempt, so the wait ends earlier.
    assert sim.rt.now() - began == pytest.approx(0.6 if by_option else 0.44, abs=AT_ONCE_S)
    await assert_all_are_served(sim, db, work, calls)


@each_work
@in_simulation
async def test_a_waiter_with_a_short_deadline_keeps_time_for_its_own_attempt(sim, work):
    db = await sim.connect()
    holder = await hold_turn(sim, db, work, 0.5)
    with pytikv.deadline(0.1):
        waiter = Call(sim.rt, db.run(work, 1))
    await until_async(lambda: holder.ended, rt=sim.rt)
    assert (waiter.outcome, holder.outcome) == (1, 2)
    await sim.assert_nothing_is_left()


@each_work
@in_simulation
async def test_a_cancelled_waiter_leaves_its_queue(sim, work):
    db = await sim.connect()
    calls = await slow_queue(sim, db, work, 4)
    before = len(queued_calls_of(db))
    cancelled = Call(sim.rt, db.run(work, 50))
    await sim.rt.sleep(AT_ONCE_S)
    calls.append(Call(sim.rt, db.run(work, 51)))
    await sim.rt.sleep(AT_ONCE_S)
    assert len(queued_calls_of(db)) == before + 2

    cancelled.task.cancel()
    await sim.rt.sleep(TRIP_S)
    assert len(queued_calls_of(db)) == before + 1
    await assert_all_are_served(sim, db, work, calls)


@each_work
@in_simulation
async def test_a_cancelled_holder_passes_its_turn_on_at_once(sim, work):
    db = await sim.connect()
    holder = await hold_turn(sim, db, work, 60)
    waiter = Call(sim.rt, db.run(work, 1))
    await sim.rt.sleep(0.1)
    assert waiter.ended is None
    holder.task.cancel()
    await sim.rt.sleep(AT_ONCE_S)
    assert waiter.outcome == 1
    await sim.assert_nothing_is_left()


@each_work
@in_simulation
async def test_a_holder_whose_function_raises_passes_its_turn_on_at_once(sim, work):
    db, attempts = await sim.connect(), []

    async def refuse_in_turn(txn):
        attempts.append(await work(txn, 50))
        if len(attempts) == 2:
            raise LookupError("sold out")

    async def refused():
        with pytest.raises(LookupError):
            await db.run(refuse_in_turn)

    guests = [sim.after(2 * TRIP_S * guest, db.run(work, guest)) for guest in (0, 2, 3)]
    assert await sim.seconds_of(sim.after(2 * TRIP_S, refused()), *guests) < 3 * AT_ONCE_S
    await sim.assert_nothing_is_left()


@each_work
@in_simulation
async def test_closing_the_client_ends_its_waiters(sim, work):
    db = await sim.connect()
    holder = await hold_turn(sim, db, work, 0.3)
    waiters = [Call(sim.rt, db.run(work, guest)) for guest in range(5)]
    await sim.rt.sleep(AT_ONCE_S)
    queued = queued_calls_of(db)
    assert len(queued) == 6

    closed = sim.world.now
    await db.close()
    await until_async(lambda: all(call.ended for call in (holder, *waiters)), rt=sim.rt)
    assert {type(call.outcome) for call in (holder, *waiters)} == {ClientClosed}
    assert max(call.ended for call in waiters) - closed < 0.5
    assert not queued
    assert sim.locks() == 0
    other = await sim.connect()
    assert await sim.seconds_of(*(other.run(work, guest) for guest in range(3))) < 3 * AT_ONCE_S


# --- a holder that does not go on -------------------------------------------------------------------------------------


async def assert_later_crowds_are_quick(sim, db, work):
    """Check that the lock which a holder got at the start delays nobody beyond its TTL."""
    await sim.rt.gather(*(db.run(work, guest) for guest in range(20, 24)))
    assert sim.world.now < TTL_MS / 1000 + 0.5
    await sim.rt.sleep(TTL_MS / 1000)
    assert await sim.seconds_of(*(db.run(work, guest) for guest in range(24, 28))) < 4 * AT_ONCE_S


@each_work
@in_simulation
async def test_a_stuck_holder_costs_the_others_about_a_second(sim, work):
    db, counted = await sim.connect(timeout=30), Counted(work)
    holder = await hold_turn(sim, db, work, 10)
    seconds = await sim.seconds_of(*(db.run(counted, guest) for guest in range(8)))
    assert PATIENCE_S / 2 < seconds < 2 * PATIENCE_S
    assert counted.attempts == 2 * 8
    await assert_later_crowds_are_quick(sim, db, work)

    await until_async(lambda: holder.ended, rt=sim.rt)
    assert holder.outcome == 17
    await sim.assert_nothing_is_left()


# --- limits -----------------------------------------------------------------------------------------------------------


@in_simulation
async def test_calls_beyond_the_limit_of_the_queues_commit_without_a_turn(sim, monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_QUEUED", 2)
    db, sizes = await sim.connect(), []

    async def measured(txn, key):
        sizes.append(len(queued_calls_of(db)))
        return await add_one(txn, key)

    keys = [b"a", b"b", b"c", b"d"]
    counts = await sim.rt.gather(*(db.run(measured, key) for key in keys * 3))
    assert sorted(counts) == sorted([0, 1, 2] * len(keys))
    assert max(sizes) == 2
    await sim.assert_nothing_is_left()
