"""Retry locks are the last resort, so that every kind of writer commits on a contended row. Time is virtual."""

import contextlib
import itertools

import pytest

import pytikv
from pytikv.client.txn.writes.retry_locks import window_left_s
from pytikv.model.patterns import GroupCommit
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.types import Timestamp
from tests.client.txn.retries.retrying_call.holders import Call, hold_locks
from tests.support.crowds import add_one, in_simulation
from tests.support.rivals import as_rival


async def add_slowly(txn, sim, seconds):
    await add_one(txn)
    await sim.rt.sleep(seconds)


async def waits_beside(sim, clients, work_s, call, seconds):
    """Repeat `call` while each client keeps running increments of the row. Return the duration of each `call`."""
    end, waits = sim.rt.now() + seconds, []

    async def keep_writing(db):
        while sim.rt.now() < end:
            await db.run(add_slowly, sim, work_s)

    async def keep_calling():
        while sim.rt.now() < end:
            waits.append(await sim.seconds_of(call()))

    await sim.rt.gather(keep_calling(), *map(keep_writing, clients))
    await sim.assert_nothing_is_left()
    return waits


@pytest.mark.parametrize("kind", ["begin", "inner run"])
@in_simulation
async def test_a_writer_without_turns_commits_between_the_lock_windows(sim, kind):
    async def with_begin():
        while True:
            with contextlib.suppress(pytikv.WriteConflict):
                async with db.begin() as txn:
                    return await add_slowly(txn, sim, 0.04)

    async def with_inner_run():
        async with db.begin():
            await db.run(add_slowly, sim, 0.04)

    db, clients = await sim.connect(), [await sim.connect(watched=True) for _ in range(2)]
    waits = await waits_beside(sim, clients * 2, 0.05, with_begin if kind == "begin" else with_inner_run, 5)
    assert max(waits) < 2
    ids = [
        Timestamp(kvrpcpb.PessimisticLockRequest.FromString(rpc.request).start_version)
        for rpc in sim.sent
        if rpc.name == "KvPessimisticLock"
    ]
    assert ids
    assert all(map(window_left_s, ids))


@in_simulation
async def test_slow_retries_leave_a_gap_for_a_quick_writer_without_turns(sim):
    async def with_begin():
        await sim.rt.sleep(0.2)
        while True:
            with contextlib.suppress(pytikv.WriteConflict):
                async with db.begin() as txn:
                    return await add_one(txn)
            await sim.rt.sleep(0.02)

    db, clients = await sim.connect(), [await sim.connect() for _ in range(6)]
    assert max(await waits_beside(sim, clients, 0.28, with_begin, 6)) < 2


@in_simulation
async def test_a_slow_inner_run_locks_its_row_after_it_has_starved(sim):
    async def with_inner_run():
        async with db.begin():
            await db.run(add_slowly, sim, 0.1)

    db = await sim.connect()
    assert max(await waits_beside(sim, [await sim.connect()], 0.03, with_inner_run, 2.5)) < 2


@pytest.mark.long
@in_simulation
async def test_a_call_that_only_reads_the_row_commits_long_before_it_is_urgent(sim):
    async def copy(txn):
        await sim.after(0.1, txn.put(b"copy", await txn.get(b"row") or b""))

    db = await sim.connect(timeout=600)
    assert max(await waits_beside(sim, [await sim.connect()], 0.02, lambda: db.run(copy), 4)) < 2


@in_simulation
async def test_many_calls_that_only_read_the_row_share_a_lock(sim):
    async def copy(txn, number):
        await sim.after(0.1, txn.put(b"copy/%d" % number, await txn.get(b"row") or b""))

    async def burst():
        await sim.rt.gather(*(db.run(copy, number) for number in range(16)))

    db = await sim.connect()
    assert max(await waits_beside(sim, [await sim.connect()], 0.05, burst, 2.5)) < 2


@pytest.mark.long
@in_simulation
async def test_no_run_waits_long_if_one_round_of_the_clients_outlasts_the_lock_window(sim):
    async def keep_writing(db):
        while sim.rt.now() < end:
            waits.append(await sim.seconds_of(db.run(add_slowly, sim, sim.rt.rng.uniform(0.04, 0.07))))

    clients, waits = [await sim.connect() for _ in range(12)], []
    end = sim.rt.now() + 6
    await sim.rt.gather(*map(keep_writing, clients))
    assert max(waits) < 2


@in_simulation
async def test_calls_that_miss_a_lock_window_go_first_in_the_next(sim):
    async def keep_writing(db):
        while sim.rt.now() < end:
            waits.append(await sim.seconds_of(db.run(add_slowly, sim, sim.rt.rng.uniform(0.5, 0.7))))

    clients, waits = [await sim.connect() for _ in range(4)], []
    end = sim.rt.now() + 12
    await sim.rt.gather(*map(keep_writing, clients))
    # One round of the clients takes 2.4 s.
    assert max(waits) < 4.5


