"""Queries read only what they need, and only when it is needed, with every kind of reader."""

import asyncio
import contextlib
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
    await table.select(kind="a").using("kind").first(snapshot)  # after this the client knows that the index is built
    await table.select(name="n1").first(snapshot)
    await table.select(price=1.0).first(snapshot)
    node.steps.clear()
    return snapshot


def test_covering_indexes_serve_queries_without_reading_rows(store: Any) -> None:
    node, table = store.node(), table_of()

    async def run() -> None:
        snapshot = await filled(node, table, 200)
        asked = [
            (["id", "name", "price"], table.select(table.c.price >= 50.0, kind="a")),
            (["kind", "price"], table.select(table.c.price >= 50.0, kind="a")),
            (["name"], table.select(table.c.name.in_(["n142", "n140"]), kind="a").using("kind")),
            (["price", "id"], table.select(table.c.name.in_(["n3", "n199"]))),
        ]
        for fields, query in asked:
            is_scanned = "kind" in repr(query)
            node.steps.clear()
            found = [one async for one in query.only(*fields).iter(snapshot)]
            assert found
            for one in found:
                stored = ITEMS[int(one.get("name", f"n{one.get('id', 0)}")[1:])]
                assert list(one) == fields
                if "name" in one or "id" in one:
                    assert one == {field: getattr(stored, field) for field in fields}
            assert node.names() == ["KvScan" if is_scanned else "KvBatchGet"] * len(node.steps), query
            assert is_scanned or len(node.steps) == 1
            assert query.only(*fields).explain().endswith("; entries alone are read")
        node.steps.clear()
        assert await table.select(table.c.price >= 50.0, kind="a").count(snapshot) == 50
        assert await table.select(table.c.name.in_(["n142", "n143"]), kind="a").using("kind").count(snapshot) == 1
        assert set(node.names()) == {"KvScan"}
        assert await table.select(name="n3").only("photo").first(snapshot) == {"photo": "p" * 100}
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
        for fields in (["id"], ["name"], ["id", "kind"], ["name", "id", "kind"]):
            assert table.select(kind="a").only(*fields).explain().endswith("; entries alone are read")
            found = [list(one.items()) async for one in table.select(kind="a").only(*fields).iter(snapshot)]
            assert found == [[(field, getattr(item, field)) for field in fields] for item in items[::2]]

    store.run(run(), node)


def test_groups_are_read_only_if_requested(store: Any) -> None:
    node, table = store.node(), table_of()

    async def run() -> None:
        snapshot = await filled(node, table, 50)
        found = await table.select().limit(10).only("id", "name").page(snapshot)
        assert found.rows == [{"id": at, "name": f"n{at}"} for at in range(10)]
        assert set(node.names()) == {"KvScan"}
        row = await table.select(price=3.0).only("kind", "name").first(snapshot)
        assert row == {"kind": "a", "name": "n6"}
        assert len(node.requests("KvGet")) == 1
        node.steps.clear()
        assert await table.select(table.c.id >= 3).first(snapshot) == ITEMS[3]
        assert len(node.requests("KvGet")) == 1  # only the group, since the main value was read already

    store.run(run(), node)


@pytest.mark.long
@pytest.mark.parametrize("shards", [0, 4])
def test_pages_are_fetched_when_the_iteration_reaches_them(store: Any, shards: int) -> None:
    node, table = store.node(), table_of(shards=shards)

    async def run() -> None:
        snapshot = await filled(node, table, len(ITEMS))
        counts, seen = [], 0
        async for one in table.select().iter(snapshot):
            assert one.id == seen
            seen += 1
            counts.append(len(node.steps))
        assert seen == len(ITEMS)
        assert counts[0] <= 3 * max(1, shards)
        assert counts[0] < counts[200] < counts[-1]
        node.steps.clear()
        assert await table.select(table.c.id >= 7).first(snapshot) == ITEMS[7]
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
                assert [row.id for row in table.select(at=moment).allow_scan().iter(txn)] == [at]
                assert [row.id for row in table.select(table.c.at.in_([moment])).allow_scan().iter(txn)] == [at]
            assert [row.id for row in table.select(table.c.at >= moments[1]).allow_scan().iter(txn)] == [1]


def test_explain() -> None:
    table = table_of(b"explain")
    assert table.select().explain() == "1 range of the key"
    assert table.select(table.c.id.in_([1, 2]), kind="a").explain() == "2 ranges of the key, filtered by kind"
    assert (
        table.select(kind="a").using("kind").reverse().explain()
        == "1 range of index 'kind', from the end; rows are read"
    )
    assert table.select(kind="a").only("name").explain() == "1 range of index 'kind'; entries alone are read"
    assert table.select(bool, photo="x").allow_scan().explain() == (
        "1 range of the key, filtered by photo, filtered by a function"
    )


