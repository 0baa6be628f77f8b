"""The client's CPU time for a loaded row, beside version 0.3.0, in alternating rounds on the neutral server.

A row has 400 bytes, an expiry, a unique index and another index.

    python benchmarks/load_cpu.py [ROWS [ROUNDS [SOURCE ...]]]      sources: records, csv, jsonl, parquet
"""

import contextlib
import statistics
import sys
from collections.abc import Sequence
from typing import Final

import harness
import instructions
import report
from report import Line

BEFORE: Final = "f4ee9b90"
_GOAL: Final = 0.5


def lines(rows: int, rounds: int, sources: Sequence[str]) -> list[Line]:
    """Return one line for each kind of source: its CPU time as a multiple of that before."""
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(harness.neutral_server(txn=True)).url
        folder = str(stack.enter_context(harness.scratch()))
        packages = {"0.3.0": stack.enter_context(instructions.source_at(BEFORE)), "now": harness.ROOT / "src"}
        workers = []
        for name, package in packages.items():
            workers.append(harness.Worker(name, "loaded_rows.py", url, folder, package=package))
            stack.callback(workers[-1].close)
        return [_line(workers, source, rows, rounds) for source in sources]


def _line(workers: Sequence[harness.Worker], source: str, rows: int, rounds: int) -> Line:
    entries = [harness.Entry(worker.name, worker, source, operations=rows) for worker in workers]
    # The first run writes the file.
    for worker in workers:
        worker.run(source, rows)
    harness.interleave(entries, rounds=rounds, round_seconds=0)
    return cpu_line(f"load of {source}", *entries)


def cpu_line(what: str, then: harness.Entry, now: harness.Entry) -> Line:
    """Return the CPU time of a job as a multiple of that in 0.3.0, by the medians of alternating rounds."""
    ratios = [after / before for after, before in zip(now.cpu_seconds, then.cpu_seconds, strict=True)]
    now_us, then_us = (statistics.median(entry.cpu_seconds) * 1e6 for entry in (now, then))
    return Line(
        f"{what}, times the client's CPU time in 0.3.0",
        unit="x",
        value=round(statistics.median(ratios), 2),
        goal=_GOAL,
        detail=f"{now_us:.0f} µs for a row against {then_us:.0f}",
        load=harness.load(),
    )


if __name__ == "__main__":
    given = [*map(int, sys.argv[1:3]), *(20_000, 9)[len(sys.argv) - 1 :]]
    report.show(lines(given[0], given[1], sys.argv[3:] or ("records", "csv", "jsonl", "parquet")))
