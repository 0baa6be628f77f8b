"""The requests, bytes and virtual time of plan races, beside those of the best single path."""

import dataclasses
from typing import NamedTuple

import pytest

import pytikv
from pytikv.model import Has, Index, Ref, Table
from pytikv.model.queries.planning.key_ranges import PlanBuilder
from tests.model.select.chains import all_pages
from tests.support.round_trips import simulate


@dataclasses.dataclass
class Customer:
    id: int
    active: bool = True


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    status: str = "paid"
    tags: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Line:
    order: int
    number: int
    state: str = "sent"


@dataclasses.dataclass
class Refund:
    id: int
    order: int
    line: int


class Cost(NamedTuple):
    rows: int
    requests: int
    size: int


class Traffic:
    """An interceptor that measures reads."""

    def __init__(self):
        self.sizes = []

    async def __call__(self, rpc, proceed):
        response = await proceed(rpc)
        if rpc.name in ("KvScan", "KvBatchGet", "KvGet"):
            self.sizes.append(len(rpc.request) + len(response))
        return response

    async def of(self, query, db):
        self.sizes = []
        rows = await query.all(db)
        return Cost(len(rows), len(self.sizes), sum(self.sizes))


def shop(prefix, index=("customer", "status")):
    customers = Table("customer", Customer, key="id", index=["active"], prefix=prefix)
    index = [*index, Index("tags", each="tags")]
    orders = Table("order", Order, key="id", index=index, refs={"customer": Ref(customers)}, prefix=prefix)
    lines = Table("line", Line, key=("order", "number"), index=["state"], refs={"order": Ref(orders)}, prefix=prefix)
    return customers, orders, lines


@pytest.mark.long
def test_no_path_sends_a_request_for_each_row_if_another_needs_few():
    (customers, orders, _), traffic = shop(b"requests/"), Traffic()
    odd = customers.select(~customers.c.id.in_(range(0, 600, 2)), active=True)

    async def work(db, rt):
        await customers.put_many(db, [Customer(id) for id in range(600)])
        await orders.put_many(db, [Order(id, id % 590) for id in range(1200)])
        await rt.sleep(5)
        plain = [await traffic.of(table.select(), db) for table in (customers, orders)]
        for query, rows in (
            (customers.select(~Has(orders)).allow_scan(), 10),
            (customers.select(Has(orders), active=True), 590),
        ):
            cost = await traffic.of(query, db)
            assert cost.rows == rows
            assert cost.requests <= 30
            assert cost.size <= 3 * sum(one.size for one in plain)
        best, tried = await traffic.of(odd.using("active"), db), await traffic.of(odd, db)
        assert tried.rows == best.rows == 300
        assert tried.requests <= 2 * best.requests + 2
        assert tried.size <= 1.1 * best.size

    simulate(work, interceptors=(traffic,))


