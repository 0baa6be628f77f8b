"""A change through a named index leaves alone a row that has lost its entries since the search."""

import dataclasses

import pytest

from pytikv.model import Index, Table


@dataclasses.dataclass
class Post:
    id: int
    tags: list[str]
    topic: str | None = "news"
    views: int = 0


@pytest.mark.parametrize(
    ("index", "keys", "change"),
    [
        (Index("tags", each="tags", name="i"), "tuple", {"tags": []}),
        (Index("topic", name="i"), "text", {"topic": None}),
    ],
)
def test_an_update_skips_a_row_without_entries(db, index, keys, change):
    posts = Table(f"post-{keys}", Post, key="id", index=[index], keys=keys)
    posts.put_many(db, [Post(1, ["a"]), Post(2, ["b"])])
    txn = db.begin(isolation="SI", pessimistic=True)
    posts.update(db, 2, **change)

    with txn:
        posts.select().using("i").allow_scan().update(txn, views=1)

    assert [post.views for post in posts.get_many(db, [1, 2])] == [1, 0]
