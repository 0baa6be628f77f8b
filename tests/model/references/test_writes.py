"""Every way to write keeps references valid, and cascades are ordinary writes of their rows."""

import contextlib
import dataclasses
import datetime
import enum
import gc
import pickle

import pytest

from pytikv import IncompleteWrite, TransactionTooLarge, WriteConflict
from pytikv.model import Index, Ref, ReferenceViolation, SchemaError, Table, bulk
from pytikv.model.references import cascade
from tests.support.earlier_tables import remove_schema
from tests.support.expiry import at, stored_ids
from tests.support.racing_references import Row
from tests.support.rivals import as_rival

__all__ = ["at"]

both_kinds = pytest.mark.parametrize("pessimistic", [False, True])


@dataclasses.dataclass
class Rich:
    id: int
    parent: int | None = None
    until: datetime.datetime | None = None
    changed: datetime.datetime | None = None
    revision: int = 0
    photo: bytes = b""


@dataclasses.dataclass
class Noted:
    id: int
    parent: int
    note: int | None
    changed: datetime.datetime | None = None


def family(on_delete="restrict", cls=Row, **options):
    users = Table("user", Row, key="id")
    options = {"key": "id", "index": ["parent"]} | options
    return users, Table("post", cls, refs={"parent": Ref(users, on_delete)}, **options)


def tree(on_delete):
    return Table("folder", Row, key="id", index=["parent"], refs={"parent": Ref("folder", on_delete)})


@both_kinds
def test_a_violation_names_the_reference_and_leaves_the_transaction_as_it_was(driver, pessimistic):
    do, db = driver.do, driver.db
    users, posts = family()
    txn = driver.begin(pessimistic=pessimistic)
    do(users.put_many(txn, [Row(1), Row(2)]))
    do(posts.put_many(txn, [Row(10, 1), Row(11, None)]))
    calls = {
        7: (lambda: posts.put_many(txn, [Row(12, 1), Row(13, 7)]), "table 'user' has no row with that key"),
        1: (lambda: users.delete_many(txn, [2, 1]), "the row 10 of table 'post' refers to it in 'parent'"),
    }
    for key, (call, text) in calls.items():
        with pytest.raises(ReferenceViolation, match=text) as caught:
            do(call())
        error = caught.value
        assert (error.table, error.field, error.parent, error.key) == ("post", "parent", "user", key)
    do(txn.commit())
    assert driver.rows(users.select().iter(db)) == [Row(1), Row(2)]
    assert driver.rows(posts.select().iter(db)) == [Row(10, 1), Row(11)]


def in_batch(db, table, row):
    with db.batch() as writer:
        writer.put(table, row)


WAYS = {
    "put": lambda db, posts: posts.put(db, Row(1, 7)),
    "insert": lambda db, posts: posts.insert(db, Row(2, 7)),
    "update": lambda db, posts: posts.update(db, 1, parent=7),
    "formula": lambda db, posts: posts.update(db, 1, parent=posts.c.parent + 6),
    "backfill of a value": lambda db, posts: posts.select(parent=1).backfill(db, lambda _: {"parent": 7}),
    "select": lambda db, posts: posts.select(parent=1).update(db, parent=7),
    "backfill": lambda db, posts: posts.select(parent=1).backfill(db, lambda post: {"parent": 7}),
}


@pytest.mark.parametrize("way", WAYS)
def test_no_call_writes_an_orphan(db, way):
    users, posts = family()
    users.put(db, Row(1))
    posts.put(db, Row(1, 1))
    with pytest.raises(ReferenceViolation):
        WAYS[way](db, posts)
    assert posts.select().all(db) == [Row(1, 1)]
    users.put(db, Row(7))
    WAYS[way](db, posts)
    assert posts.select(parent=7).count(db) == 1


def delete_in_batch(db, users):
    with db.batch() as writer:
        writer.delete(users, 1)


@pytest.mark.parametrize(
    "delete",
    [
        lambda db, users: users.select(id=1).delete_in_steps(db),
        lambda db, users: users.select(id=1).delete(db),
        delete_in_batch,
    ],
)
def test_every_delete_cascades(db, delete):
    users, posts = family("cascade")
    users.put_many(db, [Row(1), Row(2)])
    posts.put_many(db, [Row(1, 1), Row(2, 2)])
    delete(db, users)
    assert posts.select().all(db) == [Row(2, 2)]


