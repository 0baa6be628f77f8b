"""A transaction of the library is repeated with locks only if it could not commit otherwise."""

import contextlib
import dataclasses

import pytest

from pytikv import KeyLocked, ReadConflict, WriteConflict
from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.client.txn.retries import loop, plan
from pytikv.client.txn.retries.loop import ask_for_locks, run_escalating
from pytikv.model import Table
from tests.support.crowds import Counted, in_simulation
from tests.support.rivals import as_rival


@pytest.mark.parametrize("asks", [False, True])
def test_the_kind_of_each_attempt(db, asks):
    kinds = []

    async def work(txn, value):
        kinds.append(txn.is_pessimistic)
        if asks and len(kinds) == 1:
            ask_for_locks(txn)
        if len(kinds) < 3:
            raise WriteConflict("planted")
        await txn.put(b"key", value)

    runtime_of(db).run(run_escalating(core_of(db), work, b"value"))
    assert kinds == [False, asks, asks]
    assert db.snapshot().get(b"key") == b"value"


def test_a_write_of_many_rows_gives_up_its_locks_if_its_reads_change(db, monkeypatch):
    monkeypatch.setattr(loop, "_WRITE_CONFLICTS", 3)
    kinds, errors = [], [WriteConflict, WriteConflict, WriteConflict, ReadConflict, WriteConflict]

    async def work(txn):
        kinds.append(txn.is_pessimistic)
        if errors:
            raise errors.pop(0)("planted")

    runtime_of(db).run(run_escalating(core_of(db), work, has_many_rows=True))
    assert kinds == [False, False, False, True, False, False]


@pytest.mark.parametrize(("attempt_s", "optimistic_attempts"), [(0, 40), (2, 8), (9, 3)])
@in_simulation
async def test_a_write_of_many_rows_takes_locks_only_as_a_last_resort(sim, attempt_s, optimistic_attempts):
    async def work(txn):
        if not txn.is_pessimistic:
            await sim.rt.sleep(attempt_s)
            raise WriteConflict("planted")

    counted = Counted(work)
    await run_escalating(await sim.connect(), counted, has_many_rows=True)
    assert counted.attempts == optimistic_attempts + 1


@dataclasses.dataclass
class Page:
    id: int
    is_hidden: bool = False
    views: int = 0


ROWS = range(8)
WRITES = {
    "update": lambda pages, db: pages.select(pages.c.id < 100).update(db, is_hidden=True),
    "delete": lambda pages, db: pages.select(pages.c.id < 100).delete(db),
    "update_many": lambda pages, db: pages.update_many(db, {id: {"is_hidden": True} for id in ROWS}),
    "put_many": lambda pages, db: pages.put_many(db, [Page(id, is_hidden=True) for id in ROWS]),
    "delete_many": lambda pages, db: pages.delete_many(db, list(ROWS)),
}


@pytest.mark.long
@pytest.mark.parametrize("write", WRITES)
@in_simulation
async def test_a_write_of_many_rows_commits_while_others_keep_changing_them(sim, write, monkeypatch):
    monkeypatch.setattr(loop, "_WRITE_CONFLICTS", 3)
    # This stands for a write that is too slow or too large for the locks of a turn.
    monkeypatch.setattr(plan, "LONGEST_LOCKING_S", 0)

    async def view_a_page(rpc, proceed):
        if rpc.name == "KvPrewrite" and next_ids:
            with as_rival(), contextlib.suppress(KeyLocked):
                async with rival.begin(pessimistic=True) as txn:
                    page = await pages.get_for_update(txn, next_ids.pop(), wait=0)
                    await pages.update(txn, page.id, views=page.views + 1)
        return await proceed(rpc)

    pages, next_ids = Table("page", Page, key="id"), []
    db, rival = await sim.connect(interceptors=(view_a_page,)), await sim.connect()
    await pages.put_many(db, [Page(id) for id in ROWS])
    next_ids += ROWS

    await WRITES[write](pages, db)
    assert len(next_ids) == len(ROWS) - 4
    found = await pages.select().all(db)
    assert [page.is_hidden for page in found] == ([] if "delete" in write else [True] * len(ROWS))
    assert sum(page.views for page in found) == (3 if "update" in write else 0)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(("first", "second"), [(7, 0), (3, 0), (0, 7), (2, 5)])
@in_simulation
async def test_a_write_of_many_rows_gives_no_deadlock_to_others(sim, write, first, second, monkeypatch):
    monkeypatch.setattr(loop, "_WRITE_CONFLICTS", 0)

    async def lock_two_pages():
        async with rival.begin(pessimistic=True) as txn:
            await pages.get_for_update(txn, first)
            await sim.rt.sleep(0.05)
            await pages.get_for_update(txn, second, wait=1)

    pages = Table("page", Page, key="id")
    db, rival = await sim.connect(), await sim.connect()
    await pages.put_many(db, [Page(id) for id in ROWS])

    await sim.rt.gather(lock_two_pages(), sim.after(0.02, WRITES[write](pages, db)))
    assert [page.is_hidden for page in await pages.select().all(db)] == ([] if "delete" in write else [True] * 8)
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_write_of_many_rows_grows_more_patient(sim, monkeypatch):
    monkeypatch.setattr(loop, "_WRITE_CONFLICTS", 0)
    db, rival = await sim.connect(timeout=5), await sim.connect()

    async def work(txn):
        await txn.put(b"a", b"")
        with as_rival():
            holder = await rival.begin(pessimistic=True)
            await holder.lock_keys([b"b"])
            sim.rt.spawn(sim.after(0.4, holder.rollback()), name="holder")
        await txn.put(b"b", b"")

    counted = Counted(work)
    await run_escalating(db, counted, has_many_rows=True)
    assert counted.attempts == 2


@in_simulation
async def test_a_write_of_many_rows_holds_its_locks_briefly_if_patience_has_not_helped(sim, monkeypatch):
    monkeypatch.setattr(loop, "_WRITE_CONFLICTS", 0)
    db, rival, held_s = await sim.connect(timeout=10), await sim.connect(), []
    holder = await rival.begin(pessimistic=True)
    await holder.lock_keys([b"b"])

    async def work(txn):
        await txn.put(b"a", b"")
        began = sim.rt.now()
        try:
            await txn.put(b"b", b"")
        finally:
            held_s.append(sim.rt.now() - began)

    await sim.rt.gather(run_escalating(db, work, has_many_rows=True), sim.after(8, holder.rollback()))
    assert sum(seconds for seconds in held_s if seconds > 0.4) < 3
