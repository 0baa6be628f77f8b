"""Turns never leave a service worse off than plain retries would. Time is virtual."""

import contextlib
import dataclasses

import pytest

import pytikv
from pytikv.client.txn.retries.loop import ask_for_locks, run_escalating
from pytikv.model import Ref, Table
from tests.support.crowds import Counted, add_one, in_simulation, take_seat
from tests.support.rivals import as_rival


@dataclasses.dataclass
class Player:
    team: int
    id: int
    is_banned: bool = False
    score: int = 0


async def add_slowly(txn, rt, seconds):
    count = int(await txn.get(b"row") or 0)
    await rt.sleep(seconds)
    await txn.put(b"row", b"%d" % (count + 1))


@pytest.mark.parametrize(("work_s", "deadline_s"), [(0.02, 0.2), (0.0, 0.04)])
@in_simulation
async def test_an_overloaded_row_keeps_its_rate_when_calls_have_deadlines(sim, work_s, deadline_s):
    db, commits = await sim.connect(), []
    alone_s = await sim.seconds_of(db.run(add_slowly, sim.rt, work_s))

    async def request():
        with contextlib.suppress(pytikv.TikvError), pytikv.deadline(deadline_s):
            await db.run(add_slowly, sim.rt, work_s)
            commits.append(1)

    # Twice as many requests arrive as the row can serve.
    await sim.rt.gather(*(sim.after(number * alone_s / 2, request()) for number in range(120)))
    assert len(commits) >= 0.85 * 60
    await sim.assert_nothing_is_left()


@in_simulation
async def test_writers_of_a_field_that_the_range_was_not_read_for_do_not_queue(sim):
    players, db = Table("player", Player, key=("team", "id")), await sim.connect()
    await players.insert_many(db, [Player(1, id) for id in range(12)])

    async def play(txn, id):
        if not any(await players.select(team=1).values("is_banned").all(txn)):
            await players.update(txn, (1, id), score=1)

    counted = Counted(play)
    alone_s = await sim.seconds_of(db.run(play, 0))
    together_s = await sim.seconds_of(*(db.run(counted, id) for id in range(12)))
    assert together_s < 6 * alone_s
    # A check gives way if yet another writer locks a row while it is looking past the locks that it has met.
    assert counted.attempts <= 14


@pytest.mark.long
@in_simulation
async def test_a_child_retries_at_the_guard_whose_turn_it_has(sim):
    teams, db = Table("team", Player, key="id"), await sim.connect()
    players = Table("player", Player, key="id", index=["team"], refs={"team": Ref(teams)})
    await teams.put(db, Player(1, 1))
    await players.put(db, Player(1, -1))

    await sim.rt.gather(*(db.run(players.insert, Player(1, id), attempts=3) for id in range(200)))
    assert await players.select(team=1).count(db) == 201


@pytest.mark.parametrize("rival", ["run", "begin"])
@in_simulation
async def test_a_slow_transaction_gets_past_quick_writers_of_another_client(sim, rival):
    slow, quick, done = await sim.connect(), await sim.connect(), []

    async def once():
        with contextlib.suppress(pytikv.WriteConflict):
            async with quick.begin() as txn:
                await add_one(txn)
            done.append("quick")

    async def keep_writing():
        while "slow" not in done:
            if rival == "run":
                await quick.run(add_one)
                done.append("quick")
            else:
                await once()
            await sim.rt.sleep(0.02)

    async def write_slowly():
        try:
            await slow.run(add_slowly, sim.rt, 0.1, attempts=6)
        finally:
            done.append("slow")

    await sim.rt.gather(keep_writing(), write_slowly())
    assert int(await slow.snapshot().get(b"row")) == len(done)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("rows", [[b"row"], [b"a", b"row"], [b"r" * 4000]], ids=["one", "two", "long"])
