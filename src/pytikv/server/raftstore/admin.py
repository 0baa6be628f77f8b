"""Splits regions, changes their members and transfers their leadership, as requested by clients and PD.

Source: TiKV components/raftstore/src/store/worker/pd.rs, fsm/peer.rs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Future, Runtime
from pytikv.server.pd_client import PdClient
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import RegionEntry, RegionError, split_borders, split_parts
from pytikv.server.services.errors import stale_command

_PATIENCE_S: Final = 5.0
_CHANGED: Final = "the region has changed"


class Admin:
    """One per store; runs on the store's event loop."""

    def __init__(self, rt: Runtime, raft: RaftStore, pd: PdClient) -> None:
        self._rt = rt
        self.raft = raft
        self._pd = pd

    async def split(self, peer: Peer, keys: Sequence[bytes], deadline: float) -> list[metapb.Region]:
        """Split a region at region keys. Return its parts from left to right when the split is applied here.

        Raises RegionError for invalid keys or if the leader changes, RpcError, TikvError and TimeoutError.
        """
        # The region may not list this store any more.
        if peer.is_closed:
            raise RegionError(stale_command(_CHANGED))
        region = peer.region
        borders = split_borders(RegionEntry(region, self.raft.store_id), keys)
        ids = await self._pd.ask_batch_split(region, len(borders))
        parts = split_parts(region, borders, [(each.new_region_id, each.new_peer_ids) for each in ids])
        if peer.region is region and await self._propose(peer, lambda tell: peer.propose_split(parts, tell), deadline):
            return parts
        raise RegionError(stale_command(_CHANGED))

    async def _propose(self, peer: Peer, propose: Callable[[Callable[[bool], None]], None], deadline: float) -> bool:
        told: Future[bool] = self._rt.create_future()
        propose(lambda ok: None if told.done() else told.set_result(ok))
        self.raft.wake(peer)
        return await self._rt.wait(told, deadline)

    async def change_peer(self, peer: Peer, change: pdpb.ChangePeer) -> bool:
        """Add, promote, demote or remove a member. Return whether the change succeeded. Raises TimeoutError.

        A leader transfers its leadership before it is demoted or removed.
        """
        if change.change_type != eraftpb.AddNode and change.peer.id == peer.meta.id:
            self.transfer_leader(peer)
            return False
        deadline = self._rt.now() + _PATIENCE_S
        return await self._propose(peer, lambda tell: peer.propose_conf_change(change, tell), deadline)

    def transfer_leader(self, peer: Peer, to: int = 0) -> None:
        """Transfer the leadership to a peer, or to the most up-to-date peer."""
        members = peer.node.raft.members
        voters = [voter for voter in members.voters if voter != peer.meta.id]
        if peer.is_leader and (to in voters or (voters and not to)):
            target = to or max(voters, key=lambda voter: members.progress[voter].match)
            peer.hand_over(target)
            self.raft.wake(peer)