def test_a_backfill_cannot_write_an_orphan(db):
    users, posts = family()
    users.put(db, Row(1))
    posts.put(db, Row(1, 1))
    with pytest.raises(ReferenceViolation):
        posts.select().backfill(db, lambda row: {"parent": 7})
    assert posts.select().all(db) == [Row(1, 1)]


def test_a_parent_is_not_deleted_while_an_upgrade_changes_the_references_to_it(db):
    users, posts = family("cascade")
    users.put_many(db, [Row(1), Row(2)])
    posts.put(db, Row(1, 1))
    for table in (users, posts):
        remove_schema(db, table)
    options = {"version": 1, "upgrade": {0: lambda row: row | {"parent": 2}}}
    posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref(users, "cascade")}, **options)
    with pytest.raises(SchemaError, match="upgrade"):
        users.delete(db, 2)
    assert (users.exists(db, 2), posts.select().all(db)) == (True, [Row(1, 2)])


def test_a_load_skips_the_rows_without_a_parent(db):
    users, posts = family()
    users.put(db, Row(1))
    report = bulk.load(db, posts, [Row(1, 1), Row(2, 7), Row(3, 1)], max_errors=1)
    assert [(line, "has no row" in reason) for line, reason in report.errors] == [(2, True)]
    assert [row.id for row in posts.select().iter(db)] == [1, 3]


def test_a_batch_writes_parents_first_and_deletes_them_last(db, monkeypatch):
    monkeypatch.setattr(type(db._core._backend), "prewrite_bytes", 400)
    users, posts = family()
    with db.batch() as writer:
        for id in range(30):
            writer.put(posts, Row(id, id))
            writer.put(users, Row(id))
    assert posts.select().count(db) == 30
    with db.batch() as writer:
        for id in range(1, 30):
            writer.delete(users, id)
        for id in range(1, 30):
            writer.delete(posts, id) if id % 2 else writer.put(posts, Row(id, 0))
    assert (users.select().count(db), posts.select(parent=0).count(db)) == (1, 15)


def test_the_rows_of_a_batch_may_refer_to_each_other_in_any_order(db, monkeypatch):
    monkeypatch.setattr(type(db._core._backend), "prewrite_bytes", 400)
    folders = tree("restrict")
    with db.batch() as writer:
        for id in range(30):
            writer.put(folders, Row(id, (id + 1) % 30))
    assert folders.select().count(db) == 30


@pytest.mark.long(on_tikv=True)
@both_kinds
def test_a_long_chain_needs_no_recursion(db, pessimistic):
    folders = tree("cascade")
    folders.put_many(db, [Row(id, (id + 1) % 300) for id in range(300)])
    assert db.run(folders.delete, 5, pessimistic=pessimistic)
    assert folders.select().count(db) == 0


@both_kinds
def test_set_null_is_an_update_of_the_child(db, at, pessimistic):
    users, posts = family("set_null", Rich, revision="revision", updated="changed", groups={"photo": ["photo"]})
    users.put(db, Row(1))
    before = posts.put(db, Rich(1, 1, photo=b"x"))
    at.now = 5
    with db.begin(pessimistic=pessimistic) as txn:
        users.delete(txn, 1)
        assert posts.select(parent=None).count(txn) == 1
    after = posts.get(db, 1)
    assert after == dataclasses.replace(before, parent=None, revision=2, changed=at(5))
    assert posts.check(db).is_sound


def test_set_null_keeps_the_fields_of_a_reference_that_are_in_the_key(db):
    users = Table("user", Row, key=("note", "id"))
    refs = {("note", "parent"): Ref(users, "set_null")}
    posts = Table("post", Row, key=("note", "id"), unique=[("note", "parent")], refs=refs, shards=2)
    users.put_many(db, [Row(1, note=5), Row(1, note=6)])
    posts.put_many(db, [Row(1, 1, note=5), Row(1, 1, note=6)])
    users.delete(db, (5, 1))
    assert posts.select().all(db) == [Row(1, None, note=5), Row(1, 1, note=6)]


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Painted:
    id: int
    colour: Colour


