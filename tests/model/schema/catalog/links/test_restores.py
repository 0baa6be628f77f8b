"""A restore or a copy leaves a reference ready only if both its tables come back whole, from one moment."""

import base64
import json

import pytest

from pytikv import TransactionClient
from pytikv.backup import PartsLost, backup, copy, restore
from pytikv.backup.store.writer import Writer
from pytikv.client.handover import put_all
from pytikv.model import Ref, SchemaError, Table
from tests.backup.conftest import make_parts_small
from tests.backup.following import at_once
from tests.model.schema.catalog.links.support import (
    Post,
    User,
    catalog,
    filled,
    referrers_of,
    release,
    states,
    write_plan,
)
from tests.support.damaged_backups import damage
from tests.support.deployments import deploy
from tests.support.table_parts import row_key_of

pytestmark = pytest.mark.parametrize(
    "place", ["embedded", pytest.param("served v2", marks=pytest.mark.long(on_tikv=True))], indirect=True
)


@pytest.fixture
def tables(db, tmp_path):
    """The tables after their backup in `tmp_path`."""
    tables = filled(db, *release("cascade"))
    backup(db, tmp_path, kind="txn")
    return tables


@pytest.fixture
def other(new_place):
    with TransactionClient.connect(new_place().url) as client:
        yield client


def bring_back(how, db, folder, other, table):
    if how == "table":
        restore(folder, db, tables=[table.name], replace=True)
    elif how == "range":
        restore(folder, db, prefix=table.schema.place.head, kind="txn", replace=True)
    else:
        restore(folder, other, kind="txn")
        copy(other, db, prefix=table.schema.place.head, kind="txn", replace=True)


every_way = pytest.mark.parametrize("how", ["table", "range", "copy"])
either_table = pytest.mark.parametrize("which", [0, 1], ids=["parent", "child"])


@every_way
@either_table
def test_one_table_leaves_the_reference_unchecked_and_known(
    db, tables, tmp_path, other, how, which, caplog, migrations
):
    users, posts = tables
    bring_back(how, db, tmp_path, other, tables[which])
    assert (states(db, posts), catalog(db, users).children) == ({"author": False}, {posts.schema.place})
    assert "so rows may lack their parents: run `pytikv schema make initial --from-store`" in caplog.text
    migrations.make(tables, "initial", from_store=db)
    deploy(db, migrations, tables)
    assert states(db, posts) == {"author": True}


@every_way
@either_table
def test_an_interrupted_run_leaves_no_reference_ready(db, tables, tmp_path, other, how, which, monkeypatch):
    finish = Writer._finish

    def fail(writer):
        if how == "copy" and writer.marker.operation == "restore":
            return finish(writer)
        raise KeyboardInterrupt

    monkeypatch.setattr(Writer, "_finish", fail)
    with pytest.raises(KeyboardInterrupt):
        bring_back(how, db, tmp_path, other, tables[which])
    assert states(db, tables[1]) == {"author": False}


@pytest.mark.long(on_tikv=True)
@every_way
def test_a_parent_from_before_the_reference_gets_its_child_back(db, migrations, tmp_path, other, how):
    filled(db, *release())
    backup(db, tmp_path, kind="txn")
    users, posts = tables = release("restrict")
    deploy(db, migrations, tables)
    users.put(db, User(3))
    posts.put(db, Post(4, 3))
    bring_back(how, db, tmp_path, other, users)
    assert (states(db, posts), catalog(db, users).children) == ({"author": False}, {posts.schema.place})
    assert [one.row for one in posts.check(db).problems] == [4]
    with pytest.raises(SchemaError, match="the row 4 has 3"):
        deploy(db, migrations, tables)


@pytest.mark.long(on_tikv=True)
@every_way
def test_a_child_from_before_the_reference_leaves_the_list_of_its_parent(db, migrations, tmp_path, other, how, caplog):
    filled(db, *release())
    backup(db, tmp_path, kind="txn")
    users, posts = tables = release("restrict")
    deploy(db, migrations, tables)
    bring_back(how, db, tmp_path, other, posts)
    assert (states(db, posts), catalog(db, users).children) == ({}, set())
    assert "no longer has the reference 'author'" in caplog.text
    deploy(db, migrations, tables)
    assert states(db, posts) == {"author": True}


