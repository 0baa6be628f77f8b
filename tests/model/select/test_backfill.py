"""`backfill` and `delete_in_steps` change each row once, in many transactions, beside other writers."""

import pytest

from pytikv import AsyncTransaction, InvalidArgument
from pytikv.client.txn.for_tables.access import core_of
from pytikv.model import Progress, UniqueViolation
from tests.model.select.conftest import Item, items_table
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate


def test_only_the_returned_changes_are_stored(db, items):
    reports = []

    def changes(item):
        if item.id % 3 == 2:
            item.tags.append("sale")
        return [None, {}, {"tags": item.tags, "stock": items.c.stock + item.id}][item.id % 3]

    assert items.select().backfill(db, changes, batch=4, on_progress=reports.append) == Progress(6, 2, None)
    assert [(report.rows, report.changed) for report in reports] == [(4, 1), (6, 2)]
    changed = [Item(2, 0, 5, 2, tags=["new", "sale"]), Item(5, 1, 8, 5, tags=["new", "sale"])]
    assert items.select(items.c.tags.contains("sale")).all(db) == changed
    assert items.check(db).problems == []


@pytest.mark.parametrize("jobs", [1, 3])
@pytest.mark.parametrize("batch", [1, 2])
def test_a_row_that_moves_ahead_in_the_index_is_changed_once(db, items, batch, jobs):
    done = items.select(items.c.stock >= 0).backfill(db, lambda item: {"stock": item.stock + 1}, batch=batch, jobs=jobs)
    assert done.changed == 6
    assert items.select().count_by(db, "stock") == {4: 6}


def test_a_second_run_goes_on_with_the_rows_that_still_match(db, items):
    unfinished, met = items.select(note="").allow_scan(), []

    def changes(item):
        met.append(item.id)
        return {"note": "done", "place": 0 if len(met) == 4 else item.place}

    with pytest.raises(UniqueViolation):
        unfinished.backfill(db, changes, batch=2)
    assert unfinished.values("id").all(db) == [2, 3, 4, 5]
    assert unfinished.backfill(db, changes, batch=2).changed == 4
    assert met == [0, 1, 2, 3, 2, 3, 4, 5]


def test_a_subquery_is_refused_with_advice_that_works(db, items):
    even = items.select(shelf=0).values("id")
    odd = items.select(~items.c.id.in_(even))
    for job in (odd.delete_in_steps, lambda db: odd.backfill(db, lambda _: {"note": "x"})):
        with pytest.raises(InvalidArgument, match=r"subquery.*limit\(1000\).*in a loop"):
            job(db)
    assert items.select(items.c.id.in_(even.all(db))).backfill(db, lambda _: {"note": "x"}).changed == 3
    assert [odd.limit(2).delete(db) for _ in range(3)] == [2, 1, 0]


@pytest.mark.long
@pytest.mark.parametrize("by_index", [False, True])
def test_it_loses_no_write_of_others_and_keeps_its_rate(by_index):
    items = items_table(b"busy/")
    c, query = items.c, items.select(shelf=0) if by_index else items.select()

    async def work(db, rt):
        async def restock():
            for number in range(60):
                await items.update(db, number % 3, stock=c.stock + 1)

        async def timed():
            began = rt.now()
            done = await query.backfill(db, lambda item: {"stock": item.stock + 1000}, batch=4, jobs=2, rate=400)
            return done.changed, rt.now() - began >= (24 - 8) / 400

        await items.put_many(db, [Item(id, 0, stock=0) for id in range(24)])
        _, result = await rt.gather(restock(), timed())
        return result, await items.select().count_by(db, "stock")

    assert simulate(work) == ((24, True), {1020: 3, 1000: 21})


def test_deleting_in_steps_spares_a_row_that_stops_matching(db, items, monkeypatch):
    lock, waiting = AsyncTransaction.batch_get_for_update, [0]

    async def change_first(txn, keys, **options):
        if waiting:
            with as_rival():
                await items.update(core_of(db), waiting.pop(), stock=0)
        return await lock(txn, keys, **options)

    monkeypatch.setattr(AsyncTransaction, "batch_get_for_update", change_first)
    assert items.select(items.c.stock > 0, shelf=0).delete_in_steps(db, batch=1).changed == 2
    assert items.select().values("id").all(db) == [0, 1, 3, 5]


@pytest.mark.parametrize("name", [None, "restock"])
def test_a_job_whose_named_index_has_no_range_to_search_changes_nothing(db, items, name):
    for impossible in (items.c.shelf.in_([]), items.c.shelf.between(1, 0)):
        query = items.select(impossible).using("shelf")
        assert query.backfill(db, lambda item: {"stock": 9}, name=name).changed == 0
        assert query.delete_in_steps(db, name=name).changed == 0
    assert items.select().count_by(db, "stock") == {3: 6}
