"""Requests after the commit point or after a failed commit. They run in the background, within their own time.

Each step is idempotent and may be left undone, because readers resolve remaining locks by the primary key.

* `roll_back_keys`: after a commit that failed for certain. Never use it after a commit that may have succeeded: another
  client may have found all locks of an async commit and be committing them.
* `record_rollbacks`: writes the records that a rollback has left out, which change feeds need.
* `release_locks`: pessimistic locks up to a for_update_ts; the transaction may continue.
* `end_transaction`: after a commit with an unknown outcome. Makes the outcome final, as other clients would when the
  locks have expired, and returns the outcome. A request that arrives later has no effect.
* `resolve_keys`, `resolve_range`: all locks of a transaction that is known to be committed or rolled back.

Sources: client-go txnkv/transaction/cleanup.go, commit.go, pessimistic.go; also of the time limits.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from pytikv.client.connections.rpcs import (
    KV_BATCH_ROLLBACK,
    KV_CHECK_SECONDARY_LOCKS,
    KV_PESSIMISTIC_ROLLBACK,
    KV_RESOLVE_LOCK,
)
from pytikv.client.requests.by_region import Piece, run_bounded, run_by_region
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch, send_checked, send_to_key
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.tracebacks import to_raise
from pytikv.types import MAX_TIMESTAMP

_RESOLVE_S: Final = 41.0
_CLEANUP_S: Final = 20.0
_RESOLVE_CONCURRENCY: Final = 8


async def roll_back_keys(backend: TxnBackend, keys: Sequence[bytes], start_ts: int, context: RequestContext) -> None:
    """Remove locks, and leave records that reject late prewrites. Raises the first failure."""

    async def send(region: Any, some: Sequence[bytes], call: Call) -> None:
        request = kvrpcpb.BatchRollbackRequest(start_version=start_ts, keys=some)
        await send_checked(backend, KV_BATCH_ROLLBACK, region, request, call, context)

    await for_each_batch(backend, keys, backend.call(backend.rt.now() + _CLEANUP_S), send)


async def record_rollbacks(backend: TxnBackend, locks: Sequence[tuple[int, bytes]]) -> None:
    """Give each removed lock (start_ts, wire key) a record. A lock or a commit stays. Raises the first failure.

    A rollback has no record if another transaction committed the key at this start_ts. TiKV's change feed then counts
    the lock for ever (`watch.stalls`). CheckSecondaryLocks writes a protected rollback, but only for one key at a time.
    """

    async def send(start_ts: int, key: bytes) -> None:
        request = kvrpcpb.CheckSecondaryLocksRequest(keys=[key], start_version=start_ts)
        await send_to_key(backend, KV_CHECK_SECONDARY_LOCKS, key, request, backend.call())

    if locks:
        await run_bounded(backend.rt, [partial(send, *lock) for lock in locks], _RESOLVE_CONCURRENCY)


async def release_locks(
    backend: TxnBackend,
    keys: Sequence[bytes],
    start_ts: int,
    context: RequestContext,
    call: Call | None = None,
    *,
    for_update_ts: int = MAX_TIMESTAMP,
) -> None:
    """Remove pessimistic locks taken at or below `for_update_ts`. Raises the first failure."""

    async def send(region: Any, some: Sequence[bytes], own: Call) -> None:
        request = kvrpcpb.PessimisticRollbackRequest(start_version=start_ts, for_update_ts=for_update_ts, keys=some)
        await send_checked(backend, KV_PESSIMISTIC_ROLLBACK, region, request, own, context)

    await for_each_batch(backend, keys, call or backend.call(backend.rt.now() + _CLEANUP_S), send)


async def end_transaction(backend: TxnBackend, primary: bytes, start_ts: int, call: Call | None = None) -> int:
    """End a transaction now, regardless of its TTL. Return its commit timestamp, or 0 if it was rolled back."""
    resolver = LockResolver.of(backend)
    call = call or backend.call(backend.rt.now() + _CLEANUP_S)
    lock = kvrpcpb.LockInfo(key=primary, primary_lock=primary, lock_version=start_ts)
    while (status := resolver.statuses.get(start_ts)) is None:
        region = await backend.find(primary, call)
        with contextlib.suppress(RegionStale):
            await resolver.resolve_for_gc([lock], region, call)
    return status.commit_ts


async def resolve_keys(
    backend: TxnBackend, keys: Sequence[bytes], start_ts: int, commit_ts: int, context: RequestContext
) -> None:
    """Commit (`commit_ts` 0: roll back) a transaction's locks on wire keys. Raises the first failure."""

    async def send(region: Any, some: Sequence[bytes], call: Call) -> None:
        request = kvrpcpb.ResolveLockRequest(start_version=start_ts, commit_version=commit_ts, keys=some)
        await send_checked(backend, KV_RESOLVE_LOCK, region, request, call, context)

    await for_each_batch(backend, keys, backend.call(backend.rt.now() + _CLEANUP_S), send)


async def resolve_range(
    backend: TxnBackend, start_key: bytes, end_key: bytes, start_ts: int, commit_ts: int, context: RequestContext
) -> None:
    """Commit (`commit_ts` 0: roll back) a transaction's locks in a range of wire keys. Raises the first failure.

    Each request has its own time limit, because the range may have any number of regions.
    """

    def new_call() -> Call:
        return backend.call(backend.rt.now() + _RESOLVE_S)

    async def divide(piece: Piece, _: Call) -> list[tuple[Any, Piece]]:
        return [(part.region, part) for part in await backend.pieces(piece.start_key, piece.end_key, new_call())]

    async def send(region: Any, _: Piece, __: Call) -> None:
        request = kvrpcpb.ResolveLockRequest(start_version=start_ts, commit_version=commit_ts)
        await send_checked(backend, KV_RESOLVE_LOCK, region, request, new_call(), context)

    whole = Piece(None, start_key, end_key)
    for _, error in await run_by_region(
        backend.rt, whole, new_call(), divide, send, limit=_RESOLVE_CONCURRENCY, stops=False
    ):
        raise to_raise(error)
