"""Runs the scripts in `scripts/` and compares the members' states with those that a script expects.

The lines below a command's `----` are its expected result, up to the next empty line. `refused: TEXT` expects that the
members refuse the command. Any other line names members, optionally their role, and some of their fields:

    1: leader term=2 commit=12
    2,3: follower lead=1 log=1/11,2/12:apple voters=1,2,3

A log entry is `term/index`, with `:data` if it has data. `log=` expects an empty log.
"""

from pathlib import Path
from typing import Any

import pytest

from tests.simulation.raft_script import run_script

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


def shown(node: dict[str, Any], field: str) -> str:
    """Return a member's field as the scripts write it."""
    if field == "log":
        return ",".join(f"{entry['term']}/{entry['index']}:{entry['data']}".rstrip(":") for entry in node["log"])
    return ",".join(map(str, node[field])) if isinstance(node[field], list) else str(node[field])


def check(step: dict[str, Any], expected: list[str], place: str) -> None:
    refusals = [line.removeprefix("refused: ") for line in expected if line.startswith("refused: ")]
    assert step["error"] == next(iter(refusals), None), place
    for line in expected[len(refusals) :]:
        members, _, words = line.partition(": ")
        wanted = dict(word.split("=") if "=" in word else ("role", word) for word in words.split())
        for member in members.split(","):
            node = step["nodes"][int(member) - 1]
            assert {field: shown(node, field) for field in wanted} == wanted, f"{place}, member {member}"


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_script(script: Path) -> None:
    lines = script.read_text().splitlines()
    marks = [number for number, line in enumerate(lines) if line == "----"]
    assert marks
    for mark in marks:
        expected = "\n".join(lines[mark + 1 :]).split("\n\n")[0].splitlines()
        steps = run_script("\n".join(lines[:mark]))
        check(steps[-1], expected, f"{script.name}, line {mark}")
    # A refusal that the script does not expect would make the steps after it meaningless.
    assert sum(step["error"] is not None for step in steps) == sum(line.startswith("refused: ") for line in lines)
