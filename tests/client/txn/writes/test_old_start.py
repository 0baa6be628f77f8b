"""Transactions that begin at an earlier timestamp. Stores count the TTL of a lock from the transaction's id."""

from typing import Any

import pytest

from pytikv.errors import KeyLocked
from pytikv.types import Timestamp
from tests.support.txn_world import Fault, Store


def earlier(store: Store, age_s: int = 300) -> Timestamp:
    return Timestamp(store.now_ts() - Timestamp.compose(age_s * 1000))


@pytest.mark.parametrize("age_s", [300, 7200])
def test_others_respect_the_locks_of_a_transaction_with_an_old_start(store: Store, age_s: int) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True, start_ts=earlier(store, age_s))
        await txn.put(b"a", b"1")
        with pytest.raises(KeyLocked):
            await other.do(_lock(other, b"a"))
        await node.rt.sleep(60)
        with pytest.raises(KeyLocked):
            await other.do(_lock(other, b"a"))
        await txn.commit()
        assert await other.read(b"a") == [b"1"]

    store.run(run(), node)


async def _lock(node: Any, key: bytes) -> None:
    txn = await node.begin(pessimistic=True)
    try:
        await txn.lock_keys([key], wait=0)
    finally:
        await txn.rollback()


def test_no_reader_ends_the_commit_of_a_transaction_with_an_old_start(store: Store) -> None:
    """Another client reads the keys between the two phases. Only a pipelined transaction has an old id."""
    node, other = store.node(), store.node()
    # The request for the commit timestamp is lost, which costs 50 ms or more.
    node.faults.append(Fault("timestamp", "drop answer", 1))

    async def run() -> None:
        txn = await node.begin(start_ts=earlier(store), pipelined=True, async_commit=False, one_pc=False)
        await txn.put(b"a", b"1")
        other.rt.spawn(_read_soon(other), name="reader")
        await txn.commit()
        assert await other.read(b"a") == [b"1"]
        assert "KvCheckTxnStatus" in other.names()

    store.run(run(), node)


async def _read_soon(node: Any) -> None:
    await node.rt.sleep(0.01)
    assert await node.read(b"a") == [None]


def test_a_transaction_with_an_old_start_can_commit_in_one_phase(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(start_ts=earlier(store))
        await txn.put(b"a", b"1")
        await txn.commit()
        assert "KvCommit" not in node.names()

    store.run(run(), node)
