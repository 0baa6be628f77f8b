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
import logging
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from google.protobuf.message import Message

from pytikv.client.connections.rpcs import (
    KV_BATCH_ROLLBACK,
    KV_CHECK_SECONDARY_LOCKS,
    KV_COMMIT,
    KV_PESSIMISTIC_ROLLBACK,
    KV_RESOLVE_LOCK,
    LAST_REFUSAL,
    Rpc,
)
from pytikv.client.requests.by_region import Piece, run_bounded, run_by_region
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.background import Background, Job
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch, send_checked, send_to_key
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.locks.decisions import TxnStatus
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.errors import ClientClosed
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.tracebacks import to_raise
from pytikv.types import MAX_TIMESTAMP

if TYPE_CHECKING:
    from pytikv.wire.batch_commands import Tell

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
    """Write a rollback record for each of `locks`, given as (start_ts, wire key). Raises the first failure.

    A lock that still exists, or that was committed, is left unchanged. An ordinary rollback leaves no record if another
    transaction committed the key at this start_ts. TiKV's change feed then tracks the lock for ever (`watch.feed`).
    CheckSecondaryLocks writes a protected rollback, but only for one key at a time.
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


# --- secondaries ------------------------------------------------------------------------------------------------------
# Commits the other keys of a transaction after its commit point.
#
# The commit does not wait for this. Its requests leave on the connections that the transaction has just used, and their
# responses are read by the next call or, if none comes soon, by the runtime. If a request cannot be sent that way, is
# refused, or gets no response, a `Background` job commits its keys. So does the end of the client, for requests without
# a response.
#
# Every step may be repeated or left undone, because readers resolve remaining locks by the primary key. If a store
# refuses, it has lost a committed lock. This is logged as an error, unless a response was lost before.

_TIME_S: Final = 41.0
"""Source: client-go txnkv/transaction/commit.go."""
_MOST_POSTED: Final = 16
"""The most requests that one commit sends without waiting. With more, a background job commits the keys."""

logger: Final = logging.getLogger("pytikv")


class Post(Protocol):
    """Sends a request without waiting for its response. A backend that can do this has an instance in `shared`."""

    async def __call__(
        self, backend: Any, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext, tell: Tell
    ) -> bool:
        """Send a request to a region once. `tell` gets the response or the error later, in any thread.

        Return False, without sending anything, if the request cannot be sent without a task that waits for it.
        """
        ...


SecondaryBatch = tuple[Any, Sequence[bytes]]
"""A region, and its keys for one request."""


class Committed(NamedTuple):
    """A transaction after its commit point."""

    start_ts: int
    commit_ts: int
    primary: bytes
    is_async_commit: bool
    context: RequestContext

    def request(self, keys: Sequence[bytes]) -> kvrpcpb.CommitRequest:
        """Return the request that commits some keys."""
        # Assignments are quicker than keyword arguments, and fields that keep their default cost nothing.
        request = kvrpcpb.CommitRequest()
        request.start_version = self.start_ts
        request.commit_version = self.commit_ts
        request.keys.extend(keys)
        request.primary_key = self.primary
        request.commit_role = kvrpcpb.Primary if self.primary in keys else kvrpcpb.Secondary
        if self.is_async_commit:
            request.use_async_commit = True
        return request


async def commit_secondaries(backend: TxnBackend, parts: Sequence[SecondaryBatch], txn: Committed, call: Call) -> None:
    """Commit keys without waiting for the responses. Raises ClientClosed."""
    background, post = Background.of(backend), backend.shared.get(Post)
    if txn.is_async_commit:
        # Until the keys are committed, the stores call this transaction alive, and a lock with `wait=0` would fail.
        LockResolver.of(backend).statuses.put(txn.start_ts, TxnStatus.final(txn.commit_ts))
    left: list[bytes] = []
    for region, keys in parts:
        if post is None or len(parts) > _MOST_POSTED:
            left += keys
            continue
        waiting = _Waiting(background, background.job(*_work(backend, keys, txn)))
        if not await post(backend, KV_COMMIT, region, txn.request(keys), call, txn.context, waiting.tell):
            waiting.forget()
            left += keys
    if left:
        await background.submit(*_work(backend, left, txn))


def _work(backend: TxnBackend, keys: Sequence[bytes], txn: Committed) -> tuple[Any, str]:
    return lambda: _commit(backend, keys, txn), "commit of secondaries"


class _Waiting:
    """A request that was sent without waiting for the response, and the job that repeats the request."""

    __slots__ = ("_background",)

    def __init__(self, background: Background, job: Job) -> None:
        self._background = background
        background.unanswered[self] = job

    def forget(self) -> Job | None:
        """Stop waiting for the response. Return the job, or None if an earlier call or `drain` has taken it."""
        return self._background.unanswered.pop(self, None)

    def tell(self, answer: bytes | BaseException) -> None:
        """Receive the response, and start the job if the keys were not committed."""
        job = self.forget()
        if job is None or (isinstance(answer, bytes) and (not answer or answer[0] > LAST_REFUSAL)):
            return
        try:
            self._background.start(job)
        except ClientClosed:
            logger.info("the client is closed: readers resolve the locks that remain")


def _commit(backend: TxnBackend, keys: Sequence[bytes], txn: Committed) -> Coroutine[Any, Any, None]:
    """Commit keys and wait for the responses. Raises the first failure at the end."""

    async def send(region: Any, some: Sequence[bytes], call: Call) -> None:
        response = await backend.send(KV_COMMIT, region, txn.request(some), call, txn.context)
        if response.HasField("error"):
            # After a retry, a lost request may have committed the keys, and GC may have removed the record.
            if not call.backoffer.causes:
                logger.error("transaction %d is committed, but a store refused some of its keys", txn.start_ts)
            raise key_error(response.error, backend.codec, txn.start_ts)

    return for_each_batch(backend, keys, backend.call(backend.rt.now() + _TIME_S), send)
