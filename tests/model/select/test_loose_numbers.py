"""The pages of a query for `value=1` have each matching row once, whether the row stores 1, 1.0 or True."""

import dataclasses
import itertools
import random
from typing import Any

import pytest

from pytikv.model import Desc, Table
from pytikv.model.queries.running import ties
from tests.model.select.chains import all_pages
from tests.support.cases import each_pair


@dataclasses.dataclass
class Event:
    id: int
    day: int
    value: Any
    user: int
    serial: int


LAYOUTS = {
    "behind the order": {"key": "id", "index": [("day", "value"), "user"]},
    "in another path": {"key": "id", "index": [("day", "value"), ("user", "day")]},
    "in an arm": {"key": "id", "index": [("user", "day", "value"), ("serial", "day"), "day"]},
    "before the order": {"key": "id", "index": [("value", "day"), "user"]},
    "behind a fixed field": {"key": "id", "index": [("day", "user", Desc("value"))], "shards": 2},
    "within the order": {"key": "id", "index": [("day", "value", "serial"), "user"]},
    "in the key": {"key": ("value", "id"), "unique": [("day", "serial")], "index": ["user"]},
}


@each_pair(
    pytest.mark.parametrize("layout", LAYOUTS),
    pytest.mark.parametrize("ones", [[1], [1.0], [True], [1, 1.0, True]], ids=str),
    pytest.mark.parametrize("long_run", [3, 512]),
)
def test_pages_have_each_row_once_and_in_order(db, new_prefix, monkeypatch, layout, ones, long_run):
    monkeypatch.setattr(ties, "_LONG_RUN", long_run)
    rng = random.Random(0)
    events = Table("event", Event, prefix=new_prefix(), **LAYOUTS[layout])
    rows = [Event(at, at // 20, rng.choice([*ones, 2]), rng.randrange(2), at) for at in range(200)]
    events.put_many(db, rows)
    wanted = [row.id for row in rows if row.value == 1 and row.user == 1]
    c = events.c
    then = ["serial"] if layout in ("in the key", "within the order") else []
    orders = [["day", *then], [Desc("day"), *map(Desc, then or ["id"])]]
    if layout == "within the order":
        # Without Desc("id"), this index still sorts mixed classes wrongly; see docs/reference/queries.md.
        orders[1].append(Desc("id"))
    if not then:
        orders.append([Desc("day")])
    conditions = [c.user == 1]
    if layout != "behind a fixed field":
        conditions.append((c.user == 1) | (c.serial == wanted[9]))
    for order, of_user in itertools.product(orders, conditions):
        found = all_pages(events.select(c.day >= 0, of_user, value=1).order_by(*order).limit(3), db)
        expected = sorted(wanted, reverse=len(order) > 1 and order[0] != "day")
        expected.sort(key=lambda at: rows[at].day, reverse=order[0] != "day")
        assert [row.id for row in found] == expected


@pytest.mark.parametrize("order", ["day", Desc("day")], ids=str)
@pytest.mark.parametrize("per_day", [5, 3000])
def test_a_number_behind_the_order_leaves_the_cheap_paths(db, new_prefix, order, per_day):
    indexes = [("day", "value"), ("user", "day", "value"), ("serial", "day")]
    events = Table("event", Event, prefix=new_prefix(), key="id", index=indexes)
    events.put_many(db, [Event(at, at // per_day, 1, at % 2, at) for at in range(3000)])
    c = events.c
    ordered = events.select(c.day >= 0, value=1).order_by(order).limit(10)
    for condition in [c.id.in_([3, 2900]), c.user == 1, (c.user == 1) | (c.serial == 8)]:
        assert ordered.where(condition).explain(db).rows_read < 500


@pytest.mark.long
@pytest.mark.parametrize("one", [1, 1.0, True], ids=str)
def test_pages_of_a_unique_index_do_not_guess_the_class_in_the_key(db, new_prefix, one):
    events = Table("event", Event, prefix=new_prefix(), key=("value", "id"), unique=["serial"])
    rows = events.put_many(db, [Event(at, 0, 7 if at % 100 else one, 0, at) for at in range(2000)])
    query = events.select(events.c.serial >= 0, value=1).order_by("serial").limit(5)
    assert all_pages(query, db) == rows[::100]
