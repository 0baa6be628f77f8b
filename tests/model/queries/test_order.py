"""`order_by`: a query returns the same as filtering and sorting a list, or names the index that it needs."""

import dataclasses
import decimal
import functools
import itertools
import operator
import random
import re

import pytest

import pytikv
from pytikv.errors import WrongType
from pytikv.model import CursorError, Desc, Index, RowError, Table
from pytikv.model.queries.planning.planner import MAX_SHAPES
from tests.model.select.chains import all_pages
from tests.support.cases import seed_cases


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
    """Return a function that makes a condition from a column, and the same test of a value."""
    values, kind = VALUES[field], rng.random()
    if kind >= 0.85:
        make, test = some_condition(rng, field)
        return (lambda column: ~make(column)), (lambda value: not test(value))
    listed = rng.sample(values, rng.randint(1, len(values)) if kind >= 0.3 else 1)
    low, high = rng.choices([value for value in values if value is not None], k=2)
    if field == "tags" and kind < 0.7:
        return (lambda column: functools.reduce(operator.or_, map(column.contains, listed))), (
            lambda tags: any(tag in listed for tag in tags)
        )
    if field == "tags":
        return (lambda column: column.contains_range(low, high)), (lambda tags: any(low <= tag < high for tag in tags))
    if kind < 0.7:
        return (lambda column: column.in_(listed)), (lambda value: value in listed)
    if kind >= 0.8 and field == "shop":
        return (lambda column: column.startswith("a")), (lambda value: value is not None and value.startswith("a"))
    return (lambda column: (column >= low) & (column < high)), (lambda value: value is not None and low <= value < high)


def in_order(rows, order_by):
    """Sort rows. Equal ones keep their places."""
    for part in reversed(order_by):
        name = name_of(part)
        rows = sorted(
            rows,
            key=lambda row, name=name: (
                getattr(row, name) is not None,
                getattr(row, name) or type(getattr(row, name))(),
            ),
            reverse=isinstance(part, Desc),
        )
    return rows


def filled(db, prefix, rows, **declared):
    table = Table("order", type(rows[0]), prefix=prefix, **declared)
    with db.begin() as txn:
        table.put_many(txn, rows)
    return table


@pytest.mark.parametrize("seed", seed_cases(7, in_ci=3))
def test_ordered_queries_match_sorted_lists(db, new_prefix, seed):
    rng = random.Random(seed)
    declared, orders = some_declaration(rng), some_orders(rng)
    first = filled(db, new_prefix(), orders, **declared)
    for _ in range(10):
        conditions = {field: some_condition(rng, field) for field in rng.sample(sorted(VALUES), rng.randint(0, 2))}
        order_by = some_parts(rng, 2)
        query = query_of(first, conditions, order_by)
        try:
            query.explain()
        except RowError as error:
            # The advice of the error must be enough.
            if advised := re.search(r"declare (Index\((?:[^()]|\(.*?\))*\))", str(error)):
                more = [*declared["index"], eval(advised[1], {"Index": Index, "Desc": Desc})]
                query = query_of(filled(db, new_prefix(), orders, **declared | {"index": more}), conditions, order_by)
            if "by their keys" in str(error):
                query = query.allow_sort()
            elif not advised or "only a filter" in str(error):
                query = query.allow_scan()
        snapshot = db.snapshot()
        wanted = [one for one in orders if all(test(getattr(one, name)) for name, (_, test) in conditions.items())]
        key = declared["key"] if isinstance(declared["key"], tuple) else (declared["key"],)
        wanted = in_order(wanted, (*order_by, *key))
        assert query.all(snapshot) == wanted, query
        assert all_pages(query.limit(rng.randint(1, 7)), snapshot) == wanted, query
        assert query.first(snapshot) == (wanted[0] if wanted else None)
        assert query.only("id").all(snapshot) == [{"id": one.id} for one in wanted]


def query_of(table, conditions, order_by):
    return table.select(*(make(table.c[name]) for name, (make, _) in conditions.items())).order_by(*order_by)


