"""`order_by` and `Not`: a query returns the same as filtering and sorting a list, or names the index that it needs."""

from __future__ import annotations

import dataclasses
import decimal
import itertools
import random
import re

import pytest

import pytikv
from pytikv.errors import WrongType
from pytikv.model import CursorError, Desc, Index, Not, Prefix, RowError, Table
from pytikv.model.queries.planning.planner import MAX_SHAPES


@dataclasses.dataclass
class Order:
    id: int
    shop: str | None
    number: int
    day: int | None
    state: str
    tags: list[str]


VALUES = {
    "id": range(-2, 30),
    "shop": [None, "", "a", "a\0", "ab", "b"],
    "number": range(254, 258),
    "day": [None, -1, 0, 300],
    "state": ["new", "paid"],
    "tags": ["x", "y", "z"],
}
SORTABLE = ["id", "shop", "number", "day", "state"]


def some_parts(rng, most, fields=SORTABLE):
    return tuple(Desc(one) if rng.random() < 0.3 else one for one in rng.sample(fields, rng.randint(1, most)))


def name_of(part):
    return part.value if isinstance(part, Desc) else part


def some_declaration(rng):
    indexes = [Index(*some_parts(rng, 3), name=f"i{at}") for at in range(rng.randint(0, 3))]
    indexes.append(Index("tags", *some_parts(rng, 1)[: rng.randint(0, 1)], each="tags", name="tags"))
    if rng.random() < 0.4:
        indexes.append(Index("shop", rng.choice(["number", Desc("number")]), unique=True, name="unique"))
    key = rng.choice(["id", "id", Desc("id"), ("state", "id"), ("number", Desc("id"))])
    return {"key": key, "index": indexes, "shards": rng.choice([0, 0, 3])}


def some_orders(rng):
    orders, taken = [], set()
    for key in rng.sample(VALUES["id"], 24):
        order = Order(key, *(rng.choice(VALUES[name]) for name in SORTABLE[1:]), rng.sample("xyz", rng.randint(0, 3)))
        if order.shop is None or (order.shop, order.number) not in taken:
            taken.add((order.shop, order.number))
            orders.append(order)
    return orders


def some_condition(rng, field):
    values, kind = VALUES[field], rng.random()
    if kind < 0.3:
        return rng.choice(values)
    if kind < 0.7:
        return rng.sample(values, rng.randint(1, len(values)))
    if kind < 0.8:
        return (rng.choice(values), rng.choice([None, *values]))
    if kind < 0.85 and field == "shop":
        return Prefix("a")
    return Not(some_condition(rng, field))


def meets(value, wanted):
    if isinstance(wanted, Not):
        return not meets(value, wanted.value)
    if isinstance(value, list):
        return any(meets(one, wanted) for one in value)
    if isinstance(wanted, Prefix):
        return value is not None and value.startswith(wanted.text)
    if isinstance(wanted, tuple):
        low, high = wanted
        if value is None:
            return wanted == (None, None)
        return (low is None or low <= value) and (high is None or value < high)
    return value in wanted if isinstance(wanted, list) else value == wanted


def in_order(rows, order_by, reverse):
    """Sort rows. Equal ones keep their places."""
    for part in reversed(order_by):
        name = name_of(part)
        rows = sorted(
            rows,
            key=lambda row, name=name: (
                getattr(row, name) is not None,
                getattr(row, name) or type(getattr(row, name))(),
            ),
            reverse=isinstance(part, Desc) != reverse,
        )
    return rows


def by_pages(table, txn, limit, **query):
    rows, cursor = [], None
    while True:
        page = table.page(txn, limit=limit, cursor=cursor, **query)
        rows += page.rows
        if (cursor := page.cursor) is None:
            return rows


def filled(db, prefix, rows, **declared):
    table = Table("order", type(rows[0]), prefix=prefix, **declared)
    with db.begin() as txn:
        table.put_many(txn, rows)
    return table


@pytest.mark.filterwarnings("ignore:.*a range and not two values")
@pytest.mark.long(after=2)
@pytest.mark.parametrize("seed", range(7))
def test_ordered_queries_match_sorted_lists(db, new_prefix, seed):
    rng = random.Random(seed)
    declared, orders = some_declaration(rng), some_orders(rng)
    first = filled(db, new_prefix(), orders, **declared)
    for _ in range(10):
        conditions = {field: some_condition(rng, field) for field in rng.sample(sorted(VALUES), rng.randint(0, 2))}
        order_by, reverse, table = some_parts(rng, 2), rng.random() < 0.3, first
        query = {**conditions, "order_by": order_by, "reverse": reverse}
        try:
            table.explain(**query)
        except RowError as error:
            # The advice of the error must be enough.
            if advised := re.search(r"declare (Index\((?:[^()]|\(.*?\))*\))", str(error)):
                more = [*declared["index"], eval(advised[1], {"Index": Index, "Desc": Desc})]
                table = filled(db, new_prefix(), orders, **declared | {"index": more})
            query["scan"] = not advised or "only a filter" in str(error)
        snapshot = db.snapshot()
        found = list(table.query(snapshot, **query))
        wanted = [one for one in orders if all(meets(getattr(one, name), conditions[name]) for name in conditions)]
        assert in_order(found, ["id"], False) == in_order(wanted, ["id"], False), query
        assert found == in_order(found, order_by, reverse), query
        assert by_pages(table, snapshot, rng.randint(1, 7), **query) == found, query
        assert table.first(snapshot, **query) == (found[0] if found else None)
        assert list(table.query(snapshot, fields=["id"], **query)) == [{"id": one.id} for one in found]


