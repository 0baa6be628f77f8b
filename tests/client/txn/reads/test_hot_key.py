"""Reads of the latest value of a key that is always locked by some transaction."""

from typing import Any

import pytest

from pytikv.types import MAX_TIMESTAMP

HELD_S = 0.005


@pytest.mark.parametrize("read", ["get", "batch_get", "get_with_commit_ts"])
def test_only_the_first_lock_is_waited_for(world: Any, store: Any, read: str) -> None:
    """Transactions that lock the key later will commit after the start of the read, so the read may ignore them."""

    async def body() -> None:
        commit_ts = store.commit(k=b"1")
        holders = set()

        def fault(name: str, request: Any, place: Any) -> None:
            holder = int(store.rt.now() / HELD_S)
            if holder not in holders:
                holders.add(holder)
                store.lock(b"k", store.now_ts(), primary=b"k", use_async_commit=True)

        store.fault = fault
        latest = store.snapshot(MAX_TIMESTAMP)
        value = await (latest.batch_get([b"k"]) if read == "batch_get" else getattr(latest, read)(b"k"))
        assert value == {"get": b"1", "batch_get": {b"k": b"1"}, "get_with_commit_ts": (b"1", commit_ts)}[read]
        assert 2 <= len(holders) <= 3

    world.run(body())
