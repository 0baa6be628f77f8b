"""The RPCs of a store in a cluster: passes each request to its region's `Serving`, or answers where the region is.

`KvService` answers the requests of a `Serving`. This module adds the parts for a cluster: not_leader and
region_not_found, waiting for a lease, reads at followers, and splits through the log. It has the interface of a single
store's service (`services.tikv.AsyncKvService`).

A request normally runs in one step, on a `Serving` with a valid lease. A request that takes longer, in another thread
or waiting for a lock, is answered only if this `Serving` has not ended; otherwise the client must retry.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, cast

from google.protobuf.message import Message

from pytikv.codec import memcomparable
from pytikv.errors import StorageError, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.rt.interface import Runtime
from pytikv.server.raftstore import refusals
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.context import StoreContext
from pytikv.server.raftstore.deadlocks import ClusterWaits, Deadlocks
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.serving import ProposalLost, Serving
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.raftstore.transport import Faults
from pytikv.server.regions import RegionError, check_peer, check_store
from pytikv.server.services.durable import DurableGate
from pytikv.server.services.errors import not_durable_body
from pytikv.server.services.exec_details import opened
from pytikv.server.services.kv_service import Handler, KvService
from pytikv.server.services.requests import decode, encode
from pytikv.server.services.results import Durable, Unfinished
from pytikv.server.services.tikv import AsyncKvService
from pytikv.server.services.txn import DETAILS
from pytikv.server.storage.api_version import ApiVersion
from pytikv.wire.errors import RpcError

__all__ = ["ClusterOnLoop", "ClusterService"]

_PATIENCE_S: Final = 3.0
_NEED_SPACE: Final = frozenset(
    ("RawPut", "RawBatchPut", "RawCompareAndSwap", "KvPrewrite", "KvFlush", "KvPessimisticLock")
)
"""Requests that fail if the disk is full. Those that free space or end transactions still work, as in TiKV."""
_RAW_VERSIONS: Final = frozenset(("RawPut", "RawBatchPut", "RawCompareAndSwap", "RawDelete", "RawBatchDelete"))
"""Requests that write a version with a timestamp in API v2."""
_READS: Final[dict[str, type[Message]]] = {
    "KvGet": kvrpcpb.GetRequest,
    "KvBatchGet": kvrpcpb.BatchGetRequest,
    "KvScan": kvrpcpb.ScanRequest,
    "RawGet": kvrpcpb.RawGetRequest,
    "RawBatchGet": kvrpcpb.RawBatchGetRequest,
    "RawScan": kvrpcpb.RawScanRequest,
}
"""Requests that followers can answer."""
_LOCAL: Final = frozenset(("UnsafeDestroyRange", "GetHealthFeedback", "GetStoreSafeTS"))
"""Requests to the store, not to a region."""


def _ends(slots: Mapping[int, str], details: Collection[str]) -> dict[str, bytes]:
    """Return how the answers of RPCs with execution details end: they must be open (`services.exec_details`)."""
    fields = tikvpb.BatchCommandsResponse.Response.DESCRIPTOR.fields_by_number
    ends = {}
    for slot, rpc in slots.items():
        if rpc in details:
            response = fields[slot].message_type
            assert response is not None
            ends[rpc] = opened(b"", response.fields_by_name["exec_details_v2"].number, b"", is_get=rpc == "KvGet")
    return ends


@dataclasses.dataclass(frozen=True, slots=True)
class Later:
    """A request for a region that this store cannot serve now."""

    rpc: str
    request: bytes
    region_id: int
    arrived: float


@dataclasses.dataclass(frozen=True, slots=True)
class Long:
    """A request that a `Serving` has not finished yet."""

    peer: Peer
    serving: Serving
    rpc: str
    outcome: Unfinished


class _Gate:
    """Delays answers until their writes are committed.

    `note` numbers the writes of a message. `when_durable` waits for all writes since its last call, in all regions.
    """

    def __init__(self) -> None:
        self._noted: dict[int, tuple[Any, int]] = {}
        self._number = 0

    def note(self, source: Serving | DurableGate, ticket: int) -> int:
        self._noted[id(source)] = source, max(ticket, self._noted.get(id(source), (source, 0))[1])
        self._number += 1
        return self._number

    def when_durable(self, number: int, tell: Callable[[StorageError | None], None]) -> None:
        noted, self._noted = self._noted, {}
        waiting, errors = len(noted), list[StorageError]()

        def tell_one(error: StorageError | None) -> None:
            nonlocal waiting
            waiting -= 1
            if error is not None:
                errors.append(error)
            if not waiting:
                # With several regions, some writes may be lost and others applied, so the outcome of all together is
                # unknown.
                is_certain = len(noted) == 1 or not errors
                tell((errors[0] if errors else None) if is_certain else StorageError(str(errors[0])))

        for source, ticket in noted.values():
            source.when_durable(ticket, tell_one)


class ClusterService:
    """The handlers of RPCs by name, and by field of BatchCommands. The counterpart of `KvService` for a cluster."""

    def __init__(self, raft: RaftStore, leaders: Leaders, local: KvService, faults: Faults) -> None:
        """`local` uses the store's engine directly, for requests without a region."""
        self._faults = faults
        self._raft, self._leaders, self._local = raft, leaders, local
        self.clock, self.metrics, self.answer_metrics = local.clock, local.metrics, local.answer_metrics
        self.gate = _Gate()
        self.need_sync = {"KvPrewrite", *(_RAW_VERSIONS if local.store.api_version is ApiVersion.V2 else ())}
        """The RPCs before which a `Serving` is synced."""
        self.handlers: dict[str, Handler] = {name: self._handler(name) for name in local.handlers}
        self.handlers |= {name: local.handlers[name] for name in _LOCAL}
        self.handlers |= {"BroadcastTxnStatus": self._broadcast_txn_status, "GetLockWaitInfo": self._get_lock_wait_info}
        names = {id(handler): name for name, handler in local.handlers.items()}
        rpcs = {slot: names[id(handler)] for slot, handler in local.slots.items()}
        self.slots = {slot: self.handlers[rpc] for slot, rpc in rpcs.items()}
        self._ends = _ends(rpcs, DETAILS)

    def _handler(self, rpc: str) -> Handler:
        peers, now = self._raft.peers, self.clock.now
        is_split, needs_sync = rpc == "SplitRegion", rpc in self.need_sync

        def handle(data: bytes) -> Any:
            region_id = _region_id(data)
            peer = peers.get(region_id)
            serving = None if peer is None else peer.serving
            if serving is None or serving.lease_until <= now() or is_split or (needs_sync and not serving.is_synced):
                return Later(rpc, data, region_id, self.clock.arrived)
            assert peer is not None
            return self.decide(peer, serving, rpc, data, self.clock.arrived)

        return handle

    def decide(self, peer: Peer, serving: Serving, rpc: str, data: bytes, arrived: float) -> Any:
        """Execute a request on the `Serving` of its region."""
        if self._faults.is_disk_full and rpc in _NEED_SPACE:
            return self.refused(rpc, refusals.disk_full(self._raft.store_id))
        service = serving.service
        service.clock.arrived = arrived
        outcome = service.handlers[rpc](data)
        if peer.has_written:
            self._raft.wake(peer)
        self._leaders.renew(peer, serving)
        if isinstance(outcome, bytes):
            return outcome
        return self.committed(serving, outcome) if isinstance(outcome, Durable) else Long(peer, serving, rpc, outcome)

    def _servings(self) -> list[Serving]:
        return [peer.serving for peer in self._raft.peers.values() if peer.serving is not None]

    def _broadcast_txn_status(self, data: bytes) -> Any:
        """BroadcastTxnStatus: each `Serving` has its own cache."""
        for serving in self._servings():
            serving.service.handlers["BroadcastTxnStatus"](data)
        return self._local.handlers["BroadcastTxnStatus"](data)

    def _get_lock_wait_info(self, data: bytes) -> bytes:
        """GetLockWaitInfo: the waits in all regions that this store leads."""
        decode(kvrpcpb.GetLockWaitInfoRequest, data)
        waits = [wait for serving in self._servings() for wait in serving.service.store.txn.runner.queues.waits()]
        return encode(kvrpcpb.GetLockWaitInfoResponse(entries=waits))

    def without_region(self, later: Later) -> Any:
        """Refuse a request for a region that has no replica here. The store's own table of regions is empty."""
        self._local.clock.arrived = later.arrived
        return self._local.handlers[later.rpc](later.request)

    def refused(self, rpc: str, error: bytes) -> bytes:
        """Return the answer for a region error from `refusals`."""
        return error + self._ends.get(rpc, b"")

    def committed(self, source: Serving | DurableGate, answer: Durable) -> Durable:
        """Return an answer that waits until `source` has committed its write."""
        return Durable(answer.body, self.gate.note(source, answer.ticket))

    def local_gate(self, rt: Runtime) -> DurableGate:
        """Return the gate for writes that go to the store's engine directly."""
        return DurableGate(rt, self._local.engine, self._local.durable, self.metrics)

    def not_durable(self, error: StorageError) -> bytes:
        """Return the answer for a write that was not committed."""
        if isinstance(error, ProposalLost):
            return refusals.stale_command(str(error))
        return not_durable_body(error)


