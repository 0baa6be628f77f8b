"""The pages of a query for `value=1` have each matching row once, whether the row stores 1, 1.0 or True."""

import dataclasses
import itertools
import random
from typing import Any

import pytest

from pytikv.model import Desc, Table
from tests.model.select.chains import all_pages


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
    "in the key": {"key": ("value", "id"), "unique": [("day", "serial")], "index": ["user"]},
}


@pytest.mark.long(after=1)
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("ones", [[1], [1.0], [True], [1, 1.0, True]], ids=str)
def test_pages_have_each_row_once(db, new_prefix, layout, ones):
    rng = random.Random(0)
    events = Table("event", Event, prefix=new_prefix(), **LAYOUTS[layout])
    rows = [Event(at, at // 20, rng.choice([*ones, 2]), rng.randrange(2), at) for at in range(200)]
    events.put_many(db, rows)
    wanted = [row.id for row in rows if row.value == 1 and row.user == 1]
    c = events.c
    then = ["serial"] if layout == "in the key" else []
    orders = [["day", *then], [Desc("day"), *map(Desc, then or ["id"])]]
    for order, of_user in itertools.product(orders, [c.user == 1, (c.user == 1) | (c.serial == wanted[9])]):
        found = all_pages(events.select(c.day >= 0, of_user, value=1).order_by(*order).limit(3), db)
        assert sorted(row.id for row in found) == wanted
        days = [row.day for row in found]
        assert days == sorted(days, reverse=order[0] != "day")


@pytest.mark.long
@pytest.mark.parametrize("one", [1, 1.0, True], ids=str)
def test_pages_of_a_unique_index_do_not_guess_the_class_in_the_key(db, new_prefix, one):
    events = Table("event", Event, prefix=new_prefix(), key=("value", "id"), unique=["serial"])
    rows = events.put_many(db, [Event(at, 0, 7 if at % 100 else one, 0, at) for at in range(2000)])
    query = events.select(events.c.serial >= 0, value=1).order_by("serial").limit(5)
    assert all_pages(query, db) == rows[::100]
