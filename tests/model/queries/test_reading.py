"""Queries read only what they need, and only when it is needed, with every kind of reader."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime
import typing
import zoneinfo
from collections.abc import Callable
from typing import Any

import pydantic
import pytest

import pytikv
from pytikv.client.txn.options import ReadOptions
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.embedded.txn import EmbeddedTxn
from pytikv.errors import WrongType
from pytikv.model import Desc, Index, Table
from pytikv.model.table import Page
from tests.support.cases import each_value


@dataclasses.dataclass
class Item:
    id: int
    kind: str
    price: float
    name: str
    photo: str = ""


def table_of(prefix: bytes = b"", **options: Any) -> Table[Item]:
    indexes: list[Any] = [Index("kind", Desc("price"), covering=("name",), name="kind"), "price"]
    return Table(
        "item",
        Item,
        key="id",
        index=indexes,
        unique=[Index("name", covering=("price",))],
        groups={"large": ["photo"]},
        prefix=prefix,
        **options,
    )


ITEMS = [Item(at, "ab"[at % 2], at / 2, f"n{at}", "p" * 100) for at in range(600)]


async def filled(node: Any, table: Table[Item], count: int) -> AsyncSnapshot:
    """Return a snapshot of the table with the first items, and clear the record of earlier requests."""
    async with node.begin() as txn:
        await table.put_many(txn, ITEMS[:count])
    snapshot = AsyncSnapshot(node, None, ReadOptions())
    await table.first(snapshot, kind="a")  # after this the client knows that the index is built
    await table.first(snapshot, name="n1")
    await table.first(snapshot, price=1.0)
    node.steps.clear()
    return snapshot


def test_covering_indexes_serve_queries_without_reading_rows(store: Any) -> None:
    node, table = store.node(), table_of()

    async def run() -> None:
        snapshot = await filled(node, table, 200)
        asked: list[tuple[list[str], dict[str, Any]]] = [
            (["id", "name", "price"], {"kind": "a", "price": (50.0, None)}),
            (["kind", "price"], {"kind": "a", "price": (50.0, None)}),
            (["name"], {"index": "kind", "kind": "a", "name": ["n142", "n140"]}),
            (["price", "id"], {"name": ["n3", "n199"]}),
        ]
        for fields, conditions in asked:
            node.steps.clear()
            found = [one async for one in table.query(snapshot, fields=fields, **conditions)]
            assert found
            for one in found:
                stored = ITEMS[int(one.get("name", f"n{one.get('id', 0)}")[1:])]
                assert list(one) == fields
                if "name" in one or "id" in one:
                    assert one == {field: getattr(stored, field) for field in fields}
            assert node.names() == ["KvScan" if "kind" in conditions else "KvBatchGet"] * len(node.steps), conditions
            assert "kind" in conditions or len(node.steps) == 1
            assert table.explain(fields=fields, **conditions).endswith("; entries alone are read")
        node.steps.clear()
        assert await table.count(snapshot, kind="a", price=(50.0, None)) == 50
        assert await table.count(snapshot, index="kind", kind="a", name=["n142", "n143"]) == 1
        assert set(node.names()) == {"KvScan"}
        assert await table.first(snapshot, fields=["photo"], name="n3") == {"photo": "p" * 100}
        assert node.names().count("KvBatchGet") == 1

    store.run(run(), node)


@each_value(
    pytest.mark.parametrize("unique", [False, True]),
    pytest.mark.parametrize("options", [{}, {"shards": 3}, {"keys": "text"}], ids=str),
)
def test_entries_give_exactly_the_requested_fields(store: Any, options: dict[str, Any], unique: bool) -> None:
    node, items = store.node(), ITEMS[:4]
    table = Table("requested", Item, key="id", index=[Index("kind", "name", unique=unique)], **options)

    async def run() -> None:
        async with node.begin() as txn:
            await table.put_many(txn, items)
        snapshot = AsyncSnapshot(node, None, ReadOptions())
        for fields in ([], ["id"], ["name"], ["id", "kind"], ["name", "id", "kind"]):
            assert table.explain(kind="a", fields=fields).endswith("; entries alone are read")
            found = [list(one.items()) async for one in table.query(snapshot, kind="a", fields=fields)]
            assert found == [[(field, getattr(item, field)) for field in fields] for item in items[::2]]

    store.run(run(), node)


def test_groups_are_read_only_if_requested(store: Any) -> None:
    node, table = store.node(), table_of()

    async def run() -> None:
        snapshot = await filled(node, table, 50)
        found = await table.page(snapshot, limit=10, fields=["id", "name"])
        assert found.rows == [{"id": at, "name": f"n{at}"} for at in range(10)]
        assert set(node.names()) == {"KvScan"}
        row = await table.first(snapshot, price=3.0, fields=["kind", "name"])
        assert row == {"kind": "a", "name": "n6"}
        assert len(node.requests("KvGet")) == 1
        node.steps.clear()
        assert await table.first(snapshot, id=(3, None)) == ITEMS[3]
        assert len(node.requests("KvGet")) == 1  # only the group, since the main value was read already

    store.run(run(), node)


@pytest.mark.long
@pytest.mark.parametrize("shards", [0, 4])
def test_pages_are_fetched_when_the_iteration_reaches_them(store: Any, shards: int) -> None:
    node, table = store.node(), table_of(shards=shards)

    async def run() -> None:
        snapshot = await filled(node, table, len(ITEMS))
        counts, seen = [], 0
        async for one in table.query(snapshot):
            assert one.id == seen
            seen += 1
            counts.append(len(node.steps))
        assert seen == len(ITEMS)
        assert counts[0] <= 3 * max(1, shards)
        assert counts[0] < counts[200] < counts[-1]
        node.steps.clear()
        assert await table.first(snapshot, id=(7, None)) == ITEMS[7]
        assert len(node.steps) <= 1 + max(1, shards)

    store.run(run(), node)


def test_times_when_clocks_are_turned_back(db: pytikv.TransactionClient, new_prefix: Callable[[], bytes]) -> None:
    """With and without an index, the two hours are distinguished."""
    berlin = zoneinfo.ZoneInfo("Europe/Berlin")
    moments = [datetime.datetime(2026, 10, 25, 2, 30, tzinfo=berlin, fold=fold) for fold in (0, 1)]
    reading = dataclasses.make_dataclass("Reading", [("id", int), ("at", datetime.datetime)])
    for index in ([], ["at"]):
        table: Table[Any] = Table("reading", reading, key="id", index=index, prefix=new_prefix())
        with db.begin() as txn:
            table.put_many(txn, [reading(at, moment) for at, moment in enumerate(moments)])
            for at, moment in enumerate(moments):
                assert [row.id for row in table.query(txn, at=moment, scan=True)] == [at]
                assert [row.id for row in table.query(txn, at=[moment], scan=True)] == [at]
            assert [row.id for row in table.query(txn, at=(moments[1], None), scan=True)] == [1]


def test_explain() -> None:
    table = table_of(b"explain")
    assert table.explain() == "1 range of the key"
    assert table.explain(id=[1, 2], kind="a") == "2 ranges of the key, filtered by kind"
    assert table.explain(kind="a", reverse=True) == "1 range of index 'kind', from the end; rows are read"
    assert table.explain(kind="a", fields=["name"]) == "1 range of index 'kind'; entries alone are read"
    assert table.explain(photo="x", scan=True, where=bool) == (
        "1 range of the key, filtered by photo, filtered by a function"
    )


def test_blocking_and_asyncio_read_alike(new_place, new_prefix: Callable[[], bytes]) -> None:
    table = table_of(new_prefix())
    some = ITEMS[:50]

    def blocking() -> list[Any]:
        with pytikv.TransactionClient.connect(new_place().url) as db:
            with db.begin() as txn:
                table.put_many(txn, some)
                inside = list(table.query(txn, kind="b", limit=3))
            snapshot = db.snapshot()
            first: Item | None = table.first(snapshot, price=(3.0, None))
            page: Page[dict[str, Any]] = table.page(snapshot, limit=4, kind="a", fields=["id"])
            last = table.page(snapshot, limit=4, kind="a", cursor=page.cursor)
            return [inside, list(table.query(snapshot, kind="a")), first, page, last, table.count(snapshot, kind="a")]

    async def running() -> list[Any]:
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            async with db.begin() as txn:
                await table.put_many(txn, some)
                inside = [one async for one in table.query(txn, kind="b", limit=3)]
            snapshot = db.snapshot()
            first: Item | None = await table.first(snapshot, price=(3.0, None))
            page: Page[dict[str, Any]] = await table.page(snapshot, limit=4, kind="a", fields=["id"])
            last = await table.page(snapshot, limit=4, kind="a", cursor=page.cursor)
            rows = [one async for one in table.query(snapshot, kind="a")]
            return [inside, rows, first, page, last, await table.count(snapshot, kind="a")]

    told = blocking()
    assert asyncio.run(running()) == told
    assert len(told[0]) == 3
    assert told[3].rows == [{"id": at} for at in (48, 46, 44, 42)]
    assert told[5] == 25
    with pytest.raises(WrongType, match="a transaction or a snapshot"):
        table.first(3, kind="a")  # type: ignore[call-overload]


def test_explain_with_a_snapshot_tells_rows_read_and_returned(db, new_prefix):
    row, prefix = dataclasses.make_dataclass("Row", [("id", int), ("shop", int), ("txn", int)]), new_prefix()
    table = Table("sale", row, key="id", index=["shop"], prefix=prefix)
    db.run(table.put_many, [row(at, at % 2, at % 5) for at in range(100)])
    planned = table.explain(shop=1, txn=0)
    assert (planned.table, planned.index_name, planned.rows_read) == ("sale", "shop", None)
    ran = table.explain(db.snapshot(), shop=1, txn=0)
    assert ran == f"table 'sale': {planned}; rows read: 50, returned: 10"
    assert (ran.rows_read, ran.rows_returned) == (50, 10)
    assert table.explain(db.snapshot(), shop=1, limit=40).rows_read == 40
    assert table.explain(db.snapshot(), id=(0, 7)).index_name is None
    del table
    later = Table("sale", row, key="id", index=["shop", ("shop", "txn")], prefix=prefix)
    assert later.explain(shop=1, txn=0).index_name == "shop_txn"
    assert later.explain(db.snapshot(), shop=1, txn=0).index_name == "shop"  # the better index is not built


def test_a_long_query_decodes_a_bounded_number_of_rows_ahead(db, new_prefix):
    row = dataclasses.make_dataclass("Row", [("id", int)])
    table, seen = Table("long", row, key="id", prefix=new_prefix()), []
    db.run(table.put_many, [row(at) for at in range(4000)])
    for count, _ in enumerate(table.query(db.snapshot(), where=lambda one: not seen.append(one))):
        assert len(seen) - count <= 512
    assert len(seen) == 4000


@pytest.mark.own_server("counts the requests to the embedded store")
def test_a_large_limit_requests_no_more_pairs_than_it_needs(db, new_prefix, monkeypatch):
    table, requested, scan = Table("item", Item, key="id", prefix=new_prefix()), [], EmbeddedTxn.scan
    items = [Item(at, "a", 1.0, "n") for at in range(1700)]

    def noting(self, region, request, *more):
        requested.append(request.limit)
        return scan(self, region, request, *more)

    with db.begin() as txn:
        table.put_many(txn, items)
    monkeypatch.setattr(EmbeddedTxn, "scan", noting)
    assert list(table.query(db.snapshot(), limit=1600)) == items[:1600]
    assert sum(requested) == 1600
    requested.clear()
    assert table.page(db.snapshot(), limit=1600).rows == items[:1600]
    assert sum(requested) == 1601, "one more row shows that there is a next page"
    assert list(table.query(db.snapshot(), limit=1600, where=lambda item: item.id >= 90)) == items[90:1690]


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("fields", [None, ["id", "kind", "note"]])
@pytest.mark.parametrize("conditions", [{}, {"id": list(range(200))}, {"kind": (0, 9)}], ids=["range", "keys", "index"])
def test_read_committed_returns_each_row_as_one_commit_left_it(db, new_prefix, conditions, fields):
    cls = dataclasses.make_dataclass("Item", [("id", int), ("kind", int), ("note", str, "")])
    table = Table("item", cls, key="id", index=["kind"], groups={"rest": ["note"]}, prefix=new_prefix())
    table.put_many(db, [cls(id, 1, "1") for id in range(200)])
    with db.begin(isolation="RC") as txn:
        for at, row in enumerate(table.query(txn, fields=fields, **conditions)):
            if at == 0:
                table.put_many(db, [cls(id, 2, "2") for id in range(0, 200, 2)])
                table.delete_many(db, range(1, 200, 4))
            values = row if fields else vars(row)
            assert values["note"] == str(values["kind"])


@pytest.mark.parametrize(
    ("hint", "kept", "other"),
    [
        (pydantic.HttpUrl, "https://example.org/kept", "https://example.org/"),
        (pydantic.IPvAnyAddress, "10.0.0.1", "::1"),
    ],
)
@pytest.mark.parametrize("validator", [str, lambda same: same], ids=["to text", "as parsed"])
def test_an_address_is_found_whether_the_record_has_it_parsed_or_as_text(db, new_prefix, hint, kept, other, validator):
    hint = typing.Annotated[hint, pydantic.AfterValidator(validator)]
    cls = pydantic.create_model("Hook", id=(int, ...), target=(hint, ...), spares=(list[hint], ...))
    table = Table("hook", cls, key="id", prefix=new_prefix())
    table.put_many(db, [cls(id=1, target=kept, spares=[other]), cls(id=2, target=other, spares=[kept])])
    assert [row.id for row in table.query(db, target=kept, scan=True)] == [1]
    assert [row.id for row in table.query(db, table.c.spares.contains(kept), scan=True)] == [2]
    table.delete_where(db, table.c.target != kept, scan=True)
    assert [row.id for row in table.query(db)] == [1]
