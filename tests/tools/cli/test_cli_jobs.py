"""Commands with several jobs, and their progress without a terminal."""

from __future__ import annotations

import json
import sys

import pytest

from pytikv.tools.cli import progress_lines

MODULE = """
import dataclasses
from pytikv.model import Table

@dataclasses.dataclass
class Part:
    id: int
    name: str

old = Table("part", Part, key="id")
new = Table("part", Part, key="id", unique=["name"], version=1)
"""


@pytest.fixture
def filled(run, tmp_path, monkeypatch):
    (tmp_path / "part_tables.py").write_text(MODULE)
    (tmp_path / "rows.csv").write_text("id,name\n" + "".join(f"{at},p{at}\n" for at in range(30)))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTIKV_TABLES", "part_tables:new")
    assert run("table", "load", "part", "rows.csv", "--tables", "part_tables:old").code == 0
    yield
    sys.modules.pop("part_tables", None)


def test_jobs_rate_and_lines_of_progress(run, filled, monkeypatch):
    monkeypatch.setattr(progress_lines, "_EVERY_S", 0.005)
    options = ("--jobs", "3", "--rate", "100", "--batch", "4")
    built = run("table", "build-index", "part", "name", *options)
    assert built.out == "index name is ready: 30 rows seen, 30 entries written\n"
    assert {line.partition(":")[0] for line in built.err.splitlines()} == {"build part.name"}
    assert " rows, after " in built.err

    migrated = run("table", "migrate", "part", *options, "--json")
    assert json.loads(migrated.out)["written"] == 30
    assert {json.loads(line)["progress"]["task"] for line in migrated.err.splitlines()} == {"migrate part"}

    assert run("table", "check", "part", *options).out == "30 rows, 30 entries, 0 wrong, 0 repaired\n"
