"""What a stalled watch learns about the locks in its range."""

import pytest

from pytikv.client.connections.rpcs import KV_PREWRITE
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.txn.watching import _History
from pytikv.client.watch.stores import Holder
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.txn_world import simulated

pytestmark = pytest.mark.python_version


async def leave_lock(node, key, ttl_ms, op="Put"):
    """Prewrite a key, and return the start_ts."""
    wire, start_ts = node.codec.encode_key(key), node.store.now_ts()
    request = kvrpcpb.PrewriteRequest(primary_lock=wire, start_version=start_ts, lock_ttl=ttl_ms)
    request.mutations.add(op=op, key=wire)
    await send_to_key(node, KV_PREWRITE, wire, request, node.call())
    return start_ts


@simulated
async def test_the_oldest_running_writer_is_named_with_the_rest_of_its_ttl(node):
    await leave_lock(node, b"expired", 1)
    await leave_lock(node, b"only locked", 60_000, "Lock")
    oldest = await leave_lock(node, b"z", 60_000)
    younger = await leave_lock(node, b"a", 60_000)
    await node.rt.sleep(10)
    for ts in (younger, oldest):
        found = await _History(node).resolve_expired(b"", b"", ts)
        assert found == Holder(oldest, b"z", pytest.approx(50, abs=0.02))


@simulated
async def test_expired_locks_of_any_age_are_removed_in_all_regions_of_the_range(node):
    first, *_ = [await leave_lock(node, key, 1) for key in (b"b", b"c", b"a", b"d")]
    node.store.split(b"c", b"d")
    await node.rt.sleep(1)
    assert await _History(node).resolve_expired(*node.codec.encode_range(b"b", b"d"), first) == Holder(first, b"b", 0)
    assert node.store.locks() == 2


@simulated
async def test_a_range_is_clear_up_to_its_oldest_lock_or_the_present(node):
    ts = node.store.now_ts()
    assert await _History(node).resolve_expired(b"", b"", ts) > ts
    later = await leave_lock(node, b"a", 60_000)
    assert await _History(node).resolve_expired(b"", b"", ts) == later
    assert {(one.start_key, one.end_key) for one in node.requests("KvScanLock")} == {node.codec.encode_range(b"", b"")}
