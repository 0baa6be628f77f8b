"""The data chooses the path of a query: what that costs, and what it must not change."""

import dataclasses
import datetime
import itertools
import logging
import random
import sqlite3
import uuid

import pytest

import pytikv
from pytikv.model import Count, Desc, Index, Max, RowError, SchemaError, Sum, Table
from tests.model.select.chains import all_pages
from tests.model.select.costs import Meter
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate, trips_of
from tests.support.table_parts import row_key_of


@dataclasses.dataclass
class Order:
    tenant: int
    id: int
    customer: int
    status: str
    at: int
    deleted: int | None = None
    note: str = ""


INDEXES = ["deleted", "customer", ("status", Desc("at"))]


def orders_table(prefix, index=INDEXES, **options):
    return Table("order", Order, key=("tenant", "id"), index=list(index), prefix=prefix, **options)


def some_orders(count, note=""):
    """Each customer has five orders, and all but one in a hundred are paid."""
    return [Order(1, id, id % (count // 5), "paid" if id % 100 else "open", id, note=note) for id in range(count)]


@pytest.fixture(scope="module")
def orders(db, new_prefix):
    table = orders_table(new_prefix())
    table.put_many(db, some_orders(1500))
    return table


# --- cost -------------------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Sale:
    id: int
    a: int
    b: int
    c: int
    at: int
    note: str
    until: datetime.datetime | None = None


SALE_INDEXES = [Index("a"), Index("b", "at"), Index("c", covering=["at"]), Index("at")]
FIRST_PAGE_BYTES = 6000
FUTURE = datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC)


def skewed_sales(rng, count):
    """A few values have most rows, and the rare values of `b` lie at one end of the order."""

    def skewed():
        return int(rng.paretovariate(0.6)) - 1

    note = "x" * 200
    return [Sale(id, skewed(), skewed() * (id < count // 2), skewed(), id // 3, note, FUTURE) for id in range(count)]


def drawn_query(rng, sales):
    """Return a query, and the same in SQL."""
    values = {name: rng.choice([0, 0, 1, 2, 9]) for name in rng.sample("abc", rng.choice([2, 2, 3]))}
    query = sales.select(**values).allow_sort()
    sql = "from sale where " + " and ".join(f"{name} = {value}" for name, value in values.items())
    if rng.random() < 0.5:
        limit = rng.choice([1, 20])
        return query.order_by(Desc("at")).limit(limit), f"{sql} order by at desc, id limit {limit}"
    return query, f"{sql} order by id"


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in (1, 3))])
def test_a_query_receives_at_most_2k_times_the_bytes_of_its_best_path(seed):
    rng, meter = random.Random(seed), Meter()
    options = [{}, {"shards": 2}, {"expires": "until"}, {"shards": 3, "expires": "until"}][seed]
    sales = Table("sale", Sale, key="id", index=rng.sample(SALE_INDEXES, 4), **options)
    rows = skewed_sales(rng, 1500)
    truth = sqlite3.connect(":memory:")
    truth.execute("create table sale (id, a, b, c, at)")
    truth.executemany("insert into sale values (?, ?, ?, ?, ?)", [dataclasses.astuple(row)[:5] for row in rows])

    async def work(db, rt):
        await sales.put_many(db, rows)
        await rt.sleep(5)
        for _ in range(12):
            query, sql = drawn_query(rng, sales)
            found, size = await meter.of(query.all(db))
            ids = [row.id for row in found]
            assert (ids if "limit" in sql else sorted(ids)) == [id for (id,) in truth.execute(f"select id {sql}")]
            totals = await query.aggregate(db, n=Count(), at=Sum("at"))
            assert (*totals.values(),) == truth.execute(f"select count(*), sum(at) from (select at {sql})").fetchone()

            tried = (await query.explain(db)).tried
            best = min([(await meter.of(query.using(name).all(db)))[1] for name in sales.schema.indexes])
            first_pages = len(tried) * FIRST_PAGE_BYTES * options.get("shards", 1) + 100 * 250
            assert size <= 2 * len(tried) * best + first_pages, sql

    try:
        simulate(work, interceptors=(meter,))
    finally:
        truth.close()


@pytest.mark.long
def test_a_narrow_path_takes_no_further_trip():
    orders, meter = orders_table(b"trips/"), Meter()
    c = orders.c
    queries = [
        orders.select(customer=7, status="paid").order_by(Desc("at")).limit(20),
        orders.select(c.at >= 0, customer=7, status="paid"),
        orders.select(customer=7, tenant=1),
        orders.select(customer=7, deleted=None),
        orders.select((c.customer == 7) | (c.status == "lost"), deleted=None),
    ]

    async def work(db, rt):
        await orders.put_many(db, some_orders(1000, "x" * 200))
        for query in queries:
            assert len(await query.all(db)) == 5
            # The timestamp, the first pages, and the rows.
            assert await trips_of(rt, meter.of(query.all(db))) == 3, query
            assert meter.size < 12_000, query
        assert await trips_of(rt, meter.of(orders.select(tenant=1, id=7, status="paid").all(db))) == 2
        assert meter.size < 400

    simulate(work, interceptors=(meter,))


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("index", list(itertools.permutations(INDEXES)))
def test_the_order_of_the_declarations_does_not_matter(db, orders, index):
    declared = orders_table(orders.schema.prefix, index)
    ran = declared.select(customer=7, deleted=None, status="paid", tenant=1).explain(db)
    assert (ran.index_name, ran.rows_returned) == ("customer", 5)
    assert set(ran.tried) == {None, "customer", "deleted", "status_at"}
    assert ran.rows_read < 250


def test_a_path_that_gives_the_order_stops_at_the_limit(db, orders):
    ran = orders.select(status="paid", deleted=None).order_by(Desc("at")).limit(3).explain(db)
    assert ran.index_name == "status_at"
    assert ran.endswith(
        "also tried: 1 range of index 'deleted', filtered by status, sorted in memory (read 303); "
        "rows read: 404, returned: 3"
    )


@pytest.mark.long
def test_the_end_of_an_index_gives_the_maximum_of_a_wide_condition(new_prefix):
    orders, meter = orders_table(new_prefix(), ["status", "at"]), Meter()

    async def work(db, rt):
        await orders.put_many(db, some_orders(1500))
        found, size = await meter.of(orders.select(status="paid").aggregate(db, last=Max("at")))
        assert found == {"last": 1499}
        assert size < 25_000

    simulate(work, interceptors=(meter,))


def test_a_long_list_does_not_open_its_ranges_if_another_path_fills_the_limit(db, orders):
    ran = orders.select(orders.c.customer.in_(range(0, 300, 2))).limit(5).explain(db)
    assert ran.index_name is None
    assert "150 ranges of index 'customer', merged (read 0)" in ran


def test_a_covering_index_replaces_an_equal_one(new_prefix):
    orders = orders_table(new_prefix(), ["customer", Index("customer", covering=["at"], name="covered")])
    assert orders.select(customer=7).explain().index_name == "customer"
    assert orders.select(customer=7).only("at").explain() == "1 range of index 'covered'; entries alone are read"


def test_a_computed_default_keeps_reads_from_the_index(db, new_prefix):
    @dataclasses.dataclass
    class Item:
        owner: int
        cents: int
        id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
        token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)

    items = Table("item", Item, key="id", index=[Index("owner", covering=["cents", "token"])], prefix=new_prefix())
    items.put(db, item := Item(1, 5))
    own = items.select(owner=1)
    assert "entries alone" in own.only("id", "cents").explain(db)
    assert own.only("id", "cents").all(db) == [{"id": item.id, "cents": 5}]
    # A row from before this field would get another token in each read.
    assert "rows are read" in own.only("token").explain(db)


# --- unions -----------------------------------------------------------------------------------------------------------


def test_a_union_gives_each_row_once(db, orders):
    c = orders.c
    query = orders.select((c.customer == 0) | (c.status == "open"))
    assert sorted(query.values("id").all(db)) == list(range(0, 1500, 100))
    assert query.explain() == (
        "the union of (1 range of index 'customer') and (1 range of index 'status_at', filtered by customer)"
    )
    assert query.explain(db).rows_read == 20


def test_a_term_may_have_a_union_of_its_own(db, orders):
    c = orders.c
    ran = orders.select(((c.note == "") & ((c.customer == 7) | (c.status == "open"))) | (c.deleted == 1)).explain(db)
    assert (ran.rows_read, ran.rows_returned) == (20, 20)


def test_a_union_keeps_an_order_that_all_arms_give(db, new_prefix):
    orders = orders_table(new_prefix(), [("customer", "at"), ("status", Desc("at"))])
    orders.put_many(db, rows := some_orders(500))
    query = orders.select((orders.c.customer == 7) | (orders.c.status == "open")).order_by(Desc("at")).limit(3)
    assert all_pages(query, db) == [row for row in rows[::-1] if row.customer == 7 or row.status == "open"]


def test_a_union_needs_permission_to_sort_and_an_index_for_each_term(db, orders):
    c = orders.c
    newest = orders.select((c.customer == 7) | (c.status == "open")).order_by(Desc("at")).values("id").limit(3)
    with pytest.raises(RowError, match=r"declare Index\('customer', 'at'\).*allow_sort"):
        newest.all(db)
    assert newest.allow_sort().all(db) == [1400, 1300, 1207]
    with pytest.raises(RowError, match="allow_scan"):
        orders.select((c.customer == 7) | (c.note == "x")).all(db)


def test_a_job_says_how_to_run_without_a_union(db, orders):
    with pytest.raises(RowError, match="call delete_in_steps once for each alternative"):
        orders.select((orders.c.customer == 7) | (orders.c.status == "open")).delete_in_steps(db)


def test_an_index_that_is_not_built_is_not_tried(db, new_prefix):
    prefix = new_prefix()
    orders_table(prefix, ["deleted"]).put_many(db, some_orders(10))
    later = orders_table(prefix)
    assert later.select(customer=1, deleted=None, tenant=1).explain(db).tried == (None, "deleted")
    with pytest.raises(SchemaError, match="customer"):
        later.select((later.c.customer == 1) | (later.c.deleted == 5)).all(db)


# --- what the winner must not change ----------------------------------------------------------------------------------


@pytest.mark.parametrize("keys", ["tuple", "text"])
@pytest.mark.parametrize(("before", "after"), [(303, 500), (500, 303)])
def test_a_cursor_outlasts_a_change_of_the_winner(db, new_prefix, keys, before, after):
    def open_until(end):
        orders.put_many(db, [Order(1, id, 0, "open" if 300 <= id < end else "paid", -id) for id in range(100, 500)])

    orders = orders_table(new_prefix(), [("tenant", "status", "at")], keys=keys)
    query = orders.select(tenant=1, status="open").limit(2).values("id")
    open_until(before)
    first = query.page(db)
    open_until(after)
    assert first.rows + query.limit(500).page(db, first.cursor).rows == list(range(300, after))


def test_a_serializable_transaction_depends_only_on_the_winner(db, new_prefix):
    orders = orders_table(new_prefix())
    orders.put_many(db, some_orders(300))

    def read_beside(rival):
        with db.begin(isolation="serializable") as txn:
            assert len(orders.select(customer=7, deleted=None, tenant=1).all(txn)) == 5
            txn.put(b"report", b"5")
            with as_rival():
                orders.put(db, rival)

    read_beside(Order(1, -1, 8, "open", 0))
    with pytest.raises(pytikv.ReadConflict):
        read_beside(Order(1, -2, 7, "open", 0))


def test_a_function_sees_each_row_once(db, orders):
    seen = []
    query = orders.select(lambda order: seen.append(order.id) or True, status="paid", deleted=None, tenant=1)
    assert query.count(db) == len(seen) == 1485


def test_an_unreadable_row_on_a_losing_path_does_no_harm(db, new_prefix):
    orders = orders_table(new_prefix())
    orders.put_many(db, some_orders(50))
    with db.begin() as txn:
        txn.put(row_key_of(orders, (1, 0)), b"damaged")
    assert len(orders.select(tenant=1, customer=7).all(db)) == 5
    with pytest.raises(RowError):
        orders.select(tenant=1, customer=0).all(db)


# --- the log ----------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
def test_a_wasteful_query_is_logged_once_with_the_index_to_declare(db, orders, caplog):
    orders = orders_table(orders.schema.prefix)
    with caplog.at_level(logging.WARNING, "pytikv"):
        assert orders.select(status="paid").count(db) == 1485
        assert orders.select(status="paid", customer=7).count(db) == 5
        assert len(list(orders.select(lambda order: order.id >= 1200, tenant=1).iter(db))) == 300
        assert len(orders.select(status="paid", deleted=None).all(db)) == 1485
        assert caplog.messages == []
        for note in ("secret", "other"):
            assert orders.select(status="paid", note=note).all(db) == []
    assert caplog.messages == [
        "a query by status and note of table 'order' has read 1485 rows to return 0: "
        "declare Index('status', 'note'). This is logged once"
    ]
