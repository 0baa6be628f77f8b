"""A job that relies on the rows of other tables."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.backup import backup, restore
from pytikv.backup.format import parts
from pytikv.jobs import RestoreUnfinished
from pytikv.model import Has, Ref, Table
from pytikv.model.bulk import load
from pytikv.model.transfer.load.loader import Loader
from tests.jobs.order_jobs import elsewhere
from tests.jobs.orders import ROWS, Customer, Order, orders, some_orders, with_reference

pytestmark = pytest.mark.long


class Shop:
    def __init__(self, db, folder):
        self.db, self.folder = db, folder
        self.customers, self.orders = with_reference()
        self.customers.put_many(db, map(Customer, range(7)))
        self.orders.put_many(db, some_orders())
        backup(db, folder)

    def half_restore(self, table):
        def stop(report):
            if report.pairs and not report.step:
                raise InterruptedError

        with pytest.raises(InterruptedError):
            restore(self.folder, self.db, tables=[table], replace=True, jobs=1, rate=1e9, on_progress=stop)

    def counts_after_restore(self, table):
        restore(self.folder, self.db, tables=[table], replace=True)
        return [one.select().allow_scan().count(self.db) for one in (self.customers, self.orders)]


@pytest.fixture
def embedded():
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        yield db


@pytest.fixture
def shop(embedded, tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    monkeypatch.setattr(parts, "BLOCK_PAIRS", 5)
    monkeypatch.setattr(parts, "STEP_PAIRS", 5)
    return Shop(embedded, tmp_path / "saved")


@pytest.mark.parametrize("table", ["order", "customer"])
def test_no_job_begins_while_a_table_that_it_relies_on_is_half_restored(shop, table):
    parents, children = shop.customers.select().allow_scan(), shop.orders.select().allow_scan()
    jobs = {
        "order": [parents.where(~Has(shop.orders)).delete_in_steps, parents.delete_in_steps],
        "customer": [children.where(~Has(shop.customers)).delete_in_steps, shop.orders.check],
    }
    shop.half_restore(table)
    for job in jobs[table]:
        for name in (None, "nightly"):
            with pytest.raises(RestoreUnfinished, match=f"table '{table}'"):
                job(shop.db, name=name)
    with pytest.raises(RestoreUnfinished):
        shop.customers.truncate(shop.db)
    assert shop.counts_after_restore(table) == [7, ROWS]


@pytest.mark.parametrize("name", [None, "nightly"])
def test_a_delete_stops_when_the_restore_of_a_related_table_begins(shop, name):
    query = shop.customers.select(~Has(shop.orders)).allow_scan()
    with pytest.raises(RestoreUnfinished, match="table 'order'"):
        query.delete_in_steps(shop.db, batch=2, name=name, on_progress=lambda _: elsewhere(shop.half_restore, "order"))
    assert shop.counts_after_restore("order") == [7, ROWS]


def test_a_delete_does_without_an_index_of_the_related_table_that_is_not_built(embedded):
    orders().put_many(embedded, some_orders())
    parents = orders(index=["customer"])
    lines = Table("line", Order, key="id", index=["raised"], refs={"raised": Ref(parents)})
    lines.put_many(embedded, [Order(at, 0, [], raised=at) for at in range(14)])
    assert lines.select(Has(parents.select(customer=3))).allow_scan().delete_in_steps(embedded).changed == 2


@pytest.mark.parametrize("way", ["plain", "checkpoint", "executor"])
@pytest.mark.parametrize("is_during_wave", [False, True])
def test_a_load_skips_no_row_whose_parent_is_being_restored(shop, tmp_path, monkeypatch, way, is_during_wave):
    def flush_after_restore(loader):
        monkeypatch.setattr(Loader, "_flush", flush)
        elsewhere(shop.half_restore, "customer")
        return flush(loader)

    source, flush = tmp_path / "new.jsonl", Loader._flush
    source.write_text("".join(f'{{"id": {ROWS + at}, "customer": {at}, "tags": []}}\n' for at in range(7)))
    if is_during_wave:
        monkeypatch.setattr(Loader, "_flush", flush_after_restore)
    else:
        shop.half_restore("customer")
    with ThreadPoolExecutor(1) as pool:
        options = {"plain": {}, "checkpoint": {"checkpoint": tmp_path / "progress"}, "executor": {"executor": pool}}[
            way
        ]
        with pytest.raises(pytikv.TikvError, match="table 'customer' is incomplete"):
            load(shop.db, shop.orders, source, max_errors=7, **options)
        shop.counts_after_restore("customer")
        load(shop.db, shop.orders, source, **options)
    assert shop.orders.select().allow_scan().count(shop.db) == ROWS + 7


@pytest.mark.parametrize("slow_step_s", [0, 3600])
def test_a_step_does_not_commit_into_a_restore_that_began_during_its_function(shop, monkeypatch, slow_step_s):
    def change(order):
        if order.id == 0:
            elsewhere(shop.half_restore, "order")
        return {"raised": 1}

    monkeypatch.setattr("pytikv.model.storage.passes._SLOW_STEP_S", slow_step_s)
    everything = shop.orders.select().allow_scan()
    with pytest.raises(RestoreUnfinished):
        everything.backfill(shop.db, change)
    assert shop.counts_after_restore("order") == [7, ROWS]
    assert set(everything.values("raised").all(shop.db)) == {0}
