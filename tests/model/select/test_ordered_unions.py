"""A term of `|` may fix a field of the order or of the key, in which the rows of other terms have other values."""

import dataclasses
import datetime
import functools
import itertools
import operator
import random

import pytest

from pytikv.model import Desc, Index, RowError, Table
from pytikv.model.queries.running.index_scan import IndexScan
from tests.model.select.chains import all_pages, in_order


@dataclasses.dataclass
class Task:
    id: int
    team: int
    owner: int
    day: int


def draw_tasks(rng):
    return [Task(id, rng.randrange(3), rng.randrange(3), rng.randrange(3)) for id in range(20)]


@pytest.fixture
def only_unions(monkeypatch):
    """In a small table, reading all rows in their order would usually beat the union."""
    monkeypatch.setattr("pytikv.model.queries.planning.path_choice._may_stop_early", lambda *_: False)


def check_union(db, tasks, rows, key, terms, order):
    """Each term has the allowed values of some fields."""
    conditions = [[tasks.c[field].in_(values) for field, values in term.items()] for term in terms]
    either = functools.reduce(operator.or_, [functools.reduce(operator.and_, one) for one in conditions])
    query = tasks.select(either).order_by(*order).values("id")
    found = [row for row in rows if any(all(getattr(row, field) in term[field] for field in term) for term in terms)]
    wanted = [row.id for row in in_order(found, [*order, *key])]
    assert query.limit(99).all(db) == wanted, query
    assert all_pages(query.limit(2), db) == wanted, query


TEAM_OR_OWNER = [{"team": [1]}, {"owner": [2]}]
CASES = {
    "the index lacks the field": (["id"], ["day", "owner"], [{"day": [0, 2]}, {"owner": [1], "day": [1]}], ["day"]),
    "the key begins with it": (["team", "day", "id"], [("owner", "day")], TEAM_OR_OWNER, ["day"]),
    "the key and an index begin with it": (["team", "id"], [("team", "day"), ("owner", "day")], TEAM_OR_OWNER, ["day"]),
    "another direction": (
        ["id"],
        [("team", "day"), ("owner", Desc("team"), "day")],
        TEAM_OR_OWNER,
        [Desc("team"), "day"],
    ),
    "it comes last": (["id"], [("team", "day"), ("owner", "day", "team")], TEAM_OR_OWNER, ["day", "team"]),
}


@pytest.mark.parametrize(("key", "index", "terms", "order"), CASES.values(), ids=CASES)
def test_a_union_keeps_its_order_if_a_term_fixes_one_of_its_fields(db, new_prefix, key, index, terms, order):
    tasks = Table("task", Task, key=tuple(key), index=index, prefix=new_prefix())
    rows = tasks.put_many(db, draw_tasks(random.Random(1)))
    check_union(db, tasks, rows, key, terms, order)


@pytest.mark.parametrize("order", [["day"], [Desc("day")], ["team", "day"], [Desc("team"), Desc("day")]])
def test_a_late_page_of_a_union_does_not_read_the_earlier_rows(db, new_prefix, order, monkeypatch):
    index = [("owner", *order)]
    tasks = Table("task", Task, key=("team", "day", "id"), index=index, prefix=new_prefix())
    tasks.put_many(db, [Task(id, id % 3, id % 3, id) for id in range(360)])
    query = tasks.select((tasks.c.team == 1) | tasks.c.owner.in_([0, 2])).order_by(*order).limit(2)
    _, cursor = query.offset(350).page(db)

    counts = []
    monkeypatch.setattr(IndexScan, "_count", lambda _, pairs: counts.append(len(pairs)))
    assert len(query.page(db, cursor).rows) == 2
    assert sum(counts) < 30


