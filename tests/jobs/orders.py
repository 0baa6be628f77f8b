"""Tables and functions that the processes of a pool can import, and a caller for tests to kill.

python -m tests.jobs.orders URL JOB
"""

import dataclasses
import os
import sys
from pathlib import Path

import pytikv
from pytikv.model import Ref, Table
from pytikv.tools.cli.workers import WorkerFlags

ROWS = 120


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    tags: list[str]
    raised: int = 0


@dataclasses.dataclass
class Customer:
    id: int


def orders(**options):
    return Table("order", Order, key="id", **options)


def with_reference():
    customers = Table("customer", Customer, key="id")
    return customers, orders(index=["customer"], refs={"customer": Ref(customers, on_delete="cascade")})


def some_orders():
    return [Order(at, at % 7, ["a", "b", "c"][: at % 4]) for at in range(ROWS)]


def raise_by_one(order):
    return {"raised": order.raised + 1}


def fail_at_70(order):
    return {"raised": order.raised + 1 // (order.id != 70)}


def die_once_at_70(mark, order):
    if order.id == 70 and not Path(mark).exists():
        Path(mark).touch()
        os._exit(1)
    return raise_by_one(order)


def main(url, job):
    def tell(progress):
        print(progress.rows, flush=True)

    with pytikv.TransactionClient.connect(url) as db, WorkerFlags(processes=2).executor() as pool:
        options = {"batch": 5, "rate": 20, "executor": pool, "on_progress": tell}
        if job == "build":
            orders(index=["customer"]).build_index(db, "customer", **options)
        else:
            orders().select().allow_scan().backfill(db, raise_by_one, name="raise", **options)


if __name__ == "__main__":
    main(*sys.argv[1:])
