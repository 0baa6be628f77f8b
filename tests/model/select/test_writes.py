"""`update` and `delete` of a query change all its rows or none, and judge the versions that they replace."""

import asyncio
import contextlib
import dataclasses
import datetime
import decimal

import pytest

import pytikv
from pytikv.model import Desc, RowError, Table, UniqueViolation
from tests.model.select.conftest import Item, items_table, six_items
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate
from tests.support.table_parts import encoded_row
from tests.support.txn_modes import every_mode


def stocks(items, txn):
    return items.select().order_by("id").values("stock").all(txn)


@dataclasses.dataclass
class Box:
    size: int


@dataclasses.dataclass
class Mixed:
    id: int
    n: int = 7
    m: int = 2
    ratio: float = 0.5
    price: decimal.Decimal = decimal.Decimal("1.10")
    day: datetime.date = datetime.date(2026, 1, 31)
    text: str = "a"
    tags: list[str] = dataclasses.field(default_factory=lambda: ["x"])
    box: Box = dataclasses.field(default_factory=lambda: Box(5))

    @property
    def twice(self) -> int:
        return 2 * self.n


@pytest.mark.parametrize(
    "changes",
    [
        lambda r: {"n": r.n + 1, "m": 1 + r.m, "ratio": r.n / r.m},
        lambda r: {"n": r.n - 1, "m": 10 - r.m, "ratio": 3 / r.m},
        lambda r: {"n": r.n // 2, "m": 9 // r.m, "price": r.price * 3},
        lambda r: {"n": r.n % 4, "m": 9 % r.m, "ratio": -r.ratio},
        lambda r: {"n": r.m, "m": r.n, "text": "b"},
        lambda r: {"n": 2 * (r.n - r.box.size) + r.twice, "text": "<" + r.text + ">"},
        lambda r: {"day": r.day + datetime.timedelta(1), "tags": r.tags + ["y"]},  # noqa: RUF005 (`+` is tested)
    ],
)
def test_a_formula_means_what_it_means_in_python(db, new_prefix, changes):
    table = Table("mixed", Mixed, key="id", index=["n"], prefix=new_prefix())
    one, other = table.put_many(db, [Mixed(1), Mixed(2)])
    assert table.select(id=1).update(db, **changes(table.c)) == 1
    assert table.get(db, 1) == dataclasses.replace(one, **changes(one))
    assert table.update(db, 2, **changes(table.c)) == dataclasses.replace(other, **changes(other))
    assert table.update(db, 3, **changes(table.c)) is None
    assert table.check(db).problems == []


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_refused_row_leaves_all_rows_and_the_transaction_as_they_were(db, items, pessimistic):
    c, everything = items.c, items.select().allow_scan()
    with db.begin(pessimistic=pessimistic) as txn:
        items.update(txn, 5, stock=None)
        before = everything.all(txn)
        with pytest.raises(RowError, match=r"'stock' .* cannot be c.stock - 1 in a row with stock=None"):
            everything.update(txn, stock=c.stock - 1)
        with pytest.raises(UniqueViolation):
            everything.update(txn, place=c.place // 2)
        with pytest.raises(RowError, match="part of the key"):
            everything.update(txn, id=c.id * c.id)
        assert everything.all(txn) == before
    assert everything.all(db) == before


def test_rows_can_take_each_others_unique_values_across_pages(db, items, monkeypatch):
    monkeypatch.setattr("pytikv.model.queries.writing.atomic.MAX_FETCHED", 2)
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.MAX_FETCHED", 3)
    assert items.select(items.c.place >= 0).update(db, place=items.c.place + 1) == 6
    assert [item.place for item in items.get_many(db, range(6))] == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("pessimistic", [False, True])
def test_too_many_rows_change_nothing_and_name_the_call_that_works_in_steps(db, items, pessimistic):
    everything = items.select().allow_scan()
    everything.update(db, note="x" * 1000)
    before = everything.all(db)
    with db.begin(max_txn_bytes=5000, pessimistic=pessimistic) as txn:
        with pytest.raises(pytikv.TransactionTooLarge, match=r"no row .* call backfill.*max_txn_bytes"):
            everything.update(txn, stock=0)
        with pytest.raises(pytikv.TransactionTooLarge, match=r"no row .* call delete_in_steps"):
            everything.delete(txn)
        # These rows are too large only after the change.
        with pytest.raises(pytikv.TransactionTooLarge, match="call backfill"):
            items.select(shelf=0).update(txn, note=items.c.note * 2)
        assert everything.all(txn) == before
        assert items.select(shelf=0).delete(txn) == 3
    assert everything.count(db) == 3


def test_the_size_is_refused_before_all_rows_are_read(db, items, monkeypatch):
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.MAX_FETCHED", 2)
    seen = set()
    with db.begin(max_txn_bytes=100) as txn, pytest.raises(pytikv.TransactionTooLarge):
        items.select(lambda item: seen.add(item.id) is None).allow_scan().delete(txn)
    assert seen == {0, 1}


@pytest.mark.parametrize("isolation", ["SI", "RC"])
def test_a_pessimistic_transaction_judges_and_computes_from_the_locked_rows(db, items, isolation):
    c = items.c
    items.update(db, 5, stock=0)
    with db.begin(pessimistic=True, isolation=isolation) as txn:
        with as_rival():
            items.update(db, 0, stock=0)
            items.update(db, 2, stock=10)
            items.delete(db, 4)
            items.update(db, 5, stock=1)
            items.update(db, 3, shelf=7)
        assert items.select(c.stock > 0, shelf=0).update(txn, stock=c.stock - 1) == 1
        assert items.select(c.stock > 0, id=5).update(txn, stock=c.stock - 1) == 1
        assert items.select(c.stock > 0, shelf=1).delete(txn) == 1
    assert [(item.id, item.stock) for item in items.select().all(db)] == [(0, 0), (2, 9), (3, 3), (5, 0)]
    assert items.check(db).problems == []


def test_with_a_limit_the_next_row_takes_the_place_of_one_that_no_longer_matches(db, items):
    waiting = items.select(note="", shelf=0).order_by(Desc("id")).limit(1)
    with db.begin(pessimistic=True, isolation="SI") as txn:
        with as_rival():
            assert waiting.update(db, note="theirs") == 1
        assert waiting.update(txn, note="mine") == 1
        # The last row is not locked.
        with db.begin(pessimistic=True) as other:
            assert items.get_for_update(other, 0, wait=0)
    assert [item.note for item in items.get_many(db, [4, 2, 0])] == ["theirs", "mine", ""]
    assert waiting.limit(0).update(db, note="none") == 0


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}, {"isolation": "RC"}], ids=str)
def test_a_limit_takes_the_lowest_keys_of_all_terms_of_a_union(db, items, options, monkeypatch):
    # In a small table, reading all rows would beat the union.
    monkeypatch.setattr("pytikv.model.queries.planning.path_choice._may_stop_early", lambda *_: False)
    items.update(db, 0, stock=9)
    query = items.select((items.c.shelf == 1) | (items.c.stock == 9)).limit(2).values("id")
    with db.begin(**options) as txn:
        assert sorted(query.returning().delete(txn)) == [0, 1]