def test_terms_may_fix_an_order_by_times_without_a_zone(db, new_prefix):
    Visit = dataclasses.make_dataclass("Visit", [("id", int), ("room", int), ("at", datetime.datetime)])
    visits = Table("visit", Visit, key="id", index=["room"], prefix=new_prefix())
    late, early = datetime.datetime(2026, 2, 1), datetime.datetime(2026, 1, 1)
    visits.put_many(db, [Visit(1, 1, late), Visit(2, 2, early)])
    c = visits.c
    query = visits.select(((c.room == 1) & (c.at == late)) | ((c.room == 2) & (c.at == early))).order_by("at")
    assert all_pages(query.values("id").limit(1), db) == [2, 1]


def test_a_field_that_no_term_needs_for_its_own_order_decides_between_the_terms(db, new_prefix):
    tasks = Table("task", Task, key=("team", "id"), prefix=new_prefix())
    tasks.put_many(db, [Task(1, 1, 0, 9), Task(1, 2, 0, 5), Task(2, 1, 0, 3), Task(2, 2, 0, 4)])
    c = tasks.c
    query = tasks.select((c.team == 1) | ((c.team == 2) & (c.owner == 0))).order_by("id", "day").values("day")
    assert query.all(db) == all_pages(query.limit(1), db) == [5, 9, 3, 4]


@pytest.mark.parametrize("order", [["name", "room"], ["at", "name"]], ids=["behind a text key", "a fixed time"])
def test_a_cursor_can_have_an_order_with_a_field_that_decides_nothing(db, new_prefix, order):
    Visit = dataclasses.make_dataclass("Visit", [("name", str), ("room", int), ("at", datetime.datetime)])
    visits = Table("visit", Visit, key="name", index=["room"], prefix=new_prefix())
    at = datetime.datetime(2026, 1, 1)
    visits.put_many(db, [Visit("a", 1, at), Visit("b", 2, at), Visit("c", 2, at)])
    query = visits.select((visits.c.name < "b") | (visits.c.room == 2), at=at).order_by(*order).allow_sort()
    assert all_pages(query.values("name").limit(1), db) == ["a", "b", "c"]


def test_a_page_keeps_a_row_of_a_term_whose_path_sorts_by_other_fields_behind_the_key(db, new_prefix, only_unions):
    index = [Index("team", "id", "owner", "day", covering=["day"])]
    tasks = Table("task", Task, key=("team", "id"), index=index, prefix=new_prefix())
    tasks.put_many(db, [Task(1, 1, 9, 1), Task(1, 2, 1, 9), Task(2, 2, 1, 1)])
    c = tasks.c
    terms = ((c.team == 1) & (c.owner > 0)) | ((c.team == 2) & (c.owner < 9))
    query = tasks.select(terms).order_by("id", "day", "owner").values("owner")
    assert all_pages(query.limit(1), db) == [9, 1, 1]


@pytest.mark.parametrize("teams", [(9, 10), (10, 9)])
def test_the_pages_of_a_union_follow_the_texts_of_text_keys(db, new_prefix, only_unions, teams):
    tasks = Table("task", Task, key=("team", "id"), index=["owner"], keys="text", prefix=new_prefix())
    tasks.put_many(db, [Task(id, team, team, 0) for team in teams for id in range(2)])
    query = tasks.select((tasks.c.team == teams[0]) | (tasks.c.owner == teams[1])).values("team")
    assert all_pages(query.limit(1), db) == [10, 10, 9, 9]


TIES = {
    "a later field of the key": (("id", "team"), ["team", "owner"], [], "tuple"),
    "the first field of the key": (("team", "id"), [("team", "day"), ("owner", "day")], ["day"], "tuple"),
    "from the end": (("team", "id"), [("team", "day"), ("owner", "day")], [Desc("day")], "tuple"),
    "text keys": (("id", "team"), ["team", "owner"], [], "text"),
}


