"""The rate of a sweep on the embedded store, and what it depends on: neither live rows nor the history of deletions.

Each round fills a new store on disk. The rows have a unique index, and the expired ones lie between the live ones.

    python benchmarks/sweep_measures.py [EXPIRED_ROWS]
"""

import dataclasses
import datetime
import statistics
import sys
import tempfile
import time
from typing import NamedTuple

import harness
import report
from contest import Effort
from report import Line

import pytikv
from pytikv.model import Table

_GOAL_ROWS_S = 10_000
_GOAL_RATIO = 1.25
_SMALL_SWEEPS = 9
_SMALL_ROWS = 100
_DAY = datetime.timedelta(days=1)


@dataclasses.dataclass
class Login:
    id: int
    token: str
    until: datetime.datetime


_LOGINS = Table("login", Login, key="id", unique=["token"], expires="until", prefix=b"sweep/")


class Round(NamedTuple):
    """Seconds for the large sweep, and for a small one in an empty store and after the large one."""

    large: float
    small_before: float
    small_after: float


def measure(effort: Effort) -> list[Line]:
    return lines(effort.import_rows // 10, min(effort.rounds, 3))


def lines(expired: int, count: int) -> list[Line]:
    """Sweep `expired` rows beside as many live rows, and beside ten times as many, in `count` rounds."""
    few, many = zip(*((_round(expired, 1), _round(expired, 10)) for _ in range(count)), strict=True)
    rates = [
        Line(
            f"sweep of {expired:,} rows beside {expired * times:,} live ones, embedded",
            "rows/s",
            expired / statistics.median(one.large for one in rounds),
            _GOAL_ROWS_S,
            lower_is_better=False,
            load=harness.load(),
            rounds={"seconds": [one.large for one in rounds]},
        )
        for times, rounds in ((1, few), (10, many))
    ]
    ratios = {
        "sweep, time with ten times as many live rows": [b.large / a.large for a, b in zip(few, many, strict=True)],
        f"sweep of {_SMALL_ROWS} rows, time after {expired:,} deletions": [
            one.small_after / one.small_before for one in few + many
        ],
    }
    return rates + [
        Line(name, "x", statistics.median(values), _GOAL_RATIO, load=harness.load()) for name, values in ratios.items()
    ]


def _round(expired: int, times: int) -> Round:
    now = datetime.datetime.now(datetime.UTC)
    with tempfile.TemporaryDirectory() as folder:
        url = f"embedded://{folder}"
        with pytikv.TransactionClient.connect(url) as db, db.batch() as batch:
            for key in range(expired * (times + 1)):
                until = now + (_DAY if key % (times + 1) else -_DAY) + datetime.timedelta(milliseconds=key)
                batch.put(_LOGINS, Login(key, f"token {key}", until))
        # After a new start, the rows of a small store are in files too, as old rows are.
        with pytikv.TransactionClient.connect(url) as db:
            large = _sweep(db, expired)
            after = _small_sweep(db, now)
    with tempfile.TemporaryDirectory() as folder, pytikv.TransactionClient.connect(f"embedded://{folder}") as db:
        return Round(large, _small_sweep(db, now), after)


def _small_sweep(db: pytikv.TransactionClient, now: datetime.datetime) -> float:
    seconds = []
    for _ in range(_SMALL_SWEEPS):
        db.run(_LOGINS.put_many, [Login(-1 - key, f"small {key}", now - 2 * _DAY) for key in range(_SMALL_ROWS)])
        seconds.append(_sweep(db, _SMALL_ROWS))
    return statistics.median(seconds)


def _sweep(db: pytikv.TransactionClient, expected: int) -> float:
    start = time.perf_counter()
    deleted = _LOGINS.sweep(db).changed
    assert deleted == expected, deleted
    return time.perf_counter() - start


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if sys.argv[1:] else 10_000, 3))
