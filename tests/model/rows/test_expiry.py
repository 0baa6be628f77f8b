"""An expired row is invisible, and its key and unique values are free. `test_against_twin` tries random calls."""

import dataclasses
import datetime

import pydantic
import pytest

from pytikv.model import Index, RowError, RowExists, SchemaError, StaleRow, Table, UniqueViolation
from pytikv.model.batch import multi_get
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.regions import regions, scan_part
from pytikv.model.rows.expiry import late_notes, noted_entries
from pytikv.model.storage.layout import Entry
from pytikv.types import MAX_TIMESTAMP, Timestamp
from tests.support.cases import each_value
from tests.support.expiry import Login, at, logins, stored_ids
from tests.support.model_tables import MessageUser
from tests.support.rivals import as_rival
from tests.support.table_parts import layout_of
from tests.support.unstored_tables import put_unstored

__all__ = ["at"]

LAYOUTS = pytest.mark.parametrize(
    "options", [{}, {"shards": 3}, {"keys": "text"}, {"groups": {"user": ["user"]}}], ids=str
)


def ids(rows):
    return sorted(row["id"] if isinstance(row, dict) else row.id for row in rows if row is not None)


@LAYOUTS
def test_no_read_shows_an_expired_row(db, at, options):
    table = logins(**options)
    db.run(table.put_many, [Login(1, "a", at(5)), Login(2, "b", at(5.001)), Login(3, "c"), Login(4, "d", at(-9))])
    at.now = 5
    keys = [1, 2, 3, 4]
    with db.begin() as txn, db.begin(pessimistic=True) as locking, db.begin(isolation="RC") as committed:
        for reader in (db.snapshot(), txn, locking, committed):
            assert ids(table.get(reader, key) for key in keys) == ids(table.get_many(reader, keys)) == [2, 3]
            assert ids(table.by(reader, token=token) for token in "abcd") == [2, 3]
            assert [table.exists(reader, key) for key in keys] == [False, True, True, False]
            assert table.get_many(reader, keys, fields=["user"]) == [None, {"user": 0}, {"user": 0}, None]
            assert table.get_many(reader, keys, fields=[]) == [None, {}, {}, None]
            assert ids(multi_get(reader, {table: keys})[table]) == [2, 3]
        assert ids(table.get_many_for_update(locking, keys)) == [2, 3]
        locking.rollback()
        assert ids(table.get_many_for_update(txn, keys)) == [2, 3]
    assert [table.exists(db.snapshot(MAX_TIMESTAMP), key) for key in (1, 2)] == [False, True]
    assert stored_ids(db, table) == keys


@LAYOUTS
def test_no_query_shows_an_expired_row(db, at, options, tmp_path):
    table = logins(**options)
    db.run(table.put_many, [Login(1, "a", at(5)), Login(2, "b", at(6)), Login(3, "c"), Login(4, "d", at(-9))])
    at.now = 5
    snapshot = db.snapshot()
    c, everything = table.c, table.select().allow_scan().allow_sort()
    for query in (
        everything,
        everything.where(c.token.in_(list("abcd"))),
        everything.using("token"),
        everything.where(c.id.in_([1, 2, 3, 4])),
    ):
        assert ids(query.iter(snapshot)) == ids(query.only("id").iter(snapshot)) == [2, 3]
        assert query.only("user").all(snapshot) == [{"user": 0}] * 2
        assert ids(query.where(lambda row: row.id in (2, 3) or 1 / 0).iter(snapshot)) == [2, 3]
        assert (query.count(snapshot), query.limit(2).count(snapshot)) == (2, 2)
        assert query.first(snapshot).id in (2, 3)
        page = query.limit(2).page(snapshot)
        assert (ids(page.rows), page.cursor) == ([2, 3], None)
    assert table.select(table.c.until >= at(-99), table.c.until < at(99)).count(snapshot) == 1
    assert ids(row for part in regions(db, table) for row in scan_part(db, table, part)) == [2, 3]
    export(db, table, tmp_path / "rows.jsonl")
    assert len((tmp_path / "rows.jsonl").read_text().splitlines()) == 2
    assert table.select(table.c.id.in_([1, 2])).delete_in_steps(db).changed == 1


