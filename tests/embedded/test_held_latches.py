"""Calls that meet the latches of a long commit end at their own deadlines."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.embedded.read_validation import ReadValidation
from pytikv.rt import aio
from pytikv.server.storage import latches
from tests.support.waiting import until

TARGET = "embedded://:memory:held-latches"
KEYS = [b"k%04d" % number for number in range(600)]
HANG_S = 60


@pytest.fixture
def db():
    with pytikv.connect(TARGET) as client:
        client.run(lambda txn: txn.batch_put(dict.fromkeys(KEYS, b"old")))
        yield client


@pytest.fixture
def end_commit(db, monkeypatch):
    """Hold a commit of all keys in its validation, until the test calls the result or ends."""
    monkeypatch.setattr(latches, "_LONGEST_WAIT_S", 2 * HANG_S)
    inside, go, validate = threading.Event(), threading.Event(), ReadValidation.__call__

    def held(self, least_ts):
        inside.set()
        assert go.wait(HANG_S), "a call has waited for the whole commit"
        return validate(self, least_ts)

    monkeypatch.setattr(ReadValidation, "__call__", held)
    txn = db.begin(isolation="serializable")
    txn.get(b"other")
    txn.batch_put(dict.fromkeys(KEYS, b"new"))
    with ThreadPoolExecutor(1) as pool:
        commit = pool.submit(txn.commit)
        assert inside.wait(HANG_S)
        yield go.set
        go.set()
        commit.result()
    assert set(db.snapshot().batch_get(KEYS).values()) == {b"new"}
    assert db.check_consistency().locks == 0


def write(db, **options):
    with db.begin(**options) as txn:
        txn.put(KEYS[5], b"late")


CALLS = {
    "get": lambda db: db.snapshot().get(KEYS[5]),
    "scan": lambda db: list(db.snapshot().scan_prefix(b"k")),
    "direct commit": write,
    "timeout of the client": lambda db: db.with_options(timeout=0.02).snapshot().get(KEYS[5]),
}


@pytest.mark.parametrize("name", CALLS)
def test_a_blocking_call_ends_at_its_deadline(db, end_commit, name):
    with pytest.raises(pytikv.DeadlineExceeded) as caught, pytikv.deadline(HANG_S if "timeout" in name else 0.02):
        CALLS[name](db)
    assert caught.value.outcome is not pytikv.Outcome.UNDETERMINED


@pytest.mark.parametrize("has_free_thread", [True, False])
def test_an_asyncio_read_ends_at_its_deadline(db, end_commit, monkeypatch, has_free_thread):
    monkeypatch.setattr(aio, "_BLOCKING_THREADS", 2 if has_free_thread else 1)
    queues = db._core._backend._store.txn.runner.latches._queues

    async def write_after_commit(client):
        with pytest.raises(pytikv.WriteConflict):
            async with client.begin() as txn:
                await txn.put(KEYS[5], b"late")

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(TARGET, timeout=2 * HANG_S) as client:
            patient = asyncio.ensure_future(write_after_commit(client))
            await asyncio.to_thread(until, lambda: queues)
            with pytest.raises(pytikv.DeadlineExceeded), pytikv.deadline(0.02):
                await client.snapshot().get(KEYS[6])
            assert not patient.done()
            end_commit()
            await patient

    asyncio.run(main())
