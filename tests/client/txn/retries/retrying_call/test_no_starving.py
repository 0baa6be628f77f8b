"""A short transaction gets past the quicker ones of other clients. Time is virtual."""

import itertools
import random

import pytest

import pytikv
from pytikv.client.txn.serializable.range_lock_keys import are_alike
from pytikv.model.patterns import GroupCommit
from pytikv.testing.sim import Link, World
from tests.support.cases import seed_cases
from tests.support.crowds import TRIP_S, Counted, Simulation, add_one, in_simulation, take_seat
from tests.support.rivals import as_rival


async def find_and_write(txn, row):
    assert [pair async for pair in txn.scan_prefix(row)]
    await add_one(txn, row)


USES = {"w": add_one, "q": find_and_write, "r": lambda txn, row: txn.get(row)}


async def overtake(rival, row, write=add_one):
    """Write a row unless it is locked, like a client that has never lost and so takes no turns."""
    with as_rival():
        try:
            async with rival.begin(pessimistic=True) as txn:
                await txn.lock_keys([row], wait=0)
                await write(txn, row)
        except pytikv.KeyLocked:
            return False
    return True


# --- rivals that take no turns ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("uses", ["w", "q", "r", "ww", "qw", "rw", "rr", "wwwwww"])
@in_simulation
async def test_a_retry_locks_the_rows_at_which_it_keeps_losing(sim, uses):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"%d/row" % at for at in range(len(uses))]
    await db.run(lambda txn: txn.batch_put(dict.fromkeys(rows, b"0")))

    async def work(txn):
        for use, row in zip(uses, rows, strict=True):
            await USES[use](txn, row)
        await sim.after(0.1, txn.put(b"own", b""))
        return [await overtake(rival, row) for row in rows]

    # A row that is only read costs two losses of its own.
    assert not any(await db.run(work, attempts=1 + 2 * (uses.count("r") + (uses.strip("r") != ""))))
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize(("attempt_s", "locks"), [(0.9, True), (1.1, False)])
@in_simulation
async def test_an_attempt_of_a_second_or_more_takes_no_locks(sim, attempt_s, locks):
    db, rival, passed = await sim.connect(), await sim.connect(), []

    async def work(txn):
        await sim.after(attempt_s, add_one(txn))
        if len(passed) < 3:
            passed.append(await overtake(rival, b"row"))

    await db.run(work)
    assert passed == [True, True, not locks]
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("rows", [2, 4, 30])
@in_simulation
async def test_a_call_that_loses_at_changing_rows_locks_them_all(sim, rows):
    db, rival, keys = await sim.connect(), await sim.connect(), [b"%d" % at for at in range(rows)]
    rng = random.Random(rows)

    async def work(txn):
        await sim.after(0.1, txn.batch_put(dict.fromkeys(keys, b"0")))
        return await overtake(rival, rng.choice(keys))

    assert not await db.run(work, attempts=3)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_large_transaction_locks_its_busy_row_too(sim):
    db, rival = await sim.connect(), await sim.connect()

    async def work(txn):
        await txn.batch_put({b"%03d" % at: b"" for at in range(100)} | {b"busy": b"0"})
        return await overtake(rival, b"busy")

    assert not await db.run(work, attempts=3)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_large_transaction_remembers_each_of_its_busy_rows(sim):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"stock", b"total"]

    async def work(txn):
        await txn.batch_put({b"%03d" % at: b"" for at in range(100)} | dict.fromkeys(rows, b"0"))
        return [await overtake(rival, row) for row in rows]

    assert await db.run(work, attempts=5) == [False, False]
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_pessimistic_retry_takes_its_locks_in_the_order_of_the_program(sim):
    locked = []

    async def note_locks(rpc, proceed):
        if rpc.name == "KvPessimisticLock":
            locked.extend(key for key in (b"z-first", b"a-second") if bytes(rpc.request).count(key) > (key[0] == 122))
        return await proceed(rpc)

    db, rival = await sim.connect(interceptors=(note_locks,)), await sim.connect()

    async def work(txn):
        await txn.get(b"a-second")
        await overtake(rival, b"a-second")
        await txn.put(b"z-first", b"")
        await txn.put(b"a-second", b"0")

    await db.run(work, pessimistic=True, attempts=3)
    # A request is repeated if it meets a newer version.
    assert [key for key, _ in itertools.groupby(locked)] == [b"z-first", b"a-second"] * 3


