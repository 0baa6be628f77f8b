"""Removes whole ranges without transactions.

`delete_range` removes every version of every key region by region, through Raft. `unsafe_destroy_range` removes the
files directly on each store. Both leave no tombstones: reads at any timestamp find nothing, or only a part, and locks
in the range are gone, except pessimistic ones. Use them for data that nobody needs; they cannot be undone. After a
failure a part may be removed: repeat the call.

In API v1 the stores do not accept an open end, so the caller must give an end, and for `unsafe_destroy_range` also a
start.

Sources: client-go txnkv/rangetask/delete_range.go, tikv/gc.go.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Final

from pytikv.calls.current import effective
from pytikv.client.connections.rpcs import KV_DELETE_RANGE, UNSAFE_DESTROY_RANGE
from pytikv.client.regions.store_errors import check_text
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call
from pytikv.client.txn.admin.followers import stop_followers
from pytikv.client.txn.admin.range_task import OnProgress, RangeTask
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.errors import InvalidArgument, Outcome, ServerError, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

DESTROY_TIMEOUT_S: Final = 300.0
"""The call waits while the stores remove files."""


def _wire_range(backend: TxnBackend, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    low, high = backend.codec.encode_range(start, end)
    if not high:
        raise InvalidArgument("removing a range needs an end in API v1: give a key that is larger than all keys in it")
    return low, high


@contextlib.asynccontextmanager
async def _stopping_followers(backend: TxnBackend, start: bytes, end: bytes) -> AsyncIterator[None]:
    """Stop the followers of a range before the block removes it, and then those that began meanwhile."""
    if end and start >= end:
        yield
        return
    try:
        await stop_followers(backend, start, end)
    except TikvError as error:
        error.outcome = Outcome.NOT_APPLIED
        raise
    yield
    # The range is gone, and an error would say otherwise.
    with contextlib.suppress(TikvError):
        await stop_followers(backend, start, end)


async def delete_range(backend: TxnBackend, start: bytes, end: bytes, *, on_progress: OnProgress | None = None) -> None:
    """Remove a range of user keys, region by region."""
    low, high = _wire_range(backend, start, end)

    async def step(piece: Piece, call: Call) -> tuple[int, bytes | None]:
        request = kvrpcpb.DeleteRangeRequest(start_key=piece.start_key, end_key=piece.end_key)
        with call.writing():
            response = await backend.send(KV_DELETE_RANGE, piece.region, request, call)
            check_text(response.error)
        return 0, None

    async with _stopping_followers(backend, start, end):
        await RangeTask(backend, low, high, step, on_progress=on_progress).run()


async def unsafe_destroy_range(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Remove a range of user keys from the disks of all stores. Raises ServerError with the stores that failed."""
    low, high = _wire_range(backend, start, end)
    if not low:
        raise InvalidArgument("destroying a range needs a start in API v1: give the smallest key in it")
    if low >= high:
        return
    request = kvrpcpb.UnsafeDestroyRangeRequest(start_key=low, end_key=high)
    call = backend.call(effective(backend.rt.now(), max(DESTROY_TIMEOUT_S, backend.config.timeout)))
    async with _stopping_followers(backend, start, end):
        answers = await backend.send_to_all_stores(UNSAFE_DESTROY_RANGE, request, call)
    failed = [f"{address}: {reason}" for address, answer in answers if (reason := _failure(answer))]
    if failed:
        raise ServerError(
            f"{len(failed)} of {len(answers)} stores failed to remove the range; a part may be removed: try again "
            f"({'; '.join(failed)})",
            outcome=Outcome.UNDETERMINED,
            retryable=True,
        )


def _failure(answer: kvrpcpb.UnsafeDestroyRangeResponse | TikvError) -> str:
    if isinstance(answer, TikvError):
        return str(answer)
    return answer.error
