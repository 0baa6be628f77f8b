"""The meaning of gRPC errors.

A *transient* error is retried, elsewhere if possible. Other errors end the call with an exception.
`RpcError.not_processed` tells the sender whether a write may have been executed.

A message that exceeds a size limit ends its stream. On a shared stream, such as BatchCommands, this does not show which
request was too large, so the sender repeats its request alone. Then the cause is certain: the request exceeds the
server's limit (InvalidArgument, nothing was applied), or the response is too large (`AnswerTooLarge`).
"""

import re
from typing import Final

from pytikv.client.connections.rpcs import Rpc
from pytikv.errors import (
    ConfigError,
    ConnectionFailed,
    DeadlineExceeded,
    InvalidArgument,
    Outcome,
    Overloaded,
    ServerError,
    TikvError,
    UnsupportedByServer,
)
from pytikv.wire.errors import MessageTooLarge, RpcError, Status


class AnswerTooLarge(ConfigError):
    """The response to a read exceeds a size limit or arrives too late. Callers then request fewer keys at once.

    Users get a ConfigError if even a single key exceeds the limit.
    """

    code = "ConfigError"


_TRANSIENT: Final = frozenset(
    {Status.CANCELLED, Status.UNKNOWN, Status.DEADLINE_EXCEEDED, Status.ABORTED, Status.INTERNAL, Status.UNAVAILABLE}
)
_REFUSED: Final = frozenset(
    {Status.INVALID_ARGUMENT, Status.PERMISSION_DENIED, Status.UNIMPLEMENTED, Status.UNAUTHENTICATED}
)

_TOO_LARGE: Final = re.compile(r"\bmessage\b.* (larger than|too large)\b", re.IGNORECASE)
"""The messages of grpc-core, grpc-go, TiKV and pytikv's own server about a message that is too large."""


def is_transient(error: RpcError) -> bool:
    """Return whether a retry may succeed."""
    return error.status in _TRANSIENT or (error.status == Status.RESOURCE_EXHAUSTED and error.not_processed)


def is_about_size(error: RpcError) -> bool:
    """Return whether a request or a response was too large."""
    return isinstance(error, MessageTooLarge) or _TOO_LARGE.search(error.details) is not None


def is_from_stranger(error: RpcError) -> bool:
    """Return whether the server may not be the expected store, but another server or a store of another cluster."""
    return error.status == Status.UNIMPLEMENTED or _is_other_cluster(error)


def _is_other_cluster(error: RpcError) -> bool:
    return error.status == Status.INVALID_ARGUMENT and "cluster" in error.details.lower()


def lost_write(cause: str, *, is_timeout: bool, is_forwarded: bool = False, has_arrived: bool = False) -> TikvError:
    """Return the error for a write that must not be repeated. `has_arrived`: a response left its outcome open."""
    kind = DeadlineExceeded if is_timeout else ConnectionFailed
    if has_arrived:
        text = f"the store cannot tell the outcome, so the write may have been applied: {cause}"
        return kind(text, outcome=Outcome.UNDETERMINED)
    if is_forwarded:
        # A repetition that succeeds would hide the copy that may still arrive, so the error is not retryable.
        text = f"a forwarded write got no response, so it may have been applied, or may still be applied: {cause}"
        return kind(text, outcome=Outcome.UNDETERMINED, retryable=False)
    return kind(f"the answer was lost, so the write may have been applied: {cause}", outcome=Outcome.UNDETERMINED)


def fatal_error(error: RpcError, rpc: Rpc, address: str) -> TikvError:
    """Return the error that ends the call. After a write, only a refusal proves that nothing was applied."""
    place = f"{rpc.name} at {address}"
    is_refusal = error.not_processed or error.status in _REFUSED
    outcome = Outcome.UNDETERMINED if rpc.is_write and not is_refusal else Outcome.NOT_APPLIED
    if isinstance(error, MessageTooLarge):
        text = f"the answer to {place} is too large ({error.details}): raise the option max_message_bytes"
        return AnswerTooLarge(text, outcome=outcome)
    if is_about_size(error):
        if not rpc.is_write:
            return AnswerTooLarge(f"{place} is too large for the server: {error.details}")
        return InvalidArgument(f"the server does not accept a request of this size: {place}: {error.details}")
    if error.status == Status.UNIMPLEMENTED:
        return UnsupportedByServer(f"the store does not have {place}: {error.details}", outcome=outcome)
    if _is_other_cluster(error):
        return ConfigError(f"{place}: the store belongs to another cluster: {error.details}", outcome=outcome)
    if error.status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED):
        return ConfigError(
            f"{place}: the store refuses this client: {error.details}; check the option tls", outcome=outcome
        )
    if error.status == Status.RESOURCE_EXHAUSTED:
        return Overloaded(f"{place}: {error.details}", outcome=outcome)
    return ServerError(
        f"{place} failed with gRPC status {Status.name_of(error.status)}: {error.details}", outcome=outcome
    )
