"""Pessimistic locks of dead clients are removed, although a region-wide ResolveLock ignores them."""

from collections.abc import Callable
from typing import Any

import pytest

import pytikv
from pytikv.client.connections.rpcs import KV_PESSIMISTIC_LOCK
from pytikv.client.regions.features import Feature
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

pytestmark = pytest.mark.needs(Feature.LISTED_PESSIMISTIC_LOCKS)


def lock(db: pytikv.TransactionClient, start_ts: int, key: bytes, primary: bytes) -> None:
    """Lock a key, like a client that crashes afterwards."""
    backend = db._core._backend
    wire, call = backend.codec.encode_key(key), backend.call()
    request = kvrpcpb.PessimisticLockRequest(
        mutations=[kvrpcpb.Mutation(op=kvrpcpb.PessimisticLock, key=wire)],
        primary_lock=backend.codec.encode_key(primary),
        start_version=start_ts,
        for_update_ts=db.current_timestamp(),
        lock_ttl=60_000,
    )
    response = db._rt.run(send_to_key(backend, KV_PESSIMISTIC_LOCK, wire, request, call))
    assert not response.errors


@pytest.mark.parametrize("clear", [lambda db: db.gc(0), lambda db: db.resolve_locks()], ids=["gc", "resolve_locks"])
def test_all_left_locks_are_removed(
    db: pytikv.TransactionClient, leave_locks: Callable[..., int], clear: Callable[..., Any]
) -> None:
    dead = db.current_timestamp()
    for key in (b"a", b"b", b"c"):
        lock(db, dead, key, b"a")
    # This client had prewritten some keys.
    half = leave_locks(db, [b"d", b"e"])
    lock(db, half, b"f", b"d")
    # This client never locked its primary.
    lost = db.current_timestamp()
    lock(db, lost, b"g", b"z")
    assert len(db.list_locks()) == 7
    clear(db)
    assert db.list_locks() == []


def test_a_request_that_came_late(db: pytikv.TransactionClient) -> None:
    """A late request locked the primary again after the commit. This client knows of the commit."""
    txn = db.begin()
    txn.put(b"a", b"1")
    txn.put(b"b", b"1")
    txn.commit()
    db.resolve_locks()
    lock(db, txn.start_ts, b"c", b"a")
    db.resolve_locks()
    lock(db, txn.start_ts, b"a", b"a")
    assert len(db.list_locks()) == 1
    db.resolve_locks()
    assert db.list_locks() == []
    assert db.snapshot().get(b"a") == b"1"


def test_the_details_of_a_lock_that_ends_during_mvcc_are_zero(db, leave_locks, monkeypatch) -> None:
    async def none_left(*arguments):
        return []

    start_ts = leave_locks(db, [b"a"])
    monkeypatch.setattr("pytikv.client.txn.admin.mvcc.list_locks", none_left)
    found = db.mvcc(b"a").lock
    assert found.start_ts == start_ts
    assert (found.ttl_ms, found.for_update_ts, found.min_commit_ts, found.txn_size) == (0, 0, 0, 0)
