"""States, arguments, limits, reads of own writes, and savepoints of a transaction."""

import concurrent.futures
import gc
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.state.lifecycle import OPEN, Lifecycle
from pytikv.errors import (
    InvalidArgument,
    KeyExists,
    Outcome,
    TransactionTooLarge,
    WriteConflict,
    WrongType,
)
from tests.support.txn_world import Node, Store, error_of, simulated

OPERATIONS = {
    "get": lambda txn: txn.get(b"a"),
    "batch_get": lambda txn: txn.batch_get([b"a"]),
    "scan": lambda txn: anext(txn.scan()),
    "put": lambda txn: txn.put(b"a", b"1"),
    "insert": lambda txn: txn.insert(b"a", b"1"),
    "delete": lambda txn: txn.delete(b"a"),
    "lock_keys": lambda txn: txn.lock_keys([b"a"]),
    "get_for_update": lambda txn: txn.get_for_update(b"a"),
    "exists_for_update": lambda txn: txn.exists_for_update(b"a"),
    "commit": lambda txn: txn.commit(),
}


async def items(scan: Any) -> list[Any]:
    return [pair async for pair in scan]


async def ended(node: Node, how: str) -> Any:
    txn = await node.begin()
    if how == "failed":
        await txn.put(b"f", b"1")
        async with node.begin() as other:
            await other.put(b"f", b"2")
        assert isinstance(await error_of(txn.commit()), WriteConflict)
    elif how != "new":
        await getattr(txn, how)()
    return txn


# --- life -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize(
    ("how", "text"),
    [
        ("commit", "has been committed"),
        ("rollback", "has been rolled back"),
        ("failed", "ended with a failed commit"),
        ("new", "has not begun"),
    ],
)
def test_operations_need_an_open_transaction(store: Store, operation: str, how: str, text: str) -> None:
    node = store.node()

    async def run() -> None:
        txn = node.begin() if how == "new" else await ended(node, how)
        sent = len(node.steps)
        with pytest.raises(InvalidArgument, match=text):
            await OPERATIONS[operation](txn)
        with pytest.raises(InvalidArgument, match=text):
            txn.savepoint()
        assert len(node.steps) == sent
        # A rollback is allowed in any state.
        await txn.rollback()
        await txn.rollback()

    store.run(run(), node)


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("options", [{}, {"pessimistic": True}], ids=str)
def test_a_second_task_waits_for_the_first(store: Store, operation: str, options: dict[str, Any]) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(**options)
        await txn.put(b"z", b"1")
        task = node.rt.spawn(txn.get(b"other"), name="first")
        await node.rt.sleep(0.0002)
        assert not task.done()
        await OPERATIONS[operation](txn)
        assert task.done()
        await txn.rollback()

    store.run(run(), node)


def test_the_block_commits_or_rolls_back(store: Store) -> None:
    node = store.node()

    async def fail() -> None:
        async with node.begin() as txn:
            await txn.put(b"a", b"2")
            raise ZeroDivisionError

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"a", b"1")
            assert txn.is_open
            assert txn.outcome is Outcome.NOT_APPLIED
        assert not txn.is_open
        with pytest.raises(ZeroDivisionError):
            await fail()
        assert await node.read(b"a") == [b"1"]
        async with node.begin() as early:
            await early.put(b"a", b"3")
            await early.commit()
        async with await node.begin() as awaited:
            await awaited.put(b"a", b"4")
            await awaited.rollback()
        assert await node.read(b"a") == [b"3"]
        with pytest.raises(InvalidArgument, match="already begun"):
            await early

    store.run(run(), node)


