"""`Table.watch` on both twins: each change has the records that snapshots show before and after its commit."""

import dataclasses
import datetime
import enum
import inspect
import random

import pytest
from google.protobuf.duration_pb2 import Duration

import pytikv
from pytikv.codec.tuples import encode
from pytikv.errors import ConnectionFailed, InvalidArgument, UnsupportedByServer, WrongType
from pytikv.model import Desc, RowError, SchemaError, Table
from pytikv.model.storage import registry
from pytikv.model.watch.changes import WatchOptions
from tests.client.watch.conftest import QUICK, Driven, connect, db, place, quick, read_up_to, take, watcher, write
from tests.support.cases import each_value
from tests.support.deployments import deploy
from tests.support.earlier_tables import remove_schema
from tests.support.serving import Serving
from tests.support.table_parts import encoded_row, key_ranges_of, layout_of, row_pairs_of

__all__ = ["connect", "db", "place", "quick", "watcher"]

embedded = pytest.mark.parametrize("place", ["embedded"], indirect=True)
PHOTO = {"photo": ["photo"]}


@dataclasses.dataclass
class User:
    id: int
    email: str = ""
    photo: str = ""
    bio: str = ""


def release(cls=User, **options):
    """Declare the table as another program does."""
    registry._registered.clear()
    return Table("user", cls, **{"key": "id", **options})


def commit(db, *steps):
    with db.begin() as txn:
        for method, *arguments in steps:
            method(txn, *arguments)
    return txn.commit_ts


def begun(watcher, table, **options):
    if isinstance(watcher, Driven):
        return watcher._call(table.watch, watcher.target, **options)
    return table.watch(watcher, **options)


def told(changes):
    return [(change.key, change.record, change.old_record) for change in changes]


LAYOUTS = {
    "indexes": {"unique": ["email"], "index": ["bio"], "compress": True},
    "groups": {"groups": {"photo": ["photo"], "bio": ["bio"]}, "shards": 3, "key": Desc("id"), "prefix": b"app/"},
    "text": {"keys": "text", "unique": ["email"]},
}


@each_value(pytest.mark.parametrize("ordered", [True, False]), pytest.mark.parametrize("layout", LAYOUTS))
def test_changes_equal_the_snapshots_around_their_commits(db, watcher, layout, ordered):
    users, chance = release(**LAYOUTS[layout]), random.Random(1)
    others = Table("users", User, **{"key": "id", **LAYOUTS[layout], "unique": []})
    db.split([key_ranges_of(users)[1][0]])
    state, owed = {}, []
    with begun(watcher, users, ordered=ordered) as changes:
        for step in range(12):
            before, keys = dict(state), chance.sample(range(4), 2)
            # On real TiKV, a commit after a split can outlast the default TTL. The watch would then roll it back.
            with db.begin(lock_ttl_ms=60_000) as txn:
                others.put(txn, User(step))
                for key in keys:
                    if key in state and chance.random() < 0.3:
                        users.delete(txn, state.pop(key).id)
                    elif key in state:
                        state[key] = users.update(txn, key, photo=f"photo {step}")
                    else:
                        users.put(txn, state.setdefault(key, User(key, f"{key}@{step}", "p" * 300, "bio")))
            owed += [(txn.commit_ts, key, state.get(key), before.get(key)) for key in keys]
        found = read_up_to(changes, txn.commit_ts)
    got = [(change.commit_ts, *facts) for change, facts in zip(found, told(found), strict=True)]
    # The sort is stable, so this also checks the order within each key.
    assert sorted(got, key=lambda fact: fact[1]) == sorted(owed, key=lambda fact: fact[1])
    if ordered:
        assert [change.resume_ts for change in found] == [ts - 1 + at % 2 for at, (ts, *_) in enumerate(owed)]


@embedded
def test_records_are_whole_although_only_some_values_were_written(db, watcher):
    users = release(groups=PHOTO)
    commit(db, (users.put, User(1, "a", "old")), (users.put, User(2, "b", "kept")))
    first, second = (encoded_row(users, user) for user in (User(1, "a", "new"), User(2, "c")))
    group = layout_of(users).group_key
    with begun(watcher, users) as changes:
        place = group(first.encoded_key, "photo")
        orphan, foreign = group(encode((9,)), "photo"), group(second.encoded_key, "unknown")
        values = {place: first.puts[place], second.row_key: second.puts[second.row_key]}
        last = write(db, values | {orphan: first.puts[place], foreign: b"x"})
        (txn,) = take(changes.transactions(), 1)
    assert told(txn.changes) == [
        (1, User(1, "a", "new"), User(1, "a", "old")),
        (2, User(2, "c", "kept"), User(2, "b", "kept")),
    ]
    assert [change.resume_ts for change in txn.changes] == [last - 1, last]