@pytest.mark.long
@every_mode
@pytest.mark.parametrize("by_subquery", [False, True])
def test_racing_workers_claim_each_row_once_and_leave_none(options, by_subquery):
    items = items_table(b"claims/")
    free = items.select(stock=None)
    query = items.select(items.c.id.in_(free.limit(1).values("id"))) if by_subquery else free.limit(1)

    async def work(db, rt):
        async def claim(number):
            await rt.sleep(number * 0.0007)
            claims = 0
            while await db.run(lambda txn: query.update(txn, stock=number), attempts=100, **options):
                claims += 1
            assert not await free.exists(db)
            return claims

        await items.put_many(db, [Item(id, 0, stock=None) for id in range(20)])
        return sum(await rt.gather(*map(claim, range(5))))

    assert simulate(work) == 20


@pytest.mark.parametrize("is_locked", [False, True])
def test_a_subquery_does_not_judge_a_row_that_is_newer_than_itself(db, items, is_locked):
    query = items.select(items.c.id.in_(items.select(stock=3).limit(1).values("id")))
    with db.begin(pessimistic=True, isolation="SI") as late:
        items.get(late, 5)
        with as_rival():
            assert query.update(db, stock=1) == 1
        if is_locked:
            items.get_for_update(late, 0)
        with contextlib.suppress(pytikv.WriteConflict):
            query.update(late, stock=2)
    assert items.get(db, 0).stock == 1