@pytest.mark.parametrize(("key", "index", "order", "keys"), TIES.values(), ids=TIES)
def test_a_late_page_does_not_read_earlier_ties(db, new_prefix, only_unions, monkeypatch, key, index, order, keys):
    tasks = Table("task", Task, key=key, index=index, keys=keys, prefix=new_prefix())
    tasks.put_many(db, [Task(id, id % 2, id % 2, 0) for id in range(100, 260)])
    query = tasks.select((tasks.c.team == 0) | (tasks.c.owner == 1)).order_by(*order).limit(2)
    _, cursor = query.offset(150).page(db)

    counts = []
    monkeypatch.setattr(IndexScan, "_count", lambda _, pairs: counts.append(len(pairs)))
    assert len(query.page(db, cursor).rows) == 2
    assert sum(counts) < 30


@pytest.mark.parametrize("seed", range(6))
def test_a_row_of_a_unique_index_can_tie_with_the_rows_of_other_terms(db, new_prefix, only_unions, seed):
    rng = random.Random(seed)
    key = rng.choice([["id"], [Desc("id")], ["owner", "id"]])
    unique, index = [(field, rng.choice(["day", Desc("day")])) for field in ("team", "owner")]
    tasks = Table("task", Task, key=tuple(key), unique=[unique], index=[index], prefix=new_prefix())
    ids = rng.sample(range(20), 20)
    rows = tasks.put_many(db, [Task(id, at % 4, rng.randrange(2), at // 4) for at, id in enumerate(ids)])
    for team, order in itertools.product([1, 2], ["day", Desc("day")]):
        check_union(db, tasks, rows, key, [{"team": [team]}, {"owner": [1]}], [order])


@dataclasses.dataclass
class UndatedTask(Task):
    day: int | None


@pytest.mark.parametrize("seed", range(6))
def test_unique_entries_with_and_without_none_keep_an_order_that_reaches_the_key(db, new_prefix, only_unions, seed):
    rng = random.Random(seed)
    key = ["owner", rng.choice(["id", Desc("id")])]
    indexes = {"unique": [("team", "day")], "index": [("owner", "day")]}
    tasks = Table("task", UndatedTask, key=tuple(key), prefix=new_prefix(), **indexes)
    ids = rng.sample(range(20), 20)
    rows = tasks.put_many(db, [UndatedTask(id, at % 4, rng.randrange(3), at // 4 or None) for at, id in enumerate(ids)])
    for team, day, more in itertools.product([1, 2], ["day", Desc("day")], [[], key[:1], key]):
        check_union(db, tasks, rows, key, [{"team": [team]}, {"owner": [1]}], [day, *more])


@pytest.mark.parametrize("seed", range(12))
def test_a_cursor_with_a_part_of_the_key_keeps_the_ties_of_other_paths(db, new_prefix, seed):
    rng = random.Random(seed)
    team, day = (rng.choice([field, Desc(field)]) for field in ("team", "day"))
    indexes = {"unique": [(day, team)], "index": [rng.choice(["owner", ("owner", day)])]}
    tasks = Table("task", Task, key=(team, "id"), prefix=new_prefix(), **indexes, **rng.choice([{}, {"shards": 2}]))
    rows = tasks.put_many(db, [Task(id, id % 240, id % 240 // 3, id // 240) for id in range(720)])
    for order in "day", Desc("day"):
        query = tasks.select(tasks.c.day >= 0, owner=40).order_by(order).limit(2)
        assert all_pages(query, db) == in_order([row for row in rows if row.owner == 40], [order, team])


def test_a_union_that_needs_a_sort_says_so_although_each_term_could_run_alone(db):
    tasks = Table("task", Task, key="id", unique=["day"], index=["team"])
    tasks.put_many(db, [Task(1, 1, 0, 2), Task(2, 0, 0, 1), Task(3, 1, 0, 3)])
    c = tasks.c
    query = tasks.select((c.team == 1) | (c.day == 1), c.day.in_([1, 2])).order_by("id")
    with pytest.raises(RowError, match=r"in the order 'id'.*allow_sort"):
        query.all(db)
    assert query.allow_sort().values("id").all(db) == [1, 2]
