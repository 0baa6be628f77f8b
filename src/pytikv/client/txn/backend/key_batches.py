"""Sends the requests of a transaction by key. Many keys are divided by region and size, and sent concurrently.

A request without keys is never sent, because a real store crashes on such a request.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.client.connections.rpcs import KV_PESSIMISTIC_ROLLBACK, Rpc
from pytikv.client.requests.by_region import run_by_region
from pytikv.client.requests.call import Call, RegionStale
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, RequestContext, TxnBackend
from pytikv.client.txn.backend.key_errors import key_error
from pytikv.client.txn.backend.sizes import BATCH_BYTES, batches
from pytikv.errors import ServerError
from pytikv.rt.tracebacks import to_raise

COMMITTER_CONCURRENCY: Final = 128


async def send_to_key(
    backend: TxnBackend, rpc: Rpc, key: bytes, request: Message, call: Call, context: RequestContext = DEFAULT_CONTEXT
) -> Any:
    """Send a request to the region that holds `key`, and return the response. Retry if the region has changed."""
    while True:
        region = await backend.find(key, call)
        try:
            return await backend.send(rpc, region, request, call, context)
        except RegionStale:
            continue


async def send_checked(
    backend: TxnBackend, rpc: Rpc, region: Any, request: Any, call: Call, context: RequestContext = DEFAULT_CONTEXT
) -> Any:
    """Send a request about the transaction `request.start_version`. Return the response, or raise its first error."""
    response = await backend.send(rpc, region, request, call, context)
    if rpc is KV_PESSIMISTIC_ROLLBACK:
        if response.errors:
            raise key_error(response.errors[0], backend.codec, request.start_version)
    elif response.HasField("error"):
        raise key_error(response.error, backend.codec, request.start_version)
    return response


async def for_each_batch[ItemT](
    backend: TxnBackend,
    items: Sequence[ItemT],
    call: Call,
    send: Callable[[Any, Sequence[ItemT], Call], Awaitable[None]],
    *,
    stops: bool = False,
    key_of: Callable[[ItemT], bytes] | None = None,
    size_of: Callable[[Any], int] = len,
    most: int | None = BATCH_BYTES,
) -> None:
    """Run `send(region, items, call)` for batches of items with distinct wire keys, until each has a response.

    With `stops`, the first failure cancels the other batches. Otherwise they continue, and the error is raised at the
    end. A batch is closed when `size_of` its items reaches `most`. If `most` is None, each region gets one batch. If
    `key_of` is None, the items are the keys.
    """

    async def divide(some: Sequence[ItemT], own: Call) -> Sequence[tuple[Any, Sequence[ItemT]]]:
        groups = await backend.group(some, key_of, own)
        if most is None:
            return groups
        return [(region, part) for region, group in groups for part in batches(group, size_of, most)]

    if items:
        failed = await run_by_region(backend.rt, items, call, divide, send, limit=COMMITTER_CONCURRENCY, stops=stops)
        if failed:
            raise to_raise(failed[0][1])


# --- scattering -------------------------------------------------------------------------------------------------------

CHECK_EVERY_S: Final = 0.1
UNREPORTED_S: Final = 2.0
"""How long PD may not know a new region, whose leader must first be elected and report it."""
_UNKNOWN_REGION: Final = ("not found", "empty region")
"""PD's messages for an unknown region. Up to 7.5, PD drops the unknown id and then complains of an empty list."""


async def scatter_one(backend: TxnBackend, region_id: int, deadline: float, patient_until: float | None = None) -> bool:
    """Ask PD to spread a region, which may be new. Return False if PD declines. Raises ServerError."""
    rt = backend.rt
    end = min(deadline, rt.now() + UNREPORTED_S if patient_until is None else patient_until)
    while True:
        try:
            return await backend.scatter_region(region_id, deadline)
        except ServerError as error:
            if not any(text in str(error) for text in _UNKNOWN_REGION):
                raise
            if rt.now() + CHECK_EVERY_S >= end:
                raise ServerError("not found by PD") from error
        await rt.sleep(CHECK_EVERY_S)