@pytest.mark.parametrize(("attempt_s", "timeout"), [(0.2, 5), (1.2, 30)])
@in_simulation
async def test_a_call_on_two_rows_gets_past_the_steady_writers_of_each(sim, attempt_s, timeout):
    db, done = await sim.connect(timeout=timeout), []

    async def work(txn, *rows):
        for row in rows:
            await add_one(txn, row)
        await sim.rt.sleep(attempt_s * (0.8 + 0.4 * sim.rt.rng.random()))

    async def write_steadily(row):
        while not done:
            await db.run(work, row)

    async def write_both():
        await sim.after(1, db.run(work, b"a", b"b"))
        done.append(True)

    await sim.rt.gather(write_both(), *map(write_steadily, [b"a", b"b"] * 3))
    await sim.assert_nothing_is_left()


@pytest.mark.long
@in_simulation
async def test_the_attempts_of_a_reader_grow_slowly_with_the_crowd_at_a_restless_row(sim):
    db, rival, attempts, done = await sim.connect(), await sim.connect(), [], []

    async def order(txn, number):
        attempts.append(number)
        await txn.put(b"order/%d" % number, await sim.after(0.1, txn.get(b"row")) or b"")

    async def change_the_row():
        while not done:
            await sim.after(0.05, rival.run(add_one))

    async def order_all():
        done.append(await sim.rt.gather(*[db.run(order, number) for number in range(120)]))

    await sim.rt.gather(order_all(), change_the_row())
    assert max(map(attempts.count, range(120))) <= 15


@pytest.mark.parametrize("changes", [2, 4, 15])
@in_simulation
async def test_the_readers_of_a_row_that_has_come_to_rest_run_together(sim, changes):
    db, rival = await sim.connect(), await sim.connect()

    async def order(txn, number):
        await txn.put(b"order/%d" % number, await sim.after(0.2, txn.get(b"row")) or b"")

    async def change_the_row():
        for _ in range(changes):
            await sim.after(0.17, rival.run(add_one))

    # The changes wait for the locks of readers, so only the time after the last change counts.
    orders = [db.run(order, number) for number in range(40)]
    changing_s, ordering_s = await sim.rt.gather(sim.seconds_of(change_the_row()), sim.seconds_of(*orders))
    assert ordering_s < changing_s + 1.5
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_slow_answer_about_a_lock_does_not_end_the_wait_for_it(sim):
    pauses = [4]

    async def answer_late(rpc, proceed):
        if rpc.name == "KvCheckTxnStatus" and pauses:
            await sim.rt.sleep(pauses.pop())
        return await proceed(rpc)

    db, holder = await sim.connect(interceptors=(answer_late,)), await (await sim.connect()).begin(pessimistic=True)
    await holder.put(b"row", b"")
    await sim.rt.gather(db.run(add_one, attempts=1), sim.after(5, holder.rollback()))
    assert await db.snapshot().get(b"row") == b"1"


@in_simulation
async def test_calls_with_overlapping_windows_take_turns(sim):
    db, attempts = await sim.connect(), []

    async def book(txn, guest):
        attempts.append(guest)
        async for _ in txn.scan(b"room/%03d" % guest, b"room/%03d" % (guest + 500)):
            pass
        await txn.put(b"room/%03d" % (guest + 100), b"")

    await sim.rt.gather(*[db.run(book, guest) for guest in range(40)])
    assert len(attempts) <= 3 * 40
    await sim.assert_nothing_is_left()


@in_simulation
async def test_calls_with_nested_windows_around_one_point_take_turns(sim):
    db, attempts = await sim.connect(), []

    async def book(txn, guest):
        attempts.append(guest)
        async for _ in txn.scan(b"room/%03d" % (498 - guest), b"room/%03d" % (502 + guest)):
            pass
        await sim.after(0.005, txn.put(b"room/500/%d" % guest, b""))

    await sim.rt.gather(*[db.run(book, guest) for guest in range(40)])
    assert len(attempts) <= 3 * 40
    await sim.assert_nothing_is_left()