@pytest.mark.parametrize("options", [{}, {"prefix": b"links/"}, {"tables": ["user", "post"]}], ids=str)
def test_both_tables_together_keep_the_reference(db, tables, tmp_path, other, options, caplog):
    db.run(lambda txn: txn.put(b"a neighbour", b"1"))
    for store in (db, other):
        restore(tmp_path, store, replace=True, **options)
        assert states(store, tables[1]) == {"author": True}
    assert "parents" not in caplog.text
    assert "reference" not in caplog.text


@pytest.mark.long(on_tikv=True)
@either_table
def test_one_table_after_the_other_needs_a_check(db, migrations, tables, tmp_path, other, which):
    for table in (tables[which], tables[1 - which]):
        restore(tmp_path, other, tables=[table.name])
    assert states(other, tables[1]) == {"author": False}
    deploy(other, migrations, tables)
    assert states(other, tables[1]) == {"author": True}


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("names", "is_ready"), [(["user"], False), (["post"], False), (["user", "post"], True)])
def test_a_moment_of_a_log_counts_like_a_backup(db, migrations, tmp_path, names, is_ready):
    filled(db, *release())
    backup(db, tmp_path, follow=at_once())
    tables = release("restrict")
    deploy(db, migrations, tables)
    moment = db.current_timestamp()
    backup(db, tmp_path, follow=at_once())
    restore(tmp_path, db, tables=names, to=moment, replace=True)
    assert states(db, tables[1]) == {"author": is_ready}


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("names", [None, ["user", "post"]], ids=str)
def test_lost_rows_of_a_parent_leave_the_reference_unchecked(db, tmp_path, other, monkeypatch, names):
    make_parts_small(monkeypatch)
    users, posts = filled(db, *release("cascade"))
    users.put_many(db, map(User, range(200)))
    posts.put(db, Post(4, 100))
    backup(db, tmp_path, kind="txn")
    parts = json.loads((tmp_path / "manifest.json").read_bytes())["content"]["parts"]
    lost = row_key_of(users, 100)
    damage(tmp_path / [part for part in parts if base64.b64decode(part["span"]["start"]) <= lost][-1]["file"])
    with pytest.raises(PartsLost):
        restore(tmp_path, other, tables=names, skip_damaged=True)
    assert (states(other, posts), [one.row for one in posts.check(other).problems]) == ({"author": False}, [4])


@pytest.mark.parametrize("way", ["rename", "raw keys"])
def test_a_copy_takes_no_part_in_the_references_of_the_original(db, tables, tmp_path, way):
    users, posts = tables
    if way == "rename":
        restore(tmp_path, db, tables=["user", "post"], rename={"user": "user2", "post": "post2"})
        names, prefix = ("user2", "post2"), b"links/"
    else:
        db.run(lambda txn: put_all(txn, {b"copy/" + key: value for key, value in txn.scan_prefix(b"links/")}))
        names, prefix = ("user", "post"), b"copy/links/"
    parent = Table(names[0], User, key="id", prefix=prefix)
    child = Table(names[1], Post, key="id", prefix=prefix, index=["author"])
    with db.begin() as txn:
        assert (write_plan(txn, child).links, referrers_of(txn, parent)) == ((), [])
        assert [one.link.child for one in referrers_of(txn, users)] == [posts.schema.place]
    assert Table.reflect(db, child.name, prefix=prefix).description.refs == ()
    assert (states(db, posts), child.select().count(db)) == ({"author": True}, 3)


def test_a_copy_that_is_declared_like_the_original_takes_no_part_in_its_cascades(db, tables, tmp_path):
    restore(tmp_path, db, tables=["user", "post"], rename={"user": "user2", "post": "post2"})
    users = tables[0]
    beside = Table("post2", Post, key="id", prefix=b"links/", index=["author"], refs={"author": Ref(users, "cascade")})
    with db.begin() as txn:
        assert [one.link.child.name for one in referrers_of(txn, users)] == ["post"]
    users.delete(db, 1)
    assert beside.select().count(db) == 3
