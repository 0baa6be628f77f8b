"""PD's orders to the leaders of regions. Each order is one small step, so that a lost order can be repeated.

Replicas change one at a time: a learner is added, becomes a voter once it has caught up, and only then is an old
replica removed. Sources: kvproto pdpb `RegionHeartbeatResponse`, PD pkg/schedule/operator/step.go.
"""

from __future__ import annotations

import dataclasses
import enum

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.state.regions import RegionInfo


class OrderKind(enum.Enum):
    """What a leader must do."""

    ADD_LEARNER = "add learner"
    PROMOTE = "promote learner"
    REMOVE = "remove peer"
    TRANSFER = "transfer leader"
    SPLIT = "split region"


_CHANGES = {
    OrderKind.ADD_LEARNER: eraftpb.AddLearnerNode,
    OrderKind.PROMOTE: eraftpb.AddNode,
    OrderKind.REMOVE: eraftpb.RemoveNode,
}


@dataclasses.dataclass(frozen=True, slots=True)
class Order:
    """A step for one region. `why` is PD's name for the operator. `peer_id` is 0 for a new learner."""

    region_id: int
    step: OrderKind
    why: str
    store_id: int = 0
    peer_id: int = 0
    version: int = 0
    """For SPLIT: the region's version before."""
    keys: tuple[bytes, ...] = ()

    def is_done(self, region: RegionInfo) -> bool:
        """Return whether a report shows that the order was executed."""
        if self.step is OrderKind.TRANSFER:
            return region.leader is not None and region.leader.store_id == self.store_id
        if self.step is OrderKind.SPLIT:
            return region.meta.region_epoch.version > self.version
        peer = next((peer for peer in region.meta.peers if peer.store_id == self.store_id), None)
        if self.step is OrderKind.REMOVE:
            return peer is None or peer.id != self.peer_id
        return peer is not None and (self.step is OrderKind.ADD_LEARNER or peer.role == metapb.Voter)

    def message(self, region: RegionInfo, cluster_id: int) -> pdpb.RegionHeartbeatResponse:
        """Return the message for the region's leader."""
        answer = pdpb.RegionHeartbeatResponse(
            header=pdpb.ResponseHeader(cluster_id=cluster_id),
            region_id=self.region_id,
            region_epoch=region.meta.region_epoch,
            target_peer=region.leader,
        )
        if self.step is OrderKind.SPLIT:
            policy = pdpb.USEKEY if self.keys else pdpb.APPROXIMATE
            answer.split_region.CopyFrom(pdpb.SplitRegion(policy=policy, keys=self.keys))
            return answer
        role = metapb.Learner if self.step is OrderKind.ADD_LEARNER else metapb.Voter
        peer = metapb.Peer(id=self.peer_id, store_id=self.store_id, role=role)
        if self.step is OrderKind.TRANSFER:
            answer.transfer_leader.CopyFrom(pdpb.TransferLeader(peer=peer, peers=[peer]))
        else:
            answer.change_peer.CopyFrom(pdpb.ChangePeer(peer=peer, change_type=_CHANGES[self.step]))
        return answer

    def __str__(self) -> str:
        what = f"store {self.store_id}" if self.store_id else f"{len(self.keys)} keys"
        return f"{self.why} {{{self.step.value}: {what}}} (region:{self.region_id})"
