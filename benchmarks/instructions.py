"""Compares the machine instructions of a get, with all observation off, with a version that had no observation.

`valgrind` counts the instructions, so the figures do not depend on the machine's load and speed. The old version is
`BEFORE`, the last commit without metrics, traces, breakers and contexts, from the repository's history. The difference
between two runs with different numbers of gets excludes start and end.

    python benchmarks/instructions.py            print the table
"""

import contextlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import harness
import report
from report import Line

BEFORE: Final = "d682a89"
_FEW: Final = 200
_MANY: Final = 1200
_GOAL_PERCENT: Final = 2.0
_CASES: Final = (("raw get, embedded", "raw", False), ("raw get", "raw", True), ("snapshot get", "snapshot", True))


def measure() -> list[Line]:
    """Return one line for each kind of get: additional instructions in percent."""
    try:
        with source_at(BEFORE) as before:
            return [_case(*case, before) for case in _CASES]
    except harness.Unavailable as error:
        return [Line("everything off: instructions of a get", skipped=str(error))]


def _case(name: str, kind: str, over_network: bool, before: Path) -> Line:
    with contextlib.ExitStack() as stack:
        url = "embedded://:memory:"
        if over_network:
            url = stack.enter_context(harness.neutral_server(txn=kind == "snapshot")).url
        then, now = (of_a_call(source, kind, url) for source in (before, harness.ROOT / "src"))
    return Line(
        f"everything off: {name}, instructions more than before",
        unit="%",
        value=round((now / then - 1) * 100, 2),
        goal=_GOAL_PERCENT,
        detail=f"{now:,.0f} against {then:,.0f} at {BEFORE}",
    )


def of_a_call(source: Path, kind: str, url: str) -> float:
    """Return the instructions of one call with the package at `source`."""
    few, many = (count(source, "instructions.py", kind, url, str(number)) for number in (_FEW, _MANY))
    return (many - few) / (_MANY - _FEW)


class Cost(NamedTuple):
    """The cost of one operation: machine instructions, and calls of Python and C functions."""

    instructions: float
    calls: float


def of_cases(source: Path, worker: str, url: str, sizes: Mapping[str, int]) -> dict[str, Cost]:
    """Return the cost of an operation in each of a worker's cases. `sizes` says how many operations are counted."""
    wanted = (f"{case}={size}" for case, size in sizes.items())
    marks, output = _counted(source, "counted.py", Path(worker).stem, url, *wanted)
    calls = {line["case"]: line["calls"] for line in map(json.loads, output.splitlines())}
    return {
        case: Cost((marks[2 * i + 1] - marks[2 * i]) / size, calls[case] / size)
        for i, (case, size) in enumerate(sizes.items())
    }


def count(source: Path, worker: str, *arguments: str) -> int:
    """Count the user-space instructions of a worker that uses the package at `source`."""
    return _counted(source, worker, *arguments)[0][-1]


def _counted(source: Path, worker: str, *arguments: str) -> tuple[list[int], str]:
    """Run a worker. Return the instructions of each of its processes in the order of their ends, and its output."""
    if shutil.which("valgrind") is None:
        raise harness.Unavailable("valgrind is not installed")
    command = ["valgrind", "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]
    command += [sys.executable, str(harness.WORKERS / worker), *arguments]
    environment = {**os.environ, **harness.environment_of(source)}
    environment |= {"PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600, check=False)
    found = re.findall(r"I\s+refs:\s+([\d,]+)", done.stderr)
    if done.returncode or not found:
        raise harness.Unavailable(f"the counted run failed: {done.stderr[-300:]}")
    return [int(number.replace(",", "")) for number in found], done.stdout


@contextlib.contextmanager
def source_at(commit: str, folder: str = "src") -> Iterator[Path]:
    """Extract the package of a commit, or another of its folders, into a temporary directory."""
    packed = subprocess.run(["git", "archive", commit, folder], cwd=harness.ROOT, capture_output=True, check=False)
    if packed.returncode:
        raise harness.Unavailable(f"the commit {commit} is not in this clone")
    with tempfile.TemporaryDirectory() as directory:
        with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
            archive.extractall(directory, filter="data")
        yield Path(directory) / folder


if __name__ == "__main__":
    report.show(measure())
