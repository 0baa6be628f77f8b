"""The order and the limit of groups, and values that are not set."""

import math

import msgspec
import pytest

from pytikv import InvalidArgument, WrongType
from pytikv.model import Count, Desc, Max, Min, RowError, Sum, Table


class Sale(msgspec.Struct):
    id: int
    day: int
    price: int | msgspec.UnsetType = msgspec.UNSET


@pytest.fixture(scope="module")
def sales(db, new_prefix):
    table = Table("sale", Sale, key="id", index=["day"], prefix=new_prefix())
    table.put_many(db, [Sale(0, 1, 5), Sale(1, 2, 4), Sale(2, 2, 4), Sale(3, 3, 5), Sale(4, 3), Sale(5, 4)])
    return table


def days(groups, db):
    return [group["day"] for group in groups.aggregate(db, total=Sum("price"))]


def test_the_order_of_a_query_orders_its_groups_unless_it_chooses_rows(db, sales):
    newest = sales.select().order_by(Desc("day"))
    assert days(newest.group_by("day"), db) == [4, 3, 2, 1]
    assert days(newest.limit(3).group_by("day"), db) == [3, 4]
    assert days(newest.group_by("day").order_by("day"), db) == [1, 2, 3, 4]
    assert days(sales.select().order_by("day").group_by(Desc("day")), db) == [4, 3, 2, 1]
    dearest = sales.select().order_by(Desc("price")).group_by("day")
    with pytest.raises(RowError, match=r"'price'.*call order_by after group_by"):
        dearest.limit(1).aggregate(db, price=Sum("price"))
    assert days(dearest.order_by(Desc("total")).limit(1), db) == [2]
    with pytest.raises(RowError, match="'price'"):
        days(sales.select().order_by(Desc("day"), "price").group_by("id", "day"), db)
    assert days(sales.select().order_by(Desc("day"), "price").group_by("day"), db) == [4, 3, 2, 1]


def test_groups_are_ordered_by_a_total_and_limited(db, sales):
    by_day = sales.select().group_by("day")
    best = by_day.order_by(Desc("total")).limit(2)
    assert best.aggregate(db, total=Sum("price")) == [{"day": 2, "total": 8}, {"day": 1, "total": 5}]
    assert days(by_day.order_by("total", Desc(sales.c.day)), db) == [4, 3, 1, 2]
    assert (days(best.limit(0), db), days(best.limit(None), db), days(by_day, db)) == ([], [2, 1, 3, 4], [1, 2, 3, 4])
    assert repr(best) == "sale.select().group_by('day').order_by(Desc('total')).limit(2)"


def test_a_wrong_order_or_limit_of_groups_is_named(db, sales):
    by_day = sales.select().group_by("day")
    with pytest.raises(InvalidArgument, match="by 'price': they have day, total"):
        days(by_day.order_by("price"), db)
    with pytest.raises(WrongType, match="keywords of aggregate"):
        by_day.order_by(Sum("price"))
    with pytest.raises(InvalidArgument, match="limit"):
        by_day.limit(-1)


def test_an_unset_field_has_no_value(db, sales):
    totals = {"n": Count("price"), "low": Min("price"), "high": Max("price"), "twice": Sum(sales.c.price * 2)}
    assert sales.select().aggregate(db, **totals) == {"n": 4, "low": 4, "high": 5, "twice": 36}
    assert sales.select(day=4).aggregate(db, **totals) == {"n": 0, "low": None, "high": None, "twice": None}


def test_count_by_counts_all_rows_with_nan_together(db, new_prefix):
    reading = msgspec.defstruct("Reading", [("id", int), ("value", float)])
    readings = Table("reading", reading, key="id", codec="msgpack", prefix=new_prefix())
    readings.put_many(db, [reading(id, value) for id, value in enumerate([math.nan, 1.0, math.nan])])
    assert readings.select().count_by(db, "value") == {math.nan: 2, 1.0: 1}