def test_a_reference_has_the_type_of_its_key(db):
    colours = Table("colour", Painted, key="colour")
    things = Table("thing", Painted, key="id", index=["colour"], refs={"colour": Ref(colours, "cascade")})
    colours.put(db, Painted(0, Colour.RED))
    things.put(db, Painted(1, Colour.RED))
    with pytest.raises(ReferenceViolation):
        things.update(db, 1, colour=Colour.BLUE)
    colours.delete(db, Colour.RED)
    assert things.select().count(db) == 0


def test_a_watch_sees_a_cascade_at_the_commit_of_the_delete(db):
    users, posts = family("cascade")
    users.put(db, Row(1))
    posts.put(db, Row(1, 1))
    with posts.watch(db, start_ts=db.current_timestamp()) as watch:
        with db.begin() as txn:
            users.delete(txn, 1)
        change = next(iter(watch))
    assert (change.old_record, change.record, change.commit_ts) == (Row(1, 1), None, txn.commit_ts)


@pytest.mark.parametrize("limit", [("MAX_ROWS", 3), ("MAX_BYTES", 150)])
@pytest.mark.parametrize("on_delete", ["cascade", "set_null"])
def test_a_cascade_that_is_too_large_writes_nothing(db, monkeypatch, limit, on_delete):
    monkeypatch.setattr(cascade, *limit)
    users, posts = family(on_delete)
    users.put_many(db, [Row(1), Row(2)])
    posts.put_many(db, [Row(0, 2), *(Row(id, 1) for id in range(1, 5))])
    with db.begin() as txn:
        with pytest.raises(TransactionTooLarge, match=r"first remove the rows of table 'post'.*delete_in_steps"):
            users.delete(txn, 1)
        users.delete(txn, 2)
    assert (users.select().all(db), posts.select(parent=1).count(db), posts.select(parent=2).count(db)) == (
        [Row(1)],
        4,
        0,
    )


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("on_delete", ["restrict", "cascade", "set_null"])
def test_a_program_that_has_not_imported_the_child_leaves_no_orphans(db, on_delete):
    users, posts = family(on_delete)
    users.put_many(db, [Row(1), Row(2)])
    posts.put(db, Row(1, 1))
    del users, posts
    gc.collect()
    users = Table("user", Row, key="id")
    with pytest.raises(ReferenceViolation) if on_delete == "restrict" else contextlib.nullcontext():
        users.delete(db, 1)
    assert users.delete(db, 2)
    left = {"restrict": ([Row(1)], [Row(1, 1)]), "cascade": ([], []), "set_null": ([], [Row(1)])}
    assert (users.select().all(db), Table("post", Row, key="id").select().all(db)) == left[on_delete]


@pytest.mark.long(on_tikv=True)
def test_a_release_without_the_reference_keeps_it_from_the_catalog(db):
    users, posts = family()
    users.put(db, Row(1))
    posts.put(db, Row(1, 1))
    del users, posts
    gc.collect()
    posts = Table("post", Row, key="id", index=["parent"])
    posts.put(db, Row(2, 1))
    with pytest.raises(ReferenceViolation):
        posts.put(db, Row(3, 7))


@both_kinds
@pytest.mark.parametrize("on_delete", ["restrict", "cascade", "set_null"])
def test_an_expired_child_goes_with_its_parent_and_cannot_be_extended(db, at, on_delete, pessimistic):
    users, posts = family(on_delete, Rich, expires="until")
    users.put(db, Row(1))
    posts.put_many(db, [Rich(id, 1, at(10)) for id in range(20)])
    extending = db.begin()
    assert posts.update(extending, 1, until=at(100))
    at.now = 11
    assert db.run(users.delete, 1, pessimistic=pessimistic)
    with pytest.raises(WriteConflict):
        extending.commit()
    assert stored_ids(db, posts) == []


def test_a_live_child_behind_expired_ones_still_restricts_and_a_sweep_needs_no_parent(db, at):
    users, posts = family("restrict", Rich, expires="until")
    users.put(db, Row(1))
    posts.put_many(db, [Rich(id, 1, at(10 if id < 20 else 100)) for id in range(21)])
    at.now = 11
    with pytest.raises(ReferenceViolation, match="the row 20 "):
        users.delete(db, 1)
    posts.sweep(db)
    assert stored_ids(db, posts) == [20]


