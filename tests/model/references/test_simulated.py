"""Racing calls leave no orphan, and the costs in round trips and attempts. The real client and server are simulated."""

import contextlib
import itertools
import random

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.resilience.admission import gather_parts
from pytikv.codec.tuples import encode
from pytikv.model import Ref, ReferenceViolation, Table
from pytikv.model.references import cascade, guards
from tests.support.cases import seed_cases
from tests.support.model_simulation import Work, run
from tests.support.racing_references import RacingReferences, Row
from tests.support.round_trips import TRIP_S, simulate, trips_of


class Racing(Work):
    def __init__(self):
        self.calls = RacingReferences()
        self.borders = tuple(self.calls.borders())

    async def prepare(self, db):
        # The first write of each table takes several requests, and the network of some seeds is slow.
        await self.calls.prepare(db.with_options(timeout=60))

    async def client(self, db, name, rt, rng):
        for _ in range(25):
            await self.calls.call(db, rng, rt.sleep)

    async def finish(self, db):
        await self.calls.judge(db)


@pytest.mark.long
@pytest.mark.parametrize("seed", seed_cases(12, in_ci=3))
def test_no_snapshot_has_an_orphan_under_faults(seed):
    work = Racing()
    assert run(seed, work, gc=False, clients=5)
    assert work.calls.outcomes["committed"]


def race(calls_each):
    calls = RacingReferences()

    async def client(db, rt, rng):
        for _ in range(calls_each):
            await calls.call(db, rng, rt.sleep)

    async def work(db, rt):
        await db.split(calls.borders())
        await calls.prepare(db)
        await gather_parts(rt, *(client(db, rt, random.Random(seed)) for seed in range(6)))
        await calls.judge(db)

    simulate(work)
    return calls.outcomes


@pytest.mark.long
def test_no_snapshot_has_an_orphan():
    outcomes = race(20)
    assert outcomes["committed"] > 50
    assert outcomes["WriteConflict"]


@pytest.mark.sim
@pytest.mark.long
def test_the_judge_notices_a_delete_that_takes_no_guards(monkeypatch):
    monkeypatch.setattr(cascade, "all_guards", lambda marks, spread: [])
    with pytest.raises(AssertionError, match="orphans at"):
        race(20)


async def family(db):
    """Return users, their posts, and comments whose key begins with the post. All parts have their own regions."""
    users = Table("user", Row, key="id")
    posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref(users, "cascade")})
    comments = Table("comment", Row, key=("parent", "id"), refs={"parent": Ref(posts, "cascade")})
    await db.split([encode((name, part)) for name in ("comment", "post", "user") for part in (0, 6)])
    await users.put_many(db, [Row(id) for id in range(4)])
    await posts.put_many(db, [Row(0, 0), Row(1, 1), Row(2, 1)])
    await comments.put(db, Row(0, 0))
    return users, posts, comments


def test_the_trips_of_calls():
    async def work(db, rt):
        users, posts, comments = await family(db)
        await users.delete(db, 3)
        calls = {
            "insert": lambda: posts.insert(db, Row(10, 0)),
            "insert under many parents": lambda: posts.insert_many(db, [Row(11, 0), Row(12, 1)]),
            "put without an index": lambda: comments.put(db, Row(1, 0)),
            "update of another field": lambda: posts.update(db, 10, note=1),
            "update of the reference": lambda: posts.update(db, 10, parent=1),
            "update of a parent": lambda: users.update(db, 0, note=1),
            "delete of a child": lambda: comments.delete(db, (0, 1)),
            "delete of a parent without children": lambda: users.delete(db, 2),
            "cascade through two levels": lambda: users.delete(db, 0),
            "serializable insert": lambda: posts.insert(db.with_options(isolation="serializable"), Row(14, 1)),
            "pessimistic insert": lambda: db.run(posts.insert, Row(13, 1), pessimistic=True),
        }
        return {name: await trips_of(rt, call()) for name, call in calls.items()}

    assert simulate(work) == {
        "insert": 3,
        "insert under many parents": 3,
        "put without an index": 3,
        "update of another field": 3,
        "update of the reference": 3,
        "update of a parent": 3,
        "delete of a child": 3,
        "delete of a parent without children": 4,
        "cascade through two levels": 8,
        "serializable insert": 3,
        "pessimistic insert": 9,
    }


@contextlib.asynccontextmanager
async def programs(rt, count):
    """Yield clients that share nothing, as those of different programs."""
    async with contextlib.AsyncExitStack() as stack:
        opening = [AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2}) for _ in range(count)]
        yield [await stack.enter_async_context(await one) for one in opening]


@pytest.mark.long
@pytest.mark.parametrize(("connections", "pessimistic"), [(1, False), (16, False), (16, True)])
def test_sixteen_writers_under_a_parent_that_is_being_updated_rarely_repeat(connections, pessimistic):
    ids, attempts, each = itertools.count(100), [], 25

    async def work(db, rt):
        users, posts, _ = await family(db)
        running = set(range(16))

        async def insert(txn, row):
            attempts.append(row)
            await posts.insert(txn, row)

        async def writer(number, own):
            for _ in range(each):
                await own.run(insert, Row(next(ids), 0), causal=True, pessimistic=pessimistic)
                await rt.sleep(rt.rng.random() * TRIP_S)
            running.remove(number)

        async def updater():
            while running:
                await db.run(lambda txn: users.update(txn, 0, note=len(attempts)), attempts=1)

        async with programs(rt, connections) as clients:
            await gather_parts(rt, updater(), *(writer(n, clients[n % connections]) for n in range(16)))
        assert await (await db.snapshot()).get(encode(("user", 6, 0))) == guards.SPREAD

    simulate(work)
    assert len(attempts) <= 1.3 * 16 * each


@pytest.mark.long
@pytest.mark.parametrize(("children", "writers", "pessimistic"), [(20, 2, False), (1000, 16, False), (1000, 16, True)])
def test_a_parent_is_deleted_under_steady_inserts(children, writers, pessimistic):
    ids = itertools.count(10_000)

    async def work(db, rt):
        users, posts, _ = await family(db)
        await posts.put_many(db, [Row(100 + id, 0) for id in range(children)])

        async def writer(own):
            with pytest.raises(ReferenceViolation):
                await keep_inserting(own)

        async def keep_inserting(own):
            while True:
                await own.run(posts.insert, Row(next(ids), 0), pessimistic=pessimistic)

        async def deleter():
            await rt.sleep(40 * TRIP_S)
            began = rt.now()
            assert await users.delete(db, 0)
            # Neither side has waited for the other's locks to expire.
            assert rt.now() - began < 1

        async with programs(rt, writers) as clients:
            await gather_parts(rt, deleter(), *map(writer, clients))
        assert {row.parent async for row in posts.select().iter(db)} == {1}

    simulate(work)
