"""What the writes of two releases do while a reference is added, changed or removed."""

import pytest

from pytikv.backup import backup, restore
from pytikv.model import Ref, ReferenceViolation, SchemaError, Table, apply
from tests.model.catalog.links.support import Post, User, filled, release, states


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
def test_a_reference_holds_for_its_own_release_at_once_and_for_others_from_apply_to_apply(db):
    old, new = filled(db, *release()), release("restrict")
    assert (refuses_orphans(db, *old), refuses_orphans(db, *new)) == ([False, False], [True, True])
    apply(db, new)
    assert (refuses_orphans(db, *old), refuses_orphans(db, *new)) == ([True, True], [True, True])
    apply(db, old)
    assert (refuses_orphans(db, *old), refuses_orphans(db, *new)) == ([False, False], [True, True])


@pytest.mark.long(after=1, on_tikv=True)
def test_each_release_does_only_the_on_delete_that_it_declares(db):
    posts = filled(db, *release("cascade"))[1]
    for on_delete in (None, "restrict"):
        users, _ = release(on_delete)
        with pytest.raises(ReferenceViolation):
            users.delete(db, 1)
    users, _ = release("set_null")
    users.delete(db, 1)
    assert posts.get(db, 1) == Post(1, None)


@pytest.mark.long(after=1, on_tikv=True)
def test_a_parent_is_not_deleted_before_the_index_is_built(db):
    filled(db, *release(index=[]))
    users, posts = release("cascade")
    with pytest.raises(SchemaError, match="has no index that is ready"):
        users.delete(db, 1)
    posts.build_index(db, "author")
    assert (users.delete(db, 1), posts.get(db, 1)) == (True, None)


@pytest.mark.long(after=1, on_tikv=True)
def test_the_first_transaction_can_write_and_delete_in_both_tables(db):
    release()[0].put_many(db, [User(1), User(2)])
    users, posts = release("cascade")
    with db.begin() as txn:
        users.delete(txn, 2)
        posts.put_many(txn, [Post(1, 1), Post(2)])
        users.delete(txn, 1)
    assert (posts.select().all(db), states(db, posts)) == ([Post(2)], {"author": True})


@pytest.mark.long(after=1, on_tikv=True)
def test_a_cascade_leaves_a_restored_copy_alone(db, tmp_path):
    users, posts = filled(db, *release("cascade"))
    backup(db, tmp_path, kind="txn")
    restore(tmp_path, db, tables=["user", "post"], rename={"user": "user2", "post": "post2"})
    copy = Table("post2", Post, key="id", prefix=b"links/", index=["author"], refs={"author": Ref(users, "cascade")})
    users.delete(db, 1)
    Table("user2", User, key="id", prefix=b"links/").delete(db, 2)
    assert (posts.select().count(db), copy.select().count(db)) == (2, 3)
