"""Compares the CPU time of writes after migrations with that of a table whose first write has stored its schema.

python benchmarks/managed_cpu.py [ROUNDS [PART OF A CASE'S NAME]]

Both tables are in one embedded store, where a call has no network to hide behind. They take turns in short rounds, and
the figure is the median of the rounds' ratios.
"""

import dataclasses
import statistics
import sys
import tempfile
import time
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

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


@dataclasses.dataclass
class Item:
    """A record in a list."""

    sku: str
    note: str | None


@dataclasses.dataclass
class Buyer:
    """A class that writes ten nested records."""

    id: int
    email: str
    city: str = "Oslo"
    credit: int = 0
    items: list[Item] = dataclasses.field(default_factory=lambda: [Item(f"sku{at}", "gift") for at in range(10)])


def _former(cls: type, **others: Any) -> Any:
    """Return a class as it was when `note` was called `remark`."""
    hints = typing.get_type_hints(cls) | others
    return dataclasses.make_dataclass(cls.__name__, [(name.replace("note", "remark"), hints[name]) for name in hints])


class Case(NamedTuple):
    """The class that writes, those of the migrations, the path of a renamed field, and further options."""

    writer: type
    history: list[type]
    renamed: str = ""
    options: Mapping[str, Any] = {}


_BUYERS: Final = [_former(Buyer, items=types.GenericAlias(list, _former(Item))), Buyer]
_CASES: Final = {
    "the class of the schema": Case(User, [User]),
    "a check": Case(User, [User], options={"checks": {"credit": columns(User).credit >= 0}}),
    "an omitted field": Case(User, [NextUser]),
    "a list": Case(Buyer, [Buyer]),
    "a renamed field": Case(User, [_former(User), User], "remark"),
    "a rename in a list": Case(Buyer, _BUYERS, "items.remark"),
    "a rename in a msgpack list": Case(Buyer, _BUYERS, "items.remark", {"codec": "msgpack"}),
}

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


def _table(name: str, cls: type, options: Mapping[str, Any]) -> Table[Any]:
    return Table(name, cls, key="id", unique=["email"], index=["city"], **options)


def _migrate(db: pytikv.TransactionClient, case: Case) -> None:
    with tempfile.TemporaryDirectory() as folder:
        for at, cls in enumerate(case.history):
            renames = {f"managed.{case.renamed}": "note"} if at else None
            Migrations(folder).make([_table("managed", cls, case.options)], "step", renames=renames)
        Migrations(folder).apply(db)


def _times(db: pytikv.TransactionClient, tables: list[Table[User]], rounds: int) -> dict[tuple[str, str], list[float]]:
    """Return the CPU seconds of each round, by the call and the table."""
    times: dict[tuple[str, str], list[float]] = {}
    for number in range(1, rounds + 1):
        rows = [tables[0].cls(id, f"user{id}@example.com") for id in range(number * _ROWS, (number + 1) * _ROWS)]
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


def lines(rounds: int, chosen: str = "") -> list[Line]:
    """Return one line for each call and each case whose name contains `chosen`."""
    found = []
    for title, case in _CASES.items():
        if chosen not in title:
            continue
        with pytikv.connect("embedded://:memory:") as db:
            _migrate(db, case)
            times = _times(db, [_table(name, case.writer, case.options) for name in ("managed", "automatic")], rounds)
        found += [_line(f"{call} with {title}", times[call, "managed"], times[call, "automatic"]) for call in _CALLS]
    return found


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if len(sys.argv) > 1 else 60, *sys.argv[2:3]))