def test_a_forgotten_transaction_warns(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        held = [await node.begin(pessimistic=True)]
        await held[0].put(b"a", b"1")
        with pytest.warns(ResourceWarning, match="neither committed nor rolled back"):
            held.clear()
        reader = await node.begin()
        await reader.get(b"b")
        # There is no warning, because the transaction wrote nothing.
        del reader
        gc.collect()
        new = node.begin()
        del new

    store.run(run(), node)


# --- arguments and limits ---------------------------------------------------------------------------------------------


def test_arguments_of_the_wrong_type_are_refused(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn: Any = await node.begin()
        calls = [
            lambda: txn.get("a"),
            lambda: txn.put(b"a", "text"),
            lambda: txn.put(bytearray(b"a"), b"1"),
            lambda: txn.insert(b"a", None),
            lambda: txn.delete(1),
            lambda: txn.batch_get(b"a"),
            lambda: txn.lock_keys([1]),
            lambda: txn.lock_keys([b"a"], wait="1"),
            lambda: items(txn.scan(limit="1")),
            lambda: items(txn.scan_prefix("a")),
        ]
        for call in calls:
            with pytest.raises(WrongType):
                await call()
        for call in (lambda: txn.lock_keys([b"a"], wait=-1), lambda: items(txn.scan(limit=-1))):
            with pytest.raises(InvalidArgument):
                await call()
        await txn.commit()
        assert node.names() == ["timestamp"]

    store.run(run(), node)


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}], ids=str)
def test_what_is_too_large_is_refused_and_the_rest_committed(store: Store, options: dict[str, Any]) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin(max_entry_bytes=100, max_txn_bytes=150, **options) as txn:
            await txn.put(b"a", b"1" * 90)
            with pytest.raises(TransactionTooLarge, match="max_entry_bytes"):
                await txn.put(b"b", b"1" * 100)
            with pytest.raises(TransactionTooLarge, match="max_txn_bytes"):
                await txn.put(b"c", b"1" * 90)
            with pytest.raises(InvalidArgument, match="65535"):
                await txn.put(b"k" * 65_536, b"")
            await txn.put(b"a", b"2" * 95)
        assert await node.read(b"a", b"b", b"c") == [b"2" * 95, None, None]
        assert store.locks() == 0

    store.run(run(), node)


def test_empty_values_and_empty_keys_are_preserved(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"", b"root")
            await txn.put(b"a", b"")
            assert await txn.get(b"a") == b""
        async with node.begin(pessimistic=True) as txn:
            assert await txn.get_for_update(b"a") == b""
            assert await txn.get(b"") == b"root"
            assert await items(txn.scan()) == [(b"", b"root"), (b"a", b"")]
            assert await items(txn.scan(reverse=True)) == [(b"a", b""), (b"", b"root")]
            with pytest.raises(KeyExists):
                await txn.insert(b"a", b"1")

    store.run(run(), node)


# --- reads of own writes ----------------------------------------------------------------------------------------------


def test_reads_see_own_writes_over_the_snapshot(store: Store) -> None:
    store.split(b"c")
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            for key in (b"a", b"b", b"c", b"d"):
                await txn.put(key, b"old")
        txn = await node.begin()
        async with node.begin() as other:
            await other.put(b"e", b"later")
        await txn.put(b"b", b"new")
        await txn.delete(b"c")
        await txn.insert(b"bb", b"own")
        await txn.lock_keys([b"d"])
        assert await txn.get(b"b") == b"new"
        assert await txn.get(b"c") is None
        assert await txn.get(b"d") == b"old"
        assert await txn.get(b"e") is None
        wanted = [(b"a", b"old"), (b"b", b"new"), (b"bb", b"own"), (b"d", b"old")]
        assert await items(txn.scan()) == wanted
        assert await items(txn.scan(reverse=True)) == wanted[::-1]
        assert await items(txn.scan(b"b", b"d")) == wanted[1:3]
        assert await items(txn.scan(limit=2, batch_size=1)) == wanted[:2]
        assert await items(txn.scan_prefix(b"b", keys_only=True)) == [(b"b", b""), (b"bb", b"")]
        assert list((await txn.batch_get([b"d", b"c", b"b", b"x"])).items()) == [(b"d", b"old"), (b"b", b"new")]
        await txn.rollback()

    store.run(run(), node)


