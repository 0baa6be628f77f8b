"""`delete_in_steps` with `Has`."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv import InvalidArgument
from pytikv.model import Has, Ref, Table
from pytikv.model.queries.writing import stepwise
from tests.model.select.shop import Customer, Order, shop_tables
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate
from tests.support.table_parts import bound_table

QUERIES = {
    "no child": lambda customers, orders: customers.select(~Has(orders)).allow_scan(),
    "a parent": lambda customers, orders: orders.select(Has(customers.select(city=1))),
    "no parent": lambda customers, orders: orders.select(~Has(customers.select(city=1)), status="a"),
    "or": lambda customers, orders: orders.select(Has(customers.select(city=2)) | (orders.c.total > 2)).allow_scan(),
    "an index": lambda customers, orders: orders.select(Has(customers.select(city=0))).using("status").allow_scan(),
}


def fill(db, customers, orders):
    customers.put_many(db, [Customer(0, id, id % 3) for id in range(9)])
    orders.put_many(db, [Order(0, id, id % 5 or None, "ab"[id % 2], id % 4) for id in range(15)])
    return customers, orders


@pytest.mark.parametrize("way", ["listed", "walked", "named", "workers", "single rows"])
@pytest.mark.parametrize("shape", QUERIES)
def test_the_steps_delete_what_the_query_selects(db, new_prefix, monkeypatch, shape, way):
    tables = fill(db, *shop_tables(new_prefix(), by_shop=way == "workers"))
    monkeypatch.setattr(stepwise, "MAX_LISTED", 2 if way == "walked" else 3)
    query = QUERIES[shape](*tables)
    selected = query.all(db)
    staying = [row for table in tables for row in table.select().all(db) if row not in selected]
    with ThreadPoolExecutor(2) as pool:
        options = {"named": {"name": new_prefix().hex()}, "workers": {"executor": pool}, "single rows": {"batch": 1}}
        assert query.delete_in_steps(db, **{"batch": 4, **options.get(way, {})}).changed == len(selected) > 0
    assert [row for table in tables for row in table.select().all(db)] == staying


def test_few_related_rows_are_searched(db, new_prefix):
    done = QUERIES["a parent"](*fill(db, *shop_tables(new_prefix()))).delete_in_steps(db)
    assert (done.rows, done.changed) == (6, 6)


@pytest.mark.parametrize("batch", [1, 100])
def test_a_row_stays_if_its_parent_changes_during_the_step(monkeypatch, batch):
    customers, orders = shop_tables(b"")

    async def work(db, rt):
        async def after_a_rival(txn, keys):
            monkeypatch.setattr(writer, "delete_at", delete_at)
            with as_rival():
                async with await db.begin() as rival:
                    await customers.update(rival, 1, city=2)
            return await delete_at(txn, keys)

        await customers.put_many(db, [Customer(0, id, city=1) for id in (1, 2)])
        await orders.put_many(db, [Order(0, id, id, "a") for id in (1, 2)])
        writer = bound_table(orders).writer
        delete_at = writer.delete_at
        monkeypatch.setattr(writer, "delete_at", after_a_rival)
        await orders.select(Has(customers.select(city=1))).delete_in_steps(db, batch=batch)
        return await orders.select().values("customer").all(db)

    assert simulate(work) == [1]


@pytest.mark.parametrize("on_delete", ["cascade", "set_null"])
def test_a_table_that_the_job_changes_is_refused(db, new_prefix, on_delete):
    prefix = new_prefix()
    customers = Table("customer", Customer, key="id", prefix=prefix)
    refs = {"customer": Ref(customers, on_delete=on_delete)}
    orders = Table("order", Order, key="id", index=["customer", "status"], refs=refs, prefix=prefix)
    fill(db, customers, orders)
    paid = Has(orders.select(status="a"))
    for query in (customers.select(paid), customers.select(~paid), orders.select(Has(customers.select(paid)))):
        with pytest.raises(InvalidArgument, match="over table 'order', because the job changes that table"):
            query.allow_scan().delete_in_steps(db)
    assert customers.select(~Has(orders)).allow_scan().delete_in_steps(db).changed == 5


def test_a_named_job_refuses_a_function_within_has(db, new_prefix):
    customers, orders = shop_tables(new_prefix())
    with pytest.raises(InvalidArgument, match="cannot have a function as a condition"):
        orders.select(Has(customers.select(bool, city=1))).delete_in_steps(db, name="tidy")