@both_kinds
@pytest.mark.parametrize("index", [("parent", "note"), ("parent", "changed"), Index("parent", covering=["note"])])
@pytest.mark.parametrize("on_delete", ["restrict", "cascade"])
def test_a_child_is_found_after_the_same_delete_has_changed_its_entry(db, on_delete, index, pessimistic):
    users = Table("user", Row, key="id")
    refs = {"note": Ref(users, "set_null"), "parent": Ref(users, on_delete)}
    posts = Table("post", Noted, key="id", index=[index, "note"], updated="changed", refs=refs)
    users.put(db, Row(1))
    posts.put(db, Noted(1, 1, 1))
    with contextlib.suppress(ReferenceViolation):
        db.run(users.delete, 1, pessimistic=pessimistic)
    assert users.select().count(db) == posts.select().count(db) == (on_delete == "restrict")


@pytest.mark.parametrize(
    "twin", [lambda users: pickle.loads(pickle.dumps(users)), lambda _: Table("user", Row, key="id")]
)
def test_every_declaration_of_a_parent_cascades(db, twin):
    users, posts = family("cascade")
    users.put_many(db, [Row(1), Row(2), Row(3)])
    posts.put_many(db, [Row(1, 1), Row(2, 2)])
    users = twin(users)
    users.delete(db, 1)
    with pytest.raises(IncompleteWrite), db.batch() as writer:  # noqa: PT012
        writer.put(posts, Row(2, 7))
        writer.delete(users, 2)
    assert posts.select().all(db) == [Row(2, 2)]


@pytest.mark.long(on_tikv=True)
def test_a_parent_keeps_its_child_when_a_copy_of_that_is_collected(db):
    users = Table("user", Row, key="id", prefix=b"copied")
    posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref("user", "cascade")}, prefix=b"copied")
    users.put(db, Row(1))
    posts.put(db, Row(1, 1))
    pickle.loads(pickle.dumps(posts))
    gc.collect()
    users.delete(db, 1)
    assert posts.select().count(db) == 0


def test_a_pessimistic_transaction_reads_the_newer_parent_of_a_child_that_it_wrote(db):
    users, posts = family()
    users.put(db, Row(1))
    posts.put(db, Row(1, 1))
    # `test_one_state` has the serializable case, which ends in a conflict.
    with db.begin(pessimistic=True, isolation="SI") as txn:
        posts.get(txn, 1)
        with as_rival():
            users.put(db, Row(2))
        posts.update(txn, 1, parent=2)
        assert posts.select().with_related(users).all(txn) == [(Row(1, 2), Row(2))]


def test_the_advice_of_truncate_empties_tables_that_refer_to_each_other(db):
    # A name would also find a table of another test, unless the prefix differs.
    teams = Table("team", Row, key="id", index=["parent"], refs={"parent": Ref("member")}, prefix=b"cycle")
    members = Table("member", Row, key="id", index=["parent"], refs={"parent": Ref(teams)}, prefix=b"cycle")
    teams.put(db, Row(1))
    members.put(db, Row(1, 1))
    teams.update(db, 1, parent=1)
    with pytest.raises(SchemaError, match="set 'parent' to None"):
        members.truncate(db)
    teams.select(parent=1).backfill(db, lambda _: {"parent": None})
    assert [table.truncate(db).rows for table in (members, teams)] == [1, 1]


@dataclasses.dataclass
class Page:
    id: int
    editor: int | None
    owner: int
    title: str


@both_kinds
def test_a_cascade_deletes_a_long_entry_that_it_has_just_written(db, pessimistic):
    prefix = b"long entries/"

    def declare(*unbuilt):
        users = Table("user", Row, key="id", prefix=prefix)
        refs = {"editor": Ref(users, "set_null"), "owner": Ref(users, "cascade")}
        index = [("editor", "title"), "owner", *unbuilt]
        return users, Table("page", Page, key="id", index=index, refs=refs, prefix=prefix)

    users, pages = declare()
    users.put(db, Row(1))
    pages.put(db, Page(1, editor=1, owner=1, title="x" * 7000))
    # Only while an index is not built does a write ask whether a long entry exists.
    users, pages = declare(("owner", "editor"))
    db.run(users.delete, 1, pessimistic=pessimistic)
    assert pages.check(db).problems == []
