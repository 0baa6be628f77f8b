"""Queries with several paths, which version 0.3.0 can run too.

As a program, it reads a list of cursors for each query. It prints its own pages, and the rows after each given cursor.
"""

import dataclasses
import json
import sys

import pytikv
from pytikv.model import Desc, Index, Table


@dataclasses.dataclass
class Post:
    id: int
    author: int
    status: str
    topic: int
    day: bool
    slug: str


def filled(db):
    """Store some tables, and return the queries."""
    rows = [Post(id, id % 7, "ab"[id % 5 > 0], id % 3, id % 4 > 0, f"s{id * 7 % 60}") for id in range(60)]
    index = [("status", "day"), ("topic", "day"), "author"]
    unique = [Index("status", "slug")]
    queries = []
    for name, options in {"plain": {}, "sharded": {"shards": 2}, "text": {"keys": "text"}}.items():
        posts = Table(name, Post, key="id", index=index, unique=unique, **options)
        posts.put_many(db, rows)
        c, followed = posts.c, posts.select(topic=0, day=False).values("topic")
        chosen = [
            posts.select(status="b", author=3).order_by("day"),
            posts.select(status="b", topic=1).order_by(Desc("day")),
            posts.select(c.status.in_(["a", "b"]), c.topic.in_([0, 1]), author=2).order_by(Desc("day"), Desc("id")),
            posts.select(status="b", author=3).order_by(Desc("slug")),
            posts.select(status="b", author=3, day=True),
            posts.select(c.topic.in_(followed), status="a").order_by("day"),
            posts.select((c.author == 1) | (c.topic == 2)).allow_scan(),
            posts.select(status="b", topic=1).order_by("author").allow_sort(),
        ]
        queries += [query.values("id").limit(2).allow_sort() for query in chosen]
    return queries


def pages_of(db, query):
    pages = [query.page(db)]
    while pages[-1].cursor is not None:
        pages.append(query.page(db, pages[-1].cursor))
    return pages


if __name__ == "__main__":
    with pytikv.TransactionClient.connect("embedded://:memory:") as client:
        given = list(zip(filled(client), json.load(sys.stdin), strict=True))
        continued = [[query.page(client, cursor).rows for cursor in cursors] for query, cursors in given]
        print(json.dumps([[pages_of(client, query) for query, _ in given], continued]))
