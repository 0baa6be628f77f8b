"""The time of a query that could use an index full of deleted entries, beside that of each single index.

All orders were pending and are now done. The query asks for the pending orders of one customer.

    python benchmarks/deleted_entries.py [URL]          # by default a store in memory; about a minute
"""

import argparse
import dataclasses
import statistics
import time
import uuid

from on_tikv import duration, print_head, print_row

import pytikv
from pytikv.model import Select, Table

_CUSTOMERS = 4000
_ORDERS = 20_000
_BATCH = 1000


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    status: str


def _fill(db: pytikv.TransactionClient, orders: Table[Order]) -> None:
    for status in ("pending", "done"):
        for first in range(0, _ORDERS, _BATCH):
            orders.put_many(db, [Order(id, id % _CUSTOMERS, status) for id in range(first, first + _BATCH)])


def _cells(db: pytikv.TransactionClient, query: Select[Order], runs: int) -> list[str]:
    seconds = []
    for customer in range(runs):
        began = time.perf_counter()
        assert query.where(customer=customer).all(db) == []
        seconds.append(time.perf_counter() - began)
    return [duration(one) for one in (statistics.median(seconds), statistics.mean(seconds), max(seconds))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url", nargs="?", default="embedded://:memory:")
    url = parser.parse_args().url
    if not url:
        parser.error("the URL is empty")
    orders = Table(f"order_{uuid.uuid4().hex}", Order, key="id", index=["status", "customer"])
    pending = orders.select(status="pending")
    with pytikv.TransactionClient.connect(url, timeout=60) as db:
        _fill(db, orders)
        print_head("median", "mean", "slowest")
        print_row(["trial of both indexes", *_cells(db, pending, 1000)])
        print_row(['`using("customer")`', *_cells(db, pending.using("customer"), 1000)])
        print_row(['`using("status")`', *_cells(db, pending.using("status"), 10)])
        orders.truncate(db)


if __name__ == "__main__":
    main()
