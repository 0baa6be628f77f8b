"""A pessimistic write looks at the newest rows. A serializable transaction must not mix these with older ones."""

import asyncio
import contextlib
import dataclasses
import gc
from collections.abc import Callable

import pytest

import pytikv
from pytikv import ReadConflict
from pytikv.model import Ref, ReferenceViolation, RowExists, Table, UniqueViolation
from tests.support.racing_references import Row
from tests.support.rivals import as_rival
from tests.support.table_parts import row_key_of

OPTIONS = {"pessimistic": True, "isolation": "serializable"}


class Forum:
    """Users 1 and 2. User 2 has written post 2, and has badge 2 as its only one."""

    def __init__(self, db, *, declares_reference=True):
        self.users = Table("user", Row, key="id")
        self.posts = Table("post", Row, key="id", index=["parent"], refs={"parent": Ref(self.users)})
        self.badges = Table("badge", Row, key="id", unique=["parent"])
        self.users.put_many(db, [Row(1), Row(2)])
        self.posts.put(db, Row(2, 2))
        self.badges.put(db, Row(2, 2))
        if not declares_reference:
            del self.users, self.posts
            gc.collect()
            self.users = Table("user", Row, key="id")
            self.posts = Table("post", Row, key="id", index=["parent"])


def is_refused(write, *args):
    try:
        write(*args)
    except ReferenceViolation, RowExists, UniqueViolation:
        return True
    return False


@dataclasses.dataclass
class Fact:
    """Something that a plain read and a write both show. `change` reverses it, and `undo` restores it."""

    read: Callable
    write: Callable
    change: Callable
    undo: Callable | None = None
    """None if the locks of `write` keep others from restoring it."""
    declares_reference: bool = True


FACTS = {
    "a parent is deleted": Fact(
        lambda f, txn: f.users.get(txn, 1) is None,
        lambda f, txn: is_refused(f.posts.insert, txn, Row(7, 1)),
        lambda f, db: f.users.delete(db, 1),
        lambda f, db: f.users.insert(db, Row(1)),
    ),
    "a parent is inserted": Fact(
        lambda f, txn: not f.users.exists(txn, 3),
        lambda f, txn: is_refused(f.posts.insert, txn, Row(7, 3)),
        lambda f, db: f.users.insert(db, Row(3)),
    ),
    "a child is deleted": Fact(
        lambda f, txn: f.posts.select(parent=2).exists(txn),
        lambda f, txn: is_refused(f.users.delete, txn, 2),
        lambda f, db: f.posts.delete(db, 2),
    ),
    "a child is inserted": Fact(
        lambda f, txn: f.posts.select(parent=1).exists(txn),
        lambda f, txn: is_refused(f.users.delete, txn, 1),
        lambda f, db: f.posts.insert(db, Row(1, 1)),
    ),
    "a child of an undeclared reference is inserted": Fact(
        lambda f, txn: f.posts.select(parent=1).exists(txn),
        lambda f, txn: is_refused(f.users.delete, txn, 1),
        lambda f, db: f.posts.insert(db, Row(1, 1)),
        declares_reference=False,
    ),
    "a unique value is taken": Fact(
        lambda f, txn: f.badges.by(txn, parent=1) is not None,
        lambda f, txn: is_refused(f.badges.insert, txn, Row(7, 1)),
        lambda f, db: f.badges.insert(db, Row(1, 1)),
    ),
    "a unique value is freed": Fact(
        lambda f, txn: f.badges.by(txn, parent=2) is not None,
        lambda f, txn: is_refused(f.badges.insert, txn, Row(7, 2)),
        lambda f, db: f.badges.delete(db, 2),
    ),
    "a key is taken": Fact(
        lambda f, txn: f.badges.exists(txn, 1),
        lambda f, txn: is_refused(f.badges.insert, txn, Row(1)),
        lambda f, db: f.badges.insert(db, Row(1)),
    ),
}


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("name", FACTS)
def test_a_read_and_a_write_that_disagree_end_in_a_conflict(db, name, end):
    fact = FACTS[name]
    forum = Forum(db, declares_reference=fact.declares_reference)
    txn = db.begin(**OPTIONS)
    read = fact.read(forum, txn)
    fact.change(forum, db)
    assert fact.write(forum, txn) != read
    if fact.undo is not None:
        fact.undo(forum, db)
    with pytest.raises(ReadConflict):
        getattr(txn, end)()


@pytest.mark.parametrize("name", FACTS)
def test_a_write_alone_may_see_a_newer_state(db, name):
    fact = FACTS[name]
    forum = Forum(db, declares_reference=fact.declares_reference)
    with db.begin(**OPTIONS) as txn:
        with as_rival():
            fact.change(forum, db)
        assert fact.write(forum, txn) != fact.read(forum, db.snapshot(txn.start_ts))
    assert txn.outcome is pytikv.Outcome.APPLIED


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("name", [name for name, fact in FACTS.items() if fact.undo is not None])
def test_a_refusal_is_a_read(db, name, pessimistic):
    fact = FACTS[name]
    forum = Forum(db, declares_reference=fact.declares_reference)
    fact.change(forum, db)
    txn = db.begin(pessimistic, isolation="serializable")
    assert fact.write(forum, txn)
    fact.undo(forum, db)
    txn.put(b"refused", b"")
    with pytest.raises(ReadConflict):
        txn.commit()


def test_a_refusal_that_names_the_second_parent_is_a_read_of_the_first(db):
    forum = Forum(db)
    txn = db.begin(isolation="serializable")
    with pytest.raises(ReferenceViolation) as caught:
        forum.posts.insert_many(txn, [Row(7, 1), Row(8, 3)])
    assert caught.value.key == 3
    forum.users.delete(db, 1)
    txn.put(b"missing", b"3")
    with pytest.raises(ReadConflict):
        txn.commit()


def test_a_parent_that_was_there_all_the_time_leaves_a_rollback_unchecked(db):
    forum = Forum(db)
    txn = db.begin(**OPTIONS)
    assert forum.badges.exists(txn, 2)
    forum.badges.delete(db, 2)
    forum.posts.insert(txn, Row(7, 1))
    txn.rollback()
    assert forum.posts.get(db, 7) is None


def test_the_parent_of_an_orphan_is_read_at_the_start(db):
    forum = Forum(db)
    db.run(lambda txn: txn.delete(row_key_of(forum.users, 2)))
    with db.begin(**OPTIONS) as txn:
        assert not forum.users.exists(txn, 2)
        with as_rival():
            forum.users.insert(db, Row(2))
        assert forum.posts.select(id=2).with_related(forum.users).all(txn) == [(Row(2, 2), None)]


@pytest.mark.long(on_tikv=True)
def test_run_repeats_an_asyncio_function_that_was_refused_a_parent_that_it_had_read(new_place):
    place, seen = new_place("served v2"), []

    async def order(txn, db):
        is_found = await forum.users.exists(txn, 1)
        if not seen:
            with as_rival():
                await forum.users.delete(db, 1)
        post = None
        with contextlib.suppress(ReferenceViolation):
            post = await forum.posts.insert(txn, Row(7, 1))
        with as_rival():
            await forum.users.put(db, Row(1))
        seen.append((is_found, post is not None))

    async def main():
        connect = pytikv.AsyncTransactionClient.connect
        async with await connect(place.url) as db, await connect(place.url) as other:
            await db.run(order, other, **OPTIONS)

    with place.connect() as client:
        forum = Forum(client)
    asyncio.run(main())
    assert seen == [(True, False), (True, True)]
