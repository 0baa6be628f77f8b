"""A short transaction gets past the quick writers of a few rows, if it writes these rows. Time is virtual."""

from __future__ import annotations

import itertools
import random

import pytest

import pytikv
from pytikv.client.txn.retries.turns.fences import Fences
from pytikv.client.txn.retries.turns.needs import Turn
from pytikv.client.txn.retries.turns.store_locks import MAX_LOCKS
from tests.support.crowds import Counted, add_one, in_simulation
from tests.support.rivals import as_rival


async def find_and_write(txn, row):
    assert [pair async for pair in txn.scan_prefix(row)]
    await add_one(txn, row)


USES = {"w": add_one, "q": find_and_write}


async def overtake(rival, row, write=add_one):
    """Write a row unless it is locked, like a client that has never lost and so takes no turns."""
    with as_rival():
        try:
            async with rival.begin(pessimistic=True) as txn:
                await txn.lock_keys([row], wait=0)
                await write(txn, row)
        except pytikv.KeyLocked:
            return False
    return True


@pytest.mark.long(after=3)
@pytest.mark.parametrize("uses", ["ww", "q", "w", "qw", "wwww"])
@in_simulation
async def test_a_retry_locks_the_rows_at_which_it_keeps_losing(sim, uses):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"%d/row" % at for at in range(len(uses))]
    await db.run(lambda txn: txn.batch_put(dict.fromkeys(rows, b"0")))

    async def work(txn):
        for use, row in zip(uses, rows, strict=True):
            await USES[use](txn, row)
        await sim.after(0.1, txn.put(b"own", b""))
        return [await overtake(rival, row) for row in rows]

    assert not any(await db.run(work, attempts=4 + len(rows)))
    await sim.assert_nothing_is_left()


@pytest.mark.long
@in_simulation
async def test_a_call_that_loses_at_many_rows_stops_locking_them_after_three_seconds(sim):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"%d" % at for at in range(MAX_LOCKS + 1)]

    async def work(txn):
        await sim.after(0.4, txn.batch_put(dict.fromkeys(rows, b"0")))
        passed[:] = [await overtake(rival, row) for row in rows]

    passed = []
    with pytest.raises(pytikv.WriteConflict):
        await db.run(work, attempts=12)
    assert all(passed)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("attempt_s", [0, 0.3])
@pytest.mark.parametrize("get", ["get", "get_for_update"])
@in_simulation
async def test_a_reader_holds_up_the_writers_only_if_it_asks_for_a_lock(sim, get, attempt_s):
    db, rival = await sim.connect(), await sim.connect()

    async def report(txn):
        await getattr(txn, get)(b"row")
        await sim.after(attempt_s, txn.put(b"own", b""))
        await overtake(rival, b"row")

    if get == "get":
        with pytest.raises(pytikv.ReadConflict, match="get_for_update"):
            await db.run(report, attempts=5)
    else:
        await db.run(report, attempts=5)


@in_simulation
async def test_a_call_with_a_fence_waits_only_briefly_for_a_further_row(sim):
    db, rival, holders, times = await sim.connect(), await sim.connect(), [], []

    async def cart(txn):
        await sim.after(0.1, txn.batch_put({b"a": b"0", b"b": b"0"}))
        if counted.attempts <= 3:
            await overtake(rival, b"a")
        elif counted.attempts == 4:
            with as_rival():
                holders.append(await rival.begin(pessimistic=True))
                await holders[0].lock_keys([b"b"])
        else:
            await holders[0].rollback()
        times.append(sim.rt.now())

    counted = Counted(cart)
    await db.run(counted)
    assert times[4] - times[3] < 0.5


@in_simulation
async def test_a_call_that_loses_despite_its_fences_locks_at_most_one_row(sim, monkeypatch):
    db, rival, rows, held = await sim.connect(), await sim.connect(), [b"a", b"b", b"c"], []

    async def lose_at_the_opening(fences):
        planned = sorted(fences.planned)
        await fences.release()
        held.append(len(planned))
        for row in [row for row in rows if row not in planned][:1] or planned[:1]:
            await overtake(rival, row)

    monkeypatch.setattr(Fences, "open", lose_at_the_opening)

    async def work(txn):
        await sim.after(0.1, txn.batch_put(dict.fromkeys(rows, b"0")))
        if not held:
            await overtake(rival, b"a")

    with pytest.raises(pytikv.WriteConflict):
        await db.run(work, attempts=10)
    assert max(held[held.index(3) + 1 :]) <= 1