@in_simulation
async def test_the_retry_of_a_sweep_does_not_put_the_tenants_within_it_in_one_line(sim):
    db, rival, attempts = await sim.connect(), await sim.connect(), []

    async def fill(txn, start, end, seconds):
        async for _ in txn.scan(start, end):
            pass
        await sim.after(seconds, txn.put(start + b"row", b""))

    async def sweep(txn):
        attempts.append(txn)
        if len(attempts) == 1:
            await rival.run(lambda other: other.put(b"t/999/", b""))
        await fill(txn, b"t/", b"t0", 0.3)

    def book(tenant):
        return sim.after(0.15 + tenant / 150, db.run(fill, b"t/%03d/" % tenant, b"t/%03d0" % tenant, 0.2))

    assert await sim.seconds_of(db.run(sweep), *map(book, range(30))) < 3


@pytest.mark.parametrize("seed", range(5))
def test_ranges_are_alike_if_they_overlap_and_neither_surrounds_the_other(seed):
    rng = random.Random(seed)
    for _ in range(100):
        (a, b), (c, d) = [sorted(rng.sample(range(6), 2)) for _ in range(2)]
        ranges = [(bytes([start]), b"" if end == 5 else bytes([end])) for start, end in [(a, b), (c, d)]]
        assert are_alike(*ranges) == (a < d and c < b and not (a < c < d < b or c < a < b < d))


@in_simulation
async def test_a_retry_takes_the_keys_of_one_lock_request_in_ascending_order_and_skips_those_without_a_wait(sim):
    db = await sim.connect()
    async with db.begin(pessimistic=True) as txn:
        await txn.lock_keys([b"z"])
        await txn.batch_get_for_update([b"b", b"a"])
        await txn.get_for_update(b"job", wait=0)
        assert txn._writes.locks.awaited() == [b"z", b"a", b"b"]


@in_simulation
async def test_a_retry_with_locks_resolves_what_a_dead_client_has_left_on_its_other_keys(sim_with_deaths):
    sim = sim_with_deaths
    db, rival, attempts = await sim.connect(), await sim.connect(), []
    keys, doomed = [b"z%02d" % at for at in range(80)], sim.world.process("doomed")

    async def stay_before_commit(rpc, proceed):
        if rpc.name == "KvCommit":
            await doomed.sleep(1000)
        return await proceed(rpc)

    async def leave_locks():
        dying = await sim.connect(doomed, interceptors=(stay_before_commit,))
        await dying.run(lambda txn: txn.batch_put(dict.fromkeys(keys, b"")), one_pc=False, async_commit=False)

    async def work(txn):
        attempts.append(await add_one(txn))
        await overtake(rival, b"row")
        if len(attempts) > 2:
            await txn.batch_put(dict.fromkeys(keys, b"new"))

    doomed.spawn(leave_locks(), name="doomed")
    await sim.rt.sleep(1)
    sim.world.crash("doomed")
    await sim.rt.sleep(30)
    await db.run(work, attempts=3)
    assert await db.snapshot().batch_get(keys) == dict.fromkeys(keys, b"new")


@pytest.mark.parametrize("others", [[], [b"customer", b"day", b"shop"]])
@pytest.mark.parametrize("prefix", [b"a", b"z"])
@in_simulation
async def test_a_slower_call_that_takes_the_next_number_locks_the_counter(sim, prefix, others):
    db, rival = await sim.connect(), await sim.connect()

    async def add_invoice(txn, counter):
        await txn.put(prefix + b"%d" % await add_one(txn, counter), b"")

    async def work(txn):
        await txn.batch_put(dict.fromkeys(others, b""))
        await sim.after(0.2, add_invoice(txn, b"number"))
        await overtake(rival, b"number", add_invoice)

    await db.run(work, attempts=3)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_pessimistic_retry_locks_the_row_that_it_has_read_without_a_lock(sim):
    db, rival = await sim.connect(), await sim.connect()

    async def work(txn):
        count = int(await txn.get(b"row") or 0)
        await overtake(rival, b"row")
        await txn.put(b"row", b"%d" % (count + 1))

    await db.run(work, pessimistic=True, attempts=3)
    assert await db.snapshot().get(b"row") == b"3"
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_call_whose_inner_transaction_makes_it_fail_locks_nothing_against_that_one(sim):
    db = await sim.connect(watched=True)

    async def work(txn):
        await txn.get(b"setting")
        await txn.put(b"own", b"")
        await db.run(lambda inner: inner.put(b"setting", b"same"))
        if counted.attempts == 2:
            raise pytikv.ReadConflict("planted", key=b"setting")

    counted = Counted(work)
    with pytest.warns(UserWarning, match="repeats a transaction"):
        assert await sim.seconds_of(db.run(counted)) < 0.1
    assert counted.attempts == 3
    assert "KvPessimisticLock" not in sim.requests()


