"""What the everyday work with a table costs in a given store, for `on_tikv.py`.

Every step checks its result.
"""

import csv
import dataclasses
import statistics
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import backup_table
import harness
import pyarrow
from backup_table import User, some_users, table_of_users, table_prefix, times_of

import pytikv
from pytikv.client.arguments import prefix_end
from pytikv.model import Table, bulk

MIN_ROWS = 1_000
_CITIES = 10
_CALLS = 200
_PAGE_ROWS = 25
_BACKUP_STEPS = {"backup": "`backup`, rows", "verify": "`verify`, rows", "restore": "`restore --table --as`, rows"}


class Cost(NamedTuple):
    """The duration and the client's CPU time of a call or, if `is_rate`, of one row among many."""

    seconds: float
    cpu_seconds: float
    is_rate: bool


def measure(url: str, rows: int, rounds: int) -> dict[str, Cost]:
    """Return the median cost of each step. Each round has new tables, and deletes them."""
    with pytikv.TransactionClient.connect(url) as db, harness.scratch() as folder:
        source = _write_csv(folder / "users.csv", rows)
        found = [_one_round(db, source, rows) | _backup_round(db, folder, rows) for _ in range(rounds)]
    return {
        title: Cost(
            statistics.median(costs[title].seconds for costs in found),
            statistics.median(costs[title].cpu_seconds for costs in found),
            first.is_rate,
        )
        for title, first in found[0].items()
    }


def _write_csv(path: Path, rows: int) -> Path:
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(field.name for field in dataclasses.fields(User))
        writer.writerows(map(dataclasses.astuple, some_users(rows, _CITIES)))
    return path


def _one_round(db: pytikv.TransactionClient, source: Path, rows: int) -> dict[str, Cost]:
    users = table_of_users(f"bench_{uuid.uuid4().hex[:8]}")
    everyone = users.select().allow_scan()

    def by_index() -> int:
        return sum(len(users.select(city=f"city {number}").all(db)) for number in range(_CITIES))

    try:
        rates = {
            "`load` from CSV, rows": _of_rows(lambda: bulk.load(db, users, source).rows, rows),
            "`select` of the whole table, rows": _of_rows(lambda: len(everyone.all(db)), rows),
            "the same as Arrow, rows": _of_rows(lambda: len(pyarrow.table(everyone.arrow(db.snapshot()))), rows),
            "`select` by an index, rows": _of_rows(by_index, rows),
        }
        return {title: _of_calls(call) for title, call in _calls(db, users, rows).items()} | rates
    finally:
        db.delete_range(table_prefix(users.name), prefix_end(table_prefix(users.name)))


def _calls(db: pytikv.TransactionClient, users: Table[User], rows: int) -> dict[str, Callable[[int], None]]:
    def get(number: int) -> None:
        assert users.get(db, number) is not None

    def by(number: int) -> None:
        assert users.by(db, email=f"user{number}@example.org") is not None

    def page(number: int) -> None:
        first = users.select(city=f"city {number % _CITIES}").limit(_PAGE_ROWS).page(db)
        assert len(first.rows) == _PAGE_ROWS

    def insert(number: int) -> None:
        users.insert(db, User(rows + number, f"new{number}@example.org", "new city", 0, "n" * 80))

    return {"`get`": get, "`by` a unique index": by, "`page` of 25 rows by an index": page, "`insert`": insert}


def _backup_round(db: pytikv.TransactionClient, folder: Path, rows: int) -> dict[str, Cost]:
    times = backup_table.one_round(db, str(folder), rows, jobs=4, encrypt=False)
    return {title: Cost(times[step][0] / rows, times[step][1] / rows, True) for step, title in _BACKUP_STEPS.items()}


def _of_rows(step: Callable[[], int], rows: int) -> Cost:
    def checked() -> None:
        assert step() == rows

    seconds, cpu_seconds = times_of(checked)
    return Cost(seconds / rows, cpu_seconds / rows, True)


def _of_calls(call: Callable[[int], None]) -> Cost:
    seconds, cpu_seconds = times_of(lambda: list(map(call, range(_CALLS))))
    return Cost(seconds / _CALLS, cpu_seconds / _CALLS, False)
