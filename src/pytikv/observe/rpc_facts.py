"""Facts from the bytes of an RPC: the region it went to, and the time the store spent on it.

Both are read without parsing the whole message. A request to a store starts with its context (field 1), whose first
field is the region id. The response to a transactional request may contain `exec_details_v2`, where the store reports
its times; responses to raw requests never do. Malformed bytes give no facts; nothing here raises.

A store measures durations by its own clock, so clocks need not be synchronised. With a wrong clock, a duration may
exceed what the client measured, and callers must limit the duration.

Sources: kvproto kvrpcpb.proto (ExecDetailsV2, TimeDetailV2, WriteDetail); tikv src/server/service/kv.rs; client-go
util/execdetails.go.
"""

from functools import lru_cache
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from pytikv.calls.interceptors import region_of
from pytikv.codec import envelope
from pytikv.observe.telemetry import CallStep
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import pdpb_pb2 as pdpb

# Searching a longer response would take too long.
_MAX_ANSWER_BYTES: Final = 1 << 20
_NS: Final = 1e-9


class ServerTime(NamedTuple):
    """The times that a store reported for one request, in seconds; 0 if not reported."""

    total: float
    """From the arrival of the request until the response was sent."""
    waited: float
    """The part of the store's time that was spent in the store's queues, including latches."""
    lock_waited: float
    """The part of the store's time that was spent waiting for another transaction's lock."""


def _details_fields() -> dict[str, int]:
    """Return the field number of `exec_details_v2` in the response to each RPC that has it, by the name without Kv."""
    fields = {}
    for name, message in kvrpcpb.DESCRIPTOR.message_types_by_name.items():
        field = message.fields_by_name.get("exec_details_v2")
        if field is not None and name.endswith("Response"):
            fields[name.removesuffix("Response")] = field.number
    return fields


_FIELDS: Final = _details_fields()


_SERVICES: Final = (
    ("pdpb.PD", pdpb.DESCRIPTOR.message_types_by_name),
    ("keyspacepb.Keyspace", keyspacepb.DESCRIPTOR.message_types_by_name),
)
_STORES: Final = "tikvpb.Tikv"


@lru_cache(maxsize=256)
def service_of(rpc: str) -> str:
    """Return the service that defines the request of the named RPC."""
    return next((service for service, messages in _SERVICES if f"{rpc}Request" in messages), _STORES)


def is_store_rpc(step: CallStep) -> bool:
    """Return whether a step is an RPC to a store, not to PD."""
    return step.kind == "rpc" and service_of(step.name) == _STORES


def region_of_step(step: CallStep) -> int:
    """Return the id of the region that an ``rpc`` step went to, or 0."""
    return region_of(_part(step, 0)) if service_of(step.name) == _STORES else 0


def server_time_of_step(step: CallStep) -> ServerTime | None:
    """Return the times that the store reported in the response of an ``rpc`` step, or None.

    To save memory, callers may replace the step's bytes by this result, which later calls then return.
    """
    if step.detail is None or isinstance(step.detail, ServerTime):
        return step.detail
    return server_time(step.name, _part(step, 1))


def server_time(rpc: str, answer: bytes) -> ServerTime | None:
    """Like `server_time_of_step`, for the name of an RPC and the bytes of its response."""
    number = _FIELDS.get(rpc[2:] if rpc[:2].lower() == "kv" else rpc)
    if number is None or not answer or len(answer) > _MAX_ANSWER_BYTES:
        return None
    try:
        details = envelope.find_field(answer, number)
        return None if details is None else _times(kvrpcpb.ExecDetailsV2.FromString(details))
    except envelope.EnvelopeError, DecodeError:
        return None


def _times(details: kvrpcpb.ExecDetailsV2) -> ServerTime | None:
    new, old = details.time_detail_v2, details.time_detail
    waited = new.wait_wall_time_ns or old.wait_wall_time_ms * 1_000_000
    processed = new.process_wall_time_ns or old.process_wall_time_ms * 1_000_000
    suspended = new.process_suspend_wall_time_ns
    total = new.total_rpc_wall_time_ns or old.total_rpc_wall_time_ns or waited + processed + suspended
    write = details.write_detail
    if not total and not write.pessimistic_lock_wait_nanos:
        return None
    return ServerTime(
        total * _NS, (waited + suspended + write.latch_wait_nanos) * _NS, write.pessimistic_lock_wait_nanos * _NS
    )


def _part(step: CallStep, index: int) -> bytes:
    """Return the request (0) or response (1) of a step, or empty bytes if the step does not have them."""
    pair: Any = step.detail
    part = pair[index] if step.kind == "rpc" and isinstance(pair, tuple) and len(pair) == 2 else None
    return part if isinstance(part, bytes) else b""