@embedded
def test_a_failed_read_of_a_group_loses_no_change(db, watcher, monkeypatch):
    async def refuse(*_):
        raise ConnectionFailed("down")

    users = release(groups=PHOTO)
    with begun(watcher, users, ordered=False) as changes:
        last = commit(db, (users.put, User(1, "a", "photo")))
        with monkeypatch.context() as patch:
            patch.setattr(pytikv.AsyncSnapshot, "batch_get", refuse)
            with pytest.raises(ConnectionFailed):
                changes.poll(20)
        assert changes.resume_ts < last
        assert told(take(changes, 1)) == [(1, User(1, "a", "photo"), None)]


@embedded
def test_the_position_passes_writes_that_change_no_record(db, watcher):
    users = release(index=["email"])
    void = layout_of(users).row_key(encode((9,)))
    with begun(watcher, users, progress=0.01, keep="mailer") as changes:
        first = commit(db, (users.put, User(1)), (pytikv.Transaction.delete, void))
        second = write(db, {void: None})
        (change,) = read_up_to(changes, second)
        assert (change.key, change.resume_ts) == (1, first)
        (mark,) = take(changes.transactions(), 1)
        assert mark.changes == ()
        assert changes.lag.reason != "reader"
        changes.done(mark)
    assert db.gc(life_time=0).safe_point == mark.resume_ts


@embedded
def test_old_rows_of_an_earlier_version_are_upgraded(db, watcher):
    old = release(dataclasses.make_dataclass("Old", [("id", int), ("mail", str)]), version=1)
    start = db.current_timestamp()
    write(db, row_pairs_of(old, old.cls(1, "a")))
    users = release(version=2, renamed={"mail": "email"}, upgrade={1: lambda row: row | {"bio": "upgraded"}})
    with begun(watcher, users, start_ts=start) as changes:
        assert told(take(changes, 1)) == [(1, User(1, "a", bio="upgraded"), None)]


@embedded
def test_rows_from_before_a_rename_have_the_new_name(db, watcher, migrations):
    old = release(dataclasses.make_dataclass("Old", [("id", int), ("mail", str, "")]))
    start = db.current_timestamp()
    commit(db, (old.put, old.cls(1, "a")))
    deploy(db, migrations, [old])
    deploy(db, migrations, [users := release()], renames={"user.mail": "email"})
    with begun(watcher, users, start_ts=start) as changes:
        assert told(take(changes, 1)) == [(1, User(1, "a"), None)]


@embedded
def test_an_expired_row_changes_when_it_is_swept(db, watcher):
    logins = release(dataclasses.make_dataclass("Login", [("id", int), ("until", datetime.datetime)]), expires="until")
    login = logins.cls(1, datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC))
    with begun(watcher, logins) as changes:
        commit(db, (logins.put, login))
        logins.sweep(db)
        assert told(read_up_to(changes, db.current_timestamp())) == [(1, login, None), (1, None, login)]


@embedded
def test_a_row_that_does_not_decode_raises_when_it_is_used_and_the_watch_continues(db, watcher):
    users = release(keys="text")
    with begun(watcher, users) as changes:
        bad = write(db, {b"user_1": b"{", b"user_settings": b"{}"})
        commit(db, (users.put, User(1, "repaired")))
        damaged, foreign, repaired = take(changes, 3)
    with pytest.raises(RowError, match=f"record of a change that was committed at {int(bad)}.*={bad - 1} ") as raised:
        _ = damaged.record
    assert (raised.value.table, raised.value.key, damaged.key, damaged.old_record) == ("user", 1, 1, None)
    with pytest.raises(RowError, match=r"'settings' in a key.*the key of a change"):
        _ = foreign.key
    assert repaired.record == User(1, "repaired")
    with pytest.raises(RowError, match="the old_record of a change"):
        _ = repaired.old_record


@embedded
@pytest.mark.parametrize("keys", [{}, {"keys": "text"}])
def test_a_key_equals_the_fields_of_its_record(db, watcher, keys):
    """A cache finds its entry by the key. An enum member is stored as its value, which it does not equal."""
    plan = enum.Enum("Plan", {"FREE": "free"})
    prices = release(dataclasses.make_dataclass("Price", [("plan", plan), ("year", int)]), key=("plan", "year"), **keys)
    with begun(watcher, prices) as changes:
        commit(db, (prices.put, prices.cls(plan.FREE, 1)))
        commit(db, (prices.delete, (plan.FREE, 1)))
        assert [change.key for change in take(changes, 2)] == [(plan.FREE, 1)] * 2


