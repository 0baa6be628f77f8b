"""Calls share commits, and each of them ends as it would have ended alone. Time is virtual."""

import contextvars
import random

import pytest

import pytikv
from pytikv import Outcome, errors
from pytikv.calls.current import current_context
from pytikv.model import Sequence, Table
from pytikv.model.patterns import GroupCommit
from pytikv.model.patterns.group_commit import queue
from tests.model.patterns.group_commit.grouped_calls import Order, Refused, among_others, ending_of, in_order
from tests.support.crowds import Counted, add_one, in_simulation

# --- sharing ----------------------------------------------------------------------------------------------------------


@in_simulation
async def test_a_lone_call_takes_the_time_and_requests_of_run(sim):
    db = await sim.connect(watched=True)
    sim.requests()
    seconds, requests = await sim.seconds_of(db.run(add_one)), sim.requests()
    assert await sim.seconds_of(GroupCommit(db).run(add_one)) < 1.1 * seconds
    assert sim.requests() == requests


@pytest.mark.parametrize(
    ("limits", "commits"), [({}, 2), ({"max_calls": 4}, 4), ({"max_bytes": 250}, 5), ({"max_seconds": 0.008}, 7)]
)
@in_simulation
async def test_a_group_is_as_large_as_its_limits_allow(sim, limits, commits):
    async def buy(txn, guest):
        await txn.put(b"guest %d" % guest, bytes(100))
        await sim.rt.sleep(0.004 if guest else 0)
        return await add_one(txn)

    sales = GroupCommit(await sim.connect(watched=True), **limits)
    assert await in_order(sim, *(sales.run(buy, guest) for guest in range(13))) == list(range(13))
    assert sim.requests()["KvPrewrite"] == commits


@pytest.mark.parametrize("differs", ["key", "user_token", "resource_group"])
@in_simulation
async def test_calls_share_only_with_those_of_the_same_key_and_rights(sim, differs):
    sales = GroupCommit(await sim.connect())

    async def start_ts(txn):
        return txn.start_ts

    async def call(name):
        if differs == "key":
            return await sales.run(start_ts, key=name)
        with pytikv.context(**{differs: name}):
            return await sales.run(start_ts)

    found = await in_order(sim, *map(call, "aaabbb"))
    assert found[1] == found[2] != found[4] == found[5]


@pytest.mark.parametrize(("tenants", "common"), [("abb", "b"), ("aab", None)])
@in_simulation
async def test_a_commit_has_only_the_context_that_all_its_calls_have(sim, tenants, common):
    async def note_commit(rpc, proceed):
        if rpc.name == "KvPrewrite":
            whose = current_context()
            commits.append((whose.tenant_id, whose.request_source, span.get()))
        return await proceed(rpc)

    async def call(tenant):
        # OpenTelemetry keeps its current span in such a variable.
        span.set("of a request")
        with pytikv.context(tenant_id=tenant, request_source="shop"):
            await sales.run(add_one)

    span, commits = contextvars.ContextVar("span", default=None), []
    sales = GroupCommit(await sim.connect(interceptors=(note_commit,)))
    await in_order(sim, *map(call, tenants))
    assert commits == [("a", "shop", "of a request"), (common, "shop", None)]


@in_simulation
async def test_a_call_sees_what_was_committed_before_it_began(sim):
    db = await sim.connect()
    sales = GroupCommit(db)

    async def look(txn):
        await sim.rt.sleep(0.02)
        return await txn.get(b"row")

    async def write_and_look():
        await db.run(add_one)
        return await sales.run(look)

    assert await sim.rt.gather(sales.run(look), sales.run(look), sim.after(0.03, write_and_look())) == [
        None,
        None,
        b"1",
    ]


@pytest.mark.parametrize("taken", [[], [7]])
@in_simulation
async def test_new_ids_need_no_read_and_never_replace_a_row(sim, taken):
    db, orders = await sim.connect(watched=True), Table("order", Order, key="id", index=["guest"], ids=Sequence("o"))
    stored = await orders.insert_many(db, [Order(-1), *(Order(-1, id) for id in taken)])
    sales = GroupCommit(db)
    sim.requests()
    stored += await sim.rt.gather(*(sales.run(orders.put, Order(guest)) for guest in range(12)))
    assert taken or sim.requests().total() <= 4
    assert await orders.select().all(db) == sorted(stored, key=lambda order: order.id)