@pytest.mark.parametrize("covering", [["token"], ["token", "until"]])
def test_a_covering_index_shows_no_expired_row(db, at, covering):
    table = logins(index=[Index("user", covering=covering)])
    db.run(table.put_many, [Login(1, "a", at(-1)), Login(2, "b", at(1))])
    assert table.select(user=0).only("token").all(db.snapshot()) == [{"token": "b"}]
    assert table.select(user=0).count(db.snapshot()) == 1
    assert ("entries alone" in table.select(user=0).only("token").explain()) == ("until" in covering)


def test_a_snapshot_or_transaction_keeps_its_rows(db, at):
    table, row = logins(), Login(1, "a", at(5))
    db.run(table.put, row)
    then = db.current_timestamp()
    with db.begin() as txn:
        at.now = 6
        assert table.get(db.snapshot(), 1) is None
        assert table.get(txn, 1) == row
        with as_rival():
            assert table.sweep(db).changed == 1
        assert table.select().all(txn) == table.select().all(db.snapshot(then)) == [row]


def test_times_are_compared_as_instants(db, at):
    table, east = logins(), datetime.timezone(datetime.timedelta(hours=9))
    last, first = (one.replace(tzinfo=datetime.UTC) for one in (datetime.datetime.max, datetime.datetime.min))
    times = [at(-1).astimezone(east), at(1).astimezone(east), last, first]
    db.run(table.put_many, [Login(key, None, until) for key, until in enumerate(times)])
    assert ids(table.get_many(db.snapshot(), range(4))) == [1, 2]
    assert (table.sweep(db).changed, stored_ids(db, table)) == (2, [1, 2])


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_a_time_without_a_zone_is_refused_and_never_expires(db, keys):
    table, naive = logins(keys=keys), Login(1, "a", datetime.datetime(2001, 1, 1))
    put_unstored(db, logins(keys=keys, expires=None), naive)
    assert table.get(db.snapshot(), 1) == naive
    with pytest.raises(RowError, match="time zone"):
        db.run(table.put, dataclasses.replace(naive, id=2, token="b"))
    with pytest.raises(RowError, match="time zone"), db.batch() as batch:
        batch.put(table, dataclasses.replace(naive, id=2, token=None))
    table.put(db, Login(3))
    with pytest.raises(RowError, match="time zone"):
        table.update(db, 3, until=naive.until)
    assert table.get_many(db, [1, 2, 3]) == [naive, None, Login(3)]


@pytest.mark.long(on_tikv=True)
def test_an_upgrade_gives_stored_times_a_zone(db):
    put_unstored(db, logins(expires=None), *[Login(key, None, datetime.datetime(key, 1, 1)) for key in (2001, 9001)])
    table = logins(version=1, upgrade={0: lambda row: row | {"until": row["until"] + "Z"}})
    assert [table.exists(db.snapshot(), key) for key in (2001, 9001)] == [False, True]


@each_value(LAYOUTS, pytest.mark.parametrize("pessimistic", [False, True]))
def test_a_write_takes_the_key_and_the_unique_values_of_expired_rows(db, at, options, pessimistic):
    table = logins(**options)
    db.run(table.put_many, [*(Login(key, token, at(1)) for key, token in enumerate("abcde")), Login(9, "z")])
    with pytest.raises(RowExists):
        db.run(table.insert, Login(0), pessimistic=pessimistic)
    at.now = 1
    with db.begin(pessimistic=pessimistic) as txn:
        assert table.update(txn, 0, until=None) is None
        table.insert(txn, Login(0, "b"))
        assert table.update(txn, 9, token="c") == Login(9, "c")
        assert table.delete_many(txn, [3, 9]) == 1
        with pytest.raises(UniqueViolation):
            table.put(txn, Login(4, "b"))
    assert stored_ids(db, table) == [0, 4]
    assert table.sweep(db).changed == 1
    assert table.by(db.snapshot(), token="b") == Login(0, "b")
    assert table.check(db).is_sound


@pytest.mark.parametrize("way", ["batch", "load"])
def test_batches_take_the_place_of_expired_rows(db, at, way):
    table, rows = logins(), [Login(1, "x"), Login(3, "b"), Login(4, "c", at(-1)), Login(5, "c")]
    db.run(table.put_many, [Login(1, "a", at(-1)), Login(2, "b", at(-1))])
    if way == "load":
        assert load(db, table, rows).rows == 4
    else:
        with db.batch() as batch:
            for row in rows:
                batch.put(table, row)
        assert batch.result.written == 4
    assert stored_ids(db, table) == [1, 3, 5]
    assert table.check(db).is_sound