@embedded
def test_an_empty_message_is_a_record(db, watcher):
    spans = release(Duration, key="seconds", keys="text")
    with begun(watcher, spans) as changes:
        commit(db, (spans.put, Duration()))
        commit(db, (spans.delete, 0))
        assert told(take(changes, 2)) == [(0, Duration(), None), (0, None, Duration())]


def test_on_api_v1_only_stored_keys_that_begin_with_r_are_refused(quick):
    roles, rooms = Table("role", User, key="id"), Table("room", User, key="id", keys="text")
    with Serving("1", feed=QUICK) as server, pytikv.TransactionClient.connect(server.url) as db:
        with pytest.raises(UnsupportedByServer, match="pytikv copy"):
            roles.watch(db)
        with pytest.raises(InvalidArgument, match="begin with b'r'"):
            rooms.watch(db, api_v1=True)
        with roles.watch(db, api_v1=True) as changes:
            commit(db, (roles.put, User(1)))
            assert told(take(changes, 1)) == [(1, User(1), None)]


@embedded
def test_wrong_arguments_are_named(db):
    users = release()
    with pytest.raises(WrongType, match="no option 'prefix'"):
        users.watch(db, prefix=b"a")
    with pytest.raises(WrongType, match="ordered must be True or False"):
        users.watch(db, ordered="no")
    with pytest.raises(WrongType, match="transaction client, not Snapshot"):
        users.watch(db.snapshot())


def test_a_table_takes_all_options_of_the_client():
    parameters = set(inspect.signature(pytikv.TransactionClient.watch).parameters)
    assert WatchOptions.__optional_keys__ == parameters - {"self", "prefix", "start", "end"}


@embedded
def test_a_stored_key_that_is_no_member_of_its_enum_stays_a_value(db):
    plan = enum.Enum("Plan", {"FREE": "free"})
    older, newer = (release(dataclasses.make_dataclass("Price", [("id", hint)])) for hint in (str, plan | None))
    with newer.watch(db) as changes:
        commit_ts = write(db, row_pairs_of(older, older.cls("free")) | row_pairs_of(older, older.cls("gone")))
        first, last = take(changes, 2)
    assert (first.key, last.key) == (plan.FREE, "gone")
    assert (first.resume_ts, last.resume_ts) == (commit_ts - 1, commit_ts)
    assert repr(last).endswith(f"commit_ts={int(commit_ts)})")


@embedded
def test_an_ordered_watch_reads_no_values_that_the_feed_has_brought(db, monkeypatch):
    users = release(groups=PHOTO)
    start = commit(db, (users.put, User(1)))
    commit(db, (users.put, User(1, "a", "photo")))
    last = write(db, {layout_of(users).row_key(encode((9,))): None} | row_pairs_of(users, User(2)))
    monkeypatch.delattr(pytikv.AsyncSnapshot, "batch_get")
    with users.watch(db, start_ts=start) as changes:
        assert told(read_up_to(changes, last)) == [(1, User(1, "a", "photo"), User(1)), (2, User(2), None)]
        assert changes.poll(0) is None


@embedded
def test_an_unknown_group_hides_no_change_that_follows_it(db):
    users = release(groups=PHOTO)
    commit(db, (users.put, User(1)))
    row = encoded_row(users, User(1, photo="new"))
    unknown, photo = (layout_of(users).group_key(row.encoded_key, group) for group in ("older", "photo"))
    with users.watch(db) as changes:
        last = write(db, {unknown: b"x", photo: row.puts[photo]})
        assert told(read_up_to(changes, last)) == [(1, row.record, User(1))]


@embedded
def test_a_watch_stops_at_the_changes_that_it_would_misread(db):
    users, grouped = release(), release(groups=PHOTO)
    with users.watch(db) as changes:
        commit(db, (users.put, User(1)))
        take(changes, 1)
        # No schema lets a field move into a group, but a table of an earlier version may have done that.
        remove_schema(db, users)
        commit(db, (grouped.put, User(1, photo="photo")))
        remove_schema(db, grouped)
        with pytest.raises(SchemaError, match="other field groups"):
            take(changes, 1)
    with pytest.raises(SchemaError, match="other field groups"):
        users.watch(db)


@embedded
def test_a_watch_follows_a_schema_that_has_moved_a_field_into_a_group(db):
    users, grouped = release(), release(groups=PHOTO)
    commit(db, (users.put, User(1)))
    remove_schema(db, users)
    with users.watch(db) as changes:
        commit(db, (grouped.put, User(1, photo="photo")))
        assert told(take(changes, 1)) == [(1, User(1, photo="photo"), User(1))]
