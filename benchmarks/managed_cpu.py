"""Compares the CPU time of writes to a managed table with that of the same class without migrations.

python benchmarks/managed_cpu.py [ROUNDS]

Both tables are in one embedded store, where a call has no network to hide behind. They take turns in short rounds, and
the figure is the median of the rounds' ratios.
"""

from __future__ import annotations

import dataclasses
import statistics
import sys
import tempfile
import time
import typing
from collections.abc import Callable
from typing import Any, Final

import report
from report import Line

import pytikv
from pytikv.model import Migrations, Table, columns

_GOAL: Final = 1.05
_ROWS: Final = 40


@dataclasses.dataclass
class User:
    """The class that writes."""

    id: int
    email: str
    city: str = "Oslo"
    name: str = "Kari Nordmann"
    credit: int = 0
    score: float = 0.5
    is_active: bool = True
    note: str | None = None


@dataclasses.dataclass
class NextUser(User):
    """The class of the next release, whose migration is applied."""

    plan: str = "free"


_FormerUser: Final = dataclasses.make_dataclass(
    "User", [("remark" if name == "note" else name, hint) for name, hint in typing.get_type_hints(User).items()]
)
_CASES: Final[dict[str, tuple[list[type], dict[str, Any]]]] = {
    "the class of the schema": ([User], {}),
    "a check": ([User], {"checks": {"credit": columns(User).credit >= 0}}),
    "a renamed field": ([_FormerUser, User], {}),
    "an omitted field": ([NextUser], {}),
}
"""The classes of the migrations, and further options."""

Call = Callable[[pytikv.TransactionClient, Table[User], list[User]], object]


def _in_batch(db: pytikv.TransactionClient, users: Table[User], rows: list[User]) -> None:
    with db.batch() as writer:
        for row in rows:
            writer.put(users, dataclasses.replace(row, id=-row.id, email=f"-{row.email}"))


_CALLS: Final[dict[str, Call]] = {
    "insert_many": lambda db, users, rows: users.insert_many(db, rows),
    "put_many": lambda db, users, rows: users.put_many(db, rows),
    "put": lambda db, users, rows: [users.put(db, row) for row in rows[::4]],
    "update": lambda db, users, rows: [users.update(db, row.id, credit=1) for row in rows[::4]],
    "batch": _in_batch,
}


def _table(name: str, cls: type, options: dict[str, Any]) -> Table[Any]:
    return Table(name, cls, key="id", unique=["email"], index=["city"], **options)


def _migrate(db: pytikv.TransactionClient, classes: list[type], options: dict[str, Any]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        for at, cls in enumerate(classes):
            renames = {"managed.remark": "note"} if at else None
            Migrations(folder).make([_table("managed", cls, options)], "step", renames=renames)
        Migrations(folder).apply(db)


def _times(db: pytikv.TransactionClient, tables: list[Table[User]], rounds: int) -> dict[tuple[str, str], list[float]]:
    """Return the CPU seconds of each round, by the call and the table."""
    times: dict[tuple[str, str], list[float]] = {}
    for number in range(1, rounds + 1):
        rows = [User(id, f"user{id}@example.com") for id in range(number * _ROWS, (number + 1) * _ROWS)]
        tables.reverse()
        for name, call in _CALLS.items():
            for table in tables:
                began = time.process_time()
                call(db, table, rows)
                times.setdefault((name, table.name), []).append(time.process_time() - began)
    return times


def _line(title: str, managed: list[float], plain: list[float]) -> Line:
    # Whichever table comes second finds warm caches, so two rounds make one ratio.
    ratios = [sum(managed[at : at + 2]) / sum(plain[at : at + 2]) for at in range(0, len(plain), 2)]
    low, median, high = (round(one, 3) for one in statistics.quantiles(ratios))
    detail = f"{statistics.median(managed) * 1e6:.0f} µs for a round against {statistics.median(plain) * 1e6:.0f}"
    return Line(title, unit="x", value=median, goal=_GOAL, detail=detail, spread=(low, high))


def lines(rounds: int) -> list[Line]:
    """Return one line for each case and call."""
    found = []
    for case, (classes, options) in _CASES.items():
        with pytikv.connect("embedded://:memory:") as db:
            _migrate(db, classes, options)
            times = _times(db, [_table(name, User, options) for name in ("managed", "unbound")], rounds)
        found += [_line(f"{call} with {case}", times[call, "managed"], times[call, "unbound"]) for call in _CALLS]
    return found


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if len(sys.argv) > 1 else 60))
