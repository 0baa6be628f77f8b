"""A nested dataclass stores its defaults, so that a row does not follow a later change of them."""

import dataclasses

import pytest

import pytikv
from pytikv.model import Table
from tests.support.cases import each_pair


def release(default, init, slots, codec):
    currency = ("currency", str, dataclasses.field(default=default, init=init))
    cache = ("_cache", int, dataclasses.field(default=0, init=False, compare=False))
    price = dataclasses.make_dataclass("Price", [("cents", int), currency, cache], slots=slots)
    order = dataclasses.make_dataclass("Order", [("id", int), ("prices", list[price])])
    return Table("order", order, key="id", codec=codec), price


@each_pair(
    pytest.mark.parametrize("codec", ["json", "msgpack"]),
    pytest.mark.parametrize("slots", [False, True]),
    pytest.mark.parametrize("init", [False, True]),
)
def test_a_row_keeps_the_default_that_it_was_written_with(init, slots, codec):
    old, price = release("EUR", init, slots, codec)
    new, _ = release("USD", init, slots, codec)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        old.put(db, old.cls(1, [price(5)]))
        assert new.get(db, 1).prices[0].currency == "EUR"
