"""An order sorts numbers by their values, or is refused."""

import dataclasses
import itertools
from decimal import Decimal
from typing import Any

import pytest

from pytikv.model import Count, Desc, RowError, Table

LAYOUTS = [{"key": "id", "index": ["price"]}, {"key": ("price", "id")}, {"key": "id"}]


def offers(db, prefix, hint, prices, **layout):
    cls = dataclasses.make_dataclass("Offer", [("id", int), ("price", hint), ("note", str, "")])
    table = Table("offer", cls, prefix=prefix, **layout)
    table.put_many(db, [cls(number, price) for number, price in enumerate(prices)])
    return table


@pytest.mark.parametrize("layout", LAYOUTS, ids=str)
@pytest.mark.parametrize(("hint", "fraction"), [(int | Decimal, Decimal("2.5")), (Any, 2.5)])
def test_no_call_takes_the_wrong_row_for_the_lowest(db, new_prefix, hint, fraction, layout):
    table = offers(db, new_prefix(), hint, [10, fraction, 3], **layout)
    every = table.select().allow_scan()
    lowest = every.allow_sort().order_by("price").limit(1)
    for call in [
        lambda: lowest.all(db),
        lambda: lowest.first(db),
        lambda: lowest.page(db),
        lambda: list(lowest.iter(db)),
        lambda: lowest.order_by(Desc("price")).values("price").all(db),
        lambda: lowest.values("price").distinct().all(db),
        lambda: lowest.update(db, note="lowest"),
        lambda: lowest.delete(db),
        lambda: lowest.group_by("id").aggregate(db, n=Count()),
        lambda: every.where(table.c.id.in_(lowest.values("id"))).all(db),
    ]:
        try:
            found = call()
        except RowError as error:
            assert "'price'" in str(error)  # noqa: PT017 (a right answer is allowed too)
        else:
            assert found == [fraction]
    assert every.values("note").all(db) == ["", "", ""]
    groups = every.order_by("price").group_by("price").aggregate(db, n=Count())
    assert [group["price"] for group in groups] == [fraction, 3, 10]


def test_a_sort_in_memory_refuses_only_values_that_are_mixed(db, new_prefix):
    for prices in itertools.combinations([3, 10, 2.5, 0.5, Decimal("0.7"), Decimal(4), True], 2):
        cost = property(lambda row, prices=prices: prices[row.id])
        cls = dataclasses.make_dataclass("Priced", [("id", int)], namespace={"cost": cost})
        table = Table("cost", cls, key="id", prefix=new_prefix())
        table.put_many(db, [cls(0), cls(1)])
        query = table.select().allow_scan().allow_sort().order_by("cost")
        if len(set(map(type, prices))) == 1:
            assert [row.cost for row in query.all(db)] == sorted(prices)
        else:
            with pytest.raises(RowError, match="would sort by class"):
                query.all(db)


@pytest.mark.parametrize("hint", [int | float, float, int | float | None])
def test_ints_and_floats_of_a_declared_field_sort_by_value(db, new_prefix, hint):
    table = offers(db, new_prefix(), hint, [10, 2.5, 3], **LAYOUTS[0])
    assert table.select().order_by("price").values("price").all(db) == [2.5, 3, 10]


def test_without_strict_an_index_orders_an_untyped_field(db, new_prefix):
    table = offers(db, new_prefix(), Any, ["b", "a"], **LAYOUTS[0])
    with pytest.warns(UserWarning, match="has no declared type"):
        assert table.select().order_by("price").values("price").all(db.with_options(strict=False)) == ["a", "b"]