class Overtaken:
    """A function for `run` that writes some rows, and loses at one of those that it has not locked."""

    def __init__(self, sim, rival, rows, *, seed, attempt_s=0.0, rival_s=0.0):
        self._sim, self._rival = sim, rival
        self._attempt_s, self._rival_s = attempt_s, rival_s
        self._rows = [b"%d" % at for at in range(rows)]
        self._rng = random.Random(seed)
        self.lost_at = []
        self.has_locked = []
        """For each attempt, whether the rival has met a lock."""

    def _write_as_rival(self, txn, row):
        return self._sim.after(self._rival_s, add_one(txn, row))

    async def __call__(self, txn):
        await self._sim.after(self._attempt_s, txn.batch_put(dict.fromkeys(self._rows, b"0")))
        order = self._rng.sample(self._rows, len(self._rows))
        # The first two attempts lose at different rows.
        if len(self.has_locked) < 2:
            order = [self._rows[len(self.has_locked)]]
        self.has_locked.append(False)
        for row in order:
            if await overtake(self._rival, row, self._write_as_rival):
                self.lost_at.append(row)
                return
            self.has_locked[-1] = True


@pytest.mark.long(after=1)
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("rows", [2, 3, 4])
@in_simulation
async def test_a_call_that_equal_rivals_beat_at_changing_rows_locks_after_five_losses_at_one(sim, rows, seed):
    db, work = await sim.connect(), Overtaken(sim, await sim.connect(), rows, seed=seed, rival_s=0.1)
    await db.run(work)
    unlocked = work.lost_at[: work.has_locked.index(True)]
    assert max(map(unlocked.count, unlocked)) == 5 or len(unlocked) == 16
    await sim.assert_nothing_is_left()


@pytest.mark.long(after=1)
@pytest.mark.parametrize("attempts", range(8, 20))
@in_simulation
async def test_a_slower_call_locks_changing_rows_before_its_attempts_run_out(sim, attempts):
    db, work = await sim.connect(), Overtaken(sim, await sim.connect(), 2, seed=attempts, attempt_s=0.1)
    await db.run(work, attempts=attempts)
    assert work.has_locked[-1]


@pytest.mark.long(after=1)
@pytest.mark.parametrize("room", [8, 11, 14, 17, 30])
@pytest.mark.parametrize("attempt_s", [0.05, 0.3, 0.8])
@in_simulation
async def test_a_slower_call_locks_changing_rows_before_its_time_runs_out(sim, attempt_s, room):
    db, work = await sim.connect(), Overtaken(sim, await sim.connect(), 2, seed=room, attempt_s=attempt_s)
    with pytikv.deadline(room * attempt_s):
        await db.run(work)
    assert work.has_locked[-1]


@pytest.mark.long(after=2)
@pytest.mark.parametrize("seed", range(20))
@in_simulation
async def test_no_earlier_losses_keep_a_call_from_locking_its_one_busy_row(sim, monkeypatch, seed):
    db, rival, rng = await sim.connect(), await sim.connect(), random.Random(seed)
    rows = [b"%d" % at for at in range(10)]
    losses = rng.choices([*rows, *[b"busy", b"read"] * 5], k=rng.randrange(2, 14))

    async def lose_at_the_opening(fences):
        await fences.release()
        if losses:
            await overtake(rival, losses.pop())

    monkeypatch.setattr(Fences, "open", lose_at_the_opening)

    async def work(txn):
        await txn.get(b"read")
        await sim.after(0.1, txn.batch_put(dict.fromkeys([*rows, b"busy"], b"0")))
        if counted.attempts == 1 or not losses:
            await overtake(rival, b"busy")

    counted = Counted(work)
    await db.run(counted)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("others", [[], [b"customer"], [b"customer", b"day", b"shop"]])
@pytest.mark.parametrize("prefix", [b"a", b"z"])
@in_simulation
async def test_a_slower_call_that_takes_the_next_number_locks_the_counter(sim, prefix, others):
    db, rival = await sim.connect(), await sim.connect()

    async def add_invoice(txn, counter):
        await txn.put(prefix + b"%d" % await add_one(txn, counter), b"")

    async def work(txn):
        await txn.batch_put(dict.fromkeys(others, b""))
        await sim.after(0.2, add_invoice(txn, b"number"))
        await overtake(rival, b"number", add_invoice)

    await db.run(work, attempts=6 + len(others))
    await sim.assert_nothing_is_left()


@in_simulation
async def test_the_search_for_the_counter_does_not_compare_all_rows_with_each_other(sim, monkeypatch):
    db, rival, rows = await sim.connect(), await sim.connect(), [b"row%d" % at for at in range(300)]
    comparisons = itertools.count()

    def is_equal(turn, other):
        next(comparisons)
        return tuple.__eq__(turn, other)

    async def work(txn):
        entry = b"entry%d" % counted.attempts
        await sim.after(0.4, txn.batch_put(dict.fromkeys([entry, *rows], b"0")))
        if counted.attempts < 3:
            await overtake(rival, entry)

    monkeypatch.setattr(Turn, "__eq__", is_equal)
    counted = Counted(work)
    await db.run(counted)
    assert next(comparisons) < 50 * len(rows)
