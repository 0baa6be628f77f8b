"""Commands find each table once, also if several share a name, and take nothing else for a table."""

import dataclasses
import sys
import types

import pytest

from pytikv.model import Sequence, Table
from pytikv.model.patterns import Counter, Lease
from tests.support.table_parts import row_key_of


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
        assert (module.live.select().count(db), module.old.select().count(db)) == (0, 2)


def test_commands_for_all_tables_take_each(run, store):
    options = "--tables", "namesakes", "--url", store.url
    assert len(run("table", "ls", *options).out.splitlines()) == 2
    assert "old/user" in run("table", "check", *options).out
    done = run("shell", *options, stdin="user.select().count(db), tables['old/user'].select().count(db)")
    assert done.out == "(1, 2)\n"


def test_counters_leases_and_sequences_are_no_tables(run, store):
    with store.connect() as db:
        for prefix in (b"", b"old/"):
            # With one shard, the key of a counter ends like that of a row.
            Counter("visits", shards=1, prefix=prefix).add(db)
            Lease("nightly", prefix=prefix).acquire(db)
            Sequence("user", prefix=prefix).next(db)
    assert [line.split()[0] for line in run("table", "ls", "--url", store.url).out.splitlines()] == ["user", "user"]
    done = run("shell", "--url", store.url, stdin="sorted(tables)")
    assert (done.out, done.err) == ("['old/user', 'user']\n", "")


@pytest.mark.filterwarnings("always:index 'age' of table 'user' has an entry")
@pytest.mark.parametrize("source", ["URL", "environment"])
def test_a_command_takes_strict_from_the_url_or_the_environment(run, new_place, module, source):
    place = new_place("served v2")
    with place.connect() as db:
        module.live.put(db, User(1, 30))
        # The row changes, and its index entry stays.
        with db.begin() as txn:
            key = row_key_of(module.live, 1)
            txn.put(key, txn.get(key).replace(b"30", b"31"))
    words = "table", "query", "user", "age=30", "--tables", "namesakes:live", "--url"
    refused = run(*words, place.url)
    assert (refused.code, "?strict=false in the URL" in refused.err) == (2, True)
    if source == "URL":
        done = run(*words, f"{place.url}?strict=false")
    else:
        done = run(*words, place.url, env={"PYTIKV_STRICT": "false"})
    assert (done.code, done.out) == (0, "")
    assert done.err.startswith("warning: index 'age' of table 'user' has an entry")