ORDERS = [Order(at, "abc"[at % 3], at // 3, None if at % 4 else at, "new", []) for at in range(12)]


@pytest.mark.parametrize(
    ("query", "plan"),
    [
        (lambda t: t.select().order_by(Desc("id")), "1 range of the key, from the end"),
        (lambda t: t.select().order_by("id", "state"), "1 range of the key"),
        (lambda t: t.select().order_by("shop"), "1 range of index 'shop'; rows are read"),
        (lambda t: t.select(shop="a").order_by(Desc("id")), "1 range of index 'shop', from the end; rows are read"),
        (lambda t: t.select(shop="a").reverse(), "1 range of index 'shop', from the end; rows are read"),
        (
            lambda t: t.select(shop="a").order_by(Desc("shop"), "number"),
            "1 range of index 'shop_number'; rows are read",
        ),
        (
            lambda t: t.select(t.c.shop.in_(["a", "b"])).order_by("id"),
            "2 ranges of index 'shop', merged; rows are read",
        ),
        (
            lambda t: t.select(t.c.shop.in_(["a", "b"])).order_by("shop", "id"),
            "2 ranges of index 'shop'; rows are read",
        ),
        (lambda t: t.select(id=1).order_by("state"), "1 range of the key"),
        (lambda t: t.select(shop="a", number=1).order_by("day"), "1 range of index 'shop_number'; rows are read"),
        (
            lambda t: t.select(t.c.number != 1, shop="a"),
            "2 ranges of index 'shop_number'; rows are read",
        ),
        (lambda t: t.select(shop="a").order_by(), "1 range of index 'shop_number'; rows are read"),
    ],
)
def test_the_index_for_an_order(query, plan):
    assert query(Table("order", Order, key="id", index=["shop"], unique=[("shop", "number")])).explain() == plan


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (lambda t: t.select().order_by("day"), "finds rows in the order 'day': declare Index('day')"),
        (
            lambda t: t.select(shop="a").order_by(Desc("day")),
            "by shop in the order Desc('day'): declare Index('shop', 'day')",
        ),
        (
            lambda t: t.select().order_by("shop", Desc("number")),
            "declare Index('shop', Desc('number'), name='shop_number2')",
        ),
        (lambda t: t.select(t.c.shop.startswith("a")).order_by("id"), "is only a filter, so call allow_scan()"),
        (lambda t: t.select().using("shop_number").order_by("id"), "cannot give the order 'id' by index 'shop_number'"),
        (lambda t: t.select().order_by("tags"), "field 'tags' of table 'order' cannot be a part of an index"),
        (lambda t: t.select().order_by("colour"), "has no field 'colour'"),
        (lambda t: t.select().order_by("id", Desc("id")), "is in order_by twice"),
        (lambda t: t.select().order_by(5), "order_by must be a field, Desc(field) or several of these, not 5"),
        (
            lambda t: t.select(t.c.shop.contains("a")),
            "combined with reverse()): add another condition, or call allow_scan()",
        ),
        (lambda t: t.select(t.c.shop != 5), "cannot be 5"),
    ],
)
def test_errors_say_what_to_do(query, text):
    with pytest.raises((RowError, WrongType), match=re.escape(text)):
        query(Table("order", Order, key="id", index=[("shop", "number")])).explain()


def test_an_index_that_is_not_built_gives_way_only_to_one_with_the_same_order(db, new_prefix):
    prefix = new_prefix()
    filled(db, prefix, ORDERS, key="id", index=["shop"])
    table = Table("order", Order, key="id", index=["shop", ("shop", "state"), ("shop", "day")], prefix=prefix)
    assert table.select(shop="a", state="new").order_by(Desc("id")).first(db.snapshot()).id == 9
    with pytest.raises(pytikv.model.SchemaError, match="shop_day"):
        table.select(shop="a").order_by("day").first(db.snapshot())


def test_a_cursor_belongs_to_its_order(db, new_prefix):
    table, snapshot = filled(db, new_prefix(), ORDERS, key="id", index=["shop"]), db.snapshot()
    cursor = table.select(shop="a").reverse().limit(2).page(snapshot).cursor
    assert table.select(shop="a").order_by(Desc("id")).limit(1).page(snapshot, cursor).rows == [ORDERS[3]]
    for one, other in itertools.permutations(["id", Desc("id"), "shop"], 2):
        cursor = table.select(table.c.shop.in_(["a", "b"])).order_by(one).limit(2).page(snapshot).cursor
        with pytest.raises(CursorError, match="another query"):
            table.select(table.c.shop.in_(["a", "b"])).order_by(other).limit(2).page(snapshot, cursor)
    cursor = table.select(~table.c.day.in_({0, 4}), shop="a").limit(1).page(snapshot).cursor
    with pytest.raises(CursorError, match="another query"):
        table.select(table.c.day.in_({0, 4}), shop="a").limit(1).page(snapshot, cursor)


