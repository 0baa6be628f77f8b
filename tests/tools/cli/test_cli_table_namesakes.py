"""A module may declare tables with one name and different prefixes. No command overlooks one or guesses."""

import dataclasses
import sys
import types

import pytest

from pytikv.model import Table


@dataclasses.dataclass
class User:
    id: int
    age: int


@pytest.fixture
def module(monkeypatch):
    made = types.ModuleType("namesakes")
    made.live = made.alias = Table("user", User, key="id", index=["age"])
    made.old = Table("user", User, key="id", index=["age"], prefix=b"old/")
    monkeypatch.setitem(sys.modules, "namesakes", made)
    return made


@pytest.fixture
def store(new_place, module):
    place = new_place()
    with place.connect() as db:
        module.live.put(db, User(1, 30))
        module.old.put_many(db, [User(1, 30), User(2, 40)])
    return place


def test_a_command_for_one_table_asks_which(run, store, module):
    done = run("table", "truncate", "user", "--yes", "--tables", "namesakes", "--url", store.url)
    assert done.code == 2
    assert "namesakes:ATTRIBUTE" in done.err
    assert run("table", "truncate", "user", "--yes", "--tables", "namesakes:live", "--url", store.url).code == 0
    with store.connect() as db:
        assert (module.live.count(db), module.old.count(db)) == (0, 2)


def test_commands_for_all_tables_take_each(run, store):
    options = "--tables", "namesakes", "--url", store.url
    assert len(run("table", "ls", *options).out.splitlines()) == 2
    assert "old/user" in run("table", "check", *options).out
    assert run("table", "apply", *options).code == 0
    done = run("shell", *options, stdin="user.count(db), tables['old/user'].count(db)")
    assert done.out == "(1, 2)\n"
