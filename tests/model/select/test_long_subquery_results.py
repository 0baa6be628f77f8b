"""Queries whose subqueries return enough values to exceed the limits on ranges and keys."""

import collections
import dataclasses
import random

import pytest

from pytikv.model import Has, Index, Ref, RowError, Table
from pytikv.model.queries.planning import key_ranges
from tests.model.select.chains import all_pages


@dataclasses.dataclass
class User:
    id: int
    team: int = 0
    city: int = 0
    tags: list[str] = dataclasses.field(default_factory=list)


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


@pytest.mark.long(on_tikv=True)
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
        assert query.count_by(db, "city") == collections.Counter(row.city for row in expected), query
        assert all_pages(query.order_by("id").limit(5), db) == expected, query


@pytest.mark.parametrize("count", [2, 40, 70])
def test_each_use_of_a_query_takes_any_number_of_excluded_keys(db, new_prefix, monkeypatch, count):
    monkeypatch.setattr(key_ranges, "MAX_RANGES", 4)
    monkeypatch.setattr(key_ranges, "MAX_COMBINATIONS", 50)
    prefix = new_prefix()
    users = users_table(prefix)
    users.put_many(db, [User(id, city=id % 2) for id in range(5)])
    (buyers,) = stored_lists(db, prefix, range(3, 3 + count))
    # A subquery with a limit is always read whole.
    query = users.select(~users.c.id.in_(buyers.limit(100)))
    assert query.count_by(db, "city") == {0: 2, 1: 1}
    assert query.values("city").distinct().all(db) == [0, 1]
    assert users.select(users.c.id.in_(query.values("id"))).count(db) == 3


def test_a_scan_competes_with_the_gaps_between_many_excluded_keys(new_prefix):
    users = users_table(new_prefix())
    assert "1 range of the key" in str(users.select(~users.c.id.in_(range(0, 2200, 2))).explain())


@pytest.mark.parametrize(("before", "after"), [(3, 4), (4, 3), (4, 5)])
def test_pages_continue_when_a_subquery_crosses_the_limit_of_ranges(db, new_prefix, monkeypatch, before, after):
    monkeypatch.setattr(key_ranges, "MAX_RANGES", 6)
    prefix = new_prefix()
    users = users_table(prefix, ("team", "city"))
    rows = users.put_many(db, [User(id, id % 3, id % 2) for id in range(12)])
    teams = Table("team", User, key="id", prefix=prefix)
    followed = teams.select(city=1).allow_scan().limit(9).values("id")
    feed = users.select(users.c.team.in_(followed), users.c.city.in_([0, 1])).order_by("id").allow_sort()

    teams.put_many(db, [User(id, city=int(id < before)) for id in range(5)])
    first = feed.limit(2).page(db)
    teams.put_many(db, [User(id, city=int(id < after)) for id in range(5)])
    assert first.rows + feed.limit(2).page(db, first.cursor).rows == rows[:4]
    assert feed.all(db) == rows


def test_an_update_asks_a_subquery_that_has_a_list_about_many_rows(db, new_prefix, monkeypatch):
    monkeypatch.setattr(key_ranges, "MAX_COMBINATIONS", 20)
    users = users_table(new_prefix())
    members = Table("member", Member, key=("list", "value"), prefix=users.schema.prefix)
    users.put_many(db, [User(id) for id in range(12)])
    members.put_many(db, [Member(id % 5, id) for id in range(12)])
    listed = members.select(members.c.list.in_(range(4))).values("value")
    query = users.select(users.c.id >= 0, users.c.id.in_(listed))
    with db.begin(pessimistic=True, isolation="RC") as txn:
        assert query.update(txn, city=1) == 10


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("seed", range(4))
def test_a_has_that_cannot_be_read_takes_a_list_for_any_number_of_rows(db, new_prefix, monkeypatch, seed):
    rng, prefix = random.Random(seed), new_prefix()
    monkeypatch.setattr(key_ranges, "MAX_COMBINATIONS", rng.randint(2, 12))
    index = [("city", "team")]
    users = Table("user", User, key=("city", "id"), index=index, prefix=prefix)
    grant = dataclasses.make_dataclass("Grant", [(name, int) for name in ("city", "role", "user")])
    parent = {("city", "user"): Ref(users)}
    grants = Table("grant", grant, key=("city", "role", "user"), index=[("city", "user")], refs=parent, prefix=prefix)
    rows = users.put_many(db, [User(id, rng.randrange(3), rng.randrange(2)) for id in range(40)])
    given = grants.put_many(db, [grant(row.city, rng.randrange(8), row.id) for row in rows])
    lists = [rng.sample(range(8), size) for size in (1, 3, 7)]

    for roles, subquery in zip(lists, stored_lists(db, prefix, *lists), strict=True):
        allowed = {one.user for one in given if one.role in roles}
        wanted = [row for row in rows if row.city == 1 and (row.team == 0 or row.id >= 20)]
        query = users.select((users.c.team == 0) | (users.c.id >= 20), city=1).values("id")
        for values in (roles, subquery):
            has_role = Has(grants.select(grants.c.role.in_(values)))
            assert sorted(query.where(has_role).all(db)) == [row.id for row in wanted if row.id in allowed]
            assert sorted(query.where(~has_role).all(db)) == [row.id for row in wanted if row.id not in allowed]


