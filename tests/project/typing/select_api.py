"""Uses of `select` for type checkers. `make type` checks this file without running it."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any, assert_type

import pytikv
from pytikv.model import (
    ArrowRows,
    AsyncArrowRows,
    Avg,
    Count,
    Desc,
    Explanation,
    Formula,
    Grouped,
    Max,
    Min,
    Page,
    Progress,
    Select,
    Sum,
    Table,
)


@dataclass
class Post:
    id: int
    title: str
    views: int = 0


posts = Table("post", Post, key="id", index=["views"])
c = posts.c
query = posts.select(c.views.between(1, 9), lambda post: post.views > 1, title="tea").where(c.title.icontains("t"))
query = query.order_by(Desc("views"), c.id).offset(40).limit(20).allow_scan().allow_sort(max_rows=9).using("views")
assert_type(query, Select[Post])
assert_type(query.only("id", c.title), Select[dict[str, Any]])
assert_type(query.values("id"), Select[Any])
assert_type(posts.select(c.id.in_(query.values("id"))), Select[Post])
assert_type(query.only("title").distinct(max_rows=9), Select[dict[str, Any]])
assert_type(query.group_by("title", Desc(c.views), max_groups=9), Grouped)
assert_type(query.explain(), Explanation)
assert_type(1 + c.views * 2, Formula)


def blocking(db: pytikv.TransactionClient, txn: pytikv.Transaction, snapshot: pytikv.Snapshot) -> None:
    assert_type(query.all(db), list[Post])
    assert_type(query.only("id").all(txn), list[dict[str, Any]])
    assert_type(query.iter(snapshot), Iterator[Post])
    assert_type(query.first(txn), Post | None)
    assert_type(query.one(db), Post)
    assert_type(query.exists(snapshot), bool)
    assert_type(query.count(txn), int)
    assert_type(query.count_by(db, "title"), dict[Any, int])
    assert_type(query.aggregate(db, n=Count(), total=Sum(c.views * 2), mean=Avg("views")), dict[str, Any])
    assert_type(query.group_by(c.title).aggregate(txn, low=Min(c.views)), list[dict[str, Any]])
    assert_type(query.page(db, cursor=None), Page[Post])
    assert_type(query.explain(txn), Explanation)
    assert_type(query.arrow(snapshot), ArrowRows)
    assert_type(query.update(txn, views=c.views + 1), int)
    assert_type(posts.update(db, 1, views=c.views + 1), Post | None)
    assert_type(query.delete(db), int)
    assert_type(query.returning().update(txn, views=0), list[Post])
    assert_type(query.only("id").returning().delete(db), list[dict[str, Any]])
    assert_type(posts.upsert(db, Post(1, "tea"), update={"views": c.views + 1}), Post)
    assert_type(posts.upsert_many(db, [Post(1, "tea")], update=["title"]), list[Post])
    assert_type(posts.update_many(txn, {1: {"views": 7}, 2: {"views": c.views - 1}}), list[Post | None])
    assert_type(query.backfill(db, lambda post: {"title": post.title.strip()}, jobs=2), Progress)
    assert_type(query.delete_in_steps(db, rate=100), Progress)


async def asynchronous(
    db: pytikv.AsyncTransactionClient, txn: pytikv.AsyncTransaction, snapshot: pytikv.AsyncSnapshot
) -> None:
    assert_type(await query.all(db), list[Post])
    assert_type(await query.only("id").all(txn), list[dict[str, Any]])
    assert_type(query.iter(snapshot), AsyncIterator[Post])
    assert_type(await query.first(txn), Post | None)
    assert_type(await query.one(db), Post)
    assert_type(await query.exists(snapshot), bool)
    assert_type(await query.count(txn), int)
    assert_type(await query.count_by(db, c.title), dict[Any, int])
    assert_type(await query.aggregate(snapshot, n=Count("title")), dict[str, Any])
    assert_type(await query.group_by("title").aggregate(db, top=Max("views")), list[dict[str, Any]])
    assert_type(await query.page(db), Page[Post])
    assert_type(await query.explain(txn), Explanation)
    assert_type(query.arrow(db), AsyncArrowRows)
    assert_type(await query.update(txn, views=c.views + 1), int)
    assert_type(await query.delete(db), int)
    assert_type(await query.returning().update(txn, views=0), list[Post])
    assert_type(await query.returning().delete(db), list[Post])
    assert_type(await posts.upsert(txn, Post(1, "tea"), by="id", update=["title"]), Post)
    assert_type(await posts.upsert_many(txn, [Post(1, "tea")]), list[Post])
    assert_type(await posts.update_many(db, {1: {"views": 7}}), list[Post | None])
    assert_type(await query.backfill(db, lambda post: None), Progress)
    assert_type(await query.delete_in_steps(db), Progress)
