"""Commits the other keys of a transaction after its commit point.

The commit does not wait for this. Its requests leave on the connections that the transaction has just used, and their
responses are read by the next call or, if none comes soon, by the runtime. If a request cannot be sent that way, is
refused, or gets no response, a `Background` job commits its keys. So does the end of the client, for requests without a
response.

Every step may be repeated or left undone, because readers resolve remaining locks by the primary key. If a store
refuses, it has lost a committed lock. This is logged as an error, unless a response was lost before.
"""

from __future__ import annotations

import logging
from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from google.protobuf.message import Message

from pytikv.client.connections.rpcs import KV_COMMIT, LAST_REFUSAL, Rpc
from pytikv.client.requests.call import Call
from pytikv.client.txn.backend.background import Background, Job
from pytikv.client.txn.backend.interface import RequestContext, TxnBackend
from pytikv.client.txn.backend.key_batches import for_each_batch
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.locks.decisions import TxnStatus
from pytikv.client.txn.locks.resolver import LockResolver
from pytikv.errors import ClientClosed
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

if TYPE_CHECKING:
    from pytikv.wire.batch_commands import Tell

_TIME_S: Final = 41.0
"""Source: client-go txnkv/transaction/commit.go."""
_MOST_POSTED: Final = 16
"""Requests that one commit sends without waiting for any response."""

logger: Final = logging.getLogger("pytikv")


class Post(Protocol):
    """Sends a request without waiting for its response. A backend that can do this has an instance in `shared`."""

    async def __call__(
        self, backend: Any, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext, tell: Tell
    ) -> bool:
        """Send a request to a region once. `tell` gets the response or the error later, in any thread.

        Return False, without sending anything, if somebody must wait for the response.
        """
        ...


Part = tuple[Any, Sequence[bytes]]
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


async def commit_secondaries(backend: TxnBackend, parts: Sequence[Part], txn: Committed, call: Call) -> None:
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
        """End the wait. Return the job, unless this or the end of the client has already taken the job."""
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
