"""A write of many rows relies on the rows that it has found missing."""

import dataclasses

import pytest

from pytikv.model import Table
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate


@dataclasses.dataclass
class Item:
    id: int
    price: int


@pytest.mark.parametrize("method", ["update_many", "delete_many"])
def test_a_row_that_is_copied_to_a_missing_key_meanwhile_is_written_too(method):
    items, rivals = Table("item", Item, key="id", index=["price"]), []

    async def copy(txn):
        await items.insert(txn, Item(2, (await items.get(txn, 1)).price))

    async def before_commit(rpc, proceed):
        if rivals and rpc.name == "KvPrewrite":
            with as_rival():
                await rivals.pop().run(copy)
        return await proceed(rpc)

    async def work(db, rt):
        await items.put(db, Item(1, 5))
        rivals.append(db)
        await getattr(items, method)(db, {1: {"price": 6}, 2: {"price": 6}} if method == "update_many" else [1, 2])
        assert not rivals
        return await items.select().values("price").all(db)

    assert simulate(work, interceptors=(before_commit,)) == ([6, 6] if method == "update_many" else [])


@dataclasses.dataclass
class Page:
    path: str
    views: int = 0


@pytest.mark.parametrize("length", [6900, 7500, 10_000])
def test_a_missing_key_that_is_too_long_for_the_store_is_skipped(db, length):
    pages, missing = Table("page", Page, key="path"), "x" * length
    pages.put(db, Page("/"))
    assert pages.update_many(db, {"/": {"views": 1}, missing: {"views": 1}}) == [Page("/", 1), None]
    assert pages.delete_many(db, ["/", missing]) == 1