@pytest.mark.parametrize("is_taken", [False, True])
@pytest.mark.parametrize("undo", ["error", "savepoint", "rollback"])
@in_simulation
async def test_an_undone_insert_with_a_new_id_hides_no_stored_row(sim, undo, is_taken):
    db, orders = await sim.connect(), Table("order", Order, key="id", ids=Sequence("o"))
    first = await orders.insert(db, Order(1))
    await orders.put(db, Order(2, first.id + (1 if is_taken else 100)))

    async def guests_with_a_new_order(txn):
        await orders.insert(txn, Order(3))
        return sorted(await orders.select().values("guest").all(txn))

    async def preview(txn):
        if undo == "savepoint":
            with txn.savepoint() as savepoint:
                guests = await guests_with_a_new_order(txn)
                savepoint.rollback()
            return guests
        guests = await guests_with_a_new_order(txn)
        if undo == "error":
            raise Refused(guests)
        await txn.rollback()
        return guests

    end = await among_others(sim, db, preview)
    assert (end.args[0] if undo == "error" else end) == [1, 2, 3]
    assert await orders.select().count(db) == 2


@in_simulation
async def test_an_error_without_an_assumed_id_needs_no_second_attempt(sim):
    async def refuse(txn):
        await txn.put(b"other", b"1")
        raise Refused

    counted = Counted(refuse)
    assert isinstance(await among_others(sim, await sim.connect(), counted), Refused)
    assert counted.attempts == 1


@pytest.mark.long
@pytest.mark.parametrize("clients", [2, 8])
@in_simulation
async def test_the_groups_of_several_clients_take_turns(sim, clients):
    patterns = [GroupCommit(await sim.connect(), max_calls=20) for _ in range(clients)]
    transactions = set()

    async def sell(txn):
        transactions.add(txn.start_ts)
        return await add_one(txn)

    counted = Counted(sell)
    counts = await sim.rt.gather(*(sales.run(counted) for sales in patterns for _ in range(100)))
    assert sorted(counts) == list(range(100 * clients))
    assert counted.attempts < 3 * len(counts)
    assert len(transactions) < len(counts) / 5


# --- one call that differs --------------------------------------------------------------------------------------------


@in_simulation
async def test_an_error_undoes_only_the_writes_of_its_function(sim):
    async def refuse(txn):
        await add_one(txn)
        raise Refused

    assert isinstance(await among_others(sim, await sim.connect(watched=True), refuse), Refused)
    assert sim.requests()["KvPrewrite"] == 2


@in_simulation
async def test_an_error_of_the_commit_reaches_only_the_call_that_causes_it(sim):
    async def insert(txn):
        await txn.insert(b"taken", b"again")
        return await add_one(txn)

    db = await sim.connect()
    await db.run(add_one, b"taken")
    assert isinstance(await among_others(sim, db, insert), errors.KeyExists)


@in_simulation
async def test_a_locked_row_of_one_call_does_not_fail_the_others(sim):
    async def write_locked(txn):
        await txn.put(b"locked", b"1")
        return await add_one(txn)

    db = await sim.connect(timeout=8)
    holder = await db.begin(pessimistic=True)
    await holder.put(b"locked", b"0")
    assert (await among_others(sim, db, write_locked)).outcome is Outcome.NOT_APPLIED
    await holder.rollback()


@pytest.mark.long
@in_simulation
async def test_a_call_that_always_conflicts_does_not_fail_the_others(sim):
    db, rival, is_over = await sim.connect(timeout=3), await sim.connect(), []

    async def report(txn):
        # A retry would lock a row at which it loses again and again, so each attempt reads another one.
        key = b"busy %d" % txn.start_ts
        await txn.get(key)
        wanted.append(key)
        await sim.rt.sleep(0.04)
        return await add_one(txn)

    async def keep_writing():
        while not is_over:
            await sim.rt.sleep(0.01)
            if wanted:
                await rival.run(add_one, wanted.pop())

    async def sell():
        is_over.append(await among_others(sim, db, report))

    wanted = []
    await sim.rt.gather(sell(), keep_writing())
    assert isinstance(is_over[0], errors.ReadConflict)


@in_simulation
async def test_a_slow_function_goes_on_alone(sim):
    async def slow(txn):
        await sim.rt.sleep(5)
        assert await db.snapshot().get(b"row") == b"8"
        return await add_one(txn)

    db = await sim.connect()
    assert await among_others(sim, db, slow) == 8


@pytest.mark.parametrize("end", ["commit", "rollback"])
@in_simulation
async def test_a_function_can_end_only_its_own_transaction(sim, end):
    async def by_hand(txn):
        count = await add_one(txn)
        await getattr(txn, end)()
        return count if end == "commit" else None

    assert isinstance(await among_others(sim, await sim.connect(), by_hand), int if end == "commit" else type(None))


