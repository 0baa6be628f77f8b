"""Counts the instructions for each pair of an embedded scan, beside those of the commit `BEFORE`.

python benchmarks/scan_instructions.py       print the table
"""

import tempfile
from pathlib import Path
from typing import Final

import harness
import instructions
import report
from report import Line

BEFORE: Final = "6c95a557"
_SIZES: Final = {"raw": 20_000, "txn": 20_000}


def measure() -> list[Line]:
    """Return one line for each engine and API: the instructions as a multiple of those before."""
    try:
        with instructions.source_at(BEFORE) as before:
            return [line for engine in ("memory", "RocksDB") for line in _lines(engine, before)]
    except harness.Unavailable as error:
        return [Line("embedded scan: instructions", skipped=str(error))]


def _lines(engine: str, before: Path) -> list[Line]:
    then, now = _costs(engine, before), _costs(engine, harness.ROOT / "src")
    return [
        Line(
            f"embedded scan, {case}, {engine}: times the instructions before",
            unit="x",
            value=round(now[case].instructions / then[case].instructions, 2),
            detail=f"{now[case].instructions:,.0f} for a pair against {then[case].instructions:,.0f} at {BEFORE}",
        )
        for case in _SIZES
    ]


def _costs(engine: str, source: Path) -> dict[str, instructions.Cost]:
    with tempfile.TemporaryDirectory() as folder:
        return instructions.of_cases(source, "embedded_scans.py", "memory" if engine == "memory" else folder, _SIZES)


if __name__ == "__main__":
    report.show(measure())
