"""Aggregates, groups and distinct rows: their values, errors, cost, and what a serializable transaction depends on."""

import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import math
import pickle
import random
from decimal import Decimal
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.struct_pb2 import Struct

import pytikv
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Avg, Count, Desc, Index, Max, Min, RowError, Sum, Table, columns
from pytikv.model.queries.language.aggregates import checked_aggregates, checked_groups
from pytikv.model.queries.running.accumulation import Accumulation, ColumnPage, Totals, elements_or_values
from tests.model.select.costs import peak_bytes_of
from tests.support.round_trips import simulate, trips_of
from tests.support.table_parts import record_access_of


class Size(enum.Enum):
    SMALL = 1
    LARGE = 2


@dataclasses.dataclass
class Place:
    floor: int


@dataclasses.dataclass
class Order:
    id: int
    size: Size = Size.SMALL
    price: int | None = None
    quantity: int = 1
    amount: Decimal | None = None
    weight: float | None = None
    took: datetime.timedelta | None = None
    place: Place | None = None
    tags: list[str] = dataclasses.field(default_factory=list)
    extra: Any = None
    note: str = ""


INDEXES = ("price", ("size", "price"), Index("size", covering=["quantity", "amount"]))


def orders_table(prefix=b"", index=INDEXES, **options):
    return Table("order", Order, key="id", index=index, prefix=prefix, **options)


@pytest.fixture
def orders(db, new_prefix):
    table = orders_table(new_prefix())
    table.put_many(db, [Order(1, price=5), Order(2, Size.LARGE, 7, 2), Order(3, price=9), Order(4)])
    return table


def accumulation_of(*groups, **aggregates):
    table = orders_table()
    types = table.queries.types
    parts = checked_groups(types, groups) if groups else ()
    return Accumulation(record_access_of(table), Totals("group_by", checked_aggregates(types, aggregates), parts))


def total(cls, *values):
    """Return an aggregate of values that come in two pages."""
    step = accumulation_of(result=cls("extra"))
    for page in (values[:1], values[1:]):
        step.add(ColumnPage(len(page), {"extra": page}))
    return step.result()[0]["result"]


# --- values -----------------------------------------------------------------------------------------------------------


def test_none_is_skipped_and_no_values_give_none(db, orders):
    c = orders.c
    wanted = {"rows": Count(), "n": Count("price"), "sum": Sum(c.price * c.quantity), "avg": Avg(c.price)}
    wanted |= {"low": Min("price"), "txn": Max("size")}
    found = orders.select().aggregate(db, **wanted)
    assert found == {"rows": 4, "n": 3, "sum": 28, "avg": 7.0, "low": 5, "txn": Size.LARGE}
    assert orders.select(id=9).aggregate(db, **wanted) == dict.fromkeys(wanted) | {"rows": 0, "n": 0}
    assert orders.select(id=9).group_by("size").aggregate(db, **wanted) == []


def test_sums_of_ints_and_decimals_are_exact_in_any_context(db, orders):
    assert total(Sum, 2**70, 1, None, True) == 2**70 + 2
    orders.put_many(db, [Order(1, quantity=3, amount=Decimal("1" * 40)), Order(2, amount=Decimal("0.10"))])
    c = orders.c
    with decimal.localcontext(prec=3):
        found = orders.select().aggregate(db, sum=Sum(c.amount * c.quantity), third=Min(c.amount / 3))
    assert (str(found["sum"]), str(found["third"])) == ("3" * 40 + ".10", "0.0333")
    assert total(Avg, Decimal("0.10"), Decimal("0.20")) == Decimal("0.15")


@pytest.mark.long
def test_a_sum_of_floats_does_not_depend_on_their_order():
    rng = random.Random(1)
    values = [rng.uniform(-1, 1) * 10 ** rng.randrange(-20, 20) for _ in range(30)] + [5e-324, 1e308, -1e308]
    exact = sum(map(fractions.Fraction, values))
    for _ in range(5):
        rng.shuffle(values)
        assert (total(Sum, *values), total(Avg, *values)) == (float(exact), float(exact / len(values)))
    assert total(Sum, 1e308, 1e308) == total(Sum, 1, math.inf) == math.inf
    assert total(Avg, 1e308, 1e308) == 1e308
    assert total(Sum, 1, 0.5) == 1.5
    assert math.isnan(total(Sum, math.inf, -math.inf))


def test_nan_is_one_group_and_no_extreme():
    assert (total(Min, math.nan, 2.0, 1), total(Max, 2.0, Decimal("NaN")), total(Max, math.nan)) == (1, 2.0, None)
    step = accumulation_of("weight", n=Count())
    step.add(ColumnPage(4, {"weight": [float("nan"), 1.0, None, float("nan")]}))
    assert repr([tuple(row.values()) for row in step.result()]) == "[(None, 1), (1.0, 1), (nan, 2)]"


