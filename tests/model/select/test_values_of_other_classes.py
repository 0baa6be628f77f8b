"""A value that equals one of a field's type finds the same rows, whichever way it reaches a condition."""

import dataclasses
import decimal
import enum
from decimal import Decimal
from typing import Any

import pytest

from pytikv.model import Has, Ref, Table


class Currency(enum.Enum):
    EUR = "eur"
    USD = "usd"


@pytest.mark.parametrize(("of_parent", "of_child"), [(Currency, Currency), (str, Currency), (Currency, str)])
def test_a_reference_is_followed_by_the_values_of_enums(db, new_prefix, of_parent, of_child):
    Rate = dataclasses.make_dataclass("Rate", [("code", of_parent)])
    Sale = dataclasses.make_dataclass("Sale", [("id", int), ("code", of_child), ("shop", int, 0)])
    prefix = new_prefix()
    rates = Table("rate", Rate, key="code", prefix=prefix)
    sales = Table("sale", Sale, key="id", index=["code", "shop"], refs={"code": Ref(rates)}, prefix=prefix)
    # A table of texts may have a code that the enum lacks.
    used, unused = Rate(of_parent("eur")), Rate("zar" if of_parent is str else Currency.USD)
    rates.put_many(db, [used, unused])
    sale = sales.put(db, Sale(1, of_child("eur")))

    for children in sales.select(), sales.select().using("shop"):
        assert rates.select().order_by("code").with_children(children).all(db) == [(used, [sale]), (unused, [])]
    assert sales.select().with_related(rates).all(db) == [(sale, used)]
    assert rates.select(Has(sales)).all(db) == [used]
    assert sales.select(Has(rates)).all(db) == [sale]
    assert sales.select(Has(rates)).delete_in_steps(db).changed == 1


@dataclasses.dataclass
class Cart:
    id: int
    prices: list[Decimal]
    extra: Any = 1

    @property
    def total(self) -> Decimal:
        return sum(self.prices)


@pytest.mark.usefixtures("short_races")
def test_a_subquery_is_asked_about_the_declared_type_of_a_property(db, new_prefix):
    Step = dataclasses.make_dataclass("Step", [("id", int), ("amount", Decimal)])
    steps = Table("step", Step, key="id", index=["amount"], prefix=new_prefix())
    steps.put_many(db, [Step(id, Decimal(id)) for id in range(600)])
    carts = Table("cart", Cart, key="id", prefix=new_prefix())
    carts.put(db, Cart(1, []))
    query = carts.select(carts.c.total.in_(steps.select().values("amount")), id=1)
    explained = query.explain(db)
    assert "asking a subquery" in explained.partition("also tried")[0]
    assert explained.rows_returned == 1


def test_any_float_can_be_searched_in_a_field_without_a_type(db, new_prefix):
    numpy = pytest.importorskip("numpy")
    carts = Table("cart", Cart, key="id", index=["extra"], prefix=new_prefix())
    carts.put(db, Cart(1, []))
    with decimal.localcontext(traps=[decimal.FloatOperation]):
        for one in 1.0, numpy.float64(1):
            assert carts.select(extra=one).count(db) == carts.select(carts.c.extra > one / 2).count(db) == 1
