"""The RPCs of a store in a cluster: passes each request to the `Serving` of its region.

A request normally runs in one step, on a `Serving` with a valid lease. Otherwise its handler returns `Later` or `Long`,
and `on_loop` finishes the request. `CommitGate` holds responses back until their writes are committed.
"""

import dataclasses
from collections.abc import Callable, Sequence
from typing import Any, Final

from pytikv.codec.envelope import EnvelopeError, read_varint
from pytikv.errors import StorageError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.raftstore import context
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.serving import Serving
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.raftstore.transport import Faults
from pytikv.server.requests import decode, encode
from pytikv.server.services.errors import Durable, ProposalLost, Result, Unfinished, region_error_body
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.on_loop import Gate, Tell
from pytikv.server.services.txn import DETAILS
from pytikv.server.storage.api_version import ApiVersion

_NEED_SPACE: Final[dict[str, Any]] = {
    "RawPut": kvrpcpb.RawPutRequest,
    "RawBatchPut": kvrpcpb.RawBatchPutRequest,
    "RawCompareAndSwap": kvrpcpb.RawCASRequest,
    "KvPrewrite": kvrpcpb.PrewriteRequest,
    "KvFlush": kvrpcpb.FlushRequest,
    "KvPessimisticLock": kvrpcpb.PessimisticLockRequest,
}
"""Requests that fail if the disk is almost full. Those that free space or end transactions still work, as in TiKV.
TiKV refuses raw writes only later, when the disk is full, but tests of raw clients need this fault too."""
_RAW_VERSIONS: Final = frozenset(("RawPut", "RawBatchPut", "RawCompareAndSwap", "RawDelete", "RawBatchDelete"))
"""Requests that write a version with a timestamp in API v2."""
_LOCAL: Final = frozenset(("UnsafeDestroyRange", "GetHealthFeedback"))
"""Requests to the store, not to a region."""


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


Pending = Later | Long | Unfinished
"""A request without a response yet. `Unfinished` is for requests to the store itself."""

Outcome = bytes | Durable | Pending


class ClusterService:
    """The handlers of RPCs by name. The counterpart of `KvService` for a cluster."""

    def __init__(self, raft: RaftStore, leaders: Leaders, local: KvService, faults: Faults) -> None:
        """`local` uses the store's engine directly, for requests without a region."""
        self._faults = faults
        self._raft, self._leaders, self.local = raft, leaders, local
        self.clock = local.clock
        self.gate = CommitGate()
        self.need_sync = {"KvPrewrite", *(_RAW_VERSIONS if local.store.api_version is ApiVersion.V2 else ())}
        """The RPCs before which a `Serving` is synced."""
        self.handlers = {name: self._handler(name) for name in local.handlers}
        self.handlers |= {name: local.handlers[name] for name in _LOCAL}
        self.handlers |= {"BroadcastTxnStatus": self._broadcast_txn_status, "GetLockWaitInfo": self._get_lock_wait_info}
        self.handlers["GetStoreSafeTS"] = lambda data: Later("GetStoreSafeTS", data, 0, self.clock.arrived)

    def _handler(self, rpc: str) -> Callable[[bytes], Outcome]:
        peers, now = self._raft.peers, self.clock.now
        is_split, needs_sync = rpc == "SplitRegion", rpc in self.need_sync

        def handle(data: bytes) -> Outcome:
            region_id = _region_id(data)
            peer = peers.get(region_id)
            serving = None if peer is None else peer.serving
            if serving is None or serving.lease_until <= now() or is_split or (needs_sync and not serving.is_synced):
                return Later(rpc, data, region_id, self.clock.arrived)
            assert peer is not None
            return self.decide(peer, serving, rpc, data, self.clock.arrived)

        return handle

    def decide(self, peer: Peer, serving: Serving, rpc: str, data: bytes, arrived: float) -> bytes | Durable | Long:
        """Execute a request on the `Serving` of its region."""
        if self._faults.is_disk_full and rpc in _NEED_SPACE and not _may_use_reserve(rpc, data):
            return self.refused(rpc, context.disk_full(self._raft.store_id))
        service = serving.service
        service.clock.arrived = arrived
        outcome = service.handlers[rpc](data)
        if peer.has_written:
            self._raft.wake(peer)
        self._leaders.renew(peer, serving)
        if isinstance(outcome, bytes):
            return outcome
        return self.gate.note(serving, outcome) if isinstance(outcome, Durable) else Long(peer, serving, rpc, outcome)

    def _servings(self) -> list[Serving]:
        return [peer.serving for peer in self._raft.peers.values() if peer.serving is not None]

    def _broadcast_txn_status(self, data: bytes) -> Result:
        """BroadcastTxnStatus: each `Serving` has its own cache."""
        for serving in self._servings():
            serving.service.handlers["BroadcastTxnStatus"](data)
        return self.local.handlers["BroadcastTxnStatus"](data)

    def _get_lock_wait_info(self, data: bytes) -> bytes:
        """GetLockWaitInfo: the waits in all regions that this store leads."""
        decode(kvrpcpb.GetLockWaitInfoRequest, data)
        waits = [wait for serving in self._servings() for wait in serving.service.store.txn.runner.queues.waits()]
        return encode(kvrpcpb.GetLockWaitInfoResponse(entries=waits))

    def without_region(self, later: Later) -> Result:
        """Refuse a request for a region that has no replica here. The store's own table of regions is empty."""
        self.local.clock.arrived = later.arrived
        return self.local.handlers[later.rpc](later.request)

    def refused(self, rpc: str, error: errorpb.Error) -> bytes:
        """Return the response for a region error. It is open, see `services.response_metrics`."""
        return region_error_body(error) + DETAILS.get(rpc, b"")