def test_timedeltas_and_nested_values(db, orders):
    hour = datetime.timedelta(hours=1)
    orders.put_many(db, [Order(1, took=hour, place=Place(2)), Order(2, took=3 * hour, place=Place(5))])
    found = orders.select().aggregate(db, sum=Sum("took"), avg=Avg("took"), top=Max(orders.c.place.floor))
    assert found == {"sum": 4 * hour, "avg": 2 * hour, "top": 5}


def test_aggregates_and_groups_are_values(orders):
    aggregate = Sum(orders.c.price * 2)
    assert repr([Count(), Max("price"), aggregate]) == "[Count(), Max('price'), Sum(c.price * 2)]"
    assert repr(pickle.loads(pickle.dumps(Max("price")))) == "Max('price')"
    with pytest.raises(AttributeError):
        aggregate.of = "id"
    assert repr(orders.select().group_by(Desc("size"))) == "order.select().group_by(Desc('size'))"
    assert repr(orders.select().distinct().values("size")) == "order.select().values('size').distinct()"


def test_each_ending_of_a_distinct_query(db, orders):
    sizes = orders.select().values("size").distinct()
    assert sizes.all(db) == list(sizes.iter(db)) == [Size.SMALL, Size.LARGE]
    assert sizes.order_by(Desc("size")).first(db) == sizes.offset(1).one(db) == Size.LARGE
    assert sizes.where(id=1).one(db) == sizes.where(orders.c.price.in_([5, 9])).one(db) == Size.SMALL
    assert [sizes.offset(rows).count(db) for rows in range(3)] == [2, 1, 0]
    assert [sizes.offset(rows).exists(db) for rows in range(3)] == [True, True, False]
    assert not sizes.limit(0).exists(db)
    assert list(sizes.where(id=9).iter(db)) == []
    assert orders.select(orders.c.size.in_(sizes.order_by(Desc("size")).limit(1))).values("id").all(db) == [2]
    assert orders.select().distinct().count(db) == len(orders.select().distinct().all(db)) == 4
    assert "index 'price'; entries alone" in orders.select().values("price").distinct().explain(db)


def test_an_index_that_is_not_built_is_passed_over(db, new_prefix):
    prefix = new_prefix()
    orders_table(prefix, index=[]).put_many(db, [Order(1, price=5), Order(2, price=7)])
    every = orders_table(prefix).select()
    assert every.aggregate(db, top=Max("price")) == {"top": 7}
    assert every.group_by("size").aggregate(db, n=Sum("quantity")) == [{"size": Size.SMALL, "n": 2}]
    assert every.values("price").distinct().all(db) == [5, 7]


def test_text_keys_lose_no_row_with_none(db, new_prefix):
    orders = orders_table(new_prefix(), keys="text", index=["price"])
    orders.put_many(db, [Order(1, price=9), Order(2, price=10), Order(3)])
    assert orders.select().aggregate(db, low=Min("price"), top=Max("price")) == {"low": 9, "top": 10}
    assert orders.select().values("price").distinct().all(db) == [None, 9, 10]


# --- errors -----------------------------------------------------------------------------------------------------------

