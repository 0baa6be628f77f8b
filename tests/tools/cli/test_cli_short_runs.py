"""Short commands skip the collection at the exit, unless they have imported the user's code."""

import subprocess
import sys

import pytest
import typer

from pytikv.tools.cli.commands import make_app

TABLES = """
import dataclasses, sys
from pytikv.model import Table

@dataclasses.dataclass
class User:
    id: int

users = Table("user", User, key="id")
"""
LEAVES_A_FILE_OPEN = """
class Log:
    pass

log = Log()
log.itself, log.file = log, open("log.txt", "w")
log.file.write("imported")
"""
MIGRATION = "parent = None\nbefore = []\nafter = []\n"


@pytest.mark.long
@pytest.mark.parametrize(
    "words", ["table get user 1 --tables tables.py", "schema status --folder migrations"], ids=["table", "schema"]
)
def test_a_file_that_the_users_code_leaves_open_is_flushed(words, tmp_path):
    (tmp_path / "tables.py").write_text(TABLES + LEAVES_A_FILE_OPEN)
    (tmp_path / "migrations").mkdir()
    (tmp_path / "migrations" / "0001_first.py").write_text("import tables\n" + MIGRATION)
    command = [sys.executable, "-m", "pytikv", *words.split(), "--url", "embedded://:memory:"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
    assert (tmp_path / "log.txt").read_text() == "imported", done.stderr


@pytest.mark.parametrize(("word", "is_alone"), [("get", True), ("gte", False), ("--help", False), (None, False)])
def test_only_a_named_subcommand_is_declared(word, is_alone):
    declared = list(typer.main.get_group(make_app("table", word)).commands["table"].commands)
    assert "get" in declared
    assert (len(declared) == 1) is is_alone


@pytest.mark.long
def test_a_second_wrapper_of_standard_output_is_flushed(tmp_path):
    wrapper = 'import io\nout = io.TextIOWrapper(sys.stdout.buffer, encoding="utf-8")\nout.write("imported")\n'
    method = "    id: int\n\n    def keeps_the_module(self): ...\n"
    (tmp_path / "tables.py").write_text(TABLES.replace("    id: int\n", method) + wrapper)
    command = [sys.executable, "-m", "pytikv", "table", "check", "--tables", "tables", "--url", "embedded://:memory:"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
    assert "imported" in done.stdout, done.stderr