@pytest.mark.parametrize("writes_row", [False, True], ids=["reader", "quick writer"])
@in_simulation
async def test_a_few_quick_conflicts_take_no_locks(sim, writes_row):
    async def work(txn):
        await (add_one(txn) if writes_row else txn.get(b"row"))
        await txn.put(b"own", b"")
        if conflicts and conflicts.pop():
            with as_rival():
                async with other.begin(pessimistic=True) as writer:
                    await writer.get_for_update(b"row", wait=0)
                    await add_one(writer)

    db, other, conflicts = await sim.connect(watched=True), await sim.connect(), [True] * 5
    await db.run(work)
    assert not conflicts
    assert "KvPessimisticLock" not in sim.requests()


@in_simulation
async def test_an_urgent_call_overtakes_the_slow_calls_of_its_client(sim):
    db = await sim.connect()
    slow = [Call(sim.rt, db.run(add_slowly, sim, 0.25)) for _ in range(8)]
    await sim.rt.sleep(0.4)
    with pytikv.deadline(0.9):
        assert 1 < await db.run(add_one) < 5
    await sim.rt.sleep(2.5)
    assert [call.outcome for call in slow] == [None] * 8
    assert await db.snapshot().get(b"row") == b"9"


@in_simulation
async def test_calls_with_a_deadline_do_not_starve_a_call_without_one(sim):
    async def request():
        while sim.rt.now() < end:
            with pytikv.deadline(1):
                await db.run(add_slowly, sim, 0.1)

    db, end = await sim.connect(), sim.rt.now() + 3
    job = sim.after(1, sim.seconds_of(db.run(add_slowly, sim, 0.1)))
    job_s, *_ = await sim.rt.gather(job, *(request() for _ in range(6)))
    assert job_s < 1.5


@in_simulation
async def test_the_delays_of_a_slower_client_do_not_add_up_along_its_queue(sim):
    async def burst():
        await sim.rt.gather(*(db.run(add_slowly, sim, 0.03) for _ in range(12)))

    db = await sim.connect()
    assert max(await waits_beside(sim, [await sim.connect()], 0.02, burst, 3)) < 2


@pytest.mark.parametrize("work_s", [0, 0.05], ids=["holder pauses", "holder retries outside the window"])
@in_simulation
async def test_an_urgent_call_does_not_wait_for_a_holder_that_keeps_conflicting(sim, work_s):
    async def conflict(txn):
        await add_slowly(txn, sim, work_s)
        if sim.rt.now() < end:
            raise pytikv.WriteConflict("planted", key=b"row")

    db, end = await sim.connect(), sim.rt.now() + 2
    job = Call(sim.rt, db.run(conflict))
    while sim.rt.now() < end:
        with pytikv.deadline(0.2):
            await db.run(add_one)
        await sim.rt.sleep(0.03)
    await sim.rt.sleep(1)
    assert job.ended
    assert job.outcome is None


@pytest.mark.parametrize("isolation", ["serializable", "SI"])
@pytest.mark.parametrize("deadline_s", [4, 60], ids=["deadline", "timeout"])
@in_simulation
async def test_the_error_of_a_slow_function_gives_advice_that_works(sim, isolation, deadline_s):
    async def work(txn, read):
        count = int(await read(txn, b"row") or 0)
        await sim.after(1.2, txn.put(b"row", b"%d" % (count + 1)))

    async def keep_writing():
        while not is_done:
            await sim.after(0.2, other.run(add_one))

    async def follow_advice():
        text = r"took 1\.2\d* s.*get_for_update.*pessimistic=True"
        with pytest.raises(pytikv.TikvError, match=text) as caught, pytikv.deadline(deadline_s):
            await db.run(work, pytikv.AsyncTransaction.get)
        assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
        await db.run(work, pytikv.AsyncTransaction.get_for_update, pessimistic=True, attempts=1)
        is_done.append(True)

    db, other, is_done = await sim.connect(timeout=5, isolation=isolation), await sim.connect(), []
    await sim.rt.gather(follow_advice(), keep_writing())


@in_simulation
async def test_a_watch_reports_the_id_of_each_kind_of_commit(sim):
    async def work(txn, _=None):
        attempts.append(txn)
        await txn.put(b"row", b"%d" % next(values))

    db, attempts, committed, values = await sim.connect(), [], [], itertools.count()
    began = await db.current_timestamp()
    with pytest.raises(pytikv.InvalidArgument):
        _ = db.begin().id
    for call in (
        lambda: db.run(work),
        lambda: db.run(work, pessimistic=True),
        lambda: GroupCommit(db).run(work),
        lambda: hold_locks(sim, db, work, 0),
    ):
        await call()
        committed.append(attempts[-1])
    async with db.watch(b"row", start_ts=began) as changes:
        assert [(await anext(changes)).start_ts for _ in committed] == [txn.id for txn in committed]
    assert [txn.id == txn.start_ts for txn in committed] == [True, True, True, False]
