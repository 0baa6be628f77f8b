"""Removes whole ranges without transactions, and splits and scatters regions.

`delete_range` removes every version of every key region by region, through Raft. `unsafe_destroy_range` removes the
files directly on each store. Both leave no tombstones: reads at any timestamp find nothing, or only a part, and locks
in the range are gone, except pessimistic ones. Use them for data that nobody needs; they cannot be undone. After a
failure a part may be removed: repeat the call. Both leave notes for the readers of the range (`deletion_notes`).

In API v1 the stores do not accept an open end, so the caller must give an end, and for `unsafe_destroy_range` also a
start.

Sources: client-go txnkv/rangetask/delete_range.go, tikv/gc.go.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any, Final

from pytikv.calls.current import effective
from pytikv.client.arguments import prefix_end
from pytikv.client.connections.rpcs import KV_DELETE_RANGE, SPLIT_REGION, UNSAFE_DESTROY_RANGE
from pytikv.client.regions.store_errors import check_text
from pytikv.client.requests.by_region import Piece, run_bounded
from pytikv.client.requests.call import Call
from pytikv.client.txn.admin.deletion_notes import leave_note, remove_old_notes
from pytikv.client.txn.admin.followers import stop_followers
from pytikv.client.txn.admin.range_task import CONCURRENCY, OnProgress, RangeTask
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_batches import CHECK_EVERY_S, UNREPORTED_S, for_each_batch, scatter_one
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.unfinished import DELETION_NOTE_PREFIX, RESERVED_PREFIX
from pytikv.codec.api import ABOVE_ALL
from pytikv.errors import DeadlineExceeded, InvalidArgument, Outcome, ServerError, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

DESTROY_TIMEOUT_S: Final = 300.0
"""The call waits while the stores remove files."""
_FIRST_KEY: Final = b"\x00"


def _wire_range(backend: TxnBackend, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    low, high = backend.codec.encode_range(start, end)
    if not high:
        raise InvalidArgument("removing a range needs an end in API v1: give a key that is larger than all keys in it")
    return low, high


def _spared_prefix(start: bytes) -> bytes:
    """Return the prefix of the reserved keys that a delete of user keys from `start` on must leave."""
    # Reserved keys sort last, but describe restores, followers and jobs anywhere, also before `start`.
    if _FIRST_KEY < start < RESERVED_PREFIX:
        return RESERVED_PREFIX
    return DELETION_NOTE_PREFIX


def outside_prefix(prefix: bytes, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
    """Return the parts of the range `[low, high)` whose keys do not begin with `prefix`."""
    sides = [(low, min(high, prefix)), (max(low, prefix_end(prefix)), high)]
    return [(start, end) for start, end in sides if start < end]


async def _announce(backend: TxnBackend, start: bytes, end: bytes) -> None:
    await leave_note(backend, start, end)
    await stop_followers(backend, start, end)


@contextlib.asynccontextmanager
async def _announced(backend: TxnBackend, start: bytes, end: bytes) -> AsyncIterator[None]:
    """Notify the backups, followers and watches of a range before and after the block that removes the range."""
    if end and start >= end:
        yield
        return
    try:
        await _announce(backend, start, end)
    except TikvError as error:
        error.outcome = Outcome.NOT_APPLIED
        raise
    try:
        yield
    except TikvError:
        # A part of the range may be gone.
        with contextlib.suppress(TikvError):
            await _announce(backend, start, end)
        raise
    # The range is already removed, so an error from here on would misreport the outcome.
    with contextlib.suppress(TikvError):
        await _announce(backend, start, end)
        state = await backend.gc_state(backend.call().backoffer.deadline)
        await remove_old_notes(backend, state.gc_safe_point)


async def _delete(
    backend: TxnBackend, low: bytes, high: bytes, *, spared: bytes | None, on_progress: OnProgress | None = None
) -> None:
    async def step(piece: Piece, call: Call) -> tuple[int, bytes | None]:
        parts = [(piece.start_key, piece.end_key)]
        if spared is not None:
            parts = outside_prefix(backend.codec.prefix + spared, piece.start_key, piece.end_key)
        for start_key, end_key in parts:
            request = kvrpcpb.DeleteRangeRequest(start_key=start_key, end_key=end_key)
            with call.writing():
                response = await backend.send(KV_DELETE_RANGE, piece.region, request, call)
                check_text(response.error)
        return 0, None

    await RangeTask(backend, low, high, step, on_progress=on_progress).run()


async def delete_range(backend: TxnBackend, start: bytes, end: bytes, *, on_progress: OnProgress | None = None) -> None:
    """Remove a range of user keys, region by region."""
    low, high = _wire_range(backend, start, end)
    async with _announced(backend, start, end):
        await _delete(backend, low, high, spared=_spared_prefix(start), on_progress=on_progress)


async def delete_everything(backend: TxnBackend) -> None:
    """Remove all keys of the keyspace, including the notes of range deletes, and leave no note. For tests."""
    await _delete(backend, *_wire_range(backend, b"", ABOVE_ALL), spared=None)


async def unsafe_destroy_range(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Remove a range of user keys from the disks of all stores. Raises ServerError with the stores that failed."""
    low, high = _wire_range(backend, start, end)
    if not low:
        raise InvalidArgument("destroying a range needs a start in API v1: give the smallest key in it")
    if low >= high:
        return
    call = backend.call(effective(backend.rt.now(), max(DESTROY_TIMEOUT_S, backend.config.timeout)))
    async with _announced(backend, start, end):
        for start_key, end_key in outside_prefix(backend.codec.prefix + _spared_prefix(start), low, high):
            await _destroy(backend, kvrpcpb.UnsafeDestroyRangeRequest(start_key=start_key, end_key=end_key), call)


