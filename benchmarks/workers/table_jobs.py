"""The jobs of a table whose rows have 400 bytes, an expiry time and two indexes. They also run with version 0.3.0."""

import dataclasses
import sys
import uuid
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytikv
from pytikv.model import Table

JOBS = ("build", "check", "backfill", "delete")
"""In the order in which they can run."""


@dataclasses.dataclass
class Order:
    """A row of about 400 bytes."""

    id: int
    customer: int
    status: str
    note: str
    ends: datetime
    slug: str | None = None


def add_slug(order: Order) -> dict[str, str]:
    """The function of the backfill."""
    return {"slug": f"order-{order.id}"}


def new_jobs(db: pytikv.TransactionClient, rows: int) -> dict[str, Callable[..., Any]]:
    """Fill a new table, and return its jobs."""
    prefix, ends = uuid.uuid4().hex[:6].encode(), datetime.now(UTC) + timedelta(days=1)

    def declare(**options: Any) -> Table[Order]:
        return Table("order", Order, key="id", expires="ends", prefix=prefix, **options)

    first = declare()
    with db.batch() as writer:
        for at in range(rows):
            writer.put(first, Order(at, at % 977, "open", "x" * 290, ends + timedelta(seconds=at)))
    table = declare(index=["customer"])
    return {
        "build": lambda **options: table.build_index(db, "customer", **options),
        "check": lambda **options: table.check(db, **options),
        "backfill": lambda **options: table.select().allow_scan().backfill(db, add_slug, **options),
        "delete": lambda **options: table.select().allow_scan().delete_in_steps(db, **options),
    }


def cases(url: str) -> dict[str, Callable[[int], Any]]:
    """Connect, and return a case for each job. The case `fill` gives them a new table."""
    db = pytikv.TransactionClient.connect(url, timeout=120)
    jobs: dict[str, Callable[..., Any]] = {}

    def case(name: str) -> Callable[[int], None]:
        def run(n: int) -> None:
            assert jobs[name]().rows == n

        return run

    return {"fill": lambda n: jobs.update(new_jobs(db, n))} | {name: case(name) for name in JOBS}


if __name__ == "__main__":
    import loop

    loop.serve(cases(sys.argv[1]))