def test_count_and_delete_in_steps_ignore_the_order(db, new_prefix):
    table = filled(db, new_prefix(), ORDERS, key="id", index=["shop"])
    assert table.select(shop="a").order_by("day").count(db.snapshot()) == 4
    with pytest.raises(RowError, match="needs a condition"):
        table.select().order_by("id").delete_in_steps(db)
    assert table.select(table.c.day != None, shop="a").order_by("day").delete_in_steps(db).changed == 1  # noqa: E711


def test_a_field_called_order_by_stays_a_condition(db, new_prefix):
    view = dataclasses.make_dataclass("View", [("id", int), ("order_by", str | None)])
    rows = [view(1, "id"), view(2, None), view(3, "id"), view(4, "name")]
    table, snapshot = filled(db, new_prefix(), rows, key="id", index=["order_by"]), db.snapshot()
    for wanted, ids in [("id", [1, 3]), (None, [2]), ("name", [4])]:
        assert [row.id for row in table.select(order_by=wanted).iter(snapshot)] == ids
        assert [row.id for row in table.select(order_by=wanted).limit(9).page(snapshot).rows] == ids
        assert table.select(order_by=wanted).count(snapshot) == len(ids)
    assert table.select(order_by="id").order_by(Desc("id")).first(snapshot).id == 3
    assert table.select().order_by("order_by").first(snapshot).id == 2


def test_text_keys_give_only_the_orders_of_their_texts(db, new_prefix):
    user = dataclasses.make_dataclass("User", [("name", str), ("age", int), ("email", str | None)])
    rows = [user("b", 9, None), user("a", 10, "z"), user("c", 9, "y")]
    table = filled(db, new_prefix(), rows, key="name", index=["age"], unique=["email"], keys="text")
    backward = table.select(table.c.age.in_([9, 10])).order_by(Desc("name")).values("name")
    assert all_pages(backward.limit(1), db.snapshot()) == list("cba")
    assert [
        row.name for row in table.select(table.c.email.startswith("")).order_by("email").iter(db.snapshot())
    ] == list("ca")
    for order_by in ("age", "email"):  # 10 sorts before 9, and None has no entry
        with pytest.raises(RowError, match="has text keys, which cannot give the order"):
            table.select().order_by(order_by).explain()


def test_a_table_remembers_a_bounded_number_of_shapes():
    table = Table("order", Order, key="id")
    for fields in itertools.permutations(SORTABLE):
        for count in range(3):
            table.select(*(table.c[field].in_(VALUES[field][:count]) for field in fields)).allow_scan().explain()
    assert 0 < len(table.queries.planner._compiled) <= MAX_SHAPES


def test_with_text_keys_an_order_loses_no_row_that_has_none(db, new_prefix):
    visit = dataclasses.make_dataclass("Visit", [("id", str), ("city", str), ("note", str | None)])
    rows = [visit("a", "Rome", None), visit("b", "Rome", "x"), visit("c", "Oslo", "x")]
    table = filled(db, new_prefix(), rows, key="id", index=[Index("city", "note")], keys="text")
    for order in ("id", "city"):
        query = table.select(city="Rome").order_by(order).allow_scan()
        assert query.all(db.snapshot()) == rows[:2]
        assert query.count(db.snapshot()) == 2
    with pytest.raises(RowError, match=re.escape("declare Index('city')")):
        table.select(city="Rome").order_by("city").all(db.snapshot())
    assert table.select(city="Rome").order_by("id").allow_scan().delete_in_steps(db).changed == 2


@pytest.mark.parametrize("kind", [float, decimal.Decimal])
def test_nan_is_in_no_range(db, new_prefix, kind):
    reading = dataclasses.make_dataclass("Reading", [("id", int), ("value", kind)])
    rows = [reading(1, kind("NaN")), reading(2, kind(1))]
    table, snapshot = filled(db, new_prefix(), rows, key="id", codec="msgpack"), db.snapshot()
    value = table.c.value
    for wanted, ids in [(value >= kind(0), [2]), (~(value < kind(5)), [1]), (value.between(kind("NaN"), kind(5)), [])]:
        assert [row.id for row in table.select(wanted).allow_scan().iter(snapshot)] == ids
    indexed = filled(db, new_prefix(), rows[1:], key="id", index=["value"], codec="msgpack")
    assert indexed.select(indexed.c.value >= kind("NaN"), indexed.c.value < kind(5)).count(db.snapshot()) == 0
