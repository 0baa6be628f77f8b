"""A usual sweep does not pass over the entries that earlier sweeps have deleted, and no expired row stays for ever."""

import dataclasses
import datetime
import random

import pytest

from pytikv.model import Sweeper
from pytikv.model.rows.expiry import LATE_S, time_at
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.walk import Pace
from pytikv.model.upkeep.sweep import Sweep, Unattended
from pytikv.types import Timestamp
from tests.support.cases import seed_cases
from tests.support.deleted_keys import skipped
from tests.support.direct_writes import write_pairs
from tests.support.expiry import Login, at, logins, stored_ids
from tests.support.table_parts import inner_table, row_pairs_of
from tests.support.two_clients import simulated

__all__ = ["at", "skipped"]

HOUR = 3600
LAYOUTS = [{}, {"shards": 3}, {"keys": "text"}]


@pytest.mark.parametrize("options", LAYOUTS, ids=str)
def test_neither_a_later_batch_nor_a_later_sweep_passes_deleted_entries(db, at, skipped, options):
    for first in (0, 20):
        # A new object knows only what is stored, like a new process.
        table = logins(**options)
        table.put_many(db, [Login(first + key, None, at(at.now + 20)) for key in range(20)])
        at.now += 60
        assert (table.sweep(db, batch=3).changed, skipped.take()) == (20, 0)
    assert (table.sweep(db).changed, skipped.take()) == (0, 0)
    assert (table.sweep(db, full=True).changed, skipped.take()) == (0, 40)


def test_back_dated_rows_do_not_send_a_sweep_over_deleted_entries_or_notes(db, at, skipped):
    table = logins()
    for key in range(8):
        table.put(db, Login(key, None, at(-key * HOUR)))
        at.now += LATE_S + 1
        assert (table.sweep(db).changed, skipped.take()) == (1, 0)


@pytest.mark.parametrize("is_unattended", [False, True])
def test_sweeps_that_find_nothing_pass_the_old_entries_of_extended_rows_once(db, at, skipped, is_unattended):
    table, state, costs = logins(), Unattended() if is_unattended else None, []
    for at.now in range(0, 300, 60):
        table.put_many(db, [Login(key, None, at(at.now + 90)) for key in range(5)])
        assert in_client(db, lambda core: Sweep(core, inner_table(table), Pace(), None, state).run()).changed == 0
        costs.append(skipped.take())
    assert costs == [0, 0, 5, 5, 5]


def test_idle_sweeps_of_new_processes_do_not_pass_ever_more_entries(db, at, skipped):
    table, costs = logins(), []
    for at.now in range(0, 8 * HOUR, HOUR // 2):
        table.put(db, Login(1, None, at(at.now + HOUR * 3 // 4)))
        before = list(db.snapshot().scan())
        skipped.take()
        in_client(db, lambda core: Sweep(core, inner_table(table), Pace(), None, Unattended()).run())
        costs.append(skipped.take())
        assert list(db.snapshot().scan()) == before
    # A sweep goes back two hours in each hour, and was last at the start of the index after four.
    assert max(costs[-5:]) <= 7


def interrupt(progress):
    raise InterruptedError


def test_the_sweep_after_an_interrupted_one_passes_only_what_that_has_deleted(db, at, skipped):
    table = logins()
    table.put_many(db, [Login(key, None, at(20 + key)) for key in range(30)])
    at.now = 39
    assert table.sweep(db).changed == 20
    at.now = 60
    with pytest.raises(InterruptedError):
        table.sweep(db, batch=3, on_progress=interrupt)
    assert (table.sweep(db, batch=3).changed, skipped.take()) == (7, 3)


@pytest.mark.parametrize("options", LAYOUTS, ids=str)
def test_an_interrupted_full_sweep_leaves_back_dated_rows_to_the_next_sweep(db, at, options):
    table = logins(**options)
    table.put(db, Login(9))
    table.sweep(db)
    table.put_many(db, [Login(key, None, at(-9 * HOUR)) for key in range(4)])
    with pytest.raises(InterruptedError):
        table.sweep(db, full=True, batch=1, on_progress=interrupt)
    table.sweep(db)
    assert stored_ids(db, table) == [9]


@pytest.mark.long
def test_a_sweeper_continues_at_the_position_of_another(skipped):
    table, sweeps = logins(), []

    async def main(rt, *clients):
        for number, db in enumerate(clients):
            until = time_at(await db.current_timestamp() + Timestamp.compose(12_000))
            await table.put_many(db, [Login(10 * number + key, None, until) for key in range(10)])
            async with Sweeper(db, [table], every_s=13, batch=3, on_sweep=lambda _, done: sweeps.append(done.changed)):
                await rt.sleep(15)
        assert (sweeps, skipped.take()) == ([0, 10, 0, 10], 0)
        await table.sweep(db, full=True)
        assert skipped.take() == 20

    simulated(main)


@pytest.mark.long
@pytest.mark.parametrize("seed", seed_cases(6, in_ci=3))
def test_generated_histories(db, at, skipped, seed):
    rng, options = random.Random(seed), LAYOUTS[seed % 3]
    # Only a view, which omits a field, may write without the stored expiry.
    view = dataclasses.make_dataclass("View", [("id", int), ("token", str | None), ("until", datetime.datetime | None)])
    table, without_expiry = logins(**options), logins(cls=view, expires=None, **options)
    table.put_many(db, [Login(key, None, at(-HOUR)) for key in range(100, 200)])
    table.sweep(db)
    times, unnoted = {}, set()
    for _ in range(30):
        for key in rng.sample(range(30), 3):
            times[key] = at.now + rng.choice([-9 * HOUR, -1, 0, 5, 30, 200, 9 * HOUR])
            row, writer = Login(key, None, at(times[key])), rng.choice([table, table, without_expiry, None])
            if writer is None:
                # An earlier version leaves no note if its class lacks the expiry.
                table.delete(db, key)
                write_pairs(db, row_pairs_of(table, row))
                unnoted.add(key)
            else:
                writer.put(db, writer.cls(row.id, row.token, row.until))
        at.now += rng.choice([1, 11, 60])
        if rng.random() < 0.3:
            with pytest.raises(InterruptedError):
                table.sweep(db, full=rng.random() < 0.5, batch=1, on_progress=interrupt)
        skipped.take()
        table.sweep(db, batch=rng.choice([1, 2, 256]))
        assert skipped.take() <= 20
        live = {key for key, until in times.items() if until > at.now}
        assert live <= set(stored_ids(db, table)) <= live | unnoted
    at.now = HOUR + 1
    table.sweep(db)
    assert stored_ids(db, table) == sorted(key for key, until in times.items() if until > at.now)
