"""The locks that extend a turn to other clients: their holders die or hang, and nobody else notices them."""

from __future__ import annotations

import pytest

from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.retries.turns.store_locks import TTL_MS, TURN_PREFIX
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE
from tests.client.txn.retries.turns.holders import Call, hold_turn
from tests.support.crowds import TRIP_S, in_simulation, take_seat
from tests.support.waiting import until_async

TTL_S = TTL_MS / 1000


async def remote_holder(sim, seconds):
    """Return a client in the process `remote`, and its call that has the lock of the seats' turn."""
    rt = sim.world.process("remote")
    opening = Call(rt, sim.connect(rt))
    await until_async(lambda: opening.ended, rt=sim.rt)
    holder = await hold_turn(sim, opening.outcome, take_seat, seconds, rt)
    assert sim.locks() == 1
    return holder


def crowd_of(clients, first=0):
    return [db.run(take_seat, first + guest) for guest, db in enumerate(clients * 4)]


@in_simulation
async def test_a_client_waits_for_the_holder_in_another_client(sim):
    here, there = await sim.connect(), await sim.connect()
    holder = await hold_turn(sim, there, take_seat, 0.4)
    waiter = await hold_turn(sim, here, take_seat, 0)
    await sim.rt.sleep(0.2)
    assert waiter.ended is None
    await until_async(lambda: waiter.ended, rt=sim.rt)
    assert waiter.outcome == holder.outcome + 1
    assert waiter.ended - holder.ended < 15 * TRIP_S
    await sim.assert_nothing_is_left()


@pytest.mark.long(after=1)
@pytest.mark.parametrize("fate", ["killed", "lost", "stuck"])
@in_simulation
async def test_a_holder_that_is_gone_costs_at_most_the_time_of_its_lock(sim_with_deaths, fate):
    sim = sim_with_deaths
    clients = [await sim.connect() for _ in range(3)]
    await remote_holder(sim, 600)
    if fate != "stuck":
        sim.world.crash("remote", silent=fate == "lost")
    began = sim.rt.now()
    assert sorted(await sim.rt.gather(*crowd_of(clients))) == list(range(1, 13))
    assert 1 < sim.rt.now() - began < TTL_S + 0.5

    await sim.rt.sleep(max(0.0, began + TTL_S - sim.rt.now()))
    assert await sim.seconds_of(*crowd_of(clients, 20)) < 12 * 12 * TRIP_S
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_call_that_is_cancelled_while_it_waits_at_the_store_leaves_no_lock(sim):
    here, there = await sim.connect(), await sim.connect()
    holder = await hold_turn(sim, there, take_seat, 0.3)
    waiter = await hold_turn(sim, here, take_seat, 0)
    assert waiter.ended is None
    waiter.task.cancel()
    await until_async(lambda: holder.ended, rt=sim.rt)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_client_that_is_closed_while_it_waits_at_the_store_leaves_no_lock(sim):
    here, there = await sim.connect(), await sim.connect()
    holder = await hold_turn(sim, there, take_seat, 0.3)
    waiter = await hold_turn(sim, here, take_seat, 0)
    assert waiter.ended is None
    await here.close()
    await until_async(lambda: holder.ended and waiter.ended, rt=sim.rt)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_closing_a_client_releases_the_lock_of_its_last_turn(sim):
    db = await sim.connect()
    holder = await hold_turn(sim, db, take_seat, 0.1)
    while holder.ended is None:
        await sim.rt.sleep(TRIP_S / 10)
    await db.close()
    assert sim.locks() == 0


@in_simulation
async def test_the_locks_leave_no_data(sim):
    clients = [await sim.connect(watched=True) for _ in range(3)]
    await sim.rt.gather(*crowd_of(clients))
    assert any(rpc.name == "KvPessimisticLock" and TURN_PREFIX in rpc.request for rpc in sim.sent)
    await sim.assert_nothing_is_left()
    # The store's keys are encoded in groups of eight bytes, so only a short part is found in them.
    stored = [key for family in (CF_WRITE, CF_DEFAULT) for key, _ in sim.disk.scan(family)]
    assert stored
    assert not any(TURN_PREFIX[:4] in key for key in stored)


@in_simulation
async def test_reads_and_watches_do_not_notice_the_lock_of_a_dead_holder(sim_with_deaths):
    sim = sim_with_deaths
    db = await sim.connect()
    await remote_holder(sim, 600)
    sim.world.crash("remote")

    async def count_all(txn):
        keys = [key async for key, _ in txn.scan()]
        await txn.put(b"count", b"%d" % len(keys))
        assert [key[:5] for key in keys] == [b"seat/"]

    began = sim.rt.now()
    async with db.watch() as changes:
        await db.run(count_all, attempts=1)
        change = await anext(changes)
    assert (change.key, change.value) == (b"count", b"1")
    assert sim.rt.now() - began < TTL_S - 0.5
    assert sim.locks() == 1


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
    assert await db.run(take_seat, 1) == 1