def test_blocking_and_asyncio_read_alike(new_place, new_prefix: Callable[[], bytes]) -> None:
    table = table_of(new_prefix())
    some = ITEMS[:50]

    def blocking() -> list[Any]:
        with pytikv.TransactionClient.connect(new_place().url) as db:
            with db.begin() as txn:
                table.put_many(txn, some)
                inside = table.select(kind="b").using("kind").limit(3).all(txn)
            snapshot = db.snapshot()
            first: Item | None = table.select(table.c.price >= 3.0).order_by("price").first(snapshot)
            page: Page[dict[str, Any]] = table.select(kind="a").using("kind").limit(4).only("id").page(snapshot)
            last = table.select(kind="a").using("kind").limit(4).page(snapshot, page.cursor)
            return [
                inside,
                table.select(kind="a").all(snapshot),
                first,
                page,
                last,
                table.select(kind="a").count(snapshot),
            ]

    async def running() -> list[Any]:
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            async with db.begin() as txn:
                await table.put_many(txn, some)
                inside = [one async for one in table.select(kind="b").using("kind").limit(3).iter(txn)]
            snapshot = db.snapshot()
            first: Item | None = await table.select(table.c.price >= 3.0).order_by("price").first(snapshot)
            page: Page[dict[str, Any]] = await table.select(kind="a").using("kind").limit(4).only("id").page(snapshot)
            last = await table.select(kind="a").using("kind").limit(4).page(snapshot, page.cursor)
            rows = [one async for one in table.select(kind="a").iter(snapshot)]
            return [inside, rows, first, page, last, await table.select(kind="a").count(snapshot)]

    told = blocking()
    assert asyncio.run(running()) == told
    assert len(told[0]) == 3
    assert told[3].rows == [{"id": at} for at in (48, 46, 44, 42)]
    assert told[5] == 25
    with pytest.raises(WrongType, match="a transaction or a snapshot"):
        table.select(kind="a").all(3)  # type: ignore[call-overload]


def test_explain_with_a_snapshot_tells_rows_read_and_returned(db, new_prefix):
    row, prefix = dataclasses.make_dataclass("Row", [("id", int), ("shop", int), ("txn", int)]), new_prefix()
    table = Table("sale", row, key="id", index=["shop"], prefix=prefix)
    db.run(table.put_many, [row(at, at % 2, at % 5) for at in range(100)])
    planned = table.select(shop=1, txn=0).explain()
    assert (planned.table, planned.index_name, planned.rows_read) == ("sale", "shop", None)
    ran = table.select(shop=1, txn=0).explain(db.snapshot())
    assert ran == f"table 'sale': {planned}; rows read: 50, returned: 10"
    assert (ran.rows_read, ran.rows_returned) == (50, 10)
    assert table.select(shop=1).limit(40).explain(db.snapshot()).rows_read == 40
    assert table.select(table.c.id >= 0, table.c.id < 7).explain(db.snapshot()).index_name is None
    del table
    later = Table("sale", row, key="id", index=["shop", ("shop", "txn")], prefix=prefix)
    assert later.select(shop=1, txn=0).explain().index_name == "shop_txn"
    assert later.select(shop=1, txn=0).explain(db.snapshot()).index_name == "shop"  # the better index is not built


def test_a_long_query_decodes_a_bounded_number_of_rows_ahead(db, new_prefix):
    row = dataclasses.make_dataclass("Row", [("id", int)])
    table, seen = Table("long", row, key="id", prefix=new_prefix()), []
    db.run(table.put_many, [row(at) for at in range(4000)])
    for count, _ in enumerate(table.select(lambda one: not seen.append(one)).allow_scan().iter(db.snapshot())):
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
    assert table.select().limit(1600).all(db.snapshot()) == items[:1600]
    assert sum(requested) == 1600
    requested.clear()
    assert table.select().limit(1600).page(db.snapshot()).rows == items[:1600]
    assert sum(requested) == 1601, "one more row shows that there is a next page"
    assert table.select(lambda item: item.id >= 90).limit(1600).allow_scan().all(db.snapshot()) == items[90:1690]


@pytest.mark.parametrize("fields", [None, ["id", "kind", "note"]])
@pytest.mark.parametrize(
    "conditions",
    [
        lambda t: t.select(),
        lambda t: t.select(t.c.id.in_(list(range(200)))),
        lambda t: t.select(t.c.kind >= 0, t.c.kind < 9),
    ],
    ids=["range", "keys", "index"],
)
def test_read_committed_returns_each_row_as_one_commit_left_it(db, new_prefix, conditions, fields):
    cls = dataclasses.make_dataclass("Item", [("id", int), ("kind", int), ("note", str, "")])
    table = Table("item", cls, key="id", index=["kind"], groups={"rest": ["note"]}, prefix=new_prefix())
    table.put_many(db, [cls(id, 1, "1") for id in range(200)])
    query = conditions(table).only(*fields) if fields else conditions(table)
    # In the transaction's own `with` block, the client would refuse the competing writes.
    txn = db.begin(isolation="RC")
    with contextlib.ExitStack() as stack:
        stack.callback(txn.rollback)
        for at, row in enumerate(query.iter(txn)):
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
    assert [row.id for row in table.select(target=kept).allow_scan().iter(db)] == [1]
    assert [row.id for row in table.select(table.c.spares.contains(kept)).allow_scan().iter(db)] == [2]
    table.select(table.c.target != kept).allow_scan().delete_in_steps(db)
    assert [row.id for row in table.select().iter(db)] == [1]
