"""The CPU time of calls on rows in the embedded store on disk, beside SQLAlchemy's ORM on SQLite.

    python benchmarks/beside_sqlite.py [--rows 10000] [--rounds 5]

Both sides commit durably, and have a unique index and another index. Each round has new stores, the sides take turns,
and the shortest time of each counts. For the update and the delete of a tenth, the ORM loads each object.
"""

import argparse
import dataclasses
import gc
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import harness
import sqlalchemy as sa
from features.floors import cpu_s
from features.inputs import DEPOT_ROWS, code_of
from sqlalchemy import orm

import pytikv
from pytikv.model import Sum, Table

_CALLS: Final = 200
_CHUNK_ROWS: Final = 1000

Work = dict[str, tuple[int, Callable[[], object]]]
"""The cases in their order, each with its number of calls or rows."""


@dataclasses.dataclass
class Part:
    id: int
    code: str
    depot: int
    stock: int
    note: str


class Base(orm.DeclarativeBase):
    pass


class SqlPart(Base):
    __tablename__ = "part"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    code: orm.Mapped[str] = orm.mapped_column(unique=True)
    depot: orm.Mapped[int] = orm.mapped_column(index=True)
    stock: orm.Mapped[int]
    note: orm.Mapped[str]


def _chunks(cls: Callable[..., Any], rows: int) -> Iterator[list[Any]]:
    for at in range(0, rows, _CHUNK_ROWS):
        numbers = range(at, min(at + _CHUNK_ROWS, rows))
        yield [cls(id=n, code=code_of(n), depot=n % (rows // DEPOT_ROWS), stock=n % 90, note="n" * 60) for n in numbers]


def _each(below: int, call: Callable[[int], object]) -> tuple[int, Callable[[], object]]:
    return _CALLS, lambda: [call(n * 7919 % below) for n in range(_CALLS)]


def _of_pytikv(db: pytikv.TransactionClient, rows: int) -> Work:
    parts = Table("part", Part, key="id", unique=["code"], index=["depot"])
    c, depots = parts.c, rows // DEPOT_ROWS
    tenth = parts.select(c.id < rows // 10)
    return {
        "`insert_many`, per row": (rows, lambda: [parts.insert_many(db, chunk) for chunk in _chunks(Part, rows)]),
        "`get`": _each(rows, lambda n: parts.get(db, n)),
        "20 rows by an index": _each(depots, lambda n: parts.select(depot=n).all(db)),
        "`count` of 20 rows": _each(depots, lambda n: parts.select(depot=n).count(db)),
        "`update` of one row": _each(rows, lambda n: parts.update(db, n, stock=c.stock + 1)),
        "reading all rows, per row": (rows, lambda: parts.select().all(db)),
        "a sum, per row": (rows, lambda: parts.select().aggregate(db, total=Sum("stock"))),
        "`update` of a tenth, per row": (rows // 10, lambda: tenth.update(db, stock=c.stock + 1)),
        "`delete` of a tenth, per row": (rows // 10, lambda: tenth.delete(db)),
    }


def _of_orm(engine: sa.Engine, rows: int) -> list[Callable[[], object]]:
    def session(work: Callable[[orm.Session], object]) -> None:
        with orm.Session(engine) as one, one.begin():
            work(one)

    def each(below: int, work: Callable[[orm.Session, int], object]) -> Callable[[], object]:
        return _each(below, lambda n: session(lambda s: work(s, n)))[1]

    depots, tenth = rows // DEPOT_ROWS, sa.select(SqlPart).where(SqlPart.id < rows // 10)
    return [
        lambda: [session(lambda s, chunk=chunk: s.add_all(chunk)) for chunk in _chunks(SqlPart, rows)],
        each(rows, lambda s, n: s.get(SqlPart, n)),
        each(depots, lambda s, n: s.scalars(sa.select(SqlPart).filter_by(depot=n)).all()),
        each(depots, lambda s, n: s.scalar(sa.select(sa.func.count()).where(SqlPart.depot == n))),
        each(rows, lambda s, n: s.execute(sa.update(SqlPart).filter_by(id=n).values(stock=SqlPart.stock + 1))),
        lambda: session(lambda s: s.scalars(sa.select(SqlPart)).all()),
        lambda: session(lambda s: s.scalar(sa.select(sa.func.sum(SqlPart.stock)))),
        lambda: session(lambda s: [setattr(part, "stock", part.stock + 1) for part in s.scalars(tenth)]),
        lambda: session(lambda s: [s.delete(part) for part in s.scalars(tenth)]),
    ]


def _round(folder: Path, rows: int) -> dict[str, list[float]]:
    """Return the microseconds of pytikv and of the ORM for each case."""
    engine = sa.create_engine(f"sqlite:///{folder}/orm.db")
    Base.metadata.create_all(engine)
    times: dict[str, list[float]] = {}
    with pytikv.connect(f"embedded://{folder}/store") as db:
        for (name, (count, ours)), theirs in zip(_of_pytikv(db, rows).items(), _of_orm(engine, rows), strict=True):
            for work in (ours, theirs):
                gc.collect()
                times.setdefault(name, []).append(cpu_s(work) / count * 1e6)
    engine.dispose()
    return times


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args(arguments)
    rounds = []
    for _ in range(options.rounds):
        with harness.scratch() as folder:
            rounds.append(_round(folder, options.rows))
    print("| CPU time | pytikv | ORM on SQLite | ratio |\n|---|---|---|---|")
    for name in rounds[0]:
        ours, theirs = map(min, zip(*(times[name] for times in rounds), strict=True))
        print(f"| {name} | {ours:.1f} µs | {theirs:.1f} µs | {ours / max(theirs, 1e-3):.2f} |")


if __name__ == "__main__":
    main()