ORDERS = [Order(at, "abc"[at % 3], at // 3, None if at % 4 else at, "new", []) for at in range(12)]


@pytest.mark.parametrize(
    ("query", "plan"),
    [
        ({"order_by": Desc("id")}, "1 range of the key, from the end"),
        ({"order_by": ("id", "state")}, "1 range of the key"),
        ({"order_by": "shop"}, "1 range of index 'shop_number'; rows are read"),
        ({"shop": "a", "order_by": Desc("id")}, "1 range of index 'shop', from the end; rows are read"),
        ({"shop": "a", "order_by": Desc("id"), "reverse": True}, "1 range of index 'shop'; rows are read"),
        ({"shop": "a", "order_by": (Desc("shop"), "number")}, "1 range of index 'shop_number'; rows are read"),
        ({"shop": ["a", "b"], "order_by": "id"}, "2 ranges of index 'shop', merged; rows are read"),
        ({"shop": ["a", "b"], "order_by": ("shop", "id")}, "2 ranges of index 'shop'; rows are read"),
        ({"id": 1, "order_by": "state"}, "1 range of the key"),
        ({"shop": "a", "number": 1, "order_by": "day"}, "1 range of index 'shop_number'; rows are read"),
        ({"shop": "a", "number": Not(1)}, "1 range of index 'shop_number', filtered by number; rows are read"),
        ({"shop": "a", "order_by": None}, "1 range of index 'shop_number'; rows are read"),
    ],
)
def test_the_index_for_an_order(query, plan):
    assert Table("order", Order, key="id", index=["shop"], unique=[("shop", "number")]).explain(**query) == plan


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ({"order_by": "day"}, "finds rows in the order 'day': declare Index('day')"),
        ({"shop": "a", "order_by": Desc("day")}, "by shop in the order Desc('day'): declare Index('shop', 'day')"),
        ({"order_by": ("shop", Desc("number"))}, "declare Index('shop', Desc('number'), name='shop_number2')"),
        ({"shop": Prefix("a"), "order_by": "id"}, "is only a filter, so pass scan=True"),
        ({"index": "shop_number", "order_by": "id"}, "cannot give the order 'id' by index 'shop_number'"),
        ({"order_by": "tags"}, "field 'tags' of table 'order' cannot be a part of an index"),
        ({"order_by": "colour"}, "has no field 'colour'"),
        ({"order_by": ("id", Desc("id"))}, "is in order_by twice"),
        ({"order_by": 5}, "order_by must be a field, Desc(field) or several of these, not 5"),
        ({"shop": Not("a")}, "an index over elements): add another condition, or pass scan=True"),
        ({"shop": Not(5)}, "cannot be 5"),
        ({"shop": [Not("a")]}, "needs Not around the whole condition"),
    ],
)
def test_errors_say_what_to_do(query, text):
    with pytest.raises((RowError, WrongType), match=re.escape(text)):
        Table("order", Order, key="id", index=[("shop", "number")]).explain(**query)


def test_an_index_that_is_not_built_gives_way_only_to_one_with_the_same_order(db, new_prefix):
    prefix = new_prefix()
    filled(db, prefix, ORDERS, key="id", index=["shop"])
    table = Table("order", Order, key="id", index=["shop", ("shop", "state"), ("shop", "day")], prefix=prefix)
    assert table.first(db.snapshot(), shop="a", state="new", order_by=Desc("id")).id == 9
    with pytest.raises(pytikv.model.SchemaError, match="shop_day"):
        table.first(db.snapshot(), shop="a", order_by="day")


def test_a_cursor_belongs_to_its_order(db, new_prefix):
    table, snapshot = filled(db, new_prefix(), ORDERS, key="id", index=["shop"]), db.snapshot()
    cursor = table.page(snapshot, shop="a", reverse=True, limit=2).cursor
    assert table.page(snapshot, shop="a", order_by=Desc("id"), limit=1, cursor=cursor).rows == [ORDERS[3]]
    for one, other in itertools.permutations(["id", Desc("id"), "shop"], 2):
        cursor = table.page(snapshot, shop=["a", "b"], order_by=one, limit=2).cursor
        with pytest.raises(CursorError, match="another query"):
            table.page(snapshot, shop=["a", "b"], order_by=other, limit=2, cursor=cursor)
    cursor = table.page(snapshot, shop="a", day=Not({0, 4}), limit=1).cursor
    with pytest.raises(CursorError, match="another query"):
        table.page(snapshot, shop="a", day={0, 4}, limit=1, cursor=cursor)


