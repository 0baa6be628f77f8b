"""Finishes the requests that `ClusterService` could not serve in one step.

They wait for a lease or for a timestamp from PD, go to `followers`, or split a region through its log. A read that
takes long, in another thread or waiting for a lock, gets its result only if its `Serving` has not ended meanwhile;
otherwise the client must retry.
"""

from __future__ import annotations

from typing import Final

from pytikv.errors import TikvError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.raftstore import refusals
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.context import StoreContext
from pytikv.server.raftstore.deadlocks import ClusterWaits, Deadlocks
from pytikv.server.raftstore.followers import Followers
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.resolved import store_safe_ts
from pytikv.server.raftstore.service import ClusterService, Later, Long, Pending
from pytikv.server.regions import RegionError
from pytikv.server.services.kv_service import split_keys, split_response
from pytikv.server.services.requests import decode
from pytikv.server.services.results import Durable, Result
from pytikv.server.services.tikv import ServiceOnLoop
from pytikv.server.store import Store
from pytikv.wire.errors import RpcError

_PATIENCE_S: Final = 3.0


class ClusterOnLoop(ServiceOnLoop[Pending]):
    """The service of a store in a cluster on its event loop."""

    def __init__(
        self, context: StoreContext, service: ClusterService, leaders: Leaders, admin: Admin, deadlocks: Deadlocks
    ) -> None:
        super().__init__(context.rt, service, service.gate, ClusterWaits(context.rt, deadlocks))
        context.timers.call_later = self.waits.call_later
        self._cluster, self._leaders, self._admin = service, leaders, admin
        self._followers = Followers(admin.raft, leaders, service)
        self._local_gate = service.local_gate(context.rt)

    async def complete(self, outcome: Pending) -> bytes | Durable:
        """Wait until a region can be served, or until a long request has ended."""
        begun = await self._serve_late(outcome) if isinstance(outcome, Later) else outcome
        if isinstance(begun, bytes | Durable):
            return begun
        if not isinstance(begun, Long):
            result = await self.run_to_end(begun)
            return self._cluster.committed(self._local_gate, result) if isinstance(result, Durable) else result
        result = await self.run_to_end(begun.outcome)
        if begun.peer.has_written:
            self._admin.raft.wake(begun.peer)
        if isinstance(result, Durable):
            return self._cluster.committed(begun.serving, result)
        # The leader changed during the read, so the result may be wrong.
        if begun.serving.is_over:
            return self._cluster.refused(begun.rpc, refusals.stale_command("the region's leader has changed"))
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
                busy = refusals.server_is_busy("the region's leader is not confirmed by a majority")
                return self._cluster.refused(later.rpc, busy)
            if serving is None:
                return await self._followers.serve(peer, later, deadline)
            if later.rpc == "SplitRegion":
                return await self._split_region(peer, serving.service.store, later.request, deadline)
            if serving.is_synced or not wants_sync:
                return self._cluster.decide(peer, serving, later.rpc, later.request, later.arrived)
            if not await self._leaders.sync_max_ts(serving):
                if not _is_two_phase(later):
                    return self._cluster.refused(later.rpc, refusals.max_timestamp_not_synced(peer))
                wants_sync = False

    async def _split_region(self, peer: Peer, store: Store, data: bytes, deadline: float) -> bytes:
        request = decode(kvrpcpb.SplitRegionRequest, data)
        try:
            store.regions.check_epoch(store.regions.entries[0], request.context)
            return split_response(await self._admin.split(peer, split_keys(request, store.api_version), deadline))
        except RegionError as error:
            return refusals.serialized(error.error)
        except (TikvError, RpcError, OSError, TimeoutError) as error:
            return refusals.serialized(errorpb.Error(message=f"the region was not split: {error}"))


def _is_two_phase(later: Later) -> bool:
    """Return whether this is a prewrite whose commit timestamp comes from the client, so max_ts does not matter."""
    if later.rpc != "KvPrewrite":
        return False
    request = decode(kvrpcpb.PrewriteRequest, later.request)
    return not (request.use_async_commit or request.try_one_pc)
