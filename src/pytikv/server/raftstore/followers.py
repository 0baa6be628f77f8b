"""Requests that arrive at a follower.

The follower serves reads if the client allows that, and otherwise names the leader.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.message import Message

from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.raftstore import refusals
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.service import ClusterService, Later, Long
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import RegionError, check_peer, check_store
from pytikv.server.services.requests import decode
from pytikv.server.services.results import Result

_READS: Final[dict[str, type[Message]]] = {
    "KvGet": kvrpcpb.GetRequest,
    "KvBatchGet": kvrpcpb.BatchGetRequest,
    "KvScan": kvrpcpb.ScanRequest,
    "RawGet": kvrpcpb.RawGetRequest,
    "RawBatchGet": kvrpcpb.RawBatchGetRequest,
    "RawScan": kvrpcpb.RawScanRequest,
    "RawBatchScan": kvrpcpb.RawBatchScanRequest,
    "RawGetKeyTTL": kvrpcpb.RawGetKeyTTLRequest,
    "RawChecksum": kvrpcpb.RawChecksumRequest,
}
"""Requests that followers can serve."""


class Followers:
    """Handles the requests for regions that this store does not lead."""

    def __init__(self, raft: RaftStore, leaders: Leaders, service: ClusterService) -> None:
        self._raft, self._leaders, self._service = raft, leaders, service

    async def serve(self, peer: Peer, later: Later, deadline: float) -> Result | Long:
        """Read at this follower, or return a region error."""
        request_type = _READS.get(later.rpc)
        request: Any = None if request_type is None else decode(request_type, later.request)
        version = getattr(request, "version", 0)
        if request is None or not (request.context.replica_read or request.context.stale_read):
            return self._service.refused(later.rpc, self._not_served(peer, later))
        try:
            if request.context.stale_read:
                reading = await self._leaders.stale_reading(peer, version)
            else:
                reading = await self._leaders.reading(peer, version, deadline)
        except TimeoutError:
            if later.region_id not in self._raft.peers:
                return self._service.without_region(later)
            if request.context.stale_read:
                return self._service.refused(later.rpc, refusals.data_is_not_ready(peer, version))
            busy = refusals.server_is_busy("the region's leader did not answer a follower")
            return self._service.refused(later.rpc, busy)
        return self._service.decide(peer, reading, later.rpc, later.request, later.arrived)

    def _not_served(self, peer: Peer, later: Later) -> bytes:
        """Return the region error for a request that only the leader serves.

        If the request is for another store, that store's address has changed. The client would not notice from a
        not_leader.
        """
        # The context is field 1 of every request, so any request type decodes it.
        context = decode(kvrpcpb.GetLockWaitInfoRequest, later.request).context
        try:
            # SplitRegion names no peer.
            if later.rpc != "SplitRegion":
                check_store(context, self._raft.store_id)
                check_peer(context, peer.meta.id)
        except RegionError as refusal:
            return refusals.serialized(refusal.error)
        self._raft.check_leader(peer)
        return refusals.not_leader(peer)
