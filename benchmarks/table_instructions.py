"""Counts the instructions for each row of a batch and of a check, beside those of the commit `BEFORE`.

python benchmarks/table_instructions.py           print the table
python benchmarks/table_instructions.py COMMIT    compare `get`, `put` and `page` on an embedded store with that commit
"""

import sys
from typing import Final

import harness
import instructions
import report
from report import Line

BEFORE: Final = "6c95a557"
_ROWS: Final = 1_000
_CASES: Final = {"batch_put": ("batch.put", 0.67), "check": ("check", 0.36)}
"""Cases of `workers/table_rows.py`: a title and the goal."""


def measure() -> list[Line]:
    """Return one line for each case: the client's instructions as a multiple of those before."""
    sizes = dict.fromkeys(_CASES, _ROWS)
    try:
        with instructions.source_at(BEFORE) as before, harness.neutral_server(txn=True) as server:
            then, now = (
                instructions.of_cases(source, "table_rows.py", server.url, sizes)
                for source in (before, harness.ROOT / "src")
            )
    except harness.Unavailable as error:
        return [Line("tables: instructions for a row", skipped=str(error))]
    return [
        Line(
            f"{title} with two indexes, times the instructions before",
            unit="x",
            value=round(now[case].instructions / then[case].instructions, 2),
            goal=goal,
            detail=f"{now[case].instructions:,.0f} for a row against {then[case].instructions:,.0f} at {BEFORE}",
        )
        for case, (title, goal) in _CASES.items()
    ]


def compare_calls(commit: str) -> list[Line]:
    """Return one line for each kind of call: its instructions on an embedded store, as a multiple of a commit's."""
    sizes = dict.fromkeys(("get", "put", "put_indexed", "put_uncommitted", "batch_put"), 200)
    sizes |= dict.fromkeys(("page_by_key", "page_by_index"), 50)
    sizes |= dict.fromkeys(("async_get_own", "async_put_uncommitted"), 500)
    with instructions.source_at(commit) as before:
        then, now = (
            instructions.of_cases(source, "table_rows.py", "embedded://:memory:", sizes)
            for source in (before, harness.ROOT / "src")
        )
    return [
        Line(
            f"{case}, times the instructions before",
            unit="x",
            value=round(now[case].instructions / then[case].instructions, 3),
            detail=f"{now[case].instructions:,.0f} against {then[case].instructions:,.0f} at {commit}",
        )
        for case in sizes
    ]


if __name__ == "__main__":
    report.show(compare_calls(sys.argv[1]) if len(sys.argv) > 1 else measure())