def test_a_revision_takes_an_expired_row_for_deleted(db, at):
    table = logins(revision="user")
    first = table.put(db, Login(1, "a", at(1)))
    at.now = 1
    with pytest.raises(StaleRow, match="was deleted"):
        table.put(db, first)
    assert table.put(db, Login(1, "a")).user == 2


def test_an_expired_row_need_not_fit_the_class(db, at):
    older = dataclasses.make_dataclass("Older", [("id", int), ("until", datetime.datetime), ("user", str)])
    put_unstored(db, logins(cls=older, unique=[]), *[older(1, at(-1), "x"), older(2, at(1), "x")])
    table, snapshot = logins(unique=[]), db.snapshot()
    assert table.get(snapshot, 1) is table.get(snapshot, 1, fields=["user"]) is db.run(table.update, 1) is None
    assert table.select(id=1).all(snapshot) == table.select(id=1).only("user").all(snapshot) == []
    for fields in (None, ["user"]):
        with pytest.raises(RowError, match="key 2"):
            table.get_many(snapshot, [1, 2], fields=fields)
    assert (table.sweep(db).changed, stored_ids(db, table)) == (1, [2])


@pytest.mark.parametrize("groups", [None, {"user": ["user"]}])
def test_the_time_is_judged_after_an_upgrade(db, at, groups):
    put_unstored(db, logins(groups=groups), *[Login(1, "a", at(-1), user=9), Login(2, "b", at(1), user=-9)])
    table = logins(groups=groups, version=1, upgrade={0: lambda row: row | {"until": at(row["user"])}})
    assert [table.exists(db.snapshot(), key) for key in (1, 2)] == [True, False]
    assert ids(table.get_many(db.snapshot(), [1, 2], fields=["id"])) == [1]
    with pytest.raises(SchemaError, match="upgrade"):
        table.sweep(db)
    assert stored_ids(db, table) == [1, 2]


@pytest.mark.long
@pytest.mark.parametrize("batch", [1, 2, 9])
def test_expired_rows_do_not_stop_the_build_of_a_unique_index(db, at, batch):
    times = [at(-1), None, at(-1), None, at(-1), at(-1), at(-1), at(-1)]
    db.run(logins(unique=[]).put_many, [Login(key, "aaabbccd"[key], until) for key, until in enumerate(times)])
    table = logins()
    table.build_index(db, "token", batch=batch)
    assert ids(table.by(db.snapshot(), token=token) for token in "abc") == [1, 3]
    assert table.check(db).is_sound
    assert 7 in stored_ids(db, table)


@pytest.mark.parametrize("batch", [1, 9])
def test_live_rows_stop_the_build_of_a_unique_index(db, at, batch):
    db.run(logins(unique=[]).put_many, [Login(1, "a", at(-1)), Login(2, "a"), Login(3, "a", at(9))])
    with pytest.raises(UniqueViolation):
        logins().build_index(db, "token", batch=batch)
    assert stored_ids(db, logins())[-2:] == [2, 3]


@pytest.mark.parametrize("way", ["one by one", "together", "batch"])
@pytest.mark.parametrize("order", [1, -1])
def test_a_row_with_a_past_time_never_causes_a_unique_violation(db, at, way, order):
    table = logins()
    db.run(table.put_many, [Login(1, "a", at(-1)), Login(3, "old")])
    rows = [Login(1, "a", at(-2)), Login(2, "a"), Login(3, "a", at(-1)), Login(4, "b", at(-1))][::order]
    if way == "batch":
        with db.batch() as batch:
            for row in rows:
                batch.put(table, row)
        assert not batch.result.errors
    else:
        for part in [rows] if way == "together" else [[row] for row in rows]:
            db.run(table.put_many, part)
    assert (stored_ids(db, table), table.by(db.snapshot(), token="a")) == ([2, 4], Login(2, "a"))
    assert table.check(db).is_sound


