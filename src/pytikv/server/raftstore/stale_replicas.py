"""Deletes replicas that missed their own removal. PD tells which replicas these are.

Usually a replica applies its own removal, or a member responds to its vote request with the news (`inbox`). Neither
happens if all members that the replica knows are gone too, or if the replica is a learner or hibernates. Such a replica
would keep its data for ever, and block the snapshots of other regions in its range.

Source of the idea: TiKV components/raftstore/src/store/worker/pd.rs (`handle_validate_peer`).
"""

from __future__ import annotations

import logging
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Runtime
from pytikv.server.pd_client import CALL_ERRORS, PdClient
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore

_EVERY_S: Final = 20.0
_RETRY_S: Final = 1.0
_PAGE: Final = 256
_log = logging.getLogger("pytikv.server")


def is_stale(peer: Peer, region: metapb.Region) -> bool:
    """Return whether PD's version of a region shows that a replica was removed. PD may also be behind the replica."""
    return region.region_epoch.conf_ver > peer.conf_ver and all(member.id != peer.meta.id for member in region.peers)


async def remove_stale_replicas(rt: Runtime, pd: PdClient, raft: RaftStore) -> None:
    """Compare a store's replicas with PD's regions, at once and then regularly, until the store stops."""
    due = rt.now()
    while not raft.is_stopping:
        if rt.now() >= due:
            try:
                await _compare(pd, raft)
                due = rt.now() + _EVERY_S
            except CALL_ERRORS as error:
                _log.debug("could not compare the replicas with PD's regions: %s", error)
        await rt.sleep(_RETRY_S)


async def _compare(pd: PdClient, raft: RaftStore) -> None:
    start_key = b""
    while raft.peers and (regions := await pd.scan_regions(start_key, _PAGE)) and not raft.is_stopping:
        for region in regions:
            peer = raft.peers.get(region.id)
            if peer is not None and is_stale(peer, region):
                _log.info("region %d: deleting the replica, which its group has removed", region.id)
                raft.delete(peer, region.region_epoch)
        start_key = regions[-1].end_key
        if not start_key:
            return
