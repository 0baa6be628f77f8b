"""What queries cost: round trips in the simulation, and work and memory as the rows grow."""

import dataclasses
import sys

import pytest

import pytikv
from pytikv.client.pages import Paging
from pytikv.model import Desc, Index, Table
from pytikv.server.pd.state.oracle import TimestampOracle
from tests.model.select.costs import peak_bytes_of
from tests.support.round_trips import simulate, trips_of

ROWS = 2000


@dataclasses.dataclass
class Post:
    id: int
    author: int
    created: int
    status: str = "open"
    tags: list[str] = dataclasses.field(default_factory=list)
    views: int = 0
    body: str = ""


@dataclasses.dataclass
class Follow:
    user: int
    author: int


def posts_table(prefix):
    index = [("author", "created"), ("status", "created"), Index("tags", each="tags")]
    return Table("post", Post, key="id", index=index, prefix=prefix)


def some_posts(count, body=""):
    return [Post(id, id % 200, id, tags=["tea"], body=body) for id in range(count)]


@pytest.mark.long
def test_the_trips_of_pages_counts_and_writes():
    posts, follows = posts_table(b"trips/"), Table("follow", Follow, key=("user", "author"), prefix=b"trips/")
    c, opened = posts.c, posts.select(status="open")
    followed = c.author.in_(follows.select(user=7).values("author"))
    newest = list(range(ROWS - 1, ROWS - 21, -1))
    received = []

    async def measure(rpc, proceed):
        response = await proceed(rpc)
        received.append(rpc.name)
        return response

    async def ids(rows):
        return [post.id for post in await rows]

    async def views(row):
        return (await row).views

    async def changed(job):
        return (await job).changed

    def viewed(post):
        return {"views": 1}

    async def work(db, rt):
        await posts.put_many(db, some_posts(ROWS))
        await follows.put_many(db, [Follow(7, author) for author in range(200)])
        calls = {
            "count": (lambda: opened.count(db), ROWS),
            "count by an element": (lambda: posts.select(c.tags.contains("tea")).count(db), ROWS),
            "count_by": (lambda: posts.select().count_by(db, "status"), {"open": ROWS}),
            "count_by elements": (lambda: posts.select().count_by(db, "tags"), {"tea": ROWS}),
            "offset": (lambda: ids(opened.order_by("created").offset(1000).limit(20).all(db)), [*range(1000, 1020)]),
            "offset from the end": (
                lambda: ids(opened.order_by(Desc("created")).offset(1000).limit(20).all(db)),
                [*range(999, 979, -1)],
            ),
            "offset by the key": (lambda: ids(posts.select().offset(1000).limit(20).all(db)), [*range(1000, 1020)]),
            "feed": (lambda: ids(posts.select(followed).order_by(Desc("created")).limit(20).all(db)), newest),
            "update by key": (lambda: posts.select(c.views < 9, id=7).update(db, views=c.views + 1), 1),
            "update of the table": (lambda: views(posts.update(db, 7, views=c.views + 1)), 2),
            "delete by key": (lambda: posts.select(id=8, views=0).delete(db), 1),
            "update by an index": (lambda: posts.select(author=9).update(db, views=c.views + 1), 10),
            "backfill of keys": (lambda: changed(posts.select(c.id.in_(range(100, 200))).backfill(db, viewed)), 100),
            "backfill in steps": (lambda: changed(posts.select(c.id >= 1900).backfill(db, viewed, batch=30)), 100),
        }
        await opened.exists(db)
        await follows.select().exists(db)
        trips = {}
        for name, (call, wanted) in calls.items():

            async def checked(call=call, wanted=wanted):
                assert await call() == wanted

            received.clear()
            trips[name] = await trips_of(rt, checked())
            assert "count" not in name or set(received) == {"KvScan"}, "a count reads no rows"
        return trips

    trips = simulate(work, interceptors=(measure,))
    assert trips == {name: 2 if "count" in name else 3 for name in trips} | {
        "feed": 5,
        "update by an index": 7,
        "backfill of keys": 5,
        # Each further step has a timestamp, a read and a commit.
        "backfill in steps": 5 + 3 * 3,
    }


