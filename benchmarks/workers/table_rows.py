"""Cases for `counted.py` that handle N rows of a table with two indexes. They also run with older versions."""

from __future__ import annotations

import functools
import uuid

import loop
from tables import Person, person

import pytikv
from pytikv.model import Table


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

    def put(rows: Table[Person], n: int) -> None:
        for record in _people(n):
            with db.begin() as txn:
                rows.put(txn, record)

    def put_uncommitted(n: int) -> None:
        txn = db.begin()
        for record in _people(n):
            plain.put(txn, record)
        txn.rollback()

    written, plain = table("written"), Table(f"plain_{suffix}", Person, key="id")
    return {
        "batch_put": batch_put,
        "check": check,
        "get": get,
        "put": functools.partial(put, plain),
        "put_indexed": functools.partial(put, table("replaced")),
        "put_uncommitted": put_uncommitted,
    }


@functools.cache
def _people(n: int) -> list[Person]:
    return [person(1000 + number) for number in range(n)]
