"""`with_related` and `with_children`, compared with plain Python."""

import asyncio
import dataclasses
import datetime
import enum
import itertools
import random
from typing import Literal

import pytest

import pytikv
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Desc, Ref, RowError, SchemaError, Table
from tests.model.queries.conftest import db, new_prefix
from tests.support.round_trips import simulate, trips_of
from tests.support.table_parts import inner_table

__all__ = ["db", "new_prefix"]

PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class User:
    id: int
    name: str = ""
    boss: int | None = None


@dataclasses.dataclass
class Topic:
    site: str
    id: int


@dataclasses.dataclass
class Post:
    id: int
    author: int | None
    day: int = 0
    editor: int | None = None
    site: str | None = None
    topic: int | None = None
    status: str = "open"
    text: str = ""
    until: datetime.datetime | None = None


def declare(prefix, **options):
    shards = options.get("shards", 0)
    users = Table("user", User, key="id", index=["boss"], refs={"boss": Ref("user")}, prefix=prefix, shards=shards)
    topics = Table("topic", Topic, key=("site", Desc("id")), prefix=prefix)
    posts = Table(
        "post",
        Post,
        key="id",
        index=[("author", "day"), "editor", ("site", "topic"), "status"],
        refs={"author": Ref(users), "editor": Ref(users), ("site", "topic"): Ref(topics)},
        prefix=prefix,
        **options,
    )
    return users, topics, posts


def drawn_rows(seed, users=12, posts=80):
    draw = random.Random(seed).choice
    ids = [None, *range(users - 2)]
    return (
        [User(id, f"u{id}", draw([None, *range(id)])) for id in range(users)],
        [Topic(site, id) for site in "ab" for id in range(2)],
        [
            Post(
                id,
                author=draw(ids),
                day=draw(range(4)),
                editor=draw(ids),
                site=draw([None, "a", "b"]),
                topic=draw([None, 0, 1]),
                status=draw(["open", "closed"]),
                text=f"p{id}",
                until=draw([None, None, None, PAST]),
            )
            for id in range(posts)
        ],
    )


def fill(txn, tables, rows):
    for table, own in zip(tables, rows, strict=True):
        table.put_many(txn, own)


@pytest.fixture(scope="module")
def blog(db, new_prefix):
    tables, rows = declare(new_prefix()), drawn_rows(0)
    fill(db, tables, rows)
    return tables, rows


KINDS = [{}, {"shards": 3}, {"groups": {"text": ["text"]}}, {"expires": "until"}]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("options", KINDS, ids=lambda options: next(iter(options), "plain"))
@pytest.mark.parametrize("reader", ["client", "optimistic", "pessimistic"])
def test_related_rows_are_those_that_plain_python_finds(db, new_prefix, options, reader):
    users, topics, posts = tables = declare(new_prefix(), **options)
    all_users, all_topics, stored = drawn_rows(1)
    all_posts = [post for post in stored if post.until is None or "expires" not in options]
    fill(db, tables, (all_users, all_topics, stored[::2]))

    def check(txn):
        user_of = {user.id: user for user in all_users}
        topic_of = {(topic.site, topic.id): topic for topic in all_topics}
        query = posts.select().with_related(users, via="author").with_related(users, via="editor").with_related(topics)
        assert query.all(txn) == [
            (post, user_of.get(post.author), user_of.get(post.editor), topic_of.get((post.site, post.topic)))
            for post in all_posts
        ]
        for status, is_desc, offset, limit in itertools.product([None, "open"], [False, True], [0, 2], [None, 0, 3]):
            children = posts.select(**({"status": status} if status else {})).offset(offset).limit(limit)
            children = children.order_by(Desc("day") if is_desc else "day")
            wanted = [post for post in all_posts if status in (None, post.status)]
            wanted.sort(key=lambda post: -post.day if is_desc else post.day)
            assert users.select().with_children(children, via="author").all(txn) == [
                (user, [post for post in wanted if post.author == user.id][offset:][:limit]) for user in all_users
            ]
        for topic, own in topics.select().with_children(posts).all(txn):
            assert own == [post for post in all_posts if (post.site, post.topic) == (topic.site, topic.id)]

    if reader == "client":
        posts.put_many(db, stored[1::2])
        check(db)
    else:
        with db.begin(pessimistic=reader == "pessimistic") as txn:
            posts.put_many(txn, stored[1::2])
            check(txn)


