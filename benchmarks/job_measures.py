"""How much faster 8 jobs build an index and check than one, if the neutral server responds after 5 ms.

Each run has a table of its own, in one region. The time of a build does not include the 2 s in which it waits for
other programs to notice the index.

    python benchmarks/job_measures.py [ROWS [ROUNDS]]
"""

import dataclasses
import statistics
import sys
import time
import uuid
from collections.abc import Callable
from typing import Final

import harness
import report
from contest import Effort
from report import Line

import pytikv
from pytikv.model import Table
from pytikv.model.schema.catalog.leases import LEASE_S

_DELAY_MS: Final = 5
_JOBS: Final = 8
_GOAL: Final = 4.0


@dataclasses.dataclass
class User:
    id: int
    email: str
    city: str


def measure(effort: Effort) -> list[Line]:
    try:
        return lines(effort.import_rows // 2, min(effort.rounds, 3))
    except harness.Unavailable as error:
        return [Line("jobs of a table", skipped=str(error))]


def lines(rows: int, count: int) -> list[Line]:
    """Time each kind of work on `rows` rows with one job and with several, in turns for `count` rounds."""
    with (
        harness.neutral_server(txn=True, delay_ms=_DELAY_MS) as server,
        pytikv.TransactionClient.connect(server.url) as db,
    ):
        rounds = [(_seconds(db, rows, 1), _seconds(db, rows, _JOBS)) for _ in range(count)]
    found = []
    for work in rounds[0][0]:
        one, many = ([pair[side][work] for pair in rounds] for side in (0, 1))
        rates = [rows / statistics.median(seconds) for seconds in (one, many)]
        found.append(
            Line(
                f"{work} with {_JOBS} jobs, times the speed of one, responses after {_DELAY_MS} ms",
                "x",
                rates[1] / rates[0],
                _GOAL,
                lower_is_better=False,
                detail=f"{rates[1]:,.0f} rows/s against {rates[0]:,.0f}, {rows:,} rows",
                load=harness.load(),
                rounds={"one job": one, "several jobs": many},
            )
        )
    return found


def _seconds(db: pytikv.TransactionClient, rows: int, jobs: int) -> dict[str, float]:
    name = f"user_{uuid.uuid4().hex[:6]}"
    plain, table = Table(name, User, key="id"), Table(name, User, key="id", index=["city"])
    with db.batch() as writer:
        for number in range(rows):
            writer.put(plain, User(number, f"user{number}@example.org", f"city {number % 1000}"))
    return {
        "build_index": _timed(lambda: table.build_index(db, "city", jobs=jobs).changed, rows) - LEASE_S,
        "check": _timed(lambda: table.check(db, jobs=jobs).entries, rows),
    }


def _timed(work: Callable[[], int], expected: int) -> float:
    start = time.perf_counter()
    done = work()
    assert done == expected, done
    return time.perf_counter() - start


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if sys.argv[1:] else 50_000, int(sys.argv[2]) if sys.argv[2:] else 3))
