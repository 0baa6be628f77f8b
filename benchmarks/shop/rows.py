"""The nine kinds of rows, and the rows with which a shop begins. Money is in cents, and rates are in 1/10,000."""

import dataclasses
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

DISTRICTS = range(1, 11)
CUSTOMERS = 30
"""The customers of a district. Each begins with one order and one payment."""
DELIVERED_ORDERS = 10
"""So many of a district's first orders begin as delivered."""
MOST_LINES = 15
"""An order has at most so many lines."""
_LAST_NAMES = 15
_FIRST_PAYMENT = 1000


@dataclass
class Item:
    id: int
    name: str
    price: int


@dataclass
class Warehouse:
    id: int
    name: str
    tax: int
    ytd: int


@dataclass
class District:
    warehouse: int
    id: int
    name: str
    tax: int
    ytd: int
    next_order: int


@dataclass
class Stock:
    warehouse: int
    item: int
    quantity: int
    info: str
    ytd: int = 0
    orders: int = 0
    remote_orders: int = 0

    def take(self, quantity: int, *, is_remote: bool) -> None:
        """Take goods from the shelf, and fill it up if it runs low."""
        self.quantity -= quantity
        if self.quantity < 10:
            self.quantity += 91
        self.ytd += quantity
        self.orders += 1
        self.remote_orders += is_remote


@dataclass
class Customer:
    warehouse: int
    district: int
    id: int
    first_name: str
    last_name: str
    has_bad_credit: bool
    discount: int
    notes: str
    balance: int = 0
    paid: int = 0
    payments: int = 0
    deliveries: int = 0

    def pay(self, warehouse: int, district: int, amount: int) -> None:
        """Book a payment that was made in a district."""
        self.balance -= amount
        self.paid += amount
        self.payments += 1
        if self.has_bad_credit:
            note = f"{self.id} {self.district} {self.warehouse} {district} {warehouse} {amount}"
            self.notes = f"{note}|{self.notes}"[:500]


@dataclass
class History:
    """A payment. A customer may pay in another district than their own."""

    customer_warehouse: int
    customer_district: int
    customer: int
    warehouse: int
    district: int
    amount: int
    note: str
    id: int | None = None


@dataclass
class Order:
    warehouse: int
    district: int
    id: int
    customer: int
    line_count: int
    carrier: int | None = None


@dataclass
class OpenOrder:
    """An order that is not delivered yet. The specification calls this table NEW-ORDER."""

    warehouse: int
    district: int
    order_id: int


@dataclass
class Line:
    warehouse: int
    district: int
    order_id: int
    number: int
    supplier: int
    item: int
    quantity: int
    amount: int
    is_delivered: bool = False


KINDS = (Item, Warehouse, District, Stock, Customer, History, Order, OpenOrder, Line)
Rows = dict[type, list[Any]]
"""Rows by their class."""


@dataclass(frozen=True)
class Size:
    """The size of a shop."""

    warehouses: int
    items: int


def last_name(customer: int) -> str:
    return f"name{customer % _LAST_NAMES}"


def population(size: Size, rng: random.Random) -> Rows:
    """Return the first rows of a shop. Parents come before their children."""
    rows: Rows = {kind: [] for kind in KINDS}
    rows[Item] = [Item(item, f"item {item}", rng.randint(100, 10_000)) for item in range(1, size.items + 1)]
    for warehouse in range(1, size.warehouses + 1):
        for row in _warehouse(warehouse, size, rng):
            rows[type(row)].append(row)
    return rows


def _warehouse(warehouse: int, size: Size, rng: random.Random) -> Iterator[object]:
    district_ytd = _FIRST_PAYMENT * CUSTOMERS
    yield Warehouse(warehouse, f"w{warehouse}", rng.randint(0, 2000), district_ytd * len(DISTRICTS))
    for item in range(1, size.items + 1):
        yield Stock(warehouse, item, rng.randint(10, 100), info="s" * 50)
    for district in DISTRICTS:
        yield District(warehouse, district, f"d{district}", rng.randint(0, 2000), district_ytd, CUSTOMERS + 1)
        for number in range(1, CUSTOMERS + 1):
            yield from _customer(warehouse, district, number, rng)
            yield from _order(Order(warehouse, district, number, number, rng.randint(5, MOST_LINES)), size, rng)


def _customer(warehouse: int, district: int, number: int, rng: random.Random) -> Iterator[object]:
    customer = Customer(
        warehouse,
        district,
        number,
        first_name=f"first{number}",
        last_name=last_name(number),
        has_bad_credit=number % 10 == 0,
        discount=rng.randint(0, 5000),
        notes="n" * 300,
    )
    customer.pay(warehouse, district, _FIRST_PAYMENT)
    yield customer
    yield History(warehouse, district, number, warehouse, district, _FIRST_PAYMENT, "first")


def _order(order: Order, size: Size, rng: random.Random) -> Iterator[object]:
    key = (order.warehouse, order.district, order.id)
    is_delivered = order.id <= DELIVERED_ORDERS
    if is_delivered:
        yield dataclasses.replace(order, carrier=1)
    else:
        yield order
        yield OpenOrder(*key)
    for number in range(1, order.line_count + 1):
        # The first deliveries were free, so that they are in no customer's balance.
        amount = 0 if is_delivered else rng.randint(1, 999_999)
        yield Line(*key, number, order.warehouse, rng.randint(1, size.items), 5, amount, is_delivered)
