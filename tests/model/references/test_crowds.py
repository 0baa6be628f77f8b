"""Children that share only their parent do not starve each other, or run one by one. Time is virtual."""

import pytest

from pytikv.model import Ref, ReferenceViolation, Table
from pytikv.model.references import guards
from tests.support.crowds import in_simulation, sim
from tests.support.racing_references import Row
from tests.support.rivals import as_rival
from tests.support.table_parts import row_key_of

__all__ = ["sim"]


async def family(sim, db):
    """Return two tables and the mark of their only parent, after the reference has become known to all clients."""
    users = Table("user", Row, key="id")
    posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref(users, "cascade")})
    await users.put(db, Row(1))
    await posts.put(db, Row(-1))
    await sim.rt.sleep(10)
    return users, posts, guards.mark_key(users.schema.place, row_key_of(users, 1))


@pytest.mark.long
@pytest.mark.parametrize("is_deleted", [False, True])
@in_simulation
async def test_a_slow_child_gets_past_quick_ones_and_still_meets_a_delete(sim, is_deleted):
    db, rival, attempts = await sim.connect(), await sim.connect(), []
    users, posts, mark = await family(sim, db)
    await db.run(lambda txn: txn.put(mark, guards.SPREAD))

    async def slow(txn):
        attempts.append(await posts.insert(txn, Row(0, 1)))
        with as_rival():
            # This stands for quick children at all guards.
            await rival.run(lambda other: other.lock_keys(guards.all_guards([mark], [mark])))
            if is_deleted and len(attempts) == 3:
                await users.delete(rival, 1)
        await sim.rt.sleep(1.5)

    if is_deleted:
        with pytest.raises(ReferenceViolation):
            await db.run(slow, attempts=4)
    else:
        await db.run(slow, attempts=3)
    assert await posts.exists(db, 0) != is_deleted


@pytest.mark.long
@in_simulation
async def test_a_slow_child_that_loses_at_the_mark_too_tries_its_guard_again(sim):
    db, rival, attempts = await sim.connect(), await sim.connect(), []
    _, posts, mark = await family(sim, db)
    await db.run(lambda txn: txn.put(mark, guards.SPREAD))

    async def slow(txn):
        attempts.append(await posts.insert(txn, Row(0, 1)))
        taken = guards.all_guards([mark], [mark]) if len(attempts) < 3 else [mark]
        with as_rival():
            await rival.run(lambda other: other.lock_keys(taken))
        await sim.rt.sleep(1.5)

    await db.run(slow, attempts=5)
    assert len(attempts) == 4


@pytest.mark.long
@in_simulation
async def test_a_slow_child_that_loses_only_to_older_ones_leaves_the_mark_alone(sim):
    db, rival, attempts = await sim.connect(), await sim.connect(), []
    _, posts, mark = await family(sim, db)
    await db.run(lambda txn: txn.put(mark, guards.SPREAD))
    older = [await rival.begin()]

    async def slow(txn):
        attempts.append(await posts.insert(txn, Row(0, 1)))
        with as_rival():
            await older[0].lock_keys(guards.all_guards([mark], [mark]) if len(attempts) < 3 else [mark])
            await older.pop().commit()
            older.append(await rival.begin())
        await sim.rt.sleep(1.5)

    await db.run(slow, attempts=3)
    await older[0].rollback()


@pytest.mark.long
@in_simulation
async def test_a_pessimistic_crowd_does_not_wait_in_one_line_for_the_mark_of_a_new_parent(sim):
    db = await sim.connect()
    _, posts, mark = await family(sim, db)

    async def book(txn, id):
        await posts.insert(txn, Row(id, 1))
        await sim.rt.sleep(0.2)

    calls = [sim.after(id / 200, db.run(book, id, pessimistic=True)) for id in range(3 * guards.FEW)]
    assert await sim.seconds_of(*calls) < 5 * 0.2
    assert await db.snapshot().get(mark) == guards.SPREAD