def test_related_rows_can_have_their_own(db, blog):
    (users, _, posts), (all_users, _, all_posts) = blog
    names = {user.id: {"name": user.name} for user in all_users}
    edited = posts.select().only("id", "author").with_related(users.select().only("name"), via=posts.c.author)
    query = users.select().with_related(users.select().with_related(users)).with_children(edited, via="editor")

    def with_boss(id):
        if id is None:
            return None
        boss = all_users[id].boss
        return all_users[id], None if boss is None else all_users[boss]

    assert query.all(db) == [
        (
            user,
            with_boss(user.boss),
            [({"id": p.id, "author": p.author}, names.get(p.author)) for p in all_posts if p.editor == user.id],
        )
        for user in all_users
    ]


def test_every_ending_gives_the_related_rows(db, blog):
    (users, _, posts), (all_users, _, all_posts) = blog
    query = users.select().with_children(posts.select().values("id"), via="editor")
    expected = [(user, [post.id for post in all_posts if post.editor == user.id]) for user in all_users]
    assert list(query.iter(db)) == expected
    assert (query.first(db), query.where(id=3).one(db), query.count(db)) == (expected[0], expected[3], len(expected))
    assert query.where(id=-1).all(db) == []
    first = query.limit(7).page(db)
    assert (first.rows, query.limit(7).page(db, first.cursor)) == (expected[:7], (expected[7:], None))
    assert repr(query.limit(7)) == "user.select().limit(7).with_children(post.select().values('id'), via='editor')"


def test_the_query_of_the_children_may_have_a_subquery_and_sort_in_memory(db, blog):
    (users, _, posts), (all_users, _, all_posts) = blog
    staff = {user.id for user in all_users if user.boss == 0}
    children = posts.select(posts.c.editor.in_(users.select(boss=0).values("id"))).order_by("text").allow_sort()
    wanted = sorted((post for post in all_posts if post.editor in staff), key=lambda post: post.text)
    assert wanted
    for user, own in users.select().with_children(children, via="author").all(db):
        assert own == [post for post in wanted if post.author == user.id]


@pytest.mark.long(on_tikv=True)
def test_a_loop_gets_the_related_rows_of_its_beginning(db, new_prefix):
    users, _, posts = declare(new_prefix())
    users.put_many(db, [User(id, "old") for id in range(100)])
    posts.put_many(db, [Post(id, author=99) for id in range(100)])
    for _, author in posts.select().with_related(users, via="author").iter(db):
        users.update(db, 99, name="new")
        assert author.name == "old"
    with db.begin() as txn:
        for _, author in posts.select().with_related(users, via="author").iter(txn):
            users.update(txn, 99, name="newer")
            assert author.name == "new"
    with db.begin() as txn:
        for user, own in users.select().with_children(posts, via="editor").iter(txn):
            posts.update(txn, user.id, editor=99)
            assert own == []


class Colour(enum.StrEnum):
    RED = "red"


@dataclasses.dataclass
class Tag:
    name: str


@dataclasses.dataclass
class Note:
    id: int
    colour: Colour
    size: Literal["s"]


@pytest.mark.parametrize("field", ["colour", "size"])
def test_a_parent_that_no_child_could_name_has_no_children(db, new_prefix, field):
    prefix = new_prefix()
    tags = Table("tag", Tag, key="name", prefix=prefix)
    notes = Table("note", Note, key="id", index=[field], refs={field: Ref(tags)}, prefix=prefix)
    tags.put_many(db, [Tag("other"), Tag("red"), Tag("s")])
    note = notes.put(db, Note(1, Colour.RED, "s"))
    name = getattr(note, field)
    assert {tag.name: own for tag, own in tags.select().with_children(notes).all(db)} == {
        "other": [], "red": [], "s": [], name: [note],
    }  # fmt: skip
    assert notes.select().with_related(tags).all(db) == [(note, Tag(name))]


