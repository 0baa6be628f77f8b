"""The client's CPU time for a restored row, beside version 0.3.0, in alternating rounds on `pytikv serve`.

A row has 400 bytes, a unique index and another index.

    python benchmarks/restore_cpu.py [ROWS [ROUNDS]]
"""

import contextlib
import dataclasses
import random
import sys

import harness
import instructions
import report
from load_cpu import BEFORE, cpu_line
from report import Line

import pytikv
from pytikv.backup import backup
from pytikv.model import Table
from pytikv.model.bulk import load


@dataclasses.dataclass
class Member:
    id: int
    email: str
    city: str
    note: str


def save_members(folder: str, rows: int) -> None:
    """Write a backup with so many rows."""
    rng, table = random.Random(1), Table("member", Member, key="id", unique=["email"], index=["city"])
    members = (Member(n, f"member{n}@example.org", f"city {n % 997}", rng.randbytes(170).hex()) for n in range(rows))
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        load(db, table, members)
        backup(db, folder)


def line(rows: int, rounds: int) -> Line:
    """Return the CPU time as a multiple of that before."""
    with contextlib.ExitStack() as stack:
        folder = str(stack.enter_context(harness.scratch()))
        save_members(folder, rows)
        url = stack.enter_context(harness.our_server(api_version=2)).url
        packages = {"0.3.0": stack.enter_context(instructions.source_at(BEFORE)), "now": harness.ROOT / "src"}
        entries = []
        for name, package in packages.items():
            worker = harness.Worker(name, "restored_rows.py", url, folder, package=package)
            stack.callback(worker.close)
            entries.append(harness.Entry(name, worker, "restore", operations=rows))
        harness.interleave(entries, rounds=rounds, round_seconds=0)
    return cpu_line("restore", *entries)


if __name__ == "__main__":
    given = [*map(int, sys.argv[1:3]), *(50_000, 5)[len(sys.argv) - 1 :]]
    report.show([line(given[0], given[1])])