@in_simulation
async def test_the_only_writer_of_a_row_gets_no_conflict_from_its_readers(sim, rows, pessimistic):
    feed, shop, rt = await sim.connect(), await sim.connect(), sim.rt

    async def order(txn, number):
        await txn.batch_get(rows)
        await sim.after(0.03, txn.put(b"order/%d" % number, b""))

    async def write(row):
        for number in range(40):
            async with await feed.begin() as txn:
                await sim.after(0.01 * rt.rng.random(), txn.put(row, b"%d" % number))
            await rt.sleep(0.02 * rt.rng.random())

    async def read():
        for number in range(8):
            await shop.run(counted, number, pessimistic=pessimistic)

    counted = Counted(order)
    await rt.gather(read(), *map(write, rows))
    assert counted.attempts >= 8 + 2
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_crowd_lets_in_a_writer_that_takes_no_turns(sim):
    shop, other, rt = await sim.connect(), await sim.connect(), sim.rt
    end, commits = rt.now() + 3, {"run": 0, "begin": 0}

    async def with_run():
        while rt.now() < end:
            await shop.run(add_slowly, rt, 0.005)
            commits["run"] += 1

    async def with_begin():
        while rt.now() < end:
            with contextlib.suppress(pytikv.WriteConflict):
                async with await other.begin() as txn:
                    await add_slowly(txn, rt, 0.01 * rt.rng.random())
                commits["begin"] += 1

    await rt.gather(*(with_run() for _ in range(4)), with_begin())
    assert min(commits.values()) > 0.1 * sum(commits.values())


@in_simulation
async def test_a_long_queue_wastes_few_attempts_on_an_occasional_writer(sim):
    shop, other, rt = await sim.connect(), await sim.connect(), sim.rt
    counted, done = Counted(add_slowly), []

    async def call():
        done.append(await shop.run(counted, rt, 0.1))

    async def rival():
        while len(done) < 60:
            await sim.after(0.4 * rt.rng.random(), other.run(add_one))

    await rt.gather(rival(), *(call() for _ in range(60)))
    # Each call of the burst needs two attempts in any case, and no call locks before a conflict in its own turn.
    assert counted.attempts < 3 * 60


@in_simulation
async def test_a_call_that_turns_pessimistic_does_not_wait_for_its_own_locks(sim):
    db, other = await sim.connect(), await sim.connect()

    async def overtaken(txn):
        await add_one(txn)
        if not txn.is_pessimistic:
            with as_rival():
                await other.run(add_one)
        if counted.attempts == 2:
            ask_for_locks(txn)

    counted = Counted(overtaken)
    assert await sim.seconds_of(run_escalating(db, counted)) < 0.5
    assert counted.attempts == 3
    await sim.assert_nothing_is_left()


@pytest.mark.long
@in_simulation
async def test_a_pessimistic_transaction_is_not_stopped_at_a_row_that_it_has_locked(sim):
    db, done = await sim.connect(), []

    async def costly(txn):
        await txn.get(b"settings")
        count = int(await txn.get_for_update(b"row") or 0)
        await sim.rt.sleep(0.02)
        await txn.put(b"row", b"%d" % (count + 1))

    async def buy():
        while not done:
            await db.run(add_one)

    counted = Counted(costly)

    async def restock():
        for _ in range(5):
            await db.run(counted, pessimistic=True)
            await sim.rt.sleep(0.2)
        done.append(True)

    await sim.rt.gather(restock(), buy(), buy(), buy())
    assert counted.attempts == 5


@pytest.mark.parametrize(("reading_s", "keeps_turn"), [(2.5, True), (20, False)])
@in_simulation
async def test_a_holder_that_is_busy_reading_keeps_its_turn_for_some_seconds(sim, reading_s, keeps_turn):
    db = await sim.connect(timeout=60)

    async def read_much(txn):
        await add_one(txn)
        for number in range(int(2 * reading_s)):
            await sim.after(0.5, txn.get(b"price/%d" % number))

    counted = Counted(read_much)
    waiter = sim.after(reading_s + 0.2, sim.seconds_of(db.run(add_one)))
    waited_s, *_ = await sim.rt.gather(waiter, db.run(counted), sim.after(0.1, db.run(add_one)))
    assert counted.attempts == (2 if keeps_turn else 3)
    assert waited_s < 6


@in_simulation
async def test_ranges_that_nobody_else_wants_hold_up_nobody(sim):
    db = await sim.connect()

    async def book_once(txn, guest):
        if not [pair async for pair in txn.scan_prefix(b"guest/%d/" % guest)]:
            await txn.put(b"guest/%d/ticket" % guest, b"")
            await take_seat(txn, guest)

    counted = Counted(book_once)
    assert await sim.seconds_of(*(db.run(counted, guest) for guest in range(12))) < 0.15
    assert counted.attempts <= 2 * 12