def calls_of(function):
    """Return the number of function calls, which stands for CPU time without depending on the machine."""
    calls = 0

    def count(frame, event, arg):
        nonlocal calls
        calls += event in ("call", "c_call")

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        function()
    finally:
        sys.setprofile(before)
    return calls


@pytest.fixture
def embedded(monkeypatch, lasting_leases):
    """A store in which the passing of time causes no work."""
    # A commit would start again with the protocol whenever the oracle's saved bound is reached.
    monkeypatch.setattr(TimestampOracle, "try_take_one", TimestampOracle.get)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        yield db


def filled(db, prefix, rows, body=""):
    posts = posts_table(prefix)
    posts.put_many(db, some_posts(rows, body))
    return posts


@pytest.mark.long
def test_a_job_over_a_list_of_keys_takes_no_more_work_for_each_key_if_it_is_long(embedded, new_prefix):
    posts = filled(embedded, new_prefix(), 800)

    def work(rows):
        query = posts.select(posts.c.id.in_(range(rows)))
        return calls_of(lambda: query.backfill(embedded, lambda _: None, batch=4))

    assert work(800) < 11 * work(80)


@pytest.mark.long
def test_ten_times_the_rows_take_ten_times_the_work(embedded, new_prefix):
    def work(rows):
        db, posts = embedded, filled(embedded, new_prefix(), rows)
        c, opened = posts.c, posts.select(status="open")
        calls = {
            "all": lambda: opened.all(db),
            "iter": lambda: list(opened.where(c.views == 0).iter(db)),
            "count_by": lambda: posts.select().count_by(db, "author"),
            "offset": lambda: opened.order_by("created").offset(rows - 1).first(db),
            "sort": lambda: opened.order_by(Desc("views")).allow_sort().all(db),
            "list": lambda: posts.select(c.created.in_(range(rows)), status="open").all(db),
            "subquery": lambda: posts.select(c.id.in_(opened.values("id"))).all(db),
            "update": lambda: opened.update(db, views=c.views + 1),
            "backfill": lambda: opened.backfill(db, lambda post: {"views": 0}),
            "delete": lambda: opened.delete(db),
        }
        return {name: calls_of(call) for name, call in calls.items()}

    few, many = work(60), work(600)
    assert {name: many[name] / few[name] for name in few if many[name] > 12 * few[name]} == {}


@pytest.mark.long
def test_more_rows_need_no_more_memory(embedded, new_prefix, monkeypatch):
    # With smaller pages, even the smaller table has several.
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.MAX_FETCHED", 20)
    monkeypatch.setattr(
        "pytikv.model.queries.running.index_scan.paging_for", lambda *_, **__: (Paging(20, most=20), 20)
    )

    def memory(rows):
        db, posts = embedded, filled(embedded, new_prefix(), rows, "x" * 2000)
        opened = posts.select(status="open")
        opened.exists(db)
        calls = {
            "iter": lambda: sum(1 for _ in opened.iter(db)),
            "iter by the key": lambda: sum(1 for _ in posts.select().iter(db)),
            "count": lambda: opened.count(db),
            "count with a filter": lambda: opened.where(views=0).count(db),
            "the best few": lambda: opened.order_by("views").allow_sort().limit(5).all(db),
        }
        return {name: peak_bytes_of(call) for name, call in calls.items()}

    few, many = memory(60), memory(600)
    assert {name: (few[name], many[name]) for name in few if many[name] > 2 * few[name]} == {}


@pytest.mark.parametrize("equal_rows", [50, 5, 100, 600])
def test_a_filter_does_not_make_each_run_of_ties_cost_round_trips(equal_rows):
    posts = Table("post", Post, key="id", index=["created"], prefix=b"runs/")
    rare = posts.select(posts.c.created >= 0, views=ROWS // 2).limit(3)

    async def work(db, rt):
        await posts.put_many(db, [Post(id, 0, id // equal_rows, views=id) for id in range(ROWS)])
        forward = await trips_of(rt, rare.order_by("created").all(db))
        backward = await trips_of(rt, rare.order_by(Desc("created")).all(db))
        assert backward <= 3 * forward

    simulate(work)