class ClusterOnLoop(AsyncKvService):
    """The service for the routes; see `services.tikv`."""

    def __init__(
        self,
        context: StoreContext,
        service: ClusterService,
        leaders: Leaders,
        admin: Admin,
        deadlocks: Deadlocks,
    ) -> None:
        self.rt = context.rt
        self.service = cast("KvService", service)
        self.gate = cast("DurableGate", service.gate)
        self._local_gate = service.local_gate(context.rt)
        self.waits = ClusterWaits(context.rt, context.timers, deadlocks)
        self._cluster, self._leaders, self._admin = service, leaders, admin
        self._is_v2 = context.api_version is ApiVersion.V2

    async def complete(self, outcome: Any) -> bytes | Durable:
        """Wait until a region can be served, or until a long request has ended."""
        if isinstance(outcome, Later):
            outcome = await self._serve_late(outcome)
        if not isinstance(outcome, Long):
            if isinstance(outcome, bytes | Durable):
                return outcome
            result = await super().complete(outcome)  # of a request to the store itself
            return self._cluster.committed(self._local_gate, result) if isinstance(result, Durable) else result
        result = await super().complete(outcome.outcome)
        if outcome.peer.has_written:
            self._admin.raft.wake(outcome.peer)
        if isinstance(result, Durable):
            return self._cluster.committed(outcome.serving, result)
        # The leader changed during the read, so the result may be wrong.
        if outcome.serving.is_over:
            return self._cluster.refused(outcome.rpc, refusals.stale_command("the region's leader has changed"))
        return result

    async def _serve_late(self, later: Later) -> Any:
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
                return await self._read_replica(peer, later, deadline)
            if later.rpc == "SplitRegion":
                return await self._split_region(peer, later.request, deadline)
            if serving.is_synced or not wants_sync:
                return self._cluster.decide(peer, serving, later.rpc, later.request, later.arrived)
            if not await self._leaders.sync_max_ts(serving):
                if not _is_two_phase(later):
                    return self._cluster.refused(later.rpc, refusals.max_timestamp_not_synced(peer))
                wants_sync = False

    async def _read_replica(self, peer: Peer, later: Later, deadline: float) -> Any:
        """Read at this follower if the client allows it, otherwise answer with the leader."""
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
                return self._cluster.refused(later.rpc, refusals.data_is_not_ready(peer, version))
            busy = refusals.server_is_busy("the region's leader did not answer a follower")
            return self._cluster.refused(later.rpc, busy)
        return self._cluster.decide(peer, reading, later.rpc, later.request, later.arrived)

    def _not_served(self, peer: Peer, later: Later) -> bytes:
        """Return the region error for a request to a follower.

        If it is for another store, that store's address has changed. The client would not notice from a not_leader.
        """
        context = decode(kvrpcpb.GetLockWaitInfoRequest, later.request).context  # field 1, as in all requests
        try:
            if later.rpc != "SplitRegion":  # which names no peer
                check_store(context, self._admin.raft.store_id)
                check_peer(context, peer.meta.id)
        except RegionError as refusal:
            return refusals.serialized(refusal.error)
        self._admin.raft.check_leader(peer)
        return refusals.not_leader(peer)

    async def _split_region(self, peer: Peer, data: bytes, deadline: float) -> bytes:
        request = decode(kvrpcpb.SplitRegionRequest, data)
        response = kvrpcpb.SplitRegionResponse()
        keys = list(request.split_keys or ([request.split_key] if request.split_key else []))
        serving = peer.serving
        try:
            if serving is not None:
                serving.service.store.regions.check_epoch(serving.service.store.regions.entries[0], request.context)
            form = memcomparable.encode if not request.is_raw_kv or self._is_v2 else bytes
            parts = await self._admin.split(peer, [form(key) for key in keys], deadline)
        except RegionError as error:
            response.region_error.CopyFrom(error.error)
        except (TikvError, RpcError, OSError, TimeoutError) as error:
            response.region_error.message = f"the region was not split: {error}"
        else:
            response.regions.extend(parts)
            if len(parts) == 2:
                response.left.CopyFrom(parts[0])
                response.right.CopyFrom(parts[1])
        return encode(response)


def _region_id(data: bytes) -> int:
    """Return the region id from a request's context, or 0 without one. The context is field 1 of every request."""
    try:
        at = 2 if data[1] < 128 else 3 if data[2] < 128 else 4
        if data[0] == 0x0A and data[at] == 0x08:
            number = shift = 0
            while True:
                at += 1
                number |= (data[at] & 127) << shift
                if data[at] < 128:
                    return number
                shift += 7
    except IndexError:
        pass
    return 0


def _is_two_phase(later: Later) -> bool:
    """Return whether this is a prewrite whose commit timestamp comes from the client, so max_ts does not matter."""
    if later.rpc != "KvPrewrite":
        return False
    request = decode(kvrpcpb.PrewriteRequest, later.request)
    return not (request.use_async_commit or request.try_one_pc)
