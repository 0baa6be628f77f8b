"""Related rows for type checkers. `make type` checks this file without running it."""

from dataclasses import dataclass
from typing import Any, assert_type

import pytikv
from pytikv.model import Page, Ref, Table


@dataclass
class User:
    id: int


@dataclass
class Post:
    id: int
    author: int


@dataclass
class Comment:
    id: int
    post: int


users = Table("user", User, key="id")
posts = Table("post", Post, key="id", index=["author"], refs={"author": Ref(users)})
comments = Table("comment", Comment, key="id", index=["post"], refs={"post": Ref(posts)})


def blocking(db: pytikv.TransactionClient) -> None:
    with_author = posts.select().with_related(users)
    assert_type(with_author.all(db), list[tuple[Post, User | None]])
    assert_type(with_author.with_children(comments).one(db), tuple[Post, User | None, list[Comment]])
    assert_type(comments.select().with_related(with_author).one(db), tuple[Comment, tuple[Post, User | None] | None])
    titles = posts.select().only("id").limit(3)
    assert_type(users.select().with_children(titles).limit(9).page(db), Page[tuple[User, list[dict[str, Any]]]])


async def with_asyncio(db: pytikv.AsyncTransactionClient) -> None:
    async for user, own in users.select().with_children(posts, via=posts.c.author).iter(db):
        assert_type(user, User)
        assert_type(own, list[Post])
