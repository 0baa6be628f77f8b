"""The advice in an error fits the command that prints it."""

import re
import sys

import pytest

import pytikv
from pytikv.errors import InvalidArgument
from pytikv.model.bulk import load
from pytikv.tools.cli.failures import for_commands

MODULE = """
import dataclasses, datetime
from pytikv.model import Table

@dataclasses.dataclass
class Visit:
    at: datetime.datetime
    day: datetime.date | None = None
    price: float = 0.0
    note: str | None = None

visits = Table("visit", Visit, key="at")
"""


@pytest.fixture(autouse=True)
def tables(tmp_path, monkeypatch):
    (tmp_path / "visit_tables.py").write_text(MODULE)
    (tmp_path / "rows.csv").write_text("at\n2026-03-25 11:00\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTIKV_TABLES", "visit_tables.py")
    yield
    sys.modules.pop("visit_tables", None)


@pytest.mark.parametrize(
    ("command", "argument", "advice"),
    [
        ("query", "price=5", "add --scan"),
        ("query", "day=03/04/2026", "write the date as 2026-03-25"),
        ("query", "price=1,234", "write the number as"),
        ("get", "2026-03-25 11:00", "such as +00:00"),
        ("load", "rows.csv", "--time-zone UTC"),
    ],
)
def test_advice_names_only_options_of_the_command(run, command, argument, advice):
    run("table", "load", "visit", "rows.csv")  # creates the store
    message = run("table", command, "visit", argument).err
    assert advice in message
    assert not re.search(r"\w=\w", message)
    help_text = run("table", command, "--help").out
    assert all(option in help_text for option in re.findall(r"--[a-z-]+", message))


@pytest.mark.parametrize(
    ("name", "content", "in_python", "in_command"),
    [
        ("a.csv", b"at,day\n2026-03-25T11:00Z,03/04/2026", "date_format='DD/MM/YYYY'", "--date-format DD/MM/YYYY"),
        ("a.csv", b'at,price\n2026-03-25T11:00Z,"1,234"', "decimal='comma'", "--decimal comma"),
        ("a.csv", b"at\n2026-03-25 11:00", "time_zone='UTC'", "--time-zone UTC"),
        ("a.csv", b"at,note\n2026-03-25T11:00Z,NULL", "null=''", "--null ''"),
        ("a.csv", b"2026-03-25T11:00Z,1", "columns=", "--columns"),
        ("a.csv", "at,note\nx,Привет мир".encode("cp1251"), "encoding='cp1252'", "--encoding cp1252"),
        ("a.data", b"at", "format='csv'", "--format csv"),
    ],
)
def test_a_load_names_arguments_in_python_and_options_in_the_command(
    run, tmp_path, name, content, in_python, in_command
):
    (tmp_path / name).write_bytes(content)
    message = run("table", "load", "visit", name).err
    assert in_command in message
    assert not re.search(r"\w=", message)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        try:
            report = load(db, sys.modules["visit_tables"].visits, name)
            message = " ".join([*report.notes, *(error.reason for error in report.errors)])
        except (InvalidArgument, pytikv.IncompleteWrite) as error:
            message = str(error)
    assert in_python in message
    assert "--" not in message


def test_calls_become_commands():
    assert for_commands("Run table.build_index(db, 'age')") == "Run `pytikv table build-index TABLE age`"
