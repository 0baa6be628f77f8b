"""What a backup costs beside a plain scan, and a restore beside writing in batches: time and peak memory.

Each step runs in its own process. A round fills a new store, scans it, backs it up into a local folder, and restores
the backup into another new store. The memory of a step with an embedded store includes that store's caches, so the
plain step's memory stands beside it.

    python benchmarks/backup_measures.py PAIRS [--value-bytes N] [--store embedded|served] [--kind txn|raw] [--rounds N]
"""

import argparse
import contextlib
import dataclasses
import json
import statistics
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import harness
import report
from contest import Effort
from harness import Unavailable
from report import Line

_GOAL_RATIO = 1.3
_GOAL_MB = 200
_LARGE_BYTES = 5_000_000

Round = dict[str, dict[str, float]]


@dataclasses.dataclass(frozen=True)
class Case:
    pairs: int
    value_bytes: int = 100
    store: str = "embedded"
    kind: str = "txn"

    def __str__(self) -> str:
        return f"{self.pairs:,} {self.kind} pairs of {self.value_bytes:,} bytes, {self.store}"


def measure(effort: Effort) -> list[Line]:
    """Small and large values, in an embedded store and through `pytikv serve`."""
    pairs = effort.largest_store
    served, large = min(pairs, 10**6), min(pairs // 5000, 200)
    cases = [
        Case(pairs),
        Case(served, store="served"),
        Case(large, _LARGE_BYTES),
        Case(large, _LARGE_BYTES, "served"),
        Case(served // 10, store="served", kind="raw"),
    ]
    return [line for case in cases for line in lines(case, 1 if case.pairs > 10**6 else min(effort.rounds, 3))]


def lines(case: Case, count: int) -> list[Line]:
    """Measure one case in `count` rounds."""
    try:
        rounds = [_round(case) for _ in range(count)]
    except Unavailable as error:
        return [Line(f"backup of {case}", skipped=str(error))]
    return [*_compare(case, rounds, "backup", "scan"), *_compare(case, rounds, "restore", "fill")]


def _compare(case: Case, rounds: list[Round], ours: str, plain: str) -> list[Line]:
    def median(step: str, figure: str) -> float:
        return statistics.median(each[step][figure] for each in rounds)

    ratios = [each[ours]["seconds"] / each[plain]["seconds"] for each in rounds]
    times = (
        f"{median(ours, 'seconds'):.1f} s, {plain} {median(plain, 'seconds'):.1f} s; "
        f"CPU time {median(ours, 'cpu'):.1f} s and {median(plain, 'cpu'):.1f} s"
    )
    name, peak = f"{ours} of {case}", max(each[ours]["mb"] for each in rounds)
    return [
        Line(f"{name}, time", f"x {plain}", statistics.median(ratios), _GOAL_RATIO, detail=times, load=harness.load()),
        Line(f"{name}, peak memory", "MB", peak, _GOAL_MB, detail=f"{plain} {median(plain, 'mb'):.0f} MB"),
    ]


def _round(case: Case) -> Round:
    with harness.scratch() as directory:
        folder = directory / "backup"
        with _store(case, directory / "source") as url:
            found = {step: _step(step, url, folder, case) for step in ("fill", "scan", "backup")}
        with _store(case, directory / "target") as url:
            return found | {"restore": _step("restore", url, folder, case)}


@contextlib.contextmanager
def _store(case: Case, path: Path) -> Iterator[str]:
    if case.store == "embedded":
        yield f"embedded://{path}"
        return
    command = [sys.executable, "-m", "pytikv", "serve", "--api-version", "2", str(path)]
    with harness.server(
        [*command, *(f"--{name}=127.0.0.1:0" for name in ("pd-addr", "addr", "status-addr"))]
    ) as server:
        yield server.url


def _step(step: str, url: str, folder: Path, case: Case) -> dict[str, float]:
    arguments = map(
        str, (harness.WORKERS / "backup_step.py", step, url, folder, case.kind, case.pairs, case.value_bytes)
    )
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise Unavailable(f"{step} failed: {done.stderr.strip()[-300:]}")
    return dict(json.loads(done.stdout))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pairs", type=int)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--store", choices=["embedded", "served"], default="embedded")
    parser.add_argument("--kind", choices=["txn", "raw"], default="txn")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    report.show(lines(Case(given.pairs, given.value_bytes, given.store, given.kind), given.rounds))
