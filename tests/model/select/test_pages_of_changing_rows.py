"""A cursor keeps its place in the order, whatever happens to the other fields of its row."""

import dataclasses
import itertools
from typing import Any

import pytest

from pytikv.model import Desc, Index, Table
from tests.model.select.chains import all_pages, in_order


@dataclasses.dataclass
class Ticket:
    id: int
    state: str | None
    day: int
    weight: Any = 1


STATES = ["new", "open"]
WITH_NONE = [*STATES, None]
CASES = {
    "by a field": (Index("state", "day"), ["day"]),
    "by the key": (Index("state"), []),
    "from the end": (Index("state", "day"), [Desc("day"), Desc("id")]),
    "with ties": (Index("state", "day"), [Desc("day")]),
    "unique": (Index("state", "day", "id", unique=True), [Desc("day"), Desc("id")]),
    "unique, from the start": (Index("state", Desc("day"), Desc("id"), unique=True), [Desc("day"), Desc("id")]),
}


@pytest.mark.parametrize(("index", "order"), CASES.values(), ids=CASES)
@pytest.mark.parametrize(("before", "after"), list(itertools.permutations(WITH_NONE, 2)))
def test_a_row_that_moves_to_another_value_of_a_list_is_not_repeated(db, new_prefix, index, order, before, after):
    tickets = Table("ticket", Ticket, key="id", index=[index], prefix=new_prefix())
    rows = [Ticket(id, before, id // 2) for id in range(5)]
    tickets.put_many(db, rows)
    query = tickets.select(tickets.c.state.in_(WITH_NONE)).order_by(*order).values("id").limit(2)

    found, cursor = [], ""
    while cursor is not None:
        page, cursor = query.page(db, cursor)
        tickets.update_many(db, {id: {"state": after} for id in page})
        found += page
    assert found == [row.id for row in in_order(rows, order)]


def test_a_page_follows_a_row_whose_value_has_left_the_subquery(db, new_prefix):
    index = Index("state", "day", Desc("id"), unique=True)
    tickets = Table("ticket", Ticket, key="id", index=[index], prefix=new_prefix())
    wanted = Table("wanted", Ticket, key="id", prefix=new_prefix())
    wanted.put_many(db, [Ticket(id, state, 0) for id, state in enumerate(["done", *STATES])])
    tickets.put_many(db, [Ticket(id, state, id) for id, state in enumerate(["new", "done", "open", "new"])])
    states = wanted.select().allow_scan().values("state")
    query = tickets.select(tickets.c.state.in_(states)).order_by("day", Desc("id")).values("id").limit(2)
    first, cursor = query.page(db)
    wanted.delete(db, 0)
    assert first + query.page(db, cursor)[0] == [0, 1, 2, 3]


def test_rows_with_one_value_in_two_ranges_of_a_unique_index_are_both_returned(db, new_prefix):
    tickets = Table("ticket", Ticket, key=("state", "id"), unique=[("state", "day")], prefix=new_prefix())
    tickets.put_many(db, [Ticket(1, state, 7) for state in STATES])
    first = tickets.select(tickets.c.state.in_(STATES)).allow_sort().limit(1).order_by("day").page(db)
    second = tickets.select(tickets.c.state.in_(STATES)).allow_sort().limit(1).order_by("day").page(db, first.cursor)
    assert [row.state for row in first.rows + second.rows] == STATES


@pytest.mark.parametrize("order", ["weight", Desc("weight")])
@pytest.mark.filterwarnings("ignore:.* has no declared type")
def test_a_union_sorts_equal_numbers_by_their_classes_in_every_arm(db, new_prefix, order):
    tickets = Table("ticket", Ticket, key="id", index=[("state", "weight"), "weight"], prefix=new_prefix())
    weights = [1.0, 1, 1.0, 1, 2, 1.0]
    tickets.put_many(db, [Ticket(id, STATES[id > 3], 0, weight) for id, weight in enumerate(weights)])
    query = tickets.select((tickets.c.state == "open") | (tickets.c.weight == 1)).order_by(order).values("id")
    wanted = [1, 3, 4, 0, 2, 5] if order == "weight" else [0, 2, 5, 4, 1, 3]
    assert all_pages(query.limit(2), db.with_options(strict=False)) == wanted


@pytest.mark.parametrize("order", [["weight"], ["weight", Desc("day")]])
@pytest.mark.filterwarnings("ignore:.* has no declared type")
def test_pages_go_on_if_the_order_has_a_number_that_a_condition_fixes(db, new_prefix, order):
    tickets = Table("ticket", Ticket, key="id", index=[("weight", "state"), "day"], prefix=new_prefix())
    tickets.put_many(db, [Ticket(id, "new", -id) for id in range(5)])
    query = tickets.select(weight=1).order_by(*order).allow_sort().values("id")
    assert all_pages(query.limit(2), db.with_options(strict=False)) == [0, 1, 2, 3, 4]