def test_a_loop_that_writes_what_it_scans_ends(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            for number in range(10):
                await txn.put(b"k%d" % number, b"1")
        async with node.begin() as txn:
            await txn.put(b"k5x", b"own")
            async for key, value in txn.scan(batch_size=3):
                await txn.put(key + b"+", value)
                await txn.delete(key)
            await txn.put(b"z", b"")
        found = await items((await node.begin()).scan(keys_only=True))
        assert [key for key, _ in found] == sorted([b"k%d+" % n for n in range(10)] + [b"k5x+", b"z"])

    store.run(run(), node)


def test_read_committed_sees_what_was_committed_meanwhile(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(isolation="RC")
        assert await txn.get(b"a") is None
        async with node.begin() as other:
            await other.put(b"a", b"1")
        assert await txn.get(b"a") == b"1"
        assert await txn.batch_get([b"a"]) == {b"a": b"1"}
        assert await items(txn.scan()) == [(b"a", b"1")]
        await txn.put(b"a", b"2")
        assert await txn.get(b"a") == b"2"
        # The writes still conflict, as of start_ts.
        assert isinstance(await error_of(txn.commit()), WriteConflict)

    store.run(run(), node)


# --- savepoints -------------------------------------------------------------------------------------------------------


def test_savepoints_nest_and_undo(store: Store) -> None:
    node = store.node()

    async def inner(txn: Any) -> None:
        async with txn.savepoint():
            await txn.put(b"b", b"inner")
            await txn.delete(b"a")
            assert await items(txn.scan()) == [(b"b", b"inner")]
            raise ZeroDivisionError

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"a", b"1")
            async with txn.savepoint():
                await txn.put(b"b", b"2")
                with pytest.raises(ZeroDivisionError):
                    await inner(txn)
                assert await items(txn.scan()) == [(b"a", b"1"), (b"b", b"2")]
            with txn.savepoint() as block:
                await txn.put(b"c", b"3")
                block.rollback()
                assert await txn.get(b"c") is None
                await txn.put(b"d", b"4")
        assert await node.read(b"a", b"b", b"c", b"d") == [b"1", b"2", None, b"4"]

    store.run(run(), node)


def test_an_undone_insert_is_not_checked(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            await txn.put(b"a", b"1")
        async with node.begin() as txn:
            with txn.savepoint() as block:
                await txn.insert(b"a", b"2")
                block.rollback()
            await txn.put(b"a", b"3")
        assert await node.read(b"a") == [b"3"]

    store.run(run(), node)


def test_a_savepoint_serves_one_block(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async with node.begin() as txn:
            block = txn.savepoint()
            with block:
                await txn.put(b"a", b"1")
            with pytest.raises(InvalidArgument, match="one block"):
                block.__enter__()
            with pytest.raises(InvalidArgument, match="closed"):
                block.rollback()

    store.run(run(), node)


@simulated
async def test_locking_reads_see_own_writes(node):
    for pessimistic in (False, True):
        async with node.begin() as txn:
            await txn.batch_put({b"kept": b"1", b"deleted": b"1"})
        async with node.begin(pessimistic=pessimistic) as txn:
            await txn.put(b"put", b"")
            await txn.delete(b"deleted")
            keys = [b"put", b"kept", b"deleted", b"missing"]
            assert [await txn.exists_for_update(key) for key in keys] == [True, True, False, False]
            assert await txn.batch_get_for_update(keys) == {b"put": b"", b"kept": b"1"}
            assert await txn.batch_get_for_update([]) == {}


@simulated
async def test_every_kind_of_call_waits_for_its_turn(node):
    async def scan():
        return [key async for key, _ in txn.scan()]

    async def later(place, call):
        await node.rt.sleep(place / 1e6)
        return await call

    txn = await node.begin(pessimistic=True)
    calls = [
        (txn.put(b"a", b"1"), None),
        (txn.insert(b"b", b"2"), None),
        (txn.batch_put({b"c": b"3"}), None),
        (txn.delete(b"a"), None),
        (txn.lock_keys([b"d"]), None),
        (txn.get_for_update(b"b"), b"2"),
        (txn.exists_for_update(b"c"), True),
        (txn.batch_get([b"a", b"c"]), {b"c": b"3"}),
        (scan(), [b"b", b"c"]),
    ]
    results = await node.rt.gather(*(later(place, call) for place, (call, _) in enumerate(calls)))
    assert results == [result for _, result in calls]
    late = [error_of(txn.get(b"a")), error_of(txn.get(b"b"))]
    results = await node.rt.gather(*map(later, range(4), [txn.put(b"e", b"1"), txn.rollback(), *late]))
    assert all("has been rolled back" in str(error) for error in results[2:])
    assert node.store.locks() == 0


@simulated
async def test_a_call_that_cannot_wait_for_its_turn_leaves_the_transaction_usable(node):
    async def meanwhile():
        await node.rt.sleep(0.0001)
        for call in (txn.savepoint, lambda: txn.assert_exists(b"a")):
            with pytest.raises(pytikv.InvalidArgument, match="still running"):
                call()
        with pytikv.deadline(0.0001), pytest.raises(pytikv.DeadlineExceeded, match="earlier calls"):
            await txn.put(b"b", b"1")
        await txn.put(b"c", b"1")

    async with node.begin() as txn:
        await node.rt.gather(txn.get(b"a"), meanwhile())
    assert await node.read(b"b", b"c") == [None, b"1"]


@simulated
async def test_a_savepoint_that_is_not_open_undoes_nothing(node):
    async with node.begin() as txn:
        with txn.savepoint() as ended:
            pass
        with txn.savepoint():
            with pytest.raises(KeyError), txn.savepoint() as undone:  # noqa: PT012
                await txn.put(b"a", b"1")
                raise KeyError
            await txn.put(b"b", b"1")
            for savepoint in (txn.savepoint(), ended, undone):
                with pytest.raises(pytikv.InvalidArgument, match="closed"):
                    savepoint.rollback()
            assert await txn.batch_get([b"a", b"b"]) == {b"b": b"1"}


@simulated
async def test_a_pessimistic_batch_of_two_is_locked_together_and_refused_together(node):
    async with node.begin(pessimistic=True, max_entry_bytes=4) as txn:
        await txn.put(b"a", b"1")
        with pytest.raises(pytikv.TransactionTooLarge):
            await txn.batch_put({b"b": b"1", b"c": b"large"})
        for refused in (txn.put(b"d", b"large"), txn.lock_keys([b"large"])):
            assert isinstance(await error_of(refused), pytikv.TransactionTooLarge)
        assert await txn.get(b"b") is None
    assert [len(one.mutations) for one in node.requests("KvPessimisticLock")] == [1, 2]


@pytest.mark.parametrize(("limit", "deleted", "asked"), [(1, [], 1), (2, [b"a", b"b"], 4)])
@simulated
async def test_a_limited_scan_asks_for_one_more_pair_for_each_own_deletion(node, limit, deleted, asked):
    keys = [b"a", b"b", b"c", b"d", b"e"]
    async with node.begin() as txn:
        await txn.batch_put(dict.fromkeys(keys, b"1"))
    async with node.begin() as txn:
        await txn.put(b"z", b"1")
        await txn.batch_delete(deleted)
        assert [key async for key, _ in txn.scan(limit=limit)] == keys[len(deleted) : asked]
    assert node.requests("KvScan")[0].limit == asked


def test_a_turn_is_passed_on_by_waiters_that_give_up():
    life = Lifecycle(OPEN)
    cancelled, left, too_late, patient = turns = [concurrent.futures.Future() for _ in range(4)]
    life.enter()
    for turn in turns:
        life.join(turn)
    cancelled.cancel()
    life.give_up(left)
    life.leave()
    life.give_up(cancelled)
    assert (left.done(), too_late.done(), patient.done()) == (False, True, False)
    life.give_up(too_late)
    assert patient.done()
    with pytest.raises(pytikv.InvalidArgument, match="still running"):
        life.enter()


def test_a_transaction_has_no_start_ts_before_it_begins(node):
    with pytest.raises(pytikv.InvalidArgument, match="has not begun"):
        _ = node.begin().start_ts


@simulated
async def test_a_commit_that_is_interrupted_before_its_first_request_releases_its_locks_later(node):
    def interrupt():
        del node.call
        raise KeyboardInterrupt

    txn = await node.begin(pessimistic=True)
    await txn.put(b"a", b"1")
    node.call = interrupt
    with pytest.raises(KeyboardInterrupt):
        await txn.commit()
    assert node.store.locks() == 1
    await node.rt.sleep(1)
    assert node.store.locks() == 0
