"""Joins concurrent requests for single keys into a batch request, and splits its response. No I/O.

    RawGet -> RawBatchGet        RawPut -> RawBatchPut        KvGet at one timestamp -> KvBatchGet

`wire.shared_commands` joins requests whose region, context and options are equal, apart from the time limit and the
trace. The batch has the context and the options of one of them.

A region error concerns all members alike, so each gets it, and continues by itself. Any other refusal may be due to one
key. Then the members that it may concern are sent alone, so that no caller gets the error of another.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from pytikv.client.connections.rpcs import KV_BATCH_GET, RAW_BATCH_GET, RAW_BATCH_PUT, REGION_ERROR, Rpc
from pytikv.client.regions.store_errors import may_have_applied
from pytikv.codec.hot_raw import encode_found, encode_pairs
from pytikv.observe.telemetry import sinks
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.wire.shared_commands import Batch

MAX_SHARED_BYTES: Final = 4 << 10
"""A larger write goes alone. It would save little, and delay the others."""


def join_raw_gets(request: bytes, keys: Sequence[bytes], _: Sequence[None]) -> Batch:
    """Return the batch for RawGet requests."""
    get = kvrpcpb.RawGetRequest.FromString(request)
    batch = kvrpcpb.RawBatchGetRequest(context=get.context, keys=dict.fromkeys(keys), cf=get.cf)
    return Batch(RAW_BATCH_GET.slot, batch.SerializeToString(), partial(_split_reads, RAW_BATCH_GET, keys))


def join_gets(request: bytes, keys: Sequence[bytes], _: Sequence[None]) -> Batch:
    """Return the batch for KvGet requests at one timestamp."""
    get = kvrpcpb.GetRequest.FromString(request)
    batch = kvrpcpb.BatchGetRequest(context=get.context, keys=dict.fromkeys(keys), version=get.version)
    return Batch(KV_BATCH_GET.slot, batch.SerializeToString(), partial(_split_reads, KV_BATCH_GET, keys))


def join_raw_puts(request: bytes, keys: Sequence[bytes], values: Sequence[bytes]) -> Batch:
    """Return the batch for RawPut requests with distinct keys."""
    put = kvrpcpb.RawPutRequest.FromString(request)
    rest = kvrpcpb.RawBatchPutRequest(context=put.context, cf=put.cf, for_cas=put.for_cas)
    if put.ttl:
        rest.ttls.extend([put.ttl] * len(keys))
    batch = rest.SerializeToString() + encode_pairs(keys, values)
    return Batch(RAW_BATCH_PUT.slot, batch, partial(_split_puts, len(keys)))


def _split_reads(rpc: Rpc, keys: Sequence[bytes], data: bytes) -> Sequence[bytes | None]:
    alone = [None] * len(keys)
    try:
        response: Any = rpc.response.FromString(data)
    except DecodeError:
        return alone
    if response.HasField("region_error"):
        # The responses to all RPCs have the region error in the same field.
        return [kvrpcpb.GetResponse(region_error=response.region_error).SerializeToString()] * len(keys)
    # After an error of the whole request, the pairs are incomplete.
    if rpc is KV_BATCH_GET and response.HasField("error"):
        return alone

    # Profiles and traces need the store's time for each member.
    details = b""
    if rpc is KV_BATCH_GET and sinks():
        details = kvrpcpb.GetResponse(exec_details_v2=response.exec_details_v2).SerializeToString()
    found: dict[bytes, bytes | None] = dict.fromkeys(keys, encode_found(None) + details)
    for pair in response.pairs:
        if not pair.HasField("error"):
            found[pair.key] = encode_found(pair.value) + details
        elif (failed_key := pair.key or pair.error.locked.key) in found:
            found[failed_key] = None
        else:
            return alone
    return [found[key] for key in keys]


def _split_puts(count: int, data: bytes) -> Sequence[bytes | None]:
    # A RawPutResponse has the same fields as the response to the batch.
    if data and _may_be_due_to_one_put(data):
        return [None] * count
    return [data] * count


def _may_be_due_to_one_put(data: bytes) -> bool:
    """Return True if the response is a certain refusal, which a member might not have got alone."""
    try:
        response = kvrpcpb.RawBatchPutResponse.FromString(data)
    except DecodeError:
        return False
    if data[0] == REGION_ERROR:
        return response.region_error.HasField("raft_entry_too_large")
    return bool(response.error) and not may_have_applied(response.error) and not RAW_BATCH_PUT.is_refused(data)
