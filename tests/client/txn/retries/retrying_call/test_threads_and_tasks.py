"""Real threads and asyncio tasks take turns. How often they meet depends on the machine, so the crowd is forced."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from tests.support.crowds import add_one, queued_calls_of, take_seat
from tests.support.places import EMBEDDED
from tests.support.waiting import until_async

GUESTS = 8
OPTIONS = {"isolation": "serializable", "timeout": 120}
CASES = pytest.mark.parametrize(
    ("kind", "clients", "is_range"),
    [
        ("served", 1, True),
        ("served", 2, True),
        ("served", 2, False),
        pytest.param("embedded", 1, False, marks=EMBEDDED),
        pytest.param("embedded", 1, True, marks=EMBEDDED),
    ],
)


def add_blocking(txn, guest, is_range):
    if is_range:
        count = len(list(txn.scan(b"seat/", b"seat0")))
        txn.put(b"seat/%03d" % guest, b"")
    else:
        count = int(txn.get(b"row") or 0)
        txn.put(b"row", b"%d" % (count + 1))
    return count


@CASES
def test_threads(new_place, recorder, kind, clients, is_range):
    all_have_read, has_run = threading.Barrier(GUESTS, timeout=60), set()

    def work(txn, guest):
        count = add_blocking(txn, guest, is_range)
        if guest not in has_run:
            has_run.add(guest)
            all_have_read.wait()
        return count

    def visit(guest):
        db = dbs[guest % clients]
        return db.run(work, guest)

    place = new_place(kind)
    dbs = [place.connect(**OPTIONS) for _ in range(clients)]
    try:
        with ThreadPoolExecutor(GUESTS) as pool:
            assert sorted(pool.map(visit, range(GUESTS))) == list(range(GUESTS))
        assert not any(map(queued_calls_of, dbs))
    finally:
        for db in dbs:
            db.close()
    assert recorder.methods().count("txn_turn") >= GUESTS // 2


@CASES
def test_tasks(new_place, recorder, kind, clients, is_range):
    all_have_read, has_run = asyncio.Barrier(GUESTS), set()

    async def work(txn, guest):
        count = await (take_seat(txn, guest) if is_range else add_one(txn))
        if guest not in has_run:
            has_run.add(guest)
            await all_have_read.wait()
        return count

    async def visit(db, guest):
        return await db.run(work, guest)

    async def main(url):
        dbs = [await pytikv.AsyncTransactionClient.connect(url, **OPTIONS) for _ in range(clients)]
        try:
            counts = await asyncio.gather(*(visit(dbs[guest % clients], guest) for guest in range(GUESTS)))
            assert not any(map(queued_calls_of, dbs))
            return counts
        finally:
            for db in dbs:
                await db.close()

    assert sorted(asyncio.run(main(new_place(kind).url))) == list(range(GUESTS))
    assert recorder.methods().count("txn_turn") >= GUESTS // 2


def test_a_cancelled_asyncio_task_leaves_its_queue(new_place, monkeypatch):
    # On a busy machine, the holder must not lose its turn.
    monkeypatch.setattr("pytikv.client.txn.retries.queue_wait.PATIENCE_S", 60.0)

    async def main(url):
        has_read, may_go_on = asyncio.Queue(), asyncio.Queue()

        async def held(txn):
            await has_read.put(await add_one(txn))
            await may_go_on.get()

        async with await pytikv.AsyncTransactionClient.connect(url, **OPTIONS) as db:
            holder = asyncio.create_task(db.run(held))
            await has_read.get()
            await db.run(add_one)
            await may_go_on.put(None)
            await has_read.get()

            waiters = [asyncio.create_task(db.run(add_one)) for _ in range(2)]
            await until_async(lambda: len(queued_calls_of(db)) == 3)
            waiters[0].cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiters[0]
            assert len(queued_calls_of(db)) == 2
            await may_go_on.put(None)
            await holder
            assert await waiters[1] == 2
            assert not queued_calls_of(db)

    asyncio.run(main(new_place("served").url))
