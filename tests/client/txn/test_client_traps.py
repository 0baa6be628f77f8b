# ruff: noqa: PT012 (a failure may come from any step of a transaction)
"""Mistakes with transactions and raw data. The client gives the right result or a clear error."""

import asyncio
import concurrent.futures
import pickle

import pytest

import pytikv
from pytikv import IncompleteWrite, InvalidArgument, Outcome, ReadConflict
from pytikv.model.patterns import Lease
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.rivals import as_rival

pytestmark = pytest.mark.python_version


@pytest.fixture(autouse=True, params=["true", "false"], ids=["strict", "not strict"])
def strict(request, monkeypatch):
    """None of these checks depends on the option `strict`."""
    monkeypatch.setenv("PYTIKV_STRICT", request.param)


def run_async(place, work):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db:
            return await work(db)

    return asyncio.run(main())


def test_get_and_put_in_a_pessimistic_transaction_lose_no_increment(db):
    calls = []

    def increment(txn):
        value = int(txn.get(b"n") or 0)
        calls.append(value)
        if len(calls) == 1:
            with as_rival():
                db.run(increment, pessimistic=True)
        txn.put(b"n", b"%d" % (value + 1))

    db.run(increment, pessimistic=True)
    assert db.snapshot().get(b"n") == b"2"


def test_a_write_of_a_failed_savepoint_of_another_task_is_not_committed(new_place):
    async def work(db):
        entered, rolled_back = asyncio.Event(), asyncio.Event()

        async def fail(txn):
            with pytest.raises(KeyError), txn.savepoint():
                entered.set()
                await rolled_back.wait()
                await txn.put(b"k", b"v")
                raise KeyError

        async with db.begin() as txn, txn.savepoint() as outer:
            task = asyncio.create_task(fail(txn))
            await entered.wait()
            with pytest.raises(InvalidArgument, match="let the inner block end first"):
                outer.rollback()
            rolled_back.set()
            await task
        return await db.snapshot().get(b"k")

    assert run_async(new_place(), work) is None


def test_a_scan_that_is_older_than_a_lock_does_not_commit(db):
    txn = db.begin(pessimistic=True)
    db.run(lambda other: other.put(b"seat/1", b""))
    with pytest.raises(ReadConflict), txn:
        txn.get_for_update(b"room")
        txn.put(b"room", b"%d" % len(list(txn.scan(b"seat/", b"seat0"))))


def test_write_skew_does_not_commit_unless_the_call_asks_for_it(db):
    def skew(**options):
        first, second = db.begin(**options), db.begin(**options)
        first.put(b"a", first.get(b"b") or b"1")
        second.put(b"b", second.get(b"a") or b"2")
        first.commit()
        second.commit()

    with pytest.raises(ReadConflict):
        skew()
    skew(isolation="SI")


def test_puts_are_ordered_with_swaps(new_place):
    sent = []

    async def note(rpc, proceed):
        if rpc.name == "RawPut":
            sent.append(kvrpcpb.RawPutRequest.FromString(rpc.request).for_cas)
        return await proceed(rpc)

    with new_place("served v2").connect_raw(interceptors=note) as kv:
        kv.put(b"k", b"v")
    assert sent == [True]


def test_a_lost_put_is_not_repeated_over_a_newer_value(new_place):
    place = new_place("served v2")

    async def lose(rpc, proceed):
        await proceed(rpc)
        other.put(b"k", b"newer")
        raise pytikv.ConnectionFailed("the response was lost", outcome=Outcome.UNDETERMINED)

    with place.connect_raw() as other, place.connect_raw(interceptors=lose) as kv:
        with pytest.raises(pytikv.ConnectionFailed) as caught:
            kv.put(b"k", b"older")
        assert (caught.value.outcome, other.get(b"k")) == (Outcome.UNDETERMINED, b"newer")


def test_a_swap_drops_no_expiry_unasked(new_place):
    with new_place().connect_raw() as kv:
        kv.put(b"k", b"1", ttl=1000)
        with pytest.raises(InvalidArgument, match=r"Nothing was written: pass ttl=pytikv.KEEP"):
            kv.compare_and_swap(b"k", b"1", b"2")
        assert kv.compare_and_swap(b"k", b"1", b"2", ttl=pytikv.KEEP).swapped
        assert kv.get_ttl(b"k")
        assert kv.compare_and_swap(b"k", b"2", b"3", ttl=pytikv.NO_EXPIRY).swapped
        assert kv.compare_and_swap(b"k", b"3", b"4").swapped


def test_a_raw_batch_raises_its_failures(new_place):
    async def refuse(rpc, proceed):
        raise InvalidArgument("refused")

    with new_place("served v2").connect_raw(interceptors=refuse) as kv:
        with pytest.raises(IncompleteWrite, match="written: 0, failed: 1") as caught, kv.batch() as writer:
            writer.put(b"k", b"v")
        assert list(pickle.loads(pickle.dumps(caught.value)).result.errors) == [b"k"]

        with pytest.raises(KeyError), kv.batch(max_items=1) as writer:
            writer.put(b"k", b"v")
            raise KeyError

        without_block = kv.batch()
        without_block.put(b"k", b"v")
        with pytest.raises(IncompleteWrite):
            without_block.flush()


def test_a_shared_lease_and_an_early_timestamp_raise(db, new_place):
    lease = Lease("shared", ttl_s=600)
    assert lease.acquire(db)
    token = lease.token
    with concurrent.futures.ThreadPoolExecutor(1) as pool, pytest.raises(InvalidArgument, match="its own Lease"):
        pool.submit(lease.acquire, db).result()
    lease.renew(db)
    assert lease.token == token

    async def early(db):
        return db.snapshot().ts

    with pytest.raises(InvalidArgument, match=r"await db.snapshot\(\)"):
        run_async(new_place(), early)
