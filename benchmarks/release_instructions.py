"""Machine instructions of the embedded store and of `pytikv serve`, compared with the released version.

Both share their storage commands with the stores of a cluster, and must not pay for replication. `valgrind` counts the
instructions, as in `instructions.py` and `server_instructions.py`.

    python benchmarks/release_instructions.py            print the table
"""

import functools
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

import harness
import instructions
import report
import server_instructions
from report import Line

_RELEASED: Final = "e7ed9f8"
_EMBEDDED: Final = functools.partial(instructions.of_a_call, url="embedded://:memory:")
_CASES: Final[dict[str, Callable[[Path], float]]] = {
    "embedded get": functools.partial(_EMBEDDED, kind="raw"),
    "embedded put": functools.partial(_EMBEDDED, kind="put"),
    "embedded transaction that reads and writes a key": functools.partial(_EMBEDDED, kind="txn"),
    "served raw get": functools.partial(server_instructions.of_a_message, case="raw_get"),
    "served KvGet": functools.partial(server_instructions.of_a_message, case="get"),
    "served KvPrewrite and KvCommit": functools.partial(server_instructions.of_a_message, case="write"),
}


def measure() -> list[Line]:
    """Return one line for each kind of call: its instructions as a multiple of those of the released version."""
    if shutil.which("valgrind") is None:
        return [Line("since the release: instructions", skipped="valgrind is not installed")]
    try:
        with instructions.source_at(_RELEASED) as released:
            return [_line(name, count(released), count(harness.ROOT / "src")) for name, count in _CASES.items()]
    except harness.Unavailable as error:
        return [Line("since the release: instructions", skipped=str(error))]


def _line(name: str, then: float, now: float) -> Line:
    detail = f"{now:,.0f} against {then:,.0f} at {_RELEASED}"
    return Line(f"since the release: {name}, instructions", "times", round(now / then, 3), goal=1.0, detail=detail)


if __name__ == "__main__":
    report.show(measure())
