"""A pessimistic lock is lost while the transaction continues. The commit must notice that its reads are invalid."""

from typing import Any

import pytest

from pytikv.client.txn.backend.background import Background
from pytikv.errors import KeyExists, Outcome, TransactionAborted
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.txn_world import Node, Store, error_of


async def put(node: Node, key: bytes, value: bytes) -> None:
    async with node.begin() as txn:
        await txn.put(key, value)


def lose_lock(store: Store, txn: Any, key: bytes) -> None:
    """Remove a pessimistic lock, as if the leader had changed before the lock was replicated."""
    request = kvrpcpb.PessimisticRollbackRequest(
        start_version=txn.start_ts, for_update_ts=(1 << 64) - 1, keys=[store.codec.encode_key(key)]
    )
    store.storage.execute("KVPessimisticRollback", request)
    assert store.locks() == 0


@pytest.mark.parametrize("protocol", [{}, {"one_pc": False}, {"one_pc": False, "async_commit": False}], ids=str)
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_lost_fair_lock_is_acquired_again_by_a_late_request(store: Store, protocol: Any, end: str) -> None:
    """Force-lock mode grants the lock in spite of the other write. The response would say so, but it is lost."""
    node, other = store.node(), store.node()

    async def run() -> None:
        await put(node, b"n", b"10")
        txn = await node.begin(pessimistic=True, fair_locking=True, **protocol)
        count = int(await txn.get_for_update(b"n") or b"")
        lose_lock(store, txn, b"n")
        await other.do(put(other, b"n", b"20"))
        late = store.storage.execute("KvPessimisticLock", node.requests("KvPessimisticLock")[0])
        assert late.response.results[0].locked_with_conflict_ts
        await txn.put(b"n", b"%d" % (count + 1))
        if end == "commit":
            assert isinstance(await error_of(txn.commit()), TransactionAborted)
        else:
            await txn.rollback()
        assert txn.outcome is Outcome.NOT_APPLIED
        await Background.of(node).drain(node.rt.now() + 1)
        # The lock is gone, although the transaction does not know this newer lock.
        assert store.locks() == 0
        assert await other.read(b"n") == [b"20"]

    store.run(run(), node)


SECOND_CALLS: dict[str, Any] = {
    "lock_keys": lambda txn: txn.lock_keys([b"n"]),
    "get_for_update": lambda txn: txn.get_for_update(b"n"),
    "exists_for_update": lambda txn: txn.exists_for_update(b"n"),
    "insert": lambda txn: txn.insert(b"n", b"1"),
    "delete": lambda txn: txn.delete(b"n"),
}


@pytest.mark.parametrize("second", SECOND_CALLS)
@pytest.mark.parametrize("first", ["lock_keys", "get_for_update", "exists_for_update"])
@pytest.mark.parametrize("fair", [False, True], ids=["plain", "fair"])
def test_a_second_call_on_a_held_key_does_not_hide_the_loss(store: Store, first: str, second: str, fair: bool) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True, fair_locking=fair)
        await SECOND_CALLS[first](txn)
        lose_lock(store, txn, b"n")
        await other.do(put(other, b"n", b"other"))
        await SECOND_CALLS[second](txn)
        await txn.put(b"n", b"2")
        assert isinstance(await error_of(txn.commit()), TransactionAborted)
        assert txn.outcome is Outcome.NOT_APPLIED
        assert await other.read(b"n") == [b"other"]

    store.run(run(), node)


def test_known_facts_about_a_held_key_need_no_request(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        await put(node, b"there", b"1")
        txn = await node.begin(pessimistic=True)
        await txn.lock_keys([b"there", b"none"])
        node.steps.clear()
        assert await txn.exists_for_update(b"there")
        assert not await txn.exists_for_update(b"none")
        # There is one read for each key, and no lock request.
        assert node.names() == ["KvGet"] * 2
        node.steps.clear()
        assert await txn.exists_for_update(b"there")
        assert not await txn.exists_for_update(b"none")
        assert await txn.get_for_update(b"none") is None
        assert isinstance(await error_of(txn.insert(b"there", b"2")), KeyExists)
        await txn.insert(b"none", b"2")
        assert node.names() == []
        await txn.commit()
        assert await node.read(b"there", b"none") == [b"1", b"2"]

    store.run(run(), node)


def test_an_insert_of_a_held_key_that_exists(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        await put(node, b"a", b"1")
        txn = await node.begin(pessimistic=True)
        await txn.lock_keys([b"a"])
        error = await error_of(txn.insert(b"a", b"2"))
        assert isinstance(error, KeyExists)
        assert error.key == b"a"
        # The key stays locked.
        assert store.locks() == 1
        await txn.put(b"a", b"3")
        await txn.commit()
        assert await node.read(b"a") == [b"3"]

    store.run(run(), node)


@pytest.mark.parametrize("writes_first", [False, True])
def test_locking_again_does_not_hide_the_loss(store: Store, writes_first: bool) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        async with node.begin() as setup:
            await setup.put(b"a", b"1")
        txn = await node.begin(pessimistic=True, lock_ttl_ms=1)
        assert await txn.get_for_update(b"a") == b"1"
        if writes_first:
            await txn.put(b"a", b"2")
        await node.rt.sleep(1.0)

        async def steal() -> None:
            async with other.begin() as thief:
                await thief.put(b"a", b"stolen")

        await other.do(steal())
        assert await txn.get_for_update(b"a") == (b"2" if writes_first else b"1")
        await txn.put(b"a", b"3")
        error = await error_of(txn.commit())
        assert error.outcome is Outcome.NOT_APPLIED
        assert await other.read(b"a") == [b"stolen"]

    store.run(run(), node)


def test_a_held_lock_is_read_as_of_its_lock(store: Store) -> None:
    """If a key was locked without its value, the value is read, and the key is not locked again."""
    node = store.node()

    async def run() -> None:
        async with node.begin() as setup:
            await setup.put(b"a", b"1")
            await setup.put(b"b", b"2")
        txn = await node.begin(pessimistic=True)
        await txn.lock_keys([b"a"])
        assert await txn.batch_get_for_update([b"a", b"b", b"none"]) == {b"a": b"1", b"b": b"2"}
        assert await txn.batch_get_for_update([b"none", b"b", b"a"]) == {b"b": b"2", b"a": b"1"}
        await txn.rollback()
        locked = [mutation.key for request in node.requests("KvPessimisticLock") for mutation in request.mutations]
        assert len(locked) == len(set(locked)) == 3

    store.run(run(), node)
