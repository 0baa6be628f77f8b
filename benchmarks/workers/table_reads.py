"""Cases for `counted.py` that read many rows of a table. An operation is a row, or for the pages a page."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import pytikv
from pytikv.model import Index, Table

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

    def rows(**query: Any) -> Callable[[int], None]:
        def run(n: int) -> None:
            while n > 0:
                n -= len(list(orders.query(db.snapshot(), **query)))

        return run

    def pages(**query: Any) -> Callable[[int], None]:
        def run(n: int) -> None:
            cursor = None
            for _ in range(n):
                cursor = orders.page(db.snapshot(), limit=PAGE_ROWS, cursor=cursor, **query).cursor

        return run

    return {
        "whole": rows(),
        "by_index": rows(customer=7),
        "by_range": rows(total=(0, 250)),
        "page": pages(customer=7),
        "page_of_rows": pages(status="paid"),
        "page_of_entries": pages(status="paid", fields=("id", "total", "city")),
    }
