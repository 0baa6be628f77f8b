"""A crowd that cannot all be served wastes a bounded share of attempts, and others pass it. Time is virtual."""

import asyncio
import dataclasses

import pytest

from pytikv import AsyncTransactionClient, Outcome, TikvError
from pytikv.client.txn.retries import admission
from pytikv.model import Table
from tests.client.txn.retries.retrying_call.holders import Call
from tests.support.crowds import Counted, add_one, in_simulation


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    for name, value in {"BURST": 16, "LONG_QUEUE": 8, "SUSPECT_BATCH": 8, "_ARRIVING_S": 0.05}.items():
        monkeypatch.setattr(admission, name, value)


@pytest.mark.parametrize("guests", [300, 3000])
@in_simulation
async def test_the_work_for_a_crowd_does_not_grow_with_its_size(sim, guests):
    db, counted = await sim.connect(watched=True, timeout=0.2), Counted(add_one)
    alone_s = await sim.seconds_of(db.run(add_one, b"alone"))
    sim.requests()
    calls = [Call(sim.rt, db.run(counted, b"row")) for _ in range(guests)]
    await sim.rt.sleep(0.22)

    failures = [call.outcome for call in calls if not isinstance(call.outcome, int)]
    sold = guests - len(failures)
    assert sold == int(await db.snapshot().get(b"row")) > 0.8 * 0.2 / alone_s
    assert {error.outcome for error in failures} == {Outcome.NOT_APPLIED}
    assert sim.requests()["KvPrewrite"] <= sold + 2
    assert counted.attempts < 4 * sold
    assert "waited 0.2 s to begin, and has written nothing" in str(failures[len(failures) // 2])
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("has_arguments", [True, False])
@in_simulation
async def test_calls_on_other_rows_pass_a_crowd(sim, has_arguments):
    db = await sim.connect(timeout=0.2)

    def buy(key):
        return db.run(add_one, key) if has_arguments else db.run(lambda txn: add_one(txn, key))

    calls = [Call(sim.rt, buy(b"within" if number == 150 else b"row")) for number in range(300)]
    await sim.rt.sleep(0.15)
    assert calls[150].outcome == 0 or not has_arguments
    for _ in range(3):
        assert await sim.seconds_of(buy(b"later")) < 0.005
    await sim.rt.sleep(0.2)


@in_simulation
async def test_functions_may_wait_for_each_other_beyond_the_limit_and_the_timeout(sim):
    db, begun = await sim.connect(timeout=0.1), []

    async def meet(txn, key):
        begun.append(key)
        while len(begun) < 80:
            await sim.rt.sleep(0.05)
        return await add_one(txn, key)

    assert await sim.rt.gather(*(db.run(meet, b"%d" % number) for number in range(80))) == [0] * 80


@pytest.mark.long
@in_simulation
async def test_a_lasting_crowd_on_one_row_of_a_table_does_not_delay_its_other_rows(sim):
    row = dataclasses.make_dataclass("Item", [("id", int), ("sold", int)])
    db, items = await sim.connect(timeout=0.2, share_requests=False), Table("item", row, key="id")
    await items.put_many(db, [row(0, 0), row(1, 0)])

    def buy(id):
        return items.update(db, id, sold=items.c.sold + 1)

    calls = []
    for _ in range(30):
        calls += [Call(sim.rt, buy(0)) for _ in range(10)]
        assert await sim.seconds_of(buy(1)) < 0.005
    await sim.rt.sleep(0.25)
    assert any("to begin" in str(call.outcome) for call in calls)


@pytest.mark.long
@pytest.mark.parametrize("likeness", ["one wrapper", "two busy rows"])
@in_simulation
async def test_a_lasting_crowd_does_not_fail_the_calls_that_only_resemble_it(sim, likeness):
    db, calls, seconds = await sim.connect(timeout=0.1), [], []

    def buy(key):
        return db.run(lambda txn: add_one(txn, key)) if likeness == "one wrapper" else db.run(add_one, key)

    for number in range(20):
        calls += [Call(sim.rt, buy(b"row %d" % (at % 2))) for at in range(8)]
        await sim.rt.sleep(0.002)
        seconds.append(await sim.seconds_of(buy(b"other %d" % number)))
    await sim.rt.sleep(0.15)
    assert max(seconds[5:]) < 0.01


@pytest.mark.long
@in_simulation
async def test_the_other_calls_within_a_crowd_are_found_in_time(sim):
    db = await sim.connect(timeout=0.2)
    keys = [b"row" if number % 4 else b"%d" % number for number in range(200)]
    calls = [Call(sim.rt, db.run(lambda txn, key=key: add_one(txn, key))) for key in keys]
    await sim.rt.sleep(0.25)
    assert [call.outcome for call in calls[::4]] == [0] * 50


@in_simulation
async def test_slow_calls_do_not_delay_later_ones(sim):
    db = await sim.connect()
    for _ in range(40):
        Call(sim.rt, db.run(lambda txn: sim.rt.sleep(1)))
    await sim.rt.sleep(0.5)
    assert await sim.seconds_of(db.run(add_one)) < 0.005
    await sim.rt.sleep(1)


@pytest.mark.long
@in_simulation
async def test_a_call_with_a_number_of_attempts_makes_them_after_the_timeout(sim):
    db = await sim.connect(timeout=0.05)
    assert sorted(await sim.rt.gather(*(db.run(add_one, attempts=1000) for _ in range(70)))) == list(range(70))


@in_simulation
async def test_cancelled_calls_give_their_places_back(sim):
    db = await sim.connect()
    calls = [Call(sim.rt, db.run(add_one)) for _ in range(100)]
    await sim.rt.sleep(0.01)
    for call in calls:
        call.task.cancel()
    await sim.rt.sleep(5)
    backlog = db._backend.shared[admission.Admission]
    assert (backlog._running, backlog._is_pacing) == (set(), False)


def test_closing_the_client_ends_the_backlog(new_place):
    place = new_place("served v2")

    async def main():
        async with await AsyncTransactionClient.connect(place.url, **place.options) as db:
            calls = [asyncio.create_task(db.run(add_one)) for _ in range(200)]
            await asyncio.sleep(0)
        return await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), 20)

    ends = asyncio.run(main())
    assert all(isinstance(end, int | TikvError) for end in ends)