def test_mistakes_are_refused_before_anything_is_read(db, blog):
    (users, topics, posts), _ = blog
    with_topic = posts.select().with_related(topics)
    mistakes = [
        (SchemaError, "several references .* via='author' or via='editor'", lambda: posts.select().with_related(users)),
        (SchemaError, "by day: pass via=", lambda: posts.select().with_related(users, via="day")),
        (SchemaError, "'user' has no reference to table 'post'", lambda: users.select().with_related(posts)),
        (SchemaError, "'topic' has no reference to table 'post'", lambda: posts.select().with_children(topics)),
        (WrongType, "takes a table or a query", lambda: posts.select().with_related("topic")),
        (InvalidArgument, "cannot take conditions", lambda: posts.select().with_related(topics.select(site="a"))),
        (InvalidArgument, "site and topic: add that to only", lambda: posts.select().only("id").with_related(topics)),
        (InvalidArgument, "instead of values", lambda: topics.select().values("id").with_children(posts)),
        (InvalidArgument, "only cannot follow", lambda: with_topic.only("id")),
        (InvalidArgument, "values cannot follow", lambda: with_topic.values("id")),
        (InvalidArgument, "arrow cannot follow", lambda: with_topic.arrow(db)),
        (RowError, "needs an order", lambda: users.select().with_children(posts.select().limit(3), via="author")),
        (
            RowError,
            r"declare Index\('editor', 'day'\)",
            lambda: users.select().with_children(posts.select().order_by("day"), via="editor"),
        ),
    ]
    for error, text, call in mistakes:
        with pytest.raises(error, match=text):
            call()


def test_children_are_searched_by_their_parent_even_if_another_index_fits(db, new_prefix):
    users, _, posts = declare(new_prefix())
    users.put_many(db, [User(id) for id in range(5)])
    posts.put_many(db, [Post(id, author=id % 5) for id in range(50)])
    judged = []
    query = posts.select(lambda post: judged.append(post.id) is None, status="open")
    assert "'status'" in str(query.where(author=1).explain())

    read = []
    rows, _ = inner_table(posts).bindings.latest
    decode = rows.records_of
    rows.records_of = lambda txn, found: read.extend(found) or decode(txn, found)
    users.select().with_children(query, via="author").all(db)
    assert sorted(judged) == list(range(50))
    assert len(read) == 50


def test_tasks_that_share_a_transaction_can_read_related_rows(new_place, new_prefix):
    users, _, posts = declare(new_prefix())

    async def main():
        async with pytikv.AsyncTransactionClient.connect(new_place("served v1").url) as db:
            await users.put_many(db, [User(1), User(2)])
            first, second = await posts.put_many(db, [Post(1, author=1), Post(2, author=2)])
            query = users.select().with_children(posts, via="author")
            async with db.begin() as txn:
                both = await asyncio.gather(query.all(txn), query.all(txn))
                assert both == [[(User(1), [first]), (User(2), [second])]] * 2
                assert [row async for row in query.iter(txn)] == both[0]

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("in_transaction", [False, True])
def test_parents_take_one_more_trip_and_children_two(in_transaction):
    async def work(db, rt):
        users, topics, posts = tables = declare(b"trips")
        for table, rows in zip(tables, drawn_rows(2, users=22, posts=300), strict=True):
            await table.put_many(db, rows)
        newest = posts.select().order_by(Desc("day")).limit(3)
        some_posts, some_users = posts.select().limit(20), users.select().limit(20)
        queries = {
            "posts": some_posts,
            "parents": some_posts.with_related(users, via="author").with_related(topics),
            "users": some_users,
            "children": some_users.with_children(newest, via="author"),
            "all": some_users.with_related(users).with_children(newest, via="author").with_children(users),
        }
        trips = {}
        for name, query in queries.items():
            # The first use of a table compares it with the catalog.
            await query.all(db)
            reader = await db.begin() if in_transaction else await db.snapshot()
            trips[name] = await trips_of(rt, query.all(reader))
            if in_transaction:
                await reader.rollback()
        return trips

    assert simulate(work) == {"posts": 1, "parents": 2, "users": 1, "children": 3, "all": 3}