@pytest.mark.parametrize("batch", [1, 9])
def test_expired_rows_do_not_stop_a_backfill(db, at, batch):
    rows = [Login(1, "a"), Login(2, "A", at(-1)), Login(3, "b", at(-1)), Login(4, "B"), Login(5, "C", at(-1))]
    db.run(logins().put_many, rows)
    table = logins()
    table.select().backfill(db, lambda row: {"token": row.token.lower()}, batch=batch)
    assert ids(table.by(db.snapshot(), token=token) for token in "ab") == [1, 4]
    assert stored_ids(db, table) == [1, 2, 4, 5]
    assert table.check(db).is_sound


def model_with(hint):
    return pydantic.create_model("Model", id=(int, ...), until=(hint, ...))


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"expires": "when"}, "has only the fields"),
        ({"expires": "user"}, "needs a field of the type datetime"),
        ({"expires": ["until"]}, "must be the name"),
        ({"unique": ["until"]}, "needs a plain index"),
        ({"groups": {"cold": ["until"]}}, "cannot contain 'until'"),
        ({"cls": model_with(pydantic.FutureDatetime | None), "unique": []}, "cannot be a FutureDatetime"),
        ({"cls": model_with(pydantic.NaiveDatetime), "unique": []}, "cannot be a NaiveDatetime"),
        ({"cls": MessageUser, "unique": [], "expires": "age"}, "needs a field of the type datetime"),
    ],
)
def test_a_wrong_declaration_is_refused(options, text):
    with pytest.raises(SchemaError, match=text):
        logins(**options)


def test_the_index_on_the_time_is_a_declared_one_or_added():
    assert list(logins().schema.indexes) == ["token", "until"]
    assert list(logins(index=[Index("until", name="by_time")]).schema.indexes) == ["token", "by_time"]
    texts = [Table(name, Login, key="id", keys="text", expires="until", prefix=b"t") for name in ("one", "other")]
    assert [table.schema.expiry_index for table in texts] == ["one-until", "other-until"]


def test_notes_list_each_entry_that_expires_within_ten_seconds_once():
    layout, start_ts = layout_of(logins()), Timestamp.compose(5000)
    name, limit = layout.schema.expiry_index, datetime.datetime.fromtimestamp(15, datetime.UTC)
    soon = [Entry(b"%d" % number, b"", name, (limit,), False) for number in range(600)]
    later = Entry(b"later", b"", name, (limit + datetime.timedelta(microseconds=1),), False)
    other = Entry(b"other", b"", "other", (limit,), False)
    notes = late_notes(layout, start_ts, [*soon, later, other])
    assert [key for note in notes.values() for key in noted_entries(note)] == [entry.key for entry in soon]


def test_an_expired_owner_of_one_value_does_not_free_that_of_a_live_row(db, at):
    table = logins(unique=["token", "user"])
    table.put_many(db, [Login(1, "a", at(-1), 1), Login(2, "b", None, 2)])
    with pytest.raises(UniqueViolation, match="index 'user'"):
        table.put(db, Login(3, "a", None, 2))


def test_an_expired_row_is_stored_if_the_same_call_frees_its_value(db, at):
    table = logins()
    table.put(db, Login(1, "a"))
    table.put_many(db, [Login(1, "b"), Login(2, "a", at(-1)), Login(3, "b", at(-1))])
    assert stored_ids(db, table) == [1, 2]


def test_a_time_that_once_belonged_to_a_group_is_found_there(db, at):
    put_unstored(
        db, logins(expires=None, groups={"cold": ["user", "until"]}), *[Login(1, "a", at(-1)), Login(2, "b", at(9))]
    )
    table = logins(groups={"cold": ["user"]})
    assert [table.exists(db, key) for key in (1, 2)] == [False, True]
    assert table.get_many(db, [1, 2], fields=["user"]) == [None, {"user": 0}]


@pytest.mark.parametrize("how", ["code", "upgrade"])
def test_a_time_may_be_computed_from_a_field_of_a_group(db, at, how):
    class Computed(Login):
        def __post_init__(self):
            self.until = at(self.user)

    upgrade = {0: lambda row: row | {"until": at(row["user"])}}
    options = {"cls": dataclasses.dataclass(Computed)} if how == "code" else {"version": 1, "upgrade": upgrade}
    put_unstored(db, logins(groups={"cold": ["user"]}), *[Login(1, user=-9), Login(2, user=9)])
    table = logins(groups={"cold": ["user"]}, **options)
    assert [table.exists(db, key) for key in (1, 2)] == [False, True]
