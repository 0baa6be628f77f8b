"""Races between the tasks of a transaction are reported. Each has a form that is accepted."""

import asyncio
import contextlib

import pytest

import pytikv

pytestmark = [pytest.mark.parametrize("strict", [True, False]), pytest.mark.python_version]


def stored_by(function, strict):
    """Run a function in a transaction, and return the pairs that it has committed."""

    async def main():
        async with pytikv.connect_async("embedded://:memory:", strict=strict) as db:
            await db.run(function)
            return await (await db.snapshot()).batch_get([b"a", b"b"])

    return asyncio.run(main())


def stale_write(strict):
    if strict:
        return pytest.raises(pytikv.InvalidArgument, match="changed key")
    return pytest.warns(UserWarning, match="changed a key")


def start_worker(txn, key):
    """Start a task that writes a key when it is told to. Return a function that tells it, and waits for its end."""

    async def work():
        await may_write.wait()
        await txn.put(key, b"worker")

    async def finish():
        may_write.set()
        await task

    may_write = asyncio.Event()
    task = asyncio.create_task(work())
    return finish


def test_two_tasks_that_insert_one_key_need_a_lock(strict):
    async def race(txn):
        both_have_read = asyncio.Barrier(2)

        async def ensure():
            assert await txn.get(b"a") is None
            await both_have_read.wait()
            await txn.put(b"a", b"1")

        await asyncio.gather(ensure(), ensure())

    async def with_lock(txn):
        lock = asyncio.Lock()

        async def ensure():
            async with lock:
                if await txn.get(b"a") is None:
                    await txn.put(b"a", b"1")

        await asyncio.gather(ensure(), ensure())

    with stale_write(strict):
        stored_by(race, strict)
    assert stored_by(with_lock, strict) == {b"a": b"1"}


def test_a_key_that_a_worker_has_changed_must_be_read_again(strict):
    def write_after_worker(*, reads_again):
        async def write(txn):
            finish = start_worker(txn, b"a")
            assert await txn.get(b"a") is None
            await finish()
            if reads_again:
                assert await txn.get(b"a") == b"worker"
            await txn.put(b"a", b"done")

        return write

    with stale_write(strict):
        stored_by(write_after_worker(reads_again=False), strict)
    assert stored_by(write_after_worker(reads_again=True), strict) == {b"a": b"done"}


def test_a_savepoint_may_only_undo_the_writes_of_tasks_that_it_has_started(strict):
    def undo_worker(*, starts_inside):
        async def write(txn):
            finish = None if starts_inside else start_worker(txn, b"a")
            with contextlib.suppress(ZeroDivisionError), txn.savepoint():
                finish = finish or start_worker(txn, b"a")
                await finish()
                raise ZeroDivisionError
            await txn.put(b"b", b"1")

        return write

    with pytest.raises(pytikv.InvalidArgument, match="undid writes of another task"):
        stored_by(undo_worker(starts_inside=False), strict)
    assert stored_by(undo_worker(starts_inside=True), strict) == {b"b": b"1"}


def test_a_task_that_outlives_a_failed_savepoint_must_start_before_it(strict):
    def keep_worker(*, starts_inside):
        async def write(txn):
            finish = None if starts_inside else start_worker(txn, b"a")
            with contextlib.suppress(ZeroDivisionError), txn.savepoint():
                finish = finish or start_worker(txn, b"a")
                await txn.put(b"b", b"1")
                raise ZeroDivisionError
            await finish()

        return write

    with pytest.raises(pytikv.InvalidArgument, match="savepoint that has failed"):
        stored_by(keep_worker(starts_inside=True), strict)
    assert stored_by(keep_worker(starts_inside=False), strict) == {b"a": b"worker"}
