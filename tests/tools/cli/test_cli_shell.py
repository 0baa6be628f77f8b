"""`pytikv shell`, for scripts and on a terminal."""

import dataclasses
import datetime
import gc
import json
import os
import select
import subprocess
import sys

import pytest

from pytikv.model import Table
from pytikv.tools.cli.shell import banner, names_of
from pytikv.tools.cli.table.modules import reflected_tables

MODULE = """
import dataclasses, datetime
from pytikv.model import Table

@dataclasses.dataclass
class User:
    id: int
    born: datetime.date

users = Table("user", User, key="id", index=["born"])
"""


@dataclasses.dataclass
class User:
    id: int
    born: datetime.date


ADA = User(1, datetime.date(1815, 12, 10))


@pytest.fixture
def store(new_place):
    place = new_place()
    with place.connect() as db:
        Table("user", User, key="id", index=["born"]).put(db, ADA)
    return place


@pytest.fixture
def shell(run, store):
    return lambda script, *options: run("shell", "--url", store.url, *options, stdin=script)


def test_a_script_has_the_clients_and_the_reflected_tables(shell):
    done = shell('kv.put(b"k", b"v")\nfor row in user.select().iter(db):\n\n    print(row["id"])\nkv.get(b"k")')
    assert (done.code, done.out, done.err) == (0, "1\nb'v'\n", "")


@pytest.mark.long(on_tikv=True)
def test_declared_tables_can_be_written(shell, tmp_path, monkeypatch):
    (tmp_path / "shell_tables.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    script = "import datetime\nuser.put(db, User(2, datetime.date(1906, 12, 9)))\nuser.select().iter(db)"
    try:
        done = shell(script, "--tables", "shell_tables", "--json")
    finally:
        del sys.modules["shell_tables"]
        gc.collect()
    assert done.json_lines() == [{"id": 1, "born": "1815-12-10"}, {"id": 2, "born": "1906-12-09"}]


def test_any_value_is_printed_as_json(shell):
    done = shell('[user.get(db, 1), {b"\\xff": (b"v", None)}, float("nan")]', "--json")
    assert done.json() == [{"id": 1, "born": "1815-12-10"}, {"\\xff": ["v", None]}, "nan"]


def test_a_script_is_the_main_module(shell):
    script = """
from __future__ import annotations
import dataclasses, datetime

@dataclasses.dataclass
class Day:
    day: datetime.date

if __name__ == "__main__":
    print(Table("day", Day, key="day").put(db, Day(datetime.date(2000, 1, 2))).day)
    raise SystemExit(7)
"""
    main = sys.modules["__main__"]
    done = shell(script)
    assert (done.code, done.out, done.err) == (7, "2000-01-02\n", "")
    assert sys.modules["__main__"] is main


def test_an_error_ends_the_script_and_shows_its_line(shell):
    done = shell("print(1)\nuser.nonsense\nprint(2)")
    assert (done.code, done.out) == (1, "1\n")
    assert done.err.splitlines()[1:3] == ['  File "<standard input>", line 2, in <module>', "    user.nonsense"]
    done = shell("kv.get('text')", "--json")
    assert (done.code, json.loads(done.err)["error"]["code"]) == (2, "InvalidArgument")


def test_nothing_of_a_script_with_a_syntax_error_runs(shell):
    done = shell("print(1)\nif")
    assert (done.code, done.out) == (1, "")
    assert done.err.startswith('  File "<standard input>", line 2')


def test_a_store_without_transactions(run, new_place):
    done = run("shell", "--url", new_place("served v1ttl").url, stdin='kv.get(b"k"), "db" in dir()')
    assert (done.code, done.out) == (0, "(None, False)\n")
    assert done.err.startswith("there is no `db`")


def test_every_table_has_a_name_and_the_lines_of_the_greeting_run(new_place):
    place = new_place()
    with place.connect() as db, place.connect_raw() as kv:
        assert "tables: none" in banner(db, kv, {})
        for name, prefix in [("class", b""), ("db", b""), ("order-item", b""), ("user", b""), ("user", b"old/")]:
            Table(name, User, key="id", prefix=prefix).put(db, ADA)
        tables = reflected_tables(db)
        names = names_of(db, kv, tables)
        assert sorted(names["tables"]) == ["class", "db", "old/user", "order-item", "user"]
        assert (names["db"], names["user"].schema.prefix) == (db, b"")
        for shown in ({}, tables):
            first, _, _, *lines = banner(db, kv, shown).splitlines()
            assert first == db.url
            assert len([eval(line.strip(), names) for line in lines]) == 3


def test_a_table_hides_no_function_of_python_or_ipython(shell, store):
    with store.connect() as db:
        for name in ("In", "license", "list", "print"):
            Table(name, User, key="id").put(db, ADA)
    done = shell('print(len(list(tables["list"].select().iter(db))), license.select().count(db), "In" in globals())')
    assert (done.out, done.err) == ("1 1 False\n", "")


def read_until(terminal, text):
    seen = b""
    while text not in seen:
        assert select.select([terminal], [], [], 90)[0], seen
        seen += os.read(terminal, 65536)
    return seen


@pytest.mark.process
@pytest.mark.parametrize(
    ("options", "prompt"), [(["--plain"], b">>> "), pytest.param([], b"In [", marks=pytest.mark.long)]
)
def test_on_a_terminal(options, prompt, tmp_path):
    command = [sys.executable, "-m", "pytikv", "shell", "--url", "embedded://:memory:?timeout=55", *options]
    environment = os.environ | {"TERM": "dumb", "IPYTHONDIR": str(tmp_path)}
    ours, theirs = os.openpty()
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        try:
            assert read_until(ours, prompt).startswith(b"embedded://:memory:\r\ndb: ")
            os.write(ours, b'kv.put(b"k", b"v"); print(kv.get(b"k") * 3)\n')
            read_until(ours, b"vvv")
            os.write(ours, b"exit()\n")
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)
