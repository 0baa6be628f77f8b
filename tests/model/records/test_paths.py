"""The types of nested values."""

import dataclasses
from typing import Final

import msgspec
import pytest

from pytikv.model import Index, Table, columns


@pytest.mark.parametrize("make", [dataclasses.make_dataclass, msgspec.defstruct])
def test_a_final_field_of_a_nested_record_can_be_searched(db, make):
    Address = make("Address", [("city", Final[str])])
    Shop = dataclasses.make_dataclass("Shop", [("id", int), ("address", Address)])
    index = Index(columns(Shop).address.city, name="city")
    shops = Table("shop", Shop, key="id", index=[index])
    shops.put_many(db, [Shop(1, Address("Oslo")), Shop(2, Address("Rome"))])
    assert shops.select(shops.c.address.city == "Rome").values("id").all(db) == [2]


def test_a_final_field_without_a_type_may_have_any_value():
    Address = dataclasses.make_dataclass("Address", [("city", Final, "Oslo")])
    Shop = dataclasses.make_dataclass("Shop", [("id", int), ("address", Address)])
    city = columns(Shop).address.city
    assert repr(city == 1) == "c.address.city == 1"