@pytest.mark.parametrize("index", [("customer", "status"), ("status", "customer")])
def test_a_repeated_query_costs_what_its_best_path_costs(index):
    (customers, orders, _), traffic = shop(b"repeated/", index), Traffic()

    async def work(db, rt):
        await customers.put_many(db, [Customer(id) for id in range(5)])
        await orders.put_many(db, [Order(id, min(id // 3, 4), "lost" if id == 99 else "paid") for id in range(200)])
        await rt.sleep(5)
        costs = [await traffic.of(orders.select(customer=id, status="paid"), db) for id in range(4)]
        best = await traffic.of(orders.select(customer=3, status="paid").using("customer"), db)
        assert costs[-1].requests == best.requests
        assert costs[-1].size <= best.size
        # The last winner is long for this customer, so the other path starts after its first page.
        assert (await traffic.of(orders.select(customer=4, status="lost"), db))[:2] == (1, 3)

    simulate(work, interceptors=(traffic,))


@pytest.mark.long
@pytest.mark.parametrize("index", [("customer", "status"), ("status", "customer")])
def test_a_path_with_slow_empty_responses_is_seldom_tried(index):
    customers, orders, _ = shop(b"slow/", index)
    runtimes, slow = [], []

    async def step_over_deleted_entries(rpc, proceed):
        if rpc.name == "KvScan" and b"pending" in bytes(rpc.request):
            slow.append(rpc.name)
            await runtimes[0].sleep(0.2)
        return await proceed(rpc)

    async def work(db, rt):
        runtimes.append(rt)
        await customers.put(db, Customer(1))
        await orders.put_many(db, [Order(id, 1) for id in range(120)])
        await rt.sleep(5)
        for _ in range(10):
            assert await orders.select(customer=1, status="pending").all(db) == []
        assert len(slow) <= 2

    simulate(work, interceptors=(step_over_deleted_entries,))


def test_a_path_that_has_outlasted_a_deadline_is_left_out():
    customers, orders, _ = shop(b"late/")
    runtimes = []

    async def answer_late(rpc, proceed):
        if rpc.name == "KvScan" and b"pending" in bytes(rpc.request):
            await runtimes[0].sleep(0.3)
        return await proceed(rpc)

    async def work(db, rt):
        runtimes.append(rt)
        await customers.put(db, Customer(1))
        await orders.put(db, Order(1, 1))
        with pytest.raises(pytikv.DeadlineExceeded), pytikv.deadline(0.2):
            await orders.select(customer=1, status="pending").all(db)
        for id in range(12):
            with pytikv.deadline(0.2):
                assert await orders.select(customer=id, status="pending").all(db) == []

    simulate(work, interceptors=(answer_late,))


@pytest.mark.long
def test_a_repeated_long_list_does_not_wait_for_a_wide_path():
    (customers, orders, _), traffic = shop(b"feed/"), Traffic()
    feed = orders.select(orders.c.customer.in_(range(60)), status="paid")

    async def work(db, rt):
        await customers.put_many(db, [Customer(id) for id in range(61)])
        await orders.put_many(db, [Order(id, min(id, 60)) for id in range(1500)])
        await rt.sleep(5)
        best, _, again = [await traffic.of(query, db) for query in (feed.using("customer"), feed, feed)]
        assert again.requests <= best.requests + 1
        assert again.size <= 1.5 * best.size

    simulate(work, interceptors=(traffic,))


def test_one_slow_response_does_not_shut_the_best_path_out():
    (customers, orders, _), traffic = shop(b"once/"), Traffic()
    pauses = []

    async def answer_late(rpc, proceed):
        if pauses and rpc.name == "KvScan" and b"customer" in bytes(rpc.request):
            await pauses.pop()(0.2)
        return await proceed(rpc)

    async def work(db, rt):
        await customers.put_many(db, [Customer(id) for id in range(50)])
        await orders.put_many(db, [Order(id, id % 50) for id in range(150)])
        await rt.sleep(5)
        pauses.append(rt.sleep)
        costs = [await traffic.of(orders.select(customer=id, status="paid"), db) for id in range(4)]
        assert ([cost.requests for cost in costs[2:]], pauses) == ([3, 2], [])

    simulate(work, interceptors=(answer_late, traffic))


@pytest.mark.long
def test_an_inner_has_is_asked_about_few_rows_and_read_for_many():
    (customers, orders, lines), traffic = shop(b"inner/"), Traffic()
    sent, lost = (orders.select(Has(lines.select(state=state))) for state in ("sent", "lost"))

    async def work(db, rt):
        await customers.put_many(db, [Customer(id) for id in range(100)])
        await orders.put_many(db, [Order(id, id % 100) for id in range(300)])
        await lines.put_many(db, [Line(at % 300, at, "sent" if at else "lost") for at in range(2000)])
        await rt.sleep(5)
        whole = await traffic.of(lines.select(state="sent").values("order"), db)
        for query in (
            customers.select(Has(sent.where(id=7))),
            customers.select(Has(sent), id=7),
            customers.select(id=7).with_children(sent),
            sent.where(customer=7).using("customer"),
        ):
            assert (await traffic.of(query, db)).size < whole.size / 4, query
            assert "of table 'line'" in await query.explain(db)
        assert (await traffic.of(customers.select().with_children(lost), db)).requests < 110
        assert (await traffic.of(customers.select(Has(lost), active=True), db)).requests < 10
        assert (await sent.explain(db)).rows_read == 1999 + 300

    simulate(work, interceptors=(traffic,))


@pytest.mark.long
@pytest.mark.parametrize("count", [60, 300])
def test_a_list_in_a_has_does_not_cost_a_key_for_each_row_and_value(db, new_prefix, monkeypatch, count):
    prefix = new_prefix()
    customers, orders, _ = shop(prefix)
    mark = dataclasses.make_dataclass("Mark", [("label", int), ("order", int)])
    marks = Table("mark", mark, key=("label", "order"), index=["order"], refs={"order": Ref(orders)}, prefix=prefix)
    customers.put_many(db, [Customer(id) for id in range(5)])
    orders.put_many(db, [Order(id, id % 5) for id in range(400)])
    marks.put_many(db, [mark(id, id) for id in range(400)])
    planned, along = [], PlanBuilder.along

    def noting_keys(*arguments):
        plan = along(*arguments)
        planned.append(len(plan.points))
        return plan

    monkeypatch.setattr(PlanBuilder, "along", noting_keys)
    marked = orders.select(Has(marks.select(marks.c.label.in_(range(count)))))
    assert sum(len(own) for _, own in customers.select().with_children(marked).all(db)) == count
    assert marked.where(status="paid").count(db) == count
    assert sum(planned) < 400 * count / 4


@pytest.mark.usefixtures("short_races")
def test_a_named_index_keeps_its_order_however_a_subquery_runs(db, new_prefix):
    customers, orders, lines = shop(new_prefix())
    customers.put_many(db, [Customer(id) for id in range(3)])
    orders.put_many(db, [Order(id, -id % 3) for id in range(9)])
    lines.put_many(db, [Line(at % 8, at) for at in range(30)])
    query = orders.select(Has(lines), Has(customers.select(active=True))).using("customer").values("id")
    assert all_pages(query.limit(3), db) == query.all(db) == [0, 3, 6, 2, 5, 1, 4, 7]


@pytest.mark.long
def test_a_has_over_two_fields_searches_only_their_pairs():
    lines, traffic = Table("line", Line, key=("order", "number"), prefix=b"pairs/"), Traffic()
    fields = ("order", "line")
    refunds = Table("refund", Refund, key="id", index=[fields], refs={fields: Ref(lines)}, prefix=b"pairs/")

    async def work(db, rt):
        await lines.put_many(db, [Line(at, at) for at in range(60)])
        await refunds.put_many(db, [Refund(at, at, at) for at in range(50)])
        await rt.sleep(5)
        asked = refunds.select(Has(lines.select(state="sent"))).allow_scan()
        for query, most in (lines.select(Has(refunds)), 8), (refunds.select(Has(lines)), 68), (asked, 8):
            cost = await traffic.of(query, db)
            assert cost.rows == 50
            assert cost.requests <= most
            assert cost.size < 30_000

    simulate(work, interceptors=(traffic,))


def test_each_of_two_elements_is_searched(db, new_prefix):
    customers, orders, _ = shop(new_prefix())
    customers.put(db, Customer(1))
    orders.put_many(db, [Order(id, 1, tags=["common", "rare"][: 1 + (id > 146)]) for id in range(150)])
    for tags in ("common", "rare"), ("rare", "common"):
        query = orders.select(*map(orders.c.tags.contains, tags)).values("id")
        assert query.explain(db).rows_read == 101 + 3
        assert all_pages(query.limit(2), db) == [147, 148, 149]


@pytest.mark.long
def test_the_reads_of_nested_subqueries_do_not_double_with_each_level(db):
    cls = dataclasses.make_dataclass("Folder", [("id", int), ("parent", int | None), ("size", int)])
    folders = Table("folder", cls, key="id", index=["parent", "size"], refs={"parent": Ref("folder")})
    folders.put_many(db, [cls(id, id - 10 if id >= 10 else None, 1) for id in range(250)])
    queries = [folders.select(size=1)]
    for _ in range(8):
        queries.append(folders.select(Has(queries[-1], is_parent=False), size=1))
    shallow, deep = queries[4].explain(db), queries[8].explain(db)
    assert deep.rows_returned == 170
    assert deep.rows_read < 3 * shallow.rows_read