@in_simulation
async def test_a_repeated_function_does_not_store_a_used_up_generator_as_empty(sim):
    pairs = ((b"pair %d" % number, b"") for number in range(3))

    async def store(txn):
        await txn.batch_put(pairs)
        await txn.commit()

    assert "used up a generator" in str(await among_others(sim, await sim.connect(), store))


@in_simulation
async def test_a_repeated_inner_transaction_warns(sim):
    async def audited(txn):
        await db.run(add_one, b"audit")
        await txn.commit()

    db = await sim.connect()
    with pytest.warns(UserWarning, match="repeats a transaction"):
        await among_others(sim, db, audited)


# --- time and refusals ------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("deadline", [None, 0.5])
@in_simulation
async def test_sales_go_on_while_more_calls_arrive_than_can_be_served(sim, deadline):
    async def buy(txn):
        await sim.rt.sleep(0.001)
        return await add_one(txn)

    db = await sim.connect(timeout=0.5)
    sales = GroupCommit(db, max_calls=16)
    ends = await sim.rt.gather(*(sim.after(at / 2000, ending_of(sales.run(buy), deadline)) for at in range(3000)))
    sold = sum(isinstance(end, int) for end in ends)
    assert sold == int(await db.snapshot().get(b"row")) > 1200
    assert {end.outcome for end in ends if not isinstance(end, int)} == {Outcome.NOT_APPLIED}


@in_simulation
async def test_a_full_queue_refuses_further_calls(sim, monkeypatch):
    monkeypatch.setattr(queue, "MAX_WAITING", 2)
    sales = GroupCommit(await sim.connect())
    *counts, last = await in_order(sim, *(ending_of(sales.run(add_one)) for _ in range(4)))
    assert (counts, type(last)) == ([0, 1, 2], errors.Overloaded)


@in_simulation
async def test_a_call_inside_another_transaction_is_refused(sim):
    db = await sim.connect()
    with pytest.raises(errors.InvalidArgument, match="inside the block"):
        await db.run(lambda txn: GroupCommit(db).run(add_one))
    assert "inside the block" in str(await among_others(sim, db, lambda txn: GroupCommit(db).run(add_one)))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(25))
@in_simulation
async def test_every_ending_agrees_with_the_stored_order(sim, seed):
    """Each call appends its number to one row. Calls fail, stall, miss deadlines and are cancelled at any moment."""
    rng, ends = random.Random(seed), {}

    async def lose_responses(rpc, proceed):
        response = await proceed(rpc)
        if seed % 3 == 0 and rpc.name == "KvPrewrite" and rng.random() < 0.1:
            await sim.rt.sleep(1.5)
            raise errors.ConnectionFailed("lost", outcome=Outcome.UNDETERMINED)
        return response

    async def append(txn, number, kind):
        before = (await txn.get(b"row")).split()
        await txn.put(b"row", b" ".join([*before, number]))
        await sim.rt.sleep(2 if kind == "slow" else rng.uniform(0, 0.002))
        if kind == "refused":
            raise Refused(before)
        if kind == "duplicate":
            await txn.insert(b"taken", b"again")
        return before

    async def guest(number, kind):
        await sim.rt.sleep(rng.uniform(0, 0.05))
        call, seconds = rng.choice(patterns).run(append, number, kind), rng.uniform(0, 0.04)
        if kind == "cancelled":
            call = sim.rt.with_deadline(call, sim.rt.now() + seconds)
        ends[number] = kind, await ending_of(call, seconds if kind == "hurried" else None)

    db = await sim.connect()
    await db.run(lambda txn: txn.batch_put({b"row": b"start", b"taken": b"1"}))
    clients = [await sim.connect(interceptors=(lose_responses,)) for _ in range(rng.randint(1, 2))]
    patterns = [GroupCommit(one, max_calls=rng.choice([1, 3, 128])) for one in clients]
    kinds = rng.choices(["plain", "refused", "duplicate", "hurried", "cancelled", "slow"], [10, 3, 1, 4, 3, 0.3], k=30)
    await sim.rt.gather(*(guest(b"%d" % number, kind) for number, kind in enumerate(kinds)))

    order = (await db.snapshot().get(b"row")).split()
    assert len(set(order)) == len(order)
    expected = {"plain": list, "slow": list, "refused": Refused, "duplicate": errors.KeyExists}
    for number, (kind, end) in ends.items():
        outcome = getattr(end, "outcome", None)
        assert isinstance(end, expected.get(kind, object)) or (seed % 3 == 0 and outcome is Outcome.UNDETERMINED)
        if isinstance(end, list):
            assert end == order[: order.index(number)]
        elif isinstance(end, Refused):
            assert end.args[0] == order[: len(end.args[0])]
        if isinstance(end, Refused) or outcome is Outcome.NOT_APPLIED:
            assert number not in order
