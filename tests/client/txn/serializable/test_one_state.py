"""However a serializable transaction ends, its result comes from one state. Locks may have shown it a later one."""

import asyncio
import contextlib

import pytest

import pytikv
from pytikv import KeyExists, KeyLocked, ReadConflict
from tests.client.txn.serializable.transactions import begin, put, write
from tests.support.rivals import as_rival
from tests.support.txn_world import Fault

OPTIONS = {"isolation": "serializable", "pessimistic": True}
OLD, NEW = {b"a": b"old", b"b": b"old"}, {b"a": b"new", b"b": b"new"}
READS = {
    "get, then lock": lambda txn: (txn.get(b"a"), txn.get_for_update(b"b")),
    "lock, then get": lambda txn: (txn.get_for_update(b"b"), txn.get(b"a")),
    "scan, then lock": lambda txn: (dict(txn.scan(b"a", b"b"))[b"a"], txn.get_for_update(b"b")),
    "the same key": lambda txn: (txn.get(b"a"), txn.get_for_update(b"a")),
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("rolls_back", [False, True])
def test_a_body_that_gives_up_on_a_mixed_state_is_run_again(db, rolls_back, read):
    write(db, OLD)
    seen = []

    def work(txn):
        if not seen:
            with as_rival():
                write(db, NEW)
        seen.append(set(READS[read](txn)))
        if len(seen[-1]) > 1:
            if not rolls_back:
                raise ValueError("the keys differ")
            txn.rollback()

    db.run(work, **OPTIONS)
    assert seen == [{b"old", b"new"}, {b"new"}]


def test_an_insert_of_a_number_that_another_has_taken_is_run_again():
    async def main():
        async with pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            rivals = [lambda: db.run(take)]

            async def take(txn):
                number = int(await txn.get(b"next") or 1)
                if rivals:
                    with as_rival():
                        await rivals.pop()()
                await txn.insert(b"invoice %d" % number, b"")
                await txn.put(b"next", b"%d" % (number + 1))

            await db.run(take, **OPTIONS)
            assert await db.snapshot().get(b"next") == b"3"

    asyncio.run(main())


@pytest.mark.parametrize(("later", "expected"), [(NEW, ReadConflict), ({b"b": b"new"}, ValueError)])
def test_the_error_of_a_block_stays_unless_the_state_was_mixed(db, later, expected):
    write(db, OLD)
    error, txn = ValueError("refused"), begin(db, pessimistic=True)
    write(db, later)
    READS["get, then lock"](txn)
    with pytest.raises(expected) as caught, txn:
        raise error
    assert error in (caught.value, caught.value.__cause__)
    with begin(db, pessimistic=True) as other:
        other.lock_keys([b"b"], wait=0)


@pytest.mark.parametrize("read", [lambda txn: txn.get(b"k"), lambda txn: list(txn.scan(b"k", b"l"))])
@pytest.mark.parametrize("is_caught", [False, True])
def test_an_insert_of_a_key_that_was_read_as_missing_can_be_retried(db, read, is_caught):
    txn = begin(db, pessimistic=True)
    assert not read(txn)
    write(db, {b"k": b"new"})
    with pytest.raises(ReadConflict), txn, contextlib.suppress(*[KeyExists] * is_caught):
        txn.insert(b"k", b"own")


def test_a_rollback_before_a_retry_raises_nothing(db):
    write(db, OLD)
    txn = begin(db, pessimistic=True)
    write(db, NEW)
    READS["get, then lock"](txn)
    with begin(db, pessimistic=True) as other:
        other.lock_keys([b"c"])
        try:
            txn.lock_keys([b"c"], wait=0)
        except KeyLocked:
            txn.rollback()
    assert not txn.is_open


def test_a_rollback_checks_nothing_if_no_lock_has_met_a_later_version(store, node):
    async def run():
        txn = await node.begin(**OPTIONS)
        await txn.get(b"a")
        await put(node, {b"a": b"new"})
        await txn.get_for_update(b"b")
        node.steps.clear()
        await txn.rollback()
        assert "KvGet" not in node.names()

    store.run(run(), node)


def test_the_error_of_a_block_says_that_its_reads_could_not_be_checked(store, node):
    async def run():
        txn = await node.begin(**OPTIONS)
        await txn.get(b"a")
        await put(node, NEW)
        await txn.get_for_update(b"b")
        node.faults.append(Fault("KvGet", "drop request"))
        with pytest.raises(ValueError, match="could not be checked"):
            async with txn:
                raise ValueError("refused")

    store.run(run(), node)
    assert store.locks() == 0
