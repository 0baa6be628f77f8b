"""Finishes the requests that `ClusterService` could not serve in one step.

They wait for a lease or for a timestamp from PD, or split a region through its log. A follower serves reads if the
client allows that, and otherwise names the leader. A read that takes long, in another thread or waiting for a lock,
gets its result only if its `Serving` has not ended meanwhile; otherwise the client must retry.
"""

from typing import Any, Final

from google.protobuf.message import Message

from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.pd_client import CALL_ERRORS
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.context import StoreContext, max_timestamp_not_synced, not_leader, server_is_busy
from pytikv.server.raftstore.deadlocks import ClusterWaits, Deadlocks
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.pd_worker import store_safe_ts
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.service import ClusterService, Later, Long, Pending
from pytikv.server.regions import RegionError, check_peer, check_store
from pytikv.server.requests import decode
from pytikv.server.services.errors import Durable, Result, data_is_not_ready, stale_command
from pytikv.server.services.kv_service import split_keys, split_response
from pytikv.server.services.on_loop import DurableGate, ServiceOnLoop
from pytikv.server.store import Store

_PATIENCE_S: Final = 3.0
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


class ClusterOnLoop(ServiceOnLoop[Pending]):
    """The service of a store in a cluster on its event loop."""

    def __init__(
        self, context: StoreContext, service: ClusterService, leaders: Leaders, admin: Admin, deadlocks: Deadlocks
    ) -> None:
        super().__init__(context.rt, service.local, service.gate, ClusterWaits(context.rt, deadlocks))
        self.handlers = service.handlers
        context.call_later = self.waits.call_later
        self._cluster, self._leaders, self._admin = service, leaders, admin
        self._local_gate = DurableGate(context.rt, context.engine, service.local.durable, service.local.metrics)
        """For writes that go to the store's engine directly."""

    async def complete(self, outcome: Pending) -> bytes | Durable:
        """Wait until a region can be served, or until a long request has ended."""
        begun = await self._serve_late(outcome) if isinstance(outcome, Later) else outcome
        if isinstance(begun, bytes | Durable):
            return begun
        if not isinstance(begun, Long):
            result = await self.run_to_end(begun)
            return self._cluster.gate.note(self._local_gate, result) if isinstance(result, Durable) else result
        result = await self.run_to_end(begun.outcome)
        if begun.peer.has_written:
            self._admin.raft.wake(begun.peer)
        if isinstance(result, Durable):
            return self._cluster.gate.note(begun.serving, result)
        # The leader changed during the read, so the result may be wrong.
        if begun.serving.is_over:
            return self._cluster.refused(begun.rpc, stale_command("the region's leader has changed"))
        return result

    async def _serve_late(self, later: Later) -> Result | Long:
        if later.rpc == "GetStoreSafeTS":
            return await store_safe_ts(self.rt, self._admin.raft, self._leaders, later.request)
        deadline = self.rt.now() + _PATIENCE_S
        wants_sync = later.rpc in self._cluster.need_sync
        while True:
            peer = self._admin.raft.peers.get(later.region_id)
            if peer is None or not peer.region.peers:
                return self._cluster.without_region(later)
            try:
                serving = await self._leaders.serving(peer, deadline)
            except TimeoutError:
                busy = server_is_busy("the region's leader is not confirmed by a majority")
                return self._cluster.refused(later.rpc, busy)
            if serving is None:
                return await self._serve_as_follower(peer, later, deadline)
            if later.rpc == "SplitRegion":
                return await self._split_region(peer, serving.service.store, later.request, deadline)
            if serving.is_synced or not wants_sync:
                return self._cluster.decide(peer, serving, later.rpc, later.request, later.arrived)
            if not await self._leaders.sync_max_ts(serving):
                if not _is_two_phase(later):
                    return self._cluster.refused(later.rpc, max_timestamp_not_synced(peer.region_id))
                wants_sync = False

    async def _serve_as_follower(self, peer: Peer, later: Later, deadline: float) -> Result | Long:
        """Read at this follower, or return a region error."""
        request_type = _READS.get(later.rpc)
        request: Any = None if request_type is None else decode(request_type, later.request)
        version = getattr(request, "version", 0)
        if request is None or not (request.context.replica_read or request.context.stale_read):
            return self._cluster.refused(later.rpc, self._not_served(peer, later))
        try:
            if request.context.stale_read:
                reading = await self._leaders.stale_reading(peer, version)
            else:
                reading = await self._leaders.reading(peer, version, deadline)
        except TimeoutError:
            if later.region_id not in self._admin.raft.peers:
                return self._cluster.without_region(later)
            if request.context.stale_read:
                error = data_is_not_ready(peer.region_id, peer.meta.id, peer.safe_ts, version)
            else:
                error = server_is_busy("the region's leader did not answer a follower")
            return self._cluster.refused(later.rpc, error)
        return self._cluster.decide(peer, reading, later.rpc, later.request, later.arrived)

    def _not_served(self, peer: Peer, later: Later) -> errorpb.Error:
        """Return the region error for a request that only the leader serves.

        If the request is for another store, that store's address has changed. The client would not notice from a
        not_leader.
        """
        # The context is field 1 of every request, so any request type decodes it.
        context = decode(kvrpcpb.GetLockWaitInfoRequest, later.request).context
        try:
            # SplitRegion names no peer.
            if later.rpc != "SplitRegion":
                check_store(context, self._admin.raft.store_id)
                check_peer(context, peer.meta.id)
        except RegionError as refusal:
            return refusal.error
        self._admin.raft.check_leader(peer)
        return not_leader(peer.region_id, None if peer.is_leader else peer.leader())

    async def _split_region(self, peer: Peer, store: Store, data: bytes, deadline: float) -> bytes:
        request = decode(kvrpcpb.SplitRegionRequest, data)
        try:
            store.regions.check_epoch(store.regions.entries[0], request.context)
            return split_response(await self._admin.split(peer, split_keys(request, store.api_version), deadline))
        except RegionError as error:
            return self._cluster.refused("SplitRegion", error.error)
        except CALL_ERRORS as error:
            return self._cluster.refused("SplitRegion", errorpb.Error(message=f"the region was not split: {error}"))


def _is_two_phase(later: Later) -> bool:
    """Return whether this is a prewrite whose commit timestamp comes from the client, so max_ts does not matter."""
    if later.rpc != "KvPrewrite":
        return False
    request = decode(kvrpcpb.PrewriteRequest, later.request)
    return not (request.use_async_commit or request.try_one_pc)
