"""Calls that fail, leave or conflict cost the other calls little. Time is virtual."""

from collections import Counter

import pytest

from pytikv import errors
from pytikv.calls.blocks import surrounding_transactions
from pytikv.model.patterns import GroupCommit
from tests.model.patterns.group_commit.grouped_calls import among_others, ending_of, in_order
from tests.support.crowds import Counted, add_one, in_simulation
from tests.support.rivals import as_rival


@pytest.mark.long
@in_simulation
async def test_sales_go_on_while_the_oldest_calls_are_being_cancelled(sim):
    async def buy(txn):
        await sim.rt.sleep(0.005)
        return await add_one(txn)

    async def guest():
        return await ending_of(sim.rt.with_deadline(sales.run(buy), sim.rt.now() + 0.5))

    sales = GroupCommit(await sim.connect())
    ends = await sim.rt.gather(*(sim.after(at / 400, guest()) for at in range(1200)))
    assert sum(isinstance(end, int) for end in ends[800:]) > 150


@pytest.mark.parametrize(("kind", "most_runs"), [("rollback", 40), ("duplicate", 120)])
@in_simulation
async def test_many_calls_that_give_up_seldom_repeat_the_others(sim, kind, most_runs):
    async def buy(txn, guest):
        await add_one(txn)
        if guest % 5 == 4:
            await (txn.rollback() if kind == "rollback" else txn.insert(b"%d" % guest, b"again"))
        runs.append(guest)

    db, runs = await sim.connect(), []
    await db.run(lambda txn: txn.batch_put({b"%d" % guest: b"taken" for guest in range(40)}))
    sales = GroupCommit(db)
    await in_order(sim, *(ending_of(sales.run(buy, guest)) for guest in range(40)))
    assert await db.snapshot().get(b"row") == b"32"
    assert len(runs) <= most_runs


@in_simulation
async def test_a_conflict_over_the_row_of_one_call_halves_the_next_group(sim):
    async def buy(txn, guest):
        groups.setdefault(txn.start_ts, []).append(guest)
        await txn.get(b"%d" % guest)
        return await add_one(txn)

    sales, rival, groups = GroupCommit(await sim.connect()), await sim.connect(), {}
    await in_order(sim, *(sales.run(buy, guest) for guest in range(17)), sim.after(0.01, rival.run(add_one, b"2")))
    assert [len(group) for group in groups.values()] == [1, 16, 8, 8]


@in_simulation
async def test_one_slow_commit_drops_no_waiting_call(sim):
    async def stall(rpc, proceed):
        if rpc.name == "KvPrewrite" and pauses:
            await sim.rt.sleep(pauses.pop())
        return await proceed(rpc)

    pauses = [0.6, 0]
    sales = GroupCommit(await sim.connect(interceptors=(stall,)), max_calls=4)
    assert sorted(await in_order(sim, *(ending_of(sales.run(add_one), 1.0) for _ in range(12)))) == list(range(12))


@in_simulation
async def test_a_slow_function_that_holds_up_nobody_runs_once(sim):
    sales, slow = GroupCommit(await sim.connect()), Counted(lambda txn: sim.after(3, add_one(txn)))
    assert await in_order(sim, sales.run(add_one), sales.run(slow)) == [0, 1]
    assert slow.attempts == 1


@pytest.mark.filterwarnings("ignore:a transaction is retried")
@in_simulation
async def test_a_conflicting_inner_transaction_is_not_repeated_with_each_group(sim):
    async def charge(txn):
        await txn.get(b"fees")
        await db.run(add_one, b"fees")
        return await add_one(txn)

    db = await sim.connect()
    assert isinstance(await among_others(sim, db, charge), errors.WriteConflict)
    assert int(await db.snapshot().get(b"fees")) <= 3


@in_simulation
async def test_a_caller_that_leaves_early_is_outside_the_transaction(sim):
    async def with_inner(txn):
        await db.run(add_one, b"audit")
        raise KeyError

    async def leave():
        await ending_of(sales.run(with_inner), 0.05)
        return surrounding_transactions()

    db = await sim.connect()
    sales = GroupCommit(db)
    ends = await in_order(sim, sales.run(add_one), leave(), sales.run(lambda txn: sim.rt.sleep(0.08)))
    assert ends[1] == []


@in_simulation
async def test_the_calls_before_a_slow_function_do_not_wait_for_the_next_slow_one(sim):
    async def buy(txn, guest):
        await sim.rt.sleep(3 if guest in (3, 4, 5) else 0)
        return await add_one(txn, b"%d" % guest)

    sales = GroupCommit(await sim.connect())
    seconds = await in_order(sim, *(sim.seconds_of(sales.run(buy, guest)) for guest in range(6)))
    assert max(seconds[:3]) < 1.2


@in_simulation
async def test_a_busy_row_that_the_calls_only_read_halves_their_group_once(sim):
    async def buy(txn):
        await txn.get(b"price")
        groups[txn.start_ts] += 1
        if len(groups) in (2, 3) and groups[txn.start_ts] == 1:
            with as_rival():
                await rival.run(add_one, b"price")
        return await add_one(txn)

    sales, rival, groups = GroupCommit(await sim.connect()), await sim.connect(), Counter()
    await in_order(sim, *(sales.run(buy) for _ in range(17)))
    assert list(groups.values()) == [1, 16, 8, 8, 8]


@pytest.mark.parametrize("calls", [16, 100])
@in_simulation
async def test_a_group_that_loses_its_numbers_to_another_client_keeps_its_size(sim, calls):
    async def append(txn):
        number = await add_one(txn)
        await txn.put(b"entry %03d" % number, b"event")
        return number

    async def append_beside_rival(txn):
        groups[txn.start_ts] += 1
        if len(groups) in (2, 3, 4) and groups[txn.start_ts] == 1:
            with as_rival():
                await rival.run(append)
        return await append(txn)

    log, rival, groups = GroupCommit(await sim.connect()), await sim.connect(), Counter()
    numbers = await sim.rt.gather(*(log.run(append_beside_rival) for _ in range(1 + calls)))
    assert sorted(numbers) == [0, *range(4, 4 + calls)]
    assert list(groups.values()) == [1, calls, calls, calls, calls]


@in_simulation
async def test_a_call_that_always_conflicts_does_not_starve_its_group_on_a_busy_row(sim):
    async def report(txn):
        # Each attempt conflicts on a new key. The busy row changes too, unless the group has locked it.
        key = b"busy %d" % txn.start_ts
        await txn.put(key, b"1")
        with as_rival():
            await rival.run(add_one, key)
        return await add_one(txn)

    async def keep_writing():
        while not ends:
            await rival.run(add_one)

    async def sell():
        calls = [sales.run(add_one) for _ in range(8)]
        calls.insert(4, ending_of(sales.run(report), 1.0))
        ends.extend(await in_order(sim, *calls))

    sales, rival, ends = GroupCommit(await sim.connect()), await sim.connect(), []
    await sim.rt.gather(sell(), keep_writing())
    assert isinstance(ends.pop(4), errors.TikvError)
    assert len(set(ends)) == 8