@pytest.mark.parametrize("count", [500, 200, 1000])
def test_pages_of_a_named_index_of_elements_have_each_row_once(db, new_prefix, count):
    rng, prefix = random.Random(1), new_prefix()
    users = users_table(prefix, Index("team", "tags", each="tags", name="tagged"))
    rows = users.put_many(db, [User(id, id % 10, tags=rng.sample("abcdef", 3)) for id in range(600)])
    (teams,) = stored_lists(db, prefix, range(0, 2 * count, 2))
    query = users.select(users.c.team.in_(teams), users.c.tags.contains("e")).using("tagged").values("id")
    assert sorted(all_pages(query.limit(20), db)) == [row.id for row in rows if row.team % 2 == 0 and "e" in row.tags]


@pytest.mark.parametrize("teams", [[], [1], [0, 1]])
@pytest.mark.parametrize("leading", [(), ("team",)])
def test_an_ordered_union_runs_with_any_number_of_values(db, new_prefix, leading, teams):
    task = dataclasses.make_dataclass("Task", [(name, int) for name in ("id", "team", "owner", "editor", "at")])
    index = ["team", (*leading, "owner", "at"), (*leading, "editor", "at")]
    tasks = Table("task", task, key="id", index=index, prefix=new_prefix())
    rows = tasks.put_many(db, [task(id, id % 3, id % 4, id % 5, -id) for id in range(20)])
    expected = [row for row in reversed(rows) if row.team in teams and 0 in (row.owner, row.editor)]
    for values in [teams, *stored_lists(db, tasks.schema.prefix, teams)]:
        query = tasks.select(tasks.c.team.in_(values), (tasks.c.owner == 0) | (tasks.c.editor == 0)).order_by("at")
        assert all_pages(query.limit(2), db) == expected


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("key", [("id",), ("team", "id")])
@pytest.mark.parametrize("field", ["id", "code"])
def test_a_term_of_an_ordered_union_may_name_no_row(db, new_prefix, key, field):
    task = dataclasses.make_dataclass("Task", [(name, int) for name in ("id", "team", "owner", "code", "state", "at")])
    index = [("team", "owner", "at"), ("team", "state"), Index("code", unique=True)]
    tasks = Table("task", task, key=key, index=index, prefix=new_prefix())
    rows = tasks.put_many(db, [task(id, id % 2, id % 3, id, id % 4, -id) for id in range(20)])
    column, own = getattr(tasks.c, field), tasks.c.owner == 0

    for listed in ([], [2], [2, 4, 8]):
        terms = [(column.in_(listed), listed), (column.in_(listed) & (column > 2), [id for id in listed if id > 2])]
        terms.append((column.in_(listed) & (tasks.c.state == 0), [id for id in listed if id % 4 == 0]))
        for term, named in terms:
            query = tasks.select(own | term, team=0).order_by("at")
            expected = [row for row in reversed(rows) if row.team == 0 and (row.owner == 0 or row.id in named)]
            assert query.all(db) == all_pages(query.limit(2), db) == expected, query

    # Other values would give these terms any number of rows.
    (subquery,) = stored_lists(db, tasks.schema.prefix, [])
    for term in (column.in_(subquery), tasks.c.state.in_([])):
        with pytest.raises(RowError, match=r"allow_sort|allow_scan"):
            tasks.select(own | term, team=0).order_by("at").all(db)


def test_a_named_index_of_elements_may_ask_a_subquery_on_another_field(db, new_prefix):
    users = users_table(new_prefix(), Index("tags", each="tags", name="tagged"))
    (teams,) = stored_lists(db, users.schema.prefix, [1])
    query = users.select(users.c.tags.contains("e"), users.c.team.in_(teams)).using("tagged")
    assert "asking a subquery" in str(query.explain())
