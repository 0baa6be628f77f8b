"""The CPU time of a load with a pool of processes, beside the same load in one process, on the neutral server.

The rows are those of `load_cpu.py`, in a folder of four files. The start of the workers does not count.

    python benchmarks/load_workers.py [ROWS [PROCESSES [FORMAT ...]]]
"""

import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, Final

import harness
import report
from report import Line

sys.path.append(str(harness.WORKERS))

from loaded_rows import members, new_table

import pytikv
from pytikv.model.bulk import load
from pytikv.model.export import export

_FILES: Final = 4
_barrier: Any = None


def _start(barrier: Any) -> None:
    global _barrier
    _barrier = barrier


def _cpu_seconds(_: int) -> float:
    # Each worker gets one of these tasks, because none returns before all have begun.
    _barrier.wait(120)
    return time.process_time()


def _write_files(folder: Path, format: str, rows: int) -> None:
    folder.mkdir()
    for number in range(_FILES):
        with pytikv.TransactionClient.connect("embedded://:memory:") as db:
            load(db, table := new_table(), members(rows)[rows * number // _FILES : rows * (number + 1) // _FILES])
            export(db, table, folder / f"{number}.{format}")


def lines(rows: int, processes: int, formats: list[str]) -> list[Line]:
    """Return two lines for each format."""
    context, found = multiprocessing.get_context("spawn"), []
    with (
        harness.neutral_server(txn=True) as server,
        harness.scratch() as top,
        pytikv.TransactionClient.connect(server.url) as db,
        ProcessPoolExecutor(processes, context, _start, (context.Barrier(processes),)) as pool,
    ):

        def measured(format: str, **options: Any) -> tuple[float, float]:
            workers, caller = sum(pool.map(_cpu_seconds, range(processes))), time.process_time()
            assert load(db, new_table(), top / format, checkpoint=top / "state", **options).rows == rows
            return time.process_time() - caller, sum(pool.map(_cpu_seconds, range(processes))) - workers

        for format in formats:
            _write_files(top / format, format, rows)
            # The first run imports the modules.
            measured(format, executor=pool)
            (alone, _), (caller, workers) = measured(format), measured(format, executor=pool)
            detail = f"{(caller + workers) / rows * 1e6:.0f} µs for a row against {alone / rows * 1e6:.0f}"
            title = f"load of {format} with {processes} processes"
            found.append(
                Line(f"{title}, times the CPU time of one", "x", (caller + workers) / alone, 1.2, detail=detail)
            )
            found.append(Line(f"{title}, share of the caller", "%", 100 * caller / (caller + workers), 2))
    return found


if __name__ == "__main__":
    given = [*map(int, sys.argv[1:3]), *(400_000, 4)[len(sys.argv) - 1 :]]
    report.show(lines(given[0], given[1], sys.argv[3:] or ["csv", "parquet"]))
