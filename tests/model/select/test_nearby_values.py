"""A list of nearby values is read with one scan, and gives the same rows as with a scan for each."""

import dataclasses
import random

import pytest

from pytikv.model import Desc, Table
from tests.support.round_trips import simulate, trips_of


@dataclasses.dataclass
class User:
    id: int
    city: int


def scans_and_trips(cities, listed, repeats):
    """Return what a count costs each time that it is repeated."""
    users, names = Table("user", User, key="id", index=["city"], prefix=b"nearby/"), []
    query = users.select(users.c.city.in_(listed))

    async def note(rpc, proceed):
        names.append(rpc.name)
        return await proceed(rpc)

    async def work(db, rt):
        async def count():
            assert await query.count(db) == sum(city in listed for city in cities)

        await users.put_many(db, [User(id, city) for id, city in enumerate(cities)])
        await users.select(city=0).exists(db)
        costs = []
        for _ in range(repeats):
            names.clear()
            trips = await trips_of(rt, count())
            costs.append((names.count("KvScan"), trips))
        return costs

    return simulate(work, interceptors=(note,))


def test_nearby_values_with_few_rows_share_a_scan():
    assert scans_and_trips([*range(1, 200)] * 2, range(1, 200, 10), 3) == [(20, 2), (1, 2), (1, 2)]


def test_distant_values_and_those_with_many_rows_do_not():
    assert scans_and_trips(range(0, 5000, 100), range(1000, 2000, 100), 2) == [(10, 2)] * 2
    assert scans_and_trips([1, 11, 21] * 20, [1, 11, 21], 2) == [(3, 2)] * 2


def test_a_crowded_gap_costs_one_trip_and_is_then_avoided():
    assert scans_and_trips([1, 3, 5, *[2] * 300], [1, 3, 5], 4) == [(3, 2), (3, 3), (3, 2), (3, 2)]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("part", ["city", Desc("city")], ids=["ascending", "descending"])
def test_shared_scans_give_the_same_rows(db, new_prefix, monkeypatch, part):
    # Without a memory of failures, many scans are given up, also in the middle of a wanted value.
    monkeypatch.setattr(
        "pytikv.model.queries.planning.access_paths.Density.learn", lambda self, _: setattr(self, "_entries", 1.0)
    )
    rng = random.Random(1)
    users = Table("user", User, key="id", index=[(part,)], prefix=new_prefix())
    cities = [*range(-5, 5), *range(250, 262), *[1] * 70, *[254] * 70, 2**1100]
    rows = [User(id, city) for id, city in enumerate(rng.sample(cities, len(cities)))]
    users.put_many(db, rows)
    for _ in range(25):
        listed = rng.sample([*range(-6, 6), *range(249, 263), 2**1100], rng.randrange(2, 12))
        wanted = sorted((row for row in rows if row.city in listed), key=lambda row: row.city, reverse=part != "city")
        query = users.select(users.c.city.in_(listed)).order_by(part)
        assert query.all(db) == list(query.iter(db)) == wanted
        assert query.count(db) == len(wanted)
        found, cursor = query.limit(40).page(db)
        while cursor:
            more, cursor = query.limit(40).page(db, cursor)
            found += more
        assert found == wanted
