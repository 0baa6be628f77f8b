"""A path that was only tried changes no answer, no error and no conflict."""

import dataclasses
import itertools
import random
from typing import Any

import pytest

from pytikv import ReadConflict
from pytikv.client.txn.serializable import read_log
from pytikv.model import Desc, Has, Index, Max, Min, Ref, RowError, SchemaError, Table
from pytikv.model.queries.running import plan_race
from tests.model.select.chains import all_pages
from tests.support.table_parts import layout_of, row_key_of


@dataclasses.dataclass
class Customer:
    id: int
    city: int = 0


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    status: str
    paid_on: int | None = None

    @property
    def delay(self) -> int:
        return self.paid_on - 1


def orders_table(prefix, index=("customer", "status"), key="id", **options):
    return Table("order", Order, key=key, index=list(index), prefix=prefix, **options)


@pytest.fixture
def orders(new_prefix):
    return orders_table(new_prefix())


# --- conflicts --------------------------------------------------------------------------------------------------------


def test_a_range_that_a_losing_path_has_read_first_is_still_checked(db, orders, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 0)
    orders.put_many(db, [Order(2 * number, number, "paid") for number in range(20)])
    txn = db.begin(isolation="serializable")
    assert orders.select(customer=7, status="paid").count(txn) == 1
    assert len(orders.select(status="paid").all(txn)) == 20
    assert orders.select(customer=8).count(txn) == 1
    orders.insert(db, Order(5, 99, "paid"))
    txn.put(b"report", b"20")
    with pytest.raises(ReadConflict):
        txn.commit()


@pytest.mark.parametrize("ending", ["exists", "all", "count"])
@pytest.mark.parametrize(
    ("key", "index"), [("id", ["customer", "status"]), ("id", ["status", "customer"]), (("customer", "id"), ["status"])]
)
def test_checkouts_depend_on_their_own_customers_and_not_on_a_short_busy_index(db, new_prefix, key, index, ending):
    orders = orders_table(new_prefix(), index, key)
    orders.put_many(db, [Order(id, id % 3, "done") for id in range(120)])
    checkouts = [db.begin(isolation="serializable") for _ in range(4)]
    for id, txn in enumerate(checkouts, 300):
        assert not getattr(orders.select(customer=id % 3, status="pending"), ending)(txn)
        orders.insert(txn, Order(id, id % 3, "pending"))
    *unrelated, second_of_a_customer = checkouts
    for txn in unrelated:
        txn.commit()
    with pytest.raises(ReadConflict):
        second_of_a_customer.commit()


@pytest.mark.parametrize("form", ["many rows", "many ranges", "subquery", "window"])
def test_checkouts_of_large_customers_do_not_depend_on_a_short_busy_index(db, orders, form):
    customers = Table("customer", Customer, key="id", index=["city"], prefix=orders.schema.prefix)
    customers.put_many(db, [Customer(id, id) for id in range(3)])
    orders.put_many(db, [Order(id, id % 3, "done") for id in range(330 if form == "many rows" else 30)])
    checkouts = [db.begin(isolation="serializable") for _ in range(3)]
    for id, txn in enumerate(checkouts):
        own = {"many rows": [id], "many ranges": range(id, 120, 3), "subquery": customers.select(city=id).values("id")}
        condition = orders.c.customer.between(id, id) if form == "window" else orders.c.customer.in_(own[form])
        assert orders.select(condition, status="pending").count(txn) == 0
        orders.insert(txn, Order(1000 + id, id, "pending"))
    for txn in checkouts:
        txn.commit()
    assert orders.select(status="pending").count(db) == 3


def test_neither_a_range_nor_plain_reads_take_the_head_start_from_a_transaction(db, orders):
    orders.put_many(db, [Order(id, id % 2, "done") for id in range(220)])
    unfinished = orders.select(orders.c.status > "done")
    assert [unfinished.where(customer=at % 2).count(db) for at in range(10)] == [0] * 10
    txn = db.begin(isolation="serializable")
    assert unfinished.where(customer=1).count(txn) == 0
    orders.insert(db, Order(300, 0, "pending"))
    orders.insert(txn, Order(301, 1, "pending"))
    txn.commit()
    assert unfinished.count(db) == 2