def test_a_stale_entry_changes_no_row(db, items):
    with db.begin() as txn:
        for entry in encoded_row(items, Item(1, shelf=9)).entries:
            txn.put(entry.key, entry.value)
    assert items.select(shelf=9).delete(db) == items.select(shelf=9).delete_in_steps(db).changed == 0


@pytest.mark.long
@every_mode
def test_racing_sales_never_oversell(options):
    items = items_table(b"race/")
    c = items.c
    ways = [items.select(id=0), items.select(place=0), items.select(shelf=0).limit(1), items.select(c.id < 1)]

    async def work(db, rt):
        async def buy(number):
            await rt.sleep(number * 0.00007)
            available = ways[number % 4].where(c.stock > 0)
            return await db.run(lambda txn: available.update(txn, stock=c.stock - 1), attempts=100, **options)

        await items.put(db, Item(0, 0, stock=7, place=0))
        return sum(await rt.gather(*map(buy, range(12)))), (await items.get(db, 0)).stock

    assert simulate(work) == (7, 0)


@pytest.mark.parametrize("pessimistic", [False, True])
def test_tasks_that_share_a_transaction_never_oversell(new_place, new_prefix, pessimistic):
    items = items_table(new_prefix())
    c = items.c

    async def buy(txn):
        # The write does not depend on this read, so the others cannot make it stale.
        await items.get(txn, 0)
        await asyncio.sleep(0)
        await items.update(txn, 1, stock=c.stock + 1)
        return await items.select(c.stock > 0, id=0).update(txn, stock=c.stock - 1)

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            await items.put_many(db, six_items())
            async with db.begin(pessimistic=pessimistic) as txn:
                assert sum(await asyncio.gather(*(buy(txn) for _ in range(5)))) == 3
            assert (await stocks(items, db))[:2] == [0, 8]

    asyncio.run(main())


@pytest.mark.parametrize("by_query", [False, True])
def test_a_task_cannot_overwrite_what_another_has_computed(new_place, new_prefix, by_query):
    items, has_read, has_sold = items_table(new_prefix()), asyncio.Event(), asyncio.Event()

    async def sell(txn):
        await has_read.wait()
        if by_query:
            await items.select(id=0).update(txn, stock=items.c.stock - 1)
        else:
            await items.update(txn, 0, stock=items.c.stock - 1)
        has_sold.set()

    async def restock(txn):
        item = await items.get(txn, 0)
        has_read.set()
        await has_sold.wait()
        with pytest.raises(pytikv.InvalidArgument, match="another task"):
            await items.select(id=0).update(txn, stock=item.stock + 10)

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            await items.put_many(db, six_items())
            async with db.begin() as txn:
                await asyncio.gather(sell(txn), restock(txn))
            assert (await items.get(db, 0)).stock == 2

    asyncio.run(main())


def test_a_field_may_have_the_name_of_an_argument_or_option(db, new_prefix):
    cls = dataclasses.make_dataclass("Odd", [(name, int) for name in ("id", "txn", "self", "limit")])
    table = Table("odd", cls, key="id", prefix=new_prefix())
    table.put_many(db, [cls(1, 1, 1, 1), cls(2, 2, 2, 2)])
    assert table.select(limit=2, self=2, txn=2).allow_scan().update(db, txn=table.c.txn + 1, self=4, limit=5) == 1
    assert table.select().all(db) == [cls(1, 1, 1, 1), cls(2, 3, 4, 5)]


@pytest.mark.long(on_tikv=True)
def test_a_list_or_subquery_may_have_any_length(db, items):
    many = Table("many", Box, key="size", prefix=items.schema.prefix)
    many.put_many(db, map(Box, range(1, 1100)))
    for values in (range(1, 1100), many.select().values("size")):
        query = items.select(items.c.shelf.in_(values))
        assert query.order_by(Desc("id")).limit(2).values("id").all(db) == [5, 3]
        assert query.update(db, stock=items.c.stock + 1) == 3
    assert stocks(items, db) == [3, 5] * 3