def test_count_and_delete_where_ignore_the_order(db, new_prefix):
    table = filled(db, new_prefix(), ORDERS, key="id", index=["shop"])
    assert table.count(db.snapshot(), shop="a", order_by="day") == 4
    with pytest.raises(RowError, match="needs conditions"):
        table.delete_where(db, order_by="id")
    assert table.delete_where(db, shop="a", day=Not(None), order_by="day").rows == 1


@pytest.mark.filterwarnings("ignore::pytikv.model.QueryWarning")
def test_a_field_called_order_by_stays_a_condition(db, new_prefix):
    view = dataclasses.make_dataclass("View", [("id", int), ("order_by", str | None)])
    rows = [view(1, "id"), view(2, None), view(3, "id"), view(4, "name")]
    table, snapshot = filled(db, new_prefix(), rows, key="id", index=["order_by"]), db.snapshot()
    for wanted, ids in [("id", [1, 3]), (None, [2]), (("id", "name"), [1, 3]), (["name"], [4])]:
        assert [row.id for row in table.query(snapshot, order_by=wanted)] == ids
        assert [row.id for row in table.page(snapshot, order_by=wanted, limit=9).rows] == ids
        assert table.count(snapshot, order_by=wanted) == len(ids)
    assert table.first(snapshot, where={"order_by": "id"}, order_by=Desc("id")).id == 3
    assert table.first(snapshot, order_by=Desc("order_by"), reverse=True).id == 2


def test_text_keys_give_only_the_orders_of_their_texts(db, new_prefix):
    user = dataclasses.make_dataclass("User", [("name", str), ("age", int), ("email", str | None)])
    rows = [user("b", 9, None), user("a", 10, "z"), user("c", 9, "y")]
    table = filled(db, new_prefix(), rows, key="name", index=["age"], unique=["email"], keys="text")
    assert [row.name for row in by_pages(table, db.snapshot(), 1, age=[9, 10], order_by=Desc("name"))] == list("cba")
    assert [row.name for row in table.query(db.snapshot(), email=Prefix(""), order_by="email")] == list("ca")
    for order_by in ("age", "email"):  # 10 sorts before 9, and None has no entry
        with pytest.raises(RowError, match="has text keys, which cannot give the order"):
            table.explain(order_by=order_by)


def test_a_table_remembers_a_bounded_number_of_shapes():
    table = Table("order", Order, key="id")
    for fields in itertools.permutations(SORTABLE):
        for value in (None, [], (None, None)):
            table.explain(scan=True, **dict.fromkeys(fields, value))
    assert 0 < len(table.queries.planner._compiled) <= MAX_SHAPES


def test_with_text_keys_an_order_loses_no_row_that_has_none(db, new_prefix):
    visit = dataclasses.make_dataclass("Visit", [("id", str), ("city", str), ("note", str | None)])
    rows = [visit("a", "Rome", None), visit("b", "Rome", "x"), visit("c", "Oslo", "x")]
    table = filled(db, new_prefix(), rows, key="id", index=[Index("city", "note")], keys="text")
    for query in ({"order_by": "id"}, {"order_by": "city"}, {"order_by": "city", "note": (None, None)}):
        query |= {"city": "Rome", "scan": True}
        assert list(table.query(db.snapshot(), **query)) == rows[:2]
        assert table.count(db.snapshot(), **query) == 2
    with pytest.raises(RowError, match=re.escape("declare Index('city')")):
        table.count(db.snapshot(), city="Rome", order_by="city")
    assert table.delete_where(db, city="Rome", order_by="id", scan=True).rows == 2


@pytest.mark.parametrize("kind", [float, decimal.Decimal])
def test_nan_is_in_no_range(db, new_prefix, kind):
    reading = dataclasses.make_dataclass("Reading", [("id", int), ("value", kind)])
    rows = [reading(1, kind("NaN")), reading(2, kind(1))]
    table, snapshot = filled(db, new_prefix(), rows, key="id", codec="msgpack"), db.snapshot()
    for wanted, ids in [((kind(0), None), [2]), (Not((None, kind(5))), [1]), ((kind("NaN"), kind(5)), [])]:
        assert [row.id for row in table.query(snapshot, value=wanted, scan=True)] == ids
    indexed = filled(db, new_prefix(), rows[1:], key="id", index=["value"], codec="msgpack")
    assert indexed.count(db.snapshot(), value=(kind("NaN"), kind(5))) == 0
