"""What the routes of a store's port need from the service behind them.

`KvService` is the service of a single store, `raftstore.service.ClusterService` that of a store in a cluster. Each has
its own type `U` for requests that have no response yet.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol, TypeVar

from pytikv.errors import StorageError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.services.clock import ServiceClock
from pytikv.server.services.response_metrics import AnswerMetrics
from pytikv.server.services.results import Durable

U_co = TypeVar("U_co", covariant=True)

Tell = Callable[[StorageError | None], None]
"""Receives None when a write is durable, or the reason why it is not."""


class Gate(Protocol):
    """Holds responses back until their writes are durable."""

    def when_durable(self, ticket: int, tell: Tell, /) -> None:
        """Call `tell` with the outcome of the write with `ticket`, in a later turn of the loop."""
        ...


class Service(Protocol[U_co]):
    """The handlers of a store's RPCs. They take a serialized request and never wait."""

    clock: ServiceClock
    answer_metrics: AnswerMetrics

    @property
    def handlers(self) -> Mapping[str, Callable[[bytes], bytes | Durable | U_co]]:
        """The handlers by the name of their RPC."""
        ...

    @property
    def slots(self) -> Mapping[int, Callable[[bytes], bytes | Durable | U_co]]:
        """The handlers by field number of BatchCommands."""
        ...

    def health_feedback(self) -> kvrpcpb.HealthFeedback:
        """Return the store's next report of its health."""
        ...
