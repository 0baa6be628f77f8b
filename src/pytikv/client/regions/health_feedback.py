"""Avoids stores that report a high slow score.

TiKV adds a `kvrpcpb.HealthFeedback` to some responses of BatchCommands. Its slow score is between 1 (good) and 100.
From `SLOW_SCORE` on, other replicas are preferred for `AVOIDED_S`, and each further report extends this. A lower score
does not end this period early, because an avoided store gets few requests and its reports say little.

Unreadable reports and those of unknown stores are ignored.

Source: client-go internal/locate/store_cache.go, for the threshold.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from pytikv.client.regions.stores import StoreCache
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime

SLOW_SCORE: Final = 80
AVOIDED_S: Final = 10.0


class HealthFeedbacks:
    """Receives the feedback of all connections, from any thread."""

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self.stores: StoreCache | None = None
        """The store cache. The cache is set later, because it needs the connections; until then feedback is ignored."""

    def take(self, data: bytes) -> None:
        """Handle a serialized HealthFeedback. Never raises."""
        if self.stores is None:
            return
        try:
            feedback = kvrpcpb.HealthFeedback.FromString(data)
        except DecodeError:
            return
        if feedback.slow_score >= SLOW_SCORE and self.stores.knows(feedback.store_id):
            self.stores.mark_slow(feedback.store_id, self._rt.now(), AVOIDED_S)
