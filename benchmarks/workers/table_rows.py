"""Cases for `counted.py` that handle N rows of a table with two indexes. They also run with older versions."""

import asyncio
import functools
import uuid
from collections.abc import Callable
from typing import Any

import loop
from tables import Person, person

import pytikv
from pytikv.model import Table

_QUERIED_ROWS = 2000


def cases(url: str) -> dict[str, loop.Case]:
    """Connect, and return the cases. Each process has its own tables."""
    db = pytikv.TransactionClient.connect(url)
    suffix = uuid.uuid4().hex[:6]
    filled: dict[int, Table[Person]] = {}

    def table(name: str) -> Table[Person]:
        return Table(f"{name}_{suffix}", Person, key="id", index=["age", ("city", "age")])

    def fill(table: Table[Person], records: list[Person]) -> None:
        with db.batch() as writer:
            for record in records:
                writer.put(table, record)
        assert writer.result.written == len(records)

    def batch_put(n: int) -> None:
        # The neutral server accepts every insert, so the same rows count as new each time.
        fill(written, _people(n))

    def check(n: int) -> None:
        # Only the first run with this number writes rows, and that run is not counted.
        if n not in filled:
            filled[n] = table(f"checked{n}")
            fill(filled[n], _people(n))
        report = filled[n].check(db)
        assert (report.rows, report.entries, report.found) == (n, 2 * n, 0)

    def get(n: int) -> None:
        if n not in filled:
            filled[n] = table(f"read{n}")
            fill(filled[n], _people(n))
        rows, snapshot = filled[n], db.snapshot()
        for record in _people(n):
            rows.get(snapshot, record.id)

    def read(call: Callable[[Table[Person], pytikv.Snapshot], object], per_call: int, n: int) -> None:
        if 0 not in filled:
            filled[0] = table("queried")
            fill(filled[0], _people(_QUERIED_ROWS))
        snapshot = db.snapshot()
        for _ in range(max(1, n // per_call)):
            call(filled[0], snapshot)

    def of_working_age(rows: Table[Person]) -> Any:
        return rows.select(rows.c.age >= 20, rows.c.age < 60)

    def two_pages(rows: Table[Person], snapshot: pytikv.Snapshot) -> None:
        query = of_working_age(rows).order_by("age").limit(20)
        assert len(query.page(snapshot, query.page(snapshot).cursor).rows) == 20

    def filtered(rows: Table[Person], snapshot: pytikv.Snapshot) -> None:
        list(of_working_age(rows).where(rows.c.id >= 0).order_by("id").iter(snapshot))

    def put(rows: Table[Person], n: int) -> None:
        for record in _people(n):
            with db.begin() as txn:
                rows.put(txn, record)

    def put_uncommitted(n: int) -> None:
        txn = db.begin()
        for record in _people(n):
            plain.put(txn, record)
        txn.rollback()

    async def in_async_transaction(is_put: bool, n: int) -> None:
        async with pytikv.AsyncTransactionClient.connect(url) as client:
            txn = await client.begin()
            await plain.put(txn, _people(n)[0])
            for record in _people(n):
                await (plain.put(txn, record) if is_put else plain.get(txn, 1000))
            await txn.rollback()

    written, plain = table("written"), Table(f"plain_{suffix}", Person, key="id")
    return {
        "batch_put": batch_put,
        "check": check,
        "get": get,
        "first": functools.partial(read, lambda rows, at: rows.select(age=30).first(at), 1),
        "page_by_key": functools.partial(read, lambda rows, at: rows.select().limit(20).page(at), 1),
        "page_by_index": functools.partial(read, two_pages, 2),
        "whole_table": functools.partial(read, lambda rows, at: list(rows.select().iter(at)), _QUERIED_ROWS),
        "filtered": functools.partial(read, filtered, _QUERIED_ROWS),
        "put": functools.partial(put, plain),
        "put_indexed": functools.partial(put, table("replaced")),
        "put_uncommitted": put_uncommitted,
        "async_get_own": lambda n: asyncio.run(in_async_transaction(False, n)),
        "async_put_uncommitted": lambda n: asyncio.run(in_async_transaction(True, n)),
    }


@functools.cache
def _people(n: int) -> list[Person]:
    return [person(1000 + number) for number in range(n)]
