"""Worker for everyday queries. The arguments are the URL, a prefix, and how many asyncio tasks call at once.

With 0 tasks, one thread uses a blocking client.
"""

import asyncio
import dataclasses
import functools
import sys
from collections.abc import Callable
from typing import Any

import loop

import pytikv
from pytikv.model import Table

_ROWS = 1000
_CUSTOMERS = 200
_SHOPS = 20


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    status: str
    shop: int
    total: int
    note: str


_Call = Callable[[Any, int], Any]
"""Runs a query with a client. The number gives each call other values."""


def _calls(orders: Table[Order]) -> dict[str, tuple[_Call, int]]:
    """Return each call with the number of rows that it finds."""
    return {
        "five": (lambda db, at: orders.select(customer=at % _CUSTOMERS).all(db), 5),
        "count": (lambda db, at: orders.select(shop=at % _SHOPS).count(db), 50),
        "two_indexes": (lambda db, at: orders.select(customer=at % _CUSTOMERS, status="paid").all(db), 5),
        "page": (lambda db, at: orders.select(shop=at % _SHOPS).order_by("id").limit(25).page(db), 25),
    }


def _size(result: Any) -> int:
    return result if isinstance(result, int) else len(getattr(result, "rows", result))


def _in_thread(db: pytikv.TransactionClient, call: _Call, rows: int, n: int) -> None:
    for at in range(n):
        assert _size(call(db, at)) == rows


async def _in_tasks(db: pytikv.AsyncTransactionClient, tasks: int, call: _Call, rows: int, n: int) -> None:
    numbers = iter(range(n))

    async def work() -> None:
        for at in numbers:
            assert _size(await call(db, at)) == rows

    await asyncio.gather(*(work() for _ in range(tasks)))


def cases(url: str, prefix: str, tasks: str) -> dict[str, loop.Case]:
    """Connect, fill the table, and return the cases."""
    orders = Table("order", Order, key="id", index=["customer", "status", "shop"], prefix=prefix.encode())
    db = pytikv.TransactionClient.connect(url)
    orders.put_many(db, [Order(id, id % _CUSTOMERS, "paid", id % _SHOPS, id, "n" * 30) for id in range(_ROWS)])
    calls = _calls(orders)
    if not int(tasks):
        return {name: functools.partial(_in_thread, db, *call) for name, call in calls.items()}

    run = asyncio.new_event_loop().run_until_complete
    shared = run(pytikv.AsyncTransactionClient.connect(url))
    return {name: lambda n, call=call: run(_in_tasks(shared, int(tasks), *call, n)) for name, call in calls.items()}


if __name__ == "__main__":
    loop.serve(cases(*sys.argv[1:]), version=pytikv.__version__)
