"""Cases for `counted.py` that read many rows of a table. An operation is a row, or for the pages a page."""

import dataclasses
from collections.abc import Callable
from typing import Any

import pytikv
from pytikv.model import Index, Select, Table

ROWS = 10_000
CUSTOMERS = 10
PAGE_ROWS = 25


@dataclasses.dataclass(slots=True)
class Order:
    """A row of six fields."""

    id: int
    customer: int
    status: str
    total: float
    city: str
    note: str


orders = Table("order", Order, key="id", index=["customer", "total", Index("status", covering=("total", "city"))])


def order(number: int) -> Order:
    """Return a row."""
    status = ("new", "paid", "sent")[number % 3]
    return Order(number, number % CUSTOMERS, status, number / 4, f"city {number % 100}", "n" * 40)


def cases(url: str) -> dict[str, Callable[[int], None]]:
    """Write the rows if they are missing, and return the cases."""
    db = pytikv.TransactionClient.connect(url)
    if orders.get(db.snapshot(), ROWS - 1) is None:
        with db.batch() as writer:
            for number in range(ROWS):
                writer.put(orders, order(number))

    def rows(query: Select[Any]) -> Callable[[int], None]:
        def run(n: int) -> None:
            while n > 0:
                n -= len(list(query.iter(db.snapshot())))

        return run

    def pages(query: Select[Any]) -> Callable[[int], None]:
        def run(n: int) -> None:
            cursor = None
            for _ in range(n):
                cursor = query.limit(PAGE_ROWS).page(db.snapshot(), cursor).cursor

        return run

    paid = orders.select(status="paid").order_by("id")
    return {
        "whole": rows(orders.select()),
        "by_index": rows(orders.select(customer=7)),
        "by_range": rows(orders.select(orders.c.total >= 0, orders.c.total < 250)),
        "page": pages(orders.select(customer=7).order_by("id")),
        "page_of_rows": pages(paid),
        "page_of_entries": pages(paid.only("id", "total", "city")),
    }