# --- rivals that call `run` -------------------------------------------------------------------------------------------


async def attempts_beside(sim, quick_work, slow_work):
    """Return the attempts of a slow call, while another client makes ten quick calls a second."""
    slow, quick, counted, is_done = await sim.connect(), await sim.connect(), Counted(slow_work), []

    async def keep_writing():
        for guest in itertools.takewhile(lambda _: not is_done, itertools.count(1)):
            await sim.after(0.1, quick.run(quick_work, guest))

    async def run_slowly():
        try:
            await slow.run(counted, attempts=5)
        finally:
            is_done.append(True)

    await sim.rt.gather(keep_writing(), run_slowly())
    await sim.assert_nothing_is_left()
    return counted.attempts


@in_simulation
async def test_a_slow_booking_gets_past_the_quick_ones_of_another_client(sim):
    async def book_slowly(txn):
        await take_seat(txn, 0)
        await sim.rt.sleep(0.2)

    assert await attempts_beside(sim, take_seat, book_slowly) == 3


@in_simulation
async def test_a_reader_of_a_busy_row_gets_past_the_writers_of_another_client(sim):
    async def quote(txn):
        await sim.after(0.2, txn.put(b"quote", await txn.get(b"row") or b""))

    assert await attempts_beside(sim, lambda txn, _: add_one(txn), quote) == 3


async def waits_of_buyers(sim, lag_s, in_groups, work, guests):
    """Let three buyers of a client with slower requests buy for some seconds. Return the time of each sale."""

    async def delay(rpc, proceed):
        response = await sim.after(lag_s / 2, proceed(rpc))
        await sim.rt.sleep(lag_s / 2)
        return response

    async def buy():
        while (began := sim.rt.now()) < end:
            await run(work, next(guests))
            waits.append(sim.rt.now() - began)
            await sim.rt.sleep(0.1 * sim.rt.rng.random())

    db, waits = await sim.connect(interceptors=(delay,)), []
    run, end = GroupCommit(db).run if in_groups else db.run, sim.rt.now() + 5
    await sim.rt.gather(buy(), buy(), buy())
    return waits


async def sell_one(txn, guest):
    await add_one(txn)
    await txn.put(b"order/%d" % guest, b"")


@pytest.mark.long
@pytest.mark.parametrize("seed", seed_cases(3, in_ci=1))
@pytest.mark.parametrize(("work", "in_groups"), [(sell_one, True), (sell_one, False), (take_seat, False)])
def test_a_process_that_is_farther_away_gets_its_share_of_a_sale(work, in_groups, seed):
    async def sell():
        guests = itertools.count()
        near, far = await sim.rt.gather(*(waits_of_buyers(sim, lag, in_groups, work, guests) for lag in (0.004, 0.034)))
        assert len(far) >= 0.07 * (len(near) + len(far))
        assert max(near + far) < 2

    with World(seed, link=Link(0.45 * TRIP_S, 0.55 * TRIP_S)) as world:
        sim = Simulation(world)
        sim.run(sell())


@pytest.mark.long
@in_simulation
async def test_groups_that_read_a_changing_row_are_no_slower_than_single_calls(sim):
    db, other = await sim.connect(), await sim.connect()

    async def buy(txn, guest):
        await txn.get(b"rate")
        await txn.get(b"customer/%d" % guest)
        await add_one(txn)

    async def seconds_of_sale(run):
        seconds = []

        async def sell():
            seconds.append(await sim.seconds_of(*(run(buy, guest) for guest in range(100))))

        async def change_rate():
            while not seconds:
                await sim.after(0.02, other.run(add_one, b"rate"))

        await sim.rt.gather(sell(), change_rate())
        return seconds[0]

    assert await seconds_of_sale(GroupCommit(db).run) <= await seconds_of_sale(db.run)
