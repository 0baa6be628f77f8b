"""Reading a table as Arrow, compared with the plain scan of its stored pairs and with making records.

The rows have six fields. The neutral server takes almost no time, so the client's work decides there. `pytikv serve`
reads versions, as TiKV does, and the client decodes a page while the store reads the next. The goals are for elapsed
time.
"""

import collections
import dataclasses
import datetime
import statistics
import time
from collections.abc import Callable

import harness
from contest import Effort
from report import Line

import pytikv
from pytikv.errors import ConfigError
from pytikv.model import Table
from pytikv.model.bulk import load

_NAME = "table as Arrow"
_ROUNDS = 7
_MAX_ROWS = 100_000
Times = dict[str, list[float]]


# `load_tables` has the same class, but importing it declares a table that clashes with that of `model_contention`.
@dataclasses.dataclass
class Article:
    """A row with a field of each usual type."""

    id: int
    name: str
    price: float
    count: int
    date: datetime.date
    is_active: bool


def measure(effort: Effort) -> list[Line]:
    """Read the same rows in three ways, in interleaved rounds."""
    rows = min(effort.largest_store, _MAX_ROWS)
    try:
        with harness.neutral_server(txn=True) as server:
            elapsed, cpu = _rounds(server.url, rows)
        with harness.our_server() as server:
            served, _ = _rounds(server.url, rows)
    except (ConfigError, harness.Unavailable) as error:
        return [Line(_NAME, skipped=str(error))]
    return [
        _ratio("times the plain scan", elapsed["arrow"], elapsed["scan"], rows, goal=1.3),
        _ratio("times the plain scan, from pytikv serve", served["arrow"], served["scan"], rows, goal=1.3),
        _ratio("times making records", elapsed["arrow"], elapsed["records"], rows, goal=1),
        _ratio("times the client's CPU of the plain scan", cpu["arrow"], cpu["scan"], rows),
        _ratio("times the client's CPU of making records", cpu["arrow"], cpu["records"], rows),
    ]


def _rounds(url: str, rows: int) -> tuple[Times, Times]:
    """Return the elapsed time and the CPU time of each round."""
    table = Table("arrow-article", Article, key="id")
    elapsed: Times = collections.defaultdict(list)
    cpu: Times = collections.defaultdict(list)
    with pytikv.TransactionClient.connect(url) as db:
        load(db, table, map(_article, range(rows)))
        snapshot, (start, end) = db.snapshot(), table.rows.layout.everything()[0]
        ways: dict[str, Callable[[], object]] = {
            "scan": lambda: collections.deque(snapshot.scan(start, end), 0),
            "records": lambda: collections.deque(table.select().iter(snapshot), 0),
            "arrow": lambda: collections.deque(table.select().arrow(snapshot).batches(), 0),
        }
        assert table.select().arrow(snapshot).read_all().num_rows == rows
        for _ in range(_ROUNDS):
            for name, read in ways.items():
                began, cpu_began = time.perf_counter(), time.process_time()
                read()
                elapsed[name].append(time.perf_counter() - began)
                cpu[name].append(time.process_time() - cpu_began)
    return elapsed, cpu


def _article(number: int) -> Article:
    day = datetime.date(2020, 1, 1) + datetime.timedelta(number % 2000)
    return Article(number, f"Article {number * 7919 % 10**6}", number / 100, number % 9973, day, number % 3 > 0)


def _ratio(name: str, above: list[float], below: list[float], rows: int, *, goal: float | None = None) -> Line:
    ratios = [one / other for one, other in zip(above, below, strict=True)]
    detail = " against ".join(f"{statistics.median(times) / rows * 1e6:.2f} us" for times in (above, below))
    spread = harness.quartiles(ratios)
    return Line(
        f"{_NAME}, {name}",
        "x",
        statistics.median(ratios),
        goal,
        detail=f"{detail} a row",
        spread=spread,
        load=harness.load(),
    )
