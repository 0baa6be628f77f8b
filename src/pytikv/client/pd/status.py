"""The meaning of PD's errors: gRPC statuses, and the error in a response's header.

PD requests can be repeated safely, so most failures are retried:

* The leader cannot serve the request now (`reason_to_wait`): it limits its requests, the cluster is not bootstrapped,
  or, with PD in microservice mode, the timestamp service has no primary. The same leader is asked later.
* The call ends (`fatal_status`): no permission, or a method or object that PD does not have.
* The address belongs to another cluster (`OtherCluster`): the call ends unless other members are known.
* Otherwise another leader may succeed. That includes a follower's refusal to forward to a former leader.

Source: pd pkg/errs/errno.go, server/grpc_service.go from 5.4 to 9.0.
"""

from typing import Final

from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import BackoffKind
from pytikv.client.pd.members import OtherCluster
from pytikv.errors import ConfigError, ServerError, TikvError, UnsupportedByServer
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.wire.errors import RpcError, Status

_MISMATCH: Final = "mismatch cluster id"
_RATE_LIMIT: Final = "rate limit exceeded"  # in the header from 7.5 to 8.5; 9.0 uses RESOURCE_EXHAUSTED
# Final refusals with the status UNKNOWN, which is otherwise retried: of old GC calls, and for missing objects.
_REFUSED: Final = ("[pd:gc:", "invalid store id", "region not found", "errregionnotfound", "empty region")
_OUTDATED_DETOUR: Final = "is not a client url of the pd leader"  # with INVALID_ARGUMENT, since August 2026
_FAIR_S: Final = 1.0
_FATAL: Final = frozenset({Status.INVALID_ARGUMENT, Status.OUT_OF_RANGE, Status.DATA_LOSS})


def reason_to_wait(error: RpcError | pdpb.Error) -> BackoffKind | None:
    """Return how to wait before the same leader is asked again, or None if waiting does not help."""
    if isinstance(error, RpcError):
        if error.status == Status.RESOURCE_EXHAUSTED:
            return backoff.PD_BUSY
        return backoff.PD_NOT_READY if error.status == Status.NOT_FOUND else None
    if _RATE_LIMIT in error.message:
        return backoff.PD_BUSY
    return backoff.PD_NOT_READY if error.type == pdpb.NOT_BOOTSTRAPPED else None


def accuses_leader(error: BaseException, silent_s: float, *, is_detour: bool = False) -> bool:
    """Return whether to look for another leader. `silent_s`: the time since the present leader last responded.

    A timeout or a cancellation says little about a leader that has just responded to another request. Any other
    failure of a detour counts, because a follower may report an outdated leader with any status.
    """
    if not isinstance(error, RpcError):
        return isinstance(error, Exception) or silent_s >= _FAIR_S
    if error.status == Status.DEADLINE_EXCEEDED:
        return silent_s >= _FAIR_S
    return is_detour or (error.status != Status.UNIMPLEMENTED and reason_to_wait(error) is None)


def fatal_status(error: RpcError, method: str, address: str) -> TikvError | None:
    """Return the error that ends the call, or None to retry."""
    status, text = error.status, f"{method} at {address}: {error.details}"
    if _MISMATCH in error.details.lower():
        return OtherCluster(f"{text}: the PD endpoints now belong to another cluster")
    if _OUTDATED_DETOUR in error.details.lower():
        return None
    if status == Status.UNIMPLEMENTED:
        return UnsupportedByServer(f"PD does not have {text}")
    if status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED):
        return ConfigError(f"PD refuses this client ({text}): check the options tls and token_provider")
    is_refusal = status in _FATAL or any(mark in error.details.lower() for mark in _REFUSED)
    return ServerError(f"PD failed with {Status.name_of(status)}: {text}") if is_refusal else None


def header_error(header: pdpb.ResponseHeader) -> pdpb.Error | None:
    """Return the error in a response's header, or None."""
    return header.error if header.HasField("error") and header.error.type != pdpb.OK else None


def check_header(header: pdpb.ResponseHeader, method: str) -> None:
    """Raise the error in a header, if there is one: ServerError, or ConfigError for another cluster."""
    error = header_error(header)
    if error is None:
        return
    if _MISMATCH in error.message.lower():
        raise OtherCluster(f"{method}: {error.message}: the PD endpoints now belong to another cluster")
    raise ServerError(f"PD refused {method}: {pdpb.ErrorType.Name(error.type)}: {error.message}")