def test_a_row_that_the_winner_has_filtered_out_is_checked(db, orders):
    orders.put_many(db, [Order(id, id % 3, "done") for id in range(9)])
    txn = db.begin(isolation="serializable")
    assert not orders.select(customer=1, status="pending").exists(txn)
    orders.update(db, 7, status="pending")
    txn.put(b"report", b"none")
    with pytest.raises(ReadConflict):
        txn.commit()


def test_a_has_about_one_row_does_not_depend_on_a_short_busy_subquery(db, new_prefix):
    customers = Table("customer", Customer, key="id", prefix=new_prefix())
    orders = orders_table(customers.schema.prefix, refs={"customer": Ref(customers)})
    customers.put_many(db, [Customer(0), Customer(1)])
    orders.put_many(db, [Order(id, id % 2, "done") for id in range(40)])
    txn = db.begin(isolation="serializable")
    assert not customers.select(Has(orders.select(status="pending")), id=1).exists(txn)
    orders.insert(db, Order(99, 0, "pending"))
    orders.insert(txn, Order(98, 1, "pending"))
    txn.commit()
    assert orders.select(status="pending").count(db) == 2


# --- errors -----------------------------------------------------------------------------------------------------------


def outcome(call, db):
    try:
        return call(db)
    except RowError, TypeError:
        return "raises"


@pytest.mark.usefixtures("short_races")
@pytest.mark.parametrize("seed", range(5))
def test_a_property_raises_exactly_if_the_result_depends_on_its_row(db, orders, seed):
    luck, c = random.Random(seed), orders.c
    rows = [
        Order(id, luck.choice([0, 0, 0, 1, 2]), luck.choice("aab"), luck.choice([None, 1, 5, 5])) for id in range(24)
    ]
    orders.put_many(db, rows)
    for customer, status in itertools.product(range(3), "ab"):
        left = [row for row in rows if (row.customer, row.status) == (customer, status) and row.paid_on != 1]
        matches = [row for row in left if row.paid_on]
        # With a list, the index on the customer must sort its rows, or merge them.
        others = [
            c.customer.in_([customer, 9]) if seed % 2 else c.customer.between(customer, customer),
            c.status == status,
        ]
        query = orders.select(*luck.sample([c.delay > 0, *others], 3)).allow_sort()
        by_function = orders.select(*others, lambda order: order.delay > 0).allow_sort()
        for way in (query, query.using("customer"), query.using("status")):
            assert outcome(way.count, db) == (len(left) if left == matches else "raises")
            assert outcome(way.exists, db) == (bool(matches) if matches or not left else "raises")
        for way in (query, query.using("customer"), query.using("status"), by_function):
            assert outcome(way.order_by("id").limit(2).all, db) == (left[:2] if left[:2] == matches[:2] else "raises")


def test_the_function_of_a_subquery_raises_only_for_a_row_that_is_needed(db, orders):
    customers = Table("customer", Customer, key="id", prefix=orders.schema.prefix)
    customers.put_many(db, [Customer(1), Customer(2)])
    orders.put_many(db, [Order(1, 1, "paid", 5), Order(2, 2, "paid")])
    late = customers.c.id.in_(orders.select(lambda order: order.delay > 0, status="paid").values("customer"))
    assert customers.select(late, id=1).exists(db)
    with pytest.raises(TypeError, match="NoneType"):
        customers.select(late, id=2).exists(db)


def test_a_union_guards_a_property_wherever_it_stands(db, orders):
    orders.put_many(db, [Order(0, 1, "open"), Order(1, 1, "paid", 5), Order(2, 2, "sent", 5), Order(3, 2, "open")])
    c = orders.c
    guard = ((c.paid_on != None) & (c.customer == 1)) | (c.status == "sent")  # noqa: E711 (it builds a condition)
    assert orders.select(guard, c.delay > 0).count(db) == orders.select(c.delay > 0, guard).count(db) == 2
    assert orders.select(c.delay > 0, guard, c.id.in_(range(4))).update(db, paid_on=6) == 2


