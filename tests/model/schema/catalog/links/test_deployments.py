"""What the writes of two releases do while a reference is added, changed or removed."""

import gc

import pytest

from pytikv.backup import backup, restore
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.client.txn.state.conditions import ensure
from pytikv.model import Ref, ReferenceViolation, SchemaError, Table
from pytikv.model.schema.catalog.leases import Leases
from tests.model.schema.catalog.links.support import Post, User, filled, release, states
from tests.support.deployments import deploy


def refuses_orphans(db, users, posts):
    """Return whether a release refuses a child without a parent, and the delete of a parent with a child."""
    found = []
    for write in (lambda txn: posts.put(txn, Post(9, 9)), lambda txn: users.delete(txn, 1)):
        txn = db.begin()
        try:
            write(txn)
            found.append(False)
        except ReferenceViolation:
            found.append(True)
        finally:
            txn.rollback()
    return found


@pytest.mark.long(on_tikv=True)
def test_a_reference_holds_for_all_releases_until_a_migration_removes_it(db, migrations):
    old = filled(db, *release())
    assert refuses_orphans(db, *old) == [False, False]
    new = release("restrict")
    with pytest.raises(SchemaError, match="needs a migration"):
        new[1].put(db, Post(9, 9))
    deploy(db, migrations, new)
    assert (refuses_orphans(db, *old), refuses_orphans(db, *new)) == ([True, True], [True, True])
    deploy(db, migrations, old)
    del new
    gc.collect()
    assert refuses_orphans(db, *old) == [False, False]


@pytest.mark.parametrize(
    ("on_delete", "error"), [(None, SchemaError), ("restrict", ReferenceViolation), ("set_null", SchemaError)]
)
def test_a_release_without_the_stored_on_delete_is_refused(db, on_delete, error):
    filled(db, *release("cascade"))
    gc.collect()
    users, _posts = release(on_delete)
    with pytest.raises(error):
        users.delete(db, 1)
    assert release()[1].get(db, 1) == Post(1, 1)


def test_a_migration_finds_the_child_of_a_parent_that_was_deleted_before_it(db, migrations):
    filled(db, *release(index=[]))[0].delete(db, 2)
    users, posts = release("cascade")
    with pytest.raises(SchemaError, match="the row 2 has 2"):
        deploy(db, migrations, [users, posts])
    users.put(db, User(2))
    deploy(db, migrations, [users, posts])
    assert (users.delete(db, 1), posts.get(db, 1)) == (True, None)


def test_the_first_transaction_can_write_and_delete_in_both_tables(db):
    release()[0].put_many(db, [User(1), User(2)])
    users, posts = release("cascade")
    with db.begin() as txn:
        users.delete(txn, 2)
        posts.put_many(txn, [Post(1, 1), Post(2)])
        users.delete(txn, 1)
    assert (posts.select().all(db), states(db, posts)) == ([Post(2)], {"author": True})


def test_a_delete_whose_lease_ends_during_the_prewrite_does_not_wait_for_its_own_locks(db, monkeypatch):
    async def ensure_after_expiry(*arguments):
        Leases.of(backend_of(core_of(txn)), posts.schema.place.catalog_key).generation += 1
        await ensure(*arguments)

    release()[0].put_many(db, [User(1), User(2)])
    users, posts = release("cascade")
    with db.begin(one_pc=False, async_commit=False) as txn:
        users.delete(txn, 2)
        posts.put(txn, Post(1, 1))
        monkeypatch.setattr("pytikv.client.txn.writes.committer.ensure", ensure_after_expiry)
    assert (users.select().all(db), posts.select().all(db)) == ([User(1)], [Post(1, 1)])


def test_a_cascade_leaves_a_restored_copy_alone(db, tmp_path):
    users, posts = filled(db, *release("cascade"))
    backup(db, tmp_path, kind="txn")
    restore(tmp_path, db, tables=["user", "post"], rename={"user": "user2", "post": "post2"})
    copy = Table("post2", Post, key="id", prefix=b"links/", index=["author"], refs={"author": Ref(users, "cascade")})
    users.delete(db, 1)
    Table("user2", User, key="id", prefix=b"links/").delete(db, 2)
    assert (posts.select().count(db), copy.select().count(db)) == (2, 3)
