"""`returning` gives the rows that `update` and `delete` have changed, and a limit needs no order for them."""

import dataclasses

import pytest

from pytikv import InvalidArgument, WrongType
from pytikv.model import Desc, Ref, RowError, Table
from tests.model.select.conftest import Item, items_table, six_items
from tests.support.round_trips import simulate
from tests.support.table_parts import row_key_of
from tests.support.txn_modes import every_mode


@pytest.mark.parametrize("pessimistic", [False, True])
def test_update_returns_the_new_rows_and_delete_the_old_ones(driver, pessimistic):
    do, items = driver.do, items_table(b"", groups={"note": ["note"]})
    do(items.put_many(driver.db, six_items()))
    txn, odd = driver.begin(pessimistic=pessimistic), items.select(shelf=1).order_by(Desc("id"))
    changed = do(odd.returning().update(txn, stock=items.c.stock + 1, note="in a group"))
    assert changed == [Item(id, 1, 4, id, "in a group", ["new"]) for id in (5, 3, 1)]
    assert do(odd.limit(2).returning().delete(txn)) == changed[:2]
    assert do(odd.only("id", "stock").returning().update(txn, stock=0)) == [{"id": 1, "stock": 0}]
    named = items.select(items.c.id.in_([0, 4, 9, 2])).order_by(Desc("place")).allow_sort()
    assert do(named.values("id").returning().delete(txn)) == [4, 2, 0]
    assert do(named.returning().delete(txn)) == do(named.returning().update(txn, stock=1)) == []
    do(txn.commit())
    assert do(items.select().values("id").all(driver.db)) == [1]
    assert not do(items.check(driver.db)).problems


def test_a_delete_cascades_and_returns_only_its_own_rows(db, items):
    children = Table(
        "child",
        Item,
        key="id",
        index=["shelf"],
        refs={"shelf": Ref(items, on_delete="cascade")},
        prefix=items.schema.prefix,
    )
    children.put_many(db, [Item(10, 1), Item(11, 2)])
    assert items.select(id=1).returning().delete(db) == six_items()[1:2]
    assert children.select().values("id").all(db) == [11]


def test_a_row_that_cannot_be_returned_is_not_deleted(db, new_prefix):
    prefix, loose = new_prefix(), dataclasses.make_dataclass("Row", [("id", int), ("n", int)])
    table = Table("row", loose, key="id", prefix=prefix)
    table.put_many(db, [loose(1, 1), loose(2, 2)])
    with db.begin() as txn:
        key = row_key_of(table, 2)
        txn.put(key, txn.get(key)[:-1])
        both = table.select(table.c.id.in_([1, 2]))
        with pytest.raises(RowError):
            both.returning().delete(txn)
        assert both.delete(txn) == 2


def test_the_refusals_of_update_and_delete_apply(db, items):
    with pytest.raises(RowError, match="needs a condition for delete"):
        items.select().returning().delete(db)
    with pytest.raises(RowError, match="at least one change"):
        items.select(id=1).returning().update(db)
    with pytest.raises(WrongType, match="read-only"):
        items.select(id=1).returning().delete(db.snapshot())


@every_mode
def test_racing_consumers_get_each_row_once(options):
    items = items_table(b"queue/")
    take = items.select(items.c.stock > 0).limit(2).values("id").returning()

    async def work(db, rt):
        async def consume(number):
            await rt.sleep(number * 0.00013)
            taken = []
            while found := await db.run(take.delete, attempts=100, **options):
                taken += found
            return taken

        await items.put_many(db, six_items())
        return sorted(id for taken in await rt.gather(*map(consume, range(3))) for id in taken)

    assert simulate(work) == list(range(6))


ADVISED = {
    "a range": lambda t, ids: t.select(t.c.stock > 0, ~t.c.place.in_(ids)),
    "unique values": lambda t, ids: t.select(t.c.place.in_(ids)),
    "a prefix of elements": lambda t, ids: t.select(t.c.tags.contains("new"), t.c.stock.in_(ids)),
    "a named index": lambda t, ids: t.select(t.c.id.in_(ids)).using("stock"),
    "a scan": lambda t, ids: t.select(~t.c.id.in_(ids)).allow_scan(),
}


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("shape", ADVISED)
def test_the_advised_limit_works_for_any_query_with_a_subquery(db, new_prefix, shape, pessimistic):
    items, others = items_table(new_prefix()), items_table(new_prefix())
    items.put_many(db, six_items())
    others.put_many(db, six_items()[1:4])
    query = ADVISED[shape](items, others.select().values("id"))
    wanted = query.count(db)
    with pytest.raises(InvalidArgument, match=r"Call limit\(1000\).delete\(db\)"):
        query.delete_in_steps(db)
    assert db.run(lambda txn: query.limit(2).update(txn, note="x"), pessimistic=pessimistic) == 2
    counts = [db.run(query.limit(2).delete, pessimistic=pessimistic), query.limit(1000).delete(db)]
    assert (counts, query.count(db), items.select().count(db)) == ([2, wanted - 2], 0, 6 - wanted)


def test_the_advice_drops_an_order_that_a_limit_would_need(db, items):
    query = items.select(items.c.id.in_(items.select(shelf=0).values("id")))
    for sorted_query in (query.order_by("note"), query.allow_sort(1)):
        with pytest.raises(InvalidArgument, match=r"Leave out order_by\(\) and allow_sort\(\), and call limit"):
            sorted_query.delete_in_steps(db)


def test_a_limit_keeps_the_order_of_the_key_where_it_can_have_it(db, items):
    items.update(db, 0, stock=9)
    in_stock = items.select(items.c.stock > 0).limit(1)
    assert in_stock.allow_sort().values("id").returning().delete(db) == [0]
    with pytest.raises(RowError, match="needs an order"):
        in_stock.offset(1).delete(db)
