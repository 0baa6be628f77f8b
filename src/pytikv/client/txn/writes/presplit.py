"""Splits regions before a very large write, so that the data does not go to a single store."""

from __future__ import annotations

import logging
from typing import Final

from pytikv.client.connections.rpcs import SPLIT_REGION
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.backend.scattering import scatter_one
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.writes.plan import Plan, mutation_key, split_keys
from pytikv.errors import TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

logger: Final = logging.getLogger("pytikv")


async def presplit(backend: TxnBackend, plan: Plan, options: TxnOptions, call: Call) -> None:
    """Split and scatter regions that would get `presplit_keys` writes or more at once. Failures are ignored."""
    for region, items in await backend.group(plan.mutations, mutation_key, call):
        keys = split_keys(items) if len(items) >= options.presplit_keys else []
        if not keys:
            continue
        request = kvrpcpb.SplitRegionRequest(split_keys=keys)
        try:
            answer = await backend.send(SPLIT_REGION, region, request, call, options.write_context())
            for made in answer.regions:
                await scatter_one(backend, made.id, call.backoffer.deadline)
        except RegionStale:
            pass
        except TikvError as error:
            logger.info("could not split a region before a large write: %s", error)
