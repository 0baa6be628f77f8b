"""The catalog knows each reference, and tells it to the writers of both tables."""

import dataclasses
import datetime

import pytest

from pytikv.model import Desc, Index, Ref, ReferenceViolation, SchemaError, Table
from tests.model.schema.catalog.links.support import Post, User, catalog, referrers_of, release, states, write_plan
from tests.support.cases import each_pair, only
from tests.support.deployments import deploy
from tests.support.earlier_tables import remove_schema
from tests.support.table_parts import catalog_key_of


@pytest.mark.parametrize("first", ["parent", "child", "earlier release", "earlier release with an empty child"])
def test_the_first_write_makes_the_reference_of_an_empty_table_ready(db, first):
    users, posts = release("cascade")
    if first == "parent":
        users.put(db, User(1))
    elif first != "child":
        old_users, old_posts = release()
        old_users.put(db, User(1))
        if "empty" in first:
            old_posts.index_states(db)
    with db.begin() as txn:
        if first != "child":
            users.put(txn, User(2))
        posts.put(txn, Post(1))
    assert states(db, posts) == {"author": True}
    assert catalog(db, users).children == {posts.schema.place}


@pytest.mark.parametrize("has_schema", [False, True])
def test_a_write_stores_no_reference_for_a_table_with_rows(db, has_schema):
    earlier = release()[1]
    earlier.put(db, Post(1, 7))
    if not has_schema:
        remove_schema(db, earlier)
    posts = release("restrict")[1]
    with pytest.raises(SchemaError, match=r"reference of .*author.*run pytikv schema make initial"):
        posts.put(db, Post(2))
    assert (states(db, posts), earlier.select().all(db)) == ({}, [Post(1, 7)])


def test_a_release_without_the_reference_gets_it_from_the_catalog(db, migrations):
    deploy(db, migrations, release("cascade"))
    users, posts = release()
    with db.begin() as txn:
        assert [(link.fields, link.on_delete) for link in write_plan(txn, posts).links] == [(("author",), "cascade")]
        assert [one.link.child.name for one in referrers_of(txn, users)] == ["post"]


def test_a_table_without_references_has_none_in_its_catalog_row(db):
    users, posts = release()
    posts.put(db, Post(1))
    assert b"links" not in db.snapshot().get(catalog_key_of(posts))
    with db.begin() as txn:
        assert (write_plan(txn, posts).links, write_plan(txn, users).children) == ((), frozenset())


def test_a_link_follows_the_rename_of_its_field(db, migrations):
    @dataclasses.dataclass
    class Renamed:
        id: int
        writer: int | None = None
        title: str = ""

    users, posts = release("restrict")
    posts.put(db, Post(1))
    deploy(db, migrations, [users, posts])
    options = {"key": "id", "prefix": b"links/", "index": [Index("writer", name="author")]}
    renamed = Table("post", Renamed, **options, refs={"writer": Ref(users)})
    deploy(db, migrations, [users, renamed], renames={"post.author": "writer"})
    for table in (renamed, Table("post", Renamed, **options)):
        with db.begin() as txn:
            assert [link.fields for link in write_plan(txn, table).links] == [("writer",)]
    assert list(states(db, posts).values()) == [True]


@each_pair(
    pytest.mark.parametrize("shards", [0, 3]),
    pytest.mark.parametrize(
        "options",
        [
            {"key": "id", "index": [("title", "author", "id")]},
            {"key": "id", "index": [(Desc("title"), "author")]},
            {"key": "id", "unique": [("title", Desc("author"))]},
            {"key": ("title", Desc("author"), "id")},
        ],
    ),
    only("place", "embedded", "served v2"),
)
def test_the_catalog_alone_finds_parents_and_children(db, request, shards, options):
    prefix = request.node.name.encode()
    users = Table("user", User, key=(Desc("name"), "id"), shards=shards, prefix=prefix)
    posts = Table("post", Post, shards=shards, prefix=prefix, refs={("title", "author"): Ref(users)}, **options)
    keys = [("a", 1), ("a", 2), ("a\0", 1), ("ab", 1)]
    users.put_many(db, [User(id, name) for name, id in [*keys, ("", 1)]])
    posts.put_many(db, [Post(at, id, name) for at, (name, id) in enumerate(keys)])
    with db.begin() as txn:
        [one] = referrers_of(txn, Table("user", User, key=(Desc("name"), "id"), shards=shards, prefix=prefix))
        target = one.link.target
        assert all(txn.get(target.row_key(target.encoded(key))) for key in keys)
        counts = [sum(len(list(txn.scan(*span))) for span in one.ranges(key)) for key in [*keys, ("", 1)]]
        assert counts == [1, 1, 1, 1, 0]


def test_tables_that_refer_to_each_other_and_to_themselves(db):
    first = Table("a", Post, key="id", index=["author"], refs={"author": Ref("b")}, prefix=b"cycle/")
    second = Table("b", Post, key="id", index=["author"], refs={"author": Ref("a"), "id": Ref("b")}, prefix=b"cycle/")
    first.put(db, Post(1))
    assert (states(db, first), states(db, second)) == ({"author": True}, {"author": True, "id": True})
    assert {place.name for place in catalog(db, second).children} == {"a", "b"}


def test_a_parent_cannot_begin_to_expire(db):
    @dataclasses.dataclass
    class Expiring(User):
        until: datetime.datetime | None = None

    release("restrict")[1].put(db, Post(1))
    with pytest.raises(SchemaError, match="'user' cannot expire, because the reference 'author' of table 'post'"):
        Table("user", Expiring, key="id", prefix=b"links/", expires="until").put(db, Expiring(1))


def test_the_only_index_of_a_reference_cannot_be_dropped(db):
    posts = release("restrict")[1]
    posts.put(db, Post(1))
    other = release(index=[("author", "title")])[1]
    with pytest.raises(SchemaError, match=r"index 'author' was not dropped, because .*the reference to 'user'"):
        other.drop_index(db, "author")
    assert posts.index_states(db) == {"author": "ready"}
    other.build_index(db, *other.schema.indexes)
    other.drop_index(db, "author")
    assert states(db, posts) == {"author": True}


def test_a_class_without_the_field_keeps_the_reference(db):
    users, posts = release("restrict")
    users.put(db, User(1))
    posts.put(db, Post(1, 1))
    smaller = Table("post", dataclasses.make_dataclass("Smaller", [("id", int)]), key="id", prefix=b"links/")
    smaller.put_many(db, [smaller.cls(1), smaller.cls(2)])
    assert (states(db, posts), posts.select(author=1).count(db)) == ({"author": True}, 1)
    with pytest.raises(ReferenceViolation):
        users.delete(db, 1)