@pytest.mark.parametrize("index", [["customer", "status"], ["status", "customer"]])
def test_another_path_takes_over_if_the_winner_meets_a_damaged_row(db, new_prefix, index, monkeypatch):
    orders = orders_table(new_prefix(), index)
    orders.put_many(db, [Order(id, id % 50, "open" if id == 57 else "paid") for id in range(150)])
    db.run(lambda txn: txn.put(row_key_of(orders, 57), b"damaged"))
    query = orders.select(customer=7, status="paid").values("id")
    assert sorted(query.all(db)) == query.limit(2).all(db) == [7, 107]
    assert outcome(orders.select(customer=7, status="open").all, db) == "raises"
    monkeypatch.setattr(plan_race, "TUNING", plan_race.RaceTuning(fallback_bytes=100))
    assert outcome(query.all, db) == "raises"


def test_a_damaged_row_in_a_page_does_not_start_a_scan_of_the_table(db, orders, monkeypatch):
    monkeypatch.setattr(plan_race, "TUNING", plan_race.RaceTuning(fallback_bytes=100))
    orders.put_many(db, [Order(id, id // 600, "paid") for id in range(720)])
    layout, seen = layout_of(orders), []
    db.run(lambda txn: txn.put(layout.row_key(layout.encoded(600)), b"damaged"))
    monkeypatch.setattr(
        Order, "__getattribute__", lambda row, name: seen.append(name) or object.__getattribute__(row, name)
    )
    assert outcome(orders.select(customer=1, status="paid").limit(20).page, db) == "raises"
    assert 0 < seen.count("customer") < 300


@pytest.mark.parametrize("built", ["customer", "status"])
def test_an_index_that_is_not_built_changes_no_subquery(db, new_prefix, built):
    prefix = new_prefix()
    customers = Table("customer", Customer, key="id", index=["city"], prefix=prefix)
    refs = {"customer": Ref(customers)} if built == "customer" else {}
    before = orders_table(prefix, [built], refs=refs)
    customers.put_many(db, [Customer(id) for id in range(6)])
    before.put_many(db, [Order(id, id % 4, "paid") for id in range(150)])
    after = orders_table(prefix, refs=refs)

    def paying(orders):
        paid = orders.select(status="paid")
        return customers.select(Has(paid) if refs else customers.c.id.in_(paid.values("customer")), city=0).values("id")

    assert all_pages(paying(after).limit(3), db) == [0, 1, 2, 3]
    assert paying(after).limit(3).page(db, paying(before).limit(3).page(db).cursor).rows == [3]
    assert customers.select(customers.c.id.in_(paying(after)), id=2).count(db) == 1
    assert paying(after).update(db, city=0) == 4
    with pytest.raises(SchemaError):
        after.select(**({"status": "paid"} if refs else {"customer": 1})).count(db)


@pytest.mark.parametrize("index", [["customer", "status"], ["status", "customer"]])
def test_another_path_takes_over_whatever_the_class_raises(db, index):
    known = {"paid": 1, "lost": 0}
    fields = [("id", int), ("customer", int), ("status", str)]
    cls = dataclasses.make_dataclass("Order", fields, namespace={"__post_init__": lambda row: known[row.status]})
    orders = Table("order", cls, key="id", index=index)
    orders.put_many(db, [cls(1, 7, "lost"), cls(2, 7, "paid"), cls(3, 8, "paid")])
    del known["lost"]
    assert orders.select(customer=7, status="paid").all(db) == [cls(2, 7, "paid")]
    with pytest.raises(KeyError, match="lost"):
        orders.select(customer=7, status="lost").all(db)


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_write_with_a_limit_needs_no_unbuilt_index_for_its_order(db, new_prefix, pessimistic):
    prefix, built = new_prefix(), ("status", "customer")
    orders_table(prefix, [built]).put_many(db, [Order(id, 9 - id, "paid") for id in range(5)])
    paid = orders_table(prefix, [built, "status"]).select(status="paid")
    with pytest.raises(SchemaError):
        paid.order_by("id").limit(3).delete(db)
    assert [db.run(paid.limit(3).delete, pessimistic=pessimistic) for _ in range(3)] == [3, 2, 0]


def test_a_subquery_over_an_unbuilt_index_is_asked_while_the_others_are_read(db, new_prefix):
    customers = Table("customer", Customer, key="id", prefix=new_prefix())
    prefix, refs = customers.schema.prefix, {"customer": Ref(customers)}
    customers.put_many(db, [Customer(id) for id in range(4)])
    orders_table(prefix, ["customer"], refs=refs).put_many(db, [Order(id, id, "ab"[id % 2]) for id in range(4)])
    orders = orders_table(prefix, refs=refs)
    either, by_status = Has(orders.select(id=1)) | Has(orders.select(id=2)), Has(orders.select(status="a"))
    assert customers.select(either, by_status).all(db) == [Customer(2)]
    assert customers.select(either, by_status).limit(1).page(db).rows == [Customer(2)]
    assert customers.select(either, ~by_status).update(db, city=1) == 1
    with pytest.raises(SchemaError):
        customers.select(by_status, by_status | Has(orders.select(id=1))).all(db)


# --- answers ----------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("short_races")
@pytest.mark.parametrize("seed", range(6))
def test_an_extreme_does_not_depend_on_how_each_path_orders_its_ties(db, new_prefix, seed):
    luck = random.Random(seed)
    orders = orders_table(new_prefix(), [("customer", "paid_on"), ("status", "paid_on", "customer"), Desc("paid_on")])
    rows = [Order(id, luck.randrange(2), luck.choice("ab"), luck.randrange(3)) for id in range(30)]
    orders.put_many(db, rows)
    c = orders.c
    cases = [
        ((c.customer == 0) | (c.status == "a"), [row for row in rows if row.customer == 0 or row.status == "a"]),
        ((c.customer == 0) & (c.status == "a"), [row for row in rows if row.customer == 0 and row.status == "a"]),
    ]
    for condition, matches in cases * 4:
        few = luck.sample(matches, 2)
        low, high = sorted(row.paid_on for row in few)
        query = orders.select(condition, few.__contains__)
        assert query.aggregate(db, low=Min("paid_on"), high=Max("paid_on")) == {"low": low, "high": high}


def test_an_unbuilt_index_that_would_order_a_union_does_not_stop_max(db):
    cls = dataclasses.make_dataclass("Parcel", [("id", int), ("a", int), ("b", int), ("size", int)])
    Table("parcel", cls, key="id", index=[("a", "size")]).put_many(db, [cls(at, at % 2, at % 3, at) for at in range(6)])
    parcels = Table("parcel", cls, key="id", index=[("a", "size"), ("b", "size")])
    query = parcels.select((parcels.c.a == 0) | (parcels.c.b == 0)).allow_scan()
    assert query.aggregate(db, top=Max("size")) == {"top": 4}


@pytest.mark.parametrize("part", ["weight", Desc("weight")])
@pytest.mark.parametrize("order", ["id", Desc("id")])
def test_pages_repeat_no_row_whose_number_may_have_several_classes(db, new_prefix, part, order):
    Parcel = dataclasses.make_dataclass("Parcel", [("id", int), ("weight", Any), ("zone", int)])
    parcels = Table("parcel", Parcel, key="id", index=[Index(part), "zone"], prefix=new_prefix())
    weights = [1, 1.0, True, 1, 1.0, True, *[7.5] * 150]
    random.Random(1).shuffle(weights)
    parcels.put_many(db, [Parcel(id, weight, 3) for id, weight in enumerate(weights)])
    found = all_pages(parcels.select(weight=1, zone=3).order_by(order).allow_sort().limit(2), db)
    wanted = [id for id, weight in enumerate(weights) if weight == 1]
    assert [parcel.id for parcel in found] == sorted(wanted, reverse=order != "id")