async def _destroy(backend: TxnBackend, request: kvrpcpb.UnsafeDestroyRangeRequest, call: Call) -> None:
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


# --- split ------------------------------------------------------------------------------------------------------------
# Splits regions at given keys, and scatters regions over the stores.
#
# A region is split by its leader, with at most `KEYS_A_REQUEST` keys per request. Keys where a region already begins
# are left out, because a store cannot split there. PD scatters regions later, in its own time; `scatter` can wait for
# that. An embedded store has no regions, so nothing happens.
#
# Source: client-go tikv/split_region.go.

KEYS_A_REQUEST: Final = 2048

logger: Final = logging.getLogger("pytikv")


async def split(backend: TxnBackend, keys: Sequence[bytes]) -> list[int]:
    """Split regions at distinct, sorted wire keys. Return the ids of the new regions."""
    made: list[int] = []

    async def send(region: Any, some: Sequence[bytes], call: Call) -> None:
        new = [key for key in some if key and not await _is_border(backend, key, call)]
        if new:
            with call.writing():
                response = await backend.send(SPLIT_REGION, region, kvrpcpb.SplitRegionRequest(split_keys=new), call)
                if response.errors:
                    raise key_error(response.errors[0], backend.codec, 0)
            # The last part keeps the id of the old region.
            made.extend(part.id for part in response.regions[:-1])

    await for_each_batch(backend, keys, backend.call(), send, stops=True, size_of=lambda _: 1, most=KEYS_A_REQUEST)
    return sorted(made)


async def _is_border(backend: TxnBackend, key: bytes, call: Call) -> bool:
    """Return whether a region begins at `key`."""
    low, _ = backend.codec.encode_range(b"", b"")
    piece = await backend.first_piece(low, key + b"\x00", call, reverse=True)
    return piece.start_key == key


async def scatter(backend: TxnBackend, region_ids: Sequence[int], *, wait: bool) -> None:
    """Ask PD to spread regions over the stores. With `wait`, wait for that. Raises ServerError if PD refused some."""
    deadline = backend.call().backoffer.deadline
    patient_until = backend.rt.now() + UNREPORTED_S
    refused: dict[int, ServerError] = {}
    declined: list[int] = []

    async def ask(region_id: int) -> None:
        try:
            if not await scatter_one(backend, region_id, deadline, patient_until):
                declined.append(region_id)
        except ServerError as error:
            refused[region_id] = error

    await run_bounded(backend.rt, [partial(ask, region_id) for region_id in region_ids], CONCURRENCY)
    if declined:
        # This is no error, because it always happens in a cluster that has fewer stores than replicas.
        logger.warning(
            "PD has not moved %d of %d regions, because it does not scatter a region that lacks replicas, has no "
            "leader, is hot or is being moved",
            len(declined),
            len(region_ids),
        )
    if refused:
        reasons = "; ".join(f"region {region_id}: {error}" for region_id, error in refused.items())
        raise ServerError(
            f"PD refused to scatter {len(refused)} of {len(region_ids)} regions, which may have been merged ({reasons})"
        )
    if wait:
        await _wait_scattered(backend, region_ids)


async def _wait_scattered(backend: TxnBackend, region_ids: Sequence[int]) -> None:
    """Wait until PD has scattered all regions. Raises DeadlineExceeded after `timeout`."""
    deadline = backend.call().backoffer.deadline
    left = list(region_ids)
    while left:
        left = [region_id for region_id in left if not await backend.is_scattered(region_id, deadline)]
        if left and backend.rt.now() + CHECK_EVERY_S >= deadline:
            raise DeadlineExceeded(f"PD is still scattering {len(left)} of {len(region_ids)} regions")
        if left:
            await backend.rt.sleep(CHECK_EVERY_S)
