"""The state of a call, and of one of its requests to a region.

`client.requests.sender` repeats a request until it gets a response. `Call.lost` counts the writes without a response.
"""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from pytikv.calls.context import CallContext
from pytikv.calls.outcome import count_writes, settle
from pytikv.client.connections.rpcs import LAST_REFUSAL, Rpc
from pytikv.errors import ConnectionFailed, Outcome, TikvError
from pytikv.types import Peer
from pytikv.wire.errors import RpcError

if TYPE_CHECKING:
    from pytikv.client.connections.backoff import Backoffer
    from pytikv.client.regions.cache import CachedRegion
    from pytikv.client.regions.replica_selector import ReplicaSelector
    from pytikv.client.requests.contexts import Extra
    from pytikv.wire.channel import Metadata


RpcResult = bytes | RpcError | ConnectionFailed
"""The result of asking a replica: the response's bytes, or the failure."""

Asked = tuple[Peer, RpcResult | None]
"""A replica and the result of asking it. The result is None if the replica cannot be used."""


def response_in(rpc: Rpc, result: RpcResult | None) -> bytes | None:
    """Return the response if the replica has executed the request, otherwise None."""
    if type(result) is bytes and (not result or result[0] > LAST_REFUSAL or not rpc.is_refused(result)):
        return result
    return None


class RegionStale(Exception):
    """The region has changed: locate the keys again. The wait is already over. Internal."""


class FailedAttempt(NamedTuple):
    """An attempt on the fast path that has failed or was refused, before its call had any state."""

    region: CachedRegion
    asked: Asked
    waited_s: float
    way: str


@dataclasses.dataclass(slots=True)
class Call:
    """The state of one call: its waits, and the responses that were lost."""

    backoffer: Backoffer
    lost: int = 0
    """Number of writes that were sent and got no definite response."""
    explained: int = 0
    """How many of them are no longer in doubt, because the store has responded to a transaction's repeated request."""
    quick_retries: int = 0
    context: CallContext | None = None
    """The ambient context, or None."""
    needs_own_stream: bool = False
    """Whether requests must not share a stream with those of other calls."""
    can_ask_less: bool = False
    """Whether the present request reads several keys: if its response is late, the caller asks for fewer."""
    max_response_bytes: int | None = None
    """A limit below `max_message_bytes`; see `limit_response`."""
    late_stores: tuple[int, ...] = ()
    """The stores at which an attempt has timed out (`attempt_time`)."""
    prepare: Callable[[int, float], Awaitable[bytes]] | None = None
    """Runs before each attempt, with the store's id and the attempt's deadline. Returns serialized fields that are
    added to the request. If it raises RpcError or ConnectionFailed, the attempt has failed."""
    uses_side_channel: bool = False
    """Whether the present request passes the queues of the pool's connections (`connections.side_channels`)."""
    ends_commit: bool = False
    """Whether the call asks for the outcome of its own commit, and so is as patient as the commit's requests."""
    handed_over: FailedAttempt | None = None
    """The first attempt of the call's next request. `RegionMap` finds its region, and the sender continues after it."""

    @property
    def metadata(self) -> Metadata:
        """gRPC metadata for unary requests."""
        return () if self.context is None else self.context.metadata

    @property
    def is_in_doubt(self) -> bool:
        """Whether a write with a lost response may have been applied."""
        return self.lost > self.explained

    def limit_response(self, max_bytes: int | None) -> None:
        """Let a larger response raise AnswerTooLarge before it is received. That ends the response's stream."""
        if max_bytes is not None:
            self.max_response_bytes = max_bytes
            self.needs_own_stream = True

    def fork(self) -> Call:
        """Return the state for one parallel part of the call."""
        # An attempt for all keys is not the attempt of any part.
        self.handed_over = None
        part = Call(self.backoffer.fork(), self.lost, self.explained)
        part.context, part.needs_own_stream, part.late_stores = self.context, self.needs_own_stream, self.late_stores
        return part

    def settle(self, error: TikvError) -> None:
        """Set the outcome of `error`, which ends the call, to UNDETERMINED if a write is in doubt."""
        settle(error, self.lost - self.explained)

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Count the write that the block sends (`calls.outcome`), unless it is refused at every attempt.

        The write counts from the start, because the failure of a parallel part may cancel the block while it waits.
        """
        lost = self.lost
        count_writes()
        try:
            yield
        except (RegionStale, TikvError) as error:
            if self.lost == lost and (isinstance(error, RegionStale) or error.outcome is Outcome.NOT_APPLIED):
                count_writes(-1)
            raise


@dataclasses.dataclass(slots=True)
class Request:
    """One request to a region, without its context."""

    rpc: Rpc
    region: CachedRegion
    body: bytes
    call: Call
    extra: Extra
    is_for_leader: bool
    """Whether only the leader may serve the request."""
    waited_s: float = 0.0
    """How long the last failed attempt took."""
    way: str = ""
    """The way of the last attempt (`wire.ways`). The store may have another by now."""
    sent_at: float = -math.inf
    """When the last attempt began."""
    may_be_too_large: bool = False
    """Whether an attempt counts as lost because a message that was too large ended the shared stream."""
    selector: ReplicaSelector = dataclasses.field(init=False)
    """Chooses the replicas after the first attempt."""

    def is_served(self, asked: Asked) -> bool:
        """Return whether the replica that was asked has executed the request."""
        return response_in(self.rpc, asked[1]) is not None
