"""The catalog knows each reference, and tells it to the writers of both tables."""

import dataclasses
import datetime

import pytest

from pytikv.model import Desc, Index, Ref, SchemaError, Table
from tests.model.catalog.links.support import Post, User, catalog, duty, referrers_of, release, states
from tests.support.cases import each_pair, only
from tests.support.table_parts import catalog_key_of
from tests.support.waivers import waived


@pytest.mark.long(after=3, on_tikv=True)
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


@pytest.mark.long(after=1, on_tikv=True)
def test_a_write_stores_no_reference_for_a_table_with_rows(db, caplog):
    release()[1].put(db, Post(1, 7))
    users, posts = release("restrict")
    for id in (2, 3):
        posts.put(db, Post(id))
    assert states(db, posts) == {}
    assert caplog.text.count("the reference 'author' of table 'post' is not checked") == 1
    with db.begin() as txn:
        assert [link.name for link in duty(txn, posts).links] == ["author"]
        assert [(one.is_declared, one.index) for one in referrers_of(txn, users)] == [(True, "author")]


@pytest.mark.long(after=1, on_tikv=True)
def test_a_release_without_the_reference_gets_it_from_the_catalog(db):
    release("cascade")[1].put(db, Post(1))
    users, posts = release()
    with db.begin() as txn:
        assert [(link.fields, link.on_delete) for link in duty(txn, posts).links] == [(("author",), "cascade")]
        assert [(one.link.child.name, one.is_declared) for one in referrers_of(txn, users)] == [("post", False)]


def test_a_table_without_references_has_none_in_its_catalog_row(db):
    users, posts = release()
    posts.put(db, Post(1))
    assert b"links" not in db.snapshot().get(catalog_key_of(posts))
    with db.begin() as txn:
        assert (duty(txn, posts).links, duty(txn, users).children) == ((), frozenset())


@waived
@pytest.mark.long(after=1, on_tikv=True)
def test_a_link_follows_the_renames_of_its_field(db):
    @dataclasses.dataclass
    class Renamed:
        id: int
        writer: int | None = None

    users, posts = release("restrict")
    posts.put(db, Post(1))
    options = {"key": "id", "prefix": b"links/", "index": [Index("writer", name="author")]}
    for more in (
        {"renamed": {"author": "writer"}},
        {"renamed": {"author": "writer"}, "refs": {"writer": Ref(users)}},
        {},
    ):
        with db.begin() as txn:
            assert [link.fields for link in duty(txn, Table("post", Renamed, **options, **more)).links] == [("writer",)]
    assert states(db, posts) == {"author": True}


@pytest.mark.long(after=2, on_tikv=True)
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


@pytest.mark.long(after=1, on_tikv=True)
def test_a_parent_cannot_begin_to_expire(db):
    @dataclasses.dataclass
    class Expiring(User):
        until: datetime.datetime | None = None

    release("restrict")[1].put(db, Post(1))
    with pytest.raises(SchemaError, match="'user' cannot expire, because the reference 'author' of table 'post'"):
        Table("user", Expiring, key="id", prefix=b"links/", expires="until").put(db, Expiring(1))


@pytest.mark.long(after=1, on_tikv=True)
def test_the_only_index_of_a_reference_cannot_be_dropped(db):
    posts = release("restrict")[1]
    posts.put(db, Post(1))
    other = release(index=[("author", "title")])[1]
    with pytest.raises(SchemaError, match="index 'author' was not dropped, because the reference 'author'"):
        other.drop_index(db, "author")
    assert posts.index_states(db) == {"author": "ready"}
    other.build_index(db, *other.schema.indexes)
    other.drop_index(db, "author")
    assert states(db, posts) == {"author": True}


@waived
@pytest.mark.long(after=1, on_tikv=True)
def test_a_rollback_to_a_class_without_the_field_takes_the_reference_out_of_use(db):
    users, posts = release("restrict")
    posts.put(db, Post(1))
    # A writer can keep a reference of a field that it lacks, unless the table has no description of that field.
    db.run(lambda txn: txn.delete(posts.schema.place.description_key))
    Table("post", User, key="id", prefix=b"links/").put(db, User(2))
    assert states(db, posts) == {"author": False}
    earlier = release()
    with db.begin() as txn:
        assert referrers_of(txn, earlier[0]) == []
    posts.index_states(db)
    with db.begin() as txn, pytest.raises(SchemaError, match="has no index that is ready: run pytikv schema apply"):
        referrers_of(txn, users)
    posts.build_index(db, "author")
    assert states(db, posts) == {"author": False}
