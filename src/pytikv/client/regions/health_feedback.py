"""Avoids stores that report a high slow score.

TiKV adds a `kvrpcpb.HealthFeedback` to some responses of BatchCommands. Its slow score is between 1 (good) and 100.
From `SLOW_SCORE` on, other replicas are preferred for `AVOIDED_S`, and each further report extends this. A lower score
does not end this period early, because an avoided store gets few requests and its reports say little.

Unreadable reports and those of unknown stores are ignored.

Source: client-go internal/locate/store_cache.go, for the threshold.
"""

from typing import Final

from google.protobuf.message import DecodeError

from pytikv.client.regions.stores import StoreCache
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

SLOW_SCORE: Final = 80
AVOIDED_S: Final = 10.0


def take_feedback(stores: StoreCache, data: bytes, now: float) -> None:
    """Handle a serialized HealthFeedback, from any thread. Never raises."""
    try:
        feedback = kvrpcpb.HealthFeedback.FromString(data)
    except DecodeError:
        return
    if feedback.slow_score >= SLOW_SCORE and stores.knows(feedback.store_id):
        stores.mark_slow(feedback.store_id, now, AVOIDED_S)
