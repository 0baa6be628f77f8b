"""Machine instructions of small transactions on the neutral server, compared with an earlier commit.

python benchmarks/txn_instructions.py [COMMIT]            print the table
"""

import compileall
import sys
from pathlib import Path
from typing import Final

import harness
import instructions
import report
from report import Line

_BEFORE: Final = "f4ee9b90"
_TITLES: Final = {
    "get": "begin and one get",
    "1pc": "1PC",
    "2pc": "2PC over two regions",
    "run": "run that reads and writes a key",
    "rule": "serializable run that scans and writes",
}
_TRANSACTIONS: Final = 100


def measure(commit: str = _BEFORE) -> list[Line]:
    """Return one line for each kind of transaction: its instructions as a multiple of those at `commit`."""
    try:
        with harness.neutral_server(regions=2, txn=True) as server, instructions.source_at(commit) as before:
            then, now = (_costs(source, server.url) for source in (before, harness.ROOT / "src"))
    except harness.Unavailable as error:
        return [Line("small transactions: instructions", skipped=str(error))]
    return [_line(title, commit, then[case].instructions, now[case].instructions) for case, title in _TITLES.items()]


def _costs(source: Path, url: str) -> dict[str, instructions.Cost]:
    # Under valgrind, compiling the modules would take longer than the transactions.
    compileall.compile_dir(source / "pytikv", quiet=1)
    return instructions.of_cases(source, "small_txns.py", url, dict.fromkeys(_TITLES, _TRANSACTIONS))


def _line(title: str, commit: str, then: float, now: float) -> Line:
    detail = f"{now:,.0f} against {then:,.0f} at {commit}"
    return Line(f"{title}, instructions", "times", round(now / then, 3), goal=1.0, detail=detail)


if __name__ == "__main__":
    report.show(measure(*sys.argv[1:2]))
