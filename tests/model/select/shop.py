"""Customers and their orders, for queries that follow references."""

import dataclasses

from pytikv.model import Ref, Table


@dataclasses.dataclass
class Customer:
    shop: int
    id: int
    city: int
    sponsor: int | None = None


@dataclasses.dataclass
class Order:
    shop: int
    id: int
    customer: int | None
    status: str
    total: int = 0


def shop_tables(prefix, *, by_shop=False):
    """With `by_shop`, the key of a customer has two fields."""
    key, fields = (("shop", "id"), ("shop", "customer")) if by_shop else ("id", "customer")
    customers = Table("customer", Customer, key=key, index=["city"], prefix=prefix)
    orders = Table("order", Order, key="id", index=[fields, "status"], refs={fields: Ref(customers)}, prefix=prefix)
    return customers, orders
