"""Splits regions at given keys, and scatters regions over the stores.

A region is split by its leader, with at most `KEYS_A_REQUEST` keys per request. Keys where a region already begins are
left out, because a store cannot split there. PD scatters regions later, in its own time; `scatter` can wait for that.
An embedded store has no regions, so nothing happens.

Source: client-go tikv/split_region.go.
"""

import logging
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from pytikv.client.connections.rpcs import SPLIT_REGION
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.requests.call import Call
from pytikv.client.txn.admin.range_task import CONCURRENCY
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.key_batches import CHECK_EVERY_S, UNREPORTED_S, for_each_batch, scatter_one
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.errors import DeadlineExceeded, ServerError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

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
