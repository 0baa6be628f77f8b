"""The features of the command line. A case returns the words of one command, which runs in a new process."""

import csv
import os
import resource
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from features.inputs import code_of
from features.world import Case, World
from pytikv.model import Migrations

PEER: Final = ("-c", "import sqlalchemy.orm")
"""The start of a command is compared with this process."""


def cpu_s(arguments: Sequence[str], compiled: Path) -> float:
    """Return the CPU time of a Python process that keeps its compiled modules in the folder `compiled`."""
    settings = {
        "PYTHONPATH": str(Path(__file__).parents[1]),
        "PYTHONPYCACHEPREFIX": os.environ.get("PYTHONPYCACHEPREFIX", str(compiled)),
        "PYTHONDONTWRITEBYTECODE": "",
    }
    began = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run([sys.executable, *arguments], env=os.environ | settings, capture_output=True, timeout=600)
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        raise RuntimeError(f"{' '.join(arguments)[:200]} has failed: {done.stderr.decode()}")
    return ended.ru_utime + ended.ru_stime - began.ru_utime - began.ru_stime


def _write_rows(w: World) -> None:
    with (w.folder / "rows.csv").open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(vars(w.records[0]))
        writer.writerows(vars(record).values() for record in w.records)


def _write_migration(w: World) -> None:
    Migrations(w.folder / "migrations").make([w.kind.table("managed")], "create")


def _table(command: str, more: Callable[[World], list[str]] = lambda w: []) -> Callable[[World], list[str]]:
    return lambda w: [
        "table",
        command,
        w.tables.parts.name,
        *more(w),
        "--tables",
        "features.inputs:tables",
        "--url",
        w.url,
    ]


def _schema(command: str) -> Callable[[World], list[str]]:
    return lambda w: ["schema", command, "--folder", str(w.folder / "migrations"), "--url", w.url]


def _import(w: World) -> list[str]:
    return ["import", str(w.folder / "rows.csv"), "--key", "k/{id}", "--value", "{note}", "--url", w.raw_url]


CASES: Final = [
    Case("table load", "write all rows", _table("load", lambda w: [str(w.folder / "rows.csv")]), _write_rows),
    Case("table get", "", lambda w: ["table", "get", w.tables.parts.name, w.records[0].id, "--url", w.url]),
    Case("table query by a unique index", "", _table("query", lambda w: [f"code={code_of(0)}"])),
    Case("table query", "read all", _table("query")),
    Case("table update", "", _table("update", lambda w: [w.records[0].id, "--set", "stock=1"])),
    Case("table export", "read all", _table("export", lambda w: [str(w.folder / "out.csv")])),
    Case("table check", "read all rows", _table("check")),
    Case("table ls", "", lambda w: ["table", "ls", "--url", w.url]),
    Case("backup", "read all rows", lambda w: ["backup", str(w.folder / "backup"), "--kind", "txn", "--url", w.url]),
    Case("verify", "read all rows", lambda w: ["verify", str(w.folder / "backup")]),
    Case(
        "restore",
        "write all rows",
        lambda w: ["restore", str(w.folder / "backup"), "--url", f"embedded://{w.folder}/new"],
    ),
    Case("schema apply", "", _schema("apply"), _write_migration),
    Case("schema status", "", _schema("status")),
    Case("txn put", "", lambda w: ["txn", "put", "key", "value", "--url", w.url]),
    Case("import", "write all", _import),
    Case("get", "", lambda w: ["get", w.pairs[0][0].decode(), "--url", w.raw_url]),
    Case("scan", "read all", lambda w: ["scan", "k/", "--url", w.raw_url]),
    Case("export", "read all", lambda w: ["export", str(w.folder / "pairs.csv"), "--url", w.raw_url]),
]
