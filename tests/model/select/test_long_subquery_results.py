"""Each subquery counts, also if a query has more values than the ranges of a path can hold."""

import dataclasses
import random

import pytest

from pytikv.model import Table
from pytikv.model.queries.planning import key_ranges
from tests.model.select.chains import all_pages


@dataclasses.dataclass
class User:
    id: int
    team: int = 0
    city: int = 0


@dataclasses.dataclass
class Member:
    list: int
    value: int


def users_table(prefix, *index):
    return Table("user", User, key="id", index=list(index), prefix=prefix)


def stored_lists(db, prefix, *lists):
    """Store some lists of numbers, and return a subquery for each."""
    members = Table("member", Member, key=("list", "value"), prefix=prefix)
    members.put_many(db, [Member(at, value) for at, values in enumerate(lists) for value in values])
    return [members.select(list=at).values("value") for at in range(len(lists))]


@pytest.mark.long
def test_a_long_list_of_excluded_keys_does_not_empty_another_subquery(db, new_prefix):
    prefix = new_prefix()
    users = users_table(prefix, "team")
    users.put_many(db, [User(id, team=id) for id in range(6)])
    banned, teams = stored_lists(db, prefix, range(0, 2200, 2), range(2, 10_000))
    query = users.select(~users.c.id.in_(banned), users.c.team.in_(teams))
    assert sorted(query.values("id").all(db)) == [3, 5]


def test_a_subquery_counts_beside_a_long_list_while_an_index_is_not_built(db, new_prefix, monkeypatch):
    monkeypatch.setattr(key_ranges, "MAX_RANGES", 2)
    prefix = new_prefix()
    users_table(prefix).put_many(db, [User(id, team=id) for id in range(8)])
    users = users_table(prefix, "city")
    (kept,) = stored_lists(db, prefix, [1, 3])
    query = users.select(~users.c.id.in_([0, 2, 4, 6]), ~users.c.team.in_(kept), city=0)
    assert query.values("id").all(db) == [5, 7]
    assert query.delete(db) == 2
    assert users.select().values("id").all(db) == [0, 1, 2, 3, 4, 6]


@pytest.mark.usefixtures("short_races")
@pytest.mark.parametrize("seed", range(4))
def test_subqueries_select_the_same_rows_as_their_lists(db, new_prefix, monkeypatch, seed):
    rng, prefix = random.Random(seed), new_prefix()
    monkeypatch.setattr(key_ranges, "MAX_RANGES", rng.randint(1, 3))
    indexes = rng.sample(["team", "city", ("city", "team")], 2)
    rows = [User(id, rng.randrange(20), rng.randrange(20)) for id in range(20)]
    users_table(prefix, *indexes[: seed % 3]).put_many(db, rows)
    users = users_table(prefix, *indexes)
    lists = [rng.sample(range(20), size) for size in (1, 4, 8, 14)]
    lists.append([*lists[-1], *range(20, 300)])
    subqueries = stored_lists(db, prefix, *lists)

    for _ in range(12):
        query, expected = users.select(), rows
        for field in ["id", *rng.choices(["id", "team", "city"], k=rng.randint(1, 2))]:
            at, is_negated = rng.randrange(len(lists)), rng.random() < 0.7
            condition = getattr(users.c, field).in_(subqueries[at] if rng.random() < 0.7 else lists[at])
            query = query.where(~condition if is_negated else condition)
            expected = [row for row in expected if (getattr(row, field) in lists[at]) != is_negated]
        assert sorted(query.all(db), key=lambda row: row.id) == expected, query
        assert query.count(db) == len(expected), query
        assert all_pages(query.order_by("id").limit(5), db) == expected, query
