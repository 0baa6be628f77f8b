"""`Has`, and subqueries that are asked about some rows instead of being read whole."""

import dataclasses
import random
import sqlite3

import pytest

import pytikv
from pytikv.model import Count, Desc, Has, Ref, RowError, SchemaError, Table
from tests.model.select.chains import all_pages
from tests.model.select.costs import Meter
from tests.model.select.shop import Customer, Order, shop_tables
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate, trips_of


@pytest.mark.long(on_tikv=True)
@pytest.mark.usefixtures("short_races")
@pytest.mark.parametrize("by_shop", [False, True])
def test_has_agrees_with_exists_of_sqlite(db, new_prefix, by_shop):
    rng, (customers, orders) = random.Random(1), shop_tables(new_prefix(), by_shop=by_shop)
    people = [Customer(id % 2, id // 2 if by_shop else id, id % 3) for id in range(16)]
    owners = [rng.choice(people[:11]) for _ in range(30)]
    sales = [
        Order(owner.shop, id, rng.choice([owner.id] * 5 + [None]), rng.choice("abb"), id % 4)
        for id, owner in enumerate(owners)
    ]
    customers.put_many(db, people)
    orders.put_many(db, sales)
    truth = sqlite3.connect(":memory:")
    truth.execute("create table c (shop, id, city, sponsor)")
    truth.execute("create table o (shop, id, customer, status, total)")
    truth.executemany("insert into c values (?, ?, ?, ?)", map(dataclasses.astuple, people))
    truth.executemany("insert into o values (?, ?, ?, ?, ?)", map(dataclasses.astuple, sales))

    to_order = "exists (select 1 from o where o.shop = c.shop and o.customer = c.id and {})".format
    to_customer = "exists (select 1 from c where o.shop = c.shop and o.customer = c.id and {})".format
    paid, large = Has(orders.select(status="a")), Has(orders.select(orders.c.total > 2))
    local = Has(customers.select(city=1))
    cases = [
        (customers.select(paid), "c", to_order("status = 'a'")),
        (customers.select(paid, city=1), "c", to_order("status = 'a'") + " and city = 1"),
        (customers.select(~Has(orders), city=2), "c", f"not {to_order(1)} and city = 2"),
        (customers.select(large, city=0), "c", to_order("total > 2") + " and city = 0"),
        (customers.select(paid, ~large), "c", f"""{to_order("status = 'a'")} and not {to_order("total > 2")}"""),
        (customers.select(paid | (customers.c.city == 2)), "c", to_order("status = 'a'") + " or city = 2"),
        (orders.select(local, status="b"), "o", to_customer("city = 1") + " and status = 'b'"),
        (orders.select(~local, status="b"), "o", f"not {to_customer('city = 1')} and status = 'b'"),
        (orders.select(Has(customers.select(~large)), status="a"), "o", None),
    ]
    for query, name, sql in cases:
        sql = sql or f"status = 'a' and {to_customer('not ' + to_order('total > 2'))}"
        wanted = truth.execute(f"select * from {name} where {sql} order by shop, id").fetchall()
        assert sorted(map(dataclasses.astuple, query.all(db))) == wanted, query
        assert query.aggregate(db, n=Count()) == {"n": len(wanted)}
        pages = all_pages(query.order_by("shop", "id").limit(2).allow_sort(), db)
        assert list(map(dataclasses.astuple, pages)) == wanted, query
        with db.begin(pessimistic=True) as txn:
            assert query.update(txn, **{"sponsor" if name == "c" else "total": 0}) == len(wanted)
            txn.rollback()
    truth.close()


@pytest.mark.long
def test_one_row_does_not_read_the_whole_subquery_and_few_values_not_the_whole_table():
    (customers, orders), meter = shop_tables(b"cost/"), Meter()
    paid, lost = Has(orders.select(status="paid")), Has(orders.select(status="lost"))
    listed = customers.c.id.in_(orders.select(status="paid").values("customer"))

    async def work(db, rt):
        await customers.put_many(db, [Customer(0, id, 1) for id in range(400)])
        await orders.put_many(db, [Order(0, id, id % 400, "lost" if id == 9 else "paid") for id in range(1200)])
        for query in (customers.select(paid, id=7), customers.select(listed, id=7), customers.select(lost, city=1)):
            assert await query.count(db) == 1
            assert await trips_of(rt, meter.of(query.all(db))) <= 4, query
            assert meter.size < 12_000, query
        _, size = await meter.of(customers.select(paid, id=7).update(db, city=2))
        assert size < 12_000

    simulate(work, interceptors=(meter,))


def test_a_feed_merges_the_values_of_a_subquery_with_a_further_one(db, new_prefix):
    prefix = new_prefix()
    follows = Table("customer", Customer, key=("shop", "id"), prefix=prefix)
    posts = Table("order", Order, key="id", index=[("customer", Desc("total"))], prefix=prefix)
    follows.put_many(db, [Customer(1, 1, 0), Customer(1, 2, 0), Customer(1, 3, 0)])
    posts.put_many(db, [Order(0, id, id % 5, "", id) for id in range(1000)])
    author = posts.c.customer
    feed = posts.select(author.in_(follows.select(shop=1).values("id")) | author.in_([0, 1])).order_by(Desc("total"))
    assert feed.limit(5).values("id").all(db) == [998, 997, 996, 995, 993]
    assert feed.limit(5).explain(db).rows_read < 100


def test_a_serializable_transaction_depends_only_on_the_rows_that_were_asked_about(db, new_prefix):
    customers, orders = shop_tables(new_prefix())
    customers.put_many(db, [Customer(0, id, 1) for id in range(3)])
    orders.put_many(db, [Order(0, id, 0, "paid") for id in range(300)])

    def read_beside(rival):
        with db.begin(isolation="serializable") as txn:
            assert not customers.select(Has(orders.select(status="paid")), id=1).exists(txn)
            txn.put(b"report", b"none")
            with as_rival():
                orders.put(db, rival)

    read_beside(Order(0, -1, 2, "paid"))
    with pytest.raises(pytikv.ReadConflict):
        read_beside(Order(0, -2, 1, "paid"))


def test_a_reference_to_the_own_table_needs_a_direction(db, new_prefix):
    refs = {"sponsor": Ref("customer")}
    people = Table("customer", Customer, key="id", index=["sponsor", "city"], refs=refs, prefix=new_prefix())
    people.put_many(db, [Customer(0, 1, 0), Customer(0, 2, 0, sponsor=1)])
    with pytest.raises(SchemaError, match="via='sponsor', is_parent=True or via='sponsor', is_parent=False"):
        people.select(Has(people))
    assert people.select(Has(people, is_parent=True), city=0).values("id").all(db) == [2]
    assert people.select(Has(people, is_parent=False), city=0).values("id").all(db) == [1]


def test_what_has_refuses(db, new_prefix):
    customers, orders = shop_tables(new_prefix())
    with pytest.raises(SchemaError, match="no reference between them"):
        customers.select(Has(customers))
    with pytest.raises(SchemaError, match="no such reference: pass via='customer'"):
        customers.select(Has(orders, via="total"))
    with pytest.raises(pytikv.InvalidArgument, match="cannot have a limit"):
        Has(orders.select().limit(1))
    with pytest.raises(pytikv.WrongType, match="takes a table or a query"):
        Has("order")
    with pytest.raises(pytikv.WrongType, match="only in select"):
        Has(orders).subjects()
    with pytest.raises(RowError, match="allow_scan"):
        customers.select(Has(orders.select(total=5))).all(db)


def test_the_number_of_values_never_makes_a_query_fail(db, new_prefix, monkeypatch):
    monkeypatch.setattr("pytikv.model.queries.planning.key_ranges.MAX_RANGES", 2)
    monkeypatch.setattr("pytikv.model.queries.planning.key_ranges.MAX_COMBINATIONS", 2)
    customers, orders = shop_tables(new_prefix())
    customers.put_many(db, [Customer(0, id, 1) for id in range(10)])
    orders.put_many(db, [Order(0, id, 2 * id, "paid") for id in range(5)])
    assert customers.select(~Has(orders)).order_by("id").values("id").all(db) == [1, 3, 5, 7, 9]


@pytest.mark.long
def test_a_limit_is_filled_without_reading_the_whole_subquery():
    (customers, orders), meter = shop_tables(b"limit/"), Meter()
    paying = customers.select(Has(orders.select(status="paid")))

    async def work(db, rt):
        await customers.put_many(db, [Customer(0, id, 1) for id in range(100)])
        await orders.put_many(db, [Order(0, id, id % 100, "paid") for id in range(1000)])
        for call in (paying.exists(db), paying.limit(5).page(db)):
            found, size = await meter.of(call)
            assert found
            assert size < 20_000, "the whole subquery has 45 kB"

    simulate(work, interceptors=(meter,))


def test_rows_that_are_found_by_key_advise_no_index_on_the_key(new_prefix):
    customers, orders = shop_tables(new_prefix())
    with pytest.raises(RowError, match=r"by their keys, which do not give the order 'city'.*allow_sort.*allow_scan"):
        customers.select(Has(orders)).order_by("city").explain()


@pytest.mark.parametrize("method", ["order_by", "only", "values"])
def test_a_column_of_another_table_is_not_taken_for_the_field_of_that_name(new_prefix, method):
    customers, orders = shop_tables(new_prefix())
    with pytest.raises(RowError, match=f"cannot use {method} with field 'id' of table 'customer'"):
        getattr(orders.select(), method)(customers.c.id)
    archive = Table("archive", Order, key="id")
    assert repr(getattr(archive.select(), method)(orders.c.id)) == f"archive.select().{method}('id')"


def test_has_follows_a_reference_to_another_release_of_the_parent():
    old = Table("shelf", dataclasses.make_dataclass("Shelf", [("id", int)]), key="id")
    new = Table("shelf", dataclasses.make_dataclass("Shelf", [("number", int)]), key="number")
    book = dataclasses.make_dataclass("Book", [("id", int), ("shelf", int)])
    books = Table("book", book, key="id", index=["shelf"], refs={"shelf": Ref(new)})
    assert repr(old.select(Has(books))).startswith("shelf.select(c.id.in_(")
    assert repr(books.select(Has(old))).endswith(".values('id')))")