OTHER = Table("other", Place, key="floor")
MISTAKES = [
    (lambda q, c, db: q.aggregate(db), InvalidArgument, "at least one keyword"),
    (lambda q, c, db: q.aggregate(db, n=Count), WrongType, "n must be a Count, Sum"),
    (lambda q, c, db: Sum(None), WrongType, "Sum takes a field or a formula, not None"),
    (lambda q, c, db: Count(c.price > 1), WrongType, "Count takes a field or a formula"),
    (lambda q, c, db: q.aggregate(db, n=Sum("cost")), RowError, "has no field 'cost'"),
    (lambda q, c, db: q.aggregate(db, n=Sum("note")), RowError, "contains str, but Sum.c.note. needs numbers"),
    (lambda q, c, db: q.aggregate(db, n=Sum(c.note + "a")), RowError, "a str is not a number"),
    (lambda q, c, db: q.aggregate(db, n=Sum(c.price / 0)), RowError, "Sum.c.price / 0.: a row divides by zero"),
    (lambda q, c, db: q.aggregate(db, n=Sum(OTHER.c.floor + 1)), RowError, "of table 'other'"),
    (lambda q, c, db: q.aggregate(db, n=Max("tags")), RowError, "is a collection"),
    (lambda q, c, db: q.where(note="").aggregate(db, n=Max("price")), RowError, "allow_scan"),
    (lambda q, c, db: total(Sum, 0.5, Decimal(1)), RowError, "a float cannot be added to a Decimal"),
    (lambda q, c, db: total(Sum, Decimal("1e999999"), 1), RowError, "more than 10000 digits"),
    (lambda q, c, db: q.group_by(), InvalidArgument, "at least one field"),
    (lambda q, c, db: q.group_by("tags"), RowError, "call count_by"),
    (lambda q, c, db: q.group_by("size", c.size), RowError, "twice"),
    (lambda q, c, db: q.group_by(c.price * 2), WrongType, "takes fields and properties"),
    (lambda q, c, db: q.group_by("size", max_groups=0), InvalidArgument, "max_groups"),
    (lambda q, c, db: q.group_by("size").aggregate(db, size=Count()), InvalidArgument, "another name"),
    (lambda q, c, db: q.group_by("price", max_groups=3).aggregate(db, n=Count()), RowError, "raise max_groups"),
    (lambda q, c, db: q.values("price").distinct(3).limit(1).all(db), RowError, "more than 3 different values"),
    (lambda q, c, db: q.values("size").distinct().order_by("id").iter(db), RowError, "cannot be its order"),
    (lambda q, c, db: q.values("tags").distinct().all(db), RowError, "is a collection"),
    (lambda q, c, db: q.values("size").distinct().limit(1).page(db), InvalidArgument, "page cannot use"),
    (lambda q, c, db: q.values("size").distinct().limit(1).delete(db), InvalidArgument, "delete cannot use"),
    (lambda q, c, db: q.values("size").distinct().arrow(db), InvalidArgument, "arrow cannot use"),
    (lambda q, c, db: q.values("size").distinct().count_by(db, "size"), InvalidArgument, "count_by cannot use"),
    (lambda q, c, db: q.values("size").distinct().aggregate(db, n=Count()), InvalidArgument, "aggregate cannot use"),
]


@pytest.mark.parametrize("function", [Sum, Avg])
def test_a_nested_or_computed_value_that_is_no_number_is_refused_without_rows(db, new_prefix, function):
    @dataclasses.dataclass
    class Shop:
        id: int
        name: str
        labels: dict[str, str]
        places: dict[str, Place]

    shops = Table("shop", Shop, key="id", prefix=new_prefix())
    query, c = shops.select(), shops.c
    for column in (c.labels["a"], c.name.lower(), c.places["a"]):
        with pytest.raises(RowError, match="needs numbers"):
            query.aggregate(db, n=function(column))
    shops.put(db, Shop(1, "ab", {}, {"a": Place(3)}))
    assert query.aggregate(db, n=function(c.places["a"].floor), m=function(c.name.length())) == {"n": 3, "m": 2}


def test_a_mistake_gets_an_error_that_names_it(db, orders):
    for mistake, error, text in MISTAKES:
        with pytest.raises(error, match=text):
            mistake(orders.select(), orders.c, db)
    assert len(orders.select().group_by("price", max_groups=4).aggregate(db, n=Count())) == 4
    orders.update(db, 1, extra=[1])
    with pytest.raises(RowError, match=r"'extra' .* has values that group_by cannot use as keys"):
        orders.select().group_by("extra").aggregate(db, n=Count())


# --- cost -------------------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_requests_and_bytes_with_an_asyncio_client():
    orders, received = orders_table(b"totals/", index=[*INDEXES, "quantity"]), []
    every, large = orders.select(), orders.select(size=Size.LARGE)
    rows = [Order(id, Size(id % 2 + 1), id if id % 3 else None, amount=Decimal(1), note="x" * 999) for id in range(300)]
    sums = [{"size": Size.SMALL, "sum": 150}, {"size": Size.LARGE, "sum": 150}]

    async def measure(rpc, proceed):
        response = await proceed(rpc)
        received.append((rpc.name, len(response)))
        return response

    async def work(db, rt):
        async def cost(call, wanted):
            async def checked():
                received.clear()
                assert await call() == wanted

            trips = await trips_of(rt, checked())
            assert {name for name, _ in received} == {"KvScan"}, "no row is fetched"
            return trips, len(received), sum(size for _, size in received)

        await orders.put_many(db, rows)
        await large.exists(db)
        # The search for values other than None begins with an empty range, which takes a request of its own.
        ends = [(every, Min("price"), 1, 2), (large, Min("price"), 1, 2), (every, Min("quantity"), 1, 1)]
        ends += [(every, Max("price"), 299, 1), (large, Max("price"), 299, 1)]
        for query, aggregate, wanted, scans in ends:
            call = functools.partial(query.aggregate, db, end=aggregate)
            trips, requests, size = await cost(call, {"end": wanted})
            assert (trips, requests) == (1 + scans, scans)
            assert size < 60, "one entry"
        covered = [
            (lambda: every.group_by("size").aggregate(db, sum=Sum(orders.c.amount * orders.c.quantity)), sums),
            (lambda: large.aggregate(db, sum=Sum("quantity")), {"sum": 150}),
            (lambda: large.where(amount=1).aggregate(db, sum=Sum("quantity")), {"sum": 150}),
            (lambda: large.aggregate(db, n=Count()), {"n": 150}),
            (lambda: every.values("size").distinct().all(db), list(Size)),
        ]
        for call, wanted in covered:
            trips, requests, size = await cost(call, wanted)
            assert (trips, requests) == (2, 1)
            assert size < 80 * len(rows)
        return [size async for size in every.values("size").distinct().iter(db)]

    assert simulate(work, interceptors=(measure,)) == list(Size)