def _may_use_reserve(rpc: str, data: bytes) -> bool:
    """Return whether a request asks to be accepted on an almost full disk.

    Source: TiKV src/storage/txn/scheduler.rs, and commands/prewrite.rs, the only command that passes on every option.
    """
    option = decode(_NEED_SPACE[rpc], data).context.disk_full_opt
    if rpc == "KvPrewrite":
        return bool(option != kvrpcpb.NotAllowedOnFull)
    return bool(option == kvrpcpb.AllowedOnAlmostFull)


def _region_id(data: bytes) -> int:
    """Return the region id from a request's context, or 0 if there is no context.

    The context is field 1 of every request.
    """
    try:
        at = 2 if data[1] < 128 else 3 if data[2] < 128 else 4
        if data[0] == 0x0A and data[at] == 0x08:
            return read_varint(data, at + 1, len(data))[0]
    except IndexError, EnvelopeError:
        pass
    return 0


# --- commit gate ------------------------------------------------------------------------------------------------------
# Holds responses back until their writes are committed. The writes of one message may belong to several regions.


class CommitGate:
    """The `Gate` of a store in a cluster.

    `note` collects the writes of a message. `when_durable` waits for all writes since its last call, in all regions.
    """

    def __init__(self) -> None:
        self._noted: dict[Gate, tuple[int, int]] = {}

    def note(self, source: Gate, answer: Durable) -> Durable:
        """Record that a response waits until `source` has committed its write, and return the response."""
        first, last = self._noted.get(source, (answer.ticket, answer.ticket))
        self._noted[source] = min(first, answer.ticket), max(last, answer.ticket)
        return answer

    def when_durable(self, ticket: int, tell: Tell) -> None:
        """Call `tell` when all writes that were noted since the last call have an outcome, whatever `ticket` is."""
        noted, self._noted = self._noted, {}
        # If the first and the last write of a region have the same outcome, so have those between.
        awaited = [(source, one) for source, ends in noted.items() for one in dict.fromkeys(ends)]
        outcomes: list[StorageError | None] = []

        def tell_one(error: StorageError | None) -> None:
            outcomes.append(error)
            if len(outcomes) == len(awaited):
                tell(_together(outcomes))

        for source, one in awaited:
            source.when_durable(one, tell_one)


def _together(outcomes: Sequence[StorageError | None]) -> StorageError | None:
    """Return the outcome of several writes. It is unknown if some are lost and others are not."""
    errors = [error for error in outcomes if error is not None]
    if not errors:
        return None
    if all(isinstance(error, ProposalLost) for error in outcomes):
        return errors[0]
    return StorageError(str(errors[0]))
