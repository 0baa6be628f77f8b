"""A child does not wait for an open sibling while their parent has a free guard. Time is virtual."""

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import allow_free_moves
from pytikv.model import Ref, ReferenceViolation, Table
from pytikv.model.bulk import load
from pytikv.model.references import guards
from tests.support.crowds import Counted, in_simulation, sim
from tests.support.racing_references import Row
from tests.support.rivals import as_rival

__all__ = ["sim"]


class Family:
    """One parent, whose reference all clients know. `rival` holds locks, and `db` adds children."""

    async def create(self, sim, *, is_spread=False, is_split=False):
        self.db, self.rival = await sim.connect(), await sim.connect()
        self.users = Table("user", Row, key="id")
        self.posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref(self.users, "cascade")})
        await self.users.put(self.db, Row(1))
        await self.posts.put(self.db, Row(-1))
        self.mark = b"\x02user\x00\x15\x06\x15\x01"
        self.guards = guards.all_guards([self.mark], [self.mark] if is_spread else [])
        if is_spread:
            await self.db.run(lambda txn: txn.put(self.mark, guards.SPREAD))
        if is_split:
            await self.db.split([self.mark])
        await sim.rt.sleep(10)
        return self

    async def lock(self, keys):
        txn = await self.rival.begin(pessimistic=True)
        await txn.lock_keys(keys)
        return txn

    async def leave_only(self, slot):
        """Lock the mark and the other guards, each slot in its own transaction, as children of any release do."""
        others = [self.guards[at :: guards.FEW] for at in range(guards.FEW) if at != slot]
        return [await self.lock(keys) for keys in ([self.mark], *others)]


async def in_a_backfill(db, posts, row):
    await posts.insert(db, Row(row.id))
    await posts.select(id=row.id).backfill(db, lambda _: {"parent": row.parent})


WAYS = {
    "insert": lambda db, posts, row: posts.insert(db, row),
    "pessimistic": lambda db, posts, row: db.run(posts.insert, row, pessimistic=True),
    "run": lambda db, posts, row: db.run(posts.insert, row),
    "put_many": lambda db, posts, row: posts.put_many(db, [row]),
    "load": lambda db, posts, row: load(db, posts, [row]),
    "backfill": in_a_backfill,
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("is_spread", "is_split"), [(False, False), (True, True)])
@in_simulation
async def test_siblings_get_past_an_open_child(sim, way, is_spread, is_split):
    family = await Family().create(sim, is_spread=is_spread, is_split=is_split)
    child = await family.rival.begin(pessimistic=True)
    await family.posts.insert(child, Row(-2, 1))
    for id in range(len(family.guards)):
        assert await sim.seconds_of(WAYS[way](family.db, family.posts, Row(id, 1))) < 0.1
    await child.commit()
    assert await family.posts.select(parent=1).count(family.db) == len(family.guards) + 1
    await sim.assert_nothing_is_left()


@pytest.mark.long
@in_simulation
async def test_a_crowd_gets_past_an_open_child(sim):
    family = await Family().create(sim)
    child = await family.rival.begin(pessimistic=True)
    await family.posts.insert(child, Row(-2, 1))
    assert await sim.seconds_of(*(family.posts.insert(family.db, Row(id, 1)) for id in range(200))) < 0.5
    await child.commit()


@pytest.mark.long
@pytest.mark.parametrize("is_spread", [False, True])
@pytest.mark.parametrize("pessimistic", [False, True])
@in_simulation
async def test_a_child_finds_the_last_free_guard_and_a_delete_meets_it_there(sim, is_spread, pessimistic):
    family = await Family().create(sim, is_spread=is_spread)
    for slot in reversed(range(guards.FEW)):
        holders = await family.leave_only(slot)
        delete = await family.rival.begin(isolation="SI")
        await family.users.delete(delete, 1)
        with pytikv.deadline(2):
            await family.db.run(family.posts.insert, Row(slot, 1), pessimistic=pessimistic)
        for holder in holders:
            await holder.rollback()
        with pytest.raises(pytikv.WriteConflict) as conflict:
            await delete.commit()
        assert conflict.value.key in family.guards[slot :: guards.FEW]


@in_simulation
async def test_the_step_of_a_job_moves_to_a_free_guard_in_its_last_attempt(sim):
    family = await Family().create(sim)

    async def step(txn, row):
        allow_free_moves(txn)
        await family.posts.insert(txn, row)

    for number in range(4):
        holders = await family.leave_only(3)
        with pytikv.deadline(2):
            await family.db.run(step, Row(number, 1), attempts=1)
        for holder in holders:
            await holder.rollback()
    assert await family.posts.select(parent=1).count(family.db) == 4


@pytest.mark.parametrize("pessimistic", [False, True])
@in_simulation
async def test_a_child_waits_for_an_open_delete(sim, pessimistic):
    family = await Family().create(sim)
    delete = await family.rival.begin(pessimistic=True)
    await family.users.delete(delete, 1)
    insert = Counted(family.posts.insert)

    async def add_child():
        with pytest.raises(ReferenceViolation):
            await family.db.run(insert, Row(0, 1), pessimistic=pessimistic)

    await sim.rt.gather(add_child(), sim.after(1, delete.commit()))
    assert insert.attempts <= 4


@pytest.mark.long
@pytest.mark.parametrize("attempts", [1, 2, 3])
@in_simulation
async def test_a_call_keeps_the_attempts_that_a_wait_needs(sim, attempts):
    family = await Family().create(sim)
    holders = await family.leave_only(None)
    ends = [sim.after(0.5, holder.rollback() if attempts == 1 else holder.commit()) for holder in holders]
    await sim.rt.gather(family.db.run(family.posts.insert, Row(0, 1), attempts=attempts), *ends)
    assert await family.posts.exists(family.db, 0)


@pytest.mark.long
@in_simulation
async def test_inner_transactions_avoid_all_guards_of_an_outer_one_that_has_moved(sim):
    family = await Family().create(sim)
    await family.users.put(family.db, Row(2))

    async def outer(txn, slot):
        await family.posts.put(txn, Row(-2, 2))
        with as_rival():
            holders = await family.leave_only(slot)
        await family.posts.put(txn, Row(-3, 1))
        for holder in holders:
            await holder.rollback()
        for id in range(guards.FEW):
            await family.db.run(family.posts.put_many, [Row(id, 1), Row(100 + id, 2)], attempts=1)

    await family.db.run(outer, 3, pessimistic=True, attempts=1)
    assert await family.posts.select(parent=2).count(family.db) == guards.FEW + 1