@pytest.mark.long
def test_memory_grows_with_the_groups_alone():
    def memory(pages):
        step = accumulation_of("price", n=Count(), sum=Sum("weight"), top=Max("weight"))

        def feed():
            for at in range(pages):
                step.add(ColumnPage(50, {"price": [*range(10)] * 5, "weight": [at + row / 7 for row in range(50)]}))

        return peak_bytes_of(feed)

    assert memory(40) < 2 * memory(4)


# --- serializable transactions ----------------------------------------------------------------------------------------

CHANGES = {
    "a new least price": lambda orders, db: orders.put(db, Order(5, price=1)),
    "a new greatest price": lambda orders, db: orders.put(db, Order(5, Size.LARGE, 99)),
    "a new price between": lambda orders, db: orders.put(db, Order(5, price=8)),
    "the least is deleted": lambda orders, db: orders.delete(db, 1),
    "the greatest is lowered": lambda orders, db: orders.update(db, 3, price=6),
    "a covered field": lambda orders, db: orders.update(db, 2, quantity=9),
    "a field of the row": lambda orders, db: orders.update(db, 2, weight=2.5),
    "another group": lambda orders, db: orders.update(db, 2, size=Size.SMALL),
    "an unused field": lambda orders, db: orders.update(db, 1, note="new"),
}
READS = {
    "min": lambda q, txn: q.aggregate(txn, low=Min("price")),
    "both ends": lambda q, txn: q.aggregate(txn, low=Min("price"), top=Max("price")),
    "max of nothing": lambda q, txn: q.where(lambda order: order.id > 4, size=2).aggregate(txn, top=Max("price")),
    "count": lambda q, txn: q.aggregate(txn, n=Count()),
    "entries": lambda q, txn: q.group_by("size").aggregate(txn, sum=Sum("quantity")),
    "rows": lambda q, txn: q.group_by("size").aggregate(txn, sum=Sum("weight")),
    "distinct": lambda q, txn: q.values("price").distinct().all(txn),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_serializable_transaction_conflicts_if_its_result_has_changed(db, orders, change):
    transactions = {name: db.begin(isolation="serializable") for name in READS}
    results = {name: read(orders.select(), transactions[name]) for name, read in READS.items()}
    CHANGES[change](orders, db)
    refused = set()
    for name, txn in transactions.items():
        txn.put(b"totals/" + name.encode(), b"1")
        try:
            txn.commit()
        except pytikv.errors.WriteConflict:
            refused.add(name)
    assert refused >= {name for name, read in READS.items() if read(orders.select(), db) != results[name]}
    if change == "an unused field":
        assert refused == set()
    if change == "a new price between":
        assert refused.isdisjoint({"min", "both ends"})


def test_a_condition_on_one_element_of_a_nested_list_hides_no_other_element(db, new_prefix):
    Page = dataclasses.make_dataclass("Page", [("id", int), ("links", dict[str, list[int]])])
    links = columns(Page).links["out"]
    pages = Table("page", Page, key="id", index=[Index(links, each=links)], prefix=new_prefix())
    pages.put_many(db, [Page(1, {"out": [1, 2]}), Page(2, {"out": [2]})])
    assert pages.select(links.contains(1)).count_by(db, links) == {1: 1, 2: 1}


def test_count_by_counts_the_elements_of_a_repeated_field_and_the_keys_of_a_map(db, new_prefix):
    files = Table("file", FileDescriptorProto, key="name", prefix=new_prefix())
    files.put_many(db, [FileDescriptorProto(name=name, dependency=[name, "base"]) for name in "ab"])
    assert files.select().count_by(db, "dependency") == {"a": 1, "b": 1, "base": 2}
    assert list(elements_or_values([Struct(fields={"key": {}}).fields, "text", (1, 2)])) == ["key", "text", (1, 2)]
