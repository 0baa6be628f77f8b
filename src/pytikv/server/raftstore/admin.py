"""Splits regions, changes their members and transfers their leadership, as requested by clients and PD.

Source: TiKV components/raftstore/src/store/worker/pd.rs, fsm/peer.rs.
"""

import dataclasses
import logging
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Future, Runtime
from pytikv.server.engine.interface import Engine
from pytikv.server.pd_client import CALL_ERRORS, PdClient
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import RegionEntry, RegionError, split_borders, split_parts
from pytikv.server.services.errors import stale_command
from pytikv.server.splits import WATCH_SHARE, Measurement, SplitLimits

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


# --- growth -----------------------------------------------------------------------------------------------------------
# Splits the regions of this store's leaders that have become too large.
#
# `splits.Measurement` decides whether and where to split. This part measures one region at a time, and splits through
# the Raft log.

_SPLIT_PATIENCE_S = 10.0
_UNSURE_S = 30.0
"""How often regions are measured because a range was deleted or a split has failed."""
_log = logging.getLogger("pytikv.server")


def _has_grown(estimate: int, measured: int, limit: int) -> bool:
    """Return whether a region is worth measuring: it may have reached the limit, or PD's figure may be far off."""
    return (estimate - measured) * WATCH_SHARE >= limit and estimate >= min(limit, 2 * measured)


class Growth:
    """Call `step` about once a second."""

    def __init__(self, rt: Runtime, admin: Admin, engine: Engine, limits: SplitLimits) -> None:
        self._rt, self._admin, self._engine, self._limits = rt, admin, engine, limits
        self._unsure_at = 0.0

    async def step(self) -> None:
        """Measure the regions with many writes, and split those above a limit."""
        looks_at_unsure = self._rt.now() >= self._unsure_at
        if looks_at_unsure:
            self._unsure_at = self._rt.now() + _UNSURE_S
        for peer in list(self._admin.raft.peers.values()):
            size, limits = peer.log.size, self._limits
            is_due = (
                (looks_at_unsure and size.is_unsure)
                or _has_grown(size.size_bytes, size.measured_bytes, limits.size_bytes)
                or _has_grown(size.keys, size.measured_keys, limits.keys)
            )
            if is_due and peer.can_serve() and (cuts := await self._measure(peer)):
                await self._split(peer, cuts)

    async def _measure(self, peer: Peer) -> list[bytes]:
        """Correct the size of a region, and return the keys at which to split it."""
        size, before = peer.log.size, dataclasses.replace(peer.log.size)
        size.is_unsure = False
        measured = Measurement(self._engine, peer.region, self._limits)
        while await self._rt.run_blocking(measured.step):
            pass
        size.measured_bytes, size.measured_keys = measured.size_bytes, measured.keys
        # What was written meanwhile counts for the next measurement.
        size.size_bytes = size.measured_bytes + max(0, size.size_bytes - before.size_bytes)
        size.keys = size.measured_keys + max(0, size.keys - before.keys)
        return measured.cuts

    async def _split(self, peer: Peer, cuts: list[bytes]) -> None:
        try:
            parts = await self._admin.split(peer, cuts, self._rt.now() + _SPLIT_PATIENCE_S)
            _log.info("region %d has grown and was split in %d", peer.region_id, len(parts))
        except (RegionError, *CALL_ERRORS) as error:
            peer.log.size.is_unsure = True
            _log.info("region %d has grown and was not split: %s", peer.region_id, error)
