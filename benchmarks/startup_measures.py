"""The CPU time of short programs, as a multiple of their time at `_BEFORE`, the last commit without late imports.

Each run is a new process with compiled modules, as after `pip install`. The program that also connects shows whether
work was saved, or only moved to `connect`.

    python benchmarks/startup_measures.py [ROUNDS]
"""

import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import harness
import instructions
import report
from contest import Effort
from report import Line

_BEFORE: Final = "6c95a557"
_IMPORT: Final = "from pytikv import TransactionClient; from pytikv.model import Table"


def measure(effort: Effort) -> list[Line]:
    return lines(3 * effort.rounds)


def lines(rounds: int) -> list[Line]:
    """Return a line for each program. The two versions run in turns, `rounds` times each."""
    try:
        with (
            instructions.source_at(_BEFORE) as before,
            harness.our_server() as server,
            tempfile.TemporaryDirectory() as compiled,
        ):
            _cpu_s(["-m", "pytikv", "put", "key", "value", "--url", server.url], before, compiled)
            connect = f"{_IMPORT}\nwith TransactionClient.connect({server.url!r}) as db: db.snapshot().get(b'other')"
            programs = [
                ("import of a transaction client and tables", ["-c", _IMPORT], 0.60),
                ("the import, connect and a read", ["-c", connect], None),
                ("pytikv get", ["-m", "pytikv", "get", "key", "--url", server.url], 0.64),
            ]
            return [_line(*program, before, compiled, rounds) for program in programs]
    except harness.Unavailable as error:
        return [Line("start-up", skipped=str(error))]


def _line(name: str, arguments: Sequence[str], goal: float | None, before: Path, compiled: str, rounds: int) -> Line:
    sources = (before, harness.ROOT / "src")
    # The first round compiles the modules.
    _, *pairs = ([_cpu_s(arguments, source, compiled) for source in sources] for _ in range(rounds + 1))
    low, ratio, high = statistics.quantiles([now / then for then, now in pairs], n=4)
    then, now = (1000 * statistics.median(times) for times in zip(*pairs, strict=True))
    detail = f"{now:.0f} ms against {then:.0f} ms at {_BEFORE}"
    return Line(f"start-up: {name}", "times", ratio, goal, detail=detail, load=harness.load(), spread=(low, high))


def _cpu_s(arguments: Sequence[str], source: Path, compiled: str) -> float:
    settings = {"PYTHONPATH": str(source), "PYTHONPYCACHEPREFIX": compiled, "PYTHONDONTWRITEBYTECODE": ""}
    began = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(
        [sys.executable, *arguments], env=os.environ | settings, capture_output=True, timeout=120, check=True
    )
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return ended.ru_utime + ended.ru_stime - began.ru_utime - began.ru_stime


if __name__ == "__main__":
    report.show(lines(int(sys.argv[1]) if sys.argv[1:] else 15))
